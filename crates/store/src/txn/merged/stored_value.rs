//! Connects CRDT metadata to stored values: reads a key's value for a merge, and writes back the
//! visible result.

use std::collections::BTreeMap;

use crate::collection::{Field, ListView, Score};
use crate::crdt::effects::{
    PlaceValue, exact_score, field_of_bytes, field_to_bytes, score_of_bytes,
};
use crate::crdt::sketch::held_by;
use crate::crdt::{Amount, CellValue, Changes, Class, DotMap, Place, StoredValue};
use crate::entry::Entry;
use crate::hyperloglog::Sketch;
use crate::index::Found;
use crate::item::{self, Item};
use crate::key::{Key, KeyHasher};
use crate::kind::Kind;
use crate::txn::collections::{list_of, sorted_of, table_of};
use crate::txn::edit::Editor;
use crate::txn::elements::other_of;
use crate::txn::{Deadline, Txn, WrongType};

impl Txn<'_> {
    /// Updates the stored value to the visible result of a merge.
    pub(super) fn show(&mut self, key: &Key<'_>, changes: &Changes, dots: &DotMap) {
        let mut places = changes.places.iter().filter(|place| **place != Place::Deadline);
        let kind = places.clone().find_map(Place::kind);
        let deadline = if changes.clears { Deadline::None } else { Deadline::Keep };
        let is_sketch = places.clone().find_map(Place::class) == Some(Class::Sketch);
        let rebuilds_stream = changes.clears && kind == Some(Kind::STREAM);
        let followed = rebuilds_stream.then(|| self.followed_stream(key)).flatten();
        if changes.clears && kind != Some(Kind::String) && !is_sketch {
            self.delete(key);
        }
        match kind {
            None if is_sketch => self.show_sketch(key, changes, dots),
            None => {}
            Some(Kind::String) if dots.has_patches() => {
                let held = self.decided(key, &Place::string(), dots);
                let base = reading(dots, &Place::string(), held.as_deref());
                self.show_patched(key, (changes, dots), base);
            }
            Some(Kind::String) => {
                let text = places.find_map(|place| {
                    let held = self.decided(key, place, dots);
                    let reading = reading(dots, place, held.as_deref());
                    shown_string(reading.filter(|it| it.value != Some(item::STORED))?)
                });
                if let Some((text, item)) = text {
                    self.put_with_item(key, (&*text).into(), item, deadline);
                }
            }
            Some(kind) => {
                let decided = |place| Some((place, self.decided(key, place, dots)?));
                let decided: BTreeMap<_, _> = places.clone().filter_map(decided).collect();
                let mut editor = Editor::open(self, *key, kind)
                    .unwrap_or_else(|WrongType| unreachable!("another kind was cleared"));
                for place in places {
                    editor.show(place, reading(dots, place, decided.get(place).map(Box::as_ref)));
                }
                editor.remove_orphans();
            }
        }
        if let Some(former) = followed {
            self.note_rebuilt_stream(key, &former);
        }
        if changes.places.contains(&Place::Deadline) {
            let deadline = dots.deadline();
            if self.look_up(key).is_some_and(|(_, entry)| entry.deadline() != deadline) {
                self.set_deadline(key, deadline);
            }
        }
    }
}

impl Txn<'_> {
    /// The value that the conflict handler picks for a place, if there is a conflict for it to
    /// resolve.
    fn decided(&self, key: &Key<'_>, place: &Place, dots: &DotMap) -> Option<Box<[u8]>> {
        let handler = self.keyspace.crdt()?.handler();
        handler.held(key.bytes(), place, dots)
    }
}

/// The value of a place, with the handler's choice `held` taking precedence.
fn reading<'r>(dots: &'r DotMap, place: &Place, held: Option<&'r [u8]>) -> Option<CellValue<'r>> {
    let reading = dots.reading(place)?;
    Some(CellValue { value: held.or(reading.value), ..reading })
}

impl Editor<'_, '_> {
    /// Sets a place to `reading`, or removes it.
    pub(super) fn show(&mut self, place: &Place, reading: Option<CellValue<'_>>) {
        let Place::In(kind, name) = place else { return };
        if kind.registered().is_some() {
            let sum = reading.filter(|reading| reading.added.is_some()).and_then(shown);
            return self.show_element(name, sum.as_deref().or(reading.and_then(|it| it.value)));
        }
        if *kind == Kind::List {
            return self.put_at(name, reading.and_then(|reading| reading.value));
        }
        let Some(reading) = reading else {
            self.remove(name);
            return;
        };
        if *kind == Kind::SortedSet {
            let score = shown_score(reading);
            self.put_score(name, score);
            return;
        }
        let (value, deadline) = shown_field(reading);
        self.put_field(Field { name, value: &value, deadline });
    }
}

/// The visible value: the base value, plus its increments if it is a number.
fn shown(CellValue { value, added, .. }: CellValue<'_>) -> Option<Vec<u8>> {
    let number = value.map_or(Some(Amount::ZERO), Amount::of_text);
    match (number, added) {
        (Some(number), Some(added)) => Some(number.plus(added).to_text().into_bytes()),
        _ => value.map(<[u8]>::to_vec),
    }
}

