//! Merges a remote record without building its deltas, if it conflicts with nothing.
//!
//! If the writer had observed every value that the record replaces, its effects are applied as they
//! are, and their metadata is kept as for local writes: deferred if the key has no dot map. Writes
//! to other elements of the same collection, and other increments, may be concurrent.
//!
//! A removal leaves no metadata, so a concurrent one shows only in the stored value. The full join
//! is therefore needed if the key is missing, or if the record might remove its last element.
//!
//! Invariants: the whole record is checked before anything changes. The result is that of the full
//! join, which the random histories in `tests` compare it with.

use trefoil_clock::{Dot, Shards, VersionVector};

use super::local::note_write;
use super::{Foreign, Reach, Stored, catch_up};
use crate::collection::element::split_positioned;
use crate::crdt::effects::KeyWrite;
use crate::crdt::{
    Changes, Clocks, CounterRun, CrdtState, DotMap, KeyClaim, OwnedPut, Place, StoredValue, Write,
    WriteDetails, position, sums_of_bytes,
};
use crate::entry::Entry;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::codec::Table;
use crate::record::{Cause, Claim, Edit, Edits, Effect, Note, Scope};
use crate::txn::edit::Editor;
use crate::txn::{Deadline, Kept, Mode, Outcome, StripeId, Txn, Writer};

/// A record with more effects takes the full join, because keys are found by linear search.
const STEPS_MAX: usize = 64;

/// A decoded record whose effects can all be applied directly, unless they meet concurrent writes.
#[derive(Default)]
struct Plan<'r> {
    targets: Vec<Target<'r>>,
    steps: Vec<Step<'r>>,
    claims: Vec<Claim<'r>>,
}

/// One effect that changes a value.
struct Step<'r> {
    /// An index into [`Plan::targets`].
    target: usize,
    effect: Effect<'r>,
    notes: Notes,
    /// The effect and its value if it writes a large collection, built before any lock is taken.
    large: Option<Box<(OwnedPut, Kept)>>,
}

/// The notes that precede an effect.
#[derive(Default)]
struct Notes {
    /// The key that they name, as an index into [`Plan::targets`].
    target: Option<usize>,
    kept_deadline: Option<u64>,
    term: Option<Dot>,
    increment: Option<(Place, Vec<CounterRun>)>,
    /// The effect overwrites a score, and `increment` has the runs that this resets.
    resets: bool,
}

/// A key of the record.
struct Target<'r> {
    table: Table,
    key: Key<'r>,
    /// Its dot map, while that is taken out of the dot store.
    dots: Option<DotMap>,
    /// Its version before the record.
    version: Option<u64>,
}

/// The state of a key after the steps that have been checked so far.
struct Forecast<'t> {
    stored: Stored<'t>,
    dots: Option<&'t DotMap>,
    kind: Option<Kind>,
    deadline: Option<u64>,
    /// The number of elements that the steps remove.
    removed: u64,
    /// A step has written the whole key, so `stored` is outdated.
    is_replaced: bool,
}

/// Merges a record whose first effect has been decoded. Returns `None`, and changes nothing, if it
/// needs the full join.
pub(super) fn merge_directly<'r>(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign: &Foreign<'r>,
    effects: (Effect<'r>, &'r [u8]),
    report: &mut dyn FnMut(&Writer),
) -> Option<Outcome> {
    let mut plan = Plan::decode(keyspace, foreign.dot, effects)?;
    for Step { effect, large, .. } in &mut plan.steps {
        if let Effect::PutCollection { content, .. } = *effect {
            let with_value = |put| Box::new((put, Kept::of_content(keyspace.hasher(), content)));
            *large = OwnedPut::of_large(effect).map(with_value);
        }
    }
    let mut txn = match &plan.targets[..] {
        [only] => Txn::single_in_table(keyspace, writer, only.table, &only.key),
        targets => {
            let stripes = targets.iter().map(|it| StripeId::new(it.table, it.key.stripe() as u16));
            Txn::several(keyspace, writer, 0, &mut stripes.collect())
        }
    };
    txn.run_plan(keyspace.crdt()?, plan, foreign).then(|| txn.commit_and_report(report))
}

