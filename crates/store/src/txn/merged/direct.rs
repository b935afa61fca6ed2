//! Applies a record without building its deltas, if it conflicts with nothing.
//!
//! If the writer had observed all writes to a key, the effects are applied as they are, and their
//! metadata is deferred as for local writes. Otherwise the key gets a dot map, and writes to other
//! elements of a collection, and other increments, may still be concurrent.
//!
//! While the results equal the received effects, the log gets only those, in the short form.
//!
//! Invariants: the whole record is checked before anything changes. The result is that of the full
//! join, which the random histories in `tests` compare it with.

use trefoil_clock::{Dot, Hlc, Shards, VersionVector};

use super::defer::{SLICE_WRITES, admit, fold_slice, note, try_defer};
use super::forecast::Forecast;
use super::order::derived_place;
use super::plan::{Plan, Step, Target};
use super::stored_value::shown_string;
use super::{Foreign, MergeOptions, Merged, Stored, catch_up};
use crate::crdt::effects::KeyWrite;
use crate::crdt::{
    CellValue, Changes, Clocks, CounterRun, CrdtState, DotMap, Folded, Increment, KeyClaim,
    NewWrite, Order, OwnedPut, Place, StoredValue, Write, runs,
};
use crate::entry::{Entry, Value};
use crate::hyperloglog::Encoding;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::{Edit, Effect};
use crate::txn::edit::Editor;
use crate::txn::{Deadline, Kept, Mode, NewString, StripeId, Txn, Writer};

/// Why a plan was not carried out. Nothing has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    NeedsJoin,
    /// A key needs a dot map, and a slice of its many deferred writes has been folded.
    Backlog,
}

/// The state of a key while a plan runs.
#[derive(Default)]
struct Open {
    /// Its dot map, while that is taken out of the dot store.
    dots: Option<Box<DotMap>>,
    /// Its version before the record.
    version: Option<u64>,
}

/// A step's effect and its value if it writes a large collection, built before any lock is taken.
type Large = Option<(OwnedPut, Kept)>;

/// Merges a new record by its plan. Returns `None`, and changes nothing, if it needs the full join.
#[inline]
pub(super) fn merge_directly(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign: &Foreign<'_>,
    (plan, options): (&Plan<'_>, &MergeOptions<'_>),
    report: &mut dyn FnMut(&Writer),
) -> Option<Merged> {
    let mut large = Vec::new();
    for (at, Step { effect, .. }) in plan.steps.iter().enumerate() {
        if let Effect::PutCollection { content, .. } = *effect
            && let Some(put) = OwnedPut::of_large(effect)
        {
            large.resize_with(at, || None);
            large.push(Some((put, Kept::of_content(keyspace.hasher(), content))));
        }
    }
    let mut txn = match plan.targets {
        [only] => Txn::single_in_table(keyspace, writer, only.table, &only.key),
        targets => {
            let stripes = targets.iter().map(|it| StripeId::new(it.table, it.key.stripe() as u16));
            Txn::several(keyspace, writer, 0, &mut stripes.collect())
        }
    };
    let crdt = keyspace.crdt()?;
    let begin = |txn: &mut Txn<'_>| txn.begin_merged(crdt, foreign, options);
    match txn.run_plan(crdt, (plan, &large), foreign, options.may_pause, begin) {
        Ok(()) => Some(Merged::Yes(txn.finish_and_report(report))),
        Err(Obstacle::Backlog) => Some(Merged::Later),
        Err(Obstacle::NeedsJoin) => None,
    }
}

