//! An ordered map that is compact when small and can seek by sums over its rows: a counted B-tree.

use std::ops::{Add, Sub};
use std::slice;

/// A node with more rows or children is split.
const FANOUT: usize = if cfg!(test) { 3 } else { 48 };

/// A value in [`Rows`]. An empty one is not stored.
pub(super) trait Row: Default {
    fn is_empty(&self) -> bool;
}

/// The totals that rows contribute to their layer.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Counts {
    /// The change of an array's length.
    pub(super) items: isize,
    pub(super) elements: isize,
}

impl Add for Counts {
    type Output = Counts;

    fn add(self, other: Counts) -> Counts {
        Counts { items: self.items + other.items, elements: self.elements + other.elements }
    }
}

impl Sub for Counts {
    type Output = Counts;

    fn sub(self, other: Counts) -> Counts {
        Counts { items: self.items - other.items, elements: self.elements - other.elements }
    }
}

/// The counts of a row. Those of an empty one are 0.
pub(super) type Count<V> = fn(&[u8], &V) -> Counts;

type Entry<V> = (Box<[u8]>, V);

#[derive(Clone, Debug)]
pub(super) struct Rows<V> {
    pub(super) node: Node<V>,
    counts: Counts,
}

#[derive(Clone, Debug)]
pub(super) enum Node<V> {
    Leaf(Vec<Entry<V>>),
    /// No child is empty. Sparse children are not merged.
    Branch(Vec<Rows<V>>),
}

/// Rows in ascending order.
pub(super) struct Iter<'r, V> {
    leaf: slice::Iter<'r, Entry<V>>,
    /// The later children of each ancestor.
    branches: Vec<slice::Iter<'r, Rows<V>>>,
}

impl<V> Default for Rows<V> {
    fn default() -> Rows<V> {
        Rows { node: Node::Leaf(Vec::new()), counts: Counts::default() }
    }
}

impl<V: Row> Rows<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.width() == 0
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    pub(super) fn iter(&self) -> Iter<'_, V> {
        self.seek(|_, _| false).1
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        match &self.node {
            Node::Leaf(rows) => find(rows, key).ok().map(|at| &rows[at].1),
            Node::Branch(children) => children[child_of(children, key)].get(key),
        }
    }

    /// The greatest key below `key`.
    pub(super) fn before(&self, key: &[u8]) -> Option<&[u8]> {
        match &self.node {
            Node::Leaf(rows) => {
                rows[..rows.partition_point(|it| *it.0 < *key)].last().map(|it| &*it.0)
            }
            Node::Branch(all) => {
                all[..all.partition_point(|it| it.first() < key)].last()?.before(key)
            }
        }
    }

    /// Skips most of the leading rows for which `is_early` holds, given a row's key and the counts
    /// before it. Returns the counts of the skipped rows, and the rest with the last early one.
    pub(super) fn seek(&self, is_early: impl Fn(&[u8], Counts) -> bool) -> (Counts, Iter<'_, V>) {
        let (mut rows, mut skipped, mut branches) = (self, Counts::default(), Vec::new());
        loop {
            let mut children = match &rows.node {
                Node::Leaf(leaf) => return (skipped, Iter { leaf: leaf.iter(), branches }),
                Node::Branch(children) => &children[..],
            };
            while let [first, second, ..] = children
                && is_early(second.first(), skipped + first.counts)
            {
                (skipped, children) = (skipped + first.counts, &children[1..]);
            }
            branches.push(children[1..].iter());
            rows = &children[0];
        }
    }

    /// Passes on the rows, a few at a time.
    pub(super) fn into_leaves(self, take: &mut impl FnMut(Vec<Entry<V>>)) {
        match self.node {
            Node::Leaf(rows) => take(rows),
            Node::Branch(children) => children.into_iter().for_each(|it| it.into_leaves(take)),
        }
    }

    /// Changes the row of `key`, which is empty if it does not exist.
    pub(super) fn update(&mut self, key: &[u8], count: Count<V>, change: impl FnOnce(&mut V)) {
        self.update_below(key, count, change);
        if self.width() > FANOUT {
            let (counts, right) = (self.counts, self.split(count));
            *self = Rows { node: Node::Branch(vec![std::mem::take(self), right]), counts };
        } else if let Node::Branch(children) = &mut self.node
            && children.len() <= 1
        {
            *self = children.pop().unwrap_or_default();
        }
    }

    /// Returns the change of the counts. The caller splits or drops this node if necessary.
    fn update_below(&mut self, key: &[u8], count: Count<V>, change: impl FnOnce(&mut V)) -> Counts {
        let gained = match &mut self.node {
            Node::Leaf(rows) => {
                let at = find(rows, key).unwrap_or_else(|at| {
                    if rows.len() == rows.capacity() {
                        rows.reserve_exact(rows.len() / 4 + 1);
                    }
                    rows.insert(at, (key.into(), V::default()));
                    at
                });
                let before = count(key, &rows[at].1);
                change(&mut rows[at].1);
                let gained = count(key, &rows[at].1) - before;
                if rows[at].1.is_empty() {
                    rows.remove(at);
                }
                if rows.len() < rows.capacity() / 2 {
                    rows.shrink_to_fit();
                }
                gained
            }
            Node::Branch(children) => {
                let at = child_of(children, key);
                let gained = children[at].update_below(key, count, change);
                if children[at].is_empty() {
                    children.remove(at);
                } else if children[at].width() > FANOUT {
                    let right = children[at].split(count);
                    children.insert(at + 1, right);
                }
                gained
            }
        };
        self.counts = self.counts + gained;
        gained
    }

    /// Splits off the upper half.
    fn split(&mut self, count: Count<V>) -> Rows<V> {
        let (half, none) = (self.width() / 2, Counts::default());
        let (counts, node) = match &mut self.node {
            Node::Leaf(rows) => {
                let right = rows.split_off(half);
                rows.shrink_to_fit();
                (right.iter().fold(none, |sum, it| sum + count(&it.0, &it.1)), Node::Leaf(right))
            }
            Node::Branch(children) => {
                let right = children.split_off(half);
                (right.iter().fold(none, |sum, it| sum + it.counts), Node::Branch(right))
            }
        };
        self.counts = self.counts - counts;
        Rows { node, counts }
    }

    fn width(&self) -> usize {
        match &self.node {
            Node::Leaf(rows) => rows.len(),
            Node::Branch(children) => children.len(),
        }
    }

    /// The least key of a node that is not empty.
    fn first(&self) -> &[u8] {
        match &self.node {
            Node::Leaf(rows) => &rows[0].0,
            Node::Branch(children) => children[0].first(),
        }
    }
}

