//! Buffers a stripe's writes as raw effects, so that uncontended writes never build a dot map.
//!
//! Invariant: each write had observed all earlier writes to its key.

mod chunks;
mod counters;
mod index;
mod queue;

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use trefoil_clock::{Dot, VersionVector};

use super::names::PlaceName;
use crate::KeyHasher;
use crate::prefetch::prefetch;
use crate::record::Effect;
use index::{Index, kill_chain};
use queue::{DEAD, DERIVED, HAS_DEADLINE, INCREMENT, Queue, REPLACES, WHOLE};

pub(crate) use counters::{Counter, Counters};
pub(crate) use index::Register;
pub(crate) use queue::{NewWrite, WriteDetails};

/// The capacity in writes, even superseded ones, and reserved cells. It bounds the time that it
/// takes to turn them all into dot maps.
const WEIGHT_MAX: usize = if cfg!(test) { 512 } else { 128 << 10 };

/// Superseded writes are looked for after this many bytes of overwrites.
const OVERWRITTEN_BYTES_MAX: usize = if cfg!(test) { 16 } else { 32 << 10 };

/// The approximate memory of a cell without its value. A bulk write reserves this for each element,
/// because an outage or a concurrent write turns it into cells, here or on another replica.
pub(super) const CELL_BYTES: usize = 160;

/// Hashes a key or an element's name with a secret seed. No result may depend on the hash.
pub(super) fn hash_of(bytes: &[u8]) -> u64 {
    static HASHER: LazyLock<KeyHasher> =
        LazyLock::new(|| KeyHasher::new(RandomState::new().hash_one(0)));
    HASHER.hash(bytes)
}

/// Writes not yet applied to the dot store.
#[derive(Default)]
pub(super) struct DeferredWrites {
    queue: Queue,
    /// Covers the dots of all writes.
    by: VersionVector,
    /// At least the newest term of any write, and the last write that has a term.
    term: Option<(Dot, u64)>,
    /// The bytes of overwrites since the last search for superseded writes.
    overwritten_bytes: usize,
    index: Index,
}

/// A deferred write that is about to enter its key's dot map.
pub(crate) struct Folded<'w> {
    pub(crate) dot: Dot,
    pub(crate) effect: &'w Effect<'w>,
    pub(crate) details: WriteDetails,
}

impl DeferredWrites {
    pub(super) fn len(&self) -> usize {
        self.queue.len
    }

    /// The number of the oldest write.
    pub(super) fn first(&self) -> u64 {
        self.queue.first
    }

    /// The number of the next write.
    pub(super) fn end(&self) -> u64 {
        self.queue.end()
    }

