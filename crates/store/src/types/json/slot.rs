//! The elements of a document, as a tree that follows the segments of their names.
//!
//! The tree depends only on the set of elements. It never looks into a text.

use std::ops::{AddAssign, ControlFlow, Sub};

use trefoil_json::{Packed, Value};

use super::name::{
    Content, DIGEST_BYTES, ItemKey, LayerId, Role, Segment, TOMBSTONE, VALUE, segments,
};
use super::rows::{Counts, Row, Rows};
use crate::types::Garbage;
use crate::varint;

/// The approximate memory of a row and of a layer, with their allocations.
pub(super) const ROW_BYTES: usize = size_of::<(Box<[u8]>, Slot)>() + 24;
pub(super) const LAYER_BYTES: usize = size_of::<Layer>() + 32;

/// A layer with fewer elements is freed at once.
const GARBAGE_ELEMENTS_MIN: isize = 64;

/// A place in a document: the root, a member or an item.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub(super) written: Option<Written>,
    /// The bytes that it hides.
    pub(super) tombstone: Option<u32>,
    /// Ascending by id. More than one exists only after concurrent writes.
    pub(super) layers: Vec<Layer>,
}

#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(super) text: Packed,
    pub(super) digest: u64,
    pub(super) rank: u64,
    hides: u32,
    /// Whether `digest` is a [`Content::digest`].
    stores_digest: bool,
}

impl From<Content<'_>> for Written {
    /// Copies and indexes the text.
    fn from(Content { rank, hides, digest, text }: Content<'_>) -> Written {
        Written::new(Packed::new(text), rank, hides, digest)
    }
}

impl Written {
    pub(super) fn new(text: Packed, rank: u64, hides: u32, digest: Option<u64>) -> Written {
        let stores_digest = digest.is_some();
        Written {
            digest: digest.unwrap_or_else(|| text.digest()),
            text,
            rank,
            hides,
            stores_digest,
        }
    }

    fn content(&self) -> Content<'_> {
        let digest = self.stores_digest.then_some(self.digest);
        Content { rank: self.rank, hides: self.hides, digest, text: self.text.value().as_str() }
    }

    /// Counts a stored digest, so that a document's memory bounds its encoded size.
    fn memory(&self) -> usize {
        self.text.memory() + if self.stores_digest { DIGEST_BYTES } else { 0 }
    }

    /// Appends its encoded [`Content`], preceded by the length.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let header = Content { text: "", ..self.content() }.encode(Role::Value(0));
        let text = self.text.value().as_str();
        // With some room for later edits, which would otherwise move a large text.
        out.reserve(text.len() + text.len() / 16 + 32);
        varint::put(out, (header.len() + text.len()) as u64);
        out.extend_from_slice(&header);
        out.extend_from_slice(text.as_bytes());
    }
}

/// The edits of one value.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    pub(super) id: LayerId,
    pub(super) rows: Rows<Slot>,
    /// No member has a higher rank.
    pub(super) rank_max: u64,
    /// The approximate change of the length of the value's text.
    pub(super) growth: isize,
}

/// Sums over a part of the tree, or a change of them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) elements: isize,
    /// The memory of the texts.
    pub(super) text: isize,
    /// The memory of the tree.
    pub(super) tree: isize,
    /// The bytes of text that edits have made obsolete.
    pub(super) obsolete: isize,
    growth: isize,
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Totals) {
        *self = *self - (Totals::default() - other);
    }
}

impl Sub for Totals {
    type Output = Totals;

    fn sub(self, other: Totals) -> Totals {
        Totals {
            elements: self.elements - other.elements,
            text: self.text - other.text,
            tree: self.tree - other.tree,
            obsolete: self.obsolete - other.obsolete,
            growth: self.growth - other.growth,
        }
    }
}

