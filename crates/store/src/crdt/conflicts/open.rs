//! Describes the conflicts that a key still has, for tools. The work is bounded.

use trefoil_clock::Dot;

use super::Conflict;
use super::hidden::{type_name, visible};
use crate::Kind;
use crate::crdt::cell::Cell;
use crate::crdt::handler::shown_bytes;
use crate::crdt::{Class, DotMap, Place};

/// The most places of a key that are examined from each end.
const PLACES_MAX: usize = 500;

/// What a key holds of one type, while concurrent writes have given it several.
pub struct TypedValue {
    /// The type.
    pub class: Class,
    /// The latest write among the examined elements.
    pub dot: Dot,
    /// A string, or elements such as `a=1, b=2`.
    pub text: Vec<u8>,
    /// The text is not the whole value.
    pub is_cut: bool,
}

impl TypedValue {
    /// The name of its type, as in the conflict log.
    #[must_use]
    pub fn type_name(&self) -> &'static [u8] {
        type_name(self.class)
    }

    /// The type that commands see.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self.class {
            Class::Plain(kind) => kind,
            Class::Sketch => Kind::String,
        }
    }

    fn add(&mut self, place: &Place, cell: &Cell, bytes_max: usize) {
        if self.is_cut || place.merges_by_maximum() || place.is_patch() {
            // Registers, patches and bookkeeping mean nothing by themselves.
            self.is_cut |= self.kind() == Kind::String;
            return;
        }
        let value = match cell.writes().last() {
            Some(write) if write.value.len() > bytes_max => shown_bytes(place, &write.value),
            _ => visible(place, cell).map(|it| it.value.into_vec()).unwrap_or_default().into(),
        };
        let name = place.name();
        let parts: &[&[u8]] = match self.kind() {
            Kind::Set => &[&name],
            _ if name.is_empty() => &[&value],
            _ => &[&name, b"=", &value],
        };
        let separator: &[u8] = if self.text.is_empty() { b"" } else { b", " };
        for part in [separator].iter().chain(parts) {
            let room = bytes_max - self.text.len();
            self.text.extend_from_slice(&part[..part.len().min(room)]);
            self.is_cut |= part.len() > room;
        }
    }
}

impl DotMap {
    /// The first and last cells. They are sorted by type, so these include at least two types.
    fn outer_cells(&self) -> impl Iterator<Item = (&Place, &Cell)> {
        let back = self.cells.len().saturating_sub(PLACES_MAX).min(PLACES_MAX);
        let mut last = Vec::from_iter(self.cells.iter().rev().take(back));
        last.reverse();
        self.cells.iter().take(PLACES_MAX).chain(last).map(|(place, cell)| (place, &**cell))
    }

    /// The values of each type, with texts of at most `bytes_max`. Empty without a type conflict.
    pub(crate) fn typed_values(&self, bytes_max: usize) -> Vec<TypedValue> {
        let mut values: Vec<TypedValue> = Vec::new();
        if !self.is_contested() {
            return values;
        }
        for (place, cell) in self.outer_cells() {
            let Some((class, dot)) = place.class().zip(cell.newest()) else { continue };
            if values.last().is_none_or(|it| it.class != class) {
                values.push(TypedValue { class, dot, text: Vec::new(), is_cut: false });
            }
            let value = values.last_mut().expect("one was added above");
            value.dot = value.dot.max(dot);
            value.add(place, cell, bytes_max);
        }
        if values.len() > 1 { values } else { Vec::new() }
    }

    /// Whether the key still holds the write that lost, as a sibling or behind another type. `None`
    /// if the write may be in a place that is not examined.
    pub(crate) fn still_hides(&self, conflict: &Conflict) -> Option<bool> {
        let (lost, has_types) = (conflict.lost.dot, conflict.types.is_some());
        let hides = |(place, cell): (&Place, &Cell)| {
            let mut dots = cell.writes().iter().map(|it| it.dot).chain(cell.increments());
            dots.any(|dot| dot == lost)
                && (has_types || cell.has_siblings(place) && *place.name() == *conflict.name)
        };
        if has_types && !self.is_contested() {
            return Some(false);
        }
        // These types name a place as the log does, so their size is no obstacle.
        let named = [Kind::String, Kind::Hash, Kind::SortedSet];
        let places = named.map(|kind| Place::In(kind, conflict.name.clone()));
        let found = places.iter().filter_map(|it| Some((it, &**self.cells.get(it)?)));
        if found.chain(self.outer_cells()).any(hides) {
            return Some(true);
        }
        let is_named = named.iter().any(|kind| self.kinds().0 == Some(Class::Plain(*kind)));
        let is_searched = self.cells.len() <= 2 * PLACES_MAX || is_named && !self.is_contested();
        is_searched.then_some(false)
    }
}
