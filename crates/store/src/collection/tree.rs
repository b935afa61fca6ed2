//! A tree of rows: a counted B+tree whose nodes are shared copy-on-write.
//!
//! Leaves are rows of packed elements, within the limit of [`Order::fits_leaf`], each in an
//! allocation of exactly its size. An [`Order`] defines the elements and the order of the leaves. A
//! search takes a closure that picks a child at each level, by bound or by count.
//!
//! A clone shares all nodes and takes constant time. A write copies the shared nodes on the path to
//! its leaf. A snapshot, a reply or COPY can therefore keep an unchanging version of a value of any
//! size while writes continue.
//!
//! Invariants: all leaves have the same depth; only the root can be empty; a child's `len` is the
//! number of elements below it, and its `soonest` is their earliest deadline; the elements below a
//! child sort at or after its `from`, and before the next child's. The first child's `from` is
//! unused.

mod build;

use std::ops::ControlFlow;
use std::sync::Arc;

use super::{Direction, ROW_LEN_MAX};
use crate::prefetch::{prefetch, prefetch_all};
use crate::row_counter;
use crate::size_class::size_class;

/// The maximum number of children of a branch.
const FANOUT_MAX: usize = 64;

/// A full branch grows its capacity by this many children. The step is small because trees live
/// long and grow slowly.
const CAPACITY_STEP: usize = 8;

/// The deadline of an element that never expires.
pub(super) const NEVER: u64 = u64::MAX;

/// The bytes that an [`Arc`] adds to an allocation.
pub(super) const ARC_LEN: usize = 16;

/// Defines the elements of a tree and the order of its leaves.
pub(super) trait Order: Sized {
    /// The separator key between two adjacent nodes.
    type Bound: Clone + Default;

    /// Whether the elements within a row are ordered too. If so, inserts at either end of the tree
    /// start a new row, which leaves the other rows full.
    const IS_STRICT: bool;

    /// The bytes of a full leaf. Longer leaves use less memory, but a write copies the whole leaf.
    const LEAF_LEN_MAX: usize = ROW_LEN_MAX;

    /// A row below a branch is split when it has more elements. This bounds the linear search in an
    /// unordered row.
    const ROW_COUNT_MAX: u64 = u64::MAX;

    /// Whether a row of `len` bytes and `count` elements may be stored inside an entry.
    fn fits_entry(len: usize, _count: u64) -> bool {
        len <= ROW_LEN_MAX
    }

    /// Whether such a row may be a leaf below a branch. Otherwise it is split, if possible.
    fn fits_leaf(len: usize, count: u64) -> bool {
        len <= Self::LEAF_LEN_MAX && count <= Self::ROW_COUNT_MAX
    }

    /// The number of elements in a row, and [`Order::soonest`].
    fn summary(row: &[u8]) -> (u64, u64) {
        (count::<Self>(row), NEVER)
    }

    /// The length in bytes of the first element of a row.
    fn element_len(row: &[u8]) -> usize;

    /// The earliest deadline in a row, in Unix milliseconds, or [`NEVER`].
    fn soonest(_: &[u8]) -> u64 {
        NEVER
    }

    /// The shortest bound that separates two adjacent non-empty rows.
    fn bound(&self, left: &[u8], right: &[u8]) -> Self::Bound;

    /// Splits a row in two. Returns `None` if it has one element, or all must stay together.
    fn cut(&self, row: &[u8]) -> Option<Cut<Self::Bound>>;

    /// Like [`Order::cut`], for the last of several rows.
    fn cut_last(&self, row: &[u8]) -> Option<Cut<Self::Bound>> {
        self.cut(row)
    }
}

/// The two halves of a split row.
pub(super) struct Cut<B> {
    pub(super) left: Arc<[u8]>,
    pub(super) right: Arc<[u8]>,
    /// The bound between them.
    pub(super) from: B,
}

/// A replacement of a byte range in one row.
#[derive(Clone, Copy, Default)]
pub(super) struct Splice<'a> {
    /// The byte offset in the row.
    pub(super) at: usize,
    /// The number of bytes to remove.
    pub(super) removed: usize,
    /// The bytes to insert in their place.
    pub(super) added: &'a [u8],
    /// The change in the number of elements.
    pub(super) change: i64,
}

