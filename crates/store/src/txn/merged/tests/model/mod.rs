//! Checks every merging type against a plain model, with extreme numbers and long runs of writes
//! and deletes.
//!
//! After each step, every leader and follower must hold what the model computes from the records
//! that its region has received. Equal replicas are not enough.

mod specification;
mod subject;

use proptest::prelude::*;
use proptest::sample::select;

use super::histories::{Step, cases, take_step};
use super::json::JsonCommand;
use super::*;
use specification::{Act, Milli, Model, Values, is_countable};
use subject::{DOCUMENT, PLACES, Subject, to_integer};

const KEY: &[u8] = b"k";

/// One transaction. [`World::plan`] adapts its place and numbers to the type.
#[derive(Clone, Debug)]
enum Request {
    Write(u64, Milli),
    Add(u64, Milli),
    /// Several increments of a place. If the flag is set, they are tentative as in a script.
    AddAll(u64, Vec<Milli>, bool),
    Remove(u64),
    Delete,
}

#[derive(Clone, Debug)]
enum Event {
    /// A region runs these requests this many times.
    Run(usize, Vec<Request>, usize),
    /// Two regions take this many turns. One adds a number and the other subtracts it.
    Seesaw(usize, Milli, usize),
    /// A region receives all that it can from another.
    Drain(usize, usize),
    /// A whole state transfer.
    Transfer(usize, usize),
    Other(Step),
}

/// The regions, and the model of their key.
struct World {
    subject: Subject,
    regions: Vec<Region>,
    model: Model,
    /// Pairs of elements that were neighbors when one of them was inserted.
    neighbors: Vec<[u64; 2]>,
    inserted: u64,
}

/// Runs `body` in a transaction on the key.
fn transact<T>(
    keyspace: &Keyspace,
    writer: &mut Writer,
    body: impl FnOnce(&mut Txn<'_>, &Key<'_>) -> T,
) -> T {
    let key = keyspace.key(KEY);
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    let result = body(&mut txn, &key);
    txn.commit();
    result
}

impl World {
    fn new(subject: Subject) -> World {
        let (mut regions, mut model) = (regions(), Model::default());
        model.merges_by_maximum = subject == Subject::Sketch;
        if subject == Subject::Json {
            regions[0].run(KEY, &[Command::Json(JsonCommand::Set("", DOCUMENT))]);
            deliver_all(&mut regions);
            let (dot, clock, _) = &regions[0].log[0];
            (0..PLACES).for_each(|place| model.record(*dot, clock, Act::Write(place, 0)));
        }
        World { subject, regions, model, neighbors: Vec::new(), inserted: 0 }
    }

    /// The nearest number that a client can send for this type.
    fn operand(&self, number: Milli) -> Milli {
        match self.subject {
            Subject::Json => number.clamp(I64_MIN, I64_MAX) / 1_000 * 1_000,
            Subject::Set | Subject::Stream => 0,
            Subject::Sketch => 1 + number.rem_euclid(51),
            Subject::List => number.rem_euclid(7),
            subject => subject.rounded(number),
        }
    }

    /// What a request does in a region that has these `values`.
    fn plan(&mut self, request: &Request, values: &Values) -> Vec<Act> {
        use Subject::*;
        let subject = self.subject;
        let existing = |nth: u64| values.keys().cycle().nth(nth as usize).copied();
        let named = |place: u64| if subject == String { 0 } else { place % PLACES };
        match (request, subject) {
            (&Request::Write(_, number), List | Stream) => {
                self.inserted += 1;
                vec![Act::Write(self.inserted, self.operand(number))]
            }
            (&Request::Write(place, number), _) => {
                vec![Act::Write(named(place), self.operand(number))]
            }
            (&Request::Add(place, by), _) => vec![Act::Add(named(place), self.operand(by))],
            (Request::AddAll(place, all, _), _) => {
                all.iter().map(|by| Act::Add(named(*place), self.operand(*by))).collect()
            }
            // `json` checks edits below a deleted value.
            (&Request::Remove(place), Json) => vec![Act::Write(named(place), 0)],
            (Request::Delete, Json) => vec![Act::Write(0, 0)],
            (Request::Delete, _) | (Request::Remove(_), Sketch) => vec![Act::RemoveAll],
            (&Request::Remove(nth), _) => Vec::from_iter(existing(nth).map(Act::Remove)),
        }
    }

