//! An entry: a single allocation that holds a header, a key and a small value.
//!
//! ```text
//! 0   u64  version (low 48 bits of the LSN that last changed it) | kind (8) | flags (8)
//! 8   u24  access: seconds of last use (LRU), or minutes and a logarithmic counter (LFU)
//! 11  varint key length, varint payload length
//!     u64  deadline in Unix milliseconds, if HAS_DEADLINE
//!     u64  lower bound of the earliest deadline of a hash's fields, if HAS_SOONEST
//!     key, payload (the value, or an aligned reference to it if SHARED)
//!     8 bytes of memcached attributes if HAS_ITEM, and 5 more if LONG_ITEM
//! ```
//! The header of a small string takes 13 bytes, so a 16-byte key with a 64-byte value fits the
//! allocator's 96-byte class. This module defines only the layout; [`crate::txn`] defines the
//! semantics of changes.
//!
//! Invariants: the size of the allocation is the `size_class` of its content; an entry of kind
//! [`Kind::String`] with SHARED owns one reference count of its `Arc`.

mod attributes;
mod varint;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};
use std::sync::Arc;

use varint::{read_varint, varint_len, write_varint};

use crate::collection::SharedCollection;
use crate::item::Item;
use crate::kind::{Kind, Marks};
use crate::size_class::size_class;

/// A large value that the store, replies and snapshots share without copying.
pub type SharedBytes = Arc<Vec<u8>>;

/// Strings of at least this many bytes are stored as [`SharedBytes`].
pub const SHARED_LEN_MIN: usize = 16 * 1024;

const VERSION_BITS: u64 = (1 << 48) - 1;
const KIND_SHIFT: u32 = 48;
const FLAGS_SHIFT: u32 = 56;
const HAS_DEADLINE: u8 = 1;
const SHARED: u8 = 2;
const HAS_SOONEST: u8 = 16;

const SHARED_ALIGN: usize = align_of::<SharedBytes>();
const _: () = assert!(SHARED_ALIGN <= ALIGN);
// The payload of an entry can hold either pointer type.
const _: () = assert!(
    size_of::<SharedCollection>() == size_of::<SharedBytes>()
        && align_of::<SharedCollection>() == SHARED_ALIGN
);

const ALIGN: usize = 8;
const ACCESS_AT: usize = 8;
const LENGTHS_AT: usize = 11;

/// A handle to an entry. Copies alias the same memory, and the stripe's lock guards access.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry(NonNull<u8>);

/// The content to write to a new or rewritten entry.
#[derive(Clone, Copy)]
pub(crate) struct Content<'a> {
    pub(crate) version: u64,
    pub(crate) access: u32,
    pub(crate) deadline: Option<u64>,
    /// The earliest deadline of a hash's fields in Unix milliseconds, or `None` if no field has
    /// one.
    pub(crate) soonest: Option<u64>,
    pub(crate) marks: Marks,
    pub(crate) kind: Kind,
    pub(crate) key: &'a [u8],
    pub(crate) payload: Payload<'a>,
    pub(crate) item: Option<Item>,
}

