//! Mutators: each changes a value and encodes its effect, and cannot fail.

use std::mem::DropGuard;
use std::sync::Arc;

use trefoil_clock::Shards;

use crate::arrivals;
use crate::collection::Content;
use crate::crdt::string_edit::StringEdit;
use crate::entry::{self, Entry, Payload, SHARED_LEN_MIN, Value};
use crate::index::Found;
use crate::item::Item;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::keyspace::release::{INDEX_BYTES, footprint, free};
use crate::kind::{Kind, Marks};
use crate::record::{Cause, Effect, Note, Stamp};
use crate::stripe::{StripeState, place_of};
use crate::tally::Footprint;

use super::merged::{Addition, LocalPatch, Reach, Removal};
use super::{Kept, Mode, Txn};

/// How a write changes a key's deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deadline {
    /// The key does not expire.
    None,
    /// The key keeps its current deadline, if any.
    Keep,
    /// The key expires at this time, in Unix milliseconds.
    At(u64),
}

impl Deadline {
    /// The key's deadline after the write, given its current entry.
    #[inline(always)]
    pub(super) fn resolve(self, found: Option<(Found, Entry)>) -> Option<u64> {
        match (self, found) {
            (Deadline::None, _) | (Deadline::Keep, None) => None,
            (Deadline::At(ms), _) => Some(ms),
            (Deadline::Keep, Some((_, entry))) => entry.deadline(),
        }
    }
}

/// A value to be stored.
#[derive(Clone, Copy)]
pub struct NewString<'v> {
    /// The bytes. They must either be shared or lie outside the store's memory.
    pub value: Value<'v>,
    /// Whether OBJECT ENCODING reports `raw` regardless of the length.
    pub raw: bool,
}

impl<'v> From<&'v [u8]> for NewString<'v> {
    fn from(bytes: &'v [u8]) -> NewString<'v> {
        NewString { value: Value::Inline(bytes), raw: false }
    }
}

/// A value of any type that is about to be stored in an entry.
#[derive(Clone, Copy)]
pub(super) struct NewValue<'v> {
    pub(super) kind: Kind,
    pub(super) marks: Marks,
    pub(super) payload: Payload<'v>,
    /// See [`Entry::soonest`].
    pub(super) soonest: Option<u64>,
    pub(super) item: Option<Item>,
}

impl<'v> From<NewString<'v>> for NewValue<'v> {
    #[inline(always)]
    fn from(new: NewString<'v>) -> NewValue<'v> {
        let marks = Marks::when(new.raw, Marks::RAW);
        NewValue { kind: Kind::String, marks, payload: new.value.into(), soonest: None, item: None }
    }
}

/// Aborts the process if `change` panics. The value and the log may then differ, and recovery
/// restores a consistent state from the log.
#[inline(always)]
pub(super) fn mutation<T>(change: impl FnOnce() -> T) -> T {
    let guard = DropGuard::new((), |()| std::process::abort());
    let result = change();
    DropGuard::dismiss(guard);
    result
}

impl<'a> Txn<'a> {
    /// Panics on a follower, which must reject writes before a command handler runs.
    #[inline(always)]
    pub(super) fn assert_may_change(&self) {
        assert!(self.writer.following_ms.is_none(), "a follower changes nothing by itself");
    }

    /// Returns the stamp of this transaction's record. The first call assigns it and opens the
    /// record.
    #[inline]
    pub(super) fn begin(&mut self, size_hint: usize) -> Stamp {
        if let Some(stamp) = self.stamp {
            if self.logs() {
                self.writer.log.reserve(size_hint);
            }
            return stamp;
        }
        if self.is_tentative() {
            return self.begin_tentative(size_hint);
        }
        let (Some(crdt), Mode::Serving) = (self.keyspace.crdt(), &self.mode) else {
            let stamp = self.keyspace.sequencer().next(self.writer.now_ms);
            self.open_record(stamp, size_hint);
            return stamp;
        };
        self.spans = self.may_span(crdt);
        self.provisional = Shards::NONE;
        if !crdt.provisional.led().is_empty() {
            self.choose_terms(crdt);
        }
        let stamp = crdt.number(self.keyspace.sequencer(), self.spans, self.writer.now_ms);
        self.origin = Some(crdt.own.origin());
        self.open_record(stamp, size_hint);
        // A record lists its shards if its first effect may have no key.
        let is_provisional = !self.provisional.is_empty();
        let may_lack_key = is_provisional || (self.exclusive && !self.is_common);
        if self.spans.len() > 1 || (may_lack_key && crdt.is_divided()) {
            Note::Spans { shards: self.spans }.encode(self.writer.log.effects());
        }
        if is_provisional {
            self.log_terms(crdt);
        }
        stamp
    }

