//! Sends values from the data instead of the log: for a snapshot, after a change of log, and for
//! edits whose result the log does not show.
//!
//! A copy is at least as new as the log position, so each use has a rule that keeps later events
//! from applying twice.

use trefoil_clock::{Lsn, Shards};
use trefoil_log::Disk;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{Cause, Effect};
use trefoil_store::txn::Carried;
use trefoil_store::walk::{copy_key, copy_slot};

use super::Fetch;
use crate::changes::FeedError;
use crate::changes::position::{await_commit, check_served};
use crate::changes::records::Records;

impl Fetch<'_, '_> {
    /// Returns to ordinary events, once the log has been read past the values of all earlier batches.
    /// This batch continues until it has passed its own.
    pub(super) fn end_sync<D: Disk>(&mut self, records: &mut Records<D>) -> Result<(), FeedError> {
        await_commit(self.replica, self.newest_copy, self.reading.wait)?;
        self.part.causal.iter_mut().for_each(|causal| causal.is_syncing = false);
        self.read(records, self.newest_copy, false)
    }

    /// Copies further hash slots. Each is sent at the log position where it was copied.
    pub(super) fn snapshot<D: Disk>(
        &mut self,
        records: &mut Records<D>,
        copy_end: u16,
    ) -> Result<(), FeedError> {
        let replica = self.replica;
        let (mut copies, mut count, mut extent) = (Vec::new(), self.events.count, 0);
        let is_owned =
            |slot| replica.sharding.table().is_none_or(|table| table.owned.has_slot(slot));
        for slot in (self.copied..copy_end).take_while(|slot| is_owned(*slot)) {
            let mut copy = self.in_gate(|| copy_slot(&replica.keyspace, slot))?;
            copy.keys.retain(|(table, key, _)| {
                self.is_wanted(*table, key) && !self.is_target(*table, key)
            });
            count += copy.keys.len();
            extent += copy.keys.iter().map(|(.., value)| value.extent()).sum::<u64>();
            copies.push(copy);
            // An element stands for up to 256 bytes.
            let is_full = count >= self.query.count || extent >= self.query.bytes as u64 / 64;
            if is_full || (self.reading.is_late)() {
                break;
            }
        }
        check_served(replica, &self.part)?;
        for copy in copies {
            await_commit(replica, copy.lsn, self.reading.wait)?;
            self.read(records, copy.lsn, false)?;
            if self.must_stop {
                break;
            }
            self.part.time_ms = self.part.time_ms.max(self.reading.now_ms);
            self.next_tx = Some((self.lsn, None));
            for (table, key, value) in &copy.keys {
                self.put_value(*table, key, Some(value), "snapshot")?;
            }
            self.copied += 1;
        }
        Ok(())
    }

    /// Sends a key's current value, and returns the last record that it includes.
    pub(super) fn put_current(
        &mut self,
        table: Table,
        key: &[u8],
        cause: &'static str,
    ) -> Result<Lsn, FeedError> {
        let keyspace = &self.replica.keyspace;
        let (lsn, value) = self.in_gate(|| copy_key(keyspace, table, key))?;
        check_served(self.replica, &self.part)?;
        if lsn > self.newest_copy {
            let shards = self.within.unwrap_or(Shards::ALL);
            if let Some(causal) = &mut self.part.causal {
                causal.seen.join(&keyspace.seen(shards));
            }
            // The cursor must not name a write that a failover can still discard.
            self.newest_copy = keyspace.sequencer().last_lsn();
        }
        self.put_value(table, key, value.as_ref(), cause).map(|()| lsn)
    }

    fn put_value(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&Carried>,
        cause: &'static str,
    ) -> Result<(), FeedError> {
        let mut bytes = Vec::new();
        match value {
            Some(value) => value.encode(table, key, &mut bytes),
            None => Effect::Delete { table, key, cause: Cause::Command }.encode(&mut bytes),
        }
        self.put(&Effect::decode(&mut &bytes[..])?, cause);
        Ok(())
    }

    fn in_gate<T>(&mut self, work: impl Fn() -> T) -> Result<T, FeedError> {
        loop {
            if let Some(done) = self.replica.in_changes_seat(&work) {
                return Ok(done);
            }
            if !(self.reading.wait)() {
                return Err(FeedError::Unavailable("a command has locked all keys".into()));
            }
        }
    }
}
