//! Builds a tree from all its elements at once. Each row is written once, instead of being copied
//! for every element that is inserted into it.

use std::sync::Arc;

use super::{Child, FANOUT_MAX, Node, Order, Tree, row_memory};
use crate::collection::element::FieldElement;
use crate::collection::table::ByHash;

impl<B: Clone + Default> Tree<B> {
    /// Builds the tree that appending these encoded elements one at a time would give.
    pub(in crate::collection) fn of_ordered<O: Order<Bound = B>>(
        order: &O,
        elements: &[u8],
    ) -> Tree<B> {
        let mut leaves = Vec::new();
        let mut from = B::default();
        // The offsets of the current row, of its last element and of the next element.
        let (mut start, mut last, mut next) = (0, 0, 0);
        let mut count = 0;
        while next < elements.len() {
            let end = next + O::element_len(&elements[next..]);
            let fits = match leaves.is_empty() {
                true => O::fits_entry(end - start, count + 1),
                false => O::fits_leaf(end - start, count + 1),
            };
            if count > 0 && !fits {
                let bound = order.bound(&elements[last..next], &elements[next..end]);
                leaves.push(leaf::<O>(std::mem::replace(&mut from, bound), &elements[start..next]));
                start = next;
                count = 0;
            }
            last = next;
            next = end;
            count += 1;
        }
        if leaves.is_empty() {
            return Tree::of_row::<O>(elements);
        }
        leaves.push(leaf::<O>(from, &elements[start..]));
        Tree::of_leaves::<O>(leaves)
    }

    /// Adds levels of branches above one or more leaves.
    fn of_leaves<O: Order<Bound = B>>(mut level: Vec<Child<B>>) -> Tree<B> {
        let mut memory = 0;
        for child in &level {
            child.node.for_each_row(&mut |row| memory += row_memory::<B>(row.len()));
        }
        while level.len() > 1 {
            let mut below = std::mem::take(&mut level).into_iter();
            while below.len() > 0 {
                let children = Vec::from_iter(below.by_ref().take(FANOUT_MAX));
                let from = children[0].from.clone();
                let len = children.iter().map(|child| child.len).sum();
                let node = Node::Branch(Arc::new(children));
                level.push(Child { from, len, soonest: node.soonest::<O>(), node });
            }
        }
        let Child { len, soonest, node, .. } = level.pop().expect("a tree has a leaf");
        Tree { root: node, len, memory, soonest }
    }
}

impl Tree<u64> {
    /// Builds a hash tree of encoded fields, which are not checked for duplicates. Rows are left a
    /// quarter empty, which is about the average of a tree that has grown by splits.
    pub(in crate::collection) fn of_fields(order: ByHash<'_>, elements: &[u8]) -> Tree<u64> {
        let mut hashed = Vec::new();
        let mut at = 0;
        while at < elements.len() {
            let (name, next) = FieldElement::skim(elements, at);
            hashed.push((order.hash(name), at));
            at = next;
        }
        if ByHash::fits_entry(elements.len(), hashed.len() as u64) {
            return Tree::of_row::<ByHash<'_>>(elements);
        }
        hashed.sort_unstable_by_key(|&(hash, _)| hash);
        let mut leaves = Vec::new();
        let mut row = Vec::with_capacity(ByHash::LEAF_LEN_MAX);
        let (mut from, mut previous) = (0, 0);
        let mut count = 0;
        for (hash, at) in hashed {
            let element = &elements[at..FieldElement::skim(elements, at).1];
            let is_full = row.len() + element.len() > ByHash::LEAF_LEN_MAX * 3 / 4
                || count >= ByHash::ROW_COUNT_MAX * 3 / 4;
            // Elements with equal hashes must stay together.
            if is_full && count > 0 && hash != previous {
                leaves.push(leaf::<ByHash<'_>>(from, &row));
                row.clear();
                from = hash;
                count = 0;
            }
            row.extend_from_slice(element);
            previous = hash;
            count += 1;
        }
        leaves.push(leaf::<ByHash<'_>>(from, &row));
        Tree::of_leaves::<ByHash<'_>>(leaves)
    }
}

fn leaf<O: Order>(from: O::Bound, row: &[u8]) -> Child<O::Bound> {
    let (len, soonest) = O::summary(row);
    Child { from, len, soonest, node: Node::Leaf(Arc::from(row)) }
}
