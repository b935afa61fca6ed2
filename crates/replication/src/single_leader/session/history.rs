//! Checks the positions that a session has observed, or that a token claims, against a node's
//! history.

use trefoil_clock::{EpochTable, Lsn, Position};

use super::{Judgement, judge};

/// The records that a session has written or read.
///
/// A position covers the earlier ones of its epoch. It covers those of older epochs only if no
/// failover lost them, so they are kept until an epoch table shows that.
#[derive(Clone, Default, Debug)]
pub struct Observed {
    newest: Position,
    /// The last observed record of each older epoch that has not been checked.
    older: Vec<Position>,
}

impl Observed {
    /// Adds a record.
    pub fn raise(&mut self, to: Position) {
        let older = self.newest.min(to);
        let is_same_epoch = self.newest.epoch == to.epoch;
        self.newest = self.newest.max(to);
        if is_same_epoch || older.lsn == Lsn::ZERO {
            return;
        }
        match self.older.iter_mut().find(|known| known.epoch == older.epoch) {
            Some(known) => *known = older.max(*known),
            None => self.older.push(older),
        }
    }

    /// The positions that a history must contain to cover the session.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        self.older.iter().copied().chain([self.newest]).filter(|it| it.lsn > Lsn::ZERO)
    }

    /// Returns a position that the history `epochs` has lost, or else the newest one.
    pub fn check(&mut self, epochs: &EpochTable) -> Position {
        if self.older.is_empty() {
            return self.newest;
        }
        if let Some(lost) = self.older.iter().find(|it| is_lost(**it, epochs)) {
            return *lost;
        }
        if epochs.position(self.newest.lsn) == self.newest {
            self.older.clear();
        }
        self.newest
    }
}

/// Whether the history `epochs` has another record in the place of `position`. An unknown later
/// epoch is not lost.
#[must_use]
pub fn is_lost(position: Position, epochs: &EpochTable) -> bool {
    judge(position, epochs, Lsn::ZERO) == Judgement::Lost
}

/// A node's knowledge of its cluster's log.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    /// The node's epoch table.
    pub epochs: &'a EpochTable,
    /// The last record that the node serves to readers.
    pub visible: Lsn,
    /// The epoch table is that of the acting leader. Any other may describe a branch that has been
    /// abandoned.
    pub is_current: bool,
    /// The last record that the leader had acknowledged at some time after the position was
    /// presented.
    pub leader_end: Option<Lsn>,
}

/// The result of checking a position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The record is part of the history, although this node may not have applied it.
    Exists,
    /// The position fits the epoch table, but only the leader knows whether the log reaches it.
    Unconfirmed,
    /// The leader of the position's epoch has never acknowledged such a record.
    BeyondLog,
    /// A failover has discarded the record.
    Lost,
    /// The position does not fit the epoch table, which may be out of date.
    Undecided,
}

impl History<'_> {
    /// Checks a position, which may be forged.
    #[must_use]
    pub fn verify(&self, position: Position) -> Verdict {
        let newest = self.epochs.last().map(|entry| entry.epoch).unwrap_or_default();
        match judge(position, self.epochs, self.visible) {
            Judgement::Shown => Verdict::Exists,
            Judgement::Lost if self.is_current => Verdict::Lost,
            Judgement::Lost => Verdict::Undecided,
            Judgement::Ahead if position.epoch > newest => Verdict::Undecided,
            Judgement::Ahead if !self.is_current => Verdict::Unconfirmed,
            // A later epoch starts after the record.
            Judgement::Ahead if position.epoch < newest => Verdict::Exists,
            Judgement::Ahead => match self.leader_end {
                Some(end) if position.lsn <= end => Verdict::Exists,
                Some(_) => Verdict::BeyondLog,
                None => Verdict::Unconfirmed,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, EpochEntry, NodeId};

    use super::*;

    fn table(entries: &[(u64, u64)]) -> EpochTable {
        let entry = |&(epoch, first)| EpochEntry {
            epoch: Epoch(epoch),
            leader: NodeId(1),
            first_lsn: Lsn(first),
        };
        EpochTable::from_entries(entries.iter().map(entry).collect()).expect("they ascend")
    }

    fn at(epoch: u64, lsn: u64) -> Position {
        Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
    }

    #[test]
    fn a_record_of_a_later_epoch_does_not_hide_a_loss() {
        for order in [[at(1, 12), at(3, 15)], [at(3, 15), at(1, 12)]] {
            let mut observed = Observed::default();
            order.into_iter().chain([at(1, 5)]).for_each(|position| observed.raise(position));
            assert_eq!(observed.check(&table(&[(1, 1)])), at(3, 15), "epoch 3 is not known yet");
            assert_eq!(observed.check(&table(&[(1, 1), (3, 10)])), at(1, 12));
            assert_eq!(observed.positions().collect::<Vec<_>>(), [at(1, 12), at(3, 15)]);
            assert_eq!(observed.check(&table(&[(1, 1), (3, 13)])), at(3, 15));
            assert_eq!(observed.positions().collect::<Vec<_>>(), [at(3, 15)]);
        }
    }

    #[test]
    fn a_position_beyond_the_visible_data_needs_the_leader() {
        let epochs = table(&[(1, 1), (3, 10)]);
        let verify = |position, is_current, end: Option<u64>| {
            History { epochs: &epochs, visible: Lsn(5), is_current, leader_end: end.map(Lsn) }
                .verify(position)
        };
        assert_eq!(verify(at(1, 5), false, None), Verdict::Exists);
        assert_eq!(verify(at(1, 9), true, None), Verdict::Exists);
        assert_eq!(verify(at(1, 9), false, None), Verdict::Unconfirmed);
        assert_eq!(verify(at(3, 20), true, None), Verdict::Unconfirmed);
        assert_eq!(verify(at(3, 20), true, Some(20)), Verdict::Exists);
        assert_eq!(verify(at(3, 21), true, Some(20)), Verdict::BeyondLog);
        assert_eq!(verify(at(3, 21), false, Some(20)), Verdict::Unconfirmed);
    }

    #[test]
    fn only_a_current_epoch_table_proves_a_loss() {
        let epochs = table(&[(1, 1), (3, 10)]);
        let verify = |position, is_current| {
            History { epochs: &epochs, visible: Lsn(20), is_current, leader_end: Some(Lsn(20)) }
                .verify(position)
        };
        for lost in [at(1, 12), at(2, 15)] {
            assert_eq!(verify(lost, true), Verdict::Lost);
            assert_eq!(verify(lost, false), Verdict::Undecided);
        }
        assert_eq!(verify(at(4, 15), true), Verdict::Undecided);
    }
}
