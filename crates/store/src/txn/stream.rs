//! Changes streams. Each operation puts or removes [elements](Element), and these edits are logged.
//!
//! This module hides the differences between one leader and several writers: command handlers use
//! the same calls in all modes.

use crate::collection::LargeCollection;
use crate::key::Key;
use crate::kind::Kind;
use crate::record::Edit;
use crate::stream::{
    Activity, Counters, Cursor, Element, Name, Pending, Position, Source, Stream, StreamEntry,
    StreamId,
};
use crate::types::Elements as _;

use super::edit::Editor;
use super::{RecordTooLong, Txn, WrongType};

/// A consumer that polls without receiving entries has its `seen_ms` logged at most this often.
const SEEN_RESOLUTION_MS: u64 = 50;

/// An upper bound for the bytes of an edit, without group name, consumer name and fields.
const EDIT_LEN_MAX: usize = 64;

/// A stream that is being changed. The edits are logged as one effect when it is dropped.
pub struct StreamEditor<'t, 'a> {
    editor: Editor<'t, 'a>,
    source: Source,
}

impl<'a> Txn<'a> {
    /// The stream that a key holds. Counts as a use, and as a hit or a miss.
    pub fn stream(&mut self, key: &Key<'_>) -> Result<Option<&Stream>, WrongType> {
        self.elements(key)
    }

    /// The stream that a key holds, without counting anything.
    pub fn peek_stream(&mut self, key: &Key<'_>) -> Result<Option<&Stream>, WrongType> {
        self.peek_elements(key)
    }

    /// Opens the stream of a key. A missing key is created by the first change.
    pub fn edit_stream<'t>(&'t mut self, key: &Key<'t>) -> Result<StreamEditor<'t, 'a>, WrongType> {
        let origin = self.keyspace.crdt().map(|crdt| crdt.own.origin());
        let source = origin.map_or(Source::LEADER, Source::of_origin);
        Ok(StreamEditor { editor: Editor::open(self, *key, Kind::STREAM)?, source })
    }

    /// Checks that the record has room for `count` stream edits that each repeat `names_len` bytes
    /// of names.
    pub fn check_stream_room(&self, count: u64, names_len: usize) -> Result<(), RecordTooLong> {
        self.check_room([(count as usize).saturating_mul(names_len + EDIT_LEN_MAX).min(1 << 40)])
    }
}

impl StreamEditor<'_, '_> {
    /// The stream with the changes so far.
    #[must_use]
    pub fn view(&self) -> &Stream {
        self.editor.typed()
    }

