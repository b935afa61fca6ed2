//! The HTTP thread and its async runtime, which accept connections and serve their requests.

use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::runtime;
use tokio::sync::{Semaphore, oneshot};
use trefoil_replica::threads::{self, AbortOnPanic};
use trefoil_transport::certificates::Reloadable;
use trefoil_transport::descriptors::{HTTP_MAX, is_reserved, share};
use trefoil_transport::pool::{Place, Pool};

use super::answers::Answers;
use super::message::Request;
use super::tls::negotiate;
use crate::clock::wall_ms;

/// The most requests that are handled concurrently. A handler keeps running after its connection is
/// evicted.
const HANDLERS_MAX: usize = 64;
/// The request line and the headers, which are buffered before any login.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// The timeout for receiving a request's headers. It also applies between requests on a keep-alive
/// connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum lifetime of a connection, so that a client that never reads cannot keep its place.
const CONNECTION_LIFE: Duration = Duration::from_secs(300);
/// The maximum lifetime while file descriptors are scarce.
const BORROWED_LIFE: Duration = Duration::from_secs(1);
/// The pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The TLS configuration for clients, if there is a `tls-port`.
pub(super) type Tls = Option<Reloadable<ServerConfig>>;

/// A handle to the HTTP thread. Dropping it stops the thread.
pub(super) struct Serving {
    pub(super) address: SocketAddr,
    _stop: oneshot::Sender<Infallible>,
}

impl Serving {
    /// Starts the HTTP thread on a bound listener.
    pub(super) fn start(listener: TcpListener, tls: Tls, answers: Arc<Answers>) -> Result<Serving> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let runtime = runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            runtime.spawn(accept(listener, tls, answers));
            // No value is ever sent. The wait ends when the sender is dropped.
            let _gone = runtime.block_on(stopped);
        };
        threads::spawn("http", run).context("cannot start the HTTP thread")?;
        Ok(Serving { address, _stop: stop })
    }
}

async fn accept(listener: tokio::net::TcpListener, tls: Tls, answers: Arc<Answers>) {
    // The runtime survives a task's panic, which is right only for the task of one connection.
    let _guard = AbortOnPanic;
    let (pool, handlers) = (Pool::new(share(HTTP_MAX)), Arc::new(Semaphore::new(HANDLERS_MAX)));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of descriptors, or the connection ended before it was accepted.
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(place) = pool.admit().map(Arc::new) else { continue };
        // A reserved descriptor is only borrowed.
        let life = if is_reserved(&stream) { BORROWED_LIFE } else { CONNECTION_LIFE };
        let served = serve(
            stream,
            tls.clone(),
            Arc::clone(&answers),
            Arc::clone(&handlers),
            Arc::clone(&place),
        );
        tokio::spawn(async move { place.unless_evicted(tokio::time::timeout(life, served)).await });
        // An evicted connection closes, and the new one is read, before the next is accepted.
        tokio::task::yield_now().await;
    }
}

async fn serve(
    stream: TcpStream,
    tls: Tls,
    answers: Arc<Answers>,
    handlers: Arc<Semaphore>,
    place: Arc<Place>,
) -> hyper::Result<()> {
    let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else { return Ok(()) };
    let negotiated = tokio::time::timeout(HEADER_TIMEOUT, negotiate(stream, tls)).await;
    let Ok(Ok((stream, is_tls))) = negotiated else { return Ok(()) };
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let (answers, handlers, place) =
            (Arc::clone(&answers), Arc::clone(&handlers), Arc::clone(&place));
        let (head, _) = request.into_parts();
        let is_quick = head.uri.path() == "/livez";
        let answer =
            move || answers.answer(&Request { head, peer, local, is_tls, now_ms: wall_ms() });
        async move {
            place.set_busy(true);
            let response = if is_quick {
                Ok(answer())
            } else {
                // Other routes may wait for another node, which must not delay this thread.
                let permit = handlers.acquire_owned().await;
                tokio::task::spawn_blocking(move || (answer(), permit).0).await
            };
            place.set_busy(false);
            response
        }
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .await
}
