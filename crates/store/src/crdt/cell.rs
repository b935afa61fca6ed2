//! One place of a key: who wrote what there, and what was added to it, as far as not everybody has seen it.
//!
//! A place is a register that holds several values as long as nobody has seen them all, the multi-value register of
//! Shapiro, Preguiça, Baquero and Zawirski, "A comprehensive study of Convergent and Commutative Replicated Data
//! Types" (2011). Beside it stands a counter. Its additions are overwritten by who has seen them, not by others, as
//! in Weidner and Almeida, "An Oblivious Observed-Reset Embeddable Replicated Counter" (2022); here an origin's
//! additions are told as one sum, so a place that is counted up a million times stays small.

use trefoil_clock::{Dot, Hlc, VersionVector};

use super::{Amount, Place};

/// A value that somebody wrote, and that nobody has replaced who had seen it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The record that wrote it.
    pub dot: Dot,
    /// What it wrote.
    pub value: Box<[u8]>,
}

/// A run of additions that one origin made, added up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CounterRun {
    /// The first addition, which names the run.
    pub first: Dot,
    /// The last one.
    pub last: Hlc,
    /// All of them.
    pub total: Amount,
    /// The last one that was overwritten by somebody who had seen it; 0: none. At most `last`.
    pub reset_to: Hlc,
    /// All up to that one: they count no more.
    pub seen: Amount,
}

impl CounterRun {
    /// Takes over what another copy of the same run knows better.
    fn join(&mut self, other: &CounterRun) {
        if other.last > self.last {
            (self.last, self.total) = (other.last, other.total);
        }
        if other.reset_to > self.reset_to {
            (self.reset_to, self.seen) = (other.reset_to, other.seen);
        }
    }

    /// Somebody who has seen all of it writes something else.
    fn overwrite(&mut self) {
        (self.reset_to, self.seen) = (self.last, self.total);
    }

    fn counts(&self) -> bool {
        self.reset_to < self.last
    }

    fn last_dot(&self) -> Dot {
        Dot { stamp: self.last, origin: self.first.origin }
    }
}

/// What somebody says of a place, as of his clock.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CellDelta {
    /// All values that it has; others that his clock covers are gone. None: he only adds.
    pub writes: Option<Vec<Write>>,
    /// Sums. If he tells of values, those that are missing and that his clock covers are gone as well.
    pub sums: Vec<CounterRun>,
}

impl CellDelta {
    /// The place holds nothing.
    #[must_use]
    pub fn nothing() -> CellDelta {
        CellDelta { writes: Some(Vec::new()), sums: Vec::new() }
    }

    /// Puts a sum in the place of what is said of its run.
    #[must_use]
    pub fn with(mut self, sum: CounterRun) -> CellDelta {
        self.sums.retain(|other| other.first != sum.first);
        self.sums.push(sum);
        self
    }
}

/// The clocks of who hears something and of who says it.
#[derive(Clone, Copy, Debug)]
pub struct Clocks<'c> {
    /// What the hearer holds, without what he hears.
    pub own: &'c VersionVector,
    /// What the speaker held, with what he says.
    pub theirs: &'c VersionVector,
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Cell {
    /// Ascending by dot.
    writes: Vec<Write>,
    /// Ascending by the first addition.
    sums: Vec<CounterRun>,
}

/// What a place shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CellValue<'c> {
    /// The value of the latest write. None: there are only additions.
    pub value: Option<&'c [u8]>,
    /// What was added to it and counts. None: nothing was, and the value need not be a number.
    pub added: Option<Amount>,
}

impl Cell {
    /// A place that nobody has changed lately.
    pub(super) fn stable(value: Option<Box<[u8]>>) -> Cell {
        let write = |value| Write { dot: Dot::STABLE, value };
        Cell { writes: value.map(write).into_iter().collect(), sums: Vec::new() }
    }

    /// What was taken out of another one by [`Cell::writes`] and [`Cell::sums`].
    pub(super) fn of_parts(writes: Vec<Write>, sums: Vec<CounterRun>) -> Cell {
        Cell { writes, sums }
    }

    /// The values that compete, ascending by dot.
    pub(super) fn writes(&self) -> &[Write] {
        &self.writes
    }

    /// All that is here, as it is told to who may lack any of it.
    pub(super) fn statement(&self) -> CellDelta {
        CellDelta { writes: Some(self.writes.clone()), sums: self.sums.clone() }
    }

    /// Makes both sides call settled what one of them has forgotten to be recent; `own` and `theirs` are what each may have
    /// forgotten.
    pub(super) fn align(
        &mut self,
        incoming: &mut CellDelta,
        own: &VersionVector,
        theirs: &VersionVector,
    ) {
        let mut told = Cell::of_parts(
            incoming.writes.take().unwrap_or_default(),
            std::mem::take(&mut incoming.sums),
        );
        self.adopt_stable(&told, theirs);
        told.adopt_stable(self, own);
        *incoming = CellDelta { writes: Some(told.writes), sums: told.sums };
    }

