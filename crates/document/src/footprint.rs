//! Estimates the memory that yrs allocates for a document.
//!
//! The constants include the allocator's rounding and the spare capacity of vectors and hash
//! tables. `test_memory_documents.py` compares the result with resident memory.

use std::collections::BTreeSet;

use crate::update::{Block, Content, Deletion, Id, Parent, Update};

/// A place in a client's list of blocks.
const SLOT_BYTES: usize = 40;
/// An item without its content.
const ITEM_BYTES: usize = 170;
/// A shared type, with the smallest table of entries.
const TYPE_BYTES: usize = 320;
/// An entry of a map, without the bytes of its key.
const ENTRY_BYTES: usize = 72;

/// The memory of blocks. Adding updates overestimates it, because yrs merges adjacent blocks and
/// frees deleted content.
#[derive(Clone, Copy, Default)]
pub(crate) struct Footprint {
    /// The bytes of the items that have content.
    pub(crate) content: usize,
    /// The bytes that no deletion frees: tombstones, keys and roots.
    retained: usize,
    blocks: usize,
    /// The most blocks that there have been. Their lists never shrink.
    slots: usize,
}

/// The roots that have been counted for one update.
pub(crate) type Roots<'a> = BTreeSet<&'a str>;

impl Footprint {
    pub(crate) fn bytes(&self) -> usize {
        self.content + self.retained + SLOT_BYTES * self.slots.max(self.blocks)
    }

    /// Replaces the estimate by that of the document's present blocks.
    pub(crate) fn correct(&mut self, measured: Footprint) {
        *self = Footprint { slots: self.slots.max(self.blocks), ..measured };
    }

    pub(crate) fn add_block<'a>(&mut self, block: &Block<'a>, roots: &mut Roots<'a>) {
        self.blocks += 1;
        if let Parent::Root(name) = block.parent
            && roots.insert(name)
        {
            self.retained += TYPE_BYTES + name.len();
        }
        if let Some(key) = block.key.filter(|_| !matches!(block.parent, Parent::Inherited)) {
            self.retained += ENTRY_BYTES + key.len();
        }
        let content = match &block.content {
            Content::Collected => return,
            Content::Deleted => {
                self.retained += ITEM_BYTES;
                return;
            }
            Content::String(text) => text.len(),
            Content::Binary(bytes) | Content::Subdocument(bytes) => 16 + bytes.len(),
            Content::Embed(json) => 80 + json.len(),
            Content::Format(name, json) => 88 + name.len() + json.len(),
            Content::Type(_, name) => TYPE_BYTES + name.map_or(0, str::len),
            Content::Values(values) => 72 + 56 * block.len as usize + values.len(),
        };
        self.content += ITEM_BYTES + content;
    }

    /// Adds the new `blocks` of an update, and the items that they and the `deletions` may split
    /// off.
    pub(crate) fn add_update<'u, 'a: 'u>(
        &mut self,
        update: &Update<'a>,
        blocks: impl Iterator<Item = &'u Block<'a>>,
        deletions: &[Deletion],
    ) {
        let (mut roots, mut splits) = (Roots::new(), 0);
        let mut cut = |id: Id| splits += usize::from(!update.has_boundary(id));
        for block in blocks {
            self.add_block(block, &mut roots);
            block.right_origin.filter(|_| block.is_within_run()).into_iter().for_each(&mut cut);
        }
        for &(client, ref clocks) in deletions {
            cut(Id { client, clock: clocks.start });
            cut(Id { client, clock: clocks.end });
        }
        self.add_splits(splits);
    }

    pub(crate) fn add_splits(&mut self, count: usize) {
        self.blocks += count;
        self.retained += count * ITEM_BYTES;
    }
}
