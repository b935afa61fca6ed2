//! Key iteration within a transaction: SCAN, KEYS, RANDOMKEY and DBSIZE.
//!
//! Iteration locks one stripe at a time, so the transaction must not hold any. It is either
//! exclusive, and then unlocks its stripes first, or was opened without keys.

use trefoil_clock::Shards;

use super::{VisitedKey, count_within, each_key_of_table, random_key_of_table, scan_table};
use crate::txn::Txn;

impl Txn<'_> {
    /// Runs one SCAN step on the selected database; see [`crate::walk::scan`].
    pub fn scan(&mut self, cursor: u64, count: usize, visit: impl FnMut(VisitedKey<'_>)) -> u64 {
        self.prepare_to_walk();
        let next = scan_table(self.keyspace, self.writer, self.table, cursor, count, visit);
        self.depend_on_last_record();
        next
    }

    /// A live key of the selected database, see [`crate::walk::random_key`].
    pub fn random_key(&mut self) -> Option<Vec<u8>> {
        self.prepare_to_walk();
        let key = random_key_of_table(self.keyspace, self.writer, self.table);
        self.depend_on_last_record();
        key
    }

    /// Visits the live keys of the selected database that are served here, see
    /// [`crate::walk::each_key`].
    pub fn each_key(&mut self, visit: impl FnMut(VisitedKey<'_>)) {
        self.prepare_to_walk();
        let shards = self.writer.within.unwrap_or(Shards::ALL);
        each_key_of_table(self.keyspace, self.writer, self.table, shards, visit);
        self.depend_on_last_record();
    }

    /// Counts the keys of the selected database, including expired ones that are not deleted yet.
    pub fn count_keys(&mut self) -> u64 {
        self.depend_on_last_record();
        let table = self.table;
        if let Some(shards) = self.writer.within.or(self.writer.hidden.map(|_| Shards::ALL)) {
            self.prepare_to_walk();
            return count_within(self.keyspace, self.writer, table, shards);
        }
        u64::try_from(self.keyspace.sum(|tally| tally.keys(table))).unwrap_or(0)
    }

    fn prepare_to_walk(&mut self) {
        self.release_exclusive_locks();
        assert!(self.first.is_none() && self.rest.is_empty(), "a walk holds one stripe at a time");
    }

    /// Makes the reply depend on the newest record, which may have added or removed any key.
    fn depend_on_last_record(&mut self) {
        let newest = self.keyspace.sequencer().last_lsn();
        self.saw(newest.0);
    }
}
