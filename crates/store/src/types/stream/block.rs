//! A run of items in id order, packed into one allocation.
//!
//! ```text
//! block  the header of its first item, then the items
//! item   varint zigzag(ms - base), varint seq,
//!        varint (body length * 2 + 1 if it has its own header), [header as bytes], body
//! ```
//! An item depends on the block but not on its neighbours, so inserting or removing one re-encodes
//! nothing else.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::StreamId;
use super::bytes::{put_bytes, put_varint, take_bytes, take_varint};
use crate::size_class::size_class;

/// From this many items on, appends only fill up the block's allocation. Lookups scan a block
/// linearly.
const ITEMS_TARGET: u64 = 56;
/// Spare bytes that encoding an id and a length needs in order not to reallocate.
const ITEM_OVERHEAD: usize = 20;
/// Appends start a new block rather than exceed this many bytes.
const BYTES_MAX: usize = 4096;

/// An id with its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Item<'a> {
    pub(super) id: StreamId,
    /// The part of the value that neighbours usually share, such as field names.
    pub(super) header: &'a [u8],
    pub(super) body: &'a [u8],
}

impl Item<'_> {
    /// An item without a value, for maps that serve as sets.
    pub(super) fn bare(id: StreamId) -> Item<'static> {
        Item { id, header: &[], body: &[] }
    }
}

/// The earliest time among some items, computed on demand. A change of the items resets it.
///
/// It holds the time plus one, or 0 while that is unknown.
#[derive(Default, Debug)]
pub(super) struct EarliestTime(AtomicU64);

impl EarliestTime {
    /// The least of `times`, which are read only if it is unknown.
    pub(super) fn of(&self, times: impl Iterator<Item = u64>) -> u64 {
        self.0.load(Relaxed).checked_sub(1).unwrap_or_else(|| {
            let earliest = times.fold(u64::MAX - 1, u64::min);
            self.0.store(earliest + 1, Relaxed);
            earliest
        })
    }

    pub(super) fn reset(&mut self) {
        *self.0.get_mut() = 0;
    }
}

impl Clone for EarliestTime {
    fn clone(&self) -> EarliestTime {
        EarliestTime(AtomicU64::new(self.0.load(Relaxed)))
    }
}

/// Packed items. The owner drops a block as soon as it is empty.
#[derive(Clone, Default, Debug)]
pub(crate) struct Block {
    pub(super) last: StreamId,
    pub(super) len: u64,
    pub(super) earliest: EarliestTime,
    base_ms: u64,
    header_len: usize,
    pub(super) bytes: Vec<u8>,
}

impl Block {
    pub(super) fn new(first: Item<'_>, capacity: usize) -> Block {
        let (base_ms, header_len) = (first.id.ms, first.header.len());
        let mut bytes = Vec::with_capacity(capacity.min(BYTES_MAX));
        bytes.extend_from_slice(first.header);
        let mut block = Block { last: first.id, base_ms, header_len, bytes, ..Block::default() };
        block.push(first);
        block
    }

    /// Bytes of memory, including the reference counts and the owner's pointer.
    pub(super) fn memory(&self) -> usize {
        size_class(size_of::<Block>() + 16) + 8 + size_class(self.bytes.capacity())
    }

    pub(super) fn has_room_for(&self, item: Item<'_>) -> bool {
        let limit = if self.len < ITEMS_TARGET { BYTES_MAX } else { size_class(self.bytes.len()) };
        self.len < 2 * ITEMS_TARGET
            && self.bytes.len() + item.body.len() + ITEM_OVERHEAD <= limit.min(BYTES_MAX)
    }

    /// Releases spare capacity and returns the size in bytes.
    pub(super) fn seal(&mut self) -> usize {
        if size_class(self.bytes.len()) < size_class(self.bytes.capacity()) {
            // A copy, because the allocator keeps the size class when it shrinks in place.
            self.bytes = self.bytes.as_slice().to_vec();
        }
        self.bytes.len()
    }