    /// Opens the transaction's record with this stamp.
    pub(super) fn open_record(&mut self, stamp: Stamp, size_hint: usize) {
        self.writer.log.begin(stamp, size_hint);
        self.tally.records.add(1);
        self.stamp = Some(stamp);
    }

    #[inline]
    pub(super) fn encode(&mut self, effect: &Effect<'_>) {
        self.encode_as(effect, Reach::default());
    }

    #[inline]
    pub(super) fn encode_as(&mut self, effect: &Effect<'_>, reach: Reach<'_>) {
        if self.logs() {
            if let Some(crdt) =
                self.keyspace.crdt().filter(|it| it.strings.is_used(self.writer.now_ms))
            {
                self.keep_replaced_strings(crdt, effect);
            }
            match self.keyspace.crdt() {
                Some(_) if self.is_logged => {}
                Some(crdt) if !self.is_tentative() => self.log_crdt_effect(crdt, effect, reach),
                _ => {
                    if self.is_tentative() {
                        self.on_tentative_effect(effect, reach);
                    } else if let Some(staged) = &mut self.writer.staged {
                        staged.push(effect, reach);
                    }
                    effect.encode(self.writer.log.effects());
                }
            }
            self.keyspace.observer().on_effect(effect, self.writer.author);
            if arrivals::may_unblock(effect) && self.keyspace.is_awaited() {
                arrivals::note(&mut self.writer.arrivals, effect);
            }
        }
    }

    /// Stores a string, replacing any value. Returns whether the key existed.
    #[inline]
    pub fn put(&mut self, key: &Key<'_>, new: NewString<'_>, deadline: Deadline) -> bool {
        self.put_with_item(key, new, None, deadline)
    }

    /// Like [`Txn::put`], but restores memcached attributes, including their CAS value.
    #[inline]
    pub fn put_with_item(
        &mut self,
        key: &Key<'_>,
        new: NewString<'_>,
        item: Option<Item>,
        deadline: Deadline,
    ) -> bool {
        self.put_adding(key, new, |_| item, deadline, &[])
    }

    /// Like [`Txn::put`], for a value that results from the increments in `added`. `item` computes
    /// the memcached attributes from the previous entry.
    #[inline]
    pub(super) fn put_adding(
        &mut self,
        key: &Key<'_>,
        new: NewString<'_>,
        item: impl FnOnce(Option<Entry>) -> Option<Item>,
        deadline: Deadline,
        added: &[Addition],
    ) -> bool {
        self.assert_may_change();
        mutation(|| {
            let found = self.find(key);
            let is_narrow = deadline == Deadline::Keep
                && found.is_some_and(|(_, old)| self.stays_plain_string(old, new.value.bytes()));
            let deadline = deadline.resolve(found);
            let bytes = new.value.bytes();
            // A sketch merges by register, which leaves no place for attributes.
            let old = found.map(|(_, old)| old);
            let mut item = item(old).filter(|_| !self.merges_as_sketch(bytes));
            let mut replaces_string = false;
            if self.writer.is_ordered && !self.merges_as_sketch(bytes) {
                item = item.or_else(|| self.lock_item(old, bytes));
                replaces_string = !is_narrow
                    && old.is_some_and(|old| {
                        let drops_deadline = deadline.is_none() && old.deadline().is_some();
                        self.stays_plain_string(old, bytes) && !drops_deadline
                    });
            }
            let stamp = self.begin(key.bytes().len() + bytes.len() + 24);
            let (table, raw, creates) = (self.table, new.raw, found.is_none());
            let (key_bytes, value) = (key.bytes(), bytes);
            let effect =
                Effect::PutString { table, key: key_bytes, value, deadline, raw, creates, item };
            let kept_deadline = deadline.filter(|_| is_narrow);
            let reach =
                Reach { is_narrow, replaces_string, added, kept_deadline, ..Reach::default() };
            self.encode_as(&effect, reach);
            self.store(key, found, NewValue { item, ..new.into() }, deadline, stamp);
            found.is_some()
        })
    }

