//! The interface through which a running script reaches the server.

use std::time::Duration;

use trefoil_wire::Args;
use trefoil_wire::resp::Reply;

/// Ends a script with this error reply. `pcall` cannot catch it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Abort(pub &'static str);

/// The severity passed to `redis.log`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogLevel {
    /// `LOG_DEBUG` or `LOG_VERBOSE`.
    Debug,
    /// `LOG_NOTICE`.
    Notice,
    /// `LOG_WARNING`.
    Warning,
}

/// The server side of one script run. A panic in any method aborts the process.
pub trait Host {
    /// Runs a command and writes exactly one reply, which may be an error.
    fn call(&mut self, args: Args<'_>, reply: Reply<'_>) -> Result<(), Abort>;

    /// Returns whether the client's user may run a command, or an error if it is malformed.
    fn is_permitted(&mut self, args: Args<'_>) -> Result<bool, &'static str>;

    /// Called at short intervals while the script computes.
    fn poll(&mut self) -> Result<(), Abort>;

    /// Writes to the server log.
    fn log(&mut self, level: LogLevel, message: &[u8]);

    /// The time since the script started.
    fn elapsed(&self) -> Duration;

    /// The heap's limit from now on, given the current one and the size of the last call's reply.
    fn memory_limit_for_reply(&self, limit: usize, _reply_len: usize) -> usize {
        limit
    }
}
