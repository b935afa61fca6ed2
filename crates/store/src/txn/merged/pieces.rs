//! Receives the large values of a sample piece by piece, and stores them when the sample arrives.
//!
//! Invariant: no piece changes the keyspace or the log. A key goes from its tainted state to the
//! sender's in one record, so a crash or a broken link loses only the pieces.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_clock::VersionVector;

use super::difference::Difference;
use crate::collection::element::whole;
use crate::collection::{Content, LargeCollection};
use crate::crdt::effects::KeyWrite;
use crate::crdt::{DotMap, KeyName, clock_of_bytes};
use crate::entry::{Payload, SharedBytes, Value};
use crate::item::Item;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::kind::{Kind, Marks};
use crate::record::codec::Table;
use crate::record::{DecodeError, Edits, Effect, Note};
use crate::txn::mutate::{NewValue, mutation};
use crate::txn::{DetachedValue, NewString, Touch, Txn, Writer};
use crate::varint;

/// The longest string that a command can create.
const STRING_LEN_MAX: u64 = 512 << 20;

/// A decoded [`Note::Piece`].
pub struct Piece<'r> {
    /// The clock of its sample.
    pub clock: VersionVector,
    table: Table,
    key: &'r [u8],
    /// Where it starts and ends, and the length of the value: in bytes of a string, or in elements.
    offset: u64,
    end: u64,
    total: u64,
    effect: Effect<'r>,
}

impl<'r> Piece<'r> {
    /// Decodes and validates the fields of the note.
    ///
    /// # Errors
    /// They are malformed, or it is another note.
    pub fn decode(note: &Note<'r>) -> Result<Piece<'r>, DecodeError> {
        let &Note::Piece { table, key, clock, offset, total, effect: mut bytes } = note else {
            return Err(DecodeError::NotAPut);
        };
        let clock = clock_of_bytes(clock)?;
        let effect = Effect::decode(&mut bytes)?;
        let len = match effect {
            Effect::PutString { value, .. } => value.len() as u64,
            Effect::PutCollection { content, .. } => {
                whole(content.kind(), content.elements()).ok_or(DecodeError::NotAValue)?
            }
            _ => return Err(DecodeError::NotAPut),
        };
        let end = offset.saturating_add(len);
        if len == 0 || end > total || !bytes.is_empty() || effect.key() != Some((table, key)) {
            return Err(DecodeError::NotAValue);
        }
        // Only the positions of a list can be invalid.
        if matches!(effect, Effect::PutCollection { content, .. } if content.kind() == Kind::List) {
            let latest = clock.ends().map(|end| end.stamp).max().unwrap_or_default();
            DotMap::default().whole(KeyWrite::of(&effect).into_places().collect()).check(latest)?;
        }
        Ok(Piece { clock, table, key, offset, end, total, effect })
    }
}

/// The large values that have partly or wholly arrived from one peer, for one sample.
#[derive(Default)]
pub struct IncomingValues {
    /// The clock of that sample.
    clock: VersionVector,
    /// This replica has other records than the sample, so the remaining pieces are of no use.
    is_outdated: bool,
    values: BTreeMap<KeyName, IncomingValue>,
}

pub(super) struct IncomingValue {
    /// The units that have arrived, of `total`; see [`Piece`].
    received: u64,
    total: u64,
    deadline: Option<u64>,
    /// The local key's version at the first piece, to which the differences refer.
    version: Option<u64>,
    form: Form,
}

enum Form {
    String {
        bytes: Vec<u8>,
        raw: bool,
        item: Option<Item>,
    },
    /// The ranges in which a string differs from the local one, by offset.
    Ranges {
        base: SharedBytes,
        ranges: Vec<(u64, Vec<u8>)>,
    },
    Collection {
        difference: Difference,
        marks: Marks,
    },
}

impl IncomingValues {
    /// Takes a piece, once this replica has all records of its clock. Returns false for the first
    /// piece that shows that its sample will not fit. The caller merges.
    pub fn add(&mut self, keyspace: &Keyspace, writer: &mut Writer, piece: &Piece<'_>) -> bool {
        let Some(crdt) = keyspace.crdt() else { return true };
        if self.clock != piece.clock {
            self.clear(keyspace);
            self.clock.clone_from(&piece.clock);
        }
        if self.is_outdated {
            return true;
        }
        let key = keyspace.key(piece.key);
        let about = crdt.about(key.stripe());
        if crdt.clock_within(about) != piece.clock.within(about) {
            self.discard_values(keyspace);
            self.is_outdated = true;
            return false;
        }
        let name = (piece.table, Box::from(piece.key));
        let partition = crdt.partition_of(key.stripe());
        if piece.offset == 0 && crdt.provisional.is_tainted(partition, (piece.table, piece.key)) {
            let mut txn = Txn::single_in_table(keyspace, writer, piece.table, &key);
            let entry = txn.look_up(&key).map(|(_, entry)| entry);
            let version = entry.map(|it| it.version());
            let own = entry.and_then(DetachedValue::of_entry);
            drop(txn);
            self.values.insert(name.clone(), IncomingValue::new(keyspace, piece, own, version));
        }
        // A value that misses a piece stays incomplete, and is never stored.
        if let Some(value) = self.values.get_mut(&name)
            && (value.received, value.total) == (piece.offset, piece.total)
        {
            value.add(keyspace, piece);
        }
        true
    }

