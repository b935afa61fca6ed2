//! Read views of collections.

use std::ops::ControlFlow;

use crate::collection::{
    Content, LargeCollection, ListView, SharedCollection, SortedView, TableView,
};
use crate::entry::{Entry, Payload};
use crate::key::{Key, KeyHasher};
use crate::kind::Kind;
use crate::types::Elements;

use super::edit::passed;
use super::{Txn, WrongType};

/// A handle for reading a collection without holding its stripe lock. A large collection is shared
/// with the store, not copied. Drop the handle before the key is changed, or the change has to copy
/// the shared data.
#[derive(Clone, Debug)]
pub struct Kept(pub(super) SharedCollection);

impl Kept {
    /// Returns `None` if the entry holds a string.
    pub(super) fn of_entry(entry: Entry) -> Option<Kept> {
        match entry.payload() {
            _ if entry.is_string() => None,
            Payload::Large(large) => Some(Kept(SharedCollection::clone(large))),
            Payload::Inline(row) => Some(Kept(LargeCollection::of_row(entry.kind(), row).into())),
            Payload::Shared(_) => None,
        }
    }

    pub(super) fn of_content(hasher: &KeyHasher, content: Content<'_>) -> Kept {
        let mut large = LargeCollection::empty(content.kind());
        large.extend(hasher, content);
        Kept(large.into())
    }

    pub(super) fn shared(&self) -> &SharedCollection {
        &self.0
    }

    /// A view of the value, if it is a list.
    #[must_use]
    pub fn list(&self, txn: &Txn<'_>) -> Option<ListView<'_>> {
        Some(self.0.as_list()?.placed(txn.keyspace.is_merged()))
    }

    /// A view of the value, if it is a set or a hash.
    #[must_use]
    pub fn table<'t>(&'t self, txn: &'t Txn<'_>) -> Option<TableView<'t>> {
        self.0.as_table(txn.keyspace.hasher(), 0)
    }

    /// A view of the value, if it is a sorted set.
    #[must_use]
    pub fn sorted<'t>(&'t self, txn: &'t Txn<'_>) -> Option<SortedView<'t>> {
        self.0.as_sorted(txn.keyspace.hasher())
    }

    /// A view of the value, if it has a registered type.
    #[must_use]
    pub fn other(&self) -> Option<&dyn Elements> {
        self.0.as_other()
    }

    /// Visits the elements from index `from` on, in their log encoding.
    pub fn walk(&self, from: u64, mut visit: impl FnMut(Content<'_>) -> ControlFlow<()>) {
        let kind = self.kind();
        self.0.walk(from, |element| visit(Content::from_trusted(kind, element)));
    }

    /// Its memory in bytes, counting packed integers as text. This bounds the size of a copy.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.0.unpacked_memory()
    }

    /// The collection's type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.0.kind()
    }

    /// The number of elements, which is at least 1.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len()
    }

    /// Always false, because empty collections are not stored.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'a> Txn<'a> {
    /// Reads the list at `key`. Counts as a use of the key, and as a hit or a miss.
    #[inline]
    pub fn list(&mut self, key: &Key<'_>) -> Result<Option<ListView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::List)? else { return Ok(None) };
        Ok(list_of(entry).map(|list| list.placed(self.keyspace.is_merged())))
    }

    /// Like [`Txn::list`], for a hash.
    #[inline]
    pub fn hash(&mut self, key: &Key<'_>) -> Result<Option<TableView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::Hash)? else { return Ok(None) };
        Ok(table_of(entry, self.keyspace.hasher(), self.writer.stored_expiry_ms()))
    }

    /// Like [`Txn::list`], for a set.
    #[inline]
    pub fn set(&mut self, key: &Key<'_>) -> Result<Option<TableView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::Set)? else { return Ok(None) };
        Ok(table_of(entry, self.keyspace.hasher(), self.writer.stored_expiry_ms()))
    }

    /// Like [`Txn::list`], for a sorted set.
    #[inline]
    pub fn sorted_set(&mut self, key: &Key<'_>) -> Result<Option<SortedView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::SortedSet)? else { return Ok(None) };
        Ok(sorted_of(entry, self.keyspace.hasher()))
    }

    /// Returns a handle to a collection of any type, which can be read without the stripe lock, or
    /// `None` if the key does not exist.
    ///
    /// # Errors
    /// The key holds a string.
    pub fn keep(&mut self, key: &Key<'_>) -> Result<Option<Kept>, WrongType> {
        let Some(entry) = self.find_counting(key) else { return Ok(None) };
        self.touch(entry);
        Kept::of_entry(entry).map(Some).ok_or(WrongType)
    }

    /// Like [`Txn::keep`], but counts no hit or use; for tools. Returns `None` if the key holds no
    /// collection.
    pub fn peek_collection(&mut self, key: &Key<'_>) -> Option<Kept> {
        let (_, entry) = self.find_or_hide::<true>(key)?;
        Kept::of_entry(entry)
    }

    #[inline]
    pub(super) fn used_as(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
    ) -> Result<Option<Entry>, WrongType> {
        let Some(entry) = self.find_counting(key) else { return Ok(None) };
        if entry.kind() != kind {
            return Err(WrongType);
        }
        self.touch(entry);
        Ok(Some(entry))
    }
}

pub(super) fn list_of<'t>(entry: Entry) -> Option<ListView<'t>> {
    match entry.payload() {
        Payload::Inline(row) => Some(ListView::of_row(row)),
        Payload::Large(large) => large.as_list(),
        Payload::Shared(_) => None,
    }
}

pub(super) fn table_of<'t>(
    entry: Entry,
    hasher: &'t KeyHasher,
    now_ms: u64,
) -> Option<TableView<'t>> {
    let now_ms = passed(entry.soonest(), now_ms);
    match entry.payload() {
        Payload::Inline(row) => Some(TableView::of_row(row, hasher).at(now_ms)),
        Payload::Large(large) => large.as_table(hasher, now_ms),
        Payload::Shared(_) => None,
    }
}

pub(super) fn sorted_of<'t>(entry: Entry, hasher: &'t KeyHasher) -> Option<SortedView<'t>> {
    match entry.payload() {
        Payload::Inline(row) => Some(SortedView::of_row(row, hasher)),
        Payload::Large(large) => large.as_sorted(hasher),
        Payload::Shared(_) => None,
    }
}