/// The visible string, with the memcached attributes of the write that won.
pub(super) fn shown_string(cell: CellValue<'_>) -> Option<(Vec<u8>, Option<Item>)> {
    let (value, item) = cell.value.map(item::unwrap).unzip();
    let item = item.flatten().map(|item| if cell.added.is_some() { item.edited() } else { item });
    Some((shown(CellValue { value, ..cell })?, item))
}

/// The visible value and the deadline of a hash field.
fn shown_field(reading: CellValue<'_>) -> (Vec<u8>, Option<u64>) {
    let (value, deadline) = field_of_bytes(reading.value.unwrap_or_default());
    let reading = CellValue { value: reading.value.map(|_| value), ..reading };
    (shown(reading).unwrap_or_default(), deadline.or(reading.deadline_ms))
}

fn shown_score(reading: CellValue<'_>) -> Score {
    let exact = exact_score(reading).and_then(|sum| Score::new(sum.to_float()));
    exact.unwrap_or_else(|| reading.value.map(score_of_bytes).unwrap_or_default())
}

/// Encodes a place's value plus its increments as a single write. The handler's choice `chosen`
/// takes precedence.
pub(super) fn folded(place: &Place, reading: CellValue<'_>, chosen: Option<&[u8]>) -> PlaceValue {
    let reading = CellValue { value: chosen.or(reading.value), ..reading };
    match place.kind().filter(|_| reading.added.is_some()) {
        Some(Kind::String) => shown_string(reading).map(|(text, item)| item::wrap(&text, item)),
        Some(Kind::SortedSet) => Some(shown_score(reading).to_bytes().into()),
        Some(Kind::Hash) => {
            let (value, deadline) = shown_field(reading);
            Some(field_to_bytes(Kind::Hash, &value, deadline))
        }
        Some(Kind::Other(_)) => shown(reading).map(Box::from),
        _ => reading.value.map(Box::from),
    }
}

/// A stored value, as the merge reads it.
pub(super) struct Stored<'v> {
    entry: Option<Entry>,
    /// The value, if it is a HyperLogLog that merges by register.
    sketch: Option<Sketch<'v>>,
    hasher: &'v KeyHasher,
}

impl<'v> Stored<'v> {
    pub(super) fn new(found: Option<(Found, Entry)>, hasher: &'v KeyHasher) -> Stored<'v> {
        let entry = found.map(|(_, entry)| entry);
        let string = entry.filter(|entry| entry.is_string()).map(|entry| entry.value().bytes());
        Stored { entry, sketch: string.and_then(Sketch::parse_canonical), hasher }
    }
}

impl Stored<'_> {
    /// Whether a place has a value. It does not copy a string.
    pub(super) fn has(&self, place: &Place) -> bool {
        self.class() == place.class() && (*place == Place::string() || self.get(place).is_some())
    }
}

impl StoredValue for Stored<'_> {
    fn kind(&self) -> Option<Kind> {
        self.entry.map(Entry::kind)
    }

    fn class(&self) -> Option<Class> {
        self.sketch.map(|_| Class::Sketch).or(self.kind().map(Class::Plain))
    }

    fn get(&self, place: &Place) -> Option<Box<[u8]>> {
        let entry = self.entry?;
        let (kind, name) = match (place, self.sketch) {
            (Place::Deadline, _) => return entry.deadline().map(|ms| ms.to_le_bytes().into()),
            (Place::In(kind, name), None) => (kind, name),
            (_, sketch) => return held_by(sketch?, place),
        };
        match kind {
            _ if *kind != entry.kind() || place.is_patch() => None,
            Kind::String => Some(item::wrap(entry.value().bytes(), entry.item())),
            Kind::Other(_) => other_of(entry)?.value_of(name),
            Kind::List => {
                let list = list_of(entry)?.placed(true);
                list.get(list.find(name).ok()?).map(Box::from)
            }
            Kind::Set | Kind::Hash => {
                let field = table_of(entry, self.hasher, 0)?.get(name)?;
                Some(field_to_bytes(*kind, field.value, field.deadline))
            }
            Kind::SortedSet => {
                sorted_of(entry, self.hasher)?.score(name).map(|score| score.to_bytes().into())
            }
        }
    }

    fn has_only(&self, places: &mut dyn Iterator<Item = &Place>) -> bool {
        places.filter(|place| self.get(place).is_some()).count() as u64 == self.len()
    }
}

impl Stored<'_> {
    /// The number of places, without the deadline.
    pub(super) fn len(&self) -> u64 {
        let Some(entry) = self.entry else { return 0 };
        match entry.kind() {
            Kind::String => {
                let registers = self.sketch.and_then(|sketch| sketch.registers().ok());
                1 + registers.map_or(0, |registers| registers.updates().count() as u64)
            }
            Kind::List => list_of(entry).map_or(0, ListView::len),
            Kind::Other(_) => other_of(entry).map_or(0, |it| it.element_count()),
            Kind::Set | Kind::Hash => table_of(entry, self.hasher, 0).map_or(0, |it| it.len()),
            Kind::SortedSet => sorted_of(entry, self.hasher).map_or(0, |it| it.len()),
        }
    }
}
