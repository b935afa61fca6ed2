//! Runs a [`LinkDriver`] on the calling thread, over a blocking socket.
//!
//! A driver that waits for its peer costs one system call for each message. Its deadline may then
//! be missed by up to [`SOCKET_TIMEOUT`].

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use socket2::SockRef;
use trefoil_replica::control::clock::uptime_us;
use trefoil_replica::peers::link::{Dial, Disconnect, Link, LinkDriver, Now};
use trefoil_telemetry::links::ByteCounts;
use trefoil_transport::PeerStream;
use trefoil_transport::socket::Transport;

use crate::clock::wall_ms;

/// The longest that one read or write blocks.
const SOCKET_TIMEOUT: Duration = Duration::from_millis(50);

/// Wakes the carriers of a group of drivers.
#[derive(Default)]
pub(crate) struct Signal {
    wakes: AtomicU64,
    lock: Mutex<()>,
    changed: Condvar,
}

impl Signal {
    pub(crate) fn wake(&self) {
        self.wakes.fetch_add(1, SeqCst);
        // A carrier holds the lock between its check and its sleep.
        drop(self.lock.lock());
        self.changed.notify_all();
    }

    /// Sleeps until `is_done`, which is checked after each wake, or until the uptime `deadline_us`.
    pub(crate) fn sleep(&self, deadline_us: u64, is_done: impl Fn() -> bool) {
        let timeout =
            Duration::from_micros(deadline_us.saturating_sub(uptime_us().cast_unsigned()));
        let guard = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.changed.wait_timeout_while(guard, timeout, |()| !is_done()));
    }
}

pub(crate) fn now() -> Now {
    Now { uptime_us: uptime_us().cast_unsigned(), wall_ms: wall_ms() }
}

/// A blocking connection.
pub(crate) struct Connection {
    transport: Transport,
    /// Bytes that arrived together with the handshake.
    early: Vec<u8>,
}

impl Connection {
    pub(crate) fn new(mut transport: Transport) -> io::Result<Connection> {
        let socket = SockRef::from(&*transport.stream_mut());
        socket.set_nonblocking(false)?;
        socket.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        socket.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        Ok(Connection { transport, early: Vec::new() })
    }

    pub(crate) fn authenticated(stream: PeerStream) -> io::Result<Connection> {
        Ok(Connection { early: stream.unread, ..Connection::new(stream.transport)? })
    }

    /// Writes or reads once. Returns false if the link needs neither.
    fn exchange(&mut self, link: &mut Link, counts: &ByteCounts) -> bool {
        let result = if !link.unsent().is_empty() {
            let written = self.transport.write(link.unsent());
            written.inspect(|count| counts.on_sent(*count)).map(|count| link.on_sent(count))
        } else if self.transport.has_buffered_output() {
            self.transport.push()
        } else if !link.wants_input() {
            return false;
        } else if !self.early.is_empty() {
            counts.on_received(self.early.len());
            link.feed(&std::mem::take(&mut self.early));
            Ok(())
        } else {
            self.transport.read(link.space()).inspect(|count| counts.on_received(*count)).map(
                |count| match count {
                    0 => link.on_closed(Disconnect::Eof),
                    count => link.filled(count),
                },
            )
        };
        if let Err(error) = result
            && !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
        {
            link.on_closed(Disconnect::Failed(error.to_string()));
        }
        true
    }
}

/// Returns when the driver has finished. `connection` is an accepted one.
pub(crate) fn carry(
    driver: &mut impl LinkDriver,
    mut connection: Option<Connection>,
    signal: &Signal,
    counts: &ByteCounts,
    dial: impl Fn(Dial) -> io::Result<Connection>,
) {
    while !driver.is_finished() {
        let (wakes, now) = (signal.wakes.load(SeqCst), now());
        driver.step(now);
        let link = driver.link();
        connection.take_if(|_| !link.is_open());
        if let Some(target) = link.take_dial() {
            match dial(target) {
                Ok(dialed) => {
                    connection = Some(dialed);
                    link.on_connected();
                }
                Err(error) => link.on_closed(Disconnect::Failed(error.to_string())),
            }
        } else if !connection.as_mut().is_some_and(|it| it.exchange(link, counts))
            && driver.deadline_us() > now.uptime_us
        {
            signal.sleep(driver.deadline_us(), || signal.wakes.load(SeqCst) != wakes);
        }
    }
}