/// A counted, copy-on-write B+tree of rows. `B` is the bound type of its [`Order`].
#[derive(Clone, Debug)]
pub(super) struct Tree<B> {
    pub(super) root: Node<B>,
    len: u64,
    memory: usize,
    /// The earliest deadline of any element, in Unix milliseconds, or [`NEVER`].
    soonest: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Node<B> {
    Leaf(Arc<[u8]>),
    Branch(Arc<Vec<Child<B>>>),
}

#[derive(Clone, Debug)]
pub(super) struct Child<B> {
    pub(super) from: B,
    pub(super) len: u64,
    pub(super) soonest: u64,
    pub(super) node: Node<B>,
}

impl<B: Clone + Default> Tree<B> {
    /// Creates a tree with a single row.
    pub(super) fn of_row<O: Order<Bound = B>>(row: &[u8]) -> Tree<B> {
        let (len, soonest) = O::summary(row);
        Tree { root: Node::Leaf(Arc::from(row)), len, memory: row_memory::<B>(row.len()), soonest }
    }

    /// The number of elements.
    #[inline]
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// The earliest deadline of any element, in Unix milliseconds, or [`NEVER`].
    #[inline]
    pub(super) fn soonest(&self) -> u64 {
        self.soonest
    }

    /// The approximate memory usage, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    /// The tree's only row, or `None` if it has several.
    pub(super) fn as_row(&self) -> Option<&[u8]> {
        if let Node::Leaf(row) = &self.root { Some(row) } else { None }
    }

    /// The tree's only row, if it may be stored inside an entry.
    pub(super) fn as_inline<O: Order<Bound = B>>(&self) -> Option<&[u8]> {
        self.as_row().filter(|row| O::fits_entry(row.len(), self.len))
    }

    /// Appends a row of `count` elements, which must sort after all existing ones.
    pub(super) fn append_row<O: Order<Bound = B>>(&mut self, order: &O, row: &[u8], count: u64) {
        let last = |children: &[Child<B>]| children.len() - 1;
        let at = self.row(last).len();
        let splice = Splice { at, removed: 0, added: row, change: count as i64 };
        self.splice(order, last, |_| splice);
    }

    /// Visits all rows.
    pub(super) fn for_each_row(&self, visit: &mut impl FnMut(&[u8])) {
        self.root.for_each_row(visit);
    }

    /// The row that `pick` leads to.
    #[inline]
    pub(super) fn row(&self, mut pick: impl FnMut(&[Child<B>]) -> usize) -> &[u8] {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(row) => {
                    row_counter::on_row();
                    prefetch_all(row);
                    return row;
                }
                Node::Branch(children) => node = &children[pick(children)].node,
            }
        }
    }

    /// Like `row`, but also returns the lower bound of the next row, if there is one.
    pub(super) fn row_and_next(
        &self,
        mut pick: impl FnMut(&[Child<B>]) -> usize,
    ) -> (&[u8], Option<B>) {
        let (mut node, mut next) = (&self.root, None);
        loop {
            match node {
                Node::Leaf(row) => return (row, next),
                Node::Branch(children) => {
                    let at = pick(children);
                    next = children.get(at + 1).map(|child| child.from.clone()).or(next);
                    node = &children[at].node;
                }
            }
        }
    }

    /// Edits the row that `pick` leads to. `find` receives the row and returns the edit.
    pub(super) fn splice<'a, O: Order<Bound = B>>(
        &mut self,
        order: &'a O,
        pick: impl FnMut(&[Child<B>]) -> usize,
        find: impl FnMut(&[u8]) -> Splice<'a>,
    ) {
        let (splice, expires) = (Splice::default(), self.soonest != NEVER);
        let mut change = Change { order, pick, find, splice, expires, memory: 0 };
        let new = change.node(&mut self.root, self.len, Edge { first: true, last: true });
        self.memory = self.memory.saturating_add_signed(change.memory);
        self.len = self.len.saturating_add_signed(change.splice.change);
        let expires = change.expires;
        if let Some(new) = new {
            let old = std::mem::replace(&mut self.root, Node::Branch(Arc::default()));
            let (len, soonest) = (self.len - new.len, old.soonest::<O>());
            let first = Child { from: B::default(), len, soonest, node: old };
            self.root = Node::Branch(Arc::new(vec![first, new]));
        }
        self.reduce_height();
        if expires {
            self.soonest = self.root.soonest::<O>();
        }
    }

    /// Detaches the rows that are entirely within the `count` elements from `start` on. The range
    /// must not cover the whole tree, and no element may have a deadline. Subtrees are detached as
    /// a unit, whatever their size. The returned tree is valid only for freeing.
    pub(super) fn detach_range(&mut self, start: u64, count: u64) -> Option<Tree<B>> {
        debug_assert!(count < self.len, "the range must not cover the whole tree");
        debug_assert!(self.soonest == NEVER, "detached elements must not have deadlines");
        let mut detached = Vec::new();
        let len = self.root.detach_range(start, start + count, &mut detached);
        if len == 0 {
            return None;
        }
        // Memory is not tracked per branch, so estimate it from the share of elements.
        let share = self.memory as u128 * u128::from(len) / u128::from(self.len);
        let memory = usize::try_from(share).unwrap_or(0);
        self.memory -= memory;
        self.len -= len;
        self.reduce_height();
        Some(Tree { root: Node::Branch(Arc::new(detached)), len, memory, soonest: NEVER })
    }

    /// Reduces the height while the root has only one child.
    fn reduce_height(&mut self) {
        while let Node::Branch(children) = &self.root
            && let [only] = &children[..]
        {
            self.root = only.node.clone();
        }
    }

    /// Visits the elements in `direction`, after skipping the first `skip` in that direction.
    pub(super) fn walk<'t, O: Order<Bound = B>>(
        &'t self,
        direction: Direction,
        mut skip: u64,
        visit: &mut impl FnMut(&'t [u8]) -> ControlFlow<()>,
    ) {
        let _ = walk_node::<O>(&self.root, direction, &mut skip, visit);
    }

    /// Returns the root, so that the tree can be freed incrementally.
    pub(super) fn into_root(self) -> Node<B> {
        self.root
    }
}

