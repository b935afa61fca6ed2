//! Changes collections. An editor opens one value and logs all changes to it as one effect.
//!
//! Each call changes the value and encodes the edit in one step. Dropping the editor logs the
//! effect: the edits, or a delete if no element is left, because empty collections are not stored.
//! Nothing is logged if nothing changed. Replay applies logged edits with the same editor.
//!
//! Invariant: the editor borrows the transaction, which holds the stripe lock, so no reader sees a
//! change before its effect has an LSN.

use std::sync::Arc;

use crate::collection::{
    Field, LargeCollection, LazyFreeQueue, Placed, Score, SortedView, TableView, parse_integer,
};
use crate::entry::{Entry, Payload};
use crate::index::Found;
use crate::key::Key;
use crate::kind::{Kind, Marks};
use crate::record::{Cause, Edit, Edits, Effect, Stamp};
use crate::tally::Footprint;

use super::merged::{Addition, Reach, Removal};
use super::mutate::{NewValue, mutation};
use super::{Mode, RecordTooLong, Txn, WrongType};

/// A collection that is being changed. The edits are logged as one effect when it is dropped.
pub(super) struct Editor<'t, 'a> {
    pub(super) txn: &'t mut Txn<'a>,
    pub(super) key: Key<'t>,
    pub(super) kind: Kind,
    found: Option<(Found, Entry)>,
    /// A working copy of a small or new value. `None` for a large one, which is changed in place.
    own: Option<LargeCollection>,
    /// The entry's memory in bytes before the edits.
    memory: usize,
    /// The edits so far, encoded.
    edits: Vec<u8>,
    pub(super) is_changed: bool,
    /// The bytes of `edits` that add members again, which is logged only in the merging modes.
    readded_len: usize,
    /// Expired fields were removed.
    has_expired: bool,
    /// The length in bytes of the longest element that was added.
    longest: usize,
    /// A member that is not an integer was added to a set.
    is_mixed: bool,
    /// In multi-leader and leaderless modes: the increments among the edits.
    pub(super) added: Vec<Addition>,
}

impl<'t, 'a> Editor<'t, 'a> {
    pub(super) fn open(
        txn: &'t mut Txn<'a>,
        key: Key<'t>,
        kind: Kind,
    ) -> Result<Editor<'t, 'a>, WrongType> {
        txn.assert_may_change();
        let found = txn.find(&key);
        if found.is_some_and(|(_, entry)| entry.kind() != kind) {
            return Err(WrongType);
        }
        Ok(Editor::of_found(txn, key, kind, found))
    }

    fn of_found(
        txn: &'t mut Txn<'a>,
        key: Key<'t>,
        kind: Kind,
        found: Option<(Found, Entry)>,
    ) -> Editor<'t, 'a> {
        if txn.is_tentative() {
            txn.save(&key, found.map(|(_, entry)| entry));
        }
        let own = match found.map(|(_, entry)| entry.payload()) {
            None => Some(LargeCollection::empty(kind)),
            Some(Payload::Inline(row)) => Some(LargeCollection::of_row(kind, row)),
            Some(_) => None,
        };
        let edits = std::mem::take(&mut txn.writer.edits);
        let memory = if own.is_some() { 0 } else { found.map_or(0, |(_, entry)| entry.memory()) };
        Editor {
            txn,
            key,
            kind,
            found,
            own,
            memory,
            edits,
            is_changed: false,
            readded_len: 0,
            has_expired: false,
            longest: 0,
            is_mixed: false,
            added: Vec::new(),
        }
    }

    /// The time against which to check field deadlines, or 0 if no field counts as expired.
    fn now_ms(&self) -> u64 {
        match self.txn.mode {
            Mode::Serving => passed(self.value().soonest(), self.txn.writer.stored_expiry_ms()),
            Mode::Replaying | Mode::Merging => 0,
        }
    }

    /// Whether other replicas may write the value concurrently.
    pub(super) fn is_merged(&self) -> bool {
        self.txn.keyspace.is_merged()
    }

