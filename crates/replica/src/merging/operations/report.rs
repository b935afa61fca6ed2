//! The figures of the quorum core that reports show.

use trefoil_config::settings::Quorums;

use crate::merging::state::Merging;

impl Merging {
    /// The number of replicas that a quorum of this size needs. For a zone-local quorum, that is a
    /// majority of the replicas in this node's zone.
    #[must_use]
    pub fn replicas_needed(&self, size: u8) -> usize {
        self.quorum.need(size).needed
    }

    /// The smallest number of reachable replicas of any served partition, including this node.
    #[must_use]
    pub fn reachable_replicas(&self) -> usize {
        self.quorum.reachable(self.quorum.served())
    }

    /// The number of read barriers sent in the current epoch.
    #[must_use]
    pub fn barriers_sent(&self) -> u64 {
        self.quorum.barriers_sent()
    }

    /// Whether a served partition has fewer reachable replicas than `quorums` need.
    #[must_use]
    pub fn lacks_replicas_for(&self, quorums: Quorums) -> bool {
        let served = self.quorum.served();
        self.quorum.unavailable(self.quorum.effective(quorums, served), served).is_some()
    }
}
