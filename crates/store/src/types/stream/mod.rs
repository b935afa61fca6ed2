//! Streams: entries in id order, with consumer groups.
//!
//! A stream is logged, stored in snapshots and merged as a map of [elements](Element), like the
//! fields of a hash. This module keeps that map in packed, indexed form.
//! [`crate::txn::StreamEditor`] turns commands into changes of elements.

mod block;
mod bytes;
mod data_type;
mod element;
mod entry;
mod group;
mod id;
mod id_map;
mod progress;
mod readers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use block::Item;
pub(super) use data_type::StreamType;
pub use element::{Activity, Counters, Cursor, Element, Name, Pending, Position};
pub use entry::{FieldValue, StreamEntry};
pub use group::{Consumer, ConsumerGroup};
pub use id::{Source, StreamId};
use id_map::IdMap;
use readers::ReadPosition;

/// The value of a stream key. Clones share their entries copy-on-write.
#[derive(Clone, Default, Debug)]
pub struct Stream {
    /// Ascending by source. Counters keep a stream without entries in existence.
    counters: Vec<(Source, Counters)>,
    entries: IdMap,
    /// The ids of each source's entries, except those of [`Source::LEADER`].
    by_source: BTreeMap<Source, IdMap>,
    groups: BTreeMap<Box<[u8]>, Box<ConsumerGroup>>,
    group_elements: u64,
    groups_memory: usize,
    /// `0-0` unless there are several writers and a reader follows the stream.
    read_to: ReadPosition,
}

impl PartialEq for Stream {
    fn eq(&self, other: &Stream) -> bool {
        self.elements(0).eq(other.elements(0))
    }
}