    pub(super) fn table(&self) -> TableView<'_> {
        let hasher = self.txn.keyspace.hasher();
        self.value()
            .as_table(hasher, self.now_ms())
            .expect("the editor of a hash or a set holds one")
    }

    pub(super) fn value(&self) -> &LargeCollection {
        match (&self.own, self.found.map(|(_, entry)| entry.payload())) {
            (Some(own), _) => own,
            (None, Some(Payload::Large(large))) => large,
            _ => unreachable!("a value not owned by the editor is in its entry"),
        }
    }

    /// Runs `change` on the value, and encodes `edit` if `change` reports a modification.
    #[inline]
    fn edit<T>(
        &mut self,
        edit: Edit<'_>,
        change: impl FnOnce(&mut LargeCollection, &crate::KeyHasher) -> (bool, T),
    ) -> T {
        self.change(change, |edits| edit.encode(edits))
    }

    /// Like [`Editor::edit`], but `note` encodes the edit.
    #[inline]
    pub(super) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut LargeCollection, &crate::KeyHasher) -> (bool, T),
        note: impl FnOnce(&mut Vec<u8>),
    ) -> T {
        let hasher = self.txn.keyspace.hasher();
        let value = match (&mut self.own, self.found) {
            (Some(own), _) => own,
            // SAFETY: without `own` the entry holds a large collection; the stripe is held, and
            // views of it borrow the editor, so none is alive.
            (None, Some((_, entry))) => unsafe { Arc::make_mut(entry.large_mut()) },
            (None, None) => unreachable!("a value without an entry is our own"),
        };
        let (is_changed, result) = mutation(|| change(value, hasher));
        if is_changed {
            self.is_changed = true;
            if self.txn.logs() {
                note(&mut self.edits);
            }
        }
        result
    }

    /// Applies one logged edit.
    pub(super) fn replay(&mut self, edit: Edit<'_>) {
        match edit {
            _ if self.kind == Kind::List && self.is_merged() => self.replay_placed(edit),
            _ if self.kind.registered().is_some() => self.replay_element(edit),
            Edit::Append(value) => self.insert(u64::MAX, value),
            Edit::Insert(index, value) => self.insert(index, value),
            Edit::Replace(index, value) => self.replace(index, value),
            Edit::RemoveRange(start, count) => self.remove_range(start, count),
            Edit::Add(name) => drop(self.put_field(Field { name, value: b"", deadline: None })),
            Edit::Set(name, value) => drop(self.put_field(Field { name, value, deadline: None })),
            Edit::SetUntil(name, value, at) => {
                self.put_field(Field { name, value, deadline: Some(at) });
            }
            Edit::Score(member, score) => drop(self.put_score(member, score)),
            Edit::Remove(name) => drop(self.remove(name)),
        }
    }

    pub(super) fn sorted(&self) -> SortedView<'_> {
        let hasher = self.txn.keyspace.hasher();
        self.value().as_sorted(hasher).expect("the editor of a sorted set holds one")
    }

    /// Inserts an element into a list. In multi-leader and leaderless modes, `value` includes its
    /// position; see [`Editor::insert_value`].
    pub(super) fn insert(&mut self, index: u64, value: &[u8]) {
        let edit = match index {
            // In an empty list, inserting at index 0 equals appending. It is logged as an insert,
            // to preserve the command's intent.
            index if index >= self.value().len().max(1) => Edit::Append(value),
            index => Edit::Insert(index, value),
        };
        self.edit(edit, |list, _| (true, list.insert(index, value)));
    }

    pub(super) fn replace(&mut self, index: u64, value: &[u8]) {
        self.edit(Edit::Replace(index, value), |list, _| (true, list.replace(index, value)));
    }

    pub(super) fn remove_range(&mut self, start: u64, count: u64) {
        let positions = if self.is_merged() { self.removal(start, count) } else { Vec::new() };
        let change = |list: &mut LargeCollection, _: &_| {
            let before = list.len();
            let gone = list.remove_range(start, count);
            (list.len() < before, gone)
        };
        let gone = self.change(change, |edits| match positions.is_empty() {
            true => Edit::RemoveRange(start, count).encode(edits),
            false => edits.extend_from_slice(&positions),
        });
        if let Some(gone) = gone.filter(|gone| gone.memory() >= LazyFreeQueue::MEMORY_MIN) {
            self.txn.keyspace.defer_free(Arc::new(gone));
        }
    }

    /// Whether adding a member again counts as a write, so that the member survives a concurrent
    /// remote removal. The result of a merge goes to no other replica, and needs no such write.
    fn logs_readds(&self) -> bool {
        self.is_merged() && !matches!(self.txn.mode, Mode::Merging)
    }

    pub(super) fn put_field(&mut self, field: Field<'_>) -> bool {
        let Field { name, value, deadline } = field;
        self.longest = self.longest.max(name.len()).max(value.len());
        let edit = match (self.kind, deadline) {
            (Kind::Set, _) => Edit::Add(name),
            (_, None) => Edit::Set(name, value),
            (_, Some(deadline)) => Edit::SetUntil(name, value, deadline),
        };
        if deadline.is_some() {
            // Redis uses its hash table encoding for a hash with field deadlines, however small.
            self.longest = usize::MAX;
        }
        let has_ended = self.now_ms() > 0 && self.table().get(name).is_none();
        let is_set = self.kind == Kind::Set;
        if is_set {
            self.is_mixed = self.is_mixed || parse_integer(name).is_none();
        }
        let (logs_readds, start) = (self.logs_readds(), self.edits.len());
        let is_new = self.edit(edit, |table, hasher| {
            let is_new = table.put_field(hasher, field);
            (is_new || !is_set || logs_readds, is_new || has_ended)
        });
        if is_set && !is_new {
            self.readded_len += self.edits.len() - start;
        }
        is_new
    }

    pub(super) fn put_score(&mut self, member: &[u8], score: Score) -> Placed {
        self.longest = self.longest.max(member.len());
        let (logs_readds, start) = (self.logs_readds(), self.edits.len());
        let placed = self.edit(Edit::Score(member, score), |sorted, hasher| {
            let placed = sorted.put_score(hasher, score, member);
            (placed != Placed::Unchanged || logs_readds, placed)
        });
        if placed == Placed::Unchanged {
            self.readded_len += self.edits.len() - start;
        }
        placed
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let has_ended = self.now_ms() > 0 && self.table().get(name).is_none();
        self.edit(Edit::Remove(name), |value, hasher| {
            let was_there = value.remove_member(hasher, name);
            (was_there, was_there && !has_ended)
        })
    }

    /// See [`super::HashEditor::check_room`].
    pub(super) fn check_room<'n>(
        &self,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<(), RecordTooLong> {
        // No field is larger than the whole hash, so look fields up only if that bound does not
        // fit.
        let longest = std::iter::repeat_n(self.value().memory(), names.len());
        if self.txn.check_room(longest).is_ok() {
            return Ok(());
        }
        let len = |name: &[u8]| Some(name.len() + self.table().get(name)?.value.len());
        self.txn.check_room(names.filter_map(len))
    }

    /// Removes up to [`EXPIRED_PER_STEP`] expired fields of a hash, and returns their number.
    pub(super) fn expire_fields(&mut self) -> usize {
        let expired = self.value().expired(self.txn.writer.stored_expiry_ms(), EXPIRED_PER_STEP);
        if let Some((_, entry)) = self.found.filter(|_| !expired.is_empty()) {
            self.txn.note_expiry_deadline(&self.key, entry);
        }
        for name in &expired {
            self.remove(name);
        }
        self.has_expired = !expired.is_empty();
        self.txn.tally.expired_fields.add(expired.len() as i64);
        expired.len()
    }

    /// Marks for OBJECT ENCODING.
    fn marks(&self) -> Marks {
        let encodings = self.txn.keyspace.encodings();
        let before = self.found.map_or(Marks::NONE, |(_, entry)| entry.marks());
        let marks = before.with(Marks::when(self.is_mixed, Marks::MIXED));
        let limits = match self.kind {
            Kind::String | Kind::List | Kind::Other(_) => return marks,
            Kind::Hash => encodings.hash(),
            Kind::SortedSet => encodings.sorted_set(),
            Kind::Set if marks.has(Marks::MIXED) => encodings.set(),
            Kind::Set => {
                let has_grown = self.value().len() > encodings.intset_len_max();
                return marks.with(Marks::when(has_grown, Marks::RAW));
            }
        };
        let has_grown =
            self.longest > limits.element_len_max || self.value().len() > limits.len_max;
        marks.with(Marks::when(has_grown, Marks::RAW))
    }

    /// Logs the edits and stores the value in its entry.
    fn finish(&mut self) {
        let key = self.key;
        if !self.is_changed {
            return;
        }
        if self.value().is_empty() {
            if let Some((found, entry)) = self.found {
                let removal = if self.has_expired {
                    Removal::Expiry
                } else if self.txn.empties_in_part(&key, entry) {
                    Removal::Partial
                } else {
                    Removal::Emptied
                };
                if removal != Removal::Emptied {
                    // Log the removals too: they say why the key is deleted, or which elements are.
                    self.log_edits();
                }
                self.recount();
                self.txn.delete_as(&key, found, Cause::Command, removal);
            }
            return;
        }
        let marks = self.marks();
        let stamp = self.log_edits();
        let Some(own) = self.own.take() else {
            self.recount();
            if let Some((found, entry)) = self.found {
                if !entry.set_soonest(self.value().soonest()) {
                    return self.put_back(found, entry, marks, stamp);
                }
                entry.set_version(stamp.lsn.0);
                entry.set_access(self.txn.used(entry));
                entry.mark(marks);
            }
            return;
        };
        let deadline = self.found.and_then(|(_, entry)| entry.deadline());
        let soonest = own.soonest();
        let shared;
        let payload = match own.as_row() {
            Some(row) => Payload::Inline(row),
            None => {
                shared = Arc::new(own);
                Payload::Large(&shared)
            }
        };
        let value = NewValue { kind: self.kind, marks, payload, soonest, item: None };
        self.txn.store(&key, self.found, value, deadline, stamp);
    }

    fn log_edits(&mut self) -> Stamp {
        let key = self.key.bytes();
        let stamp = self.txn.begin(key.len() + self.edits.len() + 16);
        if self.readded_len > 0 && self.readded_len == self.edits.len() {
            self.txn.log_unchanged(key);
        }
        let (table, creates) = (self.txn.table, self.found.is_none());
        let edits = Edits::from_trusted(self.kind, &self.edits);
        let kept_deadline = self.found.and_then(|(_, entry)| entry.deadline());
        let reach = Reach { added: &self.added, kept_deadline, ..Reach::default() };
        self.txn.encode_as(&Effect::Edit { table, key, edits, creates }, reach);
        stamp
    }

    /// Moves a large value to a new entry, to add or remove the space for its earliest field
    /// deadline.
    fn put_back(&mut self, found: Found, entry: Entry, marks: Marks, stamp: Stamp) {
        let Payload::Large(large) = entry.payload() else {
            unreachable!("a value that is not our own is large")
        };
        let (shared, soonest) = (Arc::clone(large), large.soonest());
        let value = NewValue {
            kind: self.kind,
            marks,
            payload: Payload::Large(&shared),
            soonest,
            item: None,
        };
        self.txn.store(&self.key, Some((found, entry)), value, entry.deadline(), stamp);
    }

    /// Updates the memory counters for an entry that was changed in place.
    fn recount(&mut self) {
        if let (None, Some((_, entry))) = (&self.own, self.found) {
            let now = entry.memory();
            self.txn.count(&self.key, Footprint::of_bytes(now as i64 - self.memory as i64));
            self.memory = now;
        }
    }
}