    /// Runs a request in a region and in the model.
    fn run(&mut self, at: usize, request: &Request) {
        let (subject, values) = (self.subject, self.model.values(&self.regions[at].clock));
        let acts = self.plan(request, &values);
        let Some(outcomes) = outcomes(subject, &acts, values) else { return };
        let apply = |txn: &mut Txn<'_>, key: &Key<'_>| {
            acts.iter().for_each(|act| match *act {
                Act::Write(place, number) => subject.write(txn, key, place, number),
                Act::Add(place, by) => subject.add(txn, key, place, by),
                Act::Remove(place) => subject.remove(txn, key, place),
                Act::RemoveAll => _ = txn.delete(key),
            });
            Ok::<_, ()>(subject.sequence(txn, key))
        };
        let region = &mut self.regions[at];
        let logged = region.log.len();
        let sequence = transact(&region.keyspace, &mut region.writer, |txn, key| match request {
            Request::AddAll(.., true) => txn.tentatively(|txn| apply(txn, key)),
            _ => apply(txn, key),
        });
        let pairs = sequence.iter().flat_map(|it| it.windows(2));
        let pairs = pairs.filter(|pair| pair.contains(&self.inserted));
        self.neighbors.extend(pairs.map(|pair| [pair[0], pair[1]]));
        region.publish();
        // Only a command that changes nothing may leave no record.
        let Some((dot, clock, _)) = region.log.get(logged) else {
            return assert!(
                matches!(acts[..], [] | [Act::RemoveAll]) || subject == Subject::Sketch
            );
        };
        outcomes.into_iter().for_each(|act| self.model.record(*dot, clock, act));
    }

    fn drain(&mut self, from: usize, to: usize) {
        while deliver(&mut self.regions, from, to) {}
    }

    fn take(&mut self, event: &Event) {
        match *event {
            Event::Run(at, ref requests, times) => {
                (0..times).flat_map(|_| requests).for_each(|request| self.run(at, request));
            }
            Event::Seesaw(first, by, turns) => {
                let second = (first + 1) % REGIONS;
                for &(at, other, by) in
                    [(first, second, by), (second, first, -by)].iter().cycle().take(2 * turns)
                {
                    self.run(at, &Request::Add(0, by));
                    self.drain(at, other);
                }
            }
            Event::Drain(from, to) => self.drain(from, to),
            Event::Transfer(from, to) => (0..2).for_each(|_| transfer(&mut self.regions, from, to)),
            Event::Other(ref step) => take_step(&mut self.regions, step),
        }
    }

    /// Compares every leader and follower with the model.
    fn check(&self) -> Result<(), TestCaseError> {
        let subject = self.subject;
        for (at, region) in self.regions.iter().enumerate() {
            let mut expected = self.model.values(&region.clock);
            expected.values_mut().for_each(|number| *number = subject.rounded(*number));
            for keyspace in [&region.keyspace, &region.follower] {
                let (values, sequence) = transact(keyspace, &mut writer(), |txn, key| {
                    (subject.read(txn, key), subject.sequence(txn, key))
                });
                prop_assert_eq!(&values, &expected, "region {}", at);
                let index: Values = sequence.into_iter().zip(0..).collect();
                for [first, second] in &self.neighbors {
                    let pair = index.get(first).zip(index.get(second));
                    prop_assert!(pair.is_none_or(|(a, b)| a < b), "{first} follows {second}");
                }
            }
        }
        Ok(())
    }
}

/// How the acts of one transaction merge. A lone increment beyond the countable range is a write of
/// its result. Returns `None` if there are several, or if Redis refuses one.
fn outcomes(subject: Subject, acts: &[Act], mut values: Values) -> Option<Vec<Act>> {
    let outcome = |act: &Act| match *act {
        Act::Add(place, by) => {
            let value = values.entry(place).or_default();
            let (before, exact) = (*value, *value + by);
            if subject == Subject::Json {
                to_integer(before).and(to_integer(exact))?;
            }
            *value = exact;
            if [before, by, exact].into_iter().all(is_countable) {
                return Some(*act);
            }
            (acts.len() == 1).then(|| Act::Write(place, subject.sum(before, by)))
        }
        Act::Write(place, _) if subject == Subject::List => Some(Act::Write(place, 0)),
        act => Some(act),
    };
    acts.iter().map(outcome).collect()
}

const I64_MIN: Milli = i64::MIN as Milli * 1_000;
const I64_MAX: Milli = i64::MAX as Milli * 1_000;

const fn ten_to(power: u32) -> Milli {
    Milli::pow(10, power + 3)
}

