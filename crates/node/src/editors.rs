//! The counters and the presence channels of document editors, which use the WebSocket listener.

use std::sync::atomic::AtomicU64;

/// The start of the channels that carry editors' presence. Their messages reach every region.
pub const PRESENCE_PREFIX: &[u8] = b"__presence__:";

pub(crate) fn is_presence(channel: &[u8]) -> bool {
    channel.starts_with(PRESENCE_PREFIX)
}

/// The totals of all workers.
#[derive(Default)]
pub struct EditorCounts {
    /// Open WebSocket connections, from the moment that `client_counts` admits them.
    pub connections: AtomicU64,
    /// Those that have opened a document, or have had time to.
    pub established: AtomicU64,
    /// The bytes that are held for WebSocket connections, including their sessions.
    pub memory: AtomicU64,
    /// Open documents, counted once for each worker that serves them.
    pub documents: AtomicU64,
    /// Connections and documents that were refused or closed with a final error.
    pub refused: AtomicU64,
    /// Connections that were dropped at the output limit.
    pub slow: AtomicU64,
}