impl Stream {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.entries.len()
    }

    /// Whether it has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The counters of all sources combined.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let last_id = self.last_entry_id().unwrap_or_default();
        self.counters.iter().fold(Counters { last_id, ..Counters::default() }, |all, (_, one)| {
            Counters {
                last_id: all.last_id.max(one.last_id),
                added: all.added.saturating_add(one.added),
                max_deleted_id: all.max_deleted_id.max(one.max_deleted_id),
                resets: all.resets.saturating_add(one.resets),
            }
        })
    }

    /// Whether an entry with this id is known to have been added: it exists, or it is the last one
    /// that some source has added or deleted.
    #[must_use]
    pub fn has_added(&self, id: StreamId) -> bool {
        let names = |(_, one): &(Source, Counters)| one.last_id == id || one.max_deleted_id == id;
        id != StreamId::MIN && (self.entry(id).is_some() || self.counters.iter().any(names))
    }

    /// The id of the first entry, or `0-0`.
    #[must_use]
    pub fn first_id(&self) -> StreamId {
        self.entries.first_id().unwrap_or_default()
    }

    /// The id of the last entry that still exists.
    #[must_use]
    pub fn last_entry_id(&self) -> Option<StreamId> {
        self.entries.last_id()
    }

    /// Looks up an entry.
    #[must_use]
    pub fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.entries.get(id).map(StreamEntry)
    }

    /// Entries in ascending order, from `start` on.
    pub fn ascending(&self, start: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries.ascending(start).map(StreamEntry)
    }

    /// Entries in descending order, from `end` on.
    pub fn descending(&self, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries.descending(end).map(StreamEntry)
    }

    /// The number of entries with a smaller id.
    #[must_use]
    pub fn count_below(&self, id: StreamId) -> u64 {
        self.entries.count_below(id)
    }

    /// The number of entries with a larger id.
    #[must_use]
    pub fn count_above(&self, id: StreamId) -> u64 {
        self.entries.count_above(id)
    }

    /// The number of blocks that hold the entries, and of the pages that index those blocks.
    #[must_use]
    pub fn blocks_and_pages(&self) -> (usize, usize) {
        self.entries.blocks_and_pages()
    }

    /// Looks up a consumer group.
    #[must_use]
    pub fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.stored_group(name).filter(|group| group.position.is_some())
    }

    /// The consumer groups, ordered by name.
    pub fn groups(&self) -> impl Iterator<Item = (&[u8], &ConsumerGroup)> {
        let existing = self.groups.iter().filter(|(_, group)| group.position.is_some());
        existing.map(|(name, group)| (&**name, &**group))
    }

    /// The elements in a fixed order, without the first `skip`: counters, entries, then each group.
    pub fn elements(&self, mut skip: u64) -> impl Iterator<Item = Element<'_>> {
        let mut skipped_of = move |len: u64| {
            let skipped = skip.min(len);
            skip -= skipped;
            skipped
        };
        let counters = self.counters.iter().skip(skipped_of(self.counters.len() as u64) as usize);
        let entries = self.entries.skipping(skipped_of(self.len()));
        let groups = (self.groups.iter())
            .flat_map(move |(name, group)| group.elements(name, skipped_of(group.element_count())));
        counters
            .map(|&(source, counters)| Element::Counters(source, counters))
            .chain(entries.map(|item| Element::Entry(StreamEntry(item))))
            .chain(groups)
    }

    /// Adds an element, or replaces the one with the same name.
    pub fn put(&mut self, element: Element<'_>) {
        match element {
            Element::Counters(source, counters) => match self.find_counters(source) {
                Ok(at) => self.counters[at].1 = counters,
                Err(at) => self.counters.insert(at, (source, counters)),
            },
            Element::Entry(entry) => {
                self.remove_entry(entry.id());
                self.entries.insert(entry.0);
                if entry.source() != Source::LEADER {
                    self.by_source
                        .entry(entry.source())
                        .or_default()
                        .insert(Item::bare(entry.id()));
                }
            }
            Element::Group(name, position) => {
                self.change_group(name, |group| group.position = Some(position));
            }
            Element::Cursor(name, source, cursor) => {
                self.change_group(name, |group| group.cursors.insert(source, cursor));
            }
            Element::Consumer(name, consumer, activity) => {
                self.change_group(name, |group| group.set_activity(consumer, Some(activity)));
            }
            Element::Pending(name, pending) => {
                self.change_group(name, |group| group.put_pending(pending));
            }
            Element::Acknowledged(..) => _ = self.remove(element.name()),
        }
    }

    /// Removes an element. Returns whether it existed.
    pub(crate) fn remove(&mut self, name: Name<'_>) -> bool {
        match name {
            Name::Counters(source) => {
                self.find_counters(source).map(|at| self.counters.remove(at)).is_ok()
            }
            Name::Entry(id) => self.remove_entry(id),
            Name::Group(name) => self.change_group(name, |group| group.position.take().is_some()),
            Name::Cursor(name, source) => {
                self.change_group(name, |group| group.cursors.remove(&source).is_some())
            }
            Name::Consumer(name, consumer) => {
                self.change_group(name, |group| group.set_activity(consumer, None))
            }
            Name::Pending(name, id) => self.change_group(name, |group| group.remove_pending(id)),
        }
    }

    pub(crate) fn get<'a>(&'a self, name: Name<'a>) -> Option<Element<'a>> {
        match name {
            Name::Counters(source) => Some(Element::Counters(source, self.counters_of(source)?)),
            Name::Entry(id) => self.entry(id).map(Element::Entry),
            Name::Group(group)
            | Name::Cursor(group, _)
            | Name::Consumer(group, _)
            | Name::Pending(group, _) => self.groups.get(group)?.get(name),
        }
    }

    pub(crate) fn sources(&self) -> &[(Source, Counters)] {
        &self.counters
    }

    pub(crate) fn counters_of(&self, source: Source) -> Option<Counters> {
        self.find_counters(source).ok().map(|at| self.counters[at].1)
    }

    /// A group, or the leftovers of a destroyed one.
    pub(crate) fn stored_group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.groups.get(name).map(Box::as_ref)
    }

    fn find_counters(&self, source: Source) -> Result<usize, usize> {
        self.counters.binary_search_by_key(&source, |(source, _)| *source)
    }

    fn remove_entry(&mut self, id: StreamId) -> bool {
        let Some(source) = self.entry(id).map(StreamEntry::source) else { return false };
        if let Some(index) = self.by_source.get_mut(&source) {
            index.remove(id);
            if index.len() == 0 {
                self.by_source.remove(&source);
            }
        }
        self.entries.remove(id)
    }

    /// Changes a group, creating it on demand and dropping it once it has no elements.
    fn change_group<T>(&mut self, name: &[u8], change: impl FnOnce(&mut ConsumerGroup) -> T) -> T {
        let own_memory = 2 * size_of::<ConsumerGroup>() + name.len();
        let group = match self.groups.get_mut(name) {
            Some(group) => group,
            None => {
                self.groups_memory += own_memory;
                self.groups.entry(name.into()).or_default()
            }
        };
        self.group_elements -= group.element_count();
        self.groups_memory -= group.memory();
        let result = change(group);
        self.group_elements += group.element_count();
        self.groups_memory += group.memory();
        if group.element_count() == 0 {
            self.groups_memory -= own_memory;
            self.groups.remove(name);
        }
        result
    }
}