/// A number within the range of INCRBY.
fn moderate() -> impl Strategy<Value = Milli> {
    prop_oneof![
        (-9i128..9).prop_map(|it| it * 1_000),
        -2_000i128..2_000,
        any::<i64>().prop_map(|it| Milli::from(it) * 1_000),
        select(vec![I64_MIN, I64_MAX, ten_to(16), -ten_to(16), 18 * ten_to(17)]),
    ]
}

/// A number around the limit of a counter, or far beyond it, or a moderate one.
fn extreme() -> impl Strategy<Value = Milli> {
    let large = select(vec![ten_to(20), ten_to(21), 17 * ten_to(20), 2 * ten_to(21), ten_to(30)]);
    prop_oneof![2 => moderate(), 1 => (large, select(vec![1, -1])).prop_map(|(it, sign)| it * sign)]
}

fn counter_request() -> impl Strategy<Value = Request> {
    let several = prop::collection::vec(moderate(), 2..5);
    prop_oneof![
        6 => (0..PLACES, extreme()).prop_map(|(place, by)| Request::Add(place, by)),
        2 => (0..PLACES, several, any::<bool>())
            .prop_map(|(place, all, is_tentative)| Request::AddAll(place, all, is_tentative)),
        2 => (0..PLACES, extreme()).prop_map(|(place, number)| Request::Write(place, number)),
        2 => (0..PLACES).prop_map(Request::Remove),
        2 => Just(Request::Delete),
    ]
}

fn element_request() -> impl Strategy<Value = Request> {
    prop_oneof![
        6 => (0..PLACES, 0i128..357).prop_map(|(place, number)| Request::Write(place, number)),
        4 => (0u64..5).prop_map(Request::Remove),
        1 => Just(Request::Delete),
    ]
}

fn event(request: impl Strategy<Value = Request> + 'static) -> impl Strategy<Value = Event> {
    let region = || 0..REGIONS;
    let requests = prop::collection::vec(request, 1..4);
    let times = prop_oneof![12 => Just(1usize), 3 => 2usize..6, 1 => 50usize..100];
    prop_oneof![
        16 => (region(), requests, times).prop_map(|(at, all, times)| Event::Run(at, all, times)),
        8 => (region(), region()).prop_map(|(from, to)| Event::Other(Step::Deliver(from, to))),
        6 => (region(), region()).prop_map(|(from, to)| Event::Drain(from, to)),
        3 => Just(Event::Other(Step::Settle)),
        1 => Just(Event::Other(Step::CatchUp)),
        3 => region().prop_map(|at| Event::Other(Step::Purge(at))),
        2 => region().prop_map(|at| Event::Other(Step::FailOver(at))),
        3 => region().prop_map(|at| Event::Other(Step::Restart(at))),
        1 => (region(), region()).prop_map(|(from, to)| Event::Transfer(from, to)),
    ]
}

/// Also long runs whose increments sum to more than a counter holds, while the value stays small.
fn counter_event() -> impl Strategy<Value = Event> {
    let large = || select(vec![I64_MAX, -I64_MAX, ten_to(21), -ten_to(21)]);
    let reset = select(vec![Request::Delete, Request::Remove(0), Request::Write(0, 0)]);
    prop_oneof![
        40 => event(counter_request()),
        1 => (0..REGIONS, large(), reset, 1usize..250).prop_map(|(at, by, reset, times)| {
            Event::Run(at, vec![reset, Request::Add(0, by)], times)
        }),
        1 => (0..REGIONS, large(), 1usize..250)
            .prop_map(|(at, by, turns)| Event::Seesaw(at, by, turns)),
    ]
}

fn check_against_model(subject: Subject, events: &[Event]) -> Result<(), TestCaseError> {
    let mut world = World::new(subject);
    for event in events.iter().chain([&Event::Other(Step::CatchUp)]) {
        world.take(event);
        world.check()?;
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(48)))]

    #[test]
    fn counters_match_the_model(
        subject in select(vec![Subject::String, Subject::Hash, Subject::SortedSet, Subject::Json]),
        events in prop::collection::vec(counter_event(), 1..40),
    ) {
        check_against_model(subject, &events)?;
    }

    #[test]
    fn collections_match_the_model(
        subject in select(vec![Subject::Set, Subject::Sketch, Subject::List, Subject::Stream]),
        events in prop::collection::vec(event(element_request()), 1..40),
    ) {
        check_against_model(subject, &events)?;
    }
}
