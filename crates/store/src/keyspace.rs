//! A keyspace: sixteen tables of stripes, their sequencer and counters.
//!
//! Databases are names of tables: `SWAPDB` exchanges two names. Tables come into being when they
//! are first written to.
//!
//! Lock order: (table, stripe) ascending. Whoever holds the node's exclusive gate, or at most one
//! stripe at a time, need not care. A transaction takes any other stripe only if it is free.

mod headroom;
pub(crate) mod release;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

use crossbeam_epoch::Guard;
use crossbeam_utils::CachePadded;
use trefoil_clock::{Hlc, Lsn, Origin};

use crate::access::AccessMode;
use crate::catalog::Catalog;
use crate::collection::{LazyFreeCounts, LazyFreeQueue, SharedCollection};
use crate::crdt::{CrdtState, ShardOwnership};
use crate::encodings::Encodings;
use crate::index::BucketHint;
use crate::key::{Key, KeyHash, KeyHasher, STRIPES};
use crate::observer::ObserverSlot;
use crate::prefetch::{prefetch, prefetch_for_write};
use crate::record::Stamp;
use crate::record::codec::TABLES;
use crate::sequencer::Sequencer;
use crate::stripe::{Held, Stripe};
use crate::sync::OnceLock;
use crate::tally::{Count, Tally};
use crate::types::Caches;

/// A logical database with its own replication policy.
pub struct Keyspace {
    tables: [OnceLock<Box<[Stripe]>>; TABLES as usize],
    /// Database number to table number.
    names: [AtomicU8; TABLES as usize],
    /// When `names` last changed, for replay.
    names_version: AtomicU64,
    /// How often a table was emptied or swapped in this process.
    flushes: AtomicU64,
    /// The LSN at which a leader last sampled a stripe. It is set under that stripe's lock.
    pub(crate) sampled_at: AtomicU64,
    /// The highest version among the entries that were loaded from a snapshot.
    pub(crate) loaded_version: AtomicU64,
    hasher: KeyHasher,
    sequencer: Sequencer,
    tallies: Box<[CachePadded<Tally>]>,
    access_mode: AccessMode,
    encodings: Encodings,
    /// The number of databases that commands may name. Replication and recovery ignore it.
    pub databases: u8,
    observer: ObserverSlot,
    catalog: Catalog,
    /// How many wait for a list or a sorted set.
    awaited: CachePadded<AtomicU64>,
    /// The most rows that a transaction has touched; only in debug builds.
    most_rows: AtomicU64,
    /// Collections that are gone, and not freed yet.
    pub(crate) lazy_free: Arc<LazyFreeQueue>,
    caches: Arc<Caches>,
    headroom: AtomicU64,
    /// Several regions write it, or what it was made for: values of lists have positions.
    is_merged: bool,
    /// Some: several regions write it, and it is remembered who wrote what.
    crdt: Option<Box<CrdtState>>,
}

impl Keyspace {
    /// An empty keyspace for `workers` writers of counters.
    #[must_use]
    pub fn new(hasher: KeyHasher, sequencer: Sequencer, workers: usize) -> Keyspace {
        Keyspace {
            tables: Default::default(),
            names: std::array::from_fn(|db| AtomicU8::new(db as u8)),
            names_version: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            sampled_at: AtomicU64::new(0),
            loaded_version: AtomicU64::new(0),
            hasher,
            sequencer,
            tallies: (0..workers).map(|_| CachePadded::default()).collect(),
            access_mode: AccessMode::default(),
            encodings: Encodings::default(),
            databases: TABLES,
            observer: ObserverSlot::default(),
            catalog: Catalog::default(),
            awaited: CachePadded::default(),
            most_rows: AtomicU64::new(0),
            lazy_free: Arc::default(),
            caches: Arc::default(),
            headroom: AtomicU64::new(u64::MAX),
            is_merged: false,
            crdt: None,
        }
    }

    /// The same, to be written by several regions; this origin numbers the records of this one.
    #[must_use]
    pub fn written_by_regions(mut self, origin: Origin) -> Keyspace {
        self.is_merged = true;
        self.crdt = Some(Box::new(CrdtState::new(origin, None)));
        self
    }

    /// The same where each region has some of its shards only, and this one begins with these.
    #[must_use]
    pub fn written_in_shards(mut self, origin: Origin, holdings: ShardOwnership) -> Keyspace {
        self = self.written_by_regions(origin);
        self.crdt = Some(Box::new(CrdtState::new(origin, Some(holdings))));
        self
    }

    /// What was written lately, if several regions write.
    #[inline(always)]
    pub(crate) fn crdt(&self) -> Option<&CrdtState> {
        self.crdt.as_deref()
    }