fn find<V>(rows: &[Entry<V>], key: &[u8]) -> Result<usize, usize> {
    rows.binary_search_by(|(it, _)| (**it).cmp(key))
}

fn child_of<V: Row>(children: &[Rows<V>], key: &[u8]) -> usize {
    children[1..].partition_point(|child| child.first() <= key)
}

impl<'r, V> Iterator for Iter<'r, V> {
    type Item = (&'r [u8], &'r V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, row)) = self.leaf.next() {
                return Some((key, row));
            }
            match self.branches.last_mut()?.next().map(|rows| &rows.node) {
                Some(Node::Leaf(rows)) => self.leaf = rows.iter(),
                Some(Node::Branch(children)) => self.branches.push(children.iter()),
                None => _ = self.branches.pop(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Row for u8 {
        fn is_empty(&self) -> bool {
            *self == 0
        }
    }

    proptest! {
        #[test]
        fn rows_behave_like_a_map(changes in prop::collection::vec((0u8..60, 0u8..3), 0..400)) {
            let (mut rows, mut model) = (Rows::default(), BTreeMap::new());
            for (key, value) in changes {
                let count = |_: &_, row: &u8| Counts { items: 0, elements: (*row).into() };
                rows.update(&[key], count, |row| *row = value);
                model.insert(key, value);
                model.retain(|_, value| *value > 0);
                prop_assert!(rows.iter().map(|it| (&it.0[0], it.1)).eq(&model));
                prop_assert_eq!(rows.get(&[key / 2]), model.get(&(key / 2)));
                let earlier = model.range(..key).map(|it| *it.0).next_back();
                prop_assert_eq!(rows.before(&[key]).map(|it| it[0]), earlier);
                let (skipped, rest) = rows.seek(|it, _| it[0] <= key);
                let rest: Vec<_> = rest.collect();
                let sum = rest.iter().map(|it| isize::from(*it.1)).sum::<isize>();
                prop_assert_eq!(skipped.elements + sum, rows.counts().elements);
                prop_assert!(rest.iter().filter(|it| it.0[0] <= key).count() <= FANOUT);
            }
        }
    }
}
