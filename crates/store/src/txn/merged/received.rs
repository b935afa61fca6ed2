//! Decodes the notes of a replication message, a few at a time and each only once.
//!
//! Merging is dominated by cache misses, so the keys of those records are prefetched together.

use super::plan::{Plan, PlanId, Plans};
use crate::keyspace::Keyspace;
use crate::record::{DecodeError, Effect, Note};

/// The most notes that are decoded at a time, and the bytes after which no further one is.
const AHEAD: usize = 16;
const AHEAD_BYTES: usize = 16 << 10;

/// The next notes of a message.
#[derive(Default)]
pub struct ReceivedNotes<'r> {
    notes: Vec<(Note<'r>, usize, Option<PlanId>)>,
    plans: Plans<'r>,
}

/// One of the [`ReceivedNotes`].
#[derive(Clone, Copy)]
pub struct Received<'p> {
    /// The note.
    pub note: &'p Note<'p>,
    /// The length of its encoding.
    pub len: usize,
    pub(super) plan: Option<Plan<'p>>,
}

impl<'r> ReceivedNotes<'r> {
    /// Replaces the notes with the first ones in `bytes`, and prefetches what they will need.
    ///
    /// # Errors
    /// The first note is malformed.
    pub fn decode(&mut self, keyspace: &Keyspace, bytes: &'r [u8]) -> Result<(), DecodeError> {
        self.notes.clear();
        self.notes.reserve(AHEAD);
        self.plans.reset(AHEAD);
        let mut rest = bytes;
        while !rest.is_empty() && self.notes.len() < AHEAD && bytes.len() - rest.len() < AHEAD_BYTES
        {
            let before = rest.len();
            let note = match Effect::decode(&mut rest) {
                Ok(Effect::Note(note)) => note,
                _ if !self.notes.is_empty() => break,
                other => return Err(other.err().unwrap_or(DecodeError::NotAPut)),
            };
            let plan = match note {
                Note::Merged { dot, effects, .. } => self.plans.add(keyspace, dot.stamp, effects),
                _ => None,
            };
            self.notes.push((note, before - rest.len(), plan));
        }
        self.prefetch(keyspace);
        Ok(())
    }

    fn prefetch(&self, keyspace: &Keyspace) {
        let (mut keys, targets) = ([None; AHEAD], self.plans.targets());
        let Some(crdt) = keyspace.crdt().filter(|_| !targets.is_empty()) else { return };
        for (key, target) in keys.iter_mut().zip(targets) {
            keyspace.prefetch_stripe_in_table(target.table, target.key.hash());
            crdt.prefetch(target.table, target.key.stripe());
            *key = Some((target.table, target.key.hash()));
        }
        keyspace.prefetch_keys(keys, &crossbeam_epoch::pin());
        keys.iter().flatten().for_each(|(table, key)| crdt.prefetch_deferred(*table, key.stripe()));
    }

    /// The notes, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Received<'_>> {
        self.notes.iter().map(|(note, len, plan)| Received {
            note,
            len: *len,
            plan: plan.as_ref().map(|id| self.plans.get(id)),
        })
    }
}

impl<'p> Received<'p> {
    /// Whether it is a record that only writes keys, in the usual ways.
    #[inline]
    #[must_use]
    pub fn is_ordinary(&self) -> bool {
        self.plan.is_some()
    }

    /// Whether it is a record that a change of primary can void.
    #[inline]
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        matches!(self.note, Note::Merged { effects, .. } if Note::is_provisional(effects))
    }

    /// Calls `visit` with each effect of a record. It may leave out notes.
    #[inline]
    pub fn visit_effects(&self, mut visit: impl FnMut(&Effect<'p>)) {
        match (&self.plan, self.note) {
            (Some(plan), _) => plan.steps.iter().for_each(|step| visit(&step.effect)),
            (None, &Note::Merged { mut effects, .. }) => {
                std::iter::from_fn(|| Effect::decode(&mut effects).ok()).for_each(|it| visit(&it));
            }
            (None, _) => {}
        }
    }
}
