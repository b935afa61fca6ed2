//! The progress of the server log, which all of a process shares and which starts before the node.

use std::sync::atomic::AtomicU64;

/// The progress of `logfile`, or of standard error if there is none. It stays 0 in the simulator.
pub static SERVER_LOG: OutputProgress = OutputProgress::new();

/// What has become of the lines that were queued for one output.
#[derive(Default)]
pub struct OutputProgress {
    /// Entries that were queued.
    pub queued: AtomicU64,
    /// Entries that the writer has finished with.
    pub finished: AtomicU64,
    /// Lines that were dropped because the queue was full.
    pub overflowed: AtomicU64,
    /// Lines that were dropped for that reason, or because the output returned an error.
    pub dropped: AtomicU64,
}

impl OutputProgress {
    /// All counters at 0.
    #[must_use]
    pub const fn new() -> OutputProgress {
        OutputProgress {
            queued: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            overflowed: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
        }
    }
}
