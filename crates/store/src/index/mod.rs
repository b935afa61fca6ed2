//! The index: an extendible hash table of pointers to entries, ordered by place (see
//! [`crate::key::Key`]).
//!
//! It uses the extendible hashing of Fagin, Nievergelt, Pippenger and Strong (TODS 1979). Buckets
//! are cache lines with tags, as in many recent hash tables. A full bucket overflows into the next
//! one, and counts the entries that did so.
//!
//! The index stores only pointers with their places and tags, so the caller compares keys. It does
//! no locking: a writer holds the stripe's lock, which the borrow checker enforces. Only [`Hint`]
//! reads it without the lock, to prefetch.
//!
//! Invariants: an entry is in the segment that covers its place; a segment of depth `d` covers
//! `2^(D-d)` consecutive words of a directory of depth `D`. A cursor is a place, so a scan that
//! resumes after the index has grown or shrunk misses no entry that was present throughout.

mod bucket;
mod directory;
mod random;
mod segment;
#[cfg(test)]
mod tests;

use std::ptr::NonNull;
use std::sync::atomic::{AtomicPtr, Ordering};

use bucket::SLOTS;
pub(crate) use bucket::TAG_BITS;
pub use directory::free_retired;
use directory::{Directory, Retired};
use segment::{Position, Segment, home_of};

use crate::mover::Mover;
use crate::prefetch::prefetch;

/// The maximum depth of a segment: the number of leading bits of a place that select it.
const DEPTH_MAX: u32 = 40;

/// The most buckets that an insert probes before it grows or splits the segment.
const PROBES_MAX: u32 = 8;

/// The index of one stripe.
pub struct Index {
    directory: Directory,
    /// Memory replaced since the last [`Index::publish`]. A hint may still point to it.
    retired: Retired,
}

/// The location of an entry. It is valid until the index changes.
#[derive(Clone, Copy)]
pub struct Found {
    segment: Segment,
    position: Position,
    /// The entry.
    pub entry: NonNull<u8>,
}

/// A lock-free pointer to an index's directory, which may be used only to prefetch.
#[derive(Default)]
pub struct Hint(AtomicPtr<u8>);

impl Default for Index {
    fn default() -> Index {
        Index { directory: Directory::EMPTY, retired: Retired::default() }
    }
}

impl Index {
    /// Finds the entry at `place` with `tag` for which `is_it` holds.
    #[inline(always)]
    pub fn find(
        &self,
        place: u64,
        tag: u16,
        mut is_it: impl FnMut(NonNull<u8>) -> bool,
    ) -> Option<Found> {
        if self.directory.is_empty() {
            return None;
        }
        let covering = self.directory.lookup(place);
        let mut index = home_of(place, covering.depth, covering.buckets);
        for _ in 0..covering.buckets {
            let bucket = Segment::bucket_at(covering.address, index);
            for slot in bucket.matches(tag) {
                let entry = bucket.get(slot)?;
                if is_it(entry) {
                    let position = Position { bucket: index, slot: slot as u32 };
                    let segment = covering.segment();
                    return Some(Found { segment, position, entry });
                }
            }
            if !bucket.was_passed() {
                return None;
            }
            index = if index + 1 == covering.buckets { 0 } else { index + 1 };
        }
        None
    }

    /// Inserts an entry that is not in the index. `place_of` returns the place of an existing
    /// entry.
    pub fn insert(
        &mut self,
        place: u64,
        tag: u16,
        entry: NonNull<u8>,
        place_of: impl Fn(NonNull<u8>) -> u64,
    ) {
        if self.directory.is_empty() {
            self.directory = Directory::of_one(Segment::with_room_for(1, 0));
        }
        loop {
            let segment = self.segment(place);
            if segment.has_room() && segment.place(place, tag, entry, PROBES_MAX) {
                return;
            }
            self.make_room(place, segment, &place_of);
        }
    }

