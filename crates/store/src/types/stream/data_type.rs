//! Streams as a registered data type.

use std::borrow::Cow;

use super::element::is_entry;
use super::{Element, Name, Stream, StreamEntry, StreamId};
use crate::mover::Mover;
use crate::types::{DataType, ElementEdit, Elements, Garbage, MergeRule, Registered, Typed, Visit};

/// The rules of streams.
pub(in crate::types) struct StreamType;

impl DataType for StreamType {
    fn name(&self) -> &'static str {
        "stream"
    }

    fn create(&self) -> Box<dyn Elements> {
        Box::<Stream>::default()
    }

    fn is_element(&self, name: &[u8], value: &[u8]) -> bool {
        Element::decode(name, value).is_some_and(|it| !matches!(it, Element::Acknowledged(..)))
    }

    fn accepts(&self, edit: ElementEdit<'_>) -> bool {
        match edit {
            ElementEdit::Put(name, value) => Element::decode(name, value).is_some(),
            ElementEdit::Announce(name) | ElementEdit::Remove(name) => Name::decode(name).is_some(),
            ElementEdit::RemoveOldest(_) => true,
        }
    }

    fn merge_rule(&self, name: &[u8]) -> MergeRule {
        if is_entry(name) { MergeRule::Siblings } else { MergeRule::Maximum }
    }

    fn is_announced(&self, name: &[u8]) -> bool {
        matches!(Name::decode(name), Some(Name::Group(_) | Name::Consumer(..)))
    }

    /// Deliveries, claims and acknowledgements have no events.
    fn events(&self, edit: ElementEdit<'_>) -> &'static [&'static str] {
        use ElementEdit::{Announce, Put, Remove};
        let (Put(name, _) | Announce(name) | Remove(name)) = edit else { return &["xtrim"] };
        match (edit, Name::decode(name)) {
            (Put(..), Some(Name::Entry(_))) => &["xadd"],
            (Announce(_), Some(Name::Group(_))) => &["xgroup-create"],
            (Announce(_), Some(Name::Consumer(..))) => &["xgroup-createconsumer"],
            (Remove(_), Some(Name::Entry(_))) => &["xdel"],
            (Remove(_), Some(Name::Group(_))) => &["xgroup-destroy"],
            (Remove(_), Some(Name::Consumer(..))) => &["xgroup-delconsumer"],
            _ => &[],
        }
    }

    fn event_class(&self) -> u8 {
        b't'
    }

    fn label<'n>(&self, name: &'n [u8]) -> Cow<'n, [u8]> {
        match Name::decode(name) {
            Some(Name::Entry(id)) => id.to_string().into_bytes().into(),
            _ => name.into(),
        }
    }

    fn display<'v>(&self, name: &[u8], value: &'v [u8]) -> Option<Cow<'v, [u8]>> {
        let entry = StreamEntry::decode(StreamId::MIN, value).filter(|_| is_entry(name))?;
        Some(entry.to_text().into())
    }

    fn is_awaited(&self) -> bool {
        true
    }
}

impl Typed for Stream {
    const TYPE: Registered = Registered::Stream;
}

impl Elements for Stream {
    fn data_type(&self) -> Registered {
        Self::TYPE
    }

    fn element_count(&self) -> u64 {
        self.counters.len() as u64 + self.len() + self.group_elements
    }

    fn memory(&self) -> usize {
        let indexes: usize = self.by_source.values().map(|index| index.memory()).sum();
        let own = size_of::<Stream>() + size_of_val(&self.counters[..]);
        own + self.entries.memory() + indexes + self.groups_memory
    }

    fn value_of(&self, name: &[u8]) -> Option<Box<[u8]>> {
        let mut value = Vec::new();
        self.get(Name::decode(name)?)?.encode_value(&mut value);
        Some(value.into())
    }

    fn walk(&self, skip: u64, visit: Visit<'_>) {
        let mut bytes = Vec::new();
        let _ = self.elements(skip).try_for_each(|element| {
            bytes.clear();
            element.name().encode_unframed(&mut bytes);
            let name_len = bytes.len();
            element.encode_value(&mut bytes);
            visit(&bytes[..name_len], &bytes[name_len..])
        });
    }

    fn put_element(&mut self, name: &[u8], value: &[u8]) {
        if let Some(element) = Element::decode(name, value) {
            self.put(element);
        }
    }

    fn remove_element(&mut self, name: &[u8]) -> bool {
        Name::decode(name).is_some_and(|name| self.remove(name))
    }

    fn remove_oldest(&mut self, count: u64) {
        self.entries.remove_first(count);
        let first = self.entries.first_id();
        self.by_source.retain(|_, index| {
            index.remove_first(first.map_or(u64::MAX, |first| index.count_below(first)));
            index.len() > 0
        });
    }

    fn duplicate(&self) -> Box<dyn Elements> {
        Box::new(self.clone())
    }

    fn rebox(&mut self) -> Box<dyn Elements> {
        Box::new(std::mem::take(self))
    }

    fn defragment(&mut self, cursor: u64, mover: &mut Mover<'_>) -> Option<u64> {
        mover.vec(&mut self.counters);
        let maps = self.by_source.values_mut().chain([&mut self.entries]);
        let pages = maps.filter_map(|map| map.defragment(cursor as usize, mover)).count();
        (pages > 0).then_some(cursor + 1)
    }

    fn into_garbage(self: Box<Self>) -> Vec<Garbage> {
        let maps = self.by_source.into_values().chain([self.entries]);
        let groups = self.groups.into_values().flat_map(|group| group.into_pages());
        let pages = maps.flat_map(|map| map.into_pages()).chain(groups);
        pages.map(|page| Box::new(page) as Garbage).collect()
    }
}