impl<B: Clone> Node<B> {
    /// Moves the subtrees that are entirely within `start..end` to `detached`, and returns their
    /// number of elements. The range must not cover this whole node.
    fn detach_range(&mut self, start: u64, end: u64, detached: &mut Vec<Child<B>>) -> u64 {
        let Node::Branch(children) = self else { return 0 };
        let children = Arc::make_mut(children);
        let (mut from, mut len, mut whole) = (0, 0, 0..0);
        for (at, child) in children.iter_mut().enumerate() {
            let to = from + child.len;
            if start <= from && to <= end {
                whole = if whole.is_empty() { at..at + 1 } else { whole.start..at + 1 };
                len += child.len;
            } else if start < to && from < end {
                let within = (start.saturating_sub(from), end.min(to) - from);
                let cut = child.node.detach_range(within.0, within.1, detached);
                child.len -= cut;
                len += cut;
            }
            from = to;
        }
        detached.extend(children.drain(whole));
        len
    }
}

impl<B> Node<B> {
    /// Frees this node unless it is shared, and moves its children to `orphans`.
    pub(super) fn free_shallow(self, orphans: &mut Vec<Node<B>>) {
        if let Node::Branch(children) = self
            && let Ok(children) = Arc::try_unwrap(children)
        {
            orphans.extend(children.into_iter().map(|child| child.node));
        }
    }

    fn for_each_row(&self, visit: &mut impl FnMut(&[u8])) {
        match self {
            Node::Leaf(row) => {
                row_counter::on_row();
                visit(row);
            }
            Node::Branch(children) => {
                children.iter().for_each(|child| child.node.for_each_row(visit));
            }
        }
    }

    /// The earliest deadline of the elements below this node.
    fn soonest<O: Order<Bound = B>>(&self) -> u64 {
        match self {
            Node::Leaf(row) => O::soonest(row),
            Node::Branch(children) => {
                children.iter().map(|child| child.soonest).min().unwrap_or(NEVER)
            }
        }
    }
}

impl<B> Child<B> {
    /// The node's fill factor, in percent.
    fn fill<O: Order<Bound = B>>(&self) -> u64 {
        match &self.node {
            Node::Leaf(row) => {
                let by_bytes = row.len() * 100 / O::LEAF_LEN_MAX;
                (by_bytes as u64).max(self.len.saturating_mul(100) / O::ROW_COUNT_MAX)
            }
            Node::Branch(children) => (children.len() * 100 / FANOUT_MAX) as u64,
        }
    }
}

/// Picks the last child whose bound satisfies `is_reached`, which must be true up to some child and
/// false after it. The first child's bound is ignored.
///
/// A binary search would miss the cache at each step. This search waits for memory twice: for every
/// eighth child, and then for the children between two of those. It waits more often only if
/// comparing a bound takes more than a number.
#[inline]
pub(super) fn by_bound<B>(children: &[Child<B>], mut is_reached: impl FnMut(&B) -> bool) -> usize {
    const STRIDE: usize = 8;
    let spread = (STRIDE..children.len()).step_by(STRIDE);
    spread.clone().for_each(|at| prefetch((&raw const children[at].from).cast()));
    let reached = spread.take_while(|&at| is_reached(&children[at].from));
    let start = reached.last().unwrap_or(0);
    let between = &children[start..children.len().min(start + STRIDE)];
    prefetch_all(between);
    start + between[1..].partition_point(|child| is_reached(&child.from))
}

