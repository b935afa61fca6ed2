//! Enumerates every short history of three regions, in every causal delivery order.
//!
//! Replicas that received the same events must have the same state, and the specified value.

use trefoil_clock::defect::{Defect, plant};
use trefoil_clock::{Hlc, Origin};

use super::specification::{has_serial_order, value};
use super::*;

const REGIONS: u32 = 3;

/// The events so far, and the replica state for each causally closed bit set of them.
struct Histories<'c> {
    commands: &'c [Command],
    events: Vec<(Record, Event)>,
    held: Vec<Region>,
    spoil: Spoil,
    /// The number of histories checked so far.
    count: u64,
}

/// Corrupts a record, to show that the check detects a defect.
type Spoil = fn(&mut Record);

/// A description of the failure, and the events that led to it.
type Disagreement = (&'static str, Vec<Event>);

impl Histories<'_> {
    /// Whether the set is causally closed.
    fn is_closed(&self, received: u64) -> bool {
        let mut all = self.events.iter().enumerate();
        all.all(|(at, (_, event))| received & 1 << at == 0 || event.past & !received == 0)
    }

    /// Checks all histories that extend this one by up to `more` events.
    fn go_on(&mut self, more: usize) -> Result<(), Disagreement> {
        self.count += 1;
        if more == 0 {
            return Ok(());
        }
        let origins = self.events.iter().map(|(record, _)| record.dot.origin.0);
        // Regions are symmetric, so one region without events represents all such regions.
        let begun = origins.max().map_or(0, |last| last + 1);
        for origin in 0..REGIONS.min(begun + 1) {
            let own = self.events.iter().enumerate();
            let own = own.filter(|(_, (record, _))| record.dot.origin == Origin(origin));
            let own = own.fold(0, |own, (at, _)| own | 1 << at);
            for past in 0..1u64 << self.events.len() {
                if own & !past != 0 || !self.is_closed(past) {
                    continue;
                }
                for &command in self.commands {
                    let stamp = Hlc(self.events.len() as u64 + 1);
                    let dot = Dot { stamp, origin: Origin(origin) };
                    let region = &self.held[past as usize];
                    let done = region.command(command, dot, &VersionVector::default());
                    let Some((mut record, event)) = done else { continue };
                    (self.spoil)(&mut record);
                    self.events.push((record, Event { past, ..event }));
                    self.deliver_last()?;
                    self.go_on(more - 1)?;
                    self.events.pop();
                }
            }
        }
        Ok(())
    }

    /// Computes the states that include the last event, in every delivery order.
    fn deliver_last(&mut self) -> Result<(), Disagreement> {
        let last = 1 << (self.events.len() - 1);
        let events: Vec<Event> = self.events.iter().map(|(_, event)| event.clone()).collect();
        for received in last..last << 1 {
            if !self.is_closed(received) {
                continue;
            }
            let mut held: Option<Region> = None;
            for at in (0..events.len()).filter(|at| received & 1 << at != 0) {
                let before = received & !(1 << at);
                if !self.is_closed(before) {
                    continue;
                }
                let mut region = self.held[before as usize].clone();
                region.receive(&self.events[at].0);
                let first = held.get_or_insert_with(|| region.clone());
                let has = |it: &Region| (it.clock.clone(), it.value.clone(), it.dots.cells.clone());
                if has(first) != has(&region) {
                    return Err(("the order of arrival matters", events));
                }
            }
            let held = held.expect("some record was received last");
            if held.value != value(&events, received) {
                return Err(("something else is shown than was specified", events));
            }
            self.held[received as usize] = held;
        }
        let mut ordering = events.iter().filter(|it| it.read.is_some()).map(|it| it.dot.origin);
        let has_one_home = ordering.next().is_some_and(|home| ordering.all(|it| it == home));
        let is_one_string = self.commands.contains(&Command::Put);
        let last = self.held[(last as usize) * 2 - 1].value.get(&Place::string());
        if has_one_home && is_one_string && !has_serial_order(&events, (0, None), last.as_deref()) {
            return Err(("the replies and the value have no serial order", events));
        }
        Ok(())
    }
}