    /// Whether the key exists.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.view().element_count() > 0
    }

    /// Generates an id for the current time. Returns `None` if the stream has run out of ids.
    #[must_use]
    pub fn next_id(&self) -> Option<StreamId> {
        let last = self.view().counters().last_id;
        let ms = self.editor.txn.now_ms().max(last.ms);
        self.source.id_after(last, ms).or_else(|| self.source.id_after(last, ms.checked_add(1)?))
    }

    /// Generates an id in the given millisecond. Returns `None` if the stream is past it.
    #[must_use]
    pub fn next_id_in(&self, ms: u64) -> Option<StreamId> {
        self.source.id_after(self.view().counters().last_id, ms)
    }

    /// Appends an entry. `id` is above the stream's last id, and there is at least one field.
    pub fn add<'f>(
        &mut self,
        id: StreamId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let mut buffer = Vec::with_capacity(256);
        let entry = StreamEntry::encode(&mut buffer, self.source, id, fields);
        self.editor.put_element(Element::Entry(entry));
        self.count(|own| Counters { last_id: id, added: own.added.saturating_add(1), ..own });
    }

    /// Deletes an entry. Returns whether it existed.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let existed = self.editor.remove_element(Name::Entry(id));
        if existed && id > self.view().counters().max_deleted_id {
            self.count(|own| Counters { max_deleted_id: id, ..own });
        }
        existed
    }

    /// Removes up to `count` of the oldest entries, as many as the record has room for. Returns
    /// their number.
    pub fn trim(&mut self, count: u64) -> u64 {
        let mut count = count.min(self.view().len());
        if !self.is_merged() {
            self.editor.remove_oldest(count);
            return count;
        }
        // Other replicas may hold different entries, so each one is named.
        while count > 0 && self.editor.txn.check_stream_room(count, 0).is_err() {
            count /= 2;
        }
        for _ in 0..count {
            self.editor.remove_element(Name::Entry(self.view().first_id()));
        }
        count
    }

    /// Removes one entry as part of a trim. Unlike [`Self::delete`], it leaves the counters as they
    /// are.
    pub fn trim_entry(&mut self, id: StreamId) -> bool {
        self.editor.remove_element(Name::Entry(id))
    }

    /// Checks that the record has room to delete `entries` entries, and to acknowledge the given
    /// number in each group.
    pub fn check_deletion_room<'g>(
        &self,
        entries: u64,
        groups: impl Iterator<Item = (&'g [u8], u64)>,
    ) -> Result<(), RecordTooLong> {
        // Each of these edits can be followed by one of the counters.
        let len = |(name, count): (&[u8], u64)| {
            (count as usize).saturating_mul(name.len() + 2 * EDIT_LEN_MAX)
        };
        let total = groups.map(len).fold(len((b"", entries)), usize::saturating_add);
        self.editor.txn.check_room([total.min(1 << 40)])
    }

    /// Overwrites the stream's counters. With several writers they can only grow: returns false,
    /// and changes nothing, if one would shrink.
    pub fn set_counters(&mut self, new: Counters) -> bool {
        let old = self.view().counters();
        let shrinks = new.last_id < old.last_id
            || new.added < old.added
            || new.max_deleted_id < old.max_deleted_id;
        if shrinks && self.is_merged() {
            return false;
        }
        self.count(|own| Counters {
            added: new.added - (old.added - own.added),
            resets: own.resets,
            ..new
        });
        true
    }

    /// Creates a group that does not exist, and the stream if necessary.
    pub fn create_group(&mut self, group: &[u8], position: Position) {
        self.remove_group_elements(group);
        self.count(|own| own);
        self.editor.announce(Name::Group(group));
        self.put_position(group, position);
    }

    /// Repositions an existing group.
    pub fn set_position(&mut self, group: &[u8], position: Position) {
        self.begin_generation();
        self.put_position(group, position);
    }

    /// Destroys an existing group with its consumers and pending entries.
    pub fn destroy_group(&mut self, group: &[u8]) {
        self.begin_generation();
        self.remove_group_elements(group);
    }

    /// Checks that the record has room to create, reposition or destroy a group.
    pub fn check_group_room(&self, name: &[u8]) -> Result<(), RecordTooLong> {
        let group = self.view().stored_group(name);
        let edits =
            group.map_or(0, |it| it.element_count()) as usize + self.view().sources().len() + 4;
        // The group's memory is an upper bound for the names of its consumers.
        let consumers = group.map_or(0, |it| it.memory());
        self.editor.txn.check_room([edits * (name.len() + EDIT_LEN_MAX), consumers])
    }

    /// Records that a consumer tried to read or claim, creating it if necessary.
    pub fn mark_seen(&mut self, group: &[u8], consumer: &[u8]) {
        let seen_ms = self.editor.txn.now_ms();
        self.update_activity(group, consumer, |old| match old {
            Some(old) if old.seen_ms.abs_diff(seen_ms) < SEEN_RESOLUTION_MS => old,
            _ => Activity { seen_ms, ..old.unwrap_or_default() },
        });
    }

    /// Records that a consumer is receiving entries, creating it if necessary.
    pub fn mark_active(&mut self, group: &[u8], consumer: &[u8]) {
        let seen_ms = self.editor.txn.now_ms();
        self.update_activity(group, consumer, |_| Activity { seen_ms, active_ms: Some(seen_ms) });
    }

    /// Deletes a consumer with its pending entries, and returns their number.
    pub fn delete_consumer(&mut self, group: &[u8], consumer: &[u8]) -> u64 {
        let found = self.view().group(group).and_then(|group| group.consumer(consumer));
        let Some(deleted) = found.cloned() else { return 0 };
        deleted.pending_ids(StreamId::MIN).for_each(|id| self.drop_pending(group, id));
        self.editor.remove_element(Name::Consumer(group, consumer));
        deleted.pending_len()
    }

    /// Passes a group's next `count` entries to `visit` and moves the group past them. They become
    /// pending for `owner`, if there is one. Returns their number.
    pub fn deliver(
        &mut self,
        group: &[u8],
        owner: Option<&[u8]>,
        count: usize,
        mut visit: impl FnMut(StreamEntry<'_>),
    ) -> usize {
        let (stream, is_merged) = (self.view(), self.is_merged());
        let Some(state) = stream.group(group) else { return 0 };
        let (mut ids, mut position) = (Vec::with_capacity(count.min(128)), state.position());
        let mut cursors = std::collections::BTreeMap::new();
        stream.undelivered(state, count, |entry| {
            visit(entry);
            ids.push(entry.id());
            if is_merged {
                let source = entry.source();
                cursors.insert(source, Cursor { last_id: entry.id(), ..state.cursor(source) });
            } else {
                position = stream.advanced(position, entry.id());
            }
        });
        if position != state.position() {
            self.editor.put_element(Element::Group(group, position));
        }
        for (source, cursor) in cursors {
            self.editor.put_element(Element::Cursor(group, source, cursor));
        }
        if let Some(consumer) = owner {
            let delivered_ms = self.editor.txn.now_ms();
            for &id in &ids {
                self.put_pending(group, Pending { id, consumer, delivered_ms, deliveries: 1 });
            }
        }
        ids.iter().for_each(|id| self.note_delivery(group, *id));
        ids.len()
    }

    /// Declares that a consumer gets an entry. If another replica gives it to the same group
    /// concurrently, that is logged as a conflict.
    pub fn note_delivery(&mut self, group: &[u8], id: StreamId) {
        self.editor.claim_entry(group, id);
    }

    /// Adds or replaces a pending entry.
    pub fn put_pending(&mut self, group: &[u8], pending: Pending<'_>) {
        self.editor.put_element(Element::Pending(group, pending));
    }

    /// Removes a pending entry without acknowledging it: a concurrent claim on another replica
    /// keeps it.
    pub fn drop_pending(&mut self, group: &[u8], id: StreamId) {
        self.editor.remove_element(Name::Pending(group, id));
    }

    /// Acknowledges pending entries, overruling concurrent deliveries and claims. Returns how many
    /// were pending.
    pub fn acknowledge(&mut self, group: &[u8], ids: &[StreamId]) -> u64 {
        let mut count = 0;
        for &id in ids {
            if self.view().group(group).is_some_and(|group| group.pending(id).is_some()) {
                self.editor.put_element(Element::Acknowledged(group, id));
                count += 1;
            }
        }
        if count > 0 && self.is_merged() {
            // Merging assumes that a write which survives a concurrent DEL keeps its key in
            // existence. A tombstone is not stored, so an element that is stored goes with it.
            self.count(|own| own);
        }
        count
    }

    /// Fills a key that does not exist with a copy of `stream`, as if this replica had written all
    /// of it.
    pub fn restore(&mut self, stream: &Stream) {
        self.count(|_| stream.counters());
        let mut buffer = Vec::new();
        for entry in stream.ascending(StreamId::MIN) {
            self.editor.put_element(Element::Entry(entry.with_source(self.source, &mut buffer)));
        }
        for (name, group) in stream.groups() {
            self.put_position(name, stream.portable_position(group));
            for element in group.elements(name, 0) {
                if matches!(element, Element::Consumer(..) | Element::Pending(..)) {
                    self.editor.put_element(element);
                }
            }
        }
    }

    fn is_merged(&self) -> bool {
        self.source != Source::LEADER
    }

    /// Updates this source's counters, which no other source writes.
    fn count(&mut self, update: impl FnOnce(Counters) -> Counters) {
        let own = self.view().counters_of(self.source).unwrap_or_default();
        self.editor.put_element(Element::Counters(self.source, update(own)));
    }

    fn update_activity(
        &mut self,
        group: &[u8],
        consumer: &[u8],
        update: impl FnOnce(Option<Activity>) -> Activity,
    ) {
        let old = self.view().group(group).and_then(|it| Some(it.consumer(consumer)?.activity()));
        let new = update(old);
        if old.is_none() {
            self.editor.announce(Name::Consumer(group, consumer));
        }
        if old != Some(new) {
            self.editor.put_element(Element::Consumer(group, consumer, new));
        }
    }

    fn begin_generation(&mut self) {
        if self.is_merged() {
            self.count(|own| Counters { resets: own.resets.saturating_add(1), ..own });
        }
    }

    fn put_position(&mut self, group: &[u8], position: Position) {
        if !self.is_merged() {
            return self.editor.put_element(Element::Group(group, position));
        }
        // The group passes only the entries that this replica has seen, unless the client names an
        // id beyond them.
        let all = self.view().counters();
        let last_id = if position.last_id > all.last_id { position.last_id } else { StreamId::MIN };
        self.editor.put_element(Element::Group(group, Position { last_id, entries_read: None }));
        for at in 0..self.view().sources().len() {
            let (source, counters) = self.view().sources()[at];
            let last_id = position.last_id.min(counters.last_id);
            let cursor = Cursor { generation: all.resets, last_id };
            self.editor.put_element(Element::Cursor(group, source, cursor));
        }
    }

    fn remove_group_elements(&mut self, name: &[u8]) {
        let Some(group) = self.view().stored_group(name).cloned() else { return };
        for element in group.elements(name, 0) {
            self.editor.remove_element(element.name());
        }
    }
}

/// These skip decoding the element that they log.
impl Editor<'_, '_> {
    /// Logs that a group or a consumer is new, for keyspace notifications.
    fn announce(&mut self, name: Name<'_>) {
        self.change(|_, _| (true, ()), |edits| Edit::encode_add(edits, |out| name.encode(out)));
    }

    fn put_element(&mut self, element: Element<'_>) {
        let put = |value: &mut LargeCollection, _: &_| (true, stream_mut(value).put(element));
        self.change(put, |edits| Edit::encode_set(edits, |out| element.encode(out)));
    }

    fn remove_element(&mut self, name: Name<'_>) -> bool {
        let remove = |value: &mut LargeCollection, _: &_| {
            let existed = stream_mut(value).remove(name);
            (existed, existed)
        };
        self.change(remove, |edits| Edit::encode_remove(edits, |out| name.encode(out)))
    }
}

fn stream_mut(value: &mut LargeCollection) -> &mut Stream {
    value.other_mut().downcast_mut().expect("the editor of a stream holds one")
}
