//! Per-worker counters. Only the owning worker writes them, and readers sum them over all workers.
//!
//! A key that one worker adds and another deletes counts as +1 in the first and -1 in the second. A
//! single counter can therefore be negative, although the sum is correct.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::record::codec::TABLES;

/// The counters of one worker.
#[derive(Default)]
pub struct Tally {
    keys: [Count; TABLES as usize],
    deadlines: [Count; TABLES as usize],
    timed: [Count; TABLES as usize],
    /// Bytes of entries, keys and values.
    pub bytes: Count,
    /// Reads that found their key.
    pub hits: Count,
    /// Reads that did not find their key.
    pub misses: Count,
    /// Keys deleted because their deadline passed.
    pub expired: Count,
    /// Hash fields deleted because their deadline passed.
    pub expired_fields: Count,
    /// Keys deleted because memory was needed.
    pub evicted: Count,
    /// Records logged.
    pub records: Count,
}

/// The contribution of some entries to the counters, or a change in that contribution.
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

/// The counters of one stripe. The holder of its lock writes them, and sampling reads them without
/// the lock.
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
    /// Adds to the counter. Only its owner may call this.
    #[inline(always)]
    pub fn add(&self, change: i64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(change), Relaxed);
    }

    /// The current value.
    #[inline]
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }

    /// Resets the counter to 0, for CONFIG RESETSTAT. In a race with the owner's `add`, either
    /// update may be lost.
    pub fn reset(&self) {
        self.0.store(0, Relaxed);
    }
}

impl Tally {
    /// Resets the counters of stored data and keeps the event counters. The owner must not update
    /// them meanwhile.
    pub(crate) fn reset_data_counts(&self) {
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

    /// Keys in a table that have a deadline, or a hash field with a deadline.
    #[inline]
    #[must_use]
    pub(crate) fn timed(&self, table: u8) -> &Count {
        &self.timed[usize::from(table)]
    }
}
