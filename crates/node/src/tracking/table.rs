//! The invalidation table: for each key, the clients that have read it since it last changed.
//!
//! It is bounded by `tracking-table-max-keys`. An evicted key is invalidated as if it had changed.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use crossbeam_utils::CachePadded;
use hashbrown::HashTable;
use trefoil_config::settings::Settings;
use trefoil_replica::sync::lock;
use trefoil_store::observer::Author;

use super::Name;
use super::inbox::Inbox;

const SHARDS: usize = 32;
/// Eviction attempts per call, so that lowering the limit doesn't stall a worker.
const EVICTIONS_MAX: usize = 10_000;
/// The keys may have this many bytes for each one that `tracking-table-max-keys` allows.
const AVERAGE_KEY_BYTES_MAX: u64 = 256;
/// The keys may have this many bytes whatever that limit is.
const KEY_BYTES_ALLOWED: u64 = 1 << 20;

/// A sharded hash table from key names to readers.
#[derive(Default)]
pub struct KeyTable {
    hasher: RandomState,
    shards: [CachePadded<Mutex<HashTable<Tracked>>>; SHARDS],
    keys: AtomicUsize,
    items: AtomicUsize,
    /// The total length of the keys.
    key_bytes: AtomicUsize,
    evictions: AtomicUsize,
}

struct Tracked {
    key: Name,
    /// Sorted by pointer.
    readers: Vec<Arc<Inbox>>,
    /// A reader got the value from another node.
    is_forwarded: bool,
}

/// Where a read is executed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Local,
    Forwarded,
}

impl KeyTable {
    /// The number of tracked keys.
    pub fn keys(&self) -> usize {
        self.keys.load(Relaxed)
    }

    /// The number of (key, client) pairs.
    pub fn items(&self) -> usize {
        self.items.load(Relaxed)
    }

    /// The approximate memory of the table, in bytes.
    pub fn memory(&self) -> usize {
        let entries = self.keys() * (size_of::<Tracked>() + 2 * size_of::<usize>());
        self.key_bytes.load(Relaxed) + entries + self.items() * size_of::<Arc<Inbox>>()
    }

    fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, HashTable<Tracked>> {
        // The hash table itself uses the lowest and the highest bits.
        lock(&self.shards[(hash >> 40) as usize % SHARDS])
    }

    pub(crate) fn register(&self, key: &[u8], inbox: &Arc<Inbox>, source: Source) {
        let hash = self.hash(key);
        let mut shard = self.shard(hash);
        let entry = shard.entry(hash, |it| *it.key == *key, |it| self.hash(&it.key));
        let entry = entry.or_insert_with(|| {
            self.keys.fetch_add(1, Relaxed);
            self.key_bytes.fetch_add(key.len(), Relaxed);
            Tracked { key: key.into(), readers: Vec::with_capacity(1), is_forwarded: false }
        });
        let Tracked { readers, is_forwarded, .. } = entry.into_mut();
        *is_forwarded |= source == Source::Forwarded;
        let Err(at) = readers.binary_search_by_key(&Arc::as_ptr(inbox), Arc::as_ptr) else {
            return;
        };
        readers.insert(at, Arc::clone(inbox));
        self.items.fetch_add(1, Relaxed);
        // A key that never changes must not accumulate disconnected readers.
        if readers.len() == readers.capacity() {
            let before = readers.len();
            readers.retain(|reader| !reader.is_closed());
            self.items.fetch_sub(before - readers.len(), Relaxed);
        }
    }

    /// Invalidates a key for all its readers but the author. A change on another node, which is
    /// [`Source::Forwarded`], counts only if the key was read from one.
    pub(super) fn invalidate(&self, key: &[u8], author: Author, source: Source) {
        let hash = self.hash(key);
        let is_it = |it: &Tracked| (it.is_forwarded || source == Source::Local) && *it.key == *key;
        let mut shard = self.shard(hash);
        let Ok(mut entry) = shard.find_entry(hash, is_it) else { return };
        let Tracked { key, readers, is_forwarded } = entry.get_mut();
        // The author's registration may be for a read that has followed this write elsewhere.
        if (author.is_remote || *is_forwarded) && readers.iter().any(|it| it.author() == author.id)
        {
            for reader in readers.extract_if(.., |it| it.author() != author.id) {
                self.items.fetch_sub(1, Relaxed);
                reader.push(key);
            }
        } else {
            self.notify(&entry.remove().0, Some(author.id));
        }
    }

    /// Invalidates a key for one client, if that client has read it.
    pub(crate) fn invalidate_for(&self, key: &[u8], inbox: &Arc<Inbox>) {
        let hash = self.hash(key);
        let mut shard = self.shard(hash);
        let Some(tracked) = shard.find_mut(hash, |it| *it.key == *key) else { return };
        if let Ok(at) = tracked.readers.binary_search_by_key(&Arc::as_ptr(inbox), Arc::as_ptr) {
            tracked.readers.remove(at).push(&tracked.key);
            self.items.fetch_sub(1, Relaxed);
        }
    }

    pub(super) fn invalidate_all_forwarded(&self) {
        for shard in &self.shards {
            lock(shard).extract_if(|it| it.is_forwarded).for_each(|it| self.notify(&it, None));
        }
    }

    /// Drops all entries. The caller notifies the clients.
    pub(super) fn clear(&self) {
        for shard in &self.shards {
            let entries = std::mem::take(&mut *lock(shard));
            self.keys.fetch_sub(entries.len(), Relaxed);
            self.key_bytes.fetch_sub(entries.iter().map(|it| it.key.len()).sum(), Relaxed);
            self.items.fetch_sub(entries.iter().map(|it| it.readers.len()).sum(), Relaxed);
        }
    }

    /// Evicts random keys while there are too many, or they are too long.
    pub(crate) fn trim(&self, settings: &Settings) {
        let limit = settings.freshness.tracking_keys_max.load(Relaxed);
        let bytes_max = limit.saturating_mul(AVERAGE_KEY_BYTES_MAX).max(KEY_BYTES_ALLOWED);
        for _ in 0..EVICTIONS_MAX {
            let fits =
                self.keys() as u64 <= limit && self.key_bytes.load(Relaxed) as u64 <= bytes_max;
            if limit == 0 || fits {
                return;
            }
            self.evict(self.hasher.hash_one(self.evictions.fetch_add(1, Relaxed)));
        }
    }

    fn evict(&self, random: u64) {
        let mut shard = self.shard(random);
        // Keeps the search for an occupied bucket short.
        if shard.len() * 16 < shard.num_buckets() {
            shard.shrink_to_fit(|it| self.hash(&it.key));
        }
        let start = random as usize % shard.num_buckets().max(1);
        let mut buckets = (start..shard.num_buckets()).chain(0..start);
        if let Some(at) = buckets.find(|&at| shard.get_bucket(at).is_some())
            && let Ok(entry) = shard.get_bucket_entry(at)
        {
            self.notify(&entry.remove().0, None);
        }
    }

    fn notify(&self, removed: &Tracked, skipped: Option<u64>) {
        self.keys.fetch_sub(1, Relaxed);
        self.key_bytes.fetch_sub(removed.key.len(), Relaxed);
        self.items.fetch_sub(removed.readers.len(), Relaxed);
        for reader in removed.readers.iter().filter(|it| Some(it.author()) != skipped) {
            reader.push(&removed.key);
        }
    }
}
