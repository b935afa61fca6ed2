//! Recognizes cursors, session tokens and followers from a history that an older copy of the data
//! directory has replaced.
//!
//! Such a copy reuses epochs and LSNs, but it always begins with a restart. A restarted leader
//! therefore stores the time in which its history has no records. The abandoned records lie in it.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::{Dot, Hlc, Position, VersionVector};
use trefoil_replication::single_leader::Token;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_wire::peer::RecordStamp;

use super::Replica;
use crate::feed::change_slots::{Part, fold_id};

/// The number of restarts that are kept for each log.
const DOWNTIMES_MAX: usize = 64;

/// A log has no record with a timestamp between `after` and `before`, from `first`'s epoch on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Downtime {
    /// The folded id of the log's cluster.
    cluster: u32,
    /// The first record after the restart. Its timestamp is `before`.
    first: Position,
    after: Hlc,
    before: Hlc,
}

impl Downtime {
    fn contains(&self, stamp: Hlc) -> bool {
        self.after < stamp && stamp < self.before
    }

    fn has_write(&self, dot: Dot) -> bool {
        dot.origin.epoch() == self.first.epoch && self.contains(dot.stamp)
    }
}

impl Replica {
    /// Whether a token covers writes that a return to an older copy has discarded.
    #[must_use]
    pub fn has_rolled_back(&self, token: &Token) -> bool {
        let Some(stamp) = token.stamp else { return self.has_rolled_back_any(&token.clock) };
        self.downtimes_up_to(token.shard.0, token.position).any(|it| it.contains(stamp))
    }

    /// The same for a part of a cursor.
    pub(crate) fn has_rolled_back_part(&self, part: &Part) -> bool {
        match &part.causal {
            Some(causal) => self.has_rolled_back_any(&causal.seen),
            None => self
                .downtimes_up_to(part.log, part.position)
                .any(|it| part.position.lsn >= it.first.lsn && part.time.ms < it.before.millis()),
        }
    }

    /// The first record after each of the latest restarts of a leader in this node's history.
    pub(crate) fn restarts(&self) -> Vec<RecordStamp> {
        let (cluster, epochs) = (fold_id(self.replication.cluster().0), self.replication.epochs());
        let newest = self.downtimes(self.log_id()).into_iter().rev().take(DOWNTIMES_MAX);
        newest
            .filter(|it| it.cluster == cluster && epochs.position(it.first.lsn) == it.first)
            .map(|it| RecordStamp { lsn: it.first.lsn, hlc: it.before })
            .collect()
    }

    /// Whether a peer's version vector has writes of this member that a return to an older copy
    /// has discarded.
    pub(crate) fn has_lost_own_writes(&self, writes: &VersionVector) -> bool {
        let mut own = writes.ends().filter(|dot| dot.origin.region().0 == self.log_id());
        let cluster = fold_id(self.replication.cluster().0);
        let downtimes = self.downtimes(self.log_id());
        own.any(|dot| downtimes.iter().any(|it| it.cluster == cluster && it.has_write(dot)))
    }

    fn has_rolled_back_any(&self, writes: &VersionVector) -> bool {
        let mut ends: Vec<Dot> = writes.ends().collect();
        ends.sort_by_key(|dot| dot.origin.region());
        ends.chunk_by(|a, b| a.origin.region() == b.origin.region()).any(|ends| {
            let downtimes = self.downtimes(ends[0].origin.region().0);
            downtimes.iter().any(|it| ends.iter().any(|dot| it.has_write(*dot)))
        })
    }

    /// The downtimes that a position in a shard's log must respect. Another shard's downtime may be
    /// from a branch that a failover has discarded, so it says nothing about later epochs.
    fn downtimes_up_to(&self, log: u32, position: Position) -> impl Iterator<Item = Downtime> {
        let cluster = fold_id(self.replication.cluster().0);
        let is_in_history = move |first: Position| {
            log == self.log_id() && self.replication.position(first.lsn) == first
        };
        self.downtimes(log).into_iter().filter(move |it| {
            it.cluster == cluster
                && (it.first.epoch == position.epoch
                    || (it.first.epoch < position.epoch && is_in_history(it.first)))
        })
    }

    fn downtimes(&self, log: u32) -> Vec<Downtime> {
        let own = self.own_downtime().filter(|_| log == self.log_id());
        let stored = self.keyspace.catalog().get(Namespace::Changes, &entry_name(log));
        let mut all: Vec<_> =
            stored.and_then(|it| postcard::from_bytes(&it).ok()).unwrap_or_default();
        all.extend(own.filter(|own| !all.contains(own)));
        all
    }

    /// The downtime before this process, once that has written a record.
    fn own_downtime(&self) -> Option<Downtime> {
        let (previous, first) = self.keyspace.sequencer().first_issued()?;
        let identity = self.replication.identity();
        let entry = self.replication.epochs().entry_of(first.lsn)?;
        (entry.leader == identity.node).then(|| Downtime {
            cluster: fold_id(identity.cluster.0),
            first: Position { epoch: entry.epoch, lsn: first.lsn },
            after: if entry.first_lsn == first.lsn { Hlc(0) } else { previous },
            before: first.hlc,
        })
    }

    /// The change that stores this process's downtime. It is returned once.
    pub(crate) fn take_downtime(&self) -> Option<Change> {
        self.has_unstored_downtime.load(Relaxed).then(|| self.own_downtime())??;
        self.has_unstored_downtime.store(false, Relaxed);
        let all = self.downtimes(self.log_id());
        let value = postcard::to_vec(&all[all.len().saturating_sub(DOWNTIMES_MAX)..]).ok();
        Some(Change { name: entry_name(self.log_id()), value })
    }
}

fn entry_name(log: u32) -> Vec<u8> {
    format!("downtimes/{log}").into_bytes()
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, Lsn};

    use super::*;

    #[test]
    fn a_downtime_keeps_its_bytes_and_excludes_the_records_around_it() {
        let first = Position { epoch: Epoch(2), lsn: Lsn(3) };
        let downtime = Downtime { cluster: 9, first, after: Hlc(4), before: Hlc(6) };
        assert_eq!(postcard::to_vec(&[downtime][..]).unwrap(), [1, 9, 2, 3, 4, 6]);
        assert_eq!([4, 5, 6].map(|it| downtime.contains(Hlc(it))), [false, true, false]);
    }
}