    /// What another one has forgotten is part of his settled value. It was final by then: whoever has not seen it writes nothing
    /// more.
    fn adopt_stable(&mut self, other: &Cell, forgotten: &VersionVector) {
        let Some(stable) = other.writes.first().filter(|write| write.dot == Dot::STABLE) else {
            return;
        };
        let mut counts = false;
        self.writes.retain(|own| {
            let is_forgotten = own.dot != Dot::STABLE
                && forgotten.covers(own.dot)
                && other.writes.iter().all(|write| write.dot != own.dot);
            counts |= is_forgotten;
            !is_forgotten
        });
        self.sums.retain(|own| {
            let is_forgotten = forgotten.covers(own.last_dot())
                && other.sums.iter().all(|sum| sum.first != own.first);
            counts |= is_forgotten && own.counts();
            !is_forgotten
        });
        if counts {
            self.writes.retain(|own| own.dot != Dot::STABLE);
            self.writes.insert(0, stable.clone());
        }
    }

    /// Whether different values compete for this place. They are remembered until a client writes over them.
    pub(super) fn has_siblings(&self, place: &Place) -> bool {
        let differ = || self.writes.windows(2).any(|pair| pair[0].value != pair[1].value);
        place.kind().is_some() && differ() && !place.merges_by_maximum()
    }

    /// Releases spare capacity: a vector that grew from empty has room for four elements.
    pub(super) fn shrink_to_fit(&mut self) {
        self.writes.shrink_to_fit();
        self.sums.shrink_to_fit();
    }

    /// Whether nothing is known of it, not even that something is gone.
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.sums.is_empty()
    }

    /// Hears what somebody says of the place.
    pub(super) fn join(&mut self, incoming: &CellDelta, clocks: Clocks<'_>) {
        if let Some(writes) = &incoming.writes {
            let is_listed = |dot| writes.iter().any(|write| write.dot == dot);
            self.writes.retain(|own| is_listed(own.dot) || !clocks.theirs.covers(own.dot));
            let is_new = |write: &&Write| !clocks.own.covers(write.dot);
            self.writes.extend(writes.iter().filter(is_new).cloned());
            self.writes.sort_by_key(|write| write.dot);
            let is_listed = |first| incoming.sums.iter().any(|sum| sum.first == first);
            self.sums.retain(|own| is_listed(own.first) || !clocks.theirs.covers(own.first));
        }
        for sum in &incoming.sums {
            match self.sums.binary_search_by_key(&sum.first, |own| own.first) {
                Ok(at) => self.sums[at].join(sum),
                // It was forgotten here, because everybody has all of it.
                Err(_) if clocks.own.covers(sum.first) => {}
                Err(at) => self.sums.insert(at, *sum),
            }
        }
    }

    /// What it shows. None: nothing.
    pub(super) fn reading(&self) -> Option<CellValue<'_>> {
        let value = self.writes.last().map(|write| &*write.value);
        let counting = self.sums.iter().filter(|sum| sum.counts());
        let added = counting.map(|sum| sum.total.minus(sum.seen)).reduce(Amount::plus);
        (value.is_some() || added.is_some()).then_some(CellValue { value, added })
    }

    /// The latest record that has a part in what it shows.
    pub(super) fn newest(&self) -> Option<Dot> {
        let counting = self.sums.iter().filter(|sum| sum.counts());
        self.writes
            .last()
            .map(|write| write.dot)
            .into_iter()
            .chain(counting.map(CounterRun::last_dot))
            .max()
    }

    /// Forgets what everybody knows to be known to everybody. Whether that is all.
    pub(super) fn compact(&mut self, stable: &VersionVector) -> bool {
        self.sums.retain(|sum| sum.counts() || !stable.covers(sum.last_dot()));
        self.writes.iter().all(|write| stable.covers(write.dot))
            && self.sums.iter().all(|sum| stable.covers(sum.last_dot()))
    }

    /// Somebody who has seen all of this writes something else, or nothing.
    pub(super) fn replace(&mut self, by: Option<Write>) {
        self.writes = by.into_iter().collect();
        self.sums.iter_mut().for_each(CounterRun::overwrite);
    }

    /// The run that an origin is in goes on, or, if all others have all of it, another one begins.
    pub(super) fn add(&mut self, dot: Dot, held: &VersionVector, by: Amount) -> CounterRun {
        let is_open =
            |sum: &&mut CounterRun| sum.first.origin == dot.origin && !held.covers(sum.last_dot());
        if let Some(run) = self.sums.iter_mut().rfind(is_open) {
            (run.last, run.total) = (dot.stamp, run.total.plus(by));
            return *run;
        }
        let sum = CounterRun {
            first: dot,
            last: dot.stamp,
            total: by,
            reset_to: Hlc(0),
            seen: Amount::ZERO,
        };
        let at = self.sums.partition_point(|own| own.first < dot);
        self.sums.insert(at, sum);
        sum
    }

    pub(super) fn is_written_by(&self, dot: Dot) -> bool {
        let is_overwritten =
            |sum: &CounterRun| sum.first.origin == dot.origin && sum.reset_to == dot.stamp;
        self.writes.iter().any(|write| write.dot == dot) || self.sums.iter().any(is_overwritten)
    }

    /// What was added, as far as it has to be told of.
    pub(super) fn sums(&self) -> &[CounterRun] {
        &self.sums
    }
}
