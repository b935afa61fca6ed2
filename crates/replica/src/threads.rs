//! Starts the threads of a node or proxy, so that none can die unnoticed.
//!
//! A panic aborts the process after the server log has reported it. The thread's state may be half
//! updated, and others may wait for it forever, while a restart recovers from the log. Work that
//! can safely fail alone runs under [`catch_panic`], and reports the error as it does any other.
//!
//! `cargo xtask tidy` rejects other ways to start a thread, except in a scope, which passes a
//! panic on to its owner.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, Builder, JoinHandle};

/// Aborts the process if a panic drops it. A task or a scoped thread holds one if its owner would
/// not notice its death.
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            std::process::abort();
        }
    }
}

/// Starts a thread whose panic aborts the process.
///
/// # Errors
/// The system refuses another thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    start(Builder::new().name(name.into()), body)
}

/// Like [`spawn`], with a stack of this size.
///
/// # Errors
/// As for [`spawn`].
pub fn spawn_with_stack<T: Send + 'static>(
    name: &str,
    stack_bytes: usize,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    start(Builder::new().name(name.into()).stack_size(stack_bytes), body)
}

fn start<T: Send + 'static>(
    builder: Builder,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    builder.spawn(move || {
        let _guard = AbortOnPanic;
        body()
    })
}

/// Turns a panic into an error. The caller must discard the state that `body` may have changed.
///
/// # Errors
/// `body` panicked. The error has the panic's message.
pub fn catch_panic<T>(body: impl FnOnce() -> T) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(body)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        io::Error::other(format!("internal error: {}", message.unwrap_or("a panic")))
    })
}
