//! Log positions in single-leader mode, and the epoch table that relates two logs.
//!
//! An epoch corresponds to a Raft term. It has one leader, which uses each LSN once (safety rule
//! 1), so `(epoch, lsn)` identifies a record and everything before it (rule 3). LSNs continue
//! across epochs. The first LSN of each epoch therefore suffices to find any record's epoch, and
//! the point at which two logs diverge.
//!
//! A leader that is restored from an older copy of its directory breaks rule 1. The table cannot
//! show that, so replication also compares timestamps (ADR 75).

use serde::{Deserialize, Serialize};

use crate::defect::{Defect, is_planted};
use crate::id::{Epoch, Lsn, NodeId};

/// A record in a single-leader log; LSN 0 is the start of the log. Positions compare by epoch and
/// then by LSN, so the log with the greater last position is more up to date in Raft's sense.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Position {
    /// The epoch in which the record was written.
    pub epoch: Epoch,
    /// The record's sequence number.
    pub lsn: Lsn,
}

/// The start of one epoch in an [`EpochTable`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochEntry {
    /// The epoch.
    pub epoch: Epoch,
    /// The epoch's leader. Without a control plane, operators can promote two nodes to the same
    /// epoch number. This field tells the two histories apart.
    pub leader: NodeId,
    /// The LSN of the epoch's first record, which need not exist yet.
    pub first_lsn: Lsn,
}

/// The epochs of one log, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EpochTable {
    /// Invariant: epochs and first LSNs strictly increase.
    entries: Vec<EpochEntry>,
}

impl EpochTable {
    /// Validates entries from a file or a peer. Returns `None` unless they strictly increase.
    #[must_use]
    pub fn from_entries(entries: Vec<EpochEntry>) -> Option<EpochTable> {
        let ascends = |pair: &[EpochEntry]| {
            pair[0].epoch < pair[1].epoch && pair[0].first_lsn < pair[1].first_lsn
        };
        entries.windows(2).all(ascends).then_some(EpochTable { entries })
    }

    /// The entries, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    /// The newest epoch.
    #[must_use]
    pub fn last(&self) -> Option<EpochEntry> {
        self.entries.last().copied()
    }

    /// Appends an epoch. Entries that start at or after its first LSN have no records left, and are
    /// dropped.
    ///
    /// # Panics
    /// If the epoch is not newer than all remaining entries.
    pub fn push(&mut self, entry: EpochEntry) {
        self.entries.retain(|other| other.first_lsn < entry.first_lsn);
        assert!(
            self.entries.last().is_none_or(|last| last.epoch < entry.epoch),
            "epochs only increase"
        );
        self.entries.push(entry);
    }

    /// The epoch that contains `lsn`, or will contain it once it is written.
    #[must_use]
    pub fn entry_of(&self, lsn: Lsn) -> Option<EpochEntry> {
        self.entries.iter().rev().find(|entry| entry.first_lsn <= lsn).copied()
    }

    /// The position of `lsn` in this log.
    #[must_use]
    pub fn position(&self, lsn: Lsn) -> Position {
        if lsn == Lsn::ZERO {
            return Position::default();
        }
        let epoch = self.entry_of(lsn).map_or(Epoch::default(), |entry| entry.epoch);
        Position { epoch, lsn }
    }

    /// Whether this log, which ends at `end`, contains the record at `position`.
    #[must_use]
    pub fn holds(&self, position: Position, end: Lsn) -> bool {
        position.lsn <= end && self.position(position.lsn) == position
    }

    /// Drops the epochs whose records a truncation to `end` removed. An epoch that starts at `end +
    /// 1` stays, because its records are still to be written.
    pub fn cut(&mut self, end: Lsn) {
        self.entries.retain(|entry| entry.first_lsn <= end.next());
    }

    /// Returns the last LSN that this log (ending at `end`) shares with another (ending at
    /// `other_end`). Equal entries mean the same leader and so the same records: the logs match up
    /// to the shorter of their parts of the last common epoch.
    #[must_use]
    pub fn fork(&self, end: Lsn, other: &EpochTable, other_end: Lsn) -> Lsn {
        if is_planted(Defect::PreviousNotChecked) {
            return end.min(other_end);
        }
        let mut common = Lsn::ZERO;
        for (at, (own, theirs)) in self.entries.iter().zip(&other.entries).enumerate() {
            if own != theirs {
                break;
            }
            common = self.last_of(at, end).min(other.last_of(at, other_end));
        }
        assert!(common <= end.min(other_end), "the fork point is in both logs");
        common
    }

    /// The last LSN of the epoch at index `at`, in a log that ends at `end`.
    fn last_of(&self, at: usize, end: Lsn) -> Lsn {
        self.entries.get(at + 1).map_or(end, |next| Lsn(next.first_lsn.0 - 1)).min(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(entries: &[(u64, u128, u64)]) -> EpochTable {
        let entry = |&(epoch, leader, first)| EpochEntry {
            epoch: Epoch(epoch),
            leader: NodeId(leader),
            first_lsn: Lsn(first),
        };
        EpochTable::from_entries(entries.iter().map(entry).collect()).expect("they ascend")
    }

    #[test]
    fn a_record_belongs_to_the_last_epoch_that_began_before_it() {
        let table = table(&[(1, 7, 1), (3, 8, 10)]);
        assert_eq!(table.position(Lsn(9)).epoch, Epoch(1));
        assert_eq!(table.position(Lsn(10)).epoch, Epoch(3));
        assert_eq!(table.position(Lsn::ZERO), Position::default());
        assert!(table.holds(Position { epoch: Epoch(3), lsn: Lsn(12) }, Lsn(12)));
        assert!(!table.holds(Position { epoch: Epoch(3), lsn: Lsn(13) }, Lsn(12)));
        assert!(!table.holds(Position { epoch: Epoch(2), lsn: Lsn(11) }, Lsn(12)));
    }

    #[test]
    fn histories_diverge_where_their_epoch_tables_differ() {
        let leader = table(&[(1, 7, 1), (3, 8, 10)]);
        // A lagging follower on the same branch.
        assert_eq!(leader.fork(Lsn(20), &table(&[(1, 7, 1)]), Lsn(5)), Lsn(5));
        // The old leader kept writing after record 9.
        assert_eq!(leader.fork(Lsn(20), &table(&[(1, 7, 1)]), Lsn(15)), Lsn(9));
        // The old leader restarted and led again in epoch 2.
        assert_eq!(leader.fork(Lsn(20), &table(&[(1, 7, 1), (2, 7, 12)]), Lsn(15)), Lsn(9));
        // Two nodes led in epoch 3.
        assert_eq!(leader.fork(Lsn(20), &table(&[(1, 7, 1), (3, 9, 10)]), Lsn(15)), Lsn(9));
        // The other log is longer, in the same epoch.
        assert_eq!(leader.fork(Lsn(12), &leader.clone(), Lsn(20)), Lsn(12));
        assert_eq!(leader.fork(Lsn(20), &EpochTable::default(), Lsn::ZERO), Lsn::ZERO);
    }

    #[test]
    fn epochs_without_records_are_replaced() {
        let mut epochs = table(&[(1, 7, 1), (2, 7, 10)]);
        epochs.push(EpochEntry { epoch: Epoch(4), leader: NodeId(9), first_lsn: Lsn(10) });
        assert_eq!(epochs, table(&[(1, 7, 1), (4, 9, 10)]));
        epochs.cut(Lsn(8));
        assert_eq!(epochs, table(&[(1, 7, 1)]));
    }
}