impl Drop for Editor<'_, '_> {
    /// Logs the edits so far, even if a command handler panicked between two of them.
    fn drop(&mut self) {
        mutation(|| self.finish());
        self.edits.clear();
        self.edits.shrink_to(EDITS_KEPT_MAX);
        self.txn.writer.edits = std::mem::take(&mut self.edits);
    }
}

/// The capacity in bytes of the edit buffer that a worker retains for the next editor.
const EDITS_KEPT_MAX: usize = 64 << 10;

/// The most expired fields that are removed from a hash while its stripe is locked once.
pub(crate) const EXPIRED_PER_STEP: usize = 50;

/// Returns `now_ms` if the earliest deadline has passed by then, and otherwise 0.
pub(super) fn passed(soonest: Option<u64>, now_ms: u64) -> u64 {
    if soonest.is_some_and(|soonest| soonest <= now_ms) { now_ms } else { 0 }
}

impl<'a> Txn<'a> {
    /// Applies edits from another log to a collection, which may also have local changes. Returns
    /// false, and changes nothing, if the key holds another type.
    pub fn edit_as(&mut self, key: &Key<'_>, edits: Edits<'_>) -> bool {
        match Editor::open(self, *key, edits.kind()) {
            Ok(editor) => editor.replay_all(edits),
            Err(WrongType) => return false,
        }
        true
    }

    /// Replays a record's edits on the entry `found`, or on an empty collection if there is none.
    pub(super) fn replay_edits(
        &mut self,
        key: &Key<'_>,
        found: Option<(Found, Entry)>,
        edits: Edits<'_>,
    ) {
        let kind = edits.kind();
        if found.is_some_and(|(_, entry)| entry.kind() != kind) {
            return;
        }
        Editor::of_found(self, *key, kind, found).replay_all(edits);
    }
}
