//! Tentative writes: changes that a transaction can still roll back (ADR 32).
//!
//! A script discovers its keys while it runs, so it locks stripes out of order and must be able to
//! give up. Its writes change the values in place, after saving a copy of each old entry. The copy
//! shares large values copy-on-write.
//!
//! The record gets its LSN only when the writes are confirmed, with every stripe held. The log
//! order therefore agrees with the order in which transactions used each key, and a rollback leaves
//! no gap in the log.
//!
//! Invariants: no stripe is released while writes are tentative; [`TENTATIVE`] is never visible
//! outside the transaction; the CRDT metadata and the log change only on confirmation.

#[cfg(all(test, shuttle))]
mod interleavings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use trefoil_clock::Lsn;

use crate::collection::LazyFreeQueue;
use crate::crdt::{Amount, Place};
use crate::entry::Entry;
use crate::key::{Key, KeyHash};
use crate::keyspace::release::free;
use crate::kind::Kind;
use crate::record::codec::Table;
use crate::record::{Effect, LogBuffer, Stamp};
use crate::types::Registered;
use crate::types::stream::Stream;

use super::elements::typed_of;
use super::merged::{LocalClaim, Pending, Reach};
use super::mutate::mutation;
use super::{StripeId, Txn};

/// The version of whatever was changed tentatively: the highest that an entry can hold.
const TENTATIVE: u64 = (1 << 48) - 1;

/// The most bytes of a value that are copied so that a write can be rolled back.
const COPY_BYTES_MAX: usize = 256 << 10;
/// The most groups and consumers of a stream that are copied for the same purpose.
const CONSUMERS_MAX: usize = 1_000;

/// The state that a transaction needs to confirm or roll back its tentative writes.
#[derive(Default)]
pub(super) struct UndoLog {
    /// Oldest first. A key can appear more than once.
    saved: Vec<SavedKey>,
    /// From the first write on: the worker's log buffer. The effects go to a temporary one
    /// meanwhile.
    log: Option<LogBuffer>,
    /// In the merging modes: the effects that the CRDT metadata does not have yet.
    pending: Vec<Pending>,
    /// In the merging modes: the incremented scores before rounding, by table, key and member.
    scores: BTreeMap<(Table, Box<[u8]>, Place), Amount>,
    /// The keys that were written and then deleted, and may be watched.
    removed: Vec<(Table, Box<[u8]>)>,
    /// A large value was deleted or replaced, so a saved entry may be its last owner.
    has_large_garbage: bool,
}

/// A key as it was before a write.
struct SavedKey {
    table: Table,
    name: Box<[u8]>,
    hash: KeyHash,
    /// An owned copy that is in no index. `None` if the key did not exist.
    entry: Option<Entry>,
    /// The `last_delete` of its stripe.
    last_delete: u64,
}

