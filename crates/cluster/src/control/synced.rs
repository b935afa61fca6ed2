//! Detects members that were restored from an old copy of their disk.
//!
//! Raft and the data log assume that a node never forgets what it has synced. A restored node has
//! forgotten votes, entries and records, so it must not count in any quorum. The Raft leader
//! periodically commits each member's synced index ([`Command::Synced`]), and every datagram
//! carries its sender's. A member that reports less than its recorded index is ignored.
//!
//! Such an entry counts as soon as it is in the local log, because it states an observed fact
//! whether or not it commits. A restarted node, which knows no commit index yet, is therefore
//! protected at once.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{NodeId, SortedMap};

use crate::raft::{Entry, Index, Payload, Start};
use crate::state::{Command, ControlState};

/// A delayed datagram can carry an outdated index, so a member is reported only after it has lagged
/// for this long.
const REPORT_DELAY_MS: u64 = 1_000;

/// The control log index that each member is known to have synced.
#[derive(Debug, Default)]
pub(super) struct SyncedIndexes {
    known: SortedMap<NodeId, Index>,
    /// The members whose index has regressed, and since when.
    ignored: SortedMap<NodeId, u64>,
}

impl SyncedIndexes {
    /// Collects the indexes in a stored log, and in the `state` of its snapshot.
    pub(super) fn new(state: &ControlState, start: &Start) -> SyncedIndexes {
        let mut synced_indexes = SyncedIndexes::default();
        synced_indexes.learn(state);
        synced_indexes.note(&start.entries);
        synced_indexes
    }

    /// Takes the indexes from newly appended entries.
    pub(super) fn note(&mut self, entries: &[Entry]) {
        for entry in entries {
            // An entry that cannot be decoded is handled when it commits.
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(Command::Synced { upto, nodes }) = Command::decode(bytes)
            {
                nodes.into_iter().for_each(|node| self.raise(node, upto));
            }
        }
    }

    /// Takes the indexes from a snapshot's state.
    pub(super) fn learn(&mut self, state: &ControlState) {
        state.synced.iter().for_each(|(&node, &upto)| self.raise(node, upto));
    }

    /// Forgets the former members that an applied command names. Other nodes that `state` lacks
    /// may join in entries that are still to be replayed.
    pub(super) fn on_applied(&mut self, command: &Command, state: &ControlState) {
        let named = match command {
            Command::Leave(node) => vec![*node],
            Command::Synced { nodes, .. } => nodes.iter().copied().collect(),
            _ => return,
        };
        for node in named.iter().filter(|node| !state.members.contains_key(node)) {
            self.known.remove(node);
            self.ignored.remove(node);
        }
    }

    fn raise(&mut self, node: NodeId, upto: Index) {
        let synced = self.known.entry(node).or_default();
        *synced = (*synced).max(upto);
    }

    /// The last entry that a node is known to have synced.
    pub(super) fn known(&self, node: NodeId) -> Index {
        self.known.get(&node).copied().unwrap_or_default()
    }

    /// The node's recorded index, if the `synced` index that it reports is lower.
    pub(super) fn regressed_from(&self, node: NodeId, synced: Index) -> Option<Index> {
        self.known
            .get(&node)
            .copied()
            .filter(|&known| synced < known && !is_planted(Defect::OldCopyTrusted))
    }

    /// Records a datagram whose index has not regressed.
    pub(super) fn on_current(&mut self, node: NodeId) {
        self.ignored.remove(&node);
    }

    /// Records a datagram whose index has regressed. Returns whether to report the node.
    pub(super) fn on_regressed(&mut self, now_ms: u64, node: NodeId) -> bool {
        let since_ms = self.ignored.entry(node).or_insert(now_ms);
        now_ms >= since_ms.saturating_add(REPORT_DELAY_MS)
    }
}

#[cfg(test)]
mod tests {

    use trefoil_clock::{ClusterId, SortedSet};

    use super::*;
    use crate::raft::Term;

    #[test]
    fn uncommitted_indexes_count_after_a_restart() {
        let node = NodeId(2);
        let command = Command::Synced { upto: Index(7), nodes: SortedSet::from([node]) };
        let payload = Payload::Command(command.encode());
        let entries = vec![Entry { index: Index(9), term: Term(1), payload }];
        let state = ControlState::new(ClusterId(1));
        let mut synced_indexes = SyncedIndexes::new(&state, &Start { entries, ..Start::default() });
        assert_eq!(synced_indexes.regressed_from(node, Index(6)), Some(Index(7)));
        assert_eq!(synced_indexes.regressed_from(node, Index(7)), None);
        assert_eq!(synced_indexes.regressed_from(NodeId(3), Index(0)), None);
        let earlier = Command::Synced { upto: Index(1), nodes: SortedSet::from([NodeId(1)]) };
        synced_indexes.on_applied(&earlier, &state);
        assert_eq!(synced_indexes.known(node), Index(7), "its join has not been replayed yet");
        synced_indexes.on_applied(&Command::Leave(node), &state);
        assert_eq!(synced_indexes.regressed_from(node, Index(0)), None, "the node was removed");
    }

    #[test]
    fn only_a_lasting_regression_is_reported() {
        let (mut synced_indexes, node) = (SyncedIndexes::default(), NodeId(2));
        assert!(!synced_indexes.on_regressed(10, node), "it may have been under way for long");
        synced_indexes.on_current(node);
        let reported =
            [20, 1_010, 1_020, 5_000].map(|now_ms| synced_indexes.on_regressed(now_ms, node));
        assert_eq!(reported, [false, false, true, true]);
    }
}
