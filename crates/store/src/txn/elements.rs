//! Reads and changes values of [registered types](crate::types).

use std::marker::PhantomData;

use trefoil_clock::defect::{Defect, is_planted};

use crate::arrivals::Arrival;
use crate::collection::LargeCollection;
use crate::entry::{Entry, Payload};
use crate::key::Key;
use crate::kind::Kind;
use crate::record::Edit;
use crate::types::{ElementEdit, Elements, Typed};

use super::edit::Editor;
use super::{Txn, WrongType};

/// A value that is being changed. The edits are logged as one effect when it is dropped.
pub struct ElementEditor<'t, 'a, T> {
    editor: Editor<'t, 'a>,
    value: PhantomData<T>,
}

impl<'a> Txn<'a> {
    /// The value of a key. Counts as a use, and as a hit or a miss.
    pub fn elements<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&T>, WrongType> {
        Ok(self.used_as(key, Kind::Other(T::TYPE))?.and_then(typed_of))
    }

    /// The value of a key, without counting anything.
    pub fn peek_elements<T: Typed>(&mut self, key: &Key<'_>) -> Result<Option<&T>, WrongType> {
        let found = self.find_or_hide::<true>(key);
        found.map(|(_, entry)| typed_of(entry).ok_or(WrongType)).transpose()
    }

    /// Opens the value of a key. The first change creates a missing key.
    pub fn edit_elements<'t, T: Typed>(
        &'t mut self,
        key: &Key<'t>,
    ) -> Result<ElementEditor<'t, 'a, T>, WrongType> {
        let editor = Editor::open(self, *key, Kind::Other(T::TYPE))?;
        Ok(ElementEditor { editor, value: PhantomData })
    }

    /// See [`super::Writer::stopwatch`].
    #[must_use]
    pub fn stopwatch(&self) -> fn() -> u64 {
        self.writer.stopwatch
    }

    /// Wakes the blocked readers of a key whose entry is removed or replaced.
    #[inline]
    pub(super) fn wake_readers(&mut self, key: &Key<'_>, old: Entry) {
        if !old.is_string()
            && old.kind().registered().is_some_and(|other| other.is_awaited())
            && self.logs()
            && self.keyspace.is_awaited()
        {
            self.writer.arrivals.push(Arrival::Key { table: self.table, key: key.bytes().into() });
        }
    }
}

pub(super) fn other_of<'t>(entry: Entry) -> Option<&'t dyn Elements> {
    if let Payload::Large(large) = entry.payload() { large.as_other() } else { None }
}

pub(super) fn typed_of<'t, T: Typed>(entry: Entry) -> Option<&'t T> {
    other_of(entry)?.downcast()
}

impl<T: Typed> ElementEditor<'_, '_, T> {
    /// The value with the changes so far. It has no elements if the key does not exist.
    #[must_use]
    pub fn view(&self) -> &T {
        self.editor.typed()
    }

    /// Adds or replaces an element, which must be valid for the type.
    pub fn put(&mut self, name: &[u8], value: &[u8]) {
        self.editor.put_encoded(name, value);
    }

    /// Removes an element, and returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.editor.remove(name)
    }
}

impl Editor<'_, '_> {
    #[inline]
    pub(super) fn typed<T: Typed>(&self) -> &T {
        self.value().as_other().and_then(|it| it.downcast()).expect("the editor holds this type")
    }

    /// Applies a logged edit.
    pub(super) fn replay_element(&mut self, edit: Edit<'_>) {
        match edit.of_elements() {
            Some(ElementEdit::Put(name, value)) => self.put_encoded(name, value),
            Some(ElementEdit::Remove(name)) => _ = self.remove(name),
            Some(ElementEdit::RemoveOldest(count)) => self.remove_oldest(count),
            Some(ElementEdit::Announce(bytes)) => self.announce_encoded(bytes),
            None => {}
        }
    }

    /// Stores the result of merging one element.
    pub(super) fn show_element(&mut self, name: &[u8], value: Option<&[u8]>) {
        let Some(elements) = self.value().as_other() else { return };
        let data_type = elements.data_type();
        let is_announced = data_type.is_announced(name) && elements.value_of(name).is_none();
        let prepared = &mut self.txn.writer.prepared;
        let built = value.and_then(|it| prepared.take((self.key.bytes(), data_type), name, it));
        let is_valid =
            |it: &&[u8]| built.is_some() || data_type.accepts(ElementEdit::Put(name, it));
        let Some(value) = value.filter(is_valid) else {
            self.remove(name);
            return;
        };
        if is_announced {
            self.announce_encoded(name);
        }
        let Some(built) = built else { return self.put_encoded(name, value) };
        let put =
            |it: &mut LargeCollection, _: &_| (true, it.other_mut().put_from(&*built, name, value));
        self.change(put, |edits| Edit::Set(name, value).encode(edits));
    }

    /// Ends a merge. Every replica finds the same orphans, so their removal is not replicated.
    pub(super) fn remove_orphans(&mut self) {
        if is_planted(Defect::OrphansKept) {
            return;
        }
        for name in self.value().as_other().map(Elements::orphans).unwrap_or_default() {
            self.remove(&name);
        }
    }

    pub(super) fn remove_oldest(&mut self, count: u64) {
        if count > 0 {
            let remove =
                |value: &mut LargeCollection, _: &_| (true, value.other_mut().remove_oldest(count));
            self.change(remove, |edits| Edit::RemoveRange(0, count).encode(edits));
        }
    }

    pub(super) fn announce_encoded(&mut self, name: &[u8]) {
        self.change(|_, _| (true, ()), |edits| Edit::Add(name).encode(edits));
    }

    pub(super) fn put_encoded(&mut self, name: &[u8], value: &[u8]) {
        self.note_if_late(name);
        let put = |it: &mut LargeCollection, _: &_| (true, it.other_mut().put_element(name, value));
        self.change(put, |edits| Edit::Set(name, value).encode(edits));
    }
}
