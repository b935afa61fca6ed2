//! A consumer group: its position, its consumers and its pending entries list.
//!
//! Invariant: each pending entry is in the index of exactly the consumer that owns it.

use std::collections::BTreeMap;

use super::block::Item;
use super::bytes::take_u64;
use super::id_map::{IdMap, Page};
use super::{Activity, Cursor, Element, Name, Pending, Position, Source, StreamId};

/// A consumer group.
#[derive(Clone, Default, Debug)]
pub struct ConsumerGroup {
    /// `None`: the group was destroyed, and these are invisible leftovers of concurrent reads on
    /// other replicas.
    pub(super) position: Option<Position>,
    pub(super) cursors: BTreeMap<Source, Cursor>,
    /// Boxed, because the map reserves room for eleven values at a time.
    consumers: BTreeMap<Box<[u8]>, Box<Consumer>>,
    pending: IdMap,
    /// Consumers that have an element of their own.
    consumer_elements: u64,
    consumers_memory: usize,
}

/// A member of a consumer group.
#[derive(Clone, Default, Debug)]
pub struct Consumer {
    /// `None`: the consumer exists only because it owns pending entries.
    activity: Option<Activity>,
    pending: IdMap,
}

impl Consumer {
    /// When it last read or claimed.
    #[must_use]
    pub fn activity(&self) -> Activity {
        self.activity.unwrap_or_default()
    }

    /// The number of pending entries that it owns.
    #[must_use]
    pub fn pending_len(&self) -> u64 {
        self.pending.len()
    }

    /// The ids of its pending entries in ascending order, from `start` on.
    pub fn pending_ids(&self, start: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.ascending(start).map(|item| item.id)
    }
}

impl ConsumerGroup {
    /// The largest id delivered, or the id at which the group was positioned.
    #[must_use]
    pub fn last_delivered_id(&self) -> StreamId {
        self.cursors.values().map(|cursor| cursor.last_id).fold(self.position().last_id, Ord::max)
    }