/// Whether a node is the first or the last one of its level.
#[derive(Clone, Copy)]
struct Edge {
    first: bool,
    last: bool,
}

/// The state of an edit as it descends the tree.
struct Change<'c, O, P, F> {
    order: &'c O,
    pick: P,
    find: F,
    /// The edit that `find` returned.
    splice: Splice<'c>,
    /// An existing or added element has a deadline. Otherwise `soonest` needs no update.
    expires: bool,
    memory: isize,
}

impl<'c, O, P, F> Change<'c, O, P, F>
where
    O: Order,
    P: FnMut(&[Child<O::Bound>]) -> usize,
    F: FnMut(&[u8]) -> Splice<'c>,
{
    /// Applies the edit below a node that has `count` elements. If the node splits, returns its new
    /// right sibling.
    fn node(
        &mut self,
        node: &mut Node<O::Bound>,
        count: u64,
        edge: Edge,
    ) -> Option<Child<O::Bound>> {
        match node {
            Node::Leaf(row) => self.leaf(row, count, edge),
            Node::Branch(children) => {
                let at = (self.pick)(children);
                self.branch(Arc::make_mut(children), at, edge)
            }
        }
    }

    fn leaf(&mut self, row: &mut Arc<[u8]>, count: u64, edge: Edge) -> Option<Child<O::Bound>> {
        row_counter::on_row();
        prefetch_all(row);
        self.splice = (self.find)(row);
        let Splice { at, removed, added, change } = self.splice;
        self.expires = self.expires || O::soonest(added) != NEVER;
        if removed == added.len()
            && let Some(row) = Arc::get_mut(row)
        {
            row[at..at + removed].copy_from_slice(added);
            return None;
        }
        let len = row.len() - removed + added.len();
        // A single-row tree stays short enough to move back into its entry.
        let fits = if edge.first && edge.last { O::fits_entry } else { O::fits_leaf };
        let is_long = !fits(len, count.saturating_add_signed(change));
        if O::IS_STRICT && is_long && removed == 0 && !row.is_empty() {
            if edge.last && at == row.len() {
                return Some(self.new_leaf(self.order.bound(row, added), Arc::from(added)));
            }
            if edge.first && at == 0 {
                let old = std::mem::replace(row, Arc::from(added));
                self.count_memory(added.len(), old.len());
                return Some(self.new_leaf(self.order.bound(added, &old), old));
            }
        }
        let before = row.len();
        *row = spliced(row, &self.splice, len);
        let cut = if edge.last && !edge.first { O::cut_last } else { O::cut };
        let cut = if is_long { cut(self.order, row) } else { None };
        let Some(Cut { left, right, from }) = cut else {
            self.count_memory(len, before);
            return None;
        };
        self.count_memory(left.len(), before);
        *row = left;
        Some(self.new_leaf(from, right))
    }

    fn new_leaf(&mut self, from: O::Bound, row: Arc<[u8]>) -> Child<O::Bound> {
        self.memory += row_memory::<O::Bound>(row.len()) as isize;
        let (len, soonest) = O::summary(&row);
        Child { from, len, soonest, node: Node::Leaf(row) }
    }

    /// Accounts for a row whose length changed from `before` to `now` bytes.
    fn count_memory(&mut self, now: usize, before: usize) {
        self.memory += size_class(now + ARC_LEN) as isize - size_class(before + ARC_LEN) as isize;
    }

    fn branch(
        &mut self,
        children: &mut Vec<Child<O::Bound>>,
        at: usize,
        edge: Edge,
    ) -> Option<Child<O::Bound>> {
        let within =
            Edge { first: edge.first && at == 0, last: edge.last && at + 1 == children.len() };
        let count = children[at].len;
        let new = self.node(&mut children[at].node, count, within);
        let child = &mut children[at];
        child.len = child.len.saturating_add_signed(self.splice.change);
        if self.expires {
            child.soonest = child.node.soonest::<O>();
        }
        if let Some(new) = new {
            child.len -= new.len;
            if children.len() == children.capacity() {
                children.reserve_exact(CAPACITY_STEP);
            }
            children.insert(at + 1, new);
        } else if self.splice.removed > 0 {
            self.merge_if_underfull(children, at);
        }
        if children.len() <= FANOUT_MAX {
            return None;
        }
        let keep = if within.last { FANOUT_MAX } else { children.len() / 2 };
        let right = children.split_off(keep);
        children.shrink_to_fit();
        let (from, len) = (right[0].from.clone(), right.iter().map(|child| child.len).sum());
        let node = Node::Branch(Arc::new(right));
        Some(Child { from, len, soonest: node.soonest::<O>(), node })
    }

    /// Removes a child that has become empty, or merges an underfull one with a sibling.
    fn merge_if_underfull(&mut self, children: &mut Vec<Child<O::Bound>>, at: usize) {
        if children.len() == 1 || (children[at].len > 0 && children[at].fill::<O>() > 25) {
            return;
        }
        if children[at].len == 0 {
            children.remove(at);
            self.memory -= row_memory::<O::Bound>(0) as isize;
            return;
        }
        let left = at.min(children.len() - 2);
        if children[left].fill::<O>() + children[left + 1].fill::<O>() > 75 {
            return;
        }
        let right = children.remove(left + 1);
        let into = &mut children[left];
        into.len += right.len;
        into.soonest = into.soonest.min(right.soonest);
        match (&mut into.node, right.node) {
            (Node::Leaf(row), Node::Leaf(more)) => {
                let merged: Arc<[u8]> = [&row[..], &more[..]].concat().into();
                self.count_memory(merged.len(), row.len());
                self.memory -= row_memory::<O::Bound>(more.len()) as isize;
                *row = merged;
            }
            (Node::Branch(nodes), Node::Branch(more)) => {
                let mut more = Arc::unwrap_or_clone(more);
                // A first child's bound is not maintained, and this child is no longer first.
                more[0].from = right.from;
                Arc::make_mut(nodes).extend(more);
            }
            _ => unreachable!("all leaves are equally deep"),
        }
    }
}