    /// Removes the entry `found`, whose place is `place`.
    pub fn remove(&mut self, place: u64, found: Found, place_of: impl Fn(NonNull<u8>) -> u64) {
        let segment = found.segment;
        segment.take(place, found.position);
        if segment.live() == 0 && segment.depth() == 0 {
            self.clear();
        } else if segment.live() * 4 < segment.buckets() * SLOTS as u32 && segment.buckets() > 1 {
            self.shrink(place, segment, &place_of);
        }
    }

    /// Makes the slot of `found` point at another entry with the same place and tag.
    #[inline]
    pub fn replace(&mut self, found: Found, entry: NonNull<u8>) {
        found.segment.bucket(found.position.bucket).replace(found.position.slot as usize, entry);
    }

    /// Removes all entries without freeing them. The caller owns them.
    pub fn clear(&mut self) {
        let mut retired = std::mem::take(&mut self.retired);
        self.for_each_segment(|segment| retired.add_segment(segment));
        if !self.directory.is_empty() {
            retired.add_directory(self.directory);
            self.directory = Directory::EMPTY;
        }
        self.retired = retired;
    }

    /// Whether the index has no segments, and therefore no entries.
    pub(crate) fn is_unallocated(&self) -> bool {
        self.directory.is_empty()
    }

    /// The number of entries.
    #[must_use]
    pub fn count(&self) -> u64 {
        let mut count = 0;
        self.for_each_segment(|segment| count += u64::from(segment.live()));
        count
    }

    /// Calls `visit` with every entry.
    pub fn for_each(&self, mut visit: impl FnMut(NonNull<u8>)) {
        self.for_each_segment(|segment| segment.for_each(|_, entry| visit(entry)));
    }

    /// Calls `visit` with the entries at or after `place` in the segment that covers `place`.
    /// Returns the first place after that segment, or `None` if it was the last.
    pub fn visit_segment(
        &self,
        place: u64,
        place_of: impl Fn(NonNull<u8>) -> u64,
        mut visit: impl FnMut(NonNull<u8>),
    ) -> Option<u64> {
        if self.directory.is_empty() {
            return None;
        }
        let segment = self.segment(place);
        // The segment starts before `place` if it was merged since the previous step. Its earlier
        // entries must not be visited twice.
        let begins_there = place.unbounded_shl(segment.depth()) == 0;
        let next_place = next_range(place, segment.depth());
        if let Some(next_place) = next_place {
            self.segment(next_place).prefetch();
        }
        segment.for_each_prefetched(|entry| {
            if begins_there || place_of(entry) >= place {
                visit(entry);
            }
        });
        next_place
    }

    /// Calls `visit` with the entries whose home is the bucket that covers `place`. Returns the
    /// first place after that bucket, or `None` if it was the last.
    pub fn visit_bucket(
        &self,
        place: u64,
        place_of: impl Fn(NonNull<u8>) -> u64,
        mut visit: impl FnMut(NonNull<u8>),
    ) -> Option<u64> {
        if self.directory.is_empty() {
            return None;
        }
        let segment = self.segment(place);
        let (depth, buckets) = (segment.depth(), segment.buckets());
        let home = home_of(place, depth, buckets);
        let mut index = home;
        for _ in 0..buckets {
            let bucket = segment.bucket(index);
            for entry in (0..SLOTS).filter_map(|slot| bucket.get(slot)) {
                if home_of(place_of(entry), depth, buckets) == home {
                    visit(entry);
                }
            }
            if !bucket.was_passed() {
                break;
            }
            index = if index + 1 == buckets { 0 } else { index + 1 };
        }
        if home + 1 == buckets {
            return next_range(place, depth);
        }
        let fraction = (u64::from(home + 1) << 32).div_ceil(u64::from(buckets));
        let lower = if depth == 0 { 0 } else { place >> (64 - depth) << (64 - depth) };
        // Rounded up, so that the place belongs to the next bucket and not to this one.
        let offset =
            if depth == 0 { fraction << 32 } else { (fraction << 32).div_ceil(1 << depth) };
        Some(lower + offset)
    }