    /// Looks up a consumer.
    #[must_use]
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name).map(Box::as_ref)
    }

    /// The consumers, ordered by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> {
        self.consumers.iter().map(|(name, consumer)| (&**name, &**consumer))
    }

    /// The number of pending entries.
    #[must_use]
    pub fn pending_len(&self) -> u64 {
        self.pending.len()
    }

    /// Looks up a pending entry.
    #[must_use]
    pub fn pending(&self, id: StreamId) -> Option<Pending<'_>> {
        self.pending.get(id).map(decode_pending)
    }

    /// The pending entries in ascending order, from `start` on.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = Pending<'_>> {
        self.pending.ascending(start).map(decode_pending)
    }

    /// The delivery times and ids of the pending entries from `start` on, longest idle first.
    pub fn pending_by_time(&self, start: StreamId) -> impl Iterator<Item = (u64, StreamId)> {
        self.pending.by_time(start, |item| decode_pending(item).delivered_ms)
    }

    /// One consumer's pending entries in ascending order, from `start` on.
    pub fn pending_of(
        &self,
        consumer: &[u8],
        start: StreamId,
    ) -> impl Iterator<Item = Pending<'_>> {
        let ids = self.consumer(consumer).into_iter().flat_map(move |it| it.pending_ids(start));
        ids.filter_map(|id| self.pending(id))
    }

    /// The smallest and the largest pending id.
    #[must_use]
    pub fn pending_bounds(&self) -> Option<(StreamId, StreamId)> {
        self.pending.first_id().zip(self.pending.last_id())
    }

    pub(crate) fn position(&self) -> Position {
        self.position.unwrap_or_default()
    }

    pub(crate) fn cursor(&self, source: Source) -> Cursor {
        self.cursors.get(&source).copied().unwrap_or_default()
    }

    pub(crate) fn element_count(&self) -> u64 {
        let own = u64::from(self.position.is_some()) + self.cursors.len() as u64;
        own + self.consumer_elements + self.pending.len()
    }

    pub(crate) fn memory(&self) -> usize {
        self.cursors.len() * 48 + self.consumers_memory + self.pending.memory()
    }

    /// The elements of the group called `name`, without the first `skip`.
    pub(crate) fn elements<'a>(
        &'a self,
        name: &'a [u8],
        skip: u64,
    ) -> impl Iterator<Item = Element<'a>> {
        let position = self.position.map(|position| Element::Group(name, position));
        let cursors = self.cursors.iter().map(|(&source, &at)| Element::Cursor(name, source, at));
        let consumers = self.consumers.iter().filter_map(|(consumer, state)| {
            Some(Element::Consumer(name, consumer, state.activity?))
        });
        let before_pending = self.element_count() - self.pending.len();
        let pending = self.pending.skipping(skip.saturating_sub(before_pending));
        let others = position.into_iter().chain(cursors).chain(consumers).skip(skip as usize);
        others.chain(pending.map(|item| Element::Pending(name, decode_pending(item))))
    }

    pub(super) fn get<'a>(&'a self, name: Name<'a>) -> Option<Element<'a>> {
        Some(match name {
            Name::Group(group) => Element::Group(group, self.position?),
            Name::Cursor(group, source) => {
                Element::Cursor(group, source, *self.cursors.get(&source)?)
            }
            Name::Consumer(group, consumer) => {
                Element::Consumer(group, consumer, self.consumer(consumer)?.activity?)
            }
            Name::Pending(group, id) => Element::Pending(group, self.pending(id)?),
            Name::Counters(_) | Name::Entry(_) => return None,
        })
    }

    /// Sets or removes a consumer's element. Returns whether it existed.
    pub(super) fn set_activity(&mut self, name: &[u8], activity: Option<Activity>) -> bool {
        let existed =
            change_consumer(&mut self.consumers, &mut self.consumers_memory, name, |it| {
                std::mem::replace(&mut it.activity, activity).is_some()
            });
        self.consumer_elements += u64::from(activity.is_some());
        self.consumer_elements -= u64::from(existed);
        existed
    }

    pub(super) fn put_pending(&mut self, pending: Pending<'_>) {
        let Pending { id, consumer, delivered_ms, deliveries } = pending;
        self.remove_pending(id);
        // Most entries are delivered once, so that count is left out.
        let numbers = [delivered_ms.to_be_bytes(), deliveries.to_be_bytes()];
        let body = if deliveries == 1 { &numbers[0] } else { numbers.as_flattened() };
        self.pending.insert(Item { id, header: consumer, body });
        change_consumer(&mut self.consumers, &mut self.consumers_memory, consumer, |owner| {
            owner.pending.insert(Item::bare(id));
        });
    }

    pub(super) fn remove_pending(&mut self, id: StreamId) -> bool {
        let Some(item) = self.pending.get(id) else { return false };
        change_consumer(&mut self.consumers, &mut self.consumers_memory, item.header, |owner| {
            owner.pending.remove(id)
        });
        self.pending.remove(id)
    }

    pub(super) fn into_pages(self) -> impl Iterator<Item = Page> {
        let indexes = self.consumers.into_values().map(|consumer| consumer.pending);
        indexes.chain([self.pending]).flat_map(IdMap::into_pages)
    }
}

/// Changes a consumer, creating it on demand and dropping it once it holds nothing.
fn change_consumer<T>(
    consumers: &mut BTreeMap<Box<[u8]>, Box<Consumer>>,
    memory: &mut usize,
    name: &[u8],
    change: impl FnOnce(&mut Consumer) -> T,
) -> T {
    let own_memory = 2 * size_of::<Consumer>() + name.len();
    let consumer = match consumers.get_mut(name) {
        Some(consumer) => consumer,
        None => {
            *memory += own_memory;
            consumers.entry(name.into()).or_default()
        }
    };
    *memory -= consumer.pending.memory();
    let result = change(consumer);
    *memory += consumer.pending.memory();
    if consumer.activity.is_none() && consumer.pending_len() == 0 {
        *memory -= own_memory;
        consumers.remove(name);
    }
    result
}

fn decode_pending(Item { id, header, mut body }: Item<'_>) -> Pending<'_> {
    let delivered_ms = take_u64(&mut body).unwrap_or(0);
    Pending { id, consumer: header, delivered_ms, deliveries: take_u64(&mut body).unwrap_or(1) }
}
