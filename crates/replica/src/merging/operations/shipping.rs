//! The state that the peer thread and the receivers' threads exchange with the merging code.

use trefoil_clock::Lsn;
use trefoil_log::Disk;

use crate::merging::multi_leader::OutboundLink;
use crate::merging::state::{Merging, Retention};
use crate::sync::lock;

/// A link is served by one thread, and more threads would mostly wait for the sequencer.
const RECEIVER_THREADS_MAX: usize = 8;

impl Merging {
    /// The most threads that receive and merge on a node with this many workers.
    #[must_use]
    pub fn receiver_threads(workers: usize) -> usize {
        workers.clamp(1, RECEIVER_THREADS_MAX)
    }

    /// Sets the function that has the receivers stepped at once.
    pub fn on_receivers_due(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.wake_receivers.set(wake);
    }

    /// Sets the function that runs between two tries for the exclusive gate.
    pub fn on_gate_busy(&self, pause: impl Fn() + Send + Sync + 'static) {
        self.on_gate_busy.set(pause);
    }

    /// The record after which peers need the log. Once too much is retained, only a peer that is
    /// nearly caught up counts.
    pub(crate) fn needed_after(
        &self,
        leads: bool,
        is_too_much: impl FnOnce() -> bool,
    ) -> Option<Lsn> {
        if !self.is_enabled {
            return None;
        }
        let needed = if leads { *lock(&self.retention) } else { Retention::default() };
        if is_too_much() { needed.by_best } else { Some(needed.by_all) }
    }

    /// Publishes each subscriber's backlog for REPLICATION LAG. The log ends at `end`, each link
    /// comes with the bytes sent on it, and `age_ms` is that of the first record after a position.
    pub(crate) fn report_backlogs<'l, D: Disk + 'l>(
        &self,
        end: Lsn,
        subscribers: impl Iterator<Item = (&'l OutboundLink<D>, u64)>,
        age_ms: impl Fn(Lsn) -> Option<u64>,
    ) {
        let mut links = lock(&self.links);
        for link in links.values_mut() {
            link.unsent = None;
            link.sent = None;
            link.unacked_ms = link.acked.and_then(&age_ms);
        }
        for (OutboundLink { peer, sender, compressor, .. }, sent_bytes) in subscribers {
            let link = links.entry(*peer).or_default();
            link.unsent = Some(end.0.saturating_sub(sender.after().0));
            link.sent = Some(sender.after());
            link.sent_bytes = sent_bytes;
            link.uncompressed_bytes = sent_bytes + compressor.saved_bytes;
        }
    }
}