/// A value of any type, in the form in which an entry stores it.
#[derive(Clone, Copy)]
pub(crate) enum Payload<'a> {
    /// A string, or a row of elements.
    Inline(&'a [u8]),
    /// A large string.
    Shared(&'a SharedBytes),
    /// A collection that does not fit in one row.
    Large(&'a SharedCollection),
}

impl<'a> From<Value<'a>> for Payload<'a> {
    #[inline(always)]
    fn from(value: Value<'a>) -> Payload<'a> {
        match value {
            Value::Inline(bytes) => Payload::Inline(bytes),
            Value::Shared(shared) => Payload::Shared(shared),
        }
    }
}

/// A borrowed string value.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// Bytes inside the entry, or in any buffer outside the store.
    Inline(&'a [u8]),
    /// A large value that can be shared.
    Shared(&'a SharedBytes),
}

impl<'a> Value<'a> {
    /// The bytes of the value.
    #[inline]
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Value::Inline(bytes) => bytes,
            Value::Shared(shared) => shared,
        }
    }
}

struct Parts {
    deadline_at: usize,
    key_at: usize,
    key_len: usize,
    payload_at: usize,
    payload_len: usize,
}

impl Entry {
    #[inline(always)]
    pub(crate) fn from_pointer(pointer: NonNull<u8>) -> Entry {
        Entry(pointer)
    }

    #[inline(always)]
    pub(crate) fn pointer(self) -> NonNull<u8> {
        self.0
    }

    pub(crate) fn new(content: &Content<'_>) -> Entry {
        let layout = layout(content.size());
        // SAFETY: the layout is not of size zero.
        let memory = unsafe { alloc(layout) };
        let Some(pointer) = NonNull::new(memory) else { handle_alloc_error(layout) };
        let entry = Entry(pointer);
        // SAFETY: freshly allocated with the size class of the content.
        unsafe { entry.write(content) };
        entry
    }

    /// Overwrites the entry in place if neither the old nor the new payload is shared and the size
    /// class stays the same. Otherwise returns false and changes nothing. `content.payload` must
    /// not point into this entry.
    #[inline]
    pub(crate) fn rewrite(self, content: &Content<'_>) -> bool {
        let shared = self.flags() & SHARED != 0 || !matches!(content.payload, Payload::Inline(_));
        if shared || size_class(content.size()) != self.class() {
            return false;
        }
        // SAFETY: the allocation has the size class of the new content, and the old content owns
        // nothing besides it.
        unsafe { self.write(content) };
        true
    }

    /// Moves the entry to a new allocation.
    ///
    /// # Safety
    /// The caller holds the stripe's lock, and replaces every handle by the result.
    pub(crate) unsafe fn relocate(self) -> Entry {
        let layout = layout(self.size());
        // SAFETY: both allocations have this layout. The copy takes over the reference to a shared
        // value, and the original is freed without dropping it.
        unsafe {
            let Some(moved) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
            moved.copy_from_nonoverlapping(self.0, self.size());
            dealloc(self.0.as_ptr(), layout);
            Entry(moved)
        }
    }

    /// Frees the entry and releases its reference to a shared value.
    ///
    /// # Safety
    /// The caller has removed the entry from the index and holds the last handle.
    pub(crate) unsafe fn free(self) {
        let layout = layout(self.size());
        match self.payload() {
            Payload::Inline(_) => {}
            // SAFETY: the entry owns one reference count, which `write` stored.
            Payload::Shared(shared) => drop(unsafe { ptr::read(shared) }),
            // SAFETY: as above.
            Payload::Large(large) => drop(unsafe { ptr::read(large) }),
        }
        // SAFETY: the entry was allocated with this layout and is no longer in use.
        unsafe { dealloc(self.0.as_ptr(), layout) };
    }

    /// # Safety
    /// The allocation has the size class of `content`, and any previous content owns no reference.
    #[inline]
    unsafe fn write(self, content: &Content<'_>) {
        let flags = if content.deadline.is_some() { HAS_DEADLINE } else { 0 }
            | if content.soonest.is_some() { HAS_SOONEST } else { 0 }
            | if matches!(content.payload, Payload::Inline(_)) { 0 } else { SHARED }
            | content.marks.bits();
        let head = (content.version & VERSION_BITS)
            | (u64::from(content.kind.number()) << KIND_SHIFT)
            | (u64::from(flags) << FLAGS_SHIFT);
        // SAFETY: the caller guarantees `content.size()` writable bytes, and the writes below add
        // up to that size. A shared value is written at a properly aligned address.
        unsafe {
            let base = self.0.as_ptr();
            base.cast::<u64>().write(head);
            ptr::copy_nonoverlapping(content.access.to_le_bytes().as_ptr(), base.add(ACCESS_AT), 3);
            let mut at = LENGTHS_AT;
            at += write_varint(base.add(at), content.key.len());
            at += write_varint(base.add(at), content.payload_len());
            for deadline in [content.deadline, content.soonest].into_iter().flatten() {
                base.add(at).cast::<u64>().write_unaligned(deadline);
                at += 8;
            }
            ptr::copy_nonoverlapping(content.key.as_ptr(), base.add(at), content.key.len());
            at += content.key.len();
            let aligned = at.next_multiple_of(SHARED_ALIGN);
            match content.payload {
                Payload::Inline(bytes) => {
                    ptr::copy_nonoverlapping(bytes.as_ptr(), base.add(at), bytes.len());
                }
                Payload::Shared(shared) => {
                    base.add(aligned).cast::<SharedBytes>().write(Arc::clone(shared));
                }
                Payload::Large(large) => {
                    base.add(aligned).cast::<SharedCollection>().write(Arc::clone(large));
                }
            }
            if let Some(item) = content.item {
                self.write_item(item);
            }
        }
    }

    #[inline(always)]
    fn head(self) -> u64 {
        // SAFETY: a handle points to a live entry, which starts with this word.
        unsafe { self.0.cast::<u64>().read() }
    }

    #[inline(always)]
    fn flags(self) -> u8 {
        (self.head() >> FLAGS_SHIFT) as u8
    }

    /// The low 48 bits of the LSN that last changed the entry.
    #[inline(always)]
    pub(crate) fn version(self) -> u64 {
        self.head() & VERSION_BITS
    }

    pub(crate) fn set_version(self, version: u64) {
        let head = (self.head() & !VERSION_BITS) | (version & VERSION_BITS);
        // SAFETY: the entry is alive, and the caller holds the stripe's lock.
        unsafe { self.0.cast::<u64>().write(head) };
    }

    /// Sets these marks in addition to the existing ones.
    pub(crate) fn mark(self, marks: Marks) {
        self.add_flags(marks.bits());
    }

    #[inline(always)]
    pub(crate) fn kind(self) -> Kind {
        Kind::of_number((self.head() >> KIND_SHIFT) as u8).expect("`write` stored a valid kind")
    }

    #[inline(always)]
    pub(crate) fn is_string(self) -> bool {
        (self.head() >> KIND_SHIFT) as u8 == Kind::String.number()
    }

    #[inline(always)]
    pub(crate) fn marks(self) -> Marks {
        Marks::of_bits(self.flags())
    }

    /// The 24 access bits.
    #[inline]
    pub(crate) fn access(self) -> u32 {
        // SAFETY: the header has at least 12 bytes, so it contains the four at offset 8.
        let word = unsafe { self.0.as_ptr().add(ACCESS_AT).cast::<u32>().read_unaligned() };
        u32::from_le(word) & 0x00ff_ffff
    }

    #[inline]
    pub(crate) fn set_access(self, access: u32) {
        // SAFETY: three bytes within the header; the caller holds the stripe's lock.
        unsafe {
            ptr::copy_nonoverlapping(
                access.to_le_bytes().as_ptr(),
                self.0.as_ptr().add(ACCESS_AT),
                3,
            );
        }
    }

    #[inline(always)]
    fn parts(self) -> Parts {
        // SAFETY: the entry is alive; its lengths were written by `write`.
        let (key_len, a) = unsafe { read_varint(self.0.as_ptr().add(LENGTHS_AT)) };
        // SAFETY: as above, the second varint follows the first.
        let (payload_len, b) = unsafe { read_varint(self.0.as_ptr().add(LENGTHS_AT + a)) };
        let deadline_at = LENGTHS_AT + a + b;
        let key_at = deadline_at
            + if self.flags() & HAS_DEADLINE != 0 { 8 } else { 0 }
            + if self.flags() & HAS_SOONEST != 0 { 8 } else { 0 };
        let mut payload_at = key_at + key_len;
        if self.flags() & SHARED != 0 {
            payload_at = payload_at.next_multiple_of(SHARED_ALIGN);
        }
        Parts { deadline_at, key_at, key_len, payload_at, payload_len }
    }

    #[inline(always)]
    fn slice<'a>(self, at: usize, len: usize) -> &'a [u8] {
        // SAFETY: callers pass ranges from `parts`, which are inside the entry. The caller chooses
        // the lifetime: in this crate, slices live as long as the borrow of the transaction.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(at), len) }
    }

    #[inline(always)]
    pub(crate) fn key<'a>(self) -> &'a [u8] {
        let parts = self.parts();
        self.slice(parts.key_at, parts.key_len)
    }

    #[inline(always)]
    pub(crate) fn payload<'a>(self) -> Payload<'a> {
        let parts = self.parts();
        if self.flags() & SHARED == 0 {
            return Payload::Inline(self.slice(parts.payload_at, parts.payload_len));
        }
        // SAFETY: the offset is inside the entry.
        let at = unsafe { self.0.as_ptr().add(parts.payload_at) };
        // SAFETY: a SHARED payload is the Arc type for the entry's kind, which `write` stored at
        // this aligned address. It lives as long as the entry; see `slice`.
        unsafe {
            match self.is_string() {
                true => Payload::Shared(&*at.cast::<SharedBytes>()),
                false => Payload::Large(&*at.cast::<SharedCollection>()),
            }
        }
    }

    /// The entry's complete content, from which a copy can be created.
    pub(crate) fn content<'a>(self) -> Content<'a> {
        Content {
            version: self.version(),
            access: self.access(),
            deadline: self.deadline(),
            soonest: self.soonest(),
            marks: self.marks(),
            kind: self.kind(),
            key: self.key(),
            payload: self.payload(),
            item: self.item(),
        }
    }

    /// The value of a string.
    #[inline(always)]
    pub(crate) fn value<'a>(self) -> Value<'a> {
        match self.payload() {
            Payload::Inline(bytes) => Value::Inline(bytes),
            Payload::Shared(shared) => Value::Shared(shared),
            Payload::Large(_) => unreachable!("a string is not a collection"),
        }
    }

    /// The value for editing in place, if it is stored inside the entry.
    ///
    /// # Safety
    /// The caller holds the stripe's lock, and no other reference to the value is in use.
    pub(crate) unsafe fn inline_mut<'a>(self) -> Option<&'a mut [u8]> {
        let Parts { payload_at, payload_len, .. } = self.parts();
        (self.flags() & SHARED == 0).then(|| {
            // SAFETY: the range is inside the entry, and the caller guarantees exclusive access.
            unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr().add(payload_at), payload_len) }
        })
    }

    /// The shared value of a large string, for modification.
    ///
    /// # Safety
    /// The value is [`Payload::Shared`], and no other reference into this entry is alive.
    pub(crate) unsafe fn shared_mut<'a>(self) -> &'a mut SharedBytes {
        debug_assert!(self.flags() & SHARED != 0 && self.is_string());
        let at = self.parts().payload_at;
        // SAFETY: the payload is an aligned Arc; the caller promises that it is not aliased.
        unsafe { &mut *self.0.as_ptr().add(at).cast::<SharedBytes>() }
    }

    /// The shared value of a large collection, for modification.
    ///
    /// # Safety
    /// The value is [`Payload::Large`], and no other reference into this entry is alive.
    pub(crate) unsafe fn large_mut<'a>(self) -> &'a mut SharedCollection {
        debug_assert!(self.flags() & SHARED != 0 && !self.is_string());
        let at = self.parts().payload_at;
        // SAFETY: as in `shared_mut`.
        unsafe { &mut *self.0.as_ptr().add(at).cast::<SharedCollection>() }
    }

    /// The entry's deadline, in Unix milliseconds.
    #[inline(always)]
    pub(crate) fn deadline(self) -> Option<u64> {
        if self.flags() & HAS_DEADLINE == 0 {
            return None;
        }
        let at = self.parts().deadline_at;
        // SAFETY: HAS_DEADLINE means that eight bytes are stored at `deadline_at`.
        Some(unsafe { self.0.as_ptr().add(at).cast::<u64>().read_unaligned() })
    }

    /// The earliest deadline of this hash's fields in Unix milliseconds, or `None` if no field has
    /// one.
    #[inline(always)]
    pub(crate) fn soonest(self) -> Option<u64> {
        if self.flags() & HAS_SOONEST == 0 {
            return None;
        }
        // SAFETY: HAS_SOONEST means that eight bytes are stored at this address.
        Some(unsafe { self.soonest_at().cast::<u64>().read_unaligned() })
    }

    /// Updates the earliest field deadline in place. Returns false if the entry must be rebuilt,
    /// because it has no space for that deadline or no longer needs the space.
    pub(crate) fn set_soonest(self, soonest: Option<u64>) -> bool {
        let has_room = self.flags() & HAS_SOONEST != 0;
        if let Some(moment) = soonest.filter(|_| has_room) {
            // SAFETY: as in `soonest`; the caller holds the stripe's lock.
            unsafe { self.soonest_at().cast::<u64>().write_unaligned(moment) };
        }
        has_room == soonest.is_some()
    }

    /// The address of the earliest field deadline. It follows the key's deadline, if any.
    #[inline(always)]
    fn soonest_at(self) -> *mut u8 {
        let before = if self.flags() & HAS_DEADLINE == 0 { 0 } else { 8 };
        self.0.as_ptr().wrapping_add(self.parts().deadline_at + before)
    }

    /// Whether the key or one of its fields has a deadline. Such an entry is in the deadline index.
    #[inline(always)]
    pub(crate) fn is_timed(self) -> bool {
        self.flags() & (HAS_DEADLINE | HAS_SOONEST) != 0
    }

    #[inline]
    fn size(self) -> usize {
        let parts = self.parts();
        parts.payload_at + parts.payload_len + self.item_len()
    }

    #[inline]
    fn class(self) -> usize {
        size_class(self.size())
    }

    /// The entry's memory usage in bytes, including a shared value.
    #[inline]
    pub(crate) fn memory(self) -> usize {
        let own = self.class();
        match self.payload() {
            Payload::Inline(_) => own,
            Payload::Shared(shared) => {
                own + size_class(shared.capacity()) + size_of::<Vec<u8>>() + 16
            }
            Payload::Large(large) => own + large.memory(),
        }
    }
}

