//! Edits of large strings, which merge like writes of their whole result (ADR 69).
//!
//! An edit is logged as the changed bytes and the [`digest`] of its *base*, the value before it.
//! Its cell holds [`STORED`] instead of a copy of the result.
//!
//! Invariant: a write whose value is [`STORED`] is the key's visible value. It gets its real value
//! before anything joins it that could hide it or add to it. See [`super::patch`] for stable ones.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use rapidhash::v3::rapidhash_v3;
use trefoil_clock::{Dot, VersionVector};

use super::cell::Cell;
use super::{CellDelta, Delta, DotMap, Place, StoredValue, Write};
use crate::Kind;
use crate::item::{self, Item, STORED};
use crate::record::Effect;
use crate::record::codec::Table;

/// A longer string grows by an eighth at a time.
const DOUBLED_LEN_MAX: usize = 1 << 20;

/// An edit of a shorter string logs the whole result.
pub const EDITED_LEN_MIN: usize = 1 << 10;

/// The unit of hashing. It is part of the record format.
const BLOCK_LEN: usize = 1 << 10;

/// Identifies the content of a string. It is a sum over blocks, so an edit can update it.
pub(crate) fn digest(value: &[u8]) -> u64 {
    digest_of_blocks(value, &(0..value.len()))
}

/// The part of the [`digest`] that comes from the blocks which overlap `range`.
pub(crate) fn digest_of_blocks(value: &[u8], range: &Range<usize>) -> u64 {
    let indexes = range.start / BLOCK_LEN..range.end.div_ceil(BLOCK_LEN);
    let blocks = value.chunks(BLOCK_LEN).skip(indexes.start).zip(indexes);
    blocks.fold(0, |sum, (block, index)| {
        let pair = [rapidhash_v3(block), index as u64].map(u64::to_le_bytes);
        sum.wrapping_add(rapidhash_v3(pair.as_flattened()))
    })
}

/// An [`Effect::Append`] or [`Effect::SetRange`] without its key.
#[derive(Clone, Debug)]
pub(crate) struct StringEdit<'e> {
    /// `None` appends.
    pub(crate) offset: Option<usize>,
    pub(crate) bytes: Cow<'e, [u8]>,
    /// New memcached attributes, which only an append can have.
    pub(crate) item: Option<Item>,
}

impl<'e> StringEdit<'e> {
    pub(crate) fn of(effect: &Effect<'e>) -> Option<StringEdit<'e>> {
        let (offset, bytes, item) = match *effect {
            Effect::Append { suffix, item, .. } => (None, suffix, item),
            Effect::SetRange { offset, bytes, .. } => (Some(offset as usize), bytes, None),
            _ => return None,
        };
        Some(StringEdit { offset, bytes: bytes.into(), item })
    }

    pub(crate) fn effect<'k>(&'k self, table: Table, key: &'k [u8]) -> Effect<'k> {
        match self.offset {
            None => Effect::Append { table, key, suffix: &self.bytes, item: self.item },
            Some(at) => Effect::SetRange { table, key, offset: at as u64, bytes: &self.bytes },
        }
    }

    pub(crate) fn into_owned(self) -> StringEdit<'static> {
        StringEdit { offset: self.offset, bytes: self.bytes.into_owned().into(), item: self.item }
    }

    /// The bytes that it changes in a string of this length, including any padding.
    pub(crate) fn range(&self, len: usize) -> Range<usize> {
        let start = self.offset.unwrap_or(len);
        start.min(len)..start + self.bytes.len()
    }

    /// Changes a string, first extending it with zeros if necessary.
    pub(crate) fn apply(&self, value: &mut Vec<u8>) {
        let end = self.offset.unwrap_or(value.len()) + self.bytes.len();
        // The spare capacity counts as data, so one more byte must not double a large string.
        if end > value.capacity().max(DOUBLED_LEN_MAX) {
            value.reserve_exact(end.max(value.len() + value.len() / 8) - value.len());
        }
        let Some(start) = self.offset else { return value.extend_from_slice(&self.bytes) };
        value.resize(end.max(value.len()), 0);
        value[start..end].copy_from_slice(&self.bytes);
    }

    /// The string's attributes after the edit.
    pub(crate) fn item_after(&self, before: Option<Item>) -> Option<Item> {
        self.item.or(before.map(Item::edited))
    }
}

/// A remote record's consecutive edits of one string.
#[derive(Debug)]
pub(crate) struct StringEdits {
    /// The digest of the base.
    pub(crate) digest: u64,
    /// The attributes of the base.
    pub(crate) item: Option<Item>,
    /// The base as a register value, if the same record has written it.
    pub(crate) written: Option<Box<[u8]>>,
    pub(crate) edits: Vec<StringEdit<'static>>,
}

