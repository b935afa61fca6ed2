//! A simulated network of gossip nodes in virtual time, for tests and for `cargo xtask gossip`.
//!
//! Datagrams are lost, delayed and duplicated, and nodes crash, restart and are partitioned. The
//! seed determines the run.

mod measure;
#[cfg(test)]
mod tests;

pub use measure::{Measured, measure};

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use trefoil_clock::{ClusterId, NodeId};

use super::{
    Action, Event, Generation, Gossip, Identity, MemberState, Metadata, NodeRecord, Options,
    RecordVersion,
};

/// The cluster of all simulated nodes.
pub const CLUSTER: ClusterId = ClusterId(0x7265_6865);

/// The interval at which an awaited condition is checked.
const POLL_MS: u64 = 20;

/// The faults and delays of the network.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Datagrams lost, per thousand.
    pub loss_per_mille: u64,
    /// Datagrams duplicated, per thousand.
    pub twice_per_mille: u64,
    /// The shortest delay.
    pub delay_min_ms: u64,
    /// The longest delay.
    pub delay_max_ms: u64,
}

impl Conditions {
    /// A local network with this loss rate, which duplicates 1% of the datagrams.
    #[must_use]
    pub fn losing(loss_per_mille: u64) -> Conditions {
        Conditions { loss_per_mille, twice_per_mille: 10, delay_min_ms: 1, delay_max_ms: 5 }
    }
}

/// Totals over all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Datagrams sent.
    pub datagrams: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Increases of a generation. Without restarts, each is a node that was wrongly declared dead.
    pub renewals: u64,
    /// The number of times that one node declared another dead.
    pub downs: u64,
}

struct Node {
    identity: Identity,
    gossip: Option<Gossip>,
    deadline: Option<u64>,
    /// Nodes on different sides do not reach each other.
    side: u8,
}

struct InFlight {
    from: usize,
    to: usize,
    datagram: Vec<u8>,
}

/// The network and the nodes on it. Nodes are numbered as they were added.
pub struct Network {
    now_ms: u64,
    conditions: Conditions,
    random: SplitMix64,
    nodes: Vec<Node>,
    /// Ordered by arrival time, and then randomly.
    in_flight: BTreeMap<(u64, u64), InFlight>,
    deadlines: BTreeSet<(u64, usize)>,
    tally: Tally,
}

impl Network {
    /// A network without nodes.
    #[must_use]
    pub fn new(seed: u64, conditions: Conditions) -> Network {
        Network {
            now_ms: 1_000,
            conditions,
            random: SplitMix64::seed_from_u64(seed),
            nodes: Vec::new(),
            in_flight: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            tally: Tally::default(),
        }
    }

    /// A network of nodes that know each other and have been running for a moment.
    #[must_use]
    pub fn running(nodes: usize, seed: u64, conditions: Conditions) -> Network {
        let mut network = Network::new(seed, conditions);
        let options = Options { cluster: Some(CLUSTER), ..Options::default() };
        for _ in 0..nodes {
            network.add(options.clone());
        }
        let record = |node: &Node| node.gossip.as_ref().expect("it lives").own().clone();
        let records: Vec<NodeRecord> = network.nodes.iter().map(record).collect();
        let mut starts: Vec<(u64, usize)> = (0..nodes)
            .map(|node| (network.random.next_u64() % options.probe_period_ms, node))
            .collect();
        starts.sort_unstable();
        let began_ms = network.now_ms;
        for (offset_ms, node) in starts {
            network.run_until_ms(began_ms + offset_ms);
            network.drive(node, |gossip, now_ms, out| gossip.introduce(now_ms, &records, out));
        }
        network.run_for(2 * options.probe_period_ms);
        network
    }

    /// Adds a node that knows no other, and returns its number.
    pub fn add(&mut self, options: Options) -> usize {
        let number = self.nodes.len();
        let index = u32::try_from(number).expect("fewer nodes than addresses");
        let address = SocketAddr::from(((0x0a00_0001 + index).to_be_bytes(), 7379));
        // As in a real cluster, ids are not in the order of joining.
        let id = NodeId(u128::from(self.random.next_u64()) << 64 | u128::from(index));
        let identity = Identity { id, generation: Generation(1), address };
        self.nodes.push(Node { identity, gossip: None, deadline: None, side: 0 });
        self.start(number, options);
        number
    }

    /// Starts a node in its current generation.
    fn start(&mut self, node: usize, options: Options) {
        let record = NodeRecord::new(self.nodes[node].identity, Metadata::default());
        let gossip = Gossip::new(options, record, self.random.next_u64(), self.now_ms);
        self.nodes[node].gossip = Some(gossip.expect("an empty record is short"));
        self.drive(node, |_, _, _| {});
    }

    /// Restarts a node in a new generation, with no known members.
    pub fn restart(&mut self, node: usize, options: Options) {
        self.nodes[node].identity.generation.0 += 1;
        self.start(node, options);
    }

