//! Finds a way to a primary that only this node cannot reach.

use trefoil_clock::{RegionId, Shards};

use super::candidate::SILENT_MS;
use super::{Primaries, PrimaryView};

/// After this much silence, the other nodes have given up on a claimant that has really failed.
/// Until then, they could relay a command to a node that never answers.
const LOST_MS: u64 = SILENT_MS + 250;

impl Primaries {
    /// The replica that should relay a conditional command, if the claimant has long been silent.
    ///
    /// That is normally the next candidate, which takes over unless it still reaches the claimant.
    /// If this node is the candidate and `is_first` to route the command, it is another replica, so
    /// that the two ends of a broken link do not keep deposing each other. That replica returns the
    /// command if it has lost the claimant too.
    #[must_use]
    pub fn relay(
        &self,
        view: PrimaryView<'_>,
        partitions: Shards,
        is_first: bool,
    ) -> Option<RegionId> {
        let PrimaryView { members, marks, steady_ms, .. } = view;
        let partition = partitions.iter().next()?;
        let claimant = match members.is_fully_replicated() {
            true => self.decisions.last_claimant?,
            false => self.claim(partition)?.node,
        };
        let is_silent = |node: RegionId, limit_ms: u64| {
            let last = self.peers.get(&node);
            last.is_none_or(|last| steady_ms.saturating_sub(last.at_ms) >= limit_ms)
        };
        if marks.peer(claimant).is_none() || !is_silent(claimant, LOST_MS) {
            return None;
        }
        let candidate = self.candidate(view, partition)?;
        if candidate != members.own() {
            return Some(candidate);
        }
        members.others().filter(|_| is_first).find(|&node| {
            marks.served_by(node).among(members.shards_of(node)).includes(partitions)
                && marks.peer(node).is_some_and(|it| it.is_up() && !marks.is_stalled(node))
                && !is_silent(node, SILENT_MS)
        })
    }
}