    /// Does a slice of the work that follows a value's last piece. Returns false if there was none.
    pub fn advance(&mut self, keyspace: &Keyspace) -> bool {
        self.values.values_mut().any(|value| match &mut value.form {
            Form::Collection { difference, .. } if value.received == value.total => {
                difference.remove_some(keyspace.hasher())
            }
            _ => false,
        })
    }

    /// Forgets all pieces.
    pub fn clear(&mut self, keyspace: &Keyspace) {
        self.discard_values(keyspace);
        *self = IncomingValues::default();
    }

    fn discard_values(&mut self, keyspace: &Keyspace) {
        for value in std::mem::take(&mut self.values).into_values() {
            if let Form::Collection { difference, .. } = value.form {
                keyspace.defer_free(Arc::new(difference.finish().0));
            }
        }
    }

    /// Takes out a value of the sample with this clock, if it is complete and its differences still
    /// apply to the local key, which has `version`.
    pub(super) fn take(
        &mut self,
        clock: &VersionVector,
        name: &KeyName,
        version: Option<u64>,
    ) -> Option<IncomingValue> {
        let value = self.values.get(name)?;
        let is_complete = match &value.form {
            // The number also exposes a collision of two names' hashes.
            Form::Collection { difference, .. } => difference.final_len() == Some(value.total),
            _ => value.received == value.total,
        };
        if !is_complete || self.clock != *clock || value.version != version {
            return None;
        }
        self.values.remove(name)
    }
}

impl IncomingValue {
    fn new(
        keyspace: &Keyspace,
        piece: &Piece<'_>,
        own: Option<DetachedValue>,
        version: Option<u64>,
    ) -> IncomingValue {
        let (form, deadline) = match piece.effect {
            Effect::PutString { deadline, raw, item, .. } => {
                // No effect shortens a string, and one that overwrites a range changes the item.
                let base = own.as_ref().filter(|it| it.item().is_none() && item.is_none());
                let form = match base.and_then(DetachedValue::shared_string) {
                    Some(base) if base.len() as u64 <= piece.total => {
                        Form::Ranges { base: Arc::clone(base), ranges: Vec::new() }
                    }
                    _ => {
                        let bytes = Vec::with_capacity(piece.total.min(STRING_LEN_MAX) as usize);
                        Form::String { bytes, raw, item }
                    }
                };
                (form, deadline)
            }
            Effect::PutCollection { content, deadline, marks, .. } => {
                // No edit removes a mark.
                let base = own.as_ref().filter(|it| it.marks() == Some(marks));
                let base = base.and_then(DetachedValue::collection).map(|it| it.shared());
                let difference = Difference::new(keyspace, base, content);
                (Form::Collection { difference, marks }, deadline)
            }
            _ => unreachable!("a piece is validated"),
        };
        IncomingValue { received: 0, total: piece.total, deadline, version, form }
    }

