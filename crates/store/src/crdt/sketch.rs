//! HyperLogLog sketches as a CRDT: an observed-remove map from register to rank.
//!
//! A string in canonical sketch form merges like a hash whose fields are its non-zero registers.
//! Concurrent writes to a register resolve to the highest rank, so they are never a conflict. Any
//! other string is opaque.

use super::Place;
use super::effects::PlaceValue;
use crate::Kind;
use crate::hyperloglog::{REGISTERS, Sketch, Update};
use crate::item::{self, Item};

/// A pseudo-register that every write sets, so that a sketch without elements exists too.
pub(crate) const PRESENCE: u16 = REGISTERS as u16;

/// The type of a value for merging. If concurrent writes differ in class, the latest one decides
/// which is visible.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// A collection or an opaque string.
    Plain(Kind),
    /// A string in canonical sketch form.
    Sketch,
}

impl Place {
    /// The class of value that this place belongs to. The deadline has none.
    pub(crate) fn class(&self) -> Option<Class> {
        match self {
            Place::Register(_) => Some(Class::Sketch),
            _ => self.kind().map(Class::Plain),
        }
    }
}

/// The places that these updates write.
pub(crate) fn places_of_updates(updates: impl Iterator<Item = Update>) -> Vec<(Place, PlaceValue)> {
    let ranks = updates.map(|update| (update.index, update.rank)).chain([(PRESENCE, 1)]);
    ranks.map(|(index, rank)| (Place::Register(index), Some([rank].into()))).collect()
}

/// The places of a string, which may be a sketch.
pub(crate) fn places_of_string(value: &[u8], item: Option<Item>) -> Vec<(Place, PlaceValue)> {
    match Sketch::parse_canonical(value).map(Sketch::registers) {
        Some(Ok(registers)) => places_of_updates(registers.updates()),
        _ => vec![(Place::string(), Some(item::wrap(value, item)))],
    }
}

/// The content of one place of a stored sketch.
pub(crate) fn held_by(sketch: Sketch<'_>, place: &Place) -> PlaceValue {
    let rank = match *place {
        Place::Register(PRESENCE) => 1,
        Place::Register(index) => sketch.rank(index).ok()?,
        _ => 0,
    };
    (rank > 0).then(|| [rank].into())
}
