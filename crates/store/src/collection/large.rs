//! A collection stored outside its entry, because it exceeds one row or is being changed.
//!
//! All changes to collections go through this module. None can fail: changing an element that does
//! not exist does nothing.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::Direction;
use super::element::{FieldElement, Score, ScoredElement, put_bytes, take_bytes, whole};
use super::integers::{ELEMENT_LEN_MAX, Integers, parse_integer};
use super::lazy_free::Nodes;
use super::list::{InOrder, ListView};
use super::sorted::{ByScore, Placed, Sorted, SortedView};
use super::table::{ByHash, Field, TableView};
use super::tree::{NEVER, Order, Tree, count};
use crate::Kind;
use crate::key::KeyHasher;
use crate::types::Elements;

/// A collection that the store, replies and snapshots share. While it is shared, a write copies the
/// parts that it changes.
pub type SharedCollection = Arc<LargeCollection>;

/// A collection of any type that is stored outside its entry.
#[derive(Clone, Debug)]
pub struct LargeCollection(pub(super) Form);

#[derive(Clone, Debug)]
pub(super) enum Form {
    List(Tree<()>),
    Set(Tree<u64>),
    Integers(Integers),
    Hash(Tree<u64>),
    Sorted(Sorted),
    Other(Box<dyn Elements>),
}

/// Encoded elements of one kind that have been validated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Content<'a> {
    kind: Kind,
    elements: &'a [u8],
}

impl<'a> Content<'a> {
    /// Returns `None` if the bytes are not valid elements of this kind.
    #[must_use]
    pub fn new(kind: Kind, elements: &'a [u8]) -> Option<Content<'a>> {
        whole(kind, elements).map(|_| Content { kind, elements })
    }

    /// Wraps elements that the store wrote itself. Only debug builds validate them.
    pub(crate) fn from_trusted(kind: Kind, elements: &'a [u8]) -> Content<'a> {
        debug_assert!(whole(kind, elements).is_some());
        Content { kind, elements }
    }

    /// The type of the collection that the elements belong to.
    #[must_use]
    pub fn kind(self) -> Kind {
        self.kind
    }

    /// The encoded elements.
    #[must_use]
    pub fn elements(self) -> &'a [u8] {
        self.elements
    }

    /// Whether a collection of these elements is stored inside its entry.
    pub(crate) fn fits_entry(self) -> bool {
        fn fits<O: Order>(row: &[u8]) -> bool {
            // The length alone decides for most rows, which saves counting.
            let fits = |count| O::fits_entry(row.len(), count);
            fits(u64::MAX) || (fits(0) && fits(count::<O>(row)))
        }
        let row = self.elements;
        match self.kind {
            Kind::List => fits::<InOrder>(row),
            Kind::Hash => fits::<ByHash<'_>>(row),
            Kind::Set => fits::<ByHash<'_>>(row) && Integers::of_row(row).is_none(),
            Kind::SortedSet => fits::<ByScore>(row),
            Kind::String | Kind::Other(_) => false,
        }
    }

    /// The earliest deadline of any field, in Unix milliseconds.
    pub(crate) fn soonest(self) -> Option<u64> {
        let mut rest = if self.kind == Kind::Hash { self.elements } else { &[] };
        let next = || (!rest.is_empty()).then(|| FieldElement::take(&mut rest));
        std::iter::from_fn(next).filter_map(|element| element.deadline).min()
    }

    /// The elements as the arguments of a command that adds them: values, members, field-value
    /// pairs or score-member pairs. For a registered type, the labels and values that clients see.
    pub fn words(self) -> impl Iterator<Item = std::borrow::Cow<'a, [u8]>> {
        let (kind, mut rest) = (self.kind, self.elements);
        let next = move || {
            if rest.is_empty() {
                return None;
            }
            Some(match kind {
                Kind::String | Kind::List => [None, Some(take_bytes(&mut rest).into())],
                Kind::Set => [None, Some(FieldElement::take(&mut rest).field.into())],
                Kind::Other(other) => {
                    let (name, value) = (take_bytes(&mut rest), take_bytes(&mut rest));
                    let value = other.display(name, value);
                    [value.as_ref().map(|_| other.label(name)), value]
                }
                Kind::Hash => {
                    let FieldElement { field, value, .. } = FieldElement::take(&mut rest);
                    [Some(field.into()), Some(value.into())]
                }
                Kind::SortedSet => {
                    let ScoredElement { score, member } = ScoredElement::take(&mut rest);
                    let score = score.value().to_string().into_bytes();
                    [Some(score.into()), Some(member.into())]
                }
            })
        };
        std::iter::from_fn(next).flatten().flatten()
    }
}

