//! A keyspace: sixteen tables of stripes, with their sequencer and counters.
//!
//! A database number is a name for a table, and `SWAPDB` exchanges two names. A table is allocated
//! on its first write.
//!
//! Stripes are locked in ascending order of (table, stripe). The order does not matter to a thread
//! that holds the node's exclusive gate, or at most one stripe at a time. A transaction takes any
//! further stripe only if it is not locked.

mod headroom;
pub(crate) mod release;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU16, AtomicU64, Ordering::Relaxed};

use crossbeam_epoch::Guard;
use crossbeam_utils::CachePadded;
use trefoil_clock::{FeatureLevel, Hlc, Lsn, Origin};

use crate::access::AccessMode;
use crate::catalog::Catalog;
use crate::collection::{LazyFreeCounts, LazyFreeQueue, SharedCollection};
use crate::crdt::{CrdtState, ShardOwnership};
use crate::encodings::Encodings;
use crate::entry::Entry;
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
use crate::types::document::LargeDocuments;
use crate::watches::Watches;

/// A logical database with its own replication policy.
pub struct Keyspace {
    tables: [OnceLock<Box<[Stripe]>>; TABLES as usize],
    /// Maps database numbers to table numbers.
    names: [AtomicU8; TABLES as usize],
    /// The version at which `names` last changed, for replay.
    names_version: AtomicU64,
    /// The number of times that a table was flushed or swapped in this process.
    flushes: AtomicU64,
    /// The number of times that each database was swapped in this process.
    swaps: [AtomicU64; TABLES as usize],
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
    pub(crate) watches: Watches,
    catalog: Catalog,
    /// The number of clients that are blocked on keys.
    awaited: CachePadded<AtomicU64>,
    /// The most rows that one transaction has touched. Counted only in debug builds.
    most_rows: AtomicU64,
    /// Deleted collections that have not been freed yet.
    pub(crate) lazy_free: Arc<LazyFreeQueue>,
    caches: Arc<Caches>,
    large_documents: Arc<LargeDocuments>,
    limits: Arc<headroom::MemoryLimits>,
    /// In a detached keyspace: the size of the node's data when the keys were detached.
    outer_memory: Option<u64>,
    feature_level: AtomicU16,
    /// Several regions write this keyspace, or the one that it was derived from. List values then
    /// have positions.
    is_merged: bool,
    /// CRDT metadata, which records the origin of writes. Present only if several regions write.
    crdt: Option<Box<CrdtState>>,
}

impl Keyspace {
    /// Creates an empty keyspace with one set of counters for each of `workers` threads.
    #[must_use]
    pub fn new(hasher: KeyHasher, sequencer: Sequencer, workers: usize) -> Keyspace {
        Keyspace {
            tables: Default::default(),
            names: std::array::from_fn(|db| AtomicU8::new(db as u8)),
            names_version: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            swaps: Default::default(),
            sampled_at: AtomicU64::new(0),
            feature_level: AtomicU16::new(FeatureLevel::CURRENT.0),
            loaded_version: AtomicU64::new(0),
            hasher,
            sequencer,
            tallies: (0..workers).map(|_| CachePadded::default()).collect(),
            access_mode: AccessMode::default(),
            encodings: Encodings::default(),
            databases: TABLES,
            observer: ObserverSlot::default(),
            watches: Watches::default(),
            catalog: Catalog::default(),
            awaited: CachePadded::default(),
            most_rows: AtomicU64::new(0),
            lazy_free: Arc::default(),
            caches: Arc::default(),
            large_documents: Arc::default(),
            limits: Arc::default(),
            outer_memory: None,
            is_merged: false,
            crdt: None,
        }
    }

