//! The plain model: a list of operations, without counter runs, deltas or compaction.
//!
//! An operation is live in a region that has received it, until that region receives an overwrite
//! or a removal that had observed it. A place shows its latest live write plus its live increments.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, VersionVector};

/// A number in thousandths, which leaves room for sums far beyond those that a counter can hold.
pub(super) type Milli = i128;

/// The number of each place that exists.
pub(super) type Values = BTreeMap<u64, Milli>;

/// Whether a number is within ±1.7 × 10²¹, where increments add up.
pub(super) fn is_countable(number: Milli) -> bool {
    number.abs() <= i128::MAX / 10i128.pow(14)
}

/// What a command did, by the place that it names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Act {
    Write(u64, Milli),
    Add(u64, Milli),
    Remove(u64),
    RemoveAll,
}

/// A write or an increment.
struct Operation {
    dot: Dot,
    place: u64,
    number: Milli,
    is_increment: bool,
    /// The records that overwrote or removed it.
    ended_by: Vec<Dot>,
}

impl Operation {
    fn is_live(&self, received: &VersionVector) -> bool {
        received.covers(self.dot) && !self.ended_by.iter().any(|dot| received.covers(*dot))
    }
}

/// All operations on one key, in all regions.
#[derive(Default)]
pub(super) struct Model {
    operations: Vec<Operation>,
    /// The highest concurrent write wins, instead of the latest.
    pub(super) merges_by_maximum: bool,
}

impl Model {
    /// Adds an act of the record `dot`, whose region has `received` these records.
    pub(super) fn record(&mut self, dot: Dot, received: &VersionVector, act: Act) {
        let ends = |place| match act {
            Act::Write(at, _) | Act::Remove(at) => at == place,
            Act::Add(..) => false,
            Act::RemoveAll => true,
        };
        for operation in &mut self.operations {
            if ends(operation.place) && operation.is_live(received) {
                operation.ended_by.push(dot);
            }
        }
        if let Act::Write(place, number) | Act::Add(place, number) = act {
            let (is_increment, ended_by) = (matches!(act, Act::Add(..)), Vec::new());
            self.operations.push(Operation { dot, place, number, is_increment, ended_by });
        }
    }

    /// The exact values in a region that has `received` these records.
    pub(super) fn values(&self, received: &VersionVector) -> Values {
        let live = self.operations.iter().filter(|it| it.is_live(received));
        let (increments, mut writes): (Vec<_>, Vec<_>) = live.partition(|it| it.is_increment);
        writes.sort_by_key(|it| (self.merges_by_maximum.then_some(it.number), it.dot));
        let written: Values = writes.iter().map(|it| (it.place, it.number)).collect();
        let mut values = written.clone();
        for Operation { place, number, .. } in increments {
            if written.get(place).is_none_or(|base| is_countable(*base)) {
                *values.entry(*place).or_default() += number;
            }
        }
        values
    }
}
