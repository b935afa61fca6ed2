//! Detects members that were restored from an old copy of their disk.
//!
//! Raft and the data log assume that a node never forgets what it has synced. A restored node has
//! forgotten votes, entries and records, so it must not count in any quorum. The Raft leader
//! periodically commits each member's synced index ([`Command::Held`]), and every datagram carries
//! its sender's. A member that reports less than its recorded index is ignored.
//!
//! Such an entry counts as soon as it is in the local log, because it states an observed fact
//! whether or not it commits. A restarted node, which knows no commit index yet, is therefore
//! protected at once.

use std::collections::BTreeMap;

use trefoil_clock::NodeId;
use trefoil_clock::defect::{Defect, is_planted};

use crate::raft::{Entry, Index, Payload, Start};
use crate::state::{Command, ControlState};

/// A delayed datagram can carry an outdated index, so a member is reported only after it has lagged
/// for this long.
const DOUBT_MS: u64 = 1_000;

/// The control log index that each member is known to have synced.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    known: BTreeMap<NodeId, Index>,
    /// The members whose index has regressed, and since when; `None` once that has been reported.
    ignored: BTreeMap<NodeId, Option<u64>>,
}

impl Holdings {
    /// Collects the indexes in a stored log, and in the `state` of its snapshot.
    pub(super) fn new(state: &ControlState, start: &Start) -> Holdings {
        let mut holdings = Holdings::default();
        holdings.learn(state);
        holdings.note(&start.entries);
        holdings
    }

    /// Takes the indexes from newly appended entries.
    pub(super) fn note(&mut self, entries: &[Entry]) {
        for entry in entries {
            // An entry that cannot be decoded is handled when it commits.
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(Command::Held { upto, nodes }) = Command::decode(bytes)
            {
                nodes.into_iter().for_each(|node| self.raise(node, upto));
            }
        }
    }

    /// Takes the indexes from a snapshot's state.
    pub(super) fn learn(&mut self, state: &ControlState) {
        state.held.iter().for_each(|(&node, &upto)| self.raise(node, upto));
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain_members(&mut self, state: &ControlState) {
        self.known.retain(|node, _| state.members.contains_key(node));
        self.ignored.retain(|node, _| state.members.contains_key(node));
    }

    fn raise(&mut self, node: NodeId, upto: Index) {
        let held = self.known.entry(node).or_default();
        *held = (*held).max(upto);
    }

    /// The last entry that a node is known to have synced.
    pub(super) fn known(&self, node: NodeId) -> Index {
        self.known.get(&node).copied().unwrap_or_default()
    }

    /// The node's recorded index, if the `synced` index that it reports is lower.
    pub(super) fn lost_by(&self, node: NodeId, held: Index) -> Option<Index> {
        self.known
            .get(&node)
            .copied()
            .filter(|&known| held < known && !is_planted(Defect::OldCopyTrusted))
    }

    /// Records a datagram whose index has not regressed.
    pub(super) fn on_heard(&mut self, node: NodeId) {
        self.ignored.remove(&node);
    }

    /// Records a datagram whose index has regressed. Returns whether to report the node now.
    pub(super) fn on_ignored(&mut self, now_ms: u64, node: NodeId) -> bool {
        let since_ms = self.ignored.entry(node).or_insert(Some(now_ms));
        since_ms.take_if(|since_ms| now_ms >= since_ms.saturating_add(DOUBT_MS)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use trefoil_clock::ClusterId;

    use super::*;
    use crate::raft::Term;

    #[test]
    fn what_is_in_the_log_is_known_from_the_start_on() {
        let node = NodeId(2);
        let command = Command::Held { upto: Index(7), nodes: BTreeSet::from([node]) };
        let payload = Payload::Command(command.encode());
        let entries = vec![Entry { index: Index(9), term: Term(1), payload }];
        let state = ControlState::new(ClusterId(1));
        let mut holdings = Holdings::new(&state, &Start { entries, ..Start::default() });
        assert_eq!(holdings.lost_by(node, Index(6)), Some(Index(7)));
        assert_eq!(holdings.lost_by(node, Index(7)), None);
        assert_eq!(holdings.lost_by(NodeId(3), Index(0)), None);
        holdings.retain_members(&state);
        assert_eq!(holdings.lost_by(node, Index(0)), None, "it was removed");
    }

    #[test]
    fn people_are_told_once_of_a_node_that_goes_on_having_less() {
        let (mut holdings, node) = (Holdings::default(), NodeId(2));
        assert!(!holdings.on_ignored(10, node), "it may have been under way for long");
        holdings.on_heard(node);
        let told = [20, 1_010, 1_020, 5_000].map(|now_ms| holdings.on_ignored(now_ms, node));
        assert_eq!(told, [false, false, true, false]);
    }
}
