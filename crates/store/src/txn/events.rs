//! Keeps the facts that keyspace notifications and the changes feed need, beyond the effects.

use std::collections::BTreeMap;

use super::Txn;
use crate::entry::Entry;
use crate::key::Key;
use crate::record::codec::Table;
use crate::record::{EventNames, Note};

/// The earliest deadlines that keys had before a writer expired them or merged a write into them.
/// Replicas that expire the same value or fields see the same deadline, so it identifies an expiry.
///
/// A merge leaves out a key that has already expired here without the remote writer's knowledge.
#[derive(Default)]
pub struct ExpiryDeadlines(BTreeMap<(Table, u64), u64>);

impl ExpiryDeadlines {
    /// The deadline of a key, in Unix milliseconds.
    #[must_use]
    pub fn of(&self, table: Table, key: &Key<'_>) -> Option<u64> {
        self.0.get(&(table, key.place())).copied()
    }

    /// Forgets all deadlines.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

impl Txn<'_> {
    /// Attributes the writer's next effects to a client; see [`EventNames::author`]. Reset it to 0
    /// before the commit.
    #[inline]
    pub fn set_author(&mut self, author: u64) {
        self.writer.author = author;
    }

    /// Like [`Txn::set_author`], in a record that may have another client's effects.
    pub fn change_author(&mut self, author: u64) {
        self.set_author(author);
        // In the merging modes, each command's effects have been ended already.
        if self.logs_author() && self.keyspace.crdt().is_none() {
            Note::Events(EventNames::default()).encode(self.writer.log.effects());
        }
    }

    /// Whether the transaction has a record, which must name its author.
    #[inline]
    #[must_use]
    pub fn logs_author(&self) -> bool {
        self.writer.author != 0 && self.stamp.is_some()
    }

    /// Whether the transaction has a record, and other replicas need its event names or author.
    #[inline]
    #[must_use]
    pub fn needs_event_names(&self) -> bool {
        self.raises_remote_events() || self.logs_author()
    }

    #[inline]
    fn raises_remote_events(&self) -> bool {
        self.stamp.is_some() && self.keyspace.crdt().is_some()
    }

    /// Logs the event names of the command that began when [`Txn::record_len`] was `start`, if it
    /// has effects and other replicas need them.
    pub fn log_event_names(&mut self, start: usize, names: EventNames<'_>) {
        if self.needs_event_names() && !self.effects_since(start).is_empty() {
            let author = self.writer.author;
            Note::Events(EventNames { author, ..names }).encode(self.writer.log.effects());
        }
    }

    /// Ends a record whose effects have removed expired hash fields.
    pub(super) fn log_field_expiry(&mut self) {
        if self.logs() {
            Note::Events(EventNames::FIELD_EXPIRY).encode(self.writer.log.effects());
        }
    }

    /// Logs that a command's next effect on `key` changes nothing here.
    pub(super) fn log_unchanged(&mut self, key: &[u8]) {
        if self.raises_remote_events() {
            Note::Unchanged { table: self.table, key }.encode(self.writer.log.effects());
        }
    }

    /// See [`super::Writer::expiry_deadlines`].
    #[must_use]
    pub fn expiry_deadlines(&self) -> Option<&ExpiryDeadlines> {
        self.writer.expiry_deadlines.as_ref()
    }

    /// Adds an entry to [`super::Writer::expiry_deadlines`].
    pub(super) fn note_expiry_deadline(&mut self, key: &Key<'_>, entry: Entry) {
        if let Some(ExpiryDeadlines(all)) = &mut self.writer.expiry_deadlines
            && let Some(first_ms) = entry.deadline().into_iter().chain(entry.soonest()).min()
        {
            all.entry((self.table, key.place())).or_insert(first_ms);
        }
    }
}
