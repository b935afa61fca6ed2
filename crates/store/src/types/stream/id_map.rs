//! An ordered map from ids to packed values, built for appending at the end and removing from the
//! front.
//!
//! Blocks are grouped into pages, and both are shared copy-on-write: a clone copies one pointer per
//! page of about 4,000 items.
//!
//! Invariants: ids ascend across pages and blocks; no page and no block is empty.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use super::StreamId;
use super::block::{Block, EarliestTime, Item};
use crate::mover::Mover;

/// Appends start a new page at this many blocks; inserts split a page at twice as many.
const PAGE_BLOCKS: usize = 64;

/// Consecutive blocks with the number of their items.
#[derive(Clone, Default, Debug)]
pub(crate) struct Page {
    len: u64,
    earliest: EarliestTime,
    blocks: Arc<Vec<Arc<Block>>>,
}

/// The index of a page, and of a block within it.
#[derive(Clone, Copy, Default)]
struct Slot {
    page: usize,
    block: usize,
}

#[derive(Clone, Default, Debug)]
pub(super) struct IdMap {
    pages: VecDeque<Page>,
    len: u64,
    /// Bytes that the blocks take.
    memory: usize,
}

impl IdMap {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn memory(&self) -> usize {
        self.memory + self.pages.len() * 128
    }

    pub(super) fn blocks_and_pages(&self) -> (usize, usize) {
        (self.pages.iter().map(|page| page.blocks.len()).sum(), self.pages.len())
    }

    pub(super) fn first_id(&self) -> Option<StreamId> {
        Some(self.pages.front()?.blocks.first()?.items().next()?.id)
    }

    pub(super) fn last_id(&self) -> Option<StreamId> {
        Some(self.pages.back()?.blocks.last()?.last)
    }