impl Content<'_> {
    /// Like [`Entry::is_timed`].
    #[inline]
    pub(crate) fn is_timed(&self) -> bool {
        self.deadline.is_some() || self.soonest.is_some()
    }

    fn payload_len(&self) -> usize {
        match self.payload {
            Payload::Inline(bytes) => bytes.len(),
            Payload::Shared(_) | Payload::Large(_) => size_of::<SharedBytes>(),
        }
    }

    #[inline]
    fn size(&self) -> usize {
        let payload_len = self.payload_len();
        let before = LENGTHS_AT
            + varint_len(self.key.len())
            + varint_len(payload_len)
            + if self.deadline.is_some() { 8 } else { 0 }
            + if self.soonest.is_some() { 8 } else { 0 }
            + self.key.len();
        let after = payload_len + self.item.map_or(0, Item::encoded_len);
        match self.payload {
            Payload::Inline(_) => before + after,
            _ => before.next_multiple_of(SHARED_ALIGN) + after,
        }
    }
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size_class(size), ALIGN)
        .expect("entries are smaller than the address space")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content<'a>(key: &'a [u8], value: &'a [u8]) -> Content<'a> {
        Content {
            version: 7,
            access: 9,
            deadline: None,
            soonest: None,
            marks: Marks::NONE,
            kind: Kind::String,
            key,
            payload: Payload::Inline(value),
            item: None,
        }
    }

    fn free(entry: Entry) {
        // SAFETY: tests free each entry once and do not use it afterwards.
        unsafe { entry.free() }
    }

    #[test]
    fn a_16_byte_key_with_a_64_byte_value_takes_96_bytes() {
        assert_eq!(size_class(content(&[0; 16], &[0; 64]).size()), 96);
    }

    #[test]
    fn content_survives_a_round_trip() {
        for (key_len, value_len) in [(0, 0), (1, 127), (127, 128), (128, 20_000), (300, 5)] {
            for (deadline, soonest) in
                [(None, None), (Some(u64::MAX), None), (None, Some(5)), (Some(1), Some(2))]
            {
                let (key, value) = (vec![b'k'; key_len], vec![b'v'; value_len]);
                let marks = Marks::RAW;
                let entry =
                    Entry::new(&Content { deadline, soonest, marks, ..content(&key, &value) });
                assert_eq!(entry.key(), key);
                assert_eq!(entry.value().bytes(), value);
                assert_eq!(
                    (entry.soonest(), entry.is_timed()),
                    (soonest, deadline.or(soonest).is_some())
                );
                assert_eq!((entry.version(), entry.access(), entry.deadline()), (7, 9, deadline));
                assert_eq!((entry.marks(), entry.kind()), (marks, Kind::String));
                free(entry);
            }
        }
    }

    #[test]
    fn a_rewrite_stays_within_its_size_class() {
        let entry = Entry::new(&content(b"key", &[1; 60]));
        assert!(entry.rewrite(&content(b"key", &[2; 59])));
        assert_eq!(entry.value().bytes(), [2; 59]);
        assert!(!entry.rewrite(&content(b"key", &[3; 600])));
        entry.set_access(0x0012_3456);
        entry.set_version(1 << 47);
        assert_eq!((entry.access(), entry.version()), (0x0012_3456, 1 << 47));
        assert_eq!(entry.key(), b"key");
        free(entry);
    }

    #[test]
    fn shared_values_are_counted_and_released() {
        let shared: SharedBytes = Arc::new(vec![5; 20_000]);
        for key in [&b"k"[..], b"longer", b"much longer key"] {
            let payload = Payload::Shared(&shared);
            let entry = Entry::new(&Content { payload, ..content(key, b"") });
            assert_eq!(entry.value().bytes().len(), 20_000);
            assert_eq!(Arc::strong_count(&shared), 2);
            assert!(!entry.rewrite(&content(key, b"small")));
            free(entry);
            assert_eq!(Arc::strong_count(&shared), 1);
        }
    }
}