    /// Replaces a key's value with a collection of these elements. There must be at least one.
    pub fn put_elements(
        &mut self,
        key: &Key<'_>,
        content: Content<'_>,
        marks: Marks,
        deadline: Deadline,
    ) {
        let kept = Kept::of_content(self.keyspace.hasher(), content);
        self.put_collection(key, &kept, marks, deadline);
    }

    /// Appends to a string. The caller must have checked that the key holds one.
    pub fn append(&mut self, key: &Key<'_>, suffix: &[u8]) {
        self.edit_string(key, &StringEdit { offset: None, bytes: suffix.into(), item: None });
    }

    pub(super) fn edit_string(&mut self, key: &Key<'_>, edit: &StringEdit<'_>) {
        self.assert_may_change();
        mutation(|| match self.keyspace.crdt() {
            Some(crdt) => self.edit_merged_string(crdt, key, edit),
            None => self.log_string_edit(key, edit, None),
        });
    }

    /// Logs an edit as the bytes that it changes, and applies it.
    pub(super) fn log_string_edit(
        &mut self,
        key: &Key<'_>,
        edit: &StringEdit<'_>,
        patch: Option<&LocalPatch>,
    ) {
        let Some(found) = self.find(key) else { return };
        let stamp = self.begin(key.bytes().len() + edit.bytes.len() + 40);
        let reach = Reach { kept_deadline: found.1.deadline(), patch, ..Reach::default() };
        self.encode_as(&edit.effect(self.table, key.bytes()), reach);
        self.apply_string_edit(key, found, stamp, edit);
    }

    pub(super) fn apply_string_edit(
        &mut self,
        key: &Key<'_>,
        found: (Found, Entry),
        stamp: Stamp,
        edit: &StringEdit<'_>,
    ) {
        self.edit(key, found, stamp, |value| edit.apply(value));
        if let Some(found) = edit.item.and_then(|_| self.look_up(key)) {
            self.change_header(key, found, found.1.deadline(), edit.item, stamp);
        }
    }