    pub(super) fn get(&self, id: StreamId) -> Option<Item<'_>> {
        let block = self.block(self.locate(id)?);
        block.items().find(|item| item.id >= id).filter(|item| item.id == id)
    }

    /// Items in ascending order, from `start` on.
    pub(super) fn ascending(&self, start: StreamId) -> impl Iterator<Item = Item<'_>> {
        let mut slot = self.locate(start);
        let mut items = slot.map(|slot| self.block(slot).items_from(start));
        std::iter::from_fn(move || {
            loop {
                if let Some(item) = items.as_mut()?.next() {
                    return Some(item);
                }
                slot = self.slot_after(slot?);
                items = slot.map(|slot| self.block(slot).items());
            }
        })
    }

    /// Items in descending order, from `end` on.
    pub(super) fn descending(&self, end: StreamId) -> impl Iterator<Item = Item<'_>> {
        let first = self.locate(end).or_else(|| self.last_slot());
        std::iter::successors(first, |slot| self.slot_before(*slot)).flat_map(move |slot| {
            let mut items = Vec::with_capacity(self.block(slot).len as usize);
            items.extend(self.block(slot).items().take_while(|item| item.id <= end));
            items.into_iter().rev()
        })
    }

    /// Items in ascending order, without the first `count`.
    pub(super) fn skipping(&self, mut count: u64) -> impl Iterator<Item = Item<'_>> {
        let mut holds_next = |len: u64| count.checked_sub(len).map(|left| count = left).is_none();
        let page = self.pages.iter().find(|page| holds_next(page.len));
        let block = page.and_then(|page| page.blocks.iter().find(|block| holds_next(block.len)));
        let first = block.and_then(|block| block.items().nth(count as usize));
        first.into_iter().flat_map(|first| self.ascending(first.id))
    }

    /// The ids from `start` on with their times, by time and then by id. `time` must be the same
    /// function in all calls, because pages and blocks cache their earliest time. A best-first
    /// search opens only those that hold the next item or have changed.
    pub(super) fn by_time(
        &self,
        start: StreamId,
        time: fn(Item<'_>) -> u64,
    ) -> impl Iterator<Item = (u64, StreamId)> {
        let earliest = move |block: &Arc<Block>| block.earliest.of(block.items().map(time));
        // A time, and the path to a page, a block or an item.
        let mut heap = BinaryHeap::new();
        for at in self.locate(start).map_or(0..0, |slot| slot.page..self.pages.len()) {
            let page = &self.pages[at];
            heap.push(Reverse((
                page.earliest.of(page.blocks.iter().map(earliest)),
                at,
                None,
                None,
            )));
        }
        std::iter::from_fn(move || {
            loop {
                match heap.pop()?.0 {
                    (ms, _, _, Some(id)) => return Some((ms, id)),
                    (_, page, Some(block), None) => {
                        for item in self.block(Slot { page, block }).items_from(start) {
                            heap.push(Reverse((time(item), page, Some(block), Some(item.id))));
                        }
                    }
                    (_, page, None, None) => {
                        for (at, block) in self.pages[page].blocks.iter().enumerate() {
                            if block.last >= start {
                                heap.push(Reverse((earliest(block), page, Some(at), None)));
                            }
                        }
                    }
                }
            }
        })
    }

    /// The number of items with a smaller id.
    pub(super) fn count_below(&self, id: StreamId) -> u64 {
        let Some(slot) = self.locate(id) else { return self.len };
        let pages = self.pages.range(..slot.page).map(|page| page.len);
        let blocks = self.pages[slot.page].blocks[..slot.block].iter().map(|block| block.len);
        let items = self.block(slot).items().take_while(|item| item.id < id);
        pages.chain(blocks).sum::<u64>() + items.count() as u64
    }

    /// The number of items with a larger id.
    pub(super) fn count_above(&self, id: StreamId) -> u64 {
        id.successor().map_or(0, |next| self.len - self.count_below(next))
    }

    /// Inserts an item whose id is not in the map.
    pub(super) fn insert(&mut self, item: Item<'_>) {
        let Some(slot) = self.locate(item.id) else { return self.push(item) };
        let second = self.change(slot, |block| {
            block.insert(item);
            block.split()
        });
        if let Some(second) = second {
            self.add_block(Slot { block: slot.block + 1, ..slot }, second);
        }
    }

    /// Removes the item with this id. Returns whether it existed.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        self.locate(id).is_some_and(|slot| self.change(slot, |block| block.remove(id)))
    }

    /// Removes up to `count` items from the front.
    pub(super) fn remove_first(&mut self, count: u64) {
        let (first, kept) = (Slot::default(), self.len.saturating_sub(count));
        while self.len > kept {
            match self.len - kept {
                excess if excess >= self.block(first).len => self.remove_block(first),
                excess => self.change(first, |block| block.remove_first(excess)),
            }
        }
    }

    /// Defragments one page, if it exists.
    pub(super) fn defragment(&mut self, page: usize, mover: &mut Mover<'_>) -> Option<()> {
        for block in mover.shared_vec(&mut self.pages.get_mut(page)?.blocks) {
            if let Some(block) = mover.arc(block, Block::default) {
                mover.vec(&mut block.bytes);
            }
        }
        Some(())
    }

    pub(super) fn into_pages(self) -> impl Iterator<Item = Page> {
        self.pages.into_iter()
    }

    fn push(&mut self, item: Item<'_>) {
        let mut capacity = 0;
        if let Some(last) = self.last_slot() {
            if self.block(last).has_room_for(item) {
                return self.change(last, |block| block.push(item));
            }
            // The next block will probably be about as large.
            capacity = crate::size_class(self.change(last, Block::seal));
        }
        if self.pages.back().is_none_or(|page| page.blocks.len() >= PAGE_BLOCKS) {
            self.pages.push_back(Page::default());
        }
        let page = self.pages.len() - 1;
        let slot = Slot { page, block: self.pages[page].blocks.len() };
        self.add_block(slot, Block::new(item, capacity));
    }

    /// Changes a block and keeps the counts right.
    fn change<T>(&mut self, slot: Slot, change: impl FnOnce(&mut Block) -> T) -> T {
        let page = &mut self.pages[slot.page];
        let shared = &mut Arc::make_mut(&mut page.blocks)[slot.block];
        let (len, memory) = (shared.len, shared.memory());
        let block = Arc::make_mut(shared);
        let result = change(block);
        block.earliest.reset();
        page.earliest.reset();
        page.len = page.len + block.len - len;
        self.len = self.len + block.len - len;
        self.memory = self.memory + block.memory() - memory;
        if block.len == 0 {
            self.remove_block(slot);
        }
        result
    }

    fn add_block(&mut self, slot: Slot, block: Block) {
        let page = &mut self.pages[slot.page];
        page.earliest.reset();
        page.len += block.len;
        self.len += block.len;
        self.memory += block.memory();
        let blocks = Arc::make_mut(&mut page.blocks);
        blocks.insert(slot.block, Arc::new(block));
        if blocks.len() >= 2 * PAGE_BLOCKS {
            let blocks = Arc::new(blocks.split_off(PAGE_BLOCKS));
            let len = blocks.iter().map(|block| block.len).sum();
            page.len -= len;
            self.pages
                .insert(slot.page + 1, Page { len, earliest: EarliestTime::default(), blocks });
        }
    }

    fn remove_block(&mut self, slot: Slot) {
        let page = &mut self.pages[slot.page];
        let block = Arc::make_mut(&mut page.blocks).remove(slot.block);
        page.earliest.reset();
        page.len -= block.len;
        self.len -= block.len;
        self.memory -= block.memory();
        if page.blocks.is_empty() {
            self.pages.remove(slot.page);
        }
    }

    /// The first block that ends at or after `id`.
    #[inline]
    fn locate(&self, id: StreamId) -> Option<Slot> {
        if self.last_id()? < id {
            return None;
        }
        let ends_before = |block: &Arc<Block>| block.last < id;
        let page = self.pages.partition_point(|page| page.blocks.last().is_some_and(ends_before));
        Some(Slot { page, block: self.pages[page].blocks.partition_point(ends_before) })
    }

    fn block(&self, slot: Slot) -> &Block {
        &self.pages[slot.page].blocks[slot.block]
    }

    fn last_slot(&self) -> Option<Slot> {
        self.slot_before(Slot { page: self.pages.len(), block: 0 })
    }

    fn slot_before(&self, Slot { page, block }: Slot) -> Option<Slot> {
        if block > 0 {
            return Some(Slot { page, block: block - 1 });
        }
        let page = page.checked_sub(1)?;
        Some(Slot { page, block: self.pages[page].blocks.len() - 1 })
    }

    fn slot_after(&self, Slot { page, block }: Slot) -> Option<Slot> {
        if block + 1 < self.pages[page].blocks.len() {
            return Some(Slot { page, block: block + 1 });
        }
        (page + 1 < self.pages.len()).then_some(Slot { page: page + 1, block: 0 })
    }
}
