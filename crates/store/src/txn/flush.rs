//! Empties or exchanges whole tables.

use crate::entry::Entry;
use crate::key::{Key, STRIPES};
use crate::keyspace::Keyspace;
use crate::keyspace::release::{detach_all, drop_all, footprint, free};
use crate::record::codec::{TABLES, Table};
use crate::record::{Cause, Effect, Stamp};
use crate::stripe::{Held, place_of};
use crate::tally::Tally;

use super::Txn;
use super::mutate::{forget_deadline, mutation};

/// A table with at least this many keys is freed lazily.
const LAZY_KEYS_MIN: i64 = 256;

/// How a record states that a stripe's keys are deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Logged {
    /// It already has an [`Effect::Flush`] of the table.
    AsFlush,
    /// It needs an [`Effect::Delete`] for each key.
    PerKey,
}

impl Txn<'_> {
    /// Empties the table of a database. The caller holds the exclusive gate.
    pub fn flush(&mut self, db: u8) {
        self.assert_may_change();
        assert!(self.exclusive, "a flush holds the exclusive gate");
        let table = self.keyspace.table_of(db);
        let takes = self.keyspace.holdings().map(|holdings| holdings.takes);
        if self.keyspace.is_ahead() || takes.is_some_and(|shards| !shards.is_empty()) {
            return self.delete_all(table);
        }
        mutation(|| {
            let stamp = self.begin(8);
            if let Some(crdt) = self.keyspace.crdt().filter(|_| self.is_large(table)) {
                let observed = crdt.clock();
                (0..STRIPES).for_each(|it| crdt.keys(table, it).discard_deferred(&observed));
            }
            self.encode(&Effect::Flush { table });
            self.flush_table(table, stamp);
        });
    }

    /// Notes a change of all visible keys. Like a flush, it aborts an import, whose keys it misses.
    pub fn count_as_flush(&self) {
        self.keyspace.count_flush();
    }

    /// Whether a flush of the table frees its keys lazily.
    pub(super) fn is_large(&self, table: Table) -> bool {
        self.keyspace.sum(|tally| tally.keys(table)) >= LAZY_KEYS_MIN
    }

    /// Deletes all but the `spared` keys of a stripe of the selected table, for a merge, and frees
    /// them lazily. The transaction is exclusive and holds no stripe.
    pub(super) fn flush_stripe_except(&mut self, stripe: u16, spared: &[Key<'_>], logged: Logged) {
        let (keyspace, tally, table) = (self.keyspace, self.tally, self.table);
        // A running comparison would miss keys that are removed without a lookup.
        keyspace.count_flush();
        mutation(|| {
            let mut held = keyspace.hold(table, stripe);
            let take = |key| Some((key, unlink(&mut held, keyspace, tally, key)?));
            let spared: Vec<_> = spared.iter().filter_map(take).collect();
            if logged == Logged::PerKey {
                held.state().index.for_each(|it| self.log_delete(Entry::from_pointer(it)));
            }
            if logged == Logged::AsFlush || held.footprint().keys > 0 {
                held.state_mut().last_delete = self.begin(0).lsn.0;
            }
            detach_all(held, keyspace, tally);
            spared.into_iter().for_each(|(key, entry)| self.link(key, entry));
        });
        self.let_go();
    }

    fn log_delete(&mut self, entry: Entry) {
        let key = entry.key();
        self.begin(key.len() + 16);
        self.encode(&Effect::Delete { table: self.table, key, cause: Cause::Command });
        if !entry.is_string() {
            self.wake_readers(&self.keyspace.key(key), entry);
        }
    }

    /// Deletes keys one by one, during a state transfer. The stripes then differ in the writes that
    /// they have observed, which a single flush effect cannot express.
    fn delete_all(&mut self, table: Table) {
        let before = std::mem::replace(&mut self.table, table);
        for stripe in (0..STRIPES as u16).filter(|stripe| self.keyspace.serves(*stripe)) {
            let mut names: Vec<Box<[u8]>> = Vec::new();
            self.held(stripe).state().index.for_each(|pointer| {
                names.push(Entry::from_pointer(pointer).key().into());
            });
            for name in names {
                self.delete(&self.keyspace.key(&name));
            }
            self.let_go();
        }
        self.table = before;
    }

    /// Exchanges the tables of two databases. The caller holds the exclusive gate.
    pub fn swap(&mut self, a: u8, b: u8) {
        self.assert_may_change();
        assert!(self.exclusive && a < TABLES && b < TABLES, "a swap holds the exclusive gate");
        mutation(|| {
            let stamp = self.begin(8);
            self.encode(&Effect::Swap { a, b });
            self.swap_watches(a, b);
            self.keyspace.swap_names(a, b, stamp.lsn.0);
        });
    }

    /// Replays a swap of two databases' tables.
    pub(crate) fn replay_swap(&mut self, a: u8, b: u8) {
        if let Some(stamp) = self.stamp {
            self.swap_watches(a, b);
            self.keyspace.swap_names(a, b, stamp.lsn.0);
        }
    }

    /// Replays a flush of a table.
    pub(crate) fn replay_flush(&mut self, table: u8) {
        if let Some(stamp) = self.stamp {
            self.flush_table(table, stamp);
        }
    }

    /// Deletes the entries that a flush with this stamp covers: those not changed after it.
    fn flush_table(&mut self, table: u8, stamp: Stamp) {
        self.keyspace.on_flush();
        if !self.keyspace.has_table(table) {
            return;
        }
        self.release_exclusive_locks();
        let (keyspace, tally) = (self.keyspace, self.tally);
        let may_have_newer = !self.logs() && keyspace.may_have_version_from(stamp.lsn);
        let is_lazy = self.is_large(table);
        for stripe in (0..STRIPES as u16).filter(|stripe| keyspace.serves(*stripe)) {
            let mut held = keyspace.hold(table, stripe);
            held.state_mut().last_delete = held.state().last_delete.max(stamp.lsn.0);
            match (may_have_newer, is_lazy) {
                (true, _) => drop_older(&mut held, keyspace, tally, stamp),
                (false, true) => detach_all(held, keyspace, tally),
                (false, false) => drop_all(&mut held, keyspace, tally),
            }
        }
    }
}