impl<'r> Plan<'r> {
    /// Returns `None` for a malformed record too, which the full join then reports.
    fn decode(
        keyspace: &Keyspace,
        dot: Dot,
        (mut effect, mut rest): (Effect<'r>, &'r [u8]),
    ) -> Option<Plan<'r>> {
        let (mut plan, mut notes) = (Plan::default(), Notes::default());
        loop {
            match effect {
                Effect::Note(
                    Note::Events(_) | Note::Unchanged { .. } | Note::Provisional { .. },
                ) => {}
                Effect::Note(Note::Claim(claim)) => plan.claims.push(claim),
                _ => {
                    let target = plan.target_of(keyspace, effect.key()?);
                    (*notes.target.get_or_insert(target) == target).then_some(())?;
                    match effect {
                        Effect::Note(note) => notes.add(note)?,
                        _ => {
                            let notes = std::mem::take(&mut notes);
                            let step = Step { target, effect, notes, large: None };
                            plan.accepts(&step, dot).then(|| plan.steps.push(step))?;
                        }
                    }
                }
            }
            if rest.is_empty() {
                return notes.target.is_none().then_some(plan);
            }
            effect = Effect::decode(&mut rest).ok()?;
        }
    }

    fn target_of(&mut self, keyspace: &Keyspace, (table, key): (Table, &'r [u8])) -> usize {
        let found = self.targets.iter().position(|it| it.table == table && it.key.bytes() == key);
        found.unwrap_or_else(|| {
            self.targets.push(Target { table, key: keyspace.key(key), dots: None, version: None });
            self.targets.len() - 1
        })
    }

    fn accepts(&self, step: &Step<'_>, dot: Dot) -> bool {
        let is_supported = match step.effect {
            Effect::Edit { edits, .. } => are_supported(edits.kind(), edits.iter(), dot),
            Effect::PutCollection { content, .. } => {
                are_supported(content.kind(), Edit::of_content(content), dot)
            }
            Effect::Delete { cause, .. } => cause == Cause::Command,
            effect => matches!(effect, Effect::PutString { .. } | Effect::SetDeadline { .. }),
        };
        // Two increments in one record have the same dot, so a join would ignore the second.
        let repeats =
            |it: &Step<'_>| (it.target, it.incremented()) == (step.target, step.incremented());
        let is_single = |place| writes_only(&step.effect, place) && !self.steps.iter().any(repeats);
        is_supported && self.steps.len() < STEPS_MAX && step.incremented().is_none_or(is_single)
    }
}

/// Documents and JSON need the full join, which finds their orphans.
fn are_supported<'e>(kind: Kind, mut edits: impl Iterator<Item = Edit<'e>>, dot: Dot) -> bool {
    let is_valid = |edit| name_of(edit).is_some_and(|it| position::is_valid(it, dot.stamp));
    match kind {
        Kind::List => edits.all(is_valid),
        Kind::Hash | Kind::Set | Kind::SortedSet | Kind::STREAM => true,
        Kind::String | Kind::Other(_) => false,
    }
}

/// Whether an effect stores a number at `place`, and nothing else.
fn writes_only(effect: &Effect<'_>, place: &Place) -> bool {
    match (*effect, place) {
        (Effect::PutString { creates, deadline, .. }, _) => {
            *place == Place::string() && !(creates && deadline.is_some())
        }
        (Effect::Edit { edits, .. }, Place::In(kind @ (Kind::Hash | Kind::SortedSet), name)) => {
            let stored = |edit| name_of(edit).filter(|_| !matches!(edit, Edit::Remove(_)));
            edits.kind() == *kind && edits.iter().map(stored).eq([Some(&**name)])
        }
        _ => false,
    }
}

/// The name of the place that an edit writes.
fn name_of(edit: Edit<'_>) -> Option<&[u8]> {
    match edit {
        Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element) => {
            Some(split_positioned(element).0)
        }
        Edit::Add(name)
        | Edit::Set(name, _)
        | Edit::SetUntil(name, ..)
        | Edit::Score(name, _)
        | Edit::Remove(name) => Some(name),
        Edit::RemoveRange(..) => None,
    }
}

impl Notes {
    fn add(&mut self, note: Note<'_>) -> Option<()> {
        match note {
            Note::Deadline { deadline_ms, .. } => self.kept_deadline = Some(deadline_ms),
            Note::Term { term, .. } => self.term = Some(term),
            Note::Detail { place, scope, sums, .. } if self.increment.is_none() => {
                let place = Place::of_bytes(place).ok()?;
                // Any other new value might be no number, and hide concurrent increments.
                self.resets = scope == Scope::Place && place.kind() == Some(Kind::SortedSet);
                (self.resets || scope == Scope::Sum).then_some(())?;
                self.increment = Some((place, sums_of_bytes(sums).ok()?));
            }
            _ => return None,
        }
        Some(())
    }
}

impl Step<'_> {
    fn incremented(&self) -> Option<&Place> {
        self.notes.increment.as_ref().map(|(place, _)| place)
    }
}

