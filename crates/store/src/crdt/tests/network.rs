//! Long random histories over causally ordered links, with compaction.

use std::collections::VecDeque;

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestError, TestRng, TestRunner};
use trefoil_clock::{Hlc, MatrixClock, Origin, RegionId};

use super::specification::value;
use super::*;

const REGIONS: usize = 3;

/// A message from one region to another. Each link delivers in order.
#[derive(Clone, Debug)]
enum Message {
    Record(usize),
    /// The sender's version vector, and the records that it knows all replicas to have.
    Clocks(VersionVector, VersionVector),
}

#[derive(Clone, Default, Debug)]
struct Node {
    region: Region,
    /// The delivered events, as a bit set.
    received: u64,
    last: u64,
    horizon: MatrixClock,
}

struct Network {
    /// A planted defect: compact once all replicas have a record, before they all know that.
    compacts_early: bool,
    nodes: [Node; REGIONS],
    /// Indexed by sender, then by receiver.
    links: [[VecDeque<Message>; REGIONS]; REGIONS],
    records: Vec<Record>,
    events: Vec<Event>,
}

impl Network {
    fn new(compacts_early: bool) -> Network {
        let nodes = std::array::from_fn(|at| {
            let mut node = Node::default();
            let others = (0..REGIONS).filter(|&other| other != at);
            let others = others.map(|other| RegionId(other as u32));
            node.horizon.set_others(&VersionVector::default(), others);
            node
        });
        let (links, records, events) = Default::default();
        Network { compacts_early, nodes, links, records, events }
    }

    fn send(&mut self, from: usize, message: &Message) {
        let links = self.links[from].iter_mut().enumerate().filter(|(to, _)| *to != from);
        links.for_each(|(_, link)| link.push_back(message.clone()));
    }

    fn command(&mut self, at: usize, command: Command, wall: u64) {
        let node = &mut self.nodes[at];
        let dot = Dot { stamp: Hlc(wall.max(node.last + 1)), origin: Origin(at as u32) };
        let held = node.horizon.held(&node.region.clock);
        let Some((record, event)) = node.region.command(command, dot, &held) else { return };
        self.events.push(Event { past: node.received, ..event });
        node.last = dot.stamp.0;
        node.received |= 1 << self.records.len();
        node.region.receive(&record);
        self.send(at, &Message::Record(self.records.len()));
        self.records.push(record);
    }

    /// Delivers a link's next message, unless it depends on undelivered ones. Returns whether it
    /// did.
    fn deliver(&mut self, from: usize, to: usize) -> bool {
        let Some(message) = self.links[from][to].front() else { return false };
        let node = &mut self.nodes[to];
        match message {
            Message::Record(at) => {
                let record = &self.records[*at];
                if self.events[*at].past & !node.received != 0 {
                    return false;
                }
                node.region.receive(record);
                node.received |= 1 << at;
                node.last = node.last.max(record.dot.stamp.0);
                node.horizon.on_acked(RegionId(from as u32), &record.clock);
            }
            Message::Clocks(holds, knows) => {
                node.horizon.on_acked(RegionId(from as u32), holds);
                node.horizon.on_held(RegionId(from as u32), knows);
            }
        }
        self.links[from][to].pop_front();
        true
    }

    fn deliver_all(&mut self) {
        while (0..REGIONS * REGIONS).filter(|at| self.deliver(at / REGIONS, at % REGIONS)).count()
            > 0
        {}
    }

    fn send_clocks(&mut self, at: usize) {
        let Node { region, horizon, .. } = &self.nodes[at];
        let message = Message::Clocks(region.clock.clone(), horizon.held(&region.clock));
        self.send(at, &message);
    }

    fn compact(&mut self, at: usize) -> bool {
        let Node { region, horizon, .. } = &mut self.nodes[at];
        let stable = match self.compacts_early {
            true => horizon.held(&region.clock),
            false => horizon.stable(&region.clock),
        };
        region.dots.compact(&stable)
    }