impl StringEdits {
    /// The register value that results from editing `base`.
    pub(crate) fn result(&self, mut base: Vec<u8>) -> Box<[u8]> {
        self.edits.iter().for_each(|edit| edit.apply(&mut base));
        item::wrap(&base, self.edits.iter().fold(self.item, |item, edit| edit.item_after(item)))
    }
}

impl Write {
    fn is_stored(&self) -> bool {
        *self.value == *STORED
    }
}

fn string_write(places: &BTreeMap<Place, CellDelta>) -> Option<&Write> {
    places.get(&Place::string())?.writes.as_ref()?.first()
}

impl Delta {
    /// The value that a record gives to its string.
    pub(super) fn string(&self) -> Option<&[u8]> {
        string_write(&self.places).map(|write| &*write.value)
    }

    /// The dot of an edit whose result the delta lacks.
    pub(crate) fn edit(&self) -> Option<Dot> {
        string_write(&self.places).filter(|write| write.is_stored()).map(|write| write.dot)
    }

    /// Supplies the result of the delta's [edit](Delta::edit), if it has one.
    pub(crate) fn complete_edit(&mut self, result: impl FnOnce() -> Box<[u8]>) {
        let writes = self.places.get_mut(&Place::string()).and_then(|it| it.writes.as_mut());
        if let Some(write) = writes.into_iter().flatten().find(|write| write.is_stored()) {
            write.value = result();
        }
    }
}

impl DotMap {
    /// Keeps the invariant of [`STORED`] before `places` are joined into a key with clock `own`.
    pub(super) fn prepare_string(
        &mut self,
        (places, is_whole): (&BTreeMap<Place, CellDelta>, bool),
        own: &VersionVector,
        shown: &impl StoredValue,
    ) {
        if string_write(places).is_some_and(|it| it.is_stored() && !own.covers(it.dot)) {
            // The edit replaces the stored value, which an existing cell saves from being copied.
            let stand_in = || Cell::Single(super::order::stand_in());
            drop(self.cells.open(&Place::string(), stand_in));
        } else if is_whole || places.keys().any(|place| *place != Place::Deadline) {
            self.load_string(|| shown.get(&Place::string()));
        }
    }

    /// Replaces [`STORED`] with the stored value.
    pub(super) fn load_string(&mut self, stored: impl FnOnce() -> Option<Box<[u8]>>) {
        if let [write] = self.strings()
            && write.is_stored()
            && let Some(value) = stored()
        {
            let writes = vec![Write { value, ..*write }];
            let mut cell = self.cells.open(&Place::string(), Cell::default);
            *cell = Cell::of_parts(writes, cell.sums().to_vec());
        }
    }

    pub(super) fn has_stored_string(&self) -> bool {
        matches!(self.strings(), [write] if write.is_stored())
    }

    pub(super) fn strings(&self) -> &[Write] {
        self.cells.string().map_or(&[], |cell| cell.writes())
    }

    /// The writes of the key's string, if they conflict with each other or with another type.
    pub(crate) fn conflicting_strings(&self) -> &[Write] {
        Some(self.strings()).filter(|it| it.len() > 1 || self.is_contested()).unwrap_or_default()
    }

    /// Whether the key is only a string, and a writer had `seen` all that contributes to it.
    pub(crate) fn is_observed_string(&self, seen: &VersionVector) -> bool {
        let mut values = self.cells.iter().filter(|(place, _)| **place != Place::Deadline);
        values.all(|(place, cell)| place.kind() == Some(Kind::String) && cell.is_stable(seen))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_digest_keeps_its_version_4_value() {
        assert_eq!(digest(&[7; BLOCK_LEN + 1]), 14_582_385_283_759_559_288);
    }

    proptest! {
        #[test]
        fn an_edit_updates_the_digest(
            len in 0..3 * BLOCK_LEN,
            offset in prop::option::of(0..5 * BLOCK_LEN),
            added in 0..2 * BLOCK_LEN,
        ) {
            let edit = StringEdit { offset, bytes: vec![2; added].into(), item: None };
            let (mut value, range) = (vec![1; len], edit.range(len));
            let rest = digest(&value).wrapping_sub(digest_of_blocks(&value, &range));
            edit.apply(&mut value);
            prop_assert_eq!(rest.wrapping_add(digest_of_blocks(&value, &range)), digest(&value));
        }
    }
}
