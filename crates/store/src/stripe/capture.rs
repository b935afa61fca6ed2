//! The running hash of one stripe as it was at one LSN.
//!
//! A scan hashes the stripe a segment at a time while writes continue. A transaction that looks up
//! a key ahead of the scan hashes that key first, so no later change affects the result.
//!
//! The hash is a sum, which does not depend on the order of the index or the layout of a value.
//! Nodes compare it, so any change needs a new [`HASH_VERSION`](crate::sample::HASH_VERSION). It
//! adds up these values of [`term`], modulo 2^64:
//!
//! * For each key, even an expired one, a seed that covers its table, kind, name, deadline and
//!   memcached attributes.
//! * For each chunk of a string and each element of a list, `term(seed, index, bytes)`.
//! * For each element of another type (docs/formats/record.md), `term(seed, 0, bytes)`.
//!
//! The catalog is hashed as a part of its own, with a term for each live entry and one for the
//! tables of the databases.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use rapidhash::v3::rapidhash_v3;
use trefoil_clock::Lsn;

use crate::collection::{LargeCollection, LazyFreeQueue, SharedCollection};
use crate::entry::{Entry, Payload, SharedBytes};
use crate::index::Index;
use crate::item::Item;
use crate::key::{Key, KeyHasher};
use crate::kind::Kind;

/// A string is hashed in chunks of this size.
const CHUNK_BYTES: usize = 64 << 10;
/// The work of reaching a key and an element, in the equivalent of bytes hashed.
const KEY_COST: usize = 256;
const ELEMENT_COST: usize = 64;

/// The hash of `bytes` at position `index` of whatever `seed` identifies.
pub(crate) fn term(seed: u64, index: u64, bytes: &[u8]) -> u64 {
    rapidhash_v3([seed, index, rapidhash_v3(bytes)].map(u64::to_le_bytes).as_flattened())
}

/// A sum of terms, and the work that they took.
#[derive(Default)]
pub(crate) struct Sum {
    pub(crate) hash: u64,
    pub(crate) cost: usize,
}

impl Sum {
    pub(crate) fn add(&mut self, seed: u64, index: u64, bytes: &[u8]) {
        self.hash = self.hash.wrapping_add(term(seed, index, bytes));
        self.cost += ELEMENT_COST + bytes.len();
    }