    /// Whether what it holds is written by several regions.
    #[inline(always)]
    pub fn is_merged(&self) -> bool {
        self.is_merged
    }

    /// An empty one with the same settings for one writer, whose records would follow on those of this one. What
    /// its collections leave is cleared away here.
    pub(crate) fn alike(&self) -> Keyspace {
        let Stamp { lsn, hlc } = self.sequencer.last();
        let mut other = Keyspace::new(self.hasher, Sequencer::starting_after(lsn, hlc), 1);
        other.access_mode = self.access_mode.clone();
        other.databases = self.databases;
        other.encodings = self.encodings.clone();
        other.lazy_free = Arc::clone(&self.lazy_free);
        other.caches = Arc::clone(&self.caches);
        other.set_headroom(self.headroom());
        other.is_merged = self.is_merged;
        let (tables, version) = self.names();
        other.restore_names(tables, version);
        // Whether anybody waits for what comes is known when it comes here.
        other.begin_to_wait();
        other
    }

    /// Computes what the index needs to know of a key.
    #[inline]
    #[must_use]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        self.hasher.key(bytes)
    }

    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Replicated metadata: users, functions and policies.
    #[inline]
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Where changed keys are reported.
    #[inline(always)]
    #[must_use]
    pub fn observer(&self) -> &ObserverSlot {
        &self.observer
    }

    /// What registered types have derived from their values. [`Keyspace::memory`] does not include it.
    #[inline]
    #[must_use]
    pub fn caches(&self) -> &Caches {
        &self.caches
    }

    /// Numbers the records.
    #[must_use]
    pub fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// Whether entries remember when or how often they were used.
    #[must_use]
    pub fn access_mode(&self) -> &AccessMode {
        &self.access_mode
    }

    /// Which collections OBJECT ENCODING calls compact.
    #[must_use]
    pub fn encodings(&self) -> &Encodings {
        &self.encodings
    }

    /// Somebody waits for a list or a sorted set: from now on transactions note where such have come. Whoever says
    /// so holds the stripe of the key, so that the next one who does knows it.
    pub fn begin_to_wait(&self) {
        self.awaited.fetch_add(1, Relaxed);
    }

    /// One who waited does so no more.
    pub fn end_waiting(&self) {
        self.awaited.fetch_sub(1, Relaxed);
    }

    #[inline]
    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited.load(Relaxed) != 0
    }

    /// A transaction has touched so many rows of collections.
    #[inline(always)]
    pub(crate) fn on_rows(&self, rows: u64) {
        if cfg!(debug_assertions) {
            self.most_rows.fetch_max(rows, Relaxed);
        }
    }

    /// The most rows of collections that one transaction has touched since this was asked last: what others
    /// waited for. Counted in debug builds only, for tests.
    pub fn take_most_rows(&self) -> u64 {
        self.most_rows.swap(0, Relaxed)
    }

    /// Queues a deleted collection for lazy freeing. The caller drops its own reference at once.
    pub(crate) fn defer_free(&self, large: SharedCollection) {
        self.lazy_free.push(large);
    }

    /// Whether the lazy-free queue has work.
    #[inline]
    #[must_use]
    pub fn has_lazy_frees(&self) -> bool {
        self.lazy_free.is_pending()
    }

    /// Frees up to `rows` rows of deleted collections. Returns whether more remain.
    pub fn free_lazily(&self, rows: usize) -> bool {
        self.has_lazy_frees() && self.lazy_free.free_lazily(rows)
    }

    /// The counters of the lazy-free queue.
    #[must_use]
    pub fn lazy_free(&self) -> &LazyFreeCounts {
        &self.lazy_free.counts
    }

    /// The counters of a worker.
    #[inline]
    #[must_use]
    pub fn tally(&self, worker: usize) -> &Tally {
        &self.tallies[worker]
    }

    /// Sums a counter over all workers.
    pub fn sum(&self, count: impl Fn(&Tally) -> &Count) -> i64 {
        self.tallies.iter().map(|tally| count(tally).get()).sum()
    }

    /// Keys in a database.
    #[must_use]
    pub fn len(&self, db: u8) -> u64 {
        let table = self.table_of(db);
        u64::try_from(self.sum(|tally| tally.keys(table))).unwrap_or(0)
    }

    /// Whether a database holds nothing.
    #[must_use]
    pub fn is_empty(&self, db: u8) -> bool {
        self.len(db) == 0
    }

    /// Keys with a deadline in a database.
    #[must_use]
    pub fn deadlines(&self, db: u8) -> u64 {
        let table = self.table_of(db);
        u64::try_from(self.sum(|tally| tally.deadlines(table))).unwrap_or(0)
    }

    /// Bytes of data, counted by ourselves: entries, values and their places in the index.
    #[must_use]
    pub fn memory(&self) -> u64 {
        u64::try_from(self.sum(|tally| &tally.bytes)).unwrap_or(0)
    }

    /// The table that a database's name stands for.
    #[inline]
    #[must_use]
    pub fn table_of(&self, db: u8) -> u8 {
        self.names[usize::from(db)].load(Relaxed)
    }

    /// The database whose name stands for a table.
    #[must_use]
    pub fn db_of(&self, table: u8) -> u8 {
        (0..TABLES).find(|&db| self.table_of(db) == table).expect("each table has a name")
    }

    /// All names: the table of each database, and the version of that state.
    #[must_use]
    pub fn names(&self) -> ([u8; TABLES as usize], u64) {
        (std::array::from_fn(|db| self.table_of(db as u8)), self.names_version.load(Relaxed))
    }

    /// Sets the names as a snapshot had them. Only while nothing is served.
    pub fn restore_names(&self, tables: [u8; TABLES as usize], version: u64) {
        for (name, table) in self.names.iter().zip(tables) {
            name.store(table, Relaxed);
        }
        self.names_version.store(version, Relaxed);
    }

    pub(crate) fn names_version(&self) -> u64 {
        self.names_version.load(Relaxed)
    }

    /// Increases whenever a table is emptied or swapped.
    #[must_use]
    pub fn flushes(&self) -> u64 {
        self.flushes.load(Relaxed)
    }

    /// Whether the keyspace may already reflect the record `lsn`, which is being replayed, or a later one.
    pub(crate) fn may_have_version_from(&self, lsn: Lsn) -> bool {
        self.loaded_version.load(Relaxed) >= lsn.0 || self.sequencer.last_lsn().0 + 1 != lsn.0
    }

    pub(crate) fn count_flush(&self) {
        self.flushes.fetch_add(1, Relaxed);
    }

    pub(crate) fn on_flush(&self) {
        self.count_flush();
        self.observer.on_all_changed();
    }

    pub(crate) fn swap_names(&self, a: u8, b: u8, version: u64) {
        self.on_flush();
        let (was_a, was_b) = (self.table_of(a), self.table_of(b));
        self.names[usize::from(a)].store(was_b, Relaxed);
        self.names[usize::from(b)].store(was_a, Relaxed);
        self.names_version.store(version, Relaxed);
    }

    /// Empties everything, as if new: entries, names, counters of data, and the numbering of records;
    /// counters of events stay, and stamps still rise. The caller holds the exclusive gate, and no
    /// other thread changes data or counts.
    pub fn reset(&self) {
        self.observer.on_all_changed();
        release::drop_entries(self);
        // The data that is loaded next needs the memory.
        self.free_lazily(usize::MAX);
        self.sampled_at.store(0, Relaxed);
        self.loaded_version.store(0, Relaxed);
        self.catalog.reset();
        if let Some(crdt) = self.crdt() {
            crdt.reset();
        }
        self.restore_names(std::array::from_fn(|db| db as u8), 0);
        for tally in &self.tallies {
            tally.forget_data();
        }
        self.sequencer.reset(Lsn::ZERO, Hlc::default());
    }

    #[inline]
    pub(crate) fn stripes(&self, table: u8) -> &[Stripe] {
        self.tables[usize::from(table)]
            .get_or_init(|| (0..STRIPES).map(|_| Stripe::default()).collect())
    }

    /// Whether anything was ever written to a table.
    #[must_use]
    pub fn has_table(&self, table: u8) -> bool {
        self.tables[usize::from(table)].get().is_some()
    }

    #[inline]
    pub(crate) fn hold(&self, table: u8, stripe: u16) -> Held<'_> {
        self.stripes(table)[usize::from(stripe)].hold(table, stripe)
    }

    /// The same unless somebody else holds it.
    pub(crate) fn try_hold(&self, table: u8, stripe: u16) -> Option<Held<'_>> {
        self.stripes(table)[usize::from(stripe)].try_hold(table, stripe)
    }

    /// Starts to bring the bucket of a key of a database into the cache.
    #[inline(always)]
    #[must_use]
    pub fn prefetch_bucket(&self, db: u8, key: KeyHash, pinned: &Guard) -> Option<BucketHint> {
        self.prefetch_bucket_in_table(self.table_of(db), key, pinned)
    }

    /// The same for a key of a table, whatever database it is.
    #[inline(always)]
    pub(crate) fn prefetch_bucket_in_table(
        &self,
        table: u8,
        key: KeyHash,
        pinned: &Guard,
    ) -> Option<BucketHint> {
        let stripes = self.tables[usize::from(table)].get()?;
        let bucket = stripes[key.stripe()].hint.bucket(key.place(), pinned)?;
        prefetch(bucket.address());
        Some(bucket)
    }

    /// Starts to bring a key's stripe into the cache, which leads to its bucket.
    #[inline]
    pub fn prefetch_stripe(&self, db: u8, key: KeyHash) {
        self.prefetch_stripe_in_table(self.table_of(db), key);
    }

    /// The same for a key of a table, whatever database it is.
    #[inline(always)]
    pub(crate) fn prefetch_stripe_in_table(&self, table: u8, key: KeyHash) {
        if let Some(stripes) = self.tables[usize::from(table)].get() {
            // Even a read writes the lock.
            prefetch_for_write((&raw const stripes[key.stripe()]).cast());
        }
        if let Some(crdt) = self.crdt() {
            crdt.prefetch(table, key.stripe());
        }
    }

    /// Starts to bring into the cache what a write to a key touches besides its entry, once its stripe is there.
    #[inline]
    pub fn prefetch_write(&self, db: u8, key: KeyHash) {
        if let Some(crdt) = self.crdt() {
            crdt.prefetch_deferred(self.table_of(db), key.stripe());
        }
    }

    /// Starts to bring the entries that these keys probably have into the cache, all buckets first: by the time the last one is asked for, the first
    /// has come and leads to its entry.
    pub(crate) fn prefetch_keys<const N: usize>(
        &self,
        keys: [Option<(u8, KeyHash)>; N],
        pinned: &Guard,
    ) {
        let bucket = |(table, key)| Some((self.prefetch_bucket_in_table(table, key, pinned)?, key));
        let buckets = keys.map(|key| key.and_then(bucket));
        buckets
            .into_iter()
            .flatten()
            .for_each(|(bucket, key)| self.prefetch_entry(bucket, key, pinned));
    }

    /// Starts to bring the entry that a key probably has into the cache.
    #[inline(always)]
    pub fn prefetch_entry(&self, bucket: BucketHint, key: KeyHash, pinned: &Guard) {
        if let Some(entry) = bucket.entry(key.tag(), pinned) {
            prefetch(entry);
            prefetch(entry.wrapping_add(64));
        }
    }
}

