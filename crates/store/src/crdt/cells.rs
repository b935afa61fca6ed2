//! The cells of one key, with a running total of their memory.
//!
//! A collection can have millions of cells, so the total is adjusted on each change instead of
//! being recomputed. Invariant: `bytes` is the sum of [`entry_bytes`] over all cells.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Deref, DerefMut};

use super::Place;
use super::cell::Cell;
use crate::size_class::size_class;

/// A cell's share of the B-tree. Nodes are about half full after ascending inserts.
const SLOT_BYTES: usize = 2 * size_of::<(Place, Box<Cell>)>();

/// Cells by place. Reads go through `Deref`; changes go through the methods, which count them.
#[derive(Clone, Eq, Default, Debug)]
pub(super) struct Cells {
    /// Boxed because most keys have one cell and a B-tree node has room for eleven.
    map: BTreeMap<Place, Box<Cell>>,
    bytes: usize,
    /// Set if a write has a term. It stays set until the next [`Cells::retain`].
    may_have_terms: bool,
    /// The number of cells that are [tombstones](Cell::is_tombstone).
    tombstones: usize,
}

impl PartialEq for Cells {
    fn eq(&self, other: &Cells) -> bool {
        self.map == other.map
    }
}

impl Cells {
    /// False if no write has a term, which saves looking up the cells that a write replaces.
    pub(super) fn may_have_terms(&self) -> bool {
        self.may_have_terms
    }

    /// Whether a cell is a [tombstone](Cell::is_tombstone), which saves a search for them.
    pub(super) fn has_tombstones(&self) -> bool {
        self.tombstones > 0
    }

    /// The cell of a whole string. Only the deadline sorts before it, which saves a search.
    pub(super) fn string(&self) -> Option<&Cell> {
        let (place, cell) = self.map.iter().find(|(place, _)| **place != Place::Deadline)?;
        (*place == Place::string()).then_some(cell)
    }

    /// Estimated heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.bytes
    }

    /// Opens the cell of `place` for a change, creating it with `new` if there is none.
    pub(super) fn open(&mut self, place: &Place, new: impl FnOnce() -> Cell) -> CellMut<'_> {
        let cell = match self.map.entry(place.clone()) {
            Entry::Occupied(entry) => {
                self.bytes -= entry.get().memory();
                self.tombstones -= usize::from(entry.get().is_tombstone());
                entry.into_mut()
            }
            Entry::Vacant(entry) => {
                self.bytes += place_bytes(place);
                entry.insert(Box::new(new()))
            }
        };
        let (may_have_terms, tombstones) = (&mut self.may_have_terms, &mut self.tombstones);
        CellMut { cell, total_bytes: &mut self.bytes, may_have_terms, tombstones }
    }

    pub(super) fn insert(&mut self, place: Place, mut cell: Box<Cell>) {
        let place_bytes = place_bytes(&place);
        cell.shrink_to_fit();
        self.bytes += place_bytes + cell.memory();
        self.may_have_terms |= has_term(&cell);
        self.tombstones += usize::from(cell.is_tombstone());
        if let Some(replaced) = self.map.insert(place, cell) {
            self.tombstones -= usize::from(replaced.is_tombstone());
            self.bytes -= place_bytes + replaced.memory();
        }
    }

    pub(super) fn remove(&mut self, place: &Place) -> Option<Box<Cell>> {
        self.map.remove(place).inspect(|cell| {
            self.bytes -= entry_bytes(place, cell);
            self.tombstones -= usize::from(cell.is_tombstone());
        })
    }

    /// Removes the cells that `is_removed` selects, in one pass.
    pub(super) fn remove_if(&mut self, mut is_removed: impl FnMut(&Place, &Cell) -> bool) {
        for (place, cell) in self.map.extract_if(.., |place, cell| is_removed(place, cell)) {
            self.bytes -= entry_bytes(&place, &cell);
            self.tombstones -= usize::from(cell.is_tombstone());
        }
    }

    /// Lets `keep` change each cell, and removes those for which it returns false.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Place, &mut Cell) -> bool) {
        debug_assert!(
            self.may_have_terms || !self.map.values().any(|cell| has_term(cell)),
            "no term is overlooked"
        );
        self.bytes = 0;
        self.may_have_terms = false;
        self.tombstones = 0;
        self.map.retain(|place, cell| {
            let is_kept = keep(place, cell);
            if is_kept {
                cell.shrink_to_fit();
                self.bytes += entry_bytes(place, cell);
                self.may_have_terms |= has_term(cell);
                self.tombstones += usize::from(cell.is_tombstone());
            }
            is_kept
        });
    }
}

impl Deref for Cells {
    type Target = BTreeMap<Place, Box<Cell>>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl FromIterator<(Place, Box<Cell>)> for Cells {
    fn from_iter<I: IntoIterator<Item = (Place, Box<Cell>)>>(entries: I) -> Cells {
        let mut cells = Cells::default();
        entries.into_iter().for_each(|(place, cell)| cells.insert(place, cell));
        cells
    }
}

/// A cell that is being changed. Its new size is added to the total on drop.
pub(super) struct CellMut<'c> {
    cell: &'c mut Cell,
    total_bytes: &'c mut usize,
    may_have_terms: &'c mut bool,
    tombstones: &'c mut usize,
}

impl Deref for CellMut<'_> {
    type Target = Cell;

    fn deref(&self) -> &Cell {
        self.cell
    }
}

impl DerefMut for CellMut<'_> {
    fn deref_mut(&mut self) -> &mut Cell {
        self.cell
    }
}

impl Drop for CellMut<'_> {
    fn drop(&mut self) {
        self.cell.shrink_to_fit();
        *self.total_bytes += self.cell.memory();
        *self.may_have_terms |= has_term(self.cell);
        *self.tombstones += usize::from(self.cell.is_tombstone());
    }
}

fn has_term(cell: &Cell) -> bool {
    cell.writes().iter().any(|write| write.term.is_some())
}

fn entry_bytes(place: &Place, cell: &Cell) -> usize {
    place_bytes(place) + cell.memory()
}

fn place_bytes(place: &Place) -> usize {
    match place {
        Place::Deadline | Place::Register(_) => SLOT_BYTES,
        Place::In(_, name) => SLOT_BYTES + size_class(name.len()),
    }
}