impl Txn<'_> {
    /// Runs `body` with tentative writes, which are confirmed if it returns `Ok` and rolled back
    /// otherwise. Meanwhile [`Txn::try_reach`] succeeds for every stripe that is free. Observers
    /// also see changes that are rolled back.
    ///
    /// # Errors
    /// The error of `body`.
    ///
    /// # Panics
    /// The transaction is exclusive or has written. A panic in `body` aborts the process.
    pub fn tentatively<T, E>(
        &mut self,
        body: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        assert!(!self.exclusive && self.stamp.is_none(), "only a first write can be tentative");
        let (seen, arrivals) = (self.seen, self.writer.arrivals.len());
        let expiries = [&self.tally.expired, &self.tally.expired_fields].map(|it| (it, it.get()));
        self.undo = Some(Box::default());
        mutation(|| {
            let result = body(self);
            let (mut undo, table) = (*self.undo.take().expect("it was set above"), self.table);
            let record = undo.log.take().map(|log| std::mem::replace(&mut self.writer.log, log));
            self.stamp = None;
            if result.is_ok() {
                self.confirm(&undo, record.as_ref());
            } else {
                self.roll_back(&undo);
                self.seen = seen;
                self.writer.arrivals.truncate(arrivals);
                expiries.iter().for_each(|(count, before)| count.add(before - count.get()));
            }
            self.table = table;
            result
        })
    }

    /// Whether the transaction is inside [`Txn::tentatively`].
    #[inline(always)]
    #[must_use]
    pub fn is_tentative(&self) -> bool {
        self.undo.is_some()
    }

    /// Whether a tentative write to a key copies little. The transaction holds the key's stripe.
    pub fn is_cheap_to_undo(&mut self, db: u8, key: &Key<'_>) -> bool {
        let table = std::mem::replace(&mut self.table, self.keyspace.table_of(db));
        let found = self.look_up(key);
        self.table = table;
        found.is_none_or(|(_, entry)| match entry.kind() {
            // A copy would lose the document's cache and its author.
            Kind::Other(Registered::Document) => false,
            Kind::List | Kind::Set | Kind::Hash | Kind::SortedSet => true,
            // A stream's entries are shared with its copy, but its groups and consumers are not.
            Kind::STREAM => typed_of::<Stream>(entry).is_some_and(|stream| {
                let groups = stream.groups().take(CONSUMERS_MAX + 1);
                groups.map(|(_, group)| 1 + group.consumers().len()).sum::<usize>() <= CONSUMERS_MAX
            }),
            Kind::String | Kind::Other(_) => entry.memory() <= COPY_BYTES_MAX,
        })
    }

    /// The stripes that the transaction holds.
    pub fn held_stripes(&self) -> impl Iterator<Item = StripeId> {
        self.first.iter().chain(&self.rest).map(|held| StripeId::new(held.table, held.number))
    }

    /// Opens the temporary record at the first tentative write.
    #[inline(never)]
    pub(super) fn begin_tentative(&mut self, size_hint: usize) -> Stamp {
        let hlc = self.keyspace.sequencer().reserve(self.writer.now_ms);
        let stamp = Stamp { lsn: Lsn(TENTATIVE), hlc };
        let undo = self.undo.as_mut().expect("the caller has checked");
        undo.log = Some(std::mem::take(&mut self.writer.log));
        // Scripts usually write several keys.
        self.writer.log.begin(stamp, size_hint.max(512));
        self.stamp = Some(stamp);
        stamp
    }

    /// Saves the key of an effect that is about to be logged and applied.
    #[inline(never)]
    pub(super) fn on_tentative_effect(&mut self, effect: &Effect<'_>, reach: Reach<'_>) {
        let (_, name) = effect.key().expect("only an exclusive transaction changes whole tables");
        if self.keyspace.crdt().is_some() {
            let pending = Pending::Write(self.pending_write(effect, reach));
            self.undo.as_mut().expect("the caller has checked").pending.push(pending);
        }
        // An editor changes a value before it logs, so it has saved its key already.
        if matches!(effect, Effect::Edit { .. }) {
            return;
        }
        let key = self.key(name);
        let entry = self.look_up(&key).map(|(_, entry)| entry);
        self.save(&key, entry);
        let undo = self.undo.as_mut().expect("the caller has checked");
        undo.has_large_garbage |= !matches!(effect, Effect::SetDeadline { .. })
            && entry.is_some_and(|entry| entry.memory() >= LazyFreeQueue::MEMORY_MIN);
    }

    /// Whether a tentative write has incremented the key, which the CRDT metadata does not show.
    pub(super) fn has_pending_increment(&self, key: &Key<'_>) -> bool {
        let mut pending = self.undo.iter().flat_map(|undo| &undo.pending);
        pending.any(|it| it.increments((self.table, key.bytes()), self.effects_since(0)))
    }

    /// Whether a tentative patch of the key has a copy of its string.
    pub(super) fn has_pending_base(&self, key: &Key<'_>) -> bool {
        let mut pending = self.undo.iter().flat_map(|undo| &undo.pending);
        pending.any(|it| it.has_base((self.table, key.bytes()), self.effects_since(0)))
    }

    /// Keeps a claim until the writes are confirmed.
    pub(super) fn on_tentative_claim(&mut self, claim: LocalClaim) {
        let pending = Pending::Claim(self.effects_since(0).len(), claim);
        self.undo.as_mut().expect("the caller has checked").pending.push(pending);
    }

    /// Keeps the exact result of a tentative increment, from which other replicas will continue.
    pub(super) fn on_tentative_score(&mut self, key: &[u8], place: &Place, sum: Amount) {
        if let Some(undo) = &mut self.undo {
            undo.scores.insert((self.table, key.into(), place.clone()), sum);
        }
    }

    /// The exact result of the last tentative increment of a score.
    pub(super) fn tentative_score(&self, key: &[u8], place: &Place) -> Option<Amount> {
        let undo = self.undo.as_ref().filter(|undo| !undo.scores.is_empty())?;
        undo.scores.get(&(self.table, key.into(), place.clone())).copied()
    }

    /// Keeps the removal of a tentatively written entry for the watches, which must not see it
    /// unless it is confirmed. Returns false for any other entry.
    pub(super) fn defers_removal(&mut self, key: &Key<'_>, entry: Entry) -> bool {
        let undo = self.undo.as_mut().filter(|_| entry.version() == TENTATIVE);
        undo.map(|undo| undo.removed.push((self.table, key.bytes().into()))).is_some()
    }

    /// Saves a key's current entry, unless a tentative write has changed it before.
    #[inline(never)]
    pub(super) fn save(&mut self, key: &Key<'_>, entry: Option<Entry>) {
        if entry.is_some_and(|entry| entry.version() == TENTATIVE) {
            return;
        }
        let saved = SavedKey {
            table: self.table,
            name: key.bytes().into(),
            hash: key.hash(),
            entry: entry.map(|entry| Entry::new(&entry.content())),
            last_delete: self.held(key.stripe() as u16).state().last_delete,
        };
        self.undo.as_mut().expect("the caller has checked").saved.push(saved);
    }

    /// Logs the temporary record under a real stamp, gives the changed keys its version and frees
    /// the saved entries.
    fn confirm(&mut self, undo: &UndoLog, record: Option<&LogBuffer>) {
        let version = record.map_or(0, |record| {
            let effects = record.effects_since(0);
            let stamp = self.begin(effects.len());
            self.log_pending(effects, &undo.pending);
            stamp.lsn.0
        });
        for (table, name) in &undo.removed {
            self.keyspace.watches.on_removal(*table, &self.keyspace.key(name), version);
        }
        for saved in &undo.saved {
            self.table = saved.table;
            let key = Key::hashed(&saved.name, saved.hash);
            let state = self.held(key.stripe() as u16).state_mut();
            if state.last_delete == TENTATIVE {
                state.last_delete = version;
            }
            let current = self.look_up(&key).map(|(_, entry)| entry);
            if let Some(current) = current.filter(|entry| entry.version() == TENTATIVE) {
                current.set_version(version);
            }
            let Some(old) = saved.entry else { continue };
            // Usually the old value shares all but a few nodes with the new one.
            let removed = old.memory().saturating_sub(current.map_or(0, Entry::memory));
            if undo.has_large_garbage || removed >= LazyFreeQueue::MEMORY_MIN {
                // SAFETY: the copy is in no index, and the undo log is not used again.
                unsafe { free(self.keyspace, old) };
            } else {
                // SAFETY: as above.
                unsafe { old.free() };
            }
        }
    }

    /// Restores and frees the saved entries, newest first, so that the oldest copy of a key wins.
    fn roll_back(&mut self, undo: &UndoLog) {
        for saved in undo.saved.iter().rev() {
            self.table = saved.table;
            let key = Key::hashed(&saved.name, saved.hash);
            match (self.look_up(&key), saved.entry) {
                (Some((found, current)), Some(old)) => {
                    self.overwrite(&key, found, current, &old.content());
                }
                (Some((found, _)), None) => self.remove(&key, found),
                (None, Some(old)) => self.add(&key, &old.content()),
                (None, None) => {}
            }
            self.held(key.stripe() as u16).state_mut().last_delete = saved.last_delete;
            if let Some(old) = saved.entry {
                // SAFETY: the copy is in no index, and the undo log is not used again.
                unsafe { old.free() };
            }
        }
    }
}
