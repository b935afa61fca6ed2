//! The memory that is left before the process reaches its limit, as the server last measured it.

use std::sync::atomic::Ordering::Relaxed;

use super::Keyspace;

impl Keyspace {
    /// The bytes that an operation may still allocate, or `u64::MAX` if no limit is known.
    ///
    /// A client's command that needs a large multiple of its input checks this before it starts.
    /// Replicated and recovered writes are never refused.
    #[must_use]
    pub fn headroom(&self) -> u64 {
        self.headroom.load(Relaxed)
    }

    /// Sets [`Keyspace::headroom`].
    pub fn set_headroom(&self, bytes: u64) {
        self.headroom.store(bytes, Relaxed);
    }
}
