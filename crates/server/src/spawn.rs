//! Starts and joins the threads that a node cannot run without. A failure in one ends the process.

use std::thread::{self, JoinHandle};

use anyhow::{Result, anyhow};
use trefoil_replica::storage::wal::LogFailure;

/// Ends the process once its last lines are logged.
pub(crate) fn exit(status: i32) -> ! {
    crate::logging::flush_log();
    std::process::exit(status)
}

/// Ends the process, because the write-ahead log can no longer be written.
pub(crate) fn give_up(error: &LogFailure) -> ! {
    tracing::error!("{error}");
    exit(1);
}

/// Starts a thread whose panic aborts the process, because its state may be half updated.
pub(crate) fn spawn<T: Send + 'static>(
    name: String,
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>> {
    Ok(trefoil_replica::threads::spawn(&name, body)?)
}

/// Exits the process if a thread's work has failed, so that the node can be restarted.
pub(crate) fn or_exit(result: std::io::Result<()>) {
    if let Err(error) = result {
        let name = thread::current().name().unwrap_or_default().to_string();
        tracing::error!("stopping because thread {name} failed: {error}");
        exit(1);
    }
}

/// Waits for a thread to end.
pub(crate) fn join<T>(thread: JoinHandle<T>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))
}
