//! Decodes a record into the steps with which [`direct`](super::direct) applies it.

use std::collections::BTreeMap;
use std::ops::Range;

use trefoil_clock::Hlc;

use crate::crdt::names::{is_whole, name_of, writes_only};
use crate::crdt::{CounterRun, Order, Place, WriteDetails, position, sums_of_bytes};
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::codec::Table;
use crate::record::{Cause, Claim, Edit, Effect, Note, Scope};

/// A record with more effects on one key takes the full join, because they are compared in pairs.
const KEY_STEPS_MAX: usize = 64;
/// Among more keys than this, a linear search is slower than an index.
const SEARCHED_TARGETS_MAX: usize = 16;

/// The plans of several records, which share their buffers.
#[derive(Default)]
pub(super) struct Plans<'r> {
    targets: Vec<Target<'r>>,
    steps: Vec<Step<'r>>,
    claims: Vec<Claim<'r>>,
    /// The later targets of the plan that is being added.
    index: BTreeMap<(Table, &'r [u8]), usize>,
}

/// The location of a plan in [`Plans`].
#[derive(Clone)]
pub(super) struct PlanId {
    targets: Range<usize>,
    steps: Range<usize>,
    claims: Range<usize>,
    has_completion: bool,
}

/// A record whose effects can all be applied directly, unless they meet concurrent writes.
#[derive(Clone, Copy)]
pub(super) struct Plan<'p> {
    pub(super) targets: &'p [Target<'p>],
    pub(super) steps: &'p [Step<'p>],
    pub(super) claims: &'p [Claim<'p>],
    /// It has the reply of a forwarded command, which must not become part of a merge's result.
    pub(super) has_completion: bool,
}

/// A key of the record.
#[derive(Clone, Copy)]
pub(super) struct Target<'r> {
    pub(super) table: Table,
    pub(super) key: Key<'r>,
    /// The indexes of its first and last step in [`Plan::steps`], and their number.
    first: usize,
    last: usize,
    steps: usize,
}

impl Target<'_> {
    /// Its steps, among all those of its plan.
    #[inline]
    pub(super) fn steps_in<'s, 'r>(
        &self,
        all: &'s [Step<'r>],
    ) -> impl Iterator<Item = &'s Step<'r>> + use<'s, 'r> {
        std::iter::successors(all.get(self.first), |step| all.get(step.next)).take(self.steps)
    }
}

/// One effect that changes a value.
pub(super) struct Step<'r> {
    /// An index into [`Plan::targets`].
    pub(super) target: usize,
    /// The index of the target's next step, if it has one.
    next: usize,
    pub(super) effect: Effect<'r>,
    /// The encoding of `effect`.
    pub(super) encoded: &'r [u8],
    pub(super) notes: Notes,
}

/// The notes that precede an effect.
#[derive(Default)]
pub(super) struct Notes {
    pub(super) details: WriteDetails,
    /// The only place that the effect increments, with its run. Or else the only score that it
    /// overwrites, with the runs that this resets.
    pub(super) counter: Option<(Place, Vec<CounterRun>)>,
    /// It can be applied only if its writer had observed all writes to its key.
    pub(super) needs_all: bool,
    /// It resets the runs of its whole key.
    resets_key: bool,
    /// It overwrites places that the notes name.
    resets_places: bool,
}

impl<'r> Plans<'r> {
    /// Removes all plans, and makes room for `count` with one step each.
    pub(super) fn reset(&mut self, count: usize) {
        self.targets.clear();
        self.targets.reserve(count);
        self.steps.clear();
        self.steps.reserve(count);
        self.claims.clear();
    }

    #[inline]
    pub(super) fn get(&self, id: &PlanId) -> Plan<'_> {
        Plan {
            targets: &self.targets[id.targets.clone()],
            steps: &self.steps[id.steps.clone()],
            claims: &self.claims[id.claims.clone()],
            has_completion: id.has_completion,
        }
    }

    /// The keys of all plans.
    pub(super) fn targets(&self) -> &[Target<'r>] {
        &self.targets
    }

    /// Adds the plan of a record that was written at `stamp`. Returns `None` if the record needs
    /// the full join, which also reports a malformed one.
    #[inline]
    pub(super) fn add(
        &mut self,
        keyspace: &Keyspace,
        stamp: Hlc,
        mut rest: &'r [u8],
    ) -> Option<PlanId> {
        let (targets, steps, claims) = (self.targets.len(), self.steps.len(), self.claims.len());
        let (mut notes, mut noted) = (Notes::default(), None);
        let mut has_completion = false;
        while !rest.is_empty() {
            let before = rest;
            let effect = Effect::decode(&mut rest).ok()?;
            match effect {
                Effect::Note(
                    Note::Events(_) | Note::Unchanged { .. } | Note::Provisional { .. },
                ) => {}
                Effect::Note(Note::Completed(_)) => has_completion = true,
                Effect::Note(Note::Claim(claim)) => self.claims.push(claim),
                _ => {
                    let target = self.target_of(keyspace, targets, effect.key()?);
                    (*noted.get_or_insert(target) == target).then_some(())?;
                    if let Effect::Note(note) = effect {
                        notes.add(note)?;
                        continue;
                    }
                    noted = None;
                    let encoded = &before[..before.len() - rest.len()];
                    let notes = std::mem::take(&mut notes);
                    // A step is large, so it is built and checked where it stays.
                    self.steps.extend(std::iter::once_with(|| Step {
                        target,
                        next: 0,
                        effect,
                        encoded,
                        notes,
                    }));
                    let (step, earlier) = self.steps[steps..].split_last_mut()?;
                    let of_key = &mut self.targets[targets + target];
                    step.notes.complete(&step.effect)?;
                    (of_key.steps < KEY_STEPS_MAX).then_some(())?;
                    step.may_follow(of_key.steps_in(earlier), stamp).then_some(())?;
                    match of_key.steps {
                        0 => of_key.first = earlier.len(),
                        _ => earlier[of_key.last].next = earlier.len(),
                    }
                    of_key.last = earlier.len();
                    of_key.steps += 1;
                }
            }
        }
        (noted.is_none() && self.steps.len() > steps).then_some(PlanId {
            targets: targets..self.targets.len(),
            steps: steps..self.steps.len(),
            claims: claims..self.claims.len(),
            has_completion,
        })
    }

    /// The index of a key among the targets from `start` on.
    #[inline]
    fn target_of(
        &mut self,
        keyspace: &Keyspace,
        start: usize,
        (table, key): (Table, &'r [u8]),
    ) -> usize {
        let own = &self.targets[start..];
        let (searched, len) = (&own[..own.len().min(SEARCHED_TARGETS_MAX)], own.len());
        if let Some(at) = searched.iter().position(|it| it.table == table && it.key.bytes() == key)
        {
            return at;
        }
        if len >= SEARCHED_TARGETS_MAX {
            if len == SEARCHED_TARGETS_MAX {
                self.index.clear();
            }
            let at = *self.index.entry((table, key)).or_insert(len);
            if at < len {
                return at;
            }
        }
        self.targets.push(Target { table, key: keyspace.key(key), first: 0, last: 0, steps: 0 });
        len
    }
}