    /// The feature level whose effects may be logged and sent. It is the newest unless it is set.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level.load(std::sync::atomic::Ordering::SeqCst))
    }

    /// The log's format version must allow the effects of `level` by now.
    pub fn set_feature_level(&self, level: FeatureLevel) {
        self.feature_level.store(level.0, std::sync::atomic::Ordering::SeqCst);
    }

    /// Enables CRDT merging, so that several regions can write the keyspace. `origin` identifies
    /// the records of the local region.
    #[must_use]
    pub fn with_crdt(mut self, origin: Origin) -> Keyspace {
        self.is_merged = true;
        self.crdt = Some(Box::new(CrdtState::new(origin, None)));
        self
    }

    /// Like [`Keyspace::with_crdt`], for partial replication. `holdings` names the shards
    /// that this replica stores initially.
    #[must_use]
    pub fn with_sharded_crdt(mut self, origin: Origin, holdings: ShardOwnership) -> Keyspace {
        self = self.with_crdt(origin);
        self.crdt = Some(Box::new(CrdtState::new(origin, Some(holdings))));
        self
    }

    /// Adds a set of counters for one more writing thread, and returns its number.
    pub fn add_tally(&mut self) -> usize {
        let mut tallies = std::mem::take(&mut self.tallies).into_vec();
        tallies.push(CachePadded::default());
        self.tallies = tallies.into();
        self.tallies.len() - 1
    }

    /// Lets this keyspace load the snapshot pieces and records of `other`. Values that several
    /// regions write have another layout, such as a position in each list element.
    #[must_use]
    pub fn with_layout_of(mut self, other: &Keyspace) -> Keyspace {
        self.is_merged = other.is_merged;
        self
    }

    /// The CRDT metadata of recent writes, if several regions write the keyspace.
    #[inline(always)]
    pub(crate) fn crdt(&self) -> Option<&CrdtState> {
        self.crdt.as_deref()
    }

    /// Whether several regions write this keyspace's data.
    #[inline(always)]
    pub fn is_merged(&self) -> bool {
        self.is_merged
    }

    /// Creates an empty keyspace with the same settings, for a single writer. Its sequencer
    /// continues from this keyspace's last record, and it shares this keyspace's lazy-free queue.
    pub(crate) fn empty_like(&self) -> Keyspace {
        let Stamp { lsn, hlc } = self.sequencer.last();
        let mut other = Keyspace::new(self.hasher, Sequencer::starting_after(lsn, hlc), 1);
        other.access_mode = self.access_mode.clone();
        other.databases = self.databases;
        other.encodings = self.encodings.clone();
        other.lazy_free = Arc::clone(&self.lazy_free);
        other.caches = Arc::clone(&self.caches);
        other.large_documents = Arc::clone(&self.large_documents);
        self.share_limits(&mut other);
        other.is_merged = self.is_merged;
        let (tables, version) = self.names();
        other.restore_names(tables, version);
        // Always record arrivals. Whether any client is blocked is known only when the changes
        // reach this keyspace.
        other.begin_to_wait();
        other
    }

    /// Computes a key's hash slot and its place in the index.
    #[inline]
    #[must_use]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        self.hasher.key(bytes)
    }

    /// Hashes keys and elements with the secret seed of this keyspace.
    #[inline]
    #[must_use]
    pub fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Replicated metadata: users, functions and policies.
    #[inline]
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The observer to which changed keys are reported.
    #[inline(always)]
    #[must_use]
    pub fn observer(&self) -> &ObserverSlot {
        &self.observer
    }

    /// The caches that registered types derive from their values. [`Keyspace::memory`] does not
    /// include them.
    #[inline]
    #[must_use]
    pub fn caches(&self) -> &Caches {
        &self.caches
    }

    /// The documents that are approaching their size limit.
    #[must_use]
    pub fn large_documents(&self) -> &LargeDocuments {
        &self.large_documents
    }

    /// The sequencer, which assigns LSNs and timestamps to records.
    #[must_use]
    pub fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// Selects whether entries record when (LRU) or how often (LFU) they are used.
    #[must_use]
    pub fn access_mode(&self) -> &AccessMode {
        &self.access_mode
    }

    /// The limits within which OBJECT ENCODING reports a collection as compact.
    #[must_use]
    pub fn encodings(&self) -> &Encodings {
        &self.encodings
    }

    /// Registers a blocked client, so that transactions record arrivals from now on. The caller
    /// holds the stripe of the key, which guarantees that the stripe's next holder sees the
    /// registration.
    pub fn begin_to_wait(&self) {
        self.awaited.fetch_add(1, Relaxed);
    }

    /// Unregisters a client that is no longer blocked.
    pub fn end_waiting(&self) {
        self.awaited.fetch_sub(1, Relaxed);
    }

    #[inline]
    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited.load(Relaxed) != 0
    }

    /// Records the number of collection rows that a transaction touched.
    #[inline(always)]
    pub(crate) fn on_rows(&self, rows: u64) {
        if cfg!(debug_assertions) {
            self.most_rows.fetch_max(rows, Relaxed);
        }
    }

    /// The most collection rows that one transaction has touched since the previous call, as a
    /// measure of how long it blocked others. Counted only in debug builds, for tests.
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

    /// The number of keys in a database.
    #[must_use]
    pub fn len(&self, db: u8) -> u64 {
        let table = self.table_of(db);
        u64::try_from(self.sum(|tally| tally.keys(table))).unwrap_or(0)
    }

    /// Whether a database has no keys.
    #[must_use]
    pub fn is_empty(&self, db: u8) -> bool {
        self.len(db) == 0
    }

    /// The number of keys with a deadline in a database.
    #[must_use]
    pub fn deadlines(&self, db: u8) -> u64 {
        let table = self.table_of(db);
        u64::try_from(self.sum(|tally| tally.deadlines(table))).unwrap_or(0)
    }

    /// The number of keys, and of keys with a deadline, in one stripe of a database. It takes no
    /// lock.
    #[must_use]
    pub fn stripe_len(&self, db: u8, stripe: usize) -> (u64, u64) {
        let Some(stripes) = self.tables[usize::from(self.table_of(db))].get() else {
            return (0, 0);
        };
        let counts = &stripes[stripe].counts;
        let unsigned = |count: &Count| u64::try_from(count.get()).unwrap_or(0);
        (unsigned(&counts.keys), unsigned(&counts.deadlines))
    }

    /// The bytes of data by the store's own accounting: entries, values and their index slots.
    #[must_use]
    pub fn memory(&self) -> u64 {
        u64::try_from(self.sum(|tally| &tally.bytes)).unwrap_or(0)
    }

    /// The table that a database maps to.
    #[inline]
    #[must_use]
    pub fn table_of(&self, db: u8) -> u8 {
        self.names[usize::from(db)].load(Relaxed)
    }

    /// The database that maps to a table.
    #[must_use]
    pub fn db_of(&self, table: u8) -> u8 {
        (0..TABLES).find(|&db| self.table_of(db) == table).expect("each table has a name")
    }

    /// The table of each database, and the version of that mapping.
    #[must_use]
    pub fn names(&self) -> ([u8; TABLES as usize], u64) {
        (std::array::from_fn(|db| self.table_of(db as u8)), self.names_version.load(Relaxed))
    }

    /// Restores the database mapping from a snapshot. The node must not be serving clients.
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

    /// Whether the keyspace may already reflect the record `lsn`, which is being replayed, or a
    /// later one.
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

    pub(crate) fn swaps(&self, db: u8) -> u64 {
        self.swaps[usize::from(db)].load(Relaxed)
    }

    pub(crate) fn swap_names(&self, a: u8, b: u8, version: u64) {
        self.on_flush();
        for db in [a, b] {
            self.swaps[usize::from(db)].fetch_add((a != b).into(), Relaxed);
        }
        let (was_a, was_b) = (self.table_of(a), self.table_of(b));
        self.names[usize::from(a)].store(was_b, Relaxed);
        self.names[usize::from(b)].store(was_a, Relaxed);
        self.names_version.store(version, Relaxed);
    }

    /// Clears the entries, the database mapping, the data counters and the LSN. Event counters are
    /// kept, and timestamps keep increasing. The caller holds the exclusive gate, and no other
    /// thread may change data or counters.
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
            tally.reset_data_counts();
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

    /// Visits a key's entry under its stripe's lock, even if it has expired. `visit` may change
    /// only the access bits.
    pub(crate) fn with_entry<T>(
        &self,
        table: u8,
        name: &[u8],
        visit: impl FnOnce(Entry) -> T,
    ) -> Option<T> {
        let key = self.key(name);
        let held = self.has_table(table).then(|| self.hold(table, key.stripe() as u16))?;
        let is_it = |pointer| Entry::from_pointer(pointer).key() == name;
        let found = held.state().index.find(key.place(), key.tag(), is_it)?;
        Some(visit(Entry::from_pointer(found.entry)))
    }

    /// Locks a stripe, or returns `None` if it is already locked.
    pub(crate) fn try_hold(&self, table: u8, stripe: u16) -> Option<Held<'_>> {
        self.stripes(table)[usize::from(stripe)].try_hold(table, stripe)
    }

    /// Prefetches the index bucket of a key in a database.
    #[inline(always)]
    #[must_use]
    pub fn prefetch_bucket(&self, db: u8, key: KeyHash, pinned: &Guard) -> Option<BucketHint> {
        self.prefetch_bucket_in_table(self.table_of(db), key, pinned)
    }

    /// Like `prefetch_bucket`, for a table instead of a database.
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

    /// Prefetches a key's stripe, which is needed to locate its bucket, and for a write the
    /// stripe's CRDT metadata.
    #[inline]
    pub fn prefetch_stripe(&self, db: u8, key: KeyHash, is_write: bool) {
        let table = self.table_of(db);
        self.prefetch_stripe_in_table(table, key);
        if let Some(crdt) = self.crdt().filter(|_| is_write) {
            crdt.prefetch(table, key.stripe());
        }
    }

    /// Prefetches only the stripe, in a table instead of a database.
    #[inline(always)]
    pub(crate) fn prefetch_stripe_in_table(&self, table: u8, key: KeyHash) {
        if let Some(stripes) = self.tables[usize::from(table)].get() {
            // Even a read writes the lock.
            prefetch_for_write((&raw const stripes[key.stripe()]).cast());
        }
    }

    /// Prefetches the memory that a write to a key touches besides its entry. Call it once the
    /// stripe has been prefetched.
    #[inline]
    pub fn prefetch_write(&self, db: u8, key: KeyHash) {
        if let Some(crdt) = self.crdt() {
            crdt.prefetch_deferred(self.table_of(db), key.stripe());
        }
    }

    /// Prefetches the likely entries of these keys. All buckets are requested first, so that the
    /// first one has arrived, and can be searched for its entry, when the last one is requested.
    pub(crate) fn prefetch_keys<const N: usize>(
        &self,
        keys: [Option<(u8, KeyHash)>; N],
        pinned: &Guard,
    ) {
        let bucket = |(table, key)| Some((self.prefetch_bucket_in_table(table, key, pinned)?, key));
        self.prefetch_entries(&mut keys.map(|key| key.and_then(bucket)), pinned);
    }

    /// Prefetches the likely entry of each key: the first one with a matching tag. A key whose
    /// bucket has overflowed is looked for again in a later pass, once its next bucket has arrived.
    pub fn prefetch_entries(
        &self,
        mut buckets: &mut [Option<(BucketHint, KeyHash)>],
        pinned: &Guard,
    ) {
        while !buckets.is_empty() {
            let mut left = 0;
            for at in 0..buckets.len() {
                let Some((bucket, key)) = buckets[at] else { continue };
                if let Some(entry) = bucket.entry(key.tag(), pinned) {
                    prefetch(entry);
                    prefetch(entry.wrapping_add(64));
                } else if let Some(next) = bucket.next(pinned) {
                    prefetch(next.address());
                    buckets[left] = Some((next, key));
                    left += 1;
                }
            }
            buckets = &mut buckets[..left];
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
    fn a_reset_keyspace_is_empty_and_can_be_refilled() {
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
