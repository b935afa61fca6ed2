//! A reply shows a write only when its leader has logged it (P2), synced it if it must (P1), and
//! committed it (P3).

use trefoil_clock::Lsn;

use super::Checker;
use super::history::{Outcome, Read, WriteId};
use super::observe::EpochId;
use crate::world::{Host, Micros};

impl Checker {
    /// A client has been told that its element is at these places.
    pub(crate) fn on_acknowledged(
        &mut self,
        now: Micros,
        host: Host,
        id: WriteId,
        indexes: Vec<usize>,
    ) {
        self.history.writes[id].outcome = Outcome::Acknowledged { at: now, indexes };
        self.outages.remove(&host);
        self.check_shown(host, id);
        let Some((epoch, lsn)) = self.history.writes[id].record else { return };
        // After a failover, a forwarded write's reply comes from the new leader's log.
        let mut leaders = self.epochs.keys().filter(|it| **it == epoch || it.0 > epoch.0);
        let is_synced = leaders.any(|it| self.epochs[&epoch].logged_by(it.1).durable >= lsn);
        if self.promises.syncs_always && !is_synced {
            self.fail("P1", format!("n{host} acknowledges write {id} before a leader synced it"));
        }
    }

    /// A client has read a list.
    pub(crate) fn on_read(&mut self, mut read: Read) {
        if let Some(&newest) = read.elements.last() {
            self.check_shown(read.host, newest);
        }
        self.check_no_duplicates(&read.elements);
        read.fresh_as_of =
            read.fresh_as_of.filter(|&time| self.owes_freshness(time, read.is_bounded));
        self.history.reads.push(read);
    }

    /// A follower serves reads with its data at this record.
    pub(super) fn check_visible(&mut self, host: Host, epoch: EpochId, lsn: Lsn) {
        if self.epochs.get(&epoch).is_none_or(|progress| progress.committed < lsn) {
            self.fail(
                "P3",
                format!("n{host} serves record {lsn} of epoch {} before it is committed", epoch.0),
            );
        }
    }

    fn check_shown(&mut self, host: Host, id: WriteId) {
        let Some((epoch, lsn)) = self.history.writes[id].record else {
            return self.fail("P2", format!("n{host} shows write {id}, which no leader has run"));
        };
        let progress = &self.epochs[&epoch];
        let shown =
            format_args!("n{host} shows write {id} (epoch {}, LSN {lsn} or later)", epoch.0);
        if progress.logged_by(epoch.1).appended < lsn {
            self.fail("P2", format!("{shown} before its leader logged it"));
        } else if progress.committed < lsn && !self.promises.is_merging {
            self.fail("P3", format!("{shown} before it is committed"));
        }
    }
}
