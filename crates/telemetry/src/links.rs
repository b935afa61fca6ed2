//! Traffic on the links between servers. Any thread adds to it, once for each read or write.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The bytes that one kind of link has carried, without the overhead of TLS.
#[derive(Default)]
pub struct ByteCounts {
    received: AtomicU64,
    sent: AtomicU64,
}

impl ByteCounts {
    /// Counts bytes that were read.
    pub fn on_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts bytes that were written.
    pub fn on_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Relaxed);
    }

    /// The bytes read so far.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    /// The bytes written so far.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }
}

/// The traffic of all links of a node.
#[derive(Default)]
pub struct LinkTraffic {
    /// The links to a leader, followers, regions, leaderless replicas and Redis servers.
    pub replication: ByteCounts,
    /// The links that this node has opened to other shards.
    pub slot_export: ByteCounts,
    /// The links that other shards have opened.
    pub slot_import: ByteCounts,
    /// The bytes that wait in the send buffers of the links that other nodes replicate from.
    pub unsent_bytes: AtomicU64,
}

impl LinkTraffic {
    pub(crate) fn reset(&self) {
        for counts in [&self.replication, &self.slot_export, &self.slot_import] {
            counts.received.store(0, Relaxed);
            counts.sent.store(0, Relaxed);
        }
    }
}
