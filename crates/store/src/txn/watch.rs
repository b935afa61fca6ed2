//! WATCH: detects whether a key has changed between two transactions.

use super::Txn;
use crate::entry::Entry;
use crate::index::Found;
use crate::key::{Key, STRIPES};
use crate::watches::Registration;

/// The state of a key when it was watched.
pub struct Watch(State);

enum State {
    /// One record can give keys in two tables the same version, so swaps are counted too.
    Present {
        version: u64,
        swaps: u64,
    },
    Missing(Registration),
}

impl Txn<'_> {
    /// Starts watching a key of a database, which it selects. It must hold the key's stripe.
    pub fn watch(&mut self, db: u8, key: &Key<'_>) -> Watch {
        self.select(db);
        Watch(match self.peek(key) {
            Some(meta) => State::Present { version: meta.version, swaps: self.keyspace.swaps(db) },
            None => {
                let expired = self.look_up(key).map(|(_, entry)| entry.version());
                State::Missing(self.keyspace.watches.add(self.table, key, expired))
            }
        })
    }

    /// Whether a key is unchanged since [`Txn::watch`] was called with the same arguments.
    pub fn is_unchanged(&mut self, db: u8, key: &Key<'_>, watch: &Watch) -> bool {
        self.select(db);
        match (self.peek(key), &watch.0) {
            (Some(meta), &State::Present { version, swaps }) => {
                meta.version == version && self.keyspace.swaps(db) == swaps
            }
            (None, State::Missing(registration)) => {
                !registration.has_existed(self.look_up(key).map(|(_, entry)| entry.version()))
            }
            _ => false,
        }
    }

    /// Reports to the watches of missing keys that an entry is about to be removed.
    #[inline]
    pub(super) fn report_removal(&mut self, key: &Key<'_>, found: Found) {
        let (watches, entry) = (&self.keyspace.watches, Entry::from_pointer(found.entry));
        if watches.has_any(key.stripe() as u16) && !self.defers_removal(key, entry) {
            watches.on_removal(self.table, key, entry.version());
        }
    }

    /// Moves the watches of missing keys along with two databases that are about to be swapped. The
    /// transaction is exclusive.
    pub(super) fn swap_watches(&mut self, a: u8, b: u8) {
        let keyspace = self.keyspace;
        let (a, b) = (keyspace.table_of(a), keyspace.table_of(b));
        for stripe in (0..STRIPES as u16).filter(|&it| a != b && keyspace.watches.has_any(it)) {
            self.release_exclusive_locks();
            let (a, b) = (keyspace.hold(a, stripe), keyspace.hold(b, stripe));
            keyspace.watches.for_each(stripe, |watch| {
                let mut moves = [(&a, &b), (&b, &a)].into_iter();
                let Some((from, to)) = moves.find(|it| it.0.table == watch.table) else { return };
                watch.note(watch.entry_in(from).map(Entry::version));
                let expired = watch.entry_in(to).filter(|&entry| self.has_expired(entry));
                (watch.table, watch.expired) = (to.table, expired.map(Entry::version));
            });
        }
    }
}
