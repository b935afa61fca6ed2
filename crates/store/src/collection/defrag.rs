//! Defragments a large collection, one branch of leaves at a time.

use super::large::{Form, LargeCollection};
use super::tree::{Node, Tree};
use crate::mover::Mover;

impl LargeCollection {
    /// Defragments the part at `cursor`, which starts at 0. Returns the next cursor, if there is
    /// more. A change between two calls can make the pass skip or repeat a part.
    pub(crate) fn defragment(&mut self, cursor: u64, mover: &mut Mover<'_>) -> Option<u64> {
        match &mut self.0 {
            Form::List(tree) => tree.defragment(cursor, mover),
            Form::Set(tree) | Form::Hash(tree) => tree.defragment(cursor, mover),
            Form::Sorted(sorted) => {
                let len = sorted.len();
                let Some(cursor) = cursor.checked_sub(len) else {
                    return sorted.members.defragment(cursor, mover).or(Some(len));
                };
                let index = sorted.scores.as_mut()?;
                if cursor == 0 {
                    mover.boxed(index, |index| Box::new(index.clone()));
                }
                Some(len + index.tree.defragment(cursor, mover)?)
            }
            Form::Integers(integers) => {
                mover.vec(&mut integers.bytes);
                None
            }
            Form::Other(elements) => {
                if cursor == 0 {
                    mover.boxed(elements, |elements| elements.rebox());
                }
                elements.defragment(cursor, mover)
            }
        }
    }
}

impl<B: Clone + Default> Tree<B> {
    fn defragment(&mut self, index: u64, mover: &mut Mover<'_>) -> Option<u64> {
        let len = self.len();
        Some(self.root.defragment(len, index, mover)).filter(|next| *next < len)
    }
}

impl<B: Clone> Node<B> {
    /// Defragments the path to element `index` of this node's `len`, and the leaves around it.
    /// Returns the index after those leaves.
    fn defragment(&mut self, len: u64, index: u64, mover: &mut Mover<'_>) -> u64 {
        let children = match self {
            Node::Leaf(row) => {
                mover.bytes(row);
                return len;
            }
            Node::Branch(children) => mover.shared_vec(children),
        };
        let mut start = 0;
        for child in children {
            if let Node::Leaf(row) = &mut child.node {
                mover.bytes(row);
            } else if index < start + child.len {
                return start + child.node.defragment(child.len, index - start, mover);
            }
            start += child.len;
        }
        len
    }
}
