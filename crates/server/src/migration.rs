//! Runs each MIGRATE transfer on its own thread, so that a slow target delays only the client that
//! asked.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use trefoil_node::mail::transfer::{Transfer, io_failure};
use trefoil_replica::threads;
use trefoil_wire::refusal::Refusal;

const TRANSFERS_MAX: usize = 64;

static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// One count in [`RUNNING`].
struct Permit;

impl Permit {
    fn acquire() -> Option<Permit> {
        // An unused permit is dropped, which undoes the increment.
        (RUNNING.fetch_add(1, Relaxed) < TRANSFERS_MAX).then_some(Permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Relaxed);
    }
}

/// Starts a transfer and returns immediately.
pub(crate) fn start(transfer: Box<Transfer>) {
    let Some(permit) = Permit::acquire() else {
        return transfer.refuse(Refusal::TooManyTransfers.with(&[&TRANSFERS_MAX]).into());
    };
    let spawned = threads::spawn("migrate", move || {
        let request = &transfer.request;
        match connect(&request.host, request.port, Duration::from_millis(request.timeout_ms)) {
            Ok(stream) => transfer.run(stream),
            Err(error) => transfer.refuse(io_failure("connecting to", &error)),
        }
        drop(permit);
    });
    if let Err(error) = spawned {
        tracing::warn!("Cannot start a thread for MIGRATE: {error}");
    }
}

fn connect(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut stream = Err(io::Error::other("the host has no address"));
    // Not from the DNS cache: MIGRATE runs once, and must not move keys to an outdated address.
    for address in (host, port).to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}
