//! This replica's newest writes. A writer records them under the sequencer's lock, which is thus
//! the only global lock that it takes, and readers take none.
//!
//! Invariant: a write is recorded here before its LSN is published. A thread that reads the last
//! LSN first therefore sees all writes up to it, and perhaps later ones.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};

use trefoil_clock::{Dot, Hlc, Lsn, Origin, SHARDS, ShardId, Shards, VersionVector};

use crate::record::Stamp;

const PARTITIONS: usize = SHARDS as usize + 1;

/// The LSN of the last local write in each partition, and the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastWrites {
    /// By partition. Before the first write, it is the first record of the current origin.
    pub(crate) own: [Lsn; PARTITIONS],
    /// The last record in the log, local or merged.
    pub end: Lsn,
}

impl LastWrites {
    /// Uses `own` as the last local write of every partition.
    #[must_use]
    pub fn new(own: Lsn, end: Lsn) -> LastWrites {
        LastWrites { own: [own; _], end }
    }

    /// The last local write to `partition` or to the data common to all partitions.
    #[must_use]
    pub fn of(&self, partition: ShardId) -> Lsn {
        let own = self.own.get(partition.0 as usize).copied().unwrap_or_default();
        own.max(self.own[0])
    }

    /// Treats the record `lsn` like a local write to `partition`.
    pub fn raise(&mut self, partition: ShardId, lsn: Lsn) {
        let own = &mut self.own[partition.0 as usize];
        *own = lsn.max(*own);
    }

    /// The last local write to any partition.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.own.into_iter().max().unwrap_or_default()
    }
}

/// The origin of local writes, and the last of them in each partition.
pub(crate) struct OwnWrites {
    origin: AtomicU32,
    last: [Last; PARTITIONS],
    /// By partition, the timestamp up to which all replicas are known to have these writes.
    held: [AtomicU64; PARTITIONS],
}

#[derive(Default)]
struct Last {
    /// Each new record has a greater timestamp.
    stamp: AtomicU64,
    /// Before the first write, it is the origin's first record.
    lsn: AtomicU64,
}

impl OwnWrites {
    pub(super) fn new(origin: Origin) -> OwnWrites {
        OwnWrites {
            origin: AtomicU32::new(origin.0),
            last: std::array::from_fn(|_| Last::default()),
            held: [const { AtomicU64::new(0) }; _],
        }
    }

    /// The origin in the dots of local writes.
    #[inline]
    pub(crate) fn origin(&self) -> Origin {
        Origin(self.origin.load(Acquire))
    }

    /// Starts again with `origin`, whose first record is `first`. No local write may be running.
    pub(super) fn restart(&self, origin: Origin, first: Lsn) {
        self.origin.store(origin.0, Release);
        self.forget(Shards::ALL);
        self.last.iter().for_each(|last| last.lsn.store(first.0, Release));
        self.set_held(&VersionVector::default());
    }

    /// Drops the timestamps of partitions that are no longer stored here.
    pub(super) fn forget(&self, partitions: Shards) {
        let all = (0..).zip(&self.last).filter(|(at, _)| partitions.has(ShardId(*at)));
        all.for_each(|(_, last)| last.stamp.store(0, Release));
    }

    /// Records a new write, under the sequencer's lock.
    #[inline]
    pub(super) fn add(&self, partitions: Shards, Stamp { lsn, hlc }: Stamp) {
        for partition in partitions.iter() {
            debug_assert!(self.end(partition) < hlc, "an origin's timestamps strictly increase");
            let last = &self.last[partition.0 as usize];
            last.stamp.store(hlc.0, Release);
            last.lsn.store(lsn.0, Release);
        }
    }

    /// Records a write that has its LSN already.
    pub(super) fn advance(&self, partition: ShardId, stamp: Hlc) {
        if let Some(last) = self.last.get(partition.0 as usize) {
            last.stamp.fetch_max(stamp.0, AcqRel);
        }
    }

    /// The timestamp of the last write to `partition`, or 0.
    #[inline]
    pub(super) fn end(&self, partition: ShardId) -> Hlc {
        Hlc(self.last.get(partition.0 as usize).map_or(0, |last| last.stamp.load(Acquire)))
    }

    /// Adds the last write to each of `partitions` to `clock`.
    pub(super) fn add_ends(&self, partitions: Shards, clock: &mut VersionVector) {
        // The common partition comes last, because writes to the others depend on it.
        let data = partitions.among(Shards::DATA);
        for partition in data.iter().chain(partitions.among(Shards::COMMON).iter()) {
            clock.advance(Dot {
                stamp: self.end(partition),
                origin: self.origin().in_shard(partition),
            });
        }
    }

    /// The LSNs of the last writes. `end` must have been read before.
    pub(super) fn up_to(&self, end: Lsn) -> LastWrites {
        LastWrites { own: self.last.each_ref().map(|last| Lsn(last.lsn.load(Acquire))), end }
    }

    /// Publishes the records that all replicas are known to have.
    pub(super) fn set_held(&self, held: &VersionVector) {
        for (partition, stamp) in (0..).zip(&self.held) {
            stamp.store(held.end(self.origin().in_shard(ShardId(partition))).0, Release);
        }
    }

    /// Whether all replicas are known to have the local write `dot`.
    #[inline]
    pub(crate) fn is_held(&self, dot: Dot) -> bool {
        debug_assert_eq!(dot.origin.in_shard(ShardId(0)), self.origin(), "it is a local write");
        dot.stamp.0 <= self.held[dot.origin.shard().0 as usize].load(Acquire)
    }
}
