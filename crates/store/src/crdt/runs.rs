//! The counter runs of one place, ascending by their first increment.
//!
//! Consecutive increments from one origin are summed in a [`CounterRun`], so a hot counter stays
//! small. Resets and other origins' decrements let that sum grow while the value does not, so a run
//! ends before it would overflow.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, VersionVector};

use super::{Amount, Total};

/// The sum of consecutive increments from one origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CounterRun {
    /// The dot of the first increment, which identifies the run.
    pub first: Dot,
    /// The timestamp of the last increment. It never decreases.
    pub last: Hlc,
    /// The sum of all increments.
    pub total: Amount,
    /// The timestamp of the last increment that a write has reset, or 0. At most `last`.
    pub reset_to: Hlc,
    /// The sum of the increments up to `reset_to`, which no longer count.
    pub seen: Amount,
    /// The deadline that a hash field had at the last increment, in Unix milliseconds. The field
    /// keeps it if the run survives a concurrent removal.
    pub deadline_ms: Option<u64>,
}

impl CounterRun {
    /// Merges another copy of the same run.
    fn join(&mut self, other: &CounterRun) {
        if other.last > self.last {
            self.last = other.last;
            self.total = other.total;
            self.deadline_ms = other.deadline_ms;
        }
        if other.reset_to > self.reset_to {
            self.reset_to = other.reset_to;
            self.seen = other.seen;
        }
    }

    /// Resets all increments so far.
    pub(super) fn overwrite(&mut self) {
        self.reset_to = self.last;
        self.seen = self.total;
    }

    /// The total after an increment in the record `dot`, or `None` if the run has no room for it.
    /// A run ends before it reaches the headroom of an [`Amount`], so a stored total that has
    /// saturated is never continued. A record can start only one run, so that one may use it.
    fn total_with(&self, dot: Dot, by: Amount) -> Option<Amount> {
        self.total.plus(by).to_amount().filter(|total| total.has_headroom() || self.first == dot)
    }

    pub(crate) fn counts(&self) -> bool {
        self.reset_to < self.last
    }

    pub(crate) fn last_dot(&self) -> Dot {
        Dot { stamp: self.last, origin: self.first.origin }
    }
}

/// Extends the origin's last run. Starts a new one if that `is_closed`, because all replicas have
/// it, or if it is full.
pub(crate) fn add(
    runs: &mut Vec<CounterRun>,
    dot: Dot,
    is_closed: impl FnOnce(Dot) -> bool,
    by: Amount,
    deadline_ms: Option<u64>,
) -> CounterRun {
    if let Some(run) = runs.iter_mut().rfind(|run| run.first.origin == dot.origin)
        && !is_closed(run.last_dot())
        && let Some(total) = run.total_with(dot, by)
    {
        debug_assert!(run.last <= dot.stamp, "an origin increments in the order of its dots");
        run.last = dot.stamp;
        run.total = total;
        run.deadline_ms = deadline_ms;
        return *run;
    }
    let (reset_to, seen) = (Hlc(0), Amount::ZERO);
    let run = CounterRun { first: dot, last: dot.stamp, total: by, reset_to, seen, deadline_ms };
    runs.insert(runs.partition_point(|own| own.first < dot), run);
    run
}

/// False if the record `dot` has reset its own increments, or filled the run that it started.
pub(crate) fn can_add(runs: &[CounterRun], dot: Dot, by: Amount) -> bool {
    !runs.iter().any(|run| {
        let is_full = run.first == dot && run.total_with(dot, by).is_none();
        is_full || run.first.origin == dot.origin && run.reset_to == dot.stamp
    })
}

/// Merges a remote copy of a run. `was_here` says whether this replica has had an increment.
pub(crate) fn join(runs: &mut Vec<CounterRun>, run: &CounterRun, was_here: impl Fn(Dot) -> bool) {
    match runs.binary_search_by_key(&run.first, |own| own.first) {
        Ok(_) if is_planted(Defect::IncrementsCountedTwice) => {
            let first = run.last_dot();
            if let Err(at) = runs.binary_search_by_key(&first, |own| own.first) {
                runs.insert(at, CounterRun { first, ..*run });
            }
        }
        Ok(at) => runs[at].join(run),
        // The run was stable and has been compacted here.
        Err(_) if was_here(run.first) => {}
        Err(at) => runs.insert(at, *run),
    }
}

/// Applies a local overwrite. It drops the runs that were reset before and cannot continue, because
/// their origin has started another. An overwrite that does not list them removes them everywhere.
pub(super) fn reset(runs: &mut Vec<CounterRun>) {
    if runs.len() > 1 {
        let mut continued = VersionVector::default();
        runs.iter().for_each(|run| continued.advance(run.first));
        runs.retain(|run| run.counts() || run.first.stamp == continued.end(run.first.origin));
    }
    runs.iter_mut().for_each(CounterRun::overwrite);
}

/// Drops the stable runs that were fully reset. Returns whether the rest is stable.
pub(super) fn compact(runs: &mut Vec<CounterRun>, is_stable: impl Fn(Dot) -> bool) -> bool {
    runs.retain(|run| run.counts() || !is_stable(run.last_dot()));
    runs.iter().all(|run| is_stable(run.last_dot()))
}

/// The sum of the increments that count, if there are any.
pub(super) fn added(runs: &[CounterRun]) -> Option<Total> {
    let counting = runs.iter().filter(|run| run.counts());
    counting.map(|run| Total::from(run.total).minus(run.seen)).reduce(Total::plus)
}

/// If one of the runs that count has kept a deadline, the latest of their deadlines. A run without
/// one counts as `u64::MAX`.
pub(super) fn deadline(runs: &[CounterRun]) -> Option<u64> {
    let deadlines = runs.iter().filter(|run| run.counts()).map(|run| run.deadline_ms);
    let applies = deadlines.clone().any(|it| it.is_some());
    applies.then(|| deadlines.map(|it| it.unwrap_or(u64::MAX)).max()).flatten()
}
