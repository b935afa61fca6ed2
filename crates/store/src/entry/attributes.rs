//! The memcached attributes that follow the payload of an entry.

use super::{Entry, FLAGS_SHIFT};
use crate::item::{Item, LONG_LEN, SHORT_LEN};

const HAS_ITEM: u8 = 32;
const LONG_ITEM: u8 = 64;
/// A memcached client has read the entry. Like the access bits, this is not logged.
const FETCHED: u8 = 128;

impl Entry {
    #[inline(always)]
    pub(super) fn item_len(self) -> usize {
        usize::from(self.flags() & HAS_ITEM != 0) * SHORT_LEN
            + usize::from(self.flags() & LONG_ITEM != 0) * (LONG_LEN - SHORT_LEN)
    }

    #[inline(always)]
    fn item_at(self) -> usize {
        let parts = self.parts();
        parts.payload_at + parts.payload_len
    }

    #[inline]
    pub(crate) fn item(self) -> Option<Item> {
        match self.item_len() {
            0 => None,
            len => Item::of_bytes(self.slice(self.item_at(), len)),
        }
    }

    /// # Safety
    /// The entry was sized for attributes of this encoded length, and its stripe is locked.
    #[inline]
    pub(super) unsafe fn write_item(self, item: Item) {
        let (bytes, len) = (item.to_bytes(), item.encoded_len());
        self.add_flags(if len == SHORT_LEN { HAS_ITEM } else { HAS_ITEM | LONG_ITEM });
        // SAFETY: the caller guarantees `len` bytes after the payload.
        unsafe {
            self.0.as_ptr().add(self.item_at()).copy_from_nonoverlapping(bytes.as_ptr(), len);
        };
    }

    /// Invalidates the CAS value after the string was changed in place.
    pub(crate) fn mark_edited(self) {
        if let Some(item) = self.item() {
            // SAFETY: `edited` keeps the encoded length, and the caller holds the stripe's lock.
            unsafe { self.write_item(item.edited()) };
        }
    }

    #[inline]
    pub(crate) fn was_fetched(self) -> bool {
        self.flags() & FETCHED != 0
    }

    #[inline]
    pub(crate) fn set_fetched(self) {
        // Reads of a popular entry must not keep dirtying its cache line.
        if !self.was_fetched() {
            self.add_flags(FETCHED);
        }
    }

    #[inline]
    pub(super) fn add_flags(self, flags: u8) {
        let head = self.head() | (u64::from(flags) << FLAGS_SHIFT);
        // SAFETY: the entry is alive, and the caller holds the stripe's lock.
        unsafe { self.0.cast::<u64>().write(head) };
    }
}