fn row_memory<B>(len: usize) -> usize {
    size_class(len + ARC_LEN) + size_of::<Child<B>>()
}

/// Returns a copy of the row with the edit applied. `len` is the resulting length in bytes.
fn spliced(row: &[u8], &Splice { at, removed, added, .. }: &Splice<'_>, len: usize) -> Arc<[u8]> {
    let mut new: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
    let bytes = Arc::get_mut(&mut new).expect("the row is not shared yet");
    bytes[..at].copy_from_slice(&row[..at]);
    bytes[at..at + added.len()].copy_from_slice(added);
    bytes[at + added.len()..].copy_from_slice(&row[at + removed..]);
    new
}

/// The number of elements in a row.
pub(super) fn count<O: Order>(mut row: &[u8]) -> u64 {
    let mut count = 0;
    while !row.is_empty() {
        row = &row[O::element_len(row)..];
        count += 1;
    }
    count
}

/// Splits an ordered row at an element boundary near its middle.
pub(super) fn cut_in_order<O: Order>(order: &O, row: &[u8]) -> Option<Cut<O::Bound>> {
    let mut at = O::element_len(row);
    while at < row.len() / 2 {
        let next = at + O::element_len(&row[at..]);
        if next == row.len() {
            break;
        }
        at = next;
    }
    let (left, right) = row.split_at(at);
    if right.is_empty() {
        return None;
    }
    Some(Cut { left: left.into(), right: right.into(), from: order.bound(left, right) })
}

fn walk_node<'t, O: Order>(
    node: &'t Node<O::Bound>,
    direction: Direction,
    skip: &mut u64,
    visit: &mut impl FnMut(&'t [u8]) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let children = match node {
        Node::Leaf(row) => {
            row_counter::on_row();
            return walk_row::<O>(row, direction, skip, visit);
        }
        Node::Branch(children) => children,
    };
    let step = |child: &'t Child<O::Bound>| {
        if *skip >= child.len {
            *skip -= child.len;
            return ControlFlow::Continue(());
        }
        walk_node::<O>(&child.node, direction, skip, visit)
    };
    match direction {
        Direction::Forward => children.iter().try_for_each(step),
        Direction::Backward => children.iter().rev().try_for_each(step),
    }
}

/// Visits the elements of a row.
pub(super) fn walk_row<'t, O: Order>(
    row: &'t [u8],
    direction: Direction,
    skip: &mut u64,
    visit: &mut impl FnMut(&'t [u8]) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut step = |element| {
        if *skip > 0 {
            *skip -= 1;
            return ControlFlow::Continue(());
        }
        visit(element)
    };
    let mut rest = row;
    let mut next = || {
        let len = (!rest.is_empty()).then(|| O::element_len(rest))?;
        let (element, after) = rest.split_at(len);
        rest = after;
        Some(element)
    };
    match direction {
        Direction::Forward => std::iter::from_fn(next).try_for_each(step),
        Direction::Backward => {
            let mut elements = Vec::with_capacity(row.len() / 8 + 1);
            while let Some(element) = next() {
                elements.push(element);
            }
            elements.into_iter().rev().try_for_each(&mut step)
        }
    }
}