/// Receives the name and the content of an element.
pub(super) type VisitElement<'v> = &'v mut dyn FnMut(&[u8], Content<'_>) -> ControlFlow<()>;

impl Row for Slot {
    fn is_empty(&self) -> bool {
        self.written.is_none() && self.tombstone.is_none() && self.layers.is_empty()
    }
}

/// How the slot of an item changes the length of its array.
pub(super) fn item_weight(key: &[u8], slot: &Slot) -> isize {
    match ItemKey::decode(key).position {
        Some(_) => slot.written.is_some().into(),
        None => -isize::from(slot.written.is_none() && slot.tombstone.is_some()),
    }
}

impl Slot {
    pub(super) fn layer(&self, id: LayerId) -> Option<&Layer> {
        self.layers.iter().find(|layer| layer.id == id)
    }

    /// The slot of the element `name`.
    pub(super) fn find(&self, name: &[u8]) -> Option<&Slot> {
        let mut segments = segments(name);
        segments.try_fold(self, |slot, segment| slot.layer(segment.layer)?.rows.get(segment.key))
    }

    pub(super) fn content(&self, is_tombstone: bool) -> Option<Content<'_>> {
        if is_tombstone {
            return self.tombstone.map(Content::tombstone);
        }
        self.written.as_ref().map(Written::content)
    }

    /// Puts or removes an element. `name` is the rest of its name, and `key` that of this slot.
    pub(super) fn set(&mut self, key: &[u8], mut name: &[u8], new: Option<Written>) -> Totals {
        let before = self.own_totals(key);
        let mut below = Totals::default();
        match Segment::take(&mut name) {
            Some(segment) => below = self.set_below(segment, name, new),
            None if name == [TOMBSTONE] => self.tombstone = new.map(|content| content.hides),
            None => self.written = new,
        }
        below += self.own_totals(key) - before;
        below
    }

    fn set_below(&mut self, to: Segment<'_>, name: &[u8], new: Option<Written>) -> Totals {
        let at = self.layers.binary_search_by_key(&to.layer, |it| it.id).unwrap_or_else(|at| {
            let rows = Rows::default();
            let layer = Layer { id: to.layer, rows, rank_max: 0, growth: 0 };
            self.layers.reserve_exact(1);
            self.layers.insert(at, layer);
            at
        });
        let layer = &mut self.layers[at];
        let count: fn(&[u8], &Slot) -> Counts = match to.layer {
            LayerId::Items(_) => |key, slot| slot.counts(item_weight(key, slot)),
            _ => |_, slot| slot.counts(0),
        };
        if let ([VALUE], Some(written)) = (name, &new) {
            layer.rank_max = layer.rank_max.max(written.rank);
        }
        let mut change = Totals::default();
        layer.rows.update(to.key, count, |slot| change = slot.set(to.key, name, new));
        layer.growth += change.growth;
        if layer.rows.is_empty() {
            self.layers.remove(at);
            self.layers.shrink_to_fit();
        }
        change
    }

    pub(super) fn own_elements(&self) -> isize {
        isize::from(self.written.is_some()) + isize::from(self.tombstone.is_some())
    }

    pub(super) fn counts(&self, items: isize) -> Counts {
        let below = self.layers.iter().map(|layer| layer.rows.counts().elements);
        Counts { items, elements: self.own_elements() + below.sum::<isize>() }
    }

    /// The totals without the slots below.
    fn own_totals(&self, key: &[u8]) -> Totals {
        let written = self.written.as_ref();
        let obsolete = written.map(|it| it.hides).max(self.tombstone).unwrap_or(0) as isize;
        let row = if self.is_empty() { 0 } else { ROW_BYTES + key.len() };
        Totals {
            elements: self.own_elements(),
            text: written.map_or(0, Written::memory) as isize,
            tree: (row + self.layers.len() * LAYER_BYTES) as isize,
            obsolete,
            growth: written.map_or(0, |it| it.text.value().size() + key.len()) as isize - obsolete,
        }
    }

    /// Visits the elements in and below this slot, whose segments are `path`, after the first
    /// `skip`.
    pub(super) fn walk(
        &self,
        path: &mut Vec<u8>,
        skip: &mut isize,
        visit: VisitElement<'_>,
    ) -> ControlFlow<()> {
        for last in [VALUE, TOMBSTONE] {
            match self.content(last == TOMBSTONE) {
                Some(_) if *skip > 0 => *skip -= 1,
                Some(content) => {
                    path.push(last);
                    visit(path, content)?;
                    path.pop();
                }
                None => {}
            }
        }
        self.layers.iter().try_for_each(|layer| layer.walk(path, skip, visit))
    }

    /// Moves the large layers below this slot out, in parts that are quick to free.
    pub(super) fn take_garbage(&mut self, garbage: &mut Vec<Garbage>) {
        let is_large = |layer: &mut Layer| layer.rows.counts().elements > GARBAGE_ELEMENTS_MIN;
        for layer in self.layers.extract_if(.., is_large) {
            layer.rows.into_leaves(&mut |mut rows| {
                rows.iter_mut().for_each(|(_, slot)| slot.take_garbage(garbage));
                garbage.push(Box::new(rows));
            });
        }
    }
}

impl Layer {
    /// Like [`Slot::walk`]. `path` leads to the slot that has this layer.
    pub(super) fn walk(
        &self,
        path: &mut Vec<u8>,
        skip: &mut isize,
        visit: VisitElement<'_>,
    ) -> ControlFlow<()> {
        let (len, (skipped, rows)) = (path.len(), self.rows.seek(|_, it| it.elements <= *skip));
        *skip -= skipped.elements;
        for (key, slot) in rows {
            Segment { layer: self.id, key }.encode(path);
            slot.walk(path, skip, visit)?;
            path.truncate(len);
        }
        ControlFlow::Continue(())
    }
}