    /// Heap usage in bytes, plus the reserve for cells.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        self.queue.memory() + self.index.memory() + self.queue.cells * CELL_BYTES
    }

    pub(super) fn weight(&self) -> usize {
        self.queue.len + self.queue.cells
    }

    pub(super) fn is_full(&self) -> bool {
        (self.end() - self.first()) as usize + self.queue.cells >= WEIGHT_MAX
    }

    /// Prefetches the memory that the next small write will touch.
    pub(super) fn prefetch(&self) {
        self.queue.prefetch();
        prefetch(self.by.address());
    }

    #[inline]
    pub(super) fn push(&mut self, new: &NewWrite<'_>) {
        if new.details.term.is_some() {
            self.term = self.newest_term().max(new.details.term).zip(Some(self.end()));
        }
        self.by.advance(new.dot);
        let write = self.queue.push(new);
        // A new collection often replaces a deleted one, as the result of ZUNIONSTORE does.
        if write.has(REPLACES | INCREMENT | DERIVED) || write.has(WHOLE) && write.weight() > 1 {
            self.overwritten_bytes += new.key.len() + new.encoded.len();
            if self.overwritten_bytes > OVERWRITTEN_BYTES_MAX {
                self.thin_out();
            }
        }
    }

    /// Frees the bytes of superseded writes, so that a hot key needs little memory.
    #[cold]
    fn thin_out(&mut self) {
        self.overwritten_bytes = 0;
        self.index.update(&mut self.queue);
        self.queue.release(|_, _| false);
        self.queue.defragment();
    }

    /// Drops the write `number` if it is an increment that the next one of its place makes
    /// redundant. That one must be pushed at once.
    pub(super) fn supersede_increment(&mut self, number: u64, next: WriteDetails) {
        if self.queue.get(number).is_some_and(|write| {
            write.has(INCREMENT)
                && !write.has(WHOLE)
                && write.has(HAS_DEADLINE) == next.deadline_ms.is_some()
        }) {
            self.queue.kill(number);
        }
    }

    /// Covers the dots of all writes.
    pub(super) fn dots(&self) -> &VersionVector {
        &self.by
    }

    /// Whether `seen` covers all writes to `key`.
    #[inline]
    pub(super) fn is_seen(&mut self, key: &[u8], seen: &VersionVector) -> bool {
        seen.includes(&self.by) || self.last_dot(key).is_none_or(|dot| seen.covers(dot))
    }

    /// The dot of the oldest write, unless that has been superseded.
    pub(super) fn oldest_dot(&self) -> Option<Dot> {
        self.queue.get(self.first()).filter(|it| !it.has(DEAD)).map(|write| write.dot)
    }

    /// The dot of the last write to `key`.
    pub(super) fn last_dot(&mut self, key: &[u8]) -> Option<Dot> {
        let last = self.index.find(&mut self.queue, key)?.last;
        self.queue.get(last).map(|write| write.dot)
    }

    /// Whether the writes of `key` exceed a weight.
    pub(super) fn outweighs(&mut self, weight: usize, key: &[u8]) -> bool {
        let slot = (self.weight() > weight).then(|| self.index.find(&mut self.queue, key));
        let mut sum = 0;
        slot.flatten().is_some_and(|slot| {
            self.queue.chain(slot.last).any(|(_, write)| {
                sum += write.weight();
                sum > weight
            })
        })
    }

    /// At least the newest term of any write.
    #[inline]
    pub(super) fn newest_term(&self) -> Option<Dot> {
        self.term.filter(|(_, write)| *write >= self.first()).map(|(term, _)| term)
    }

    /// The newest term that the writes have given to `key`, and whether a value still has it for
    /// certain.
    pub(super) fn term_of(&mut self, key: &[u8]) -> Option<(Dot, bool)> {
        let slot = self.index.find(&mut self.queue, key)?;
        Some((slot.term(&self.queue)?, !slot.has_removals))
    }

    pub(super) fn register(&mut self, key: &[u8], place: PlaceName<'_>) -> Register {
        self.index.register(&mut self.queue, key, place)
    }

    /// Drains the writes to `key`, oldest first.
    pub(super) fn take(&mut self, key: &[u8], mut visit: impl FnMut(Folded<'_>)) {
        let Some(last) = self.remove_from_index(key) else { return };
        let mut visit = |write: &queue::Write| {
            let (effect, details) = (&self.queue.effect(write), self.queue.details(write));
            visit(Folded { dot: write.dot, effect, details });
        };
        // A contended key usually has only one.
        let mut chain = self.queue.chain(last);
        let newest = chain.next();
        let earlier: Vec<_> = chain.collect();
        earlier.into_iter().rev().chain(newest).for_each(|(_, write)| visit(write));
        kill_chain(&mut self.queue, last);
        self.release(|_, _| false);
    }

    /// Drops the writes to `key` unread.
    pub(super) fn discard(&mut self, key: &[u8]) {
        if let Some(last) = self.remove_from_index(key) {
            kill_chain(&mut self.queue, last);
            self.release(|_, _| false);
        }
    }

    fn remove_from_index(&mut self, key: &[u8]) -> Option<u64> {
        (self.len() > 0).then(|| self.index.remove(&mut self.queue, key))?
    }

    /// The key of the oldest write.
    pub(super) fn oldest_key(&mut self) -> Option<Box<[u8]>> {
        // A superseded write must not be the oldest, or `take` would leave it.
        self.index.update(&mut self.queue);
        self.release(|_, _| false);
        self.queue.get(self.first()).map(|write| self.queue.key(write).into())
    }

    /// Drains the oldest writes, until they have this `weight`.
    pub(super) fn take_oldest(&mut self, weight: usize, mut visit: impl FnMut(&[u8], Folded<'_>)) {
        let mut left = weight;
        self.release(|queue, write| {
            if left == 0 {
                return false;
            }
            let (effect, details) = (&queue.effect(write), queue.details(write));
            visit(queue.key(write), Folded { dot: write.dot, effect, details });
            left = left.saturating_sub(write.weight());
            true
        });
    }

    /// Drops causally stable writes, up to the first one whose key `is_pinned`.
    pub(super) fn compact(
        &mut self,
        stable: &VersionVector,
        is_pinned: Option<impl Fn(&[u8]) -> bool>,
    ) {
        self.overwritten_bytes = 0;
        if is_pinned.is_none() && stable.includes(&self.by) {
            return self.clear();
        }
        self.release(|queue, write| {
            stable.covers(write.dot) && !is_pinned.as_ref().is_some_and(|it| it(queue.key(write)))
        });
        self.index.prune(self.first());
    }

    fn release(&mut self, is_over: impl FnMut(&Queue, &queue::Write) -> bool) {
        self.queue.release(is_over);
        debug_assert!(self.queue.get(self.first()).is_none_or(|it| !it.has(DEAD)));
        if self.len() == 0 {
            self.clear();
        }
    }

    pub(super) fn clear(&mut self) {
        self.queue.clear();
        let queue = std::mem::take(&mut self.queue);
        *self = DeferredWrites { queue, ..DeferredWrites::default() };
    }
}