impl Txn<'_> {
    /// Checks a plan, calls `begin` and carries the plan out. On replay, it changes only metadata.
    #[inline]
    pub(super) fn run_plan(
        &mut self,
        crdt: &CrdtState,
        (plan, large): (&Plan<'_>, &[Large]),
        foreign: &Foreign<'_>,
        may_pause: bool,
        begin: impl FnOnce(&mut Self),
    ) -> Result<(), Obstacle> {
        let (mut one, mut many);
        let open: &mut [Open] = if let [_] = plan.targets {
            one = [Open::default()];
            &mut one
        } else {
            many = Vec::from_iter(plan.targets.iter().map(|_| Open::default()));
            &mut many
        };
        let checked = plan.targets.iter().zip(&mut *open).try_for_each(|target| {
            let steps = target.0.steps_in(plan.steps);
            self.check_target(crdt, target, steps, foreign.clock, may_pause)
        });
        let mut is_verbatim = false;
        if checked.is_ok() {
            begin(self);
            is_verbatim = self.run_steps(crdt, (plan, large), open, foreign);
        }
        for (Target { table, key, .. }, Open { dots, version }) in plan.targets.iter().zip(open) {
            self.table = *table;
            if let Some(dots) = dots.take() {
                crdt.keys(*table, key.stripe()).known.put(key.bytes(), *dots);
            }
            let has_changed = is_verbatim && version.is_some();
            if matches!(self.mode, Mode::Merging)
                && !has_changed
                && self.look_up(key).map(|(_, entry)| entry.version()) == *version
            {
                self.note_invisible_merge(crdt, key.stripe());
            }
        }
        checked
    }

    /// Checks that the steps of one key can be applied directly. It may take out the key's dot map.
    #[inline]
    fn check_target<'s>(
        &mut self,
        crdt: &CrdtState,
        (&Target { table, ref key, .. }, open): (&Target<'_>, &mut Open),
        mut steps: impl Iterator<Item = &'s Step<'s>>,
        seen: &VersionVector,
        may_pause: bool,
    ) -> Result<(), Obstacle> {
        self.table = table;
        if self.is_recalled(crdt, key.bytes()) {
            return Err(Obstacle::NeedsJoin);
        }
        let found = self.look_up(key);
        let mut keys = crdt.keys(table, key.stripe());
        if keys.ahead.is_some() {
            return Err(Obstacle::NeedsJoin);
        }
        let is_deferred = keys.is_deferred(key.bytes()) || keys.is_deferring(key.bytes());
        if !(is_deferred && keys.is_seen(key.bytes(), seen)) {
            if may_pause && keys.has_backlog(key.bytes(), SLICE_WRITES) {
                fold_slice(crdt, &mut keys);
                return Err(Obstacle::Backlog);
            }
            catch_up(crdt, &mut keys, Some(key.bytes()));
            open.dots = Some(Box::new(keys.known.take(key.bytes())));
        }
        drop(keys);
        let (stored, dots) = (Stored::new(found, self.keyspace.hasher()), open.dots.as_deref());
        let entry = found.map(|(_, entry)| entry);
        open.version = entry.map(Entry::version);
        if dots.is_some_and(|dots| !dots.is_undisputed(stored.class(), seen)) {
            return Err(Obstacle::NeedsJoin);
        }
        let mut after = Forecast::new(stored, entry.and_then(Entry::deadline), dots);
        // A concurrent removal of a derived write's base may have left no metadata. The forecast
        // checks that the writer had observed the value, so a stable root stands for its series.
        let has_base = |step: &Step<'_>| {
            let Order::Derived(root) = step.notes.details.order else { return true };
            let Some(place) = derived_place(&step.effect) else { return false };
            let own = match dots {
                Some(dots) => dots.root(&place),
                None => crdt.keys(table, key.stripe()).root(key.bytes(), &place).flatten(),
            };
            match own {
                Some(Dot::STABLE) => Stored::new(found, self.keyspace.hasher()).has(&place),
                Some(own) => own == root || root == Dot::STABLE,
                None => false,
            }
        };
        if !steps.all(|step| after.admits(step, seen) && has_base(step)) {
            return Err(Obstacle::NeedsJoin);
        }
        entry.into_iter().for_each(|entry| self.note_expiry_deadline(key, entry));
        Ok(())
    }

    /// Returns whether the record has got the short form.
    #[inline]
    fn run_steps(
        &mut self,
        crdt: &CrdtState,
        (plan, large): (&Plan<'_>, &[Large]),
        open: &mut [Open],
        foreign @ &Foreign { clock, .. }: &Foreign<'_>,
    ) -> bool {
        let mut is_verbatim = matches!(self.mode, Mode::Merging) && !plan.has_completion;
        let start = if is_verbatim { self.writer.log.effects().len() } else { 0 };
        for (at, step) in plan.steps.iter().enumerate() {
            let Target { table, ref key, .. } = plan.targets[step.target];
            self.table = table;
            let large = large.get(at).and_then(Option::as_ref);
            let exists = || match at {
                0 => open[step.target].version.is_some(),
                _ => self.look_up(key).is_some(),
            };
            let is_known = is_verbatim && is_own_result(step, exists);
            self.is_logged = is_known;
            let dots = &mut open[step.target].dots;
            let dot = foreign.dot_at(crdt, || key.stripe());
            self.run_step(crdt, (key, dots), (step, large), (dot, clock));
            self.is_logged = false;
            if is_verbatim && !is_known {
                let log = self.writer.log.effects();
                is_verbatim = log[start..] == *step.encoded;
                match is_verbatim {
                    true => log.truncate(start),
                    false => insert_results(log, start, &plan.steps[..at]),
                }
            }
        }
        for &claim in plan.claims {
            self.table = claim.table;
            let dot = foreign.dot_at(crdt, || self.keyspace.key(claim.key).stripe());
            self.join_claims(crdt, claim.key, [KeyClaim::new(dot, claim)], clock);
        }
        if is_verbatim && self.writer.log.effects().len() > start {
            // It has found a conflict between claims.
            insert_results(self.writer.log.effects(), start, plan.steps);
            return false;
        }
        if is_verbatim {
            self.writer.log.mark_verbatim();
        }
        is_verbatim
    }

    #[inline]
    fn run_step(
        &mut self,
        crdt: &CrdtState,
        (key, dots): (&Key<'_>, &mut Option<Box<DotMap>>),
        (step, large): (&Step<'_>, Option<&(OwnedPut, Kept)>),
        (dot, seen): (Dot, &VersionVector),
    ) {
        let Step { effect, encoded, notes, .. } = step;
        let (details, is_merging) = (notes.details, matches!(self.mode, Mode::Merging));
        let write = NewWrite { dot, key: key.bytes(), effect, encoded, details };
        let is_stored = !details.is_increment && (dots.is_none() || notes.counter.is_none());
        if let Some((put, value)) = large {
            self.put_encoded(key, value, put);
        } else if is_merging && is_stored {
            self.store_effect(key, effect);
        }
        let is_deferred = dots.is_none()
            && match &notes.counter {
                Some((place, runs)) if details.is_increment => {
                    self.defer_increment(crdt, key, &write, (place, runs))
                }
                _ => {
                    let mut keys = crdt.keys(self.table, key.stripe());
                    let put = large.map(|it| it.0.clone()).or_else(|| OwnedPut::of_large(effect));
                    put.is_some_and(|put| keys.defer_large(key.bytes(), dot, details.term, &put))
                        || try_defer(crdt, &mut keys, &write)
                }
            };
        if !is_deferred {
            let dots = dots.get_or_insert_with(|| {
                let mut keys = crdt.keys(self.table, key.stripe());
                catch_up(crdt, &mut keys, Some(key.bytes()));
                Box::new(keys.known.take(key.bytes()))
            });
            let counter = notes.counter.as_ref().filter(|_| !is_stored);
            self.note_step(crdt, (key, dots), (&write, counter), seen);
        }
    }

    /// Adds a run to the counter of its place, and stores the sum. Returns false, having changed
    /// nothing, if that needs a dot map.
    fn defer_increment(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        write: &NewWrite<'_>,
        (place, runs): (&Place, &[CounterRun]),
    ) -> bool {
        let stored = Stored::new(self.look_up(key), self.keyspace.hasher());
        let mut keys = crdt.keys(self.table, key.stripe());
        let Some(has_counters) = admit(crdt, &mut keys, write.key, write.effect) else {
            return false;
        };
        let ([run], Ok(counter)) = (runs, keys.counter(write.key, place)) else { return false };
        let continues = counter.is_some_and(|it| it.runs.iter().any(|own| own.first == run.first));
        // A field that has only increments takes their deadline, which delays compaction.
        let lacks_base = || match counter.filter(|it| it.counts()) {
            Some(counter) => counter.base().is_none(),
            None => stored.get(place).is_none(),
        };
        if !(run.counts() && run.last_dot() == write.dot && (continues || run.first == write.dot))
            || run.deadline_ms.is_some() && lacks_base()
        {
            return false;
        }
        if has_counters {
            keys.reset_counters(write.key, write.effect, write.details);
        }
        let increment = Increment { key: write.key, place, details: write.details };
        let join = |own: &mut Vec<CounterRun>| runs::join(own, run, |_| false);
        let counter = keys.increment(increment, || stored.get(place), join);
        if let (Mode::Merging, Some(reading)) = (&self.mode, counter.reading()) {
            self.store_sum(key, place, reading);
        }
        keys.push(write);
        true
    }

    fn store_sum(&mut self, key: &Key<'_>, place: &Place, reading: CellValue<'_>) {
        if let Some(kind @ (Kind::Hash | Kind::SortedSet)) = place.kind() {
            let mut editor = Editor::open(self, *key, kind).expect("the forecast has its type");
            editor.show(place, Some(reading));
        } else if let Some((text, item)) = shown_string(reading) {
            self.put_with_item(key, (&*text).into(), item, Deadline::Keep);
        }
    }

    /// Records a step in its key's dot map. If it has a `counter`, this also stores the result.
    #[inline(never)]
    fn note_step(
        &mut self,
        crdt: &CrdtState,
        (key, dots): (&Key<'_>, &mut DotMap),
        (write, counter): (&NewWrite<'_>, Option<&(Place, Vec<CounterRun>)>),
        seen: &VersionVector,
    ) {
        let &NewWrite { dot, effect, details, .. } = write;
        // Keep other partitions' version vector entries out of the metadata.
        let about = Shards::COMMON.with(dot.origin.shard().into());
        let needs_clock = counter.is_some() || details.deadline_ms.is_some();
        let within = (needs_clock && crdt.is_divided()).then(|| seen.within(about));
        let theirs = within.as_ref().unwrap_or(seen);
        let Some((place, runs)) = counter else {
            return note(crdt, dots, &Folded { dot, effect, details }, theirs);
        };
        if effect.creates() {
            note(crdt, dots, &Folded { dot, effect, details }, theirs);
        }
        // The version vector has the record already.
        let mut own = VersionVector::default();
        for end in crdt.clock_within(about).ends() {
            own.advance(if end == dot { Dot { stamp: Hlc(dot.stamp.0 - 1), ..dot } } else { end });
        }
        let stored = Stored::new(self.look_up(key), self.keyspace.hasher());
        let value = (!details.is_increment).then(|| KeyWrite::of(effect).into_places().next()?.1);
        let (term, root) = (details.term, details.order.root(dot));
        let is_ordered = details.order != Order::Plain;
        let write =
            value.flatten().map(|value| Write { term, is_ordered, root, ..Write::new(dot, value) });
        dots.join_runs((place, runs.clone()), write, Clocks { own: &own, theirs }, &stored);
        if matches!(self.mode, Mode::Merging) {
            self.show(key, &Changes { clears: false, places: vec![place.clone()] }, dots);
        }
        dots.keep_deadline(dot, details.deadline_ms.map(|ms| (ms, theirs)));
    }

    /// Applies an effect that the [`Forecast`] admits to the stored value.
    #[inline]
    fn store_effect(&mut self, key: &Key<'_>, effect: &Effect<'_>) {
        let until = |deadline: Option<u64>| deadline.map_or(Deadline::None, Deadline::At);
        match *effect {
            Effect::PutString { value, deadline, raw, item, .. } => {
                let new = NewString { value: Value::Inline(value), raw };
                self.put_with_item(key, new, item, until(deadline));
            }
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
            Effect::PutCollection { content, deadline, marks, .. } => {
                self.put_elements(key, content, marks, until(deadline));
            }
            Effect::RaiseRegisters { updates, .. } => {
                _ = self.raise_registers(key, updates.iter(), Encoding::Sparse);
            }
            _ => _ = self.delete(key),
        }
    }
}

/// Whether the mutator of a step would log its effect again. `exists` refers to its key.
#[inline]
fn is_own_result(step: &Step<'_>, exists: impl FnOnce() -> bool) -> bool {
    match step.effect {
        Effect::PutString { creates, .. } => step.notes.counter.is_none() && (creates || exists()),
        _ => matches!(step.effect, Effect::SetDeadline { .. } | Effect::Delete { .. }),
    }
}

/// Gives up the short form: inserts the effects of `steps` at `start`, as their results.
#[cold]
fn insert_results(log: &mut Vec<u8>, start: usize, steps: &[Step<'_>]) {
    log.splice(start..start, steps.iter().flat_map(|step| step.encoded).copied());
}
