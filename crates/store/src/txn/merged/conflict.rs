//! Values that compete: which of them is shown, and what is noted of those that are not.

use trefoil_clock::{Dot, ShardId};

use crate::key::{Key, STRIPES};
use crate::keyspace::Keyspace;
use crate::merge::handler::shown;
use crate::merge::{
    Changes, Compile, Conflict, Conflicts, Delta, Handler, Lately, Recent, Shown, Write,
};
use crate::record::Note;
use crate::sync::MutexGuard;
use crate::txn::{Mode, Outcome, Txn, Writer};

use super::catch_up;
use super::show::Stored;

impl Keyspace {
    /// The same, where handlers of conflicts are made so.
    ///
    /// # Panics
    /// It is written by one region only.
    #[must_use]
    pub fn with_handlers(self, compile: Compile) -> Keyspace {
        let lately = self.lately().expect("a keyspace of several regions");
        assert!(lately.compile.set(compile).is_ok(), "they are made in one way");
        self
    }

    /// The handler of conflicts. None: one region writes this keyspace.
    #[must_use]
    pub fn handler(&self) -> Option<Handler> {
        Some(self.lately()?.handler().clone())
    }

    /// Values that gave way to others. None: one region writes this keyspace.
    #[must_use]
    pub fn conflicts(&self) -> Option<MutexGuard<'_, Conflicts>> {
        Some(self.lately()?.conflicts())
    }

    /// Keys that values compete for: of each database and name, until `visit` has enough.
    pub fn contested(&self, mut visit: impl FnMut(u8, &[u8]) -> bool) {
        let Some(lately) = self.lately() else { return };
        for table in self.tables() {
            for stripe in 0..STRIPES {
                let keys = lately.keys(table, stripe);
                let contested = keys.known.iter().filter(|(_, recent)| recent.has_siblings());
                for (key, _) in contested {
                    if !visit(self.db_of(table), key) {
                        return;
                    }
                }
            }
        }
    }
}

impl Txn<'_> {
    /// Values that compete for a key: by the field, each list with the latest one last.
    pub fn siblings(&mut self, key: &Key<'_>) -> Vec<(Box<[u8]>, Vec<Write>)> {
        let Some(lately) = self.keyspace.lately() else { return Vec::new() };
        let keys = lately.keys(self.table, key.stripe());
        let Some(recent) = keys.known.get(key.bytes()) else { return Vec::new() };
        let siblings = recent.siblings().map(|(place, writes)| {
            let kind = place.kind().expect("deadlines do not compete");
            (place.name().into(), writes.iter().map(|write| shown(kind, write)).collect())
        });
        siblings.collect()
    }

    /// Notes what a record has overruled, or was overruled by.
    pub(super) fn note_conflicts(
        &self,
        lately: &Lately,
        key: &[u8],
        delta: &Delta,
        recent: &Recent,
    ) {
        for (place, said) in &delta.places {
            let Some(kind) = place.kind() else { continue };
            let new = said.writes.iter().flatten().map(|write| write.dot).max();
            let Some(([earlier @ .., latest], new)) = recent.competing(place).zip(new) else {
                continue;
            };
            let clashes = |write: &&Write| {
                (write.dot == new || latest.dot == new) && write.value != latest.value
            };
            for write in earlier.iter().filter(clashes) {
                lately.conflicts().add(Conflict {
                    table: self.table,
                    key: key.into(),
                    name: place.name().into(),
                    kept: shown(kind, latest),
                    lost: shown(kind, write),
                });
            }
        }
    }

    /// Shows keys that values compete for anew. The transaction is alone.
    pub(super) fn show_contested(&mut self, lately: &Lately) {
        let before = self.table;
        for table in self.keyspace.tables() {
            self.table = table;
            for stripe in 0..STRIPES {
                let mut keys = lately.keys(table, stripe);
                catch_up(lately, &mut keys, None);
                let contested = keys.known.iter().filter(|(_, recent)| recent.has_siblings());
                let contested: Vec<_> =
                    contested.map(|(key, recent)| (key.to_vec(), recent.into_owned())).collect();
                drop(keys);
                for (name, recent) in contested {
                    let key = self.keyspace.key(&name);
                    let class = Stored::new(self.look_up(&key), self.keyspace.hasher()).class();
                    let places = recent.siblings().map(|(place, _)| place.clone());
                    let places = places.filter(|place| place.class() == class).collect();
                    self.show(&key, &Changes { clears: false, places }, &recent);
                }
                self.let_go();
            }
        }
        self.table = before;
    }
}

/// Sets the handler of conflicts for all regions; without a source the latest value is shown. The caller holds the exclusive gate. `dot`
/// is the record that has set it elsewhere, if this is only told on. What it decides stands behind it in the same record.
///
/// # Panics
/// The keyspace is written by one region only.
pub fn set_handler(
    keyspace: &Keyspace,
    writer: &mut Writer,
    (name, source): (&[u8], &[u8]),
    dot: Option<Dot>,
) -> Outcome {
    let lately = keyspace.lately().expect("a keyspace of several regions");
    let mut txn = Txn::exclusive(keyspace, writer, 0);
    txn.is_common = true;
    let own = lately.name(txn.begin(source.len() + 64).hlc, ShardId(0));
    let note = Note::Handler { dot: dot.unwrap_or(own), name, source };
    note.encode(txn.writer.log.effects());
    if lately.handle_by(&note) {
        // No statement of this region: others come to it themselves.
        txn.mode = Mode::Merging;
        txn.show_contested(lately);
    }
    txn.commit()
}
