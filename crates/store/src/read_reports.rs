//! Read reports: the keys that clients have read, for the other nodes that evict them (ADR 79).
//!
//! A key is reported only when a read changes its access bits. Under LRU that is once a second, and
//! under LFU when its counter rises or the minute changes. Reports are hints, and are never logged.

use crate::entry::Entry;
use crate::key_list::{KeyList, ListedKey};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;

/// The bytes of reports that a node sends to another in one second of its clock.
pub const BYTES_PER_SECOND_MAX: usize = 512 << 10;

/// Limits reports to [`BYTES_PER_SECOND_MAX`]. It is renewed at the moment when access bits become
/// outdated, so the keys that are read most often come first.
#[derive(Default)]
pub struct Allowance {
    second: u64,
    used_bytes: usize,
}

impl Allowance {
    /// Takes `bytes` from the current second's allowance, unless it has fewer left.
    pub fn try_take(&mut self, bytes: usize, now_ms: u64) -> bool {
        // Workers' clocks differ slightly, which must not renew the allowance twice.
        let second = now_ms / 1_000;
        if second > self.second || second + 1 < self.second {
            *self = Allowance { second, used_bytes: 0 };
        }
        let fits = self.used_bytes + bytes <= BYTES_PER_SECOND_MAX;
        self.used_bytes += if fits { bytes } else { 0 };
        fits
    }
}

/// The reports that one worker has collected.
#[derive(Default)]
pub struct ReadReports {
    /// Whether reads are collected.
    pub is_enabled: bool,
    /// The reports. The owner takes them regularly.
    pub lists: Vec<KeyList>,
    allowance: Allowance,
}

impl ReadReports {
    /// Reports an entry whose access bits have just changed.
    #[cold]
    pub(crate) fn add(&mut self, keyspace: &Keyspace, table: Table, entry: Entry, now_ms: u64) {
        let (mode, name) = (keyspace.access_mode(), entry.key());
        if self.allowance.try_take(KeyList::bytes_of(name), now_ms) {
            let frequency = if mode.is_lfu() { entry.access() as u8 } else { 0 };
            let key = ListedKey { db: keyspace.db_of(table), frequency, name };
            KeyList::append(&mut self.lists, key);
        }
    }

    /// Counts the reads that another node has reported. Call it outside of any transaction.
    pub fn apply(keyspace: &Keyspace, reads: &KeyList, now_ms: u64) {
        for read in reads.keys() {
            keyspace.with_entry(keyspace.table_of(read.db), read.name, |entry| {
                count_read(keyspace, entry, read, now_ms);
            });
        }
    }

    /// Like [`ReadReports::apply`], and reports the reads that were news as this node's own.
    pub fn apply_and_relay(&mut self, keyspace: &Keyspace, reads: &KeyList, now_ms: u64) {
        for read in reads.keys() {
            let table = keyspace.table_of(read.db);
            keyspace.with_entry(table, read.name, |entry| {
                if count_read(keyspace, entry, read, now_ms) && self.is_enabled {
                    self.add(keyspace, table, entry, now_ms);
                }
            });
        }
    }
}

/// Returns whether the access bits have changed.
fn count_read(keyspace: &Keyspace, entry: Entry, read: ListedKey<'_>, now_ms: u64) -> bool {
    let before = entry.access();
    entry.set_access(keyspace.access_mode().touched_elsewhere(before, read.frequency, now_ms));
    entry.access() != before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_is_renewed_once_a_second() {
        let mut allowance = Allowance::default();
        assert!(allowance.try_take(BYTES_PER_SECOND_MAX - 1, 5_000));
        assert!(!allowance.try_take(2, 5_999) && allowance.try_take(1, 5_999));
        assert!(allowance.try_take(BYTES_PER_SECOND_MAX, 6_000));
        assert!(!allowance.try_take(1, 5_999) && !allowance.try_take(1, 6_001));
        assert!(allowance.try_take(1, 1_000), "the clock was set back");
    }
}