impl LargeCollection {
    /// Creates an empty collection.
    ///
    /// # Panics
    /// If `kind` is a string.
    pub(crate) fn empty(kind: Kind) -> LargeCollection {
        LargeCollection::of_row(kind, &[])
    }

    /// Creates a collection from the row stored in an entry.
    ///
    /// # Panics
    /// If `kind` is a string, or a registered type with a row that is not empty.
    pub(crate) fn of_row(kind: Kind, row: &[u8]) -> LargeCollection {
        LargeCollection(match kind {
            Kind::String => panic!("a string is not a collection"),
            Kind::List => Form::List(Tree::of_row::<InOrder>(row)),
            Kind::Set => Form::Set(Tree::of_row::<ByHash<'_>>(row)),
            Kind::Hash => Form::Hash(Tree::of_row::<ByHash<'_>>(row)),
            Kind::SortedSet => Form::Sorted(Sorted::of_row(row)),
            Kind::Other(other) => {
                assert!(row.is_empty(), "a registered type is never stored inline");
                Form::Other(other.create())
            }
        })
    }

    /// The type of the collection.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match &self.0 {
            Form::List(_) => Kind::List,
            Form::Set(_) | Form::Integers(_) => Kind::Set,
            Form::Hash(_) => Kind::Hash,
            Form::Sorted(_) => Kind::SortedSet,
            Form::Other(elements) => Kind::Other(elements.data_type()),
        }
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> u64 {
        match &self.0 {
            Form::List(tree) => tree.len(),
            Form::Set(tree) | Form::Hash(tree) => tree.len(),
            Form::Integers(integers) => integers.len() as u64,
            Form::Sorted(sorted) => sorted.len(),
            Form::Other(elements) => elements.element_count(),
        }
    }

    /// Whether it has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The earliest deadline of a hash's fields, in Unix milliseconds.
    #[inline]
    pub(crate) fn soonest(&self) -> Option<u64> {
        match &self.0 {
            Form::Hash(tree) => Some(tree.soonest()).filter(|&soonest| soonest != NEVER),
            _ => None,
        }
    }

    /// The names of up to `max` hash fields that have expired by `now_ms`.
    pub(crate) fn expired(&self, now_ms: u64, max: usize) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        if let Form::Hash(tree) = &self.0 {
            let _ = tree.root.walk_expired(now_ms, &mut |element| {
                names.push(element.field.to_vec());
                if names.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        }
        names
    }

    /// Moves the collection's parts to `nodes`, so that they can be freed incrementally.
    pub(super) fn dismantle(self, nodes: &mut Nodes) {
        match self.0 {
            Form::List(tree) => nodes.lists.push(tree.into_root()),
            Form::Set(tree) | Form::Hash(tree) => nodes.tables.push(tree.into_root()),
            Form::Integers(_) => {}
            Form::Other(elements) => nodes.others.extend(elements.into_garbage()),
            Form::Sorted(sorted) => {
                let (members, scores) = sorted.into_trees();
                nodes.sorted.push(members.into_root());
                nodes.tables.extend(scores.map(Tree::into_root));
            }
        }
    }

    /// The memory usage, in bytes.
    pub(crate) fn memory(&self) -> usize {
        let own = size_of::<LargeCollection>() + 16;
        own + match &self.0 {
            Form::List(tree) => tree.memory(),
            Form::Set(tree) | Form::Hash(tree) => tree.memory(),
            Form::Integers(integers) => integers.memory(),
            Form::Sorted(sorted) => sorted.memory(),
            Form::Other(elements) => elements.memory(),
        }
    }

    /// The memory usage with all elements as text. It exceeds the length of the encoded elements.
    pub(crate) fn unpacked_memory(&self) -> usize {
        let packed = if let Form::Integers(integers) = &self.0 { integers.len() } else { 0 };
        self.memory() + packed * ELEMENT_LEN_MAX
    }

    /// The collection as a single row, if it is short enough to be stored inside an entry.
    pub(crate) fn as_row(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::List(tree) => tree.as_inline::<InOrder>(),
            Form::Set(tree) | Form::Hash(tree) => tree.as_inline::<ByHash<'_>>(),
            Form::Sorted(sorted) => sorted.members().as_inline::<ByScore>(),
            Form::Integers(_) | Form::Other(_) => None,
        }
    }

    /// Visits the elements in batches. Passing the batches to `extend` in order rebuilds the
    /// collection.
    pub(crate) fn for_each_row(&self, mut visit: impl FnMut(&[u8])) {
        match &self.0 {
            Form::List(tree) => tree.for_each_row(&mut visit),
            Form::Set(tree) | Form::Hash(tree) => tree.for_each_row(&mut visit),
            Form::Sorted(sorted) => sorted.members().for_each_row(&mut visit),
            Form::Integers(_) | Form::Other(_) => self.walk(0, |element| {
                visit(element);
                ControlFlow::Continue(())
            }),
        }
    }

    /// All encoded elements, concatenated.
    pub(crate) fn elements(&self) -> Vec<u8> {
        let mut elements = Vec::with_capacity(self.unpacked_memory());
        self.for_each_row(|row| elements.extend_from_slice(row));
        elements
    }

    /// Visits single elements from index `from` on, in the same order as `for_each_row`.
    pub(crate) fn walk(&self, from: u64, mut visit: impl FnMut(&[u8]) -> ControlFlow<()>) {
        let forward = Direction::Forward;
        match &self.0 {
            Form::List(tree) => tree.walk::<InOrder>(forward, from, &mut visit),
            Form::Set(tree) | Form::Hash(tree) => {
                tree.walk::<ByHash<'_>>(forward, from, &mut visit);
            }
            Form::Sorted(sorted) => sorted.members().walk::<ByScore>(forward, from, &mut visit),
            Form::Integers(integers) => {
                let mut bytes = Vec::with_capacity(ELEMENT_LEN_MAX);
                integers.walk(from, |element| {
                    bytes.clear();
                    element.put(&mut bytes);
                    visit(&bytes)
                });
            }
            Form::Other(elements) => {
                let mut bytes = Vec::new();
                elements.walk(from, &mut |name, value| {
                    bytes.clear();
                    put_bytes(&mut bytes, name);
                    put_bytes(&mut bytes, value);
                    visit(&bytes)
                });
            }
        }
    }

    /// Adds elements. A list appends them, and other types insert each in its own order.
    pub(crate) fn extend(&mut self, hasher: &KeyHasher, content: Content<'_>) {
        let mut rest = content.elements;
        if content.kind != self.kind() {
            return;
        }
        match &mut self.0 {
            Form::List(tree) => for_each_chunk::<InOrder>(rest, |row, count| {
                tree.append_row(&InOrder, row, count);
            }),
            Form::Other(elements) => {
                while !rest.is_empty() {
                    elements.put_element(take_bytes(&mut rest), take_bytes(&mut rest));
                }
            }
            Form::Set(_) | Form::Integers(_) | Form::Hash(_) => {
                while !rest.is_empty() {
                    self.put_field(hasher, FieldElement::take(&mut rest).into());
                }
            }
            Form::Sorted(sorted) => {
                while !rest.is_empty() {
                    let ScoredElement { score, member } = ScoredElement::take(&mut rest);
                    sorted.put(ByHash(hasher), score, member);
                }
            }
        }
    }

    /// A list view, or `None` if the collection has another type.
    #[must_use]
    pub fn as_list(&self) -> Option<ListView<'_>> {
        if let Form::List(tree) = &self.0 { Some(ListView::of_tree(tree)) } else { None }
    }

