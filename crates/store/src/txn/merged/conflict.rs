//! Conflicts between concurrent values (siblings): the handler that picks the visible one, and the
//! log of those that lost.

use std::borrow::Cow;

use trefoil_clock::{Dot, Lsn, ShardId};

use crate::crdt::handler::{shown, shown_bytes};
use crate::crdt::{
    Alert, Changes, Clocks, Compile, Conflict, Conflicts, CrdtState, Delta, DotMap, Handler, Place,
    StoredValue, TypedValue, Write,
};
use crate::key::{Key, STRIPES};
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::{Effect, Note};
use crate::sync::MutexGuard;
use crate::txn::edit::Editor;
use crate::txn::{Mode, Outcome, Txn, Writer};

use super::catch_up;
use super::stored_value::Stored;

/// The concurrent values of a string, or of one field or element.
pub struct SiblingGroup<'k> {
    /// The type that was written, or `None` for a deadline.
    pub kind: Option<Kind>,
    /// The field, member or path. It is empty for a whole string.
    pub name: Cow<'k, [u8]>,
    /// The writes, the latest last.
    pub writes: Vec<(Dot, Cow<'k, [u8]>)>,
}

impl Keyspace {
    /// Sets the function that compiles conflict handlers.
    ///
    /// # Panics
    ///
    /// The keyspace is in single-leader mode.
    #[must_use]
    pub fn with_handlers(self, compile: Compile) -> Keyspace {
        let crdt = self.crdt().expect("a keyspace of several regions");
        assert!(crdt.compile.set(compile).is_ok(), "they are made in one way");
        self
    }

    /// The conflict handler, or `None` in single-leader mode.
    #[must_use]
    pub fn handler(&self) -> Option<Handler> {
        Some(self.crdt()?.handler().clone())
    }