    /// Moves the segment that covers `place` if its page is sparse.
    pub(crate) fn defragment(&mut self, place: u64, mover: &mut Mover<'_>) {
        if self.directory.is_empty() {
            return;
        }
        let segment = self.segment(place);
        // SAFETY: the first bucket is less than a cache line into the segment's allocation.
        if unsafe { mover.should_move(segment.address()) } {
            self.directory.cover(place, segment.duplicate());
            self.retired.add_segment(segment);
        }
    }

    /// Updates the hint that prefetching threads read. Call it after changing the index.
    #[inline]
    pub fn publish(&mut self, hint: &Hint) {
        if hint.0.load(Ordering::Relaxed) != self.directory.word() {
            hint.0.store(self.directory.word(), Ordering::Release);
        }
        self.release();
    }

    /// Schedules replaced segments and directories to be freed. Call it instead of
    /// [`Index::publish`] if the index has no hint.
    #[inline]
    pub fn release(&mut self) {
        if !self.retired.is_empty() {
            self.retired.free();
        }
    }

    /// The bytes used by the segments and the directory, for reports. It visits every segment.
    #[must_use]
    pub fn memory(&self) -> usize {
        let mut bytes = 0;
        self.for_each_segment(|segment| bytes += (segment.buckets() as usize + 1) * 64);
        if !self.directory.is_empty() {
            bytes += 8 << self.directory.depth();
        }
        bytes
    }

    fn segment(&self, place: u64) -> Segment {
        self.directory.lookup(place).segment()
    }

    /// Visits every segment once; `visit` may retire it.
    fn for_each_segment(&self, mut visit: impl FnMut(Segment)) {
        if self.directory.is_empty() {
            return;
        }
        let mut index = 0;
        while index < 1 << self.directory.depth() {
            let segment = self.directory.at(index).segment();
            index += 1 << (self.directory.depth() - segment.depth());
            visit(segment);
        }
    }

    /// Makes the only segment larger, or splits the one that covers `place` in two.
    fn make_room(&mut self, place: u64, segment: Segment, place_of: &impl Fn(NonNull<u8>) -> u64) {
        if segment.is_full_size() {
            let depth = segment.depth();
            assert!(depth < DEPTH_MAX, "keys agree in {DEPTH_MAX} bits of a seeded hash");
            self.split(place, segment, place_of);
        } else {
            let room = segment.live() as usize + 1;
            self.rebuild(place, segment, room.max(segment.limit() as usize + 1), place_of);
        }
    }

    /// Replaces the only segment by one with capacity for `room` entries.
    fn rebuild(
        &mut self,
        place: u64,
        segment: Segment,
        room: usize,
        place_of: &impl Fn(NonNull<u8>) -> u64,
    ) {
        let rebuilt = Segment::with_room_for(room, segment.depth());
        move_all(segment, place_of, |_| rebuilt);
        self.directory.cover(place, rebuilt);
        self.retired.add_segment(segment);
    }

    fn split(&mut self, place: u64, segment: Segment, place_of: &impl Fn(NonNull<u8>) -> u64) {
        let depth = segment.depth() + 1;
        if depth > self.directory.depth() {
            let doubled = self.directory.doubled();
            self.retired.add_directory(self.directory);
            self.directory = doubled;
        }
        let bit = 1u64 << (64 - depth);
        let (low, high) = (Segment::full_size(depth), Segment::full_size(depth));
        move_all(segment, place_of, |place| if place & bit == 0 { low } else { high });
        self.directory.cover(place & !bit, low);
        self.directory.cover(place | bit, high);
        self.retired.add_segment(segment);
    }

