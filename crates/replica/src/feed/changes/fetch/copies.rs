//! Sends values from the data instead of the log: for a snapshot, after a change of log, and for
//! edits whose result the log does not show.
//!
//! A copy is at least as new as the log position, so each use has a rule that keeps later events
//! from applying twice.

use trefoil_clock::{Lsn, Shards};
use trefoil_cluster::sharding::Holdings;
use trefoil_cluster::state::SlotSet;
use trefoil_commands::changes::{describe_in_parts, describe_value};
use trefoil_log::Disk;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{Cause, Effect};
use trefoil_store::txn::DetachedValue;
use trefoil_store::walk::{copy_key, copy_slot};

use super::Fetch;
use crate::feed::changes::FeedError;
use crate::feed::changes::position::{await_commit, check_served};
use crate::feed::changes::records::Records;
use crate::single_leader::slots::stored_holdings;

/// Values that would take a batch beyond this size are encoded while they are sent.
const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// That saves nothing for a smaller value.
const STREAMED_BYTES_MIN: usize = 4 << 10;

impl Fetch<'_, '_> {
    /// Returns to ordinary events, once the log has been read past the values of all earlier
    /// batches. This batch continues until it has passed its own.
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
        // A lagging follower may own a slot and still have its keys from an aborted migration.
        let readable = replica.sharding.table().map_or(SlotSet::ALL, |table| {
            let holdings = stored_holdings(&replica.keyspace);
            table.readable(holdings.unwrap_or(Holdings::initial(table.own)))
        });
        for slot in (self.copied..copy_end).take_while(|slot| readable.has_slot(*slot)) {
            let mut copy = self.in_gate(|| copy_slot(&replica.keyspace, slot))?;
            copy.keys.retain(|(table, key, _)| {
                self.is_wanted(*table, key) && !self.is_target(*table, key)
            });
            count += copy.keys.len();
            extent += copy.keys.iter().map(|(.., value)| value.extent()).sum::<u64>();
            self.has_copies = true;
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
            self.part.time.ms = self.part.time.ms.max(self.reading.now_ms);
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
        self.has_copies = true;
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
        value: Option<&DetachedValue>,
        cause: &'static str,
    ) -> Result<(), FeedError> {
        if self.query.is_keys_only {
            self.put_key(table, key, cause);
            return Ok(());
        }
        let Some(value) = value else {
            self.put(&Effect::Delete { table, key, cause: Cause::Command }, cause);
            return Ok(());
        };
        self.begin_tx();
        let (db, is_merged, bytes) =
            (self.part.db_of(table), self.part.causal.is_some(), value.memory());
        if bytes >= STREAMED_BYTES_MIN && self.events.len() + bytes > BUFFERED_BYTES_MAX {
            if let Some(parts) = describe_in_parts(value, key.len(), is_merged) {
                let key = key.into();
                parts.into_iter().for_each(|it| self.events.put_streamed(db, &key, cause, it));
                return Ok(());
            }
            // The value is serialized, and then copied into its event.
            let (needed, left) = (2 * bytes as u64, self.replica.keyspace.headroom());
            if bytes > BUFFERED_BYTES_MAX && needed > left {
                return Err(FeedError::Unavailable(format!(
                    "sending the next value needs {needed} bytes, but only {left} are left below \
                     the memory limit; raise the limit, or use another node"
                )));
            }
        }
        describe_value(value, is_merged, &mut |it| self.events.put(db, Some(key), cause, it));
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