    /// The log of values that lost a conflict, or `None` in single-leader mode.
    #[must_use]
    pub fn conflicts(&self) -> Option<MutexGuard<'_, Conflicts>> {
        Some(self.crdt()?.conflicts())
    }

    /// Whether the key still holds the value that lost, so that an operator can choose it. `None`
    /// for a duplicate, and if the key is too large to search.
    ///
    /// The caller must not hold [`Keyspace::conflicts`], which a merge locks after the metadata.
    #[must_use]
    pub fn is_open(&self, conflict: &Conflict) -> Option<bool> {
        let crdt = self.crdt().filter(|_| conflict.duplicate.is_none())?;
        let keys = crdt.keys(conflict.table, self.key(&conflict.key).stripe());
        keys.known.get(&conflict.key).map_or(Some(false), |dots| dots.still_hides(conflict))
    }

    /// Calls `visit` with the database and name of each key that has siblings, until it returns
    /// false.
    pub fn contested(&self, mut visit: impl FnMut(u8, &[u8]) -> bool) {
        let Some(crdt) = self.crdt() else { return };
        for table in self.tables() {
            for stripe in 0..STRIPES {
                let keys = crdt.keys(table, stripe);
                let contested = keys.known.iter().filter(|(_, dots)| dots.has_siblings());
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
    /// The siblings of a key, grouped by field. Each group has the latest write last.
    pub fn siblings(&mut self, key: &Key<'_>) -> Vec<(Box<[u8]>, Vec<Write>)> {
        let Some(crdt) = self.keyspace.crdt() else { return Vec::new() };
        match self.look_up(key) {
            Some((_, entry)) => self.saw(entry.version()),
            None => self.saw_absence(key),
        }
        let keys = crdt.keys(self.table, key.stripe());
        // A sibling that loses does not change the key's version.
        self.saw(keys.last_invisible_merge.0);
        let Some(dots) = keys.known.get(key.bytes()) else { return Vec::new() };
        let siblings = dots.siblings().map(|(place, writes)| {
            (place.name().into(), writes.iter().map(|write| shown(place, write)).collect())
        });
        siblings.collect()
    }

    /// Like [`Txn::siblings`], for tools: it examines only `places_max` places, and lends only
    /// `groups_max` groups to `describe`. Also returns whether there may be more.
    pub fn peek_siblings<T>(
        &self,
        key: &Key<'_>,
        (places_max, groups_max): (usize, usize),
        describe: impl Fn(&SiblingGroup<'_>) -> T,
    ) -> (Vec<T>, bool) {
        let Some(crdt) = self.keyspace.crdt() else { return Default::default() };
        let keys = crdt.keys(self.table, key.stripe());
        let Some(dots) = keys.known.get(key.bytes()) else { return Default::default() };
        let group = |(place, writes): (&Place, &[Write])| {
            let writes = writes.iter().map(|it| (it.dot, shown_bytes(place, &it.value))).collect();
            describe(&SiblingGroup { kind: place.kind(), name: place.name(), writes })
        };
        let mut places = dots.siblings_by_place();
        let mut found = places.by_ref().take(places_max).flatten();
        let groups = found.by_ref().take(groups_max).map(group).collect();
        let has_more = found.next().is_some();
        (groups, has_more || places.next().is_some())
    }

    /// The start of each type's value, if concurrent writes have given the key several types.
    #[must_use]
    pub fn peek_types(&self, key: &Key<'_>, bytes_max: usize) -> Vec<TypedValue> {
        let Some(crdt) = self.keyspace.crdt() else { return Vec::new() };
        let keys = crdt.keys(self.table, key.stripe());
        keys.known.get(key.bytes()).map(|dots| dots.typed_values(bytes_max)).unwrap_or_default()
    }

    /// Replaces the siblings that [`Txn::siblings`] lists under `label` with `value`, as a conflict
    /// handler would. Returns false, and changes nothing, unless the key has a registered type with
    /// exactly one such group of siblings, and the value is valid there.
    pub fn resolve_element(&mut self, key: &Key<'_>, label: &[u8], value: &[u8]) -> bool {
        let (Some(crdt), Some(meta)) = (self.keyspace.crdt(), self.peek(key)) else { return false };
        let keys = crdt.keys(self.table, key.stripe());
        let dots = keys.known.get(key.bytes()).unwrap_or_default();
        let found = dots.siblings().filter_map(|(place, writes)| match place {
            Place::In(kind @ Kind::Other(of), name)
                if *kind == meta.kind && *place.name() == *label =>
            {
                Some((name.clone(), of.resolved(name, &writes.last()?.value, value)?))
            }
            _ => None,
        });
        let found: Vec<_> = found.collect();
        drop(dots);
        drop(keys);
        let ([(name, value)], Ok(mut editor)) = (&found[..], Editor::open(self, *key, meta.kind))
        else {
            return false;
        };
        editor.put_encoded(name, value);
        let mut hidden = Vec::new();
        editor
            .value()
            .as_other()
            .inspect(|it| it.hidden(name, &mut |name, _| hidden.push(name.to_vec())));
        hidden.iter().for_each(|name| _ = editor.remove(name));
        true
    }

    /// Runs `merge`, which merges `delta` into `dots`, and logs the values that this hides.
    pub(super) fn noting_conflicts<T>(
        &self,
        (key, delta): (&[u8], &Delta),
        clocks: Clocks<'_>,
        dots: &mut DotMap,
        merge: impl FnOnce(&mut DotMap) -> T,
    ) -> T {
        let before = dots.hidden_before(delta);
        let key = (self.table, key);
        let overlaps = dots.overlapping_patches(key, delta, clocks);
        let merged = merge(dots);
        let mut record = |conflict| self.raise(Alert::Conflict(conflict));
        before.new_conflicts(key, delta, dots, &mut record);
        overlaps.into_iter().chain(dots.patched_increments(key)).for_each(record);
        merged
    }

    /// Adds the conflicts that the replayed record `lsn` lists to the conflict log.
    pub(crate) fn recall_conflicts<'e>(
        keyspace: &Keyspace,
        lsn: Lsn,
        effects: impl Iterator<Item = &'e Effect<'e>>,
    ) {
        let Some(crdt) = keyspace.crdt() else { return };
        for effect in effects {
            if let Effect::Note(note) = effect
                && let Ok(conflict) = Conflict::decode(note)
            {
                crdt.raise(lsn, Alert::Conflict(conflict));
            }
        }
    }

    /// Recomputes the visible value of every key that has siblings. The transaction must be
    /// exclusive.
    pub(super) fn show_contested(&mut self, crdt: &CrdtState) {
        let before = self.table;
        for table in self.keyspace.tables() {
            self.table = table;
            for stripe in 0..STRIPES {
                let mut keys = crdt.keys(table, stripe);
                catch_up(crdt, &mut keys, None);
                let contested = keys.known.iter().filter(|(_, dots)| dots.has_siblings());
                let contested: Vec<_> =
                    contested.map(|(key, dots)| (key.to_vec(), dots.into_owned())).collect();
                drop(keys);
                for (name, dots) in contested {
                    let key = self.keyspace.key(&name);
                    let class = Stored::new(self.look_up(&key), self.keyspace.hasher()).class();
                    let places = dots.siblings().map(|(place, _)| place.clone());
                    let places = places.filter(|place| place.class() == class).collect();
                    let changes = Changes { clears: false, places };
                    let places = changes.places.iter();
                    self.show_noting_orphans(&key, (&changes, &dots), places, |_| false);
                }
                self.let_go();
            }
        }
        self.table = before;
    }
}

/// Sets the conflict handler for all regions. An empty `source` restores last-write-wins. The
/// caller holds the exclusive gate. `dot` names the original write if this call only relays it. The
/// values that the handler resolves are logged after it in the same record.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn set_handler(
    keyspace: &Keyspace,
    writer: &mut Writer,
    (name, source): (&[u8], &[u8]),
    dot: Option<Dot>,
) -> Outcome {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::exclusive(keyspace, writer, 0);
    txn.is_common = true;
    let own = crdt.name(txn.begin(source.len() + 64).hlc, ShardId(0));
    let note = Note::Handler { dot: dot.unwrap_or(own), name, source };
    note.encode(txn.writer.log.effects());
    if crdt.install_handler(&note) {
        // These changes are not replicated as writes: other regions compute them themselves.
        txn.mode = Mode::Merging;
        txn.show_contested(crdt);
    }
    txn.commit()
}
