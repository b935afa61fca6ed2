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

/// A collection that was picked up to be read beside others: what is large is shared with the store, not copied.
/// Let go of it before its key is changed, or the change has to copy.
#[derive(Clone, Debug)]
pub struct Kept(SharedCollection);

impl Kept {
    /// None: the entry holds a string.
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

    /// The same elements as a list. None: it is none.
    #[must_use]
    pub fn list(&self, txn: &Txn<'_>) -> Option<ListView<'_>> {
        Some(self.0.as_list()?.placed(txn.keyspace.is_merged()))
    }

    /// As a set or a hash.
    #[must_use]
    pub fn table<'t>(&'t self, txn: &'t Txn<'_>) -> Option<TableView<'t>> {
        self.0.as_table(txn.keyspace.hasher(), 0)
    }

    /// As a sorted set.
    #[must_use]
    pub fn sorted<'t>(&'t self, txn: &'t Txn<'_>) -> Option<SortedView<'t>> {
        self.0.as_sorted(txn.keyspace.hasher())
    }

    /// As a value of a registered type.
    #[must_use]
    pub fn other(&self) -> Option<&dyn Elements> {
        self.0.as_other()
    }

    /// Visits each element from an index on, as the log encodes it.
    pub fn walk(&self, from: u64, mut visit: impl FnMut(Content<'_>) -> ControlFlow<()>) {
        let kind = self.kind();
        self.0.walk(from, |element| visit(Content::of_own(kind, element)));
    }

    /// Its memory in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.0.memory()
    }

    /// What it is.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.0.kind()
    }

    /// Elements in it, at least 1.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len()
    }

    /// Never.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'a> Txn<'a> {
    /// The list that a key holds: a use of it, and a hit or a miss.
    #[inline]
    pub fn list(&mut self, key: &Key<'_>) -> Result<Option<ListView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::List)? else { return Ok(None) };
        Ok(list_of(entry).map(|list| list.placed(self.keyspace.is_merged())))
    }

    /// The hash that a key holds, likewise.
    #[inline]
    pub fn hash(&mut self, key: &Key<'_>) -> Result<Option<TableView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::Hash)? else { return Ok(None) };
        Ok(table_of(entry, self.keyspace.hasher(), self.writer.stored_expiry_ms()))
    }

    /// The set that a key holds, likewise.
    #[inline]
    pub fn set(&mut self, key: &Key<'_>) -> Result<Option<TableView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::Set)? else { return Ok(None) };
        Ok(table_of(entry, self.keyspace.hasher(), self.writer.stored_expiry_ms()))
    }

    /// The sorted set that a key holds, likewise.
    #[inline]
    pub fn sorted_set(&mut self, key: &Key<'_>) -> Result<Option<SortedView<'_>>, WrongType> {
        let Some(entry) = self.used_as(key, Kind::SortedSet)? else { return Ok(None) };
        Ok(sorted_of(entry, self.keyspace.hasher()))
    }

    /// The collection of a key, whatever kind, to be read beside others. None: there is nothing.
    ///
    /// # Errors
    /// It holds a string.
    pub fn keep(&mut self, key: &Key<'_>) -> Result<Option<Kept>, WrongType> {
        let Some(entry) = self.find_counting(key) else { return Ok(None) };
        self.touch(entry);
        Kept::of_entry(entry).map(Some).ok_or(WrongType)
    }

    /// The same without counting a hit or a use, for tools. None: it holds no collection.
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
