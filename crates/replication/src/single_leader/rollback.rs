//! Finds where two logs diverge although their epoch tables agree (ADR 75).
//!
//! A leader that is restored from an older copy of its directory uses epochs and LSNs a second
//! time. The new records have other timestamps, and two logs that agree on the timestamp of a
//! record share all earlier ones. Both branches begin where a leader restarted or began an epoch.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{EpochTable, Hlc, Lsn};
use trefoil_wire::peer::{Follow, RecordStamp};

/// The log against which a follower's is checked.
#[derive(Clone, Copy, Debug)]
pub struct OwnLog<'a> {
    /// Its epochs.
    pub epochs: &'a EpochTable,
    /// Its last record.
    pub end: Lsn,
    /// The first records after the known restarts of its leaders.
    pub restarts: &'a [RecordStamp],
}

impl OwnLog<'_> {
    /// Returns the last record that the follower may share with this log, if the timestamps show
    /// that they diverge before the epochs do. `read` returns the timestamp of a local record, if
    /// the log still has it.
    ///
    /// The follower asks again after it has truncated its log, so a result that is too high is
    /// corrected then.
    pub fn hidden_fork(
        &self,
        follow: &Follow,
        read: impl FnOnce(Lsn) -> Option<Hlc>,
    ) -> Option<Lsn> {
        if is_planted(Defect::StampsNotCompared) || is_planted(Defect::PreviousNotChecked) {
            return None;
        }
        let theirs = EpochTable::from_entries(follow.epochs.clone())?;
        let common = self.epochs.fork(self.end, &theirs, follow.end.lsn);
        let stamps = follow.stamps.restarts.iter().chain(&follow.stamps.last);
        let stamps = stamps.filter(|stamp| stamp.lsn > Lsn::ZERO && stamp.lsn <= common);
        let newest = stamps.clone().max_by_key(|stamp| stamp.lsn)?;
        let other_restart = stamps.filter_map(|it| self.contradicted_restart(it)).min();
        let differing = match read(newest.lsn) {
            Some(own) if own == newest.hlc => return None,
            Some(_) => other_restart.unwrap_or(newest.lsn),
            None => other_restart?,
        };
        let restarts = self.restarts.iter().chain(&follow.stamps.restarts).map(|it| it.lsn);
        let starts = restarts.chain(self.epochs.entries().iter().map(|entry| entry.first_lsn));
        let start = starts.filter(|start| *start <= differing).max().unwrap_or_default();
        Some(Lsn(start.0.saturating_sub(1)))
    }

    /// The first restart of this log which shows that the record with `stamp` is not in it. The
    /// restart has another timestamp at the same LSN, or precedes the record in its epoch and yet
    /// has a later timestamp.
    fn contradicted_restart(&self, stamp: &RecordStamp) -> Option<Lsn> {
        let epoch = |lsn| self.epochs.position(lsn).epoch;
        let contradicts = |own: &&RecordStamp| match own.lsn == stamp.lsn {
            true => !self.restarts.contains(stamp),
            false => {
                own.lsn < stamp.lsn && own.hlc > stamp.hlc && epoch(own.lsn) == epoch(stamp.lsn)
            }
        };
        self.restarts.iter().filter(contradicts).map(|own| own.lsn).min()
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, EpochEntry, NodeId};
    use trefoil_wire::peer::Stamps;

    use super::*;

    /// The restarts of a log, as LSN and timestamp.
    type Restarts<'a> = &'a [(u64, u64)];

    fn stamp(&(lsn, hlc): &(u64, u64)) -> RecordStamp {
        RecordStamp { lsn: Lsn(lsn), hlc: Hlc(hlc) }
    }

    /// The local log has records 1 to 30 in one epoch, each with its LSN as its timestamp, and has
    /// kept those after `floor`.
    fn fork(own: Restarts<'_>, floor: u64, theirs: Restarts<'_>, last: (u64, u64)) -> Option<u64> {
        let entries = vec![EpochEntry { epoch: Epoch(1), leader: NodeId(1), first_lsn: Lsn(1) }];
        let epochs = EpochTable::from_entries(entries.clone()).expect("one entry");
        let restarts = theirs.iter().map(stamp).collect();
        let follow = Follow {
            end: epochs.position(Lsn(last.0)),
            epochs: entries,
            flushed: Lsn::ZERO,
            applied: Lsn::ZERO,
            partial: None,
            adopts: false,
            client_port: 0,
            slot_name: String::new(),
            in_doubt: false,
            stamps: Stamps { restarts, last: Some(stamp(&last)) },
        };
        let restarts: Vec<_> = own.iter().map(stamp).collect();
        let log = OwnLog { epochs: &epochs, end: Lsn(30), restarts: &restarts };
        log.hidden_fork(&follow, |lsn| (lsn.0 > floor).then_some(Hlc(lsn.0))).map(|lsn| lsn.0)
    }

    #[test]
    fn a_lagging_follower_has_not_diverged() {
        assert_eq!(fork(&[(11, 11), (21, 21)], 0, &[(11, 11)], (15, 15)), None);
        assert_eq!(fork(&[(11, 11)], 20, &[(11, 11)], (15, 15)), None, "the log is gone");
        assert_eq!(fork(&[(11, 11)], 0, &[], (15, 15)), None, "it has not stored the restart");
    }

    #[test]
    fn a_branch_begins_at_a_restart_that_either_side_knows() {
        let (own, theirs) = (&[(5, 5), (11, 11)], &[(5, 5), (11, 91)]);
        assert_eq!(fork(own, 0, theirs, (15, 95)), Some(10));
        assert_eq!(fork(own, 0, &[], (15, 95)), Some(10));
        assert_eq!(fork(&[], 0, theirs, (15, 95)), Some(10));
        assert_eq!(fork(&[], 0, theirs, (40, 120)), Some(10), "the follower's log is longer");
        assert_eq!(fork(&[], 0, &[], (15, 95)), Some(0), "only the epoch's start is known");
    }

    #[test]
    fn restarts_show_a_branch_that_the_log_no_longer_reaches() {
        assert_eq!(fork(&[(11, 11), (13, 13)], 20, &[(11, 91), (14, 94)], (15, 95)), Some(10));
        assert_eq!(fork(&[(5, 5), (11, 99)], 20, &[], (15, 95)), Some(10), "by its timestamp");
    }
}