impl Forecast<'_> {
    /// Whether a step replaces only values that its writer had `seen`. Advances the forecast.
    fn admits(&mut self, step: &Step<'_>, seen: &VersionVector) -> bool {
        let (exists, creates) = (self.kind.is_some(), step.effect.creates());
        let is_other_deadline = |kept| creates || self.deadline != Some(kept);
        if exists && creates || step.notes.kept_deadline.is_some_and(is_other_deadline) {
            return false;
        }
        if let Some(place) = step.incremented() {
            // On replay, the base of an increment is read before any step has changed the value.
            let is_current = self.removed == 0 && !self.is_replaced;
            return is_current
                && match creates {
                    // With a term, a new key also gets an empty deadline.
                    true => step.notes.term.is_none() && self.replace(place.kind(), None, seen),
                    false => {
                        self.stored.class() == place.class()
                            && self.dots.is_none_or(|it| it.is_observed_number(place, seen))
                    }
                };
        }
        match step.effect {
            Effect::Edit { edits, .. } if creates => self.replace(Some(edits.kind()), None, seen),
            Effect::Edit { edits, .. } => self.edit(edits, seen),
            Effect::SetDeadline { deadline, .. } => {
                self.deadline = deadline;
                exists && self.dots.is_none_or(|it| it.is_observed(&Place::Deadline, seen))
            }
            Effect::PutString { deadline, .. } => self.replace(Some(Kind::String), deadline, seen),
            Effect::PutCollection { content, deadline, .. } => {
                self.replace(Some(content.kind()), deadline, seen)
            }
            _ => exists && self.replace(None, None, seen),
        }
    }

    fn replace(&mut self, kind: Option<Kind>, deadline: Option<u64>, seen: &VersionVector) -> bool {
        self.kind = kind;
        self.deadline = deadline;
        self.is_replaced = true;
        self.dots.take().is_none_or(|dots| dots.is_all_observed(seen))
    }

    fn edit(&mut self, edits: Edits<'_>, seen: &VersionVector) -> bool {
        let is_observed = |dots: &DotMap| {
            let mut names = edits.iter().filter_map(name_of);
            names.all(|name| dots.is_observed(&Place::In(edits.kind(), name.into()), seen))
        };
        self.removed += edits.iter().filter(|edit| matches!(edit, Edit::Remove(_))).count() as u64;
        self.kind == Some(edits.kind())
            && (self.removed == 0 || self.is_replaced || self.removed < self.stored.len())
            && self.dots.is_none_or(is_observed)
    }
}

