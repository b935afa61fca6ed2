//! A segment of the index: up to 19 buckets followed by a header, in one allocation.
//!
//! The allocator aligns to 16 bytes, but buckets must be aligned to cache lines. A segment
//! therefore allocates one extra line. The buckets start at the first line boundary, and the header
//! uses the space that remains after them. Sizes thus match the allocator's classes exactly, and
//! none is rounded up.
//!
//! An entry is stored in its home bucket, which its place (see [`crate::key`]) selects, or else in
//! the next bucket with room, wrapping around. Buckets are ordered by place, so each is the home of
//! a range of places.
//!
//! Invariants: `live` is the number of occupied slots; an entry is in the overflow count of every
//! bucket from its home up to, but excluding, the one that stores it.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use super::bucket::{Bucket, SLOTS};
use crate::prefetch::prefetch;

/// The segment sizes in cache lines, including one for the header. They are the allocator's size
/// classes, so no memory is wasted. An index with one segment grows through them. An index with
/// several uses only the largest, because equal-sized blocks leave no holes: with sizes up to 64
/// lines, a table whose stripes all grow in step leaves a third of the index in half-empty pages.
const LINES: [u8; 12] = [2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20];

const LINE: usize = 64;

/// The number of slots in the largest segment.
const SLOTS_MAX: usize = (LINES[LINES.len() - 1] as usize - 1) * SLOTS;

/// How many entries ahead a walk prefetches. A core can wait for only a few dozen cache lines at
/// once.
const PREFETCH_DISTANCE: usize = 16;

#[repr(C)]
struct Header {
    /// The number of entries, `0..=buckets * SLOTS`.
    live: u32,
    /// The number of leading place bits that all entries share, at most [`super::DEPTH_MAX`].
    depth: u32,
    /// Bytes between the start of the allocation and the first bucket, 0..64.
    lead: u32,
}

const ALIGN: usize = 16;
const _: () = assert!(size_of::<Header>() <= ALIGN, "the header must fit after the buckets");

/// A handle to a segment. Copies alias the same memory, so each unsafe access states its
/// conditions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Segment {
    first: NonNull<Bucket>,
    buckets: u32,
}

/// The location of an entry within a segment.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) bucket: u32,
    pub(super) slot: u32,
}

/// The index of the home bucket of `place`, in a segment with this depth and number of buckets.
#[inline(always)]
pub(super) fn home_of(place: u64, depth: u32, buckets: u32) -> u32 {
    let fraction = (place << depth) >> 32;
    ((fraction * u64::from(buckets)) >> 32) as u32
}

impl Segment {
    /// Creates an empty segment with capacity for `entries`, or the largest if none is big enough.
    pub(super) fn with_room_for(entries: usize, depth: u32) -> Segment {
        let lines = LINES
            .into_iter()
            .find(|&lines| limit(u32::from(lines) - 1) as usize >= entries)
            .unwrap_or(LINES[LINES.len() - 1]);
        Segment::allocate(u32::from(lines) - 1, depth)
    }

    /// An empty segment of the largest size.
    pub(super) fn full_size(depth: u32) -> Segment {
        Segment::with_room_for(usize::MAX, depth)
    }

    fn allocate(buckets: u32, depth: u32) -> Segment {
        let layout = layout(buckets);
        // SAFETY: the layout is not of size zero.
        let memory = unsafe { alloc_zeroed(layout) };
        let lead = memory.align_offset(LINE);
        // SAFETY: `lead` is less than a line, and the allocation has one extra line.
        let Some(first) = NonNull::new(unsafe { memory.add(lead) }).filter(|_| !memory.is_null())
        else {
            handle_alloc_error(layout)
        };
        let segment = Segment { first: first.cast(), buckets };
        // SAFETY: `lead` is a multiple of 16 below 64, so at least 16 aligned bytes remain after
        // the buckets. The memory is not shared yet. Zeroed memory is an array of empty buckets.
        unsafe { segment.header().write(Header { live: 0, depth, lead: lead as u32 }) };
        segment
    }

    /// A copy in a new allocation.
    pub(super) fn duplicate(self) -> Segment {
        let copy = Segment::allocate(self.buckets, self.depth());
        // SAFETY: both have this many buckets. Other threads only read the original, and cannot
        // reach the copy yet.
        unsafe { copy.first.copy_from_nonoverlapping(self.first, self.buckets as usize) };
        copy.add_live(self.live() as i32);
        copy
    }

    /// Frees the segment.
    ///
    /// # Safety
    /// No thread may use this segment any more, even to prefetch.
    pub(super) unsafe fn free(self) {
        let layout = layout(self.buckets);
        // SAFETY: the segment is alive until here; `lead` says where its allocation starts. It was
        // allocated by `allocate` with this layout; the caller promises that it is unused.
        unsafe {
            let lead = (*self.header().as_ptr()).lead as usize;
            dealloc(self.first.as_ptr().cast::<u8>().sub(lead), layout);
        }
    }

    pub(super) fn from_parts(first: NonNull<u8>, buckets: u32) -> Segment {
        Segment { first: first.cast(), buckets }
    }

    pub(super) fn address(self) -> NonNull<u8> {
        self.first.cast()
    }

    fn header(self) -> NonNull<Header> {
        // SAFETY: the header follows the buckets, within the allocation.
        unsafe { self.first.add(self.buckets as usize).cast() }
    }

    #[inline]
    pub(super) fn buckets(self) -> u32 {
        self.buckets
    }