/// Deletes the entries of a stripe that are older than a flush. Only replay needs this, because a
/// snapshot piece may be newer than the flush.
fn drop_older(held: &mut Held<'_>, keyspace: &Keyspace, tally: &Tally, stamp: Stamp) {
    keyspace.watches.on_flush(held);
    let mut older = Vec::new();
    held.state().index.for_each(|pointer| {
        let entry = Entry::from_pointer(pointer);
        if entry.version() < stamp.lsn.0 {
            older.push(entry);
        }
    });
    for entry in older {
        unlink(held, keyspace, tally, &keyspace.key(entry.key()))
            .expect("the scan found the entry in this index");
        // SAFETY: the entry is in neither index, so this is its last handle; the stripe is locked.
        unsafe { free(keyspace, entry) };
    }
}

/// Takes a key's entry out of its stripe's indexes and counters. The caller then owns it.
fn unlink(held: &mut Held<'_>, keyspace: &Keyspace, tally: &Tally, key: &Key<'_>) -> Option<Entry> {
    let state = held.state_mut();
    let has_key = |pointer| Entry::from_pointer(pointer).key() == key.bytes();
    let found = state.index.find(key.place(), key.tag(), has_key)?;
    let entry = Entry::from_pointer(found.entry);
    if entry.is_timed() {
        forget_deadline(state, keyspace, key, entry);
    }
    state.index.remove(key.place(), found, place_of(keyspace.hasher()));
    held.count(tally, footprint(entry).negated());
    Some(entry)
}