impl Drop for Keyspace {
    fn drop(&mut self) {
        release::drop_entries(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::{Deadline, Txn, Writer};

    fn put(keyspace: &Keyspace, writer: &mut Writer, db: u8, name: &[u8], deadline: Deadline) {
        let key = keyspace.key(name);
        let mut txn = Txn::single(keyspace, writer, db, &key);
        txn.put(&key, b"value"[..].into(), deadline);
        txn.commit();
    }

    #[test]
    fn a_reset_keyspace_is_as_a_new_one_and_can_be_filled_again() {
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let keyspace = Keyspace::new(KeyHasher::new(42), sequencer, 2);
        for round in 0..2 {
            let mut writers = [Writer::new(0, 1), Writer::new(1, 1)];
            for i in 0..20_000u64 {
                let deadline = if i % 2 == 0 { Deadline::None } else { Deadline::At(u64::MAX) };
                let (db, name) = ((i % 3) as u8, format!("key:{i}"));
                put(&keyspace, &mut writers[(i % 2) as usize], db, name.as_bytes(), deadline);
            }
            let mut txn = Txn::exclusive(&keyspace, &mut writers[0], 0);
            txn.delete(&keyspace.key(b"key:0"));
            txn.swap(0, 1);
            txn.commit();
            assert_eq!((keyspace.sequencer().last_lsn(), keyspace.len(1)), (Lsn(20_001), 6_666));
            let before = keyspace.sequencer().last().hlc;

            keyspace.reset();
            assert_eq!(keyspace.memory(), 0, "round {round}");
            for db in 0..TABLES {
                assert_eq!((keyspace.len(db), keyspace.deadlines(db)), (0, 0));
            }
            assert_eq!(keyspace.names(), (std::array::from_fn(|db| db as u8), 0));
            assert_eq!(keyspace.sequencer().last().lsn, Lsn::ZERO);
            let key = keyspace.key(b"key:0");
            let mut txn = Txn::single(&keyspace, &mut writers[0], 0, &key);
            assert!(txn.peek(&key).is_none());
            assert_eq!(txn.commit().depends_on, Lsn::ZERO, "nothing was ever deleted");
            assert!(keyspace.sequencer().next(0).hlc > before);
            keyspace.sequencer().reset(Lsn::ZERO, Hlc::default());
        }
    }
}