    /// Deletes a key. Returns whether it existed.
    #[inline]
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        self.assert_may_change();
        let Some((found, entry)) = self.look_up(key) else {
            self.saw_absence(key);
            return false;
        };
        // The client wants the key gone even if it has expired, so no renewal may reverse this.
        let has_expired = self.has_expired(entry);
        self.delete_found(key, found, if has_expired { Cause::Expired } else { Cause::Command });
        !has_expired
    }

    /// Deletes a list because a command removes all of its elements.
    pub fn delete_emptied(&mut self, key: &Key<'_>) {
        self.assert_may_change();
        let Some((found, entry)) = self.find(key) else { return };
        if self.empties_in_part(key, entry)
            && let Ok(mut editor) = super::edit::Editor::open(self, *key, crate::Kind::List)
        {
            return editor.remove_range(0, editor.value().len());
        }
        self.delete_as(key, found, Cause::Command, Removal::Emptied);
    }

    /// Deletes a key because it was given a deadline in the past. Returns whether it existed.
    pub fn expire(&mut self, key: &Key<'_>) -> bool {
        self.assert_may_change();
        let found = self.find(key);
        if let Some((found, _)) = found {
            self.delete_found(key, found, Cause::Expired);
        }
        found.is_some()
    }

    /// Deletes a key to free memory. Returns whether it existed.
    pub fn evict(&mut self, key: &Key<'_>) -> bool {
        self.assert_may_change();
        let found = self.find(key);
        if let Some((found, _)) = found {
            self.delete_found(key, found, Cause::Evicted);
        }
        found.is_some()
    }

    /// Sets or removes a key's deadline. Returns whether the key exists.
    pub fn set_deadline(&mut self, key: &Key<'_>, deadline: Option<u64>) -> bool {
        self.assert_may_change();
        let Some(found) = self.find(key) else { return false };
        mutation(|| {
            let stamp = self.begin(key.bytes().len() + 16);
            self.encode(&Effect::SetDeadline { table: self.table, key: key.bytes(), deadline });
            self.change_deadline(key, found, deadline, stamp);
        });
        true
    }

    pub(super) fn delete_found(&mut self, key: &Key<'_>, found: Found, cause: Cause) {
        self.delete_as(key, found, cause, Removal::Explicit);
    }

    pub(super) fn delete_as(
        &mut self,
        key: &Key<'_>,
        found: Found,
        cause: Cause,
        removal: Removal,
    ) {
        if removal == Removal::Expiry {
            self.note_expiry_deadline(key, Entry::from_pointer(found.entry));
        }
        let reach = Reach { removal, ..Reach::default() };
        mutation(|| {
            let stamp = self.begin(key.bytes().len() + 16);
            self.encode_as(&Effect::Delete { table: self.table, key: key.bytes(), cause }, reach);
            self.report_removal(key, found);
            self.remove(key, found);
            let state = self.held(key.stripe() as u16).state_mut();
            state.last_delete = stamp.lsn.0;
        });
        match cause {
            Cause::Command => {}
            Cause::Expired => self.tally.expired.add(1),
            Cause::Evicted => self.tally.evicted.add(1),
        }
    }

    pub(super) fn remove(&mut self, key: &Key<'_>, found: Found) {
        let keyspace = self.keyspace;
        let state = self.held(key.stripe() as u16).state_mut();
        let entry = Entry::from_pointer(found.entry);
        if entry.is_timed() {
            forget_deadline(state, keyspace, key, entry);
        }
        state.index.remove(key.place(), found, place_of(keyspace.hasher()));
        self.count(key, footprint(entry).negated());
        self.wake_readers(key, entry);
        // SAFETY: the entry is in neither index, so this is its last handle; the stripe is locked.
        unsafe { free(keyspace, entry) };
    }

    /// Stores a value in place of the entry `found`, or adds the key if there is none.
    #[inline]
    pub(super) fn store(
        &mut self,
        key: &Key<'_>,
        found: Option<(Found, Entry)>,
        value: NewValue<'_>,
        deadline: Option<u64>,
        stamp: Stamp,
    ) {
        let access = match found {
            Some((_, entry)) if self.keyspace.access_mode().is_lfu() => self.used(entry),
            _ => self.keyspace.access_mode().fresh(self.writer.now_ms),
        };
        let NewValue { kind, marks, payload, soonest, item } = value;
        let promoted;
        let payload = match payload {
            Payload::Inline(bytes) if bytes.len() >= SHARED_LEN_MIN => {
                promoted = Arc::new(bytes.to_vec());
                Payload::Shared(&promoted)
            }
            other => other,
        };
        let version = stamp.lsn.0;
        let content = entry::Content {
            version,
            access,
            deadline,
            soonest,
            marks,
            kind,
            key: key.bytes(),
            payload,
            item,
        };
        match found {
            Some((found, entry)) => self.overwrite(key, found, entry, &content),
            None => self.add(key, &content),
        }
    }

    #[inline]
    pub(super) fn add(&mut self, key: &Key<'_>, content: &entry::Content<'_>) {
        self.link(key, Entry::new(content));
    }

    /// Puts an entry that the caller owns into its stripe's indexes and counters.
    #[inline(always)]
    pub(super) fn link(&mut self, key: &Key<'_>, entry: Entry) {
        let keyspace = self.keyspace;
        let state = self.held(key.stripe() as u16).state_mut();
        let place_of = place_of(keyspace.hasher());
        state.index.insert(key.place(), key.tag(), entry.pointer(), &place_of);
        if entry.is_timed() {
            state.deadlines.insert(key.place(), key.tag(), entry.pointer(), &place_of);
        }
        self.count(key, footprint(entry));
    }

    /// Adds a change in an entry's footprint to the stripe's and the worker's counters.
    #[inline(always)]
    pub(super) fn count(&mut self, key: &Key<'_>, change: Footprint) {
        let tally = self.tally;
        self.held(key.stripe() as u16).count(tally, change);
    }

    #[inline]
    pub(super) fn overwrite(
        &mut self,
        key: &Key<'_>,
        found: Found,
        entry: Entry,
        content: &entry::Content<'_>,
    ) {
        let was_timed = entry.is_timed();
        if entry.deadline().is_some() != content.deadline.is_some() {
            let deadlines = if content.deadline.is_some() { 1 } else { -1 };
            self.count(key, Footprint { deadlines, ..Footprint::default() });
        }
        if was_timed == content.is_timed() && entry.rewrite(content) {
            return;
        }
        let keyspace = self.keyspace;
        let replacement = Entry::new(content);
        let change = replacement.memory() as i64 - entry.memory() as i64;
        let state = self.held(key.stripe() as u16).state_mut();
        match (was_timed, content.is_timed()) {
            (false, false) => {}
            (true, true) => {
                let found = deadline_of(state, key, entry);
                state.deadlines.replace(found, replacement.pointer());
            }
            (true, false) => forget_deadline(state, keyspace, key, entry),
            (false, true) => {
                let place_of = place_of(keyspace.hasher());
                state.deadlines.insert(key.place(), key.tag(), replacement.pointer(), place_of);
            }
        }
        state.index.replace(found, replacement.pointer());
        self.wake_readers(key, entry);
        // SAFETY: both indexes have dropped the entry, so this is its last handle; the stripe is
        // locked.
        unsafe { free(keyspace, entry) };
        let timed = i64::from(content.is_timed()) - i64::from(was_timed);
        self.count(key, Footprint { timed, ..Footprint::of_bytes(change + timed * INDEX_BYTES) });
    }

    /// Sets or removes the deadline of an existing entry.
    pub(super) fn change_deadline(
        &mut self,
        key: &Key<'_>,
        found: (Found, Entry),
        deadline: Option<u64>,
        stamp: Stamp,
    ) {
        self.change_header(key, found, deadline, found.1.item(), stamp);
    }

    /// Gives an existing entry this deadline and these memcached attributes.
    fn change_header(
        &mut self,
        key: &Key<'_>,
        (found, entry): (Found, Entry),
        deadline: Option<u64>,
        item: Option<Item>,
        stamp: Stamp,
    ) {
        let copied;
        let payload = match entry.payload() {
            Payload::Inline(bytes) => {
                copied = bytes.to_vec();
                Payload::Inline(&copied)
            }
            shared => shared,
        };
        let soonest = entry.soonest();
        let value = NewValue { kind: entry.kind(), marks: entry.marks(), payload, soonest, item };
        self.store(key, Some((found, entry)), value, deadline, stamp);
    }

    /// Changes the bytes of a string, in place if it is large and has no other owner.
    pub(super) fn edit(
        &mut self,
        key: &Key<'_>,
        (found, entry): (Found, Entry),
        stamp: Stamp,
        change: impl FnOnce(&mut Vec<u8>),
    ) {
        let (deadline, before) = (entry.deadline(), entry.memory() as i64);
        if matches!(entry.value(), Value::Shared(_)) {
            // SAFETY: the stripe is locked and no other reference into the entry lives; other
            // owners of the value are seen by `make_mut`, which then copies.
            let shared = unsafe { entry.shared_mut() };
            change(Arc::make_mut(shared));
            entry.set_version(stamp.lsn.0);
            entry.set_access(self.used(entry));
            entry.mark(Marks::RAW);
            entry.mark_edited();
            self.count(key, Footprint::of_bytes(entry.memory() as i64 - before));
            return;
        }
        let mut value = entry.value().bytes().to_vec();
        change(&mut value);
        let new = NewString { value: Value::Inline(&value), raw: true };
        let new = NewValue { item: edited_item(Some(entry)), ..new.into() };
        self.store(key, Some((found, entry)), new, deadline, stamp);
    }
}

/// The memcached attributes that a string keeps when a Redis command changes its value.
#[inline]
pub(super) fn edited_item(old: Option<Entry>) -> Option<Item> {
    old?.item().map(Item::edited)
}

/// The position of an entry in the index of deadlines.
fn deadline_of(state: &StripeState, key: &Key<'_>, entry: Entry) -> Found {
    state
        .deadlines
        .find(key.place(), key.tag(), |pointer| pointer == entry.pointer())
        .expect("an entry with a deadline is in the index of deadlines")
}

pub(super) fn forget_deadline(
    state: &mut StripeState,
    keyspace: &Keyspace,
    key: &Key<'_>,
    entry: Entry,
) {
    let found = deadline_of(state, key, entry);
    state.deadlines.remove(key.place(), found, place_of(keyspace.hasher()));
}