    /// Encodes an item after all others.
    pub(super) fn push(&mut self, Item { id, header, body }: Item<'_>) {
        let has_header = header.len() != self.header_len
            || (!header.is_empty() && *header != self.bytes[..self.header_len]);
        let delta = id.ms.wrapping_sub(self.base_ms).cast_signed();
        put_varint(&mut self.bytes, (delta << 1 ^ delta >> 63).cast_unsigned());
        put_varint(&mut self.bytes, id.seq);
        put_varint(&mut self.bytes, (body.len() as u64) << 1 | u64::from(has_header));
        if has_header {
            put_bytes(&mut self.bytes, header);
        }
        self.bytes.extend_from_slice(body);
        self.last = self.last.max(id);
        self.len += 1;
    }

    /// Inserts an item whose id is not in the block.
    pub(super) fn insert(&mut self, item: Item<'_>) {
        let (at, end) = (self.span(item.id).start, self.bytes.len());
        self.push(item);
        let added = self.bytes.len() - end;
        self.bytes[at..].rotate_right(added);
    }

    /// Removes the item with this id. Returns whether it existed.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        let span = self.span(id);
        if span.is_empty() {
            return false;
        }
        self.bytes.drain(span);
        self.len -= 1;
        if id == self.last {
            self.last = self.items().last().map_or(id, |item| item.id);
        }
        if self.bytes.len() + 64 < self.bytes.capacity() / 4 {
            self.seal();
        }
        true
    }

    /// Removes the first `count` items, which are fewer than all.
    pub(super) fn remove_first(&mut self, count: u64) {
        let mut items = self.items();
        items.by_ref().take(count as usize).for_each(drop);
        let end = items.offset();
        self.bytes.drain(self.header_len..end);
        self.len -= count;
    }

    /// Splits off the second half if inserts have grown the block to twice its normal size.
    pub(super) fn split(&mut self) -> Option<Block> {
        if self.len < 2 || (self.len < 2 * ITEMS_TARGET && self.bytes.len() < 2 * BYTES_MAX) {
            return None;
        }
        let (kept, mut items) = (self.len / 2, self.items());
        let last = items.nth(kept as usize - 1)?.id;
        let end = items.offset();
        let mut second = Block::new(items.next()?, 0);
        items.for_each(|item| second.push(item));
        self.bytes.truncate(end);
        (self.last, self.len) = (last, kept);
        self.seal();
        second.seal();
        Some(second)
    }

    pub(super) fn items(&self) -> Items<'_> {
        Items { block: self, rest: &self.bytes[self.header_len..] }
    }

    /// The items with this id or a larger one.
    pub(super) fn items_from(&self, id: StreamId) -> Items<'_> {
        Items { block: self, rest: &self.bytes[self.span(id).start..] }
    }

    /// The bytes of the item with this id, or the empty range where it belongs.
    fn span(&self, id: StreamId) -> Range<usize> {
        let mut items = self.items();
        loop {
            let start = items.offset();
            match items.next() {
                Some(item) if item.id < id => {}
                Some(item) if item.id == id => return start..items.offset(),
                _ => return start..start,
            }
        }
    }
}

/// Decodes the items of a block in order.
pub(super) struct Items<'a> {
    block: &'a Block,
    rest: &'a [u8],
}

impl Items<'_> {
    fn offset(&self) -> usize {
        self.block.bytes.len() - self.rest.len()
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Item<'a>> {
        let Items { block, rest } = self;
        let (zigzag, seq, len) = (take_varint(rest)?, take_varint(rest)?, take_varint(rest)?);
        let ms = block.base_ms.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg());
        let header =
            if len & 1 == 0 { &block.bytes[..block.header_len] } else { take_bytes(rest)? };
        let body = rest.split_off(..(len >> 1) as usize)?;
        Some(Item { id: StreamId { ms, seq }, header, body })
    }
}