    /// Checks each region's value against the specification.
    fn check(&self) -> Result<(), TestCaseError> {
        for node in &self.nodes {
            prop_assert_eq!(&node.region.value, &value(&self.events, node.received));
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
enum Step {
    Command(usize, Command, u64),
    Deliver(usize, usize),
    SendClocks(usize),
    Settle(usize),
}

fn command() -> impl Strategy<Value = Command> {
    let kind =
        || prop_oneof![Just(Kind::Hash), Just(Kind::Hash), Just(Kind::Hash), Just(Kind::Set)];
    prop_oneof![
        1 => (0u8..9).prop_map(Command::Set),
        4 => (kind(), 0u8..2, 0u8..9).prop_map(|(kind, name, to)| Command::Write(kind, name, to)),
        4 => (0u8..2, -3i64..9).prop_map(|(name, by)| Command::Add(Kind::Hash, name, by)),
        2 => (-3i64..9).prop_map(|by| Command::Add(Kind::String, 0, by)),
        5 => (kind(), 0u8..2).prop_map(|(kind, name)| Command::Remove(kind, name)),
        1 => Just(Command::Delete),
        2 => (0u8..3).prop_map(Command::Expire),
    ]
}

/// Mostly writes that race deadlines and deletes.
fn expiring_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        4 => (0u8..3).prop_map(|name| Command::Write(Kind::Hash, name, 1)),
        2 => (0u8..2).prop_map(|name| Command::Add(Kind::Hash, name, 1)),
        3 => (0u8..3).prop_map(|name| Command::Remove(Kind::Hash, name)),
        3 => Just(Command::Delete),
        3 => (1u8..4).prop_map(Command::Expire),
        1 => command(),
    ]
}

fn step(command: impl Strategy<Value = Command> + 'static) -> impl Strategy<Value = Step> {
    let node = || 0..REGIONS;
    prop_oneof![
        3 => (node(), command, 0u64..60).prop_map(|(at, does, wall)| Step::Command(at, does, wall)),
        6 => (node(), node()).prop_map(|(from, to)| Step::Deliver(from, to)),
        2 => node().prop_map(Step::SendClocks),
        2 => node().prop_map(Step::Settle),
    ]
}

/// Runs the steps, then delivers all messages and compacts the metadata.
fn run(steps: Vec<Step>, mut network: Network) -> Result<(), TestCaseError> {
    for step in steps {
        match step {
            Step::Command(at, command, wall) if network.records.len() < 64 => {
                network.command(at, command, wall);
            }
            Step::Command(..) => {}
            Step::Deliver(from, to) => drop(network.deliver(from, to)),
            Step::SendClocks(at) => network.send_clocks(at),
            Step::Settle(at) => drop(network.compact(at)),
        }
        network.check()?;
    }
    network.deliver_all();
    network.check()?;
    for _ in 0..3 {
        (0..REGIONS).for_each(|at| network.send_clocks(at));
        network.deliver_all();
    }
    for at in 0..REGIONS {
        // The second compaction drops what was hidden until the first.
        let nothing_is_left = network.compact(at) || network.compact(at);
        let dots = &network.nodes[at].region.dots;
        let is_open = dots.is_contested() || dots.has_siblings();
        prop_assert!(nothing_is_left || is_open, "something is left behind");
    }
    network.check()
}

#[expect(clippy::disallowed_methods, reason = "a test has no other way to be told")]
fn cases(usual: u32) -> u32 {
    let more = std::env::var("TREFOIL_CASES").ok().and_then(|text| text.parse().ok());
    more.unwrap_or(usual)
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(command()), 0..120)
}

proptest! {
    // To run more cases: `TREFOIL_CASES=1000000 cargo test --release -p trefoil-store network`.
    #![proptest_config(ProptestConfig::with_cases(cases(4_000)))]

    #[test]
    fn compacting_stable_metadata_changes_no_value(steps in steps()) {
        run(steps, Network::new(false))?;
    }

    #[test]
    fn compacting_stable_metadata_changes_no_kept_deadline(
        steps in prop::collection::vec(step(expiring_command()), 0..200),
    ) {
        let start = [Command::Write(Kind::Hash, 0, 1), Command::Expire(2)];
        let start = start.map(|it| Step::Command(0, it, 0)).into_iter();
        let delivery = [1, 1, 2, 2].map(|to| Step::Deliver(0, to));
        run(start.chain(delivery).chain(steps).collect(), Network::new(false))?;
    }
}

#[test]
fn premature_compaction_is_detected() {
    let config = ProptestConfig { cases: 20_000, failure_persistence: None, ..Default::default() };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let found = runner.run(&steps(), |steps| run(steps, Network::new(true)));
    assert!(matches!(found, Err(TestError::Fail(..))), "20,000 histories show nothing");
}

/// Steps that make all fully replicated records stable.
fn settle_all() -> impl Iterator<Item = Step> {
    let deliver_all = || (0..60).map(|at| Step::Deliver(at / 3 % 3, at % 3));
    let rounds = (0..3).flat_map(move |_| (0..REGIONS).map(Step::SendClocks).chain(deliver_all()));
    deliver_all().chain(rounds).chain((0..REGIONS).map(Step::Settle))
}

#[test]
fn a_deadline_outlives_the_value_it_was_set_on() {
    let (put, remove) = (|name| Command::Write(Kind::Hash, name, 1), Command::Remove);
    let mut steps: Vec<Step> =
        [put(1), put(2), Command::Expire(9)].map(|it| Step::Command(0, it, 0)).into();
    steps.extend(settle_all());
    steps.extend([
        Step::Command(0, remove(Kind::Hash, 1), 0),
        Step::Command(1, remove(Kind::Hash, 2), 0),
        Step::Command(1, put(3), 0),
        Step::Deliver(1, 0),
        Step::Settle(0),
        Step::Deliver(1, 0),
    ]);
    run(steps, Network::new(false)).expect("all have it");
}

#[test]
fn the_loser_of_a_type_conflict_is_kept_until_the_outcome_is_stable() {
    let (field, member) = (|name| Command::Write(Kind::Hash, name, 1), Command::Write);
    let mut steps = vec![
        Step::Command(2, member(Kind::Set, 1, 0), 1),
        Step::Command(0, field(3), 50),
        Step::Command(0, field(5), 50),
    ];
    steps.extend(settle_all());
    steps.extend([
        Step::Command(0, Command::Remove(Kind::Hash, 3), 0),
        Step::Command(1, Command::Remove(Kind::Hash, 5), 0),
        Step::Deliver(0, 1),
        Step::Deliver(0, 2),
        Step::Deliver(1, 0),
        Step::Settle(0),
        Step::Command(2, field(4), 0),
        Step::Command(1, member(Kind::Set, 2, 0), 90),
        Step::Deliver(2, 0),
        Step::Settle(0),
    ]);
    run(steps, Network::new(false)).expect("all agree");
}

#[test]
fn a_duplicate_record_changes_nothing() {
    let mut network = Network::new(false);
    network.command(0, Command::Set(5), 0);
    for step in settle_all() {
        match step {
            Step::Deliver(from, to) => drop(network.deliver(from, to)),
            Step::SendClocks(at) => network.send_clocks(at),
            Step::Settle(at) => assert!(network.compact(at)),
            Step::Command(..) => unreachable!("this test has no command steps"),
        }
    }
    let record = network.records[0].clone();
    network.nodes[1].region.receive(&record);
    network.check().expect("the duplicate changed nothing");
}
