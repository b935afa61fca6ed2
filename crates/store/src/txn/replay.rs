//! Replays logged effects and loads snapshot entries, preserving their original versions.
//!
//! Nothing is logged here, and keys expire only when the log says so. A change is skipped if the
//! entry's version is the same or newer; see [`crate::apply`].

use trefoil_clock::{Hlc, Lsn};

use crate::collection::{Content, LargeCollection, SharedCollection};
use crate::crdt::string_edit::StringEdit;
use crate::entry::{Entry, Payload, Value};
use crate::index::Found;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::kind::Marks;
use crate::record::{DecodeError, Effect, Stamp};
use crate::tally::Footprint;

use super::mutate::{NewValue, mutation};
use super::{Mode, NewString, StripeId, Txn, Writer};

/// Whether an earlier effect of the same record has changed a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Touch {
    /// It has not. An entry with the record's version already reflects the whole record.
    First,
    /// It has. The entry got its version from that effect, so later effects must still be applied.
    Again,
}

impl<'a> Txn<'a> {
    /// Opens a transaction that replays the record with this stamp, locking stripes on demand.
    pub(crate) fn replaying(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        stamp: Stamp,
    ) -> Txn<'a> {
        let mut txn = Txn::new(keyspace, writer, 0);
        txn.exclusive = true;
        txn.mode = Mode::Replaying;
        txn.stamp = Some(stamp);
        txn
    }

    /// Like [`Txn::replaying`], for a record that changes one stripe.
    #[inline]
    pub(crate) fn replaying_single(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        stamp: Stamp,
        stripe: StripeId,
    ) -> Txn<'a> {
        let mut txn = Txn::replaying(keyspace, writer, stamp);
        txn.exclusive = false;
        txn.table = stripe.table;
        txn.first = Some(keyspace.hold(stripe.table, stripe.stripe));
        txn
    }

    /// Like [`Txn::replaying`], for a record that changes `stripes`, which must be sorted and
    /// distinct.
    pub(crate) fn replaying_several(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        stamp: Stamp,
        stripes: &[StripeId],
    ) -> Txn<'a> {
        debug_assert!(stripes.is_sorted_by(|a, b| a < b));
        let mut txn = Txn::replaying(keyspace, writer, stamp);
        txn.exclusive = false;
        txn.rest = stripes.iter().map(|id| keyspace.hold(id.table, id.stripe)).collect();
        txn
    }

    /// Applies an effect to a key of the selected table. Returns false, and changes nothing, if the
    /// key already reflects it.
    #[inline]
    pub(crate) fn replay(&mut self, key: &Key<'_>, effect: &Effect<'_>, touch: Touch) -> bool {
        let stamp = self.stamp.expect("a replayed record has a stamp");
        let found = self.find(key);
        if touch == Touch::First && found.is_some_and(|(_, entry)| entry.version() >= stamp.lsn.0) {
            return false;
        }
        self.keyspace.observer().on_effect(effect, 0);
        mutation(|| match (*effect, found) {
            (Effect::PutString { value, deadline, raw, item, .. }, found) => {
                let new = NewString { value: Value::Inline(value), raw };
                self.store(key, found, NewValue { item, ..new.into() }, deadline, stamp);
            }
            (Effect::PutCollection { content, deadline, marks, .. }, found) => {
                self.store_collection(key, found, content, deadline, marks, stamp);
            }
            (Effect::Edit { edits, .. }, Some(found)) => {
                self.replay_edits(key, Some(found), edits);
            }
            (Effect::Edit { edits, creates: true, .. }, None) => {
                self.replay_edits(key, None, edits);
            }
            (Effect::Delete { cause, .. }, Some((found, _))) => {
                self.delete_found(key, found, cause);
            }
            (Effect::SetDeadline { deadline, .. }, Some(found)) => {
                self.change_deadline(key, found, deadline, stamp);
            }
            (Effect::Append { .. } | Effect::SetRange { .. }, Some(found)) => {
                let edit = StringEdit::of(effect).expect("these effects are edits");
                self.apply_string_edit(key, found, stamp, &edit);
            }
            (Effect::RaiseRegisters { updates, encoding, .. }, Some(found)) => {
                self.replay_updates(key, found, updates, encoding, stamp);
            }
            (Effect::Extend { content, .. }, Some(found)) => {
                self.extend(key, found, content);
                self.find(key).inspect(|(_, entry)| entry.set_version(stamp.lsn.0));
            }
            // A missing key is not an error: a later record deletes or creates it.
            (_, None) => {}
            (Effect::Note(_), _) => {}
            (Effect::Flush { .. } | Effect::Swap { .. }, _) => {
                unreachable!("this effect does not apply to a single key")
            }
        });
        true
    }

    fn store_collection(
        &mut self,
        key: &Key<'_>,
        found: Option<(Found, Entry)>,
        content: Content<'_>,
        deadline: Option<u64>,
        marks: Marks,
        stamp: Stamp,
    ) {
        let (kind, elements) = (content.kind(), content.elements());
        let shared;
        let payload = if content.fits_entry() {
            Payload::Inline(elements)
        } else {
            let mut large = LargeCollection::empty(kind);
            large.extend(self.keyspace.hasher(), content);
            shared = SharedCollection::new(large);
            Payload::Large(&shared)
        };
        let value = NewValue { kind, marks, payload, soonest: content.soonest(), item: None };
        self.store(key, found, value, deadline, stamp);
    }

    /// Loads an entry from a snapshot piece, unless the key has the same or a newer version. `put`
    /// is an effect with a whole value, or with a further part of a collection.
    ///
    /// # Errors
    /// `put` is any other effect.
    pub(crate) fn restore(&mut self, put: &Effect<'_>, version: u64) -> Result<(), DecodeError> {
        assert!(matches!(self.mode, Mode::Replaying), "only a snapshot is restored");
        let Some((table, bytes)) = put.key() else { return Err(DecodeError::NotAPut) };
        self.select_table(table);
        let key = self.keyspace.key(bytes);
        if self.first.as_ref().is_some_and(|held| usize::from(held.number) != key.stripe()) {
            self.release_exclusive_locks();
        }
        let found = self.find(&key);
        let known = found.map(|(_, entry)| entry.version());
        let stamp = Stamp { lsn: Lsn(version), hlc: Hlc(0) };
        match *put {
            Effect::Extend { content, .. } => {
                if let Some(found) = found.filter(|_| known == Some(version)) {
                    self.extend(&key, found, content);
                }
            }
            _ if known.is_some_and(|known| known >= version) => {}
            Effect::PutString { value, deadline, raw, item, .. } => {
                let new = NewString { value: Value::Inline(value), raw };
                self.store(&key, found, NewValue { item, ..new.into() }, deadline, stamp);
            }
            Effect::PutCollection { content, deadline, marks, .. } => {
                self.store_collection(&key, found, content, deadline, marks, stamp);
            }
            _ => return Err(DecodeError::NotAPut),
        }
        Ok(())
    }

    /// Adds a further part of a collection to the parts that are already loaded.
    fn extend(&mut self, key: &Key<'_>, (found, entry): (Found, Entry), content: Content<'_>) {
        let hasher = self.keyspace.hasher();
        match entry.payload() {
            Payload::Large(large) if is_sooner(content.soonest(), entry.soonest()) => {
                // The entry has no space for a field deadline, or stores a later one.
                let (kind, marks) = (entry.kind(), entry.marks());
                let payload = Payload::Large(&SharedCollection::clone(large));
                let value =
                    NewValue { kind, marks, payload, soonest: content.soonest(), item: None };
                let stamp = Stamp { lsn: Lsn(entry.version()), hlc: Hlc(0) };
                self.store(key, Some((found, entry)), value, entry.deadline(), stamp);
                if let Some(found) = self.find(key) {
                    self.extend(key, found, content);
                }
            }
            Payload::Large(_) => {
                let before = entry.memory() as i64;
                // SAFETY: the stripe is held, and no view of the entry is alive.
                let large = unsafe { entry.large_mut() };
                SharedCollection::make_mut(large).extend(hasher, content);
                self.count(key, Footprint::of_bytes(entry.memory() as i64 - before));
            }
            Payload::Inline(row) if !entry.is_string() => {
                let mut large = LargeCollection::of_row(entry.kind(), row);
                large.extend(hasher, content);
                let payload = Payload::Large(&SharedCollection::new(large));
                let soonest = [entry.soonest(), content.soonest()].into_iter().flatten().min();
                let value = NewValue {
                    kind: entry.kind(),
                    marks: entry.marks(),
                    payload,
                    soonest,
                    item: None,
                };
                let stamp = Stamp { lsn: Lsn(entry.version()), hlc: Hlc(0) };
                self.store(key, Some((found, entry)), value, entry.deadline(), stamp);
            }
            _ => {}
        }
    }
}

/// Whether `new` is a field deadline that precedes the earliest known one, if any.
pub(super) fn is_sooner(new: Option<u64>, known: Option<u64>) -> bool {
    new.is_some_and(|new| known.is_none_or(|known| new < known))
}