impl Notes {
    fn add(&mut self, note: Note<'_>) -> Option<()> {
        match note {
            Note::Deadline { deadline_ms, .. } => self.details.deadline_ms = Some(deadline_ms),
            Note::Term { term, .. } => self.details.term = Some(term),
            Note::Ordered { root, .. } => {
                self.details.order = root.map_or(Order::Ordered, Order::Derived);
            }
            Note::Detail { place, scope, sums, .. } if !self.details.is_increment => {
                let counter = (Place::of_bytes(place).ok()?, sums_of_bytes(sums).ok()?);
                match scope {
                    Scope::Sum if !self.resets_places => {
                        self.details.is_increment = true;
                        self.counter = Some(counter);
                    }
                    Scope::Place => {
                        // Any other new value might be no number, and hide concurrent increments.
                        let is_score = counter.0.kind() == Some(Kind::SortedSet);
                        self.counter = (is_score && !self.resets_places).then_some(counter);
                        self.resets_places = true;
                    }
                    Scope::Key => self.resets_key = true,
                    _ => return None,
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Checks the notes against their effect.
    #[inline]
    fn complete(&mut self, effect: &Effect<'_>) -> Option<()> {
        let is_partial = self.resets_places || self.details.is_increment;
        self.details.is_narrow =
            is_partial && matches!(effect, Effect::PutString { creates: false, .. });
        let is_whole = is_whole(effect) && !self.details.is_narrow;
        if self.resets_key && !is_whole || self.resets_places && is_whole {
            return None;
        }
        if self.counter.as_ref().is_some_and(|(place, _)| !writes_only(effect, place)) {
            (!self.details.is_increment).then_some(())?;
            self.counter = None;
        }
        self.needs_all = self.resets_key
            || self.resets_places && self.counter.is_none()
            || matches!(effect, Effect::RaiseRegisters { .. });
        Some(())
    }
}

impl Step<'_> {
    /// The place of [`Notes::counter`].
    pub(super) fn counted(&self) -> Option<&Place> {
        self.notes.counter.as_ref().map(|(place, _)| place)
    }

    /// `earlier` are the previous steps of its key.
    #[inline]
    fn may_follow<'s>(&self, mut earlier: impl Iterator<Item = &'s Step<'s>>, stamp: Hlc) -> bool {
        let is_supported = match self.effect {
            Effect::Edit { edits, .. } => are_supported(edits.kind(), edits.iter(), stamp),
            Effect::PutCollection { content, .. } => {
                are_supported(content.kind(), Edit::of_content(content), stamp)
            }
            Effect::Delete { cause, .. } => cause == Cause::Command,
            Effect::PutString { .. }
            | Effect::SetDeadline { .. }
            | Effect::RaiseRegisters { .. } => true,
            _ => false,
        };
        // Two increments in one record have the same dot, so a join would ignore the second.
        let repeats = |it: &Step<'_>| it.counted() == self.counted();
        let is_countable = |place: &Place| {
            matches!(place.kind(), Some(Kind::String | Kind::Hash | Kind::SortedSet))
                && !earlier.any(repeats)
        };
        is_supported && self.counted().is_none_or(is_countable)
    }
}

/// Documents and JSON need the full join, which finds their orphans.
fn are_supported<'e>(kind: Kind, mut edits: impl Iterator<Item = Edit<'e>>, stamp: Hlc) -> bool {
    let is_valid = |edit| name_of(edit).is_some_and(|it| position::is_valid(it, stamp));
    match kind {
        Kind::List => edits.all(is_valid),
        Kind::Hash | Kind::Set | Kind::SortedSet | Kind::STREAM => true,
        Kind::String | Kind::Other(_) => false,
    }
}
