//! Reads hashes with fields that have expired but are not yet deleted.
//!
//! Each child in a tree stores the earliest deadline below it. Only rows that contain an expired
//! field need to be scanned, and other subtrees are counted as a whole.

use std::iter::Peekable;
use std::ops::ControlFlow;

use super::element::FieldElement;
use super::table::Field;
use super::tree::Node;
use crate::row_counter;

impl Node<u64> {
    /// Visits the fields that have expired by `now_ms`, until `visit` breaks.
    pub(super) fn walk_expired<'t>(
        &'t self,
        now_ms: u64,
        visit: &mut impl FnMut(FieldElement<'t>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Node::Leaf(row) => {
                row_counter::on_row();
                let mut rest = &row[..];
                while !rest.is_empty() {
                    let element = FieldElement::take(&mut rest);
                    if element.has_expired(now_ms) {
                        visit(element)?;
                    }
                }
                ControlFlow::Continue(())
            }
            Node::Branch(children) => children
                .iter()
                .filter(|child| child.soonest <= now_ms)
                .try_for_each(|child| child.node.walk_expired(now_ms, visit)),
        }
    }
}

/// Finds fields by their indexes among the unexpired fields, in one pass.
pub(super) struct FieldPicker<I: Iterator<Item = u64>, V> {
    pub(super) now_ms: u64,
    /// The wanted indexes in ascending order, possibly with duplicates.
    pub(super) indexes: Peekable<I>,
    /// Receives the field for each index that is in range.
    pub(super) visit: V,
    /// The number of unexpired fields passed so far.
    pub(super) passed: u64,
}

impl<'t, I: Iterator<Item = u64>, V: FnMut(Field<'t>)> FieldPicker<I, V> {
    pub(super) fn in_node(&mut self, node: &'t Node<u64>) {
        let children = match node {
            Node::Leaf(row) => return self.in_row(row),
            Node::Branch(children) => children,
        };
        for child in children.iter() {
            let Some(&wanted) = self.indexes.peek() else { return };
            if child.soonest > self.now_ms && self.passed + child.len <= wanted {
                self.passed += child.len;
            } else {
                self.in_node(&child.node);
            }
        }
    }

    pub(super) fn in_row(&mut self, mut row: &'t [u8]) {
        row_counter::on_row();
        while !row.is_empty() {
            let element = FieldElement::take(&mut row);
            if element.has_expired(self.now_ms) {
                continue;
            }
            while self.indexes.next_if_eq(&self.passed).is_some() {
                (self.visit)(element.into());
            }
            self.passed += 1;
        }
    }
}
