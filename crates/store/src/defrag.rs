//! Incremental defragmentation: a pass over all keys that moves data out of sparsely used pages.
//!
//! Each step locks one stripe, for one segment of its index or one part of a large value. Nothing
//! visible changes, so followers run it too. The caller decides when and how fast.

use crate::collection::LargeCollection;
use crate::entry::{Entry, Payload};
use crate::index::free_retired;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::mover::Mover;
use crate::record::codec::TABLES;
use crate::stripe::{StripeState, place_of};

/// The position of a pass.
pub struct DefragPass {
    table: u8,
    stripe: u16,
    /// `None` after the last segment of the stripe.
    place: Option<u64>,
    /// The large collections of the last segment: their keys and cursors.
    collections: Vec<(Box<[u8]>, u64)>,
    entries: Vec<Entry>,
}

impl Default for DefragPass {
    fn default() -> DefragPass {
        let (collections, entries) = Default::default();
        DefragPass { table: 0, stripe: 0, place: Some(0), collections, entries }
    }
}

impl DefragPass {
    /// Takes one step inside the shared side of the exclusive gate. Returns whether the pass
    /// continues.
    pub fn step(&mut self, keyspace: &Keyspace, mover: &mut Mover<'_>) -> bool {
        if self.table == TABLES {
            return false;
        }
        if !keyspace.has_table(self.table) || usize::from(self.stripe) == STRIPES {
            (self.table, self.stripe) = (self.table + 1, 0);
        } else if let Some((key, cursor)) = self.collections.pop() {
            let next = self.move_collection(keyspace, &key, cursor, mover);
            self.collections.extend(next.map(|cursor| (key, cursor)));
        } else if let Some(place) = self.place {
            self.move_segment(keyspace, place, mover);
            free_retired();
        } else {
            (self.stripe, self.place) = (self.stripe + 1, Some(0));
        }
        true
    }

    fn move_segment(&mut self, keyspace: &Keyspace, place: u64, mover: &mut Mover<'_>) {
        let mut held = keyspace.hold(self.table, self.stripe);
        let state = held.state_mut();
        state.index.defragment(place, mover);
        state.deadlines.defragment(place, mover);
        let collect = |pointer| self.entries.push(Entry::from_pointer(pointer));
        self.place = state.index.visit_segment(place, place_of(keyspace.hasher()), collect);
        for entry in self.entries.drain(..) {
            match entry.payload() {
                Payload::Inline(_) => {}
                // SAFETY: the stripe is locked, and no view of the entry is alive.
                Payload::Shared(_) => _ = mover.shared_vec(unsafe { entry.shared_mut() }),
                Payload::Large(_) => self.collections.push((entry.key().into(), 0)),
            }
            // SAFETY: an entry in the index is a live allocation.
            if unsafe { mover.should_move(entry.pointer()) } {
                move_entry(state, keyspace, entry);
            }
        }
    }

    fn move_collection(
        &self,
        keyspace: &Keyspace,
        name: &[u8],
        cursor: u64,
        mover: &mut Mover<'_>,
    ) -> Option<u64> {
        let (held, key) = (keyspace.hold(self.table, self.stripe), keyspace.key(name));
        let is_it = |pointer| Entry::from_pointer(pointer).key() == name;
        let entry =
            Entry::from_pointer(held.state().index.find(key.place(), key.tag(), is_it)?.entry);
        let Payload::Large(_) = entry.payload() else { return None };
        // SAFETY: the stripe is locked, and no view of the entry is alive.
        let shared = unsafe { entry.large_mut() };
        mover.arc(shared, || LargeCollection::empty(Kind::List))?.defragment(cursor, mover)
    }
}

fn move_entry(state: &mut StripeState, keyspace: &Keyspace, entry: Entry) {
    let (key, is_it) = (keyspace.key(entry.key()), |pointer| pointer == entry.pointer());
    let found = state.index.find(key.place(), key.tag(), is_it).expect("it came from this index");
    let timed = state.deadlines.find(key.place(), key.tag(), is_it);
    assert_eq!(timed.is_some(), entry.is_timed(), "the index of deadlines has the timed entries");
    // SAFETY: the stripe is locked, and the two indexes have the only other handles.
    let moved = unsafe { entry.relocate() }.pointer();
    state.index.replace(found, moved);
    if let Some(timed) = timed {
        state.deadlines.replace(timed, moved);
    }
}