    /// The value, if it has a registered type.
    #[inline]
    pub(crate) fn as_other(&self) -> Option<&dyn Elements> {
        if let Form::Other(elements) = &self.0 { Some(&**elements) } else { None }
    }

    /// The value of a registered type, for its editor.
    #[inline]
    pub(crate) fn other_mut(&mut self) -> &mut dyn Elements {
        let Form::Other(elements) = &mut self.0 else { panic!("the editor holds another type") };
        &mut **elements
    }

    /// A view of a hash or a set, or `None` if the collection has another type.
    #[must_use]
    pub(crate) fn as_table<'t>(
        &'t self,
        hasher: &'t KeyHasher,
        now_ms: u64,
    ) -> Option<TableView<'t>> {
        match &self.0 {
            Form::Set(tree) | Form::Hash(tree) => Some(TableView::of_tree(tree, hasher).at(now_ms)),
            Form::Integers(integers) => Some(TableView::of_integers(integers, hasher)),
            _ => None,
        }
    }

    /// A sorted set view, or `None` if the collection has another type.
    #[must_use]
    pub(crate) fn as_sorted<'t>(&'t self, hasher: &'t KeyHasher) -> Option<SortedView<'t>> {
        if let Form::Sorted(sorted) = &self.0 {
            Some(SortedView::of_sorted(sorted, hasher))
        } else {
            None
        }
    }

    /// Inserts a list value before `index`, or at the end if `index` is out of range.
    pub(crate) fn insert(&mut self, index: u64, value: &[u8]) {
        if let Form::List(tree) = &mut self.0 {
            tree.insert(index, value);
        }
    }

    /// Replaces the list value at `index`.
    pub(crate) fn replace(&mut self, index: u64, value: &[u8]) {
        if let Form::List(tree) = &mut self.0 {
            tree.replace(index, value);
        }
    }

    /// Removes up to `count` list values from `start` on. If there are many, they are returned for
    /// lazy freeing.
    pub(crate) fn remove_range(&mut self, start: u64, count: u64) -> Option<LargeCollection> {
        let Form::List(tree) = &mut self.0 else { return None };
        tree.remove(start, count).map(|detached| LargeCollection(Form::List(detached)))
    }

    /// Adds or replaces a hash field or a set member. Returns whether it is new.
    pub(crate) fn put_field(&mut self, hasher: &KeyHasher, field: Field<'_>) -> bool {
        let Field { name: field, value, deadline } = field;
        let (order, element) = (ByHash(hasher), FieldElement { field, value, deadline });
        match &mut self.0 {
            Form::Hash(tree) => tree.put(order, &element),
            Form::Set(tree) => {
                let is_new = tree.put(order, &element);
                // The editor accounts for memory only if the set has changed.
                if is_new && let Some(integers) = tree.as_row().and_then(Integers::of_row) {
                    self.0 = Form::Integers(integers);
                }
                is_new
            }
            Form::Integers(integers) => {
                if let Some(is_new) = element.integer().and_then(|it| integers.insert(it)) {
                    return is_new;
                }
                let mut tree = Tree::of_row::<ByHash<'_>>(&[]);
                integers.walk(0, |member| {
                    tree.put(order, &member);
                    ControlFlow::Continue(())
                });
                let is_new = tree.put(order, &element);
                self.0 = Form::Set(tree);
                is_new
            }
            _ => false,
        }
    }

    /// Adds a member to a sorted set, or updates its score.
    pub(crate) fn put_score(&mut self, hasher: &KeyHasher, score: Score, member: &[u8]) -> Placed {
        match &mut self.0 {
            Form::Sorted(sorted) => sorted.put(ByHash(hasher), score, member),
            _ => Placed::Unchanged,
        }
    }

    /// Removes a field or a member. Returns whether it existed.
    pub(crate) fn remove_member(&mut self, hasher: &KeyHasher, name: &[u8]) -> bool {
        match &mut self.0 {
            Form::List(_) => false,
            Form::Integers(integers) => parse_integer(name).is_some_and(|it| integers.remove(it)),
            Form::Other(elements) => elements.remove_element(name),
            Form::Set(tree) | Form::Hash(tree) => tree.remove_field(ByHash(hasher), name),
            Form::Sorted(sorted) => sorted.remove(ByHash(hasher), name),
        }
    }
}

/// Splits elements into rows that have room to grow.
fn for_each_chunk<O: Order>(mut rest: &[u8], mut visit: impl FnMut(&[u8], u64)) {
    while !rest.is_empty() {
        let (mut len, mut count) = (0, 0);
        while len < rest.len() && len < O::LEAF_LEN_MAX * 3 / 4 {
            len += O::element_len(&rest[len..]);
            count += 1;
        }
        let (row, after) = rest.split_at(len);
        visit(row, count);
        rest = after;
    }
}
