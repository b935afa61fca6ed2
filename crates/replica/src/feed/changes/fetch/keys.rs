//! Reads of the keys that have changed, without their values (CHANGES READ KEYS).

use trefoil_clock::Lsn;
use trefoil_commands::changes::Operation;
use trefoil_store::record::codec::Table;

use super::Fetch;
use crate::feed::changes::FeedError;
use crate::feed::changes::position::{check_served, committed};

/// A read pauses at most this often for the last record to commit. Without a pause, it would
/// rarely catch up with a busy log.
const COMMIT_POLLS_MAX: usize = 100;

impl Fetch<'_, '_> {
    /// The log's last record, committed or not, if the query is for keys.
    pub(super) fn await_head(&mut self) -> Result<Option<Lsn>, FeedError> {
        if !self.query.is_keys_only {
            return Ok(None);
        }
        // A leader numbers a record before it writes it, and a follower writes before it applies.
        let head = self.replica.keyspace.sequencer().last_lsn().max(self.replica.log.appended());
        for _ in 0..COMMIT_POLLS_MAX {
            if committed(self.replica)? >= head || !(self.reading.wait)() {
                break;
            }
        }
        Ok(Some(head))
    }

    /// Whether the reader has all changes up to a record, from a log that gets the later ones too.
    pub(super) fn has_passed(&self, head: Lsn) -> bool {
        self.lsn >= head
            && !self.must_stop
            && !self.is_syncing()
            && check_served(self.replica, &self.part).is_ok()
    }

    /// Adds an event that names a key.
    pub(super) fn put_key(&mut self, table: Table, key: &[u8], cause: &'static str) {
        self.begin_tx();
        let operation = Operation { op: "change", type_name: None, details: &[] };
        self.events.put(self.part.db_of(table), Some(key), cause, operation);
    }
}
