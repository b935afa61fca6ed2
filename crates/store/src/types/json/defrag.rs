//! Defragments a range of a document's elements.

use std::ops::Range;

use super::rows::{Node, Rows};
use super::slot::Slot;
use crate::mover::Mover;

impl Slot {
    /// `range` counts elements from this slot's first, and may extend beyond both ends.
    pub(super) fn defragment(&mut self, range: Range<isize>, mover: &mut Mover<'_>) {
        if let Some(written) = &mut self.written {
            mover.json(&mut written.text);
        }
        mover.vec(&mut self.layers);
        let range = range.start - self.own_elements()..range.end - self.own_elements();
        for (layer, range) in overlapping(&mut self.layers, range, |it| it.rows.counts().elements) {
            layer.rows.defragment(range, mover);
        }
    }
}

impl Rows<Slot> {
    fn defragment(&mut self, range: Range<isize>, mover: &mut Mover<'_>) {
        match &mut self.node {
            Node::Leaf(rows) => {
                mover.vec(rows);
                for ((key, slot), range) in overlapping(rows, range, |it| it.1.counts(0).elements) {
                    mover.boxed(key, |key| Box::from(&*key));
                    slot.defragment(range, mover);
                }
            }
            Node::Branch(children) => {
                mover.vec(children);
                for (child, range) in overlapping(children, range, |it| it.counts().elements) {
                    child.defragment(range, mover);
                }
            }
        }
    }
}

/// The parts that have elements in `range`, each with the range counted from its own first element.
fn overlapping<T>(
    parts: &mut [T],
    mut range: Range<isize>,
    elements: fn(&T) -> isize,
) -> impl Iterator<Item = (&mut T, Range<isize>)> {
    parts.iter_mut().filter_map(move |part| {
        let (own, len) = (range.clone(), elements(part));
        range = own.start - len..own.end - len;
        (own.start < len && own.end > 0).then_some((part, own))
    })
}