    /// Merges a sparse segment with its neighbour, or shrinks the only segment.
    fn shrink(&mut self, place: u64, segment: Segment, place_of: &impl Fn(NonNull<u8>) -> u64) {
        let depth = segment.depth();
        if depth == 0 {
            let live = segment.live() as usize;
            self.rebuild(place, segment, live + live / 2 + 1, place_of);
            return;
        }
        let other = self.segment(place ^ (1 << (64 - depth)));
        if other.depth() == depth && segment.fits_together_with(other) {
            let merged = Segment::full_size(depth - 1);
            move_all(segment, place_of, |_| merged);
            move_all(other, place_of, |_| merged);
            if depth == 1 {
                self.retired.add_directory(self.directory);
                self.directory = Directory::of_one(merged);
            } else {
                self.directory.cover(place, merged);
            }
            self.retired.add_segment(segment);
            self.retired.add_segment(other);
        }
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        self.clear();
        self.release();
    }
}

impl Hint {
    /// The home bucket of `place`, for prefetching. The caller must stay pinned
    /// ([`crossbeam_epoch::pin`]) while it uses the result.
    #[inline(always)]
    pub fn bucket(&self, place: u64, _pinned: &crossbeam_epoch::Guard) -> Option<BucketHint> {
        let directory = Directory::from_word(self.0.load(Ordering::Acquire));
        if directory.is_empty() {
            return None;
        }
        let covering = directory.lookup(place);
        let home = home_of(place, covering.depth, covering.buckets);
        let bucket = covering.address.cast::<bucket::Bucket>().as_ptr().wrapping_add(home as usize);
        Some(BucketHint { bucket, following: covering.buckets - 1 - home })
    }
}

/// A bucket that may be read while the thread is pinned. Its content may be stale.
#[derive(Clone, Copy)]
pub struct BucketHint {
    bucket: *const bucket::Bucket,
    /// The number of buckets after it in its segment.
    following: u32,
}

impl BucketHint {
    /// The address to prefetch.
    #[inline(always)]
    #[must_use]
    pub fn address(self) -> *const u8 {
        self.bucket.cast()
    }

    /// The first entry in the bucket whose tag matches. Its address may be prefetched, but must not
    /// be dereferenced.
    #[inline(always)]
    #[must_use]
    pub fn entry(self, tag: u16, pinned: &crossbeam_epoch::Guard) -> Option<*const u8> {
        let bucket = self.read(pinned);
        bucket.matches(tag).next().map(|slot| bucket.peek(slot).cast_const())
    }

    /// The bucket in which a search would continue, unless it would wrap around.
    #[inline(always)]
    #[must_use]
    pub fn next(self, pinned: &crossbeam_epoch::Guard) -> Option<BucketHint> {
        let following = self.following.checked_sub(1)?;
        let next = BucketHint { bucket: self.bucket.wrapping_add(1), following };
        self.read(pinned).was_passed().then_some(next)
    }

    #[inline(always)]
    fn read(self, _pinned: &crossbeam_epoch::Guard) -> &bucket::Bucket {
        // SAFETY: the bucket's segment was reachable after this thread pinned, so it is not freed
        // before the thread unpins. A bucket consists of atomics.
        unsafe { &*self.bucket }
    }
}

/// Reinserts each entry of `from` into the segment that `to` returns for its place.
fn move_all(from: Segment, place_of: &impl Fn(NonNull<u8>) -> u64, to: impl Fn(u64) -> Segment) {
    // `place_of` reads each entry's key. Prefetching lets those cache misses overlap.
    from.for_each(|_, entry| prefetch(entry.as_ptr()));
    from.for_each(|tag, entry| {
        let place = place_of(entry);
        let placed = to(place).place(place, tag, entry, u32::MAX);
        assert!(placed, "a new segment must fit the moved entries");
    });
}

/// The first place after the range that a segment of `depth` covers around `place`.
fn next_range(place: u64, depth: u32) -> Option<u64> {
    if depth == 0 {
        return None;
    }
    let shift = 64 - depth;
    (place >> shift).checked_add(1).filter(|&next| next >> depth == 0).map(|next| next << shift)
}