    /// Crashes a node.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].gossip = None;
        self.note_deadline(node, None);
    }

    /// Puts a node on a side of a partition.
    pub fn put_on_side(&mut self, node: usize, side: u8) {
        self.nodes[node].side = side;
    }

    /// Calls a node's state machine and carries out its actions. Does nothing if the node is down.
    pub fn drive(&mut self, node: usize, call: impl FnOnce(&mut Gossip, u64, &mut Vec<Action>)) {
        let Some(gossip) = self.nodes[node].gossip.as_mut() else { return };
        let mut out = Vec::new();
        call(gossip, self.now_ms, &mut out);
        let deadline = gossip.deadline();
        self.note_deadline(node, deadline);
        for action in out {
            match action {
                Action::Send { to, datagram } => self.send(node, to, datagram),
                Action::Renewed { generation } => {
                    self.nodes[node].identity.generation = generation;
                    self.tally.renewals += 1;
                }
                Action::Event(Event::MemberDown(_)) => self.tally.downs += 1,
                Action::Event(_) => {}
            }
        }
    }

    fn note_deadline(&mut self, node: usize, deadline: Option<u64>) {
        let before = std::mem::replace(&mut self.nodes[node].deadline, deadline);
        if before != deadline {
            before.map(|at_ms| self.deadlines.remove(&(at_ms, node)));
            deadline.map(|at_ms| self.deadlines.insert((at_ms, node)));
        }
    }

    fn send(&mut self, from: usize, to: SocketAddr, datagram: Vec<u8>) {
        self.tally.datagrams += 1;
        self.tally.bytes += datagram.len() as u64;
        let SocketAddr::V4(address) = to else { return };
        let to = (address.ip().to_bits() - 0x0a00_0001) as usize;
        let copies =
            1 + usize::from(self.random.next_u64() % 1_000 < self.conditions.twice_per_mille);
        for _ in 0..copies {
            if self.random.next_u64() % 1_000 < self.conditions.loss_per_mille {
                continue;
            }
            let spread_ms = self.conditions.delay_max_ms - self.conditions.delay_min_ms + 1;
            let delay_ms = self.conditions.delay_min_ms + self.random.next_u64() % spread_ms;
            let key = (self.now_ms + delay_ms, self.random.next_u64());
            self.in_flight.insert(key, InFlight { from, to, datagram: datagram.clone() });
        }
    }

    /// Runs all events up to `end_ms`.
    fn run_until_ms(&mut self, end_ms: u64) {
        loop {
            let arrival = self.in_flight.first_key_value().map(|(key, _)| key.0);
            let deadline = self.deadlines.first().map(|first| first.0);
            let next = arrival.into_iter().chain(deadline).min();
            let Some(next_ms) = next.filter(|at_ms| *at_ms <= end_ms) else { break };
            self.now_ms = self.now_ms.max(next_ms);
            if arrival == Some(next_ms) {
                self.deliver();
            } else if let Some((_, node)) = self.deadlines.first().copied() {
                self.drive(node, |gossip, now_ms, out| gossip.on_timeout(now_ms, out));
            }
        }
        self.now_ms = end_ms;
    }

    fn deliver(&mut self) {
        let Some((_, InFlight { from, to, datagram })) = self.in_flight.pop_first() else { return };
        let Some(target) = self.nodes.get(to) else { return };
        if target.side == self.nodes[from].side {
            let from = self.nodes[from].identity.address;
            self.drive(to, |gossip, now_ms, out| gossip.on_datagram(now_ms, from, &datagram, out));
        }
    }

    /// Runs for `ms` milliseconds.
    pub fn run_for(&mut self, ms: u64) {
        self.run_until_ms(self.now_ms + ms);
    }

    /// Runs until `is_true` holds, and returns how long that took. Returns `None` after `limit_ms`.
    pub fn run_until(&mut self, limit_ms: u64, is_true: impl Fn(&Network) -> bool) -> Option<u64> {
        let began_ms = self.now_ms;
        while !is_true(self) {
            if self.now_ms >= began_ms + limit_ms {
                return None;
            }
            self.run_for(POLL_MS);
        }
        Some(self.now_ms - began_ms)
    }

    /// A node's state machine; `None` while it is down.
    #[must_use]
    pub fn gossip(&self, node: usize) -> Option<&Gossip> {
        self.nodes[node].gossip.as_ref()
    }

    /// A node's identity.
    #[must_use]
    pub fn identity(&self, node: usize) -> Identity {
        self.nodes[node].identity
    }

    /// The totals so far.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// The failed probes of all running nodes.
    #[must_use]
    pub fn probes_failed(&self) -> u64 {
        self.living().map(|gossip| gossip.counters().probes_failed).sum()
    }

    /// The state machines of all running nodes.
    pub fn living(&self) -> impl Iterator<Item = &Gossip> {
        self.nodes.iter().filter_map(|node| node.gossip.as_ref())
    }

    /// Whether all other running nodes see the current generation of `node` in one of `states`.
    #[must_use]
    pub fn all_see(&self, node: usize, states: &[MemberState]) -> bool {
        let identity = self.nodes[node].identity;
        self.others(node).all(|gossip| {
            let row = gossip.member(identity.id);
            row.is_some_and(|row| row.identity == identity && states.contains(&row.state))
        })
    }

    /// Whether all other running nodes have the record of `node` in this version or a newer one.
    #[must_use]
    pub fn all_hold(&self, node: usize, version: RecordVersion) -> bool {
        let id = self.nodes[node].identity.id;
        let held = |gossip: &Gossip| gossip.member(id)?.record.map(NodeRecord::version);
        self.others(node).all(|gossip| held(gossip) >= Some(version))
    }

    /// Whether `node` sees all other running nodes as alive, and has their records.
    #[must_use]
    pub fn sees_all(&self, node: usize) -> bool {
        let Some(gossip) = self.gossip(node) else { return false };
        self.others(node).all(|other| {
            let row = gossip.member(other.own().identity.id);
            row.is_some_and(|row| row.state == MemberState::Alive && row.record.is_some())
        })
    }

    /// Whether any other running node sees `node` in `state`.
    #[must_use]
    pub fn any_sees(&self, node: usize, state: MemberState) -> bool {
        let id = self.nodes[node].identity.id;
        self.others(node).any(|gossip| gossip.member(id).is_some_and(|row| row.state == state))
    }

    fn others(&self, node: usize) -> impl Iterator<Item = &Gossip> {
        let id = self.nodes[node].identity.id;
        self.living().filter(move |gossip| gossip.own().identity.id != id)
    }
}