    fn add(&mut self, keyspace: &Keyspace, piece: &Piece<'_>) {
        match (&mut self.form, piece.effect) {
            (Form::String { bytes, .. }, Effect::PutString { value, .. }) => {
                bytes.extend_from_slice(value);
            }
            (Form::Ranges { base, ranges }, Effect::PutString { value, .. }) => {
                let own = base.get(piece.offset as usize..).unwrap_or_default();
                if !own.starts_with(value) {
                    ranges.push((piece.offset, value.to_vec()));
                }
            }
            (Form::Collection { difference, .. }, Effect::PutCollection { content, .. })
                if content.kind() == difference.kind() =>
            {
                difference.add(keyspace.hasher(), content);
            }
            _ => return,
        }
        self.received = piece.end;
    }
}

impl Txn<'_> {
    /// Stores a value in the open record of its correction, and logs the effects that make it.
    pub(super) fn put_incoming(&mut self, key: &Key<'_>, incoming: IncomingValue) {
        let table = self.table;
        let name = key.bytes();
        let deadline = incoming.deadline;
        let has_deadline = self.look_up(key).is_some_and(|(_, it)| it.deadline() == deadline);
        let set_deadline = Effect::SetDeadline { table, key: name, deadline };
        match incoming.form {
            Form::String { bytes, raw, item } => {
                self.begin(name.len() + bytes.len() + 64);
                let value = &bytes[..];
                let creates = false;
                self.encode(&Effect::PutString {
                    table,
                    key: name,
                    value,
                    deadline,
                    raw,
                    creates,
                    item,
                });
                let new = NewString { value: Value::Shared(&Arc::new(bytes)), raw };
                self.store_incoming(key, NewValue { item, ..new.into() }, deadline);
            }
            Form::Ranges { base, ranges } => {
                // While the string is shared, a write would copy it.
                drop(base);
                self.begin(ranges.iter().map(|(_, bytes)| name.len() + bytes.len() + 32).sum());
                for (offset, bytes) in ranges {
                    self.log_and_replay(
                        key,
                        &Effect::SetRange { table, key: name, offset, bytes: &bytes },
                    );
                }
                if !has_deadline {
                    self.log_and_replay(key, &set_deadline);
                }
            }
            Form::Collection { difference, marks } => {
                let (large, edits) = difference.finish();
                let large = Arc::new(large);
                let kind = large.kind();
                match edits {
                    Some(edits) if edits.is_empty() && has_deadline => return,
                    Some(edits) => {
                        self.begin(2 * name.len() + edits.len() + 64);
                        if !edits.is_empty() {
                            let edits = Edits::from_trusted(kind, &edits);
                            self.encode(&Effect::Edit { table, key: name, edits, creates: false });
                        }
                        if !has_deadline {
                            self.encode(&set_deadline);
                        }
                    }
                    None => self.log_rows(name, &large, deadline, marks),
                }
                let payload = large.as_row().map_or(Payload::Large(&large), Payload::Inline);
                let value = NewValue { kind, marks, payload, soonest: large.soonest(), item: None };
                self.store_incoming(key, value, deadline);
            }
        }
    }

    pub(super) fn log_and_replay(&mut self, key: &Key<'_>, effect: &Effect<'_>) {
        // Replaying a delete logs it, but replaying another effect does not.
        if !matches!(effect, Effect::Delete { .. }) {
            self.encode(effect);
        }
        self.replay(key, effect, Touch::Again);
    }

    fn store_incoming(&mut self, key: &Key<'_>, value: NewValue<'_>, deadline: Option<u64>) {
        let stamp = self.begin(0);
        let found = self.look_up(key);
        mutation(|| self.store(key, found, value, deadline, stamp));
    }

    /// Logs a whole collection straight from its rows, which saves a copy.
    fn log_rows(
        &mut self,
        key: &[u8],
        large: &LargeCollection,
        deadline: Option<u64>,
        marks: Marks,
    ) {
        let mut len = 0;
        large.for_each_row(|row| len += row.len());
        self.begin(key.len() + len + 64);
        let content = Content::from_trusted(large.kind(), &[]);
        self.encode(&Effect::PutCollection { table: self.table, key, content, deadline, marks });
        let out = self.writer.log.effects();
        assert_eq!(out.pop(), Some(0), "the effect ends with the length of its elements");
        varint::put(out, len as u64);
        large.for_each_row(|row| out.extend_from_slice(row));
    }
}
