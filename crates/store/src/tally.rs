//! Counters of one worker. Only their owner writes them; whoever reports sums all workers'.
//!
//! A key that one worker adds and another deletes counts +1 here and -1 there, so single counters
//! may be negative while the sums are right.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::record::codec::TABLES;

/// What a worker counts.
#[derive(Default)]
pub struct Tally {
    keys: [Count; TABLES as usize],
    deadlines: [Count; TABLES as usize],
    timed: [Count; TABLES as usize],
    /// Bytes of entries, keys and values.
    pub bytes: Count,
    /// Reads that found their key.
    pub hits: Count,
    /// Reads that did not.
    pub misses: Count,
    /// Keys deleted because their deadline passed.
    pub expired: Count,
    /// Fields of hashes deleted because their deadlines passed.
    pub expired_fields: Count,
    /// Keys deleted because memory was needed.
    pub evicted: Count,
    /// Records logged.
    pub records: Count,
}

/// What some entries add to the counters, or the change of that.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Footprint {
    pub(crate) keys: i64,
    pub(crate) deadlines: i64,
    pub(crate) timed: i64,
    pub(crate) bytes: i64,
}

impl Footprint {
    #[inline(always)]
    pub(crate) fn of_bytes(bytes: i64) -> Footprint {
        Footprint { keys: 0, deadlines: 0, timed: 0, bytes }
    }

    #[inline(always)]
    pub(crate) fn negated(self) -> Footprint {
        let Footprint { keys, deadlines, timed, bytes } = self;
        Footprint { keys: -keys, deadlines: -deadlines, timed: -timed, bytes: -bytes }
    }
}

/// The contents of one stripe. The holder of its lock writes them, and sampling reads them without it.
#[derive(Default)]
pub(crate) struct StripeCounts {
    pub(crate) keys: Count,
    pub(crate) deadlines: Count,
    pub(crate) timed: Count,
    bytes: Count,
}

impl StripeCounts {
    pub(crate) fn total(&self) -> Footprint {
        let [keys, deadlines, timed, bytes] =
            [&self.keys, &self.deadlines, &self.timed, &self.bytes].map(Count::get);
        Footprint { keys, deadlines, timed, bytes }
    }

    /// Counts a change here and in a worker's tally, so that the sums of both stay equal.
    #[inline(always)]
    pub(crate) fn add(&self, tally: &Tally, table: u8, change: Footprint) {
        let add = |own: &Count, workers: &Count, by: i64| {
            if by != 0 {
                own.add(by);
                workers.add(by);
            }
        };
        add(&self.keys, tally.keys(table), change.keys);
        add(&self.deadlines, tally.deadlines(table), change.deadlines);
        add(&self.timed, tally.timed(table), change.timed);
        add(&self.bytes, &tally.bytes, change.bytes);
    }
}

/// A counter with one writer.
#[derive(Default)]
pub struct Count(AtomicI64);

impl Count {
    /// Adds, by the owner of the tally.
    #[inline(always)]
    pub fn add(&self, change: i64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(change), Relaxed);
    }

    /// The value.
    #[inline]
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }

    /// Starts again at 0 (CONFIG RESETSTAT). Racing with the owner's `add` may lose either.
    pub fn reset(&self) {
        self.0.store(0, Relaxed);
    }
}

impl Tally {
    /// Counts of what is there start again at 0; those of what happened stay. Only while the owner
    /// does not count.
    pub(crate) fn forget_data(&self) {
        let counts = self.keys.iter().chain(&self.deadlines).chain(&self.timed);
        let data = counts.chain([&self.bytes]);
        data.for_each(Count::reset);
    }

    /// Keys in a table.
    #[inline]
    #[must_use]
    pub fn keys(&self, table: u8) -> &Count {
        &self.keys[usize::from(table)]
    }

    /// Keys with a deadline in a table.
    #[inline]
    #[must_use]
    pub fn deadlines(&self, table: u8) -> &Count {
        &self.deadlines[usize::from(table)]
    }

    /// Keys in a table that time changes: those with a deadline, and hashes with fields that have one.
    #[inline]
    #[must_use]
    pub(crate) fn timed(&self, table: u8) -> &Count {
        &self.timed[usize::from(table)]
    }
}