    pub(super) fn live(self) -> u32 {
        // SAFETY: the segment is alive; only the lock holder reads or writes `live`.
        unsafe { self.header().as_ref().live }
    }

    pub(super) fn depth(self) -> u32 {
        // SAFETY: the segment is alive, and `depth` never changes.
        unsafe { self.header().as_ref().depth }
    }

    fn add_live(self, change: i32) {
        let live = self.live().wrapping_add_signed(change);
        // SAFETY: the segment is alive; only the lock holder reads or writes `live`, and no
        // reference to the header is held across this.
        unsafe { (*self.header().as_ptr()).live = live };
    }

    /// Bucket `index` of the segment whose buckets are at `address`.
    #[inline(always)]
    pub(super) fn bucket_at<'a>(address: NonNull<u8>, index: u32) -> &'a Bucket {
        // SAFETY: callers pass `index < buckets`, so the bucket lies within the allocation; buckets
        // are atomics and may be shared. The reference is used while the segment is alive: under
        // the stripe's lock or while the reader is pinned.
        unsafe { &*address.as_ptr().cast::<Bucket>().add(index as usize) }
    }

    #[inline(always)]
    pub(super) fn bucket<'a>(self, index: u32) -> &'a Bucket {
        debug_assert!(index < self.buckets());
        Segment::bucket_at(self.first.cast(), index)
    }

    /// Whether the segment can take another entry without growing first.
    pub(super) fn has_room(self) -> bool {
        self.live() < self.limit()
    }

    /// The number of entries at which the segment must grow.
    pub(super) fn limit(self) -> u32 {
        limit(self.buckets)
    }

    /// Whether the entries of both segments would fill at most two thirds of one.
    pub(super) fn fits_together_with(self, other: Segment) -> bool {
        (self.live() + other.live()) * 3 <= self.buckets * SLOTS as u32 * 2
    }

    /// Whether the segment has the largest size.
    pub(super) fn is_full_size(self) -> bool {
        self.buckets() + 1 == u32::from(LINES[LINES.len() - 1])
    }

    /// Stores an entry in one of the `probes_max` buckets that start at its home. Returns false if
    /// they are all full.
    pub(super) fn place(self, place: u64, tag: u16, entry: NonNull<u8>, probes_max: u32) -> bool {
        let buckets = self.buckets();
        let home = home_of(place, self.depth(), buckets);
        let mut index = home;
        for probe in 0..buckets.min(probes_max) {
            if let Some(slot) = self.bucket(index).vacancy() {
                self.bucket(index).fill(slot, tag, entry);
                for passed in 0..probe {
                    self.bucket((home + passed) % buckets).pass();
                }
                self.add_live(1);
                return true;
            }
            index = if index + 1 == buckets { 0 } else { index + 1 };
        }
        false
    }

    /// Removes the entry at `position`, whose place is `place`.
    pub(super) fn take(self, place: u64, position: Position) {
        let buckets = self.buckets();
        self.bucket(position.bucket).clear(position.slot as usize);
        let mut index = home_of(place, self.depth(), buckets);
        while index != position.bucket {
            self.bucket(index).unpass();
            index = if index + 1 == buckets { 0 } else { index + 1 };
        }
        self.add_live(-1);
    }

    /// Calls `visit` with the tag and pointer of every entry.
    pub(super) fn for_each(self, mut visit: impl FnMut(u16, NonNull<u8>)) {
        for index in 0..self.buckets() {
            let bucket = self.bucket(index);
            for slot in 0..SLOTS {
                if let Some(entry) = bucket.get(slot) {
                    visit(bucket.tag(slot), entry);
                }
            }
        }
    }

    /// Calls `visit` with every entry, for a visitor that reads them. Entries are scattered in
    /// memory, so their first two cache lines are prefetched.
    pub(super) fn for_each_prefetched(self, mut visit: impl FnMut(NonNull<u8>)) {
        let (mut entries, mut count) = ([std::ptr::null_mut(); SLOTS_MAX], 0);
        for index in 0..self.buckets() {
            for slot in 0..SLOTS {
                // Empty slots are overwritten, because a branch on them would be unpredictable.
                entries[count] = self.bucket(index).peek(slot);
                count += usize::from(!entries[count].is_null());
            }
        }
        let entries = &entries[..count];
        let prefetch_entry = |entry: &*mut u8| {
            prefetch(*entry);
            prefetch(entry.wrapping_add(LINE));
        };
        entries.iter().take(PREFETCH_DISTANCE).for_each(prefetch_entry);
        for (at, &entry) in entries.iter().enumerate() {
            if let Some(ahead) = entries.get(at + PREFETCH_DISTANCE) {
                prefetch_entry(ahead);
            }
            visit(NonNull::new(entry).expect("empty slots were left out"));
        }
    }

    /// Prefetches the buckets and the header.
    pub(super) fn prefetch(self) {
        for line in 0..=self.buckets as usize {
            prefetch(self.address().as_ptr().wrapping_add(line * LINE));
        }
    }
}

/// The number of entries at which a segment must grow: nine tenths of its slots.
fn limit(buckets: u32) -> u32 {
    (buckets * SLOTS as u32 * 9).div_ceil(10)
}

fn layout(buckets: u32) -> Layout {
    Layout::from_size_align((buckets as usize + 1) * LINE, ALIGN)
        .expect("a segment is at most 20 lines long")
}