    /// Adds the elements from `next` on, until the cost reaches `limit`. Returns the next index.
    fn add_elements(
        &mut self,
        seed: u64,
        collection: &LargeCollection,
        mut next: u64,
        limit: usize,
    ) -> u64 {
        let is_ordered = collection.kind() == Kind::List;
        collection.walk(next, |element| {
            self.add(seed, if is_ordered { next } else { 0 }, element);
            next += 1;
            if self.cost < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        next
    }
}

/// A copy-on-write reference to a value that is hashed outside the stripe's lock.
enum Shared {
    String(SharedBytes),
    Collection(SharedCollection),
}

/// A large value, and how far it has been hashed.
pub(crate) struct LargeValue {
    value: Shared,
    seed: u64,
    next: u64,
    lazy_free: Arc<LazyFreeQueue>,
}

impl Drop for LargeValue {
    /// The key may have been deleted meanwhile. The last reference must not free it all at once.
    fn drop(&mut self) {
        if let Shared::Collection(collection) = &self.value
            && Arc::strong_count(collection) == 1
            && collection.memory() >= LazyFreeQueue::MEMORY_MIN
        {
            self.lazy_free.push(SharedCollection::clone(collection));
        }
    }
}

impl LargeValue {
    /// Hashes about one chunk. Returns whether the value is done.
    pub(crate) fn step(&mut self, sum: &mut Sum) -> bool {
        match &self.value {
            Shared::String(bytes) => {
                let mut chunks = bytes.chunks(CHUNK_BYTES).skip(self.next as usize);
                chunks.next().inspect(|chunk| sum.add(self.seed, self.next, chunk));
                self.next += 1;
                chunks.next().is_none()
            }
            Shared::Collection(collection) => {
                let limit = sum.cost + CHUNK_BYTES;
                self.next = sum.add_elements(self.seed, collection, self.next, limit);
                sum.cost < limit || self.next >= collection.len()
            }
        }
    }
}

/// The state of a scan. It is locked after its stripe.
pub(crate) struct Capture {
    table: u8,
    lsn: Lsn,
    /// The keys before this place are done.
    cursor: u64,
    /// The places and tags of the later keys that transactions have hashed.
    ahead: BTreeSet<(u64, u16)>,
    /// The terms and large values that the scan has not collected yet.
    pub(crate) sum: Sum,
    pub(crate) large: Vec<LargeValue>,
    lazy_free: Arc<LazyFreeQueue>,
}

impl Capture {
    pub(crate) fn new(table: u8, lsn: Lsn, lazy_free: &Arc<LazyFreeQueue>) -> Capture {
        let (ahead, sum, large) = Default::default();
        Capture { table, lsn, cursor: 0, ahead, sum, large, lazy_free: Arc::clone(lazy_free) }
    }

    /// Hashes a single entry, except for a large value, which is returned.
    pub(crate) fn hash_of(
        table: u8,
        entry: Entry,
        lazy_free: &Arc<LazyFreeQueue>,
    ) -> (Sum, Option<LargeValue>) {
        let mut capture = Capture::new(table, Lsn::ZERO, lazy_free);
        capture.add(entry);
        (capture.sum, capture.large.pop())
    }

    /// Hashes an entry that a transaction may be about to change, unless it is done or newer.
    pub(crate) fn preserve(&mut self, key: &Key<'_>, entry: Entry) {
        let is_due = key.place() >= self.cursor && entry.version() <= self.lsn.0;
        if is_due && self.ahead.insert((key.place(), key.tag())) {
            self.add(entry);
        }
    }

    /// Hashes the next segment of the stripe's index. Returns whether it was the last.
    pub(crate) fn scan(&mut self, index: &Index, hasher: &KeyHasher) -> bool {
        // Transactions have paid for their own work.
        self.sum.cost = KEY_COST;
        let next = index.visit_segment(self.cursor, super::place_of(hasher), |pointer| {
            let entry = Entry::from_pointer(pointer);
            let is_done = !self.ahead.is_empty() && {
                let key = hasher.key(entry.key());
                self.ahead.contains(&(key.place(), key.tag()))
            };
            self.sum.cost += KEY_COST;
            if !is_done && entry.version() <= self.lsn.0 {
                self.add(entry);
            }
        });
        let Some(next) = next else { return true };
        self.cursor = next;
        self.ahead = self.ahead.split_off(&(next, 0));
        false
    }

    fn add(&mut self, entry: Entry) {
        let name = term(self.table.into(), entry.kind().number().into(), entry.key());
        let item = entry.item().unwrap_or(Item::PLAIN).to_bytes();
        let seed = term(name, entry.deadline().unwrap_or(0), &item);
        self.sum.hash = self.sum.hash.wrapping_add(seed);
        let value = match entry.payload() {
            Payload::Inline(bytes) if entry.is_string() => {
                let chunks = (0..).zip(bytes.chunks(CHUNK_BYTES));
                return chunks.for_each(|(index, chunk)| self.sum.add(seed, index, chunk));
            }
            Payload::Inline(row) => {
                let collection = LargeCollection::of_row(entry.kind(), row);
                self.sum.add_elements(seed, &collection, 0, usize::MAX);
                return;
            }
            Payload::Shared(bytes) => Shared::String(SharedBytes::clone(bytes)),
            Payload::Large(large) => Shared::Collection(SharedCollection::clone(large)),
        };
        self.large.push(LargeValue {
            value,
            seed,
            next: 0,
            lazy_free: Arc::clone(&self.lazy_free),
        });
    }
}