impl Txn<'_> {
    /// Records the metadata of a merged record that is about to be replayed. Returns false, having
    /// changed nothing, if it needs the full join.
    pub(super) fn replay_directly(&mut self, crdt: &CrdtState, foreign: &Foreign<'_>) -> bool {
        let mut rest = foreign.effects;
        let first = Effect::decode(&mut rest).ok();
        let plan = first.and_then(|it| Plan::decode(self.keyspace, foreign.dot, (it, rest)));
        plan.is_some_and(|plan| self.run_plan(crdt, plan, foreign))
    }

    /// Checks a plan and carries it out. Returns false if the check fails.
    fn run_plan(&mut self, crdt: &CrdtState, plan: Plan<'_>, foreign: &Foreign<'_>) -> bool {
        let (Plan { mut targets, steps, claims }, &Foreign { dot, clock, .. }) = (plan, foreign);
        let is_new = crdt.known().end(dot.origin) < dot.stamp;
        let is_direct = is_new
            && targets.iter_mut().enumerate().all(|(at, target)| {
                self.check_target(crdt, target, steps.iter().filter(|it| it.target == at), clock)
            });
        if is_direct {
            let about = Shards::COMMON.with(dot.origin.shard().into());
            let increments = steps.iter().any(|step| step.incremented().is_some());
            let own = if increments { crdt.clock_within(about) } else { VersionVector::default() };
            // Keep other partitions' version vector entries out of the metadata.
            let within = crdt.is_divided().then(|| clock.within(about));
            let clocks = Clocks { own: &own, theirs: within.as_ref().unwrap_or(clock) };
            match self.mode {
                Mode::Replaying => crdt.known().merged.advance(dot),
                _ => self.begin_merged(crdt, foreign),
            }
            for step in steps {
                self.run_step(crdt, &mut targets[step.target], step, (dot, clocks));
            }
            for claim in claims {
                self.table = claim.table;
                self.join_claims(crdt, claim.key, [KeyClaim::new(dot, claim)], clock);
            }
        }
        for Target { table, key, dots, version } in targets {
            self.table = table;
            if let Some(dots) = dots {
                crdt.keys(table, key.stripe()).known.put(key.bytes(), dots);
            }
            let has_merged = matches!(self.mode, Mode::Merging);
            if has_merged && self.look_up(&key).map(|(_, entry)| entry.version()) == version {
                self.note_invisible_merge(crdt, key.stripe());
            }
        }
        is_direct
    }

    /// Whether the steps of one key can be applied directly. It may take out the key's dot map.
    fn check_target<'s>(
        &mut self,
        crdt: &CrdtState,
        target: &mut Target<'_>,
        mut steps: impl Iterator<Item = &'s Step<'s>>,
        seen: &VersionVector,
    ) -> bool {
        let key = target.key;
        self.table = target.table;
        if self.is_recalled(crdt, key.bytes()) {
            return false;
        }
        let found = self.look_up(&key);
        let mut keys = crdt.keys(target.table, key.stripe());
        if keys.ahead.is_some() {
            return false;
        }
        if !keys.can_defer(key.bytes(), seen) {
            catch_up(crdt, &mut keys, Some(key.bytes()));
            target.dots = Some(keys.known.take(key.bytes()));
        }
        drop(keys);
        let (stored, dots) = (Stored::new(found, self.keyspace.hasher()), target.dots.as_ref());
        if dots.is_some_and(|dots| !dots.is_undisputed(stored.class(), seen)) {
            return false;
        }
        let entry = found.map(|(_, entry)| entry);
        target.version = entry.map(Entry::version);
        let (kind, deadline) = (stored.kind(), entry.and_then(Entry::deadline));
        let mut after = Forecast { stored, dots, kind, deadline, removed: 0, is_replaced: false };
        let is_direct = steps.all(|step| after.admits(step, seen));
        if let Some(entry) = entry.filter(|_| is_direct) {
            self.note_expiry_deadline(&key, entry);
        }
        is_direct
    }

    fn run_step(
        &mut self,
        crdt: &CrdtState,
        target: &mut Target<'_>,
        Step { effect, notes, large, .. }: Step<'_>,
        (dot, clocks): (Dot, Clocks<'_>),
    ) {
        let Notes { kept_deadline: deadline_ms, term, increment, resets, .. } = notes;
        let (key, is_merging) = (target.key, matches!(self.mode, Mode::Merging));
        self.table = target.table;
        crdt.expiry.write_version_4_if(|| {
            let mut runs = increment.iter().flat_map(|(_, runs)| runs);
            deadline_ms.is_some() || runs.any(|run| run.deadline_ms.is_some())
        });
        if let Some((put, value)) = large.as_deref() {
            self.put_encoded(&key, value, put);
        } else if is_merging && increment.is_none() {
            self.store_effect(&key, &effect);
        }
        let dots = match &mut target.dots {
            Some(dots) => dots,
            empty => {
                let mut keys = crdt.keys(target.table, key.stripe());
                let put = large.map(|it| it.0).or_else(|| OwnedPut::of_large(&effect));
                if put.is_some_and(|put| keys.defer_large(key.bytes(), dot, term, &put)) {
                    return;
                }
                let details = WriteDetails { deadline_ms, ..WriteDetails::default() };
                if term.is_none() && increment.is_none() && keys.try_defer(dot, &effect, details) {
                    return;
                }
                catch_up(crdt, &mut keys, Some(key.bytes()));
                empty.insert(keys.known.take(key.bytes()))
            }
        };
        if let Some((place, runs)) = increment {
            if effect.creates() {
                dots.clear();
            }
            let stored = Stored::new(self.look_up(&key), self.keyspace.hasher());
            let value = resets.then(|| KeyWrite::of(&effect).into_places().next()?.1).flatten();
            let write = value.map(|value| Write { term, ..Write::new(dot, value) });
            dots.join_runs((&place, runs), write, clocks, &stored);
            if is_merging {
                self.show(&key, &Changes { clears: false, places: vec![place] }, dots);
            }
        } else {
            let mut write = KeyWrite::of(&effect);
            term.into_iter().for_each(|term| write.set_term(term));
            note_write(crdt, dots, (dot, None), write, effect.creates(), Reach::default());
        }
        dots.keep_deadline(dot, deadline_ms.map(|ms| (ms, clocks.theirs)));
    }

    /// Applies an effect that [`Forecast::admits`] to the stored value.
    fn store_effect(&mut self, key: &Key<'_>, effect: &Effect<'_>) {
        let until = |deadline: Option<u64>| deadline.map_or(Deadline::None, Deadline::At);
        match *effect {
            Effect::Edit { edits, .. } if edits.kind() == Kind::STREAM => {
                let Ok(mut editor) = Editor::open(self, *key, Kind::STREAM) else { return };
                for edit in edits.iter() {
                    match edit {
                        Edit::Set(name, value) => editor.show_element(name, Some(value)),
                        Edit::Remove(name) => editor.show_element(name, None),
                        // The editor announces the groups and consumers that are new here.
                        _ => {}
                    }
                }
            }
            Effect::Edit { edits, .. } => _ = self.edit_as(key, edits),
            Effect::SetDeadline { deadline, .. } => _ = self.set_deadline(key, deadline),
            Effect::PutString { value, deadline, item, .. } => {
                self.put_with_item(key, value.into(), item, until(deadline));
            }
            Effect::PutCollection { content, deadline, marks, .. } => {
                self.put_elements(key, content, marks, until(deadline));
            }
            _ => _ = self.delete(key),
        }
    }
}
