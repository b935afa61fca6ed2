//! The endpoint's threads: one for all sockets, and one that runs queries in turn.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use trefoil_replica::threads::{AbortOnPanic, spawn_with_stack};
use trefoil_transport::descriptors::{HANDSHAKES_MAX, is_reserved, share};
use trefoil_transport::pool::Pool;

use crate::backend::Backend;
use crate::connection::serve;
use crate::limits::{SESSION_IDLE, SESSIONS_MAX};

/// Enough for the translator's and SQLite's recursion on the most deeply nested query.
const STACK_BYTES: usize = 16 << 20;
/// The pause after a failed `accept`, for example when descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running endpoint. Dropping it closes the listener and all connections.
pub struct Server {
    _stop: oneshot::Sender<Infallible>,
}

impl Server {
    /// Starts serving on a listening socket, on a thread of its own.
    ///
    /// # Errors
    /// The thread or its runtime cannot be created.
    pub fn start(listener: std::net::TcpListener, backend: Arc<dyn Backend>) -> io::Result<Server> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            // Queries then use at most one core, and each has SQLite's heap limit to itself.
            .max_blocking_threads(1)
            .thread_name("sql-query")
            .thread_stack_size(STACK_BYTES)
            .build()?;
        listener.set_nonblocking(true)?;
        let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
        runtime.spawn(accept(listener, backend));
        let (stop, stopped) = oneshot::channel();
        spawn_with_stack("sql", STACK_BYTES, move || _ = runtime.block_on(stopped))?;
        Ok(Server { _stop: stop })
    }
}

async fn accept(listener: TcpListener, backend: Arc<dyn Backend>) {
    // The runtime survives a task's panic, which is right only for the task of one connection.
    let _guard = AbortOnPanic;
    let logins = Pool::new(share(HANDSHAKES_MAX - SESSIONS_MAX));
    let sessions = Pool::new(SESSIONS_MAX).evicting_after(SESSION_IDLE);
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(place) = logins.admit().filter(|_| !is_reserved(&stream)) else {
            tracing::debug!(client = %peer, "rejected a SQL connection: too few file descriptors");
            continue;
        };
        let (backend, sessions) = (Arc::clone(&backend), sessions.clone());
        tokio::spawn(async move {
            if let Err(reason) = serve(stream, &*backend, place, &sessions).await {
                tracing::debug!(client = %peer, "closed a SQL connection: {reason}");
            }
        });
        // An evicted connection closes, and the new one is read, before the next is accepted.
        tokio::task::yield_now().await;
    }
}