/// Checks all histories of the given length and returns their number.
fn go_through(commands: &[Command], events: usize, spoil: Spoil) -> Result<u64, Disagreement> {
    let (held, count) = (vec![Region::default(); 1 << events], 0);
    let mut histories = Histories { commands, events: Vec::new(), held, spoil, count };
    histories.go_on(events)?;
    Ok(histories.count)
}

/// Also asserts the number of histories, so that none is skipped unnoticed.
fn check(commands: &[Command], events: usize, histories: u64) {
    let count = go_through(commands, events, |_| {}).expect("all agree");
    assert_eq!(count, histories);
}

#[test]
fn strings_and_counters_converge() {
    check(&[Command::Set(5), Command::Add(Kind::String, 0, 1), Command::Delete], 5, 180_351);
}

#[test]
fn plain_and_ordered_writes_have_a_serial_order() {
    check(&[Command::Put, Command::Update(Kind::String, 0), Command::Delete], 5, 177_551);
    let field = [Command::Write(Kind::Hash, 1, 5), Command::Add(Kind::Hash, 1, 2)];
    let others = [Command::Update(Kind::Hash, 1), Command::Remove(Kind::Hash, 1), Command::Set(5)];
    check(&[&field[..], &others].concat(), 4, 42_023);
}

#[test]
fn sets_converge() {
    let commands = [Command::Write(Kind::Set, 1, 0), Command::Remove(Kind::Set, 1)];
    check(&[commands[0], commands[1], Command::Write(Kind::Set, 2, 0)], 5, 131_660);
}

#[test]
fn fields_and_scores_converge() {
    let commands = [Command::Write(Kind::Hash, 1, 5), Command::Add(Kind::Hash, 1, 2)];
    check(&[commands[0], commands[1], Command::Remove(Kind::Hash, 1)], 5, 180_351);
}

#[test]
fn deadlines_converge() {
    check(&[Command::Set(5), Command::Expire(9), Command::Expire(0), Command::Delete], 4, 4_142);
}

#[test]
fn kept_deadlines_converge() {
    check(&[Command::Add(Kind::String, 0, 1), Command::Expire(9), Command::Delete], 5, 49_453);
}

#[test]
fn conflicting_types_converge() {
    let (set, hash) = (Command::Write(Kind::Set, 1, 0), Command::Add(Kind::Hash, 1, 2));
    check(&[Command::Set(5), set, Command::Remove(Kind::Set, 1), hash, Command::Delete], 4, 12_910);
}

/// Planted defects must be detected.
#[test]
fn injected_defects_are_detected() {
    let commands = [Command::Set(5), Command::Add(Kind::String, 0, 1), Command::Delete];
    let everything = |record: &mut Record| {
        let last = |origin| Dot { stamp: Hlc(99), origin: Origin(origin) };
        (0..REGIONS).for_each(|origin| record.clock.advance(last(origin)));
    };
    let nothing = |record: &mut Record| {
        record.clock = VersionVector::default();
        record.clock.advance(record.dot);
    };
    let no_sums = |record: &mut Record| {
        let dot = record.dot;
        let statements = record.delta.places.values_mut();
        statements.for_each(|incoming| incoming.sums.retain(|sum| sum.last == dot.stamp));
    };
    let mistakes: [(&str, Spoil); 3] = [
        ("a delete takes what it has not seen", everything),
        ("a write leaves what it has seen", nothing),
        ("who overwrites a counter does not say how much of it he saw", no_sums),
    ];
    for (mistake, spoil) in mistakes {
        assert!(go_through(&commands, 4, spoil).is_err(), "not found: {mistake}");
    }
    let commands = [Command::Put, Command::Update(Kind::String, 0), Command::Delete];
    for defect in [Defect::OrderedWriteWins, Defect::OrderedWriteOutlivesBase] {
        plant(Some(defect));
        assert!(go_through(&commands, 4, |_| {}).is_err(), "not found: {defect:?}");
    }
    plant(None);
    let commands = [Command::Add(Kind::String, 0, 1), Command::Expire(9), Command::Delete];
    let no_deadline = |record: &mut Record| record.delta.kept = KeptDelta::default();
    assert!(go_through(&commands, 4, no_deadline).is_err(), "a surviving write has no deadline");
}
