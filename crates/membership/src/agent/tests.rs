//! Simulates agents, with the real Raft engine and gossip, on a network that loses, repeats and
//! reorders messages. `MEMBERSHIP_SEEDS` sets the number of seeds.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use trefoil_clock::ClusterId;

use super::*;
use crate::JoinRequest;
use crate::table::tests::candidate;
use crate::table::{Candidate, Mode, State, Target};

const TICK_MS: u64 = 50;

struct Host {
    candidate: Candidate,
    file: Option<Vec<u8>>,
    agent: Option<Agent>,
    is_cut_off: bool,
}

struct World {
    seed: u64,
    rng: StdRng,
    now_ms: u64,
    has_faults: bool,
    hosts: Vec<Host>,
    /// Sender, receiver and bytes.
    in_flight: Vec<(NodeId, NodeId, Vec<u8>)>,
    tables: SortedMap<Version, Table>,
    answer: Option<Result<(), Refusal>>,
}

impl World {
    /// One founder, and further nodes that all try to join at once.
    fn new(seed: u64, nodes: u16) -> World {
        let host = |at| {
            let candidate = candidate(at, &format!("n{at}"));
            Host { candidate, file: None, agent: None, is_cut_off: false }
        };
        let mut hosts: Vec<Host> = (0..nodes).map(host).collect();
        let table = Table::found(ClusterId(1), Mode::Leaderless, None, &hosts[0].candidate);
        hosts[0].file = Some(Stored::of_founder(table.expect("a valid name")).encode());
        World {
            seed,
            rng: StdRng::seed_from_u64(seed),
            now_ms: 1,
            has_faults: true,
            hosts,
            in_flight: Vec::new(),
            tables: SortedMap::new(),
            answer: None,
        }
    }

    fn is_fault(&mut self, one_in: u32) -> bool {
        self.has_faults && self.rng.random_ratio(1, one_in)
    }

    fn deliver(&mut self) {
        for (from, to, bytes) in std::mem::take(&mut self.in_flight) {
            let message = Message::decode(&bytes).expect("a valid message");
            if self.is_fault(10) {
                self.in_flight.push((from, to, bytes));
            }
            if self.is_fault(10) || [from, to].iter().any(|it| self.hosts[it.0 as usize].is_cut_off)
            {
                continue;
            }
            let host = &mut self.hosts[to.0 as usize];
            match (&mut host.agent, message) {
                (Some(agent), message) => agent.on_message(self.now_ms, from, message),
                (None, Message::Table(table)) if table.state_of(to) == State::Joining => {
                    host.file.get_or_insert(Stored::of_joiner(*table).encode());
                }
                (None, _) => {}
            }
        }
    }

    fn run_host(&mut self, at: usize) {
        let (crashes, seed_node) = (self.is_fault(200), self.rng.random_range(0..self.hosts.len()));
        let Host { candidate, file, agent: slot, .. } = &mut self.hosts[at];
        let (node, now_ms) = (candidate.node, self.now_ms);
        let Some(file) = file else {
            let request = JoinRequest {
                candidate: candidate.clone(),
                zone: String::new(),
                is_named: true,
                mode: None,
            };
            let join = Message::Join(request).encode();
            return self.in_flight.push((node, NodeId(seed_node as u128), join));
        };
        let agent = slot.get_or_insert_with(|| {
            let stored = Stored::decode(file).expect("a valid file");
            Agent::new(now_ms, node, candidate.endpoints.clone(), now_ms, stored)
        });
        agent.on_tick(now_ms);
        if crashes {
            return *slot = None;
        }
        let mut output = agent.take_output();
        output.file.into_iter().for_each(|bytes| *file = bytes);
        self.in_flight.extend(output.messages.iter().map(|(to, it)| (node, *to, it.encode())));
        self.answer = output.answers.pop().map(|(_, answer)| answer).or(self.answer.take());
        let table = agent.table();
        let first = self.tables.entry(table.version).or_insert_with(|| table.clone());
        assert_eq!(first, table, "seed {}: two tables have one version", self.seed);
        if let Some(step) = table.round.as_ref().map(|round| round.step) {
            agent.on_phase_done(step);
        }
    }

    #[track_caller]
    fn run_until(&mut self, is_done: impl Fn(&World) -> bool) {
        let deadline_ms = self.now_ms + 600_000;
        while !is_done(self) {
            assert!(self.now_ms < deadline_ms, "seed {}: {:?}", self.seed, self.view(0));
            self.now_ms += TICK_MS;
            self.deliver();
            (0..self.hosts.len()).for_each(|at| self.run_host(at));
        }
    }

    fn view(&self, at: usize) -> Option<View> {
        self.hosts[at].agent.as_ref().map(Agent::view)
    }

    /// Runs until exactly these nodes are active voters that see each other.
    #[track_caller]
    fn settle(&mut self, nodes: &[usize]) {
        let is_settled = |view: View| {
            view.table.round.is_none()
                && view.leader.is_some()
                && view.rival.is_none()
                && view.voters.iter().map(|node| node.0 as usize).eq(nodes.iter().copied())
                && view.liveness.values().all(|it| *it == Liveness::Alive)
        };
        self.run_until(|world| nodes.iter().all(|at| world.view(*at).is_some_and(is_settled)));
    }

    fn id(&self, at: u128) -> u8 {
        self.tables.values().find_map(|table| table.member_of(NodeId(at))).expect("a member").0
    }

    fn ask(&mut self, at: usize, request: Request) -> Result<(), Refusal> {
        self.hosts[at].agent.as_mut().expect("it runs").request(self.now_ms, 1, request);
        self.run_until(|world| world.answer.is_some());
        self.answer.take().expect("an answer")
    }
}

#[test]
fn a_cluster_grows_shrinks_and_recovers() {
    let seeds = std::env::var("MEMBERSHIP_SEEDS").map_or(3, |it| it.parse().expect("a number"));
    // In seed 160, gossip notices one cut-off node well before the other.
    for seed in (0..seeds).chain([160]) {
        let mut world = World::new(seed, 5);
        world.settle(&[0, 1, 2, 3, 4]);
        world.has_faults = false;
        assert_eq!((0..5).map(|at| world.id(at)).collect::<SortedSet<_>>(), (0..5).collect());
        let lost = [3, 4].map(|at| Target::Member(world.id(at)));
        let evict = Request::Change(Command::Evict(lost[0]));
        assert_eq!(world.ask(1, evict), Err(Refusal::Running(NodeId(3))), "seed {seed}");
        assert_eq!(world.ask(0, Request::Change(Command::Drain(0))), Ok(()), "seed {seed}");
        world.settle(&[1, 2, 3, 4]);

        world.hosts[3..].iter_mut().for_each(|host| host.is_cut_off = true);
        let partial = world.ask(1, Request::Recover(lost[..1].into()));
        assert_eq!(partial, Err(Refusal::SurvivorMissing(NodeId(4))), "seed {seed}");
        assert_eq!(world.ask(1, Request::Recover(lost.into())), Ok(()), "seed {seed}");
        world.settle(&[1, 2]);
        world.hosts[3..].iter_mut().for_each(|host| host.is_cut_off = false);
        for at in [0, 3, 4] {
            let is_fenced = |view: View| view.table.state_of(NodeId(at as u128)) == State::Removed;
            world.run_until(|world| world.view(at).is_some_and(is_fenced));
        }
        let drain = Request::Change(Command::Drain(world.id(1)));
        assert_eq!(world.ask(2, drain), Ok(()), "seed {seed}");
        world.settle(&[2]);
    }
}

#[test]
fn a_node_whose_clock_was_ahead_at_its_last_start_is_seen_again() {
    const DAY_MS: u64 = 86_400_000;
    let mut world = World::new(1, 3);
    world.has_faults = false;
    world.settle(&[0, 1, 2]);
    for generation in [DAY_MS, 2] {
        world.hosts[2].is_cut_off = true;
        let is_down = |view: View| view.liveness.get(&NodeId(2)) == Some(&Liveness::Down);
        world.run_until(|world| (0..2).all(|at| world.view(at).is_some_and(is_down)));
        let Host { candidate, file, agent, is_cut_off } = &mut world.hosts[2];
        let stored = Stored::decode(file.as_ref().expect("it has joined")).expect("a valid file");
        let endpoints = candidate.endpoints.clone();
        *agent = Some(Agent::new(world.now_ms, NodeId(2), endpoints, generation, stored));
        *is_cut_off = false;
        world.settle(&[0, 1, 2]);
    }
}

#[test]
fn an_outdated_node_only_learns_of_its_removal() {
    let [own, removed, other] = [0, 1, 2].map(|at| candidate(at, &format!("n{at}")));
    let mut table = Table::found(ClusterId(1), Mode::Leaderless, None, &own).expect("a valid name");
    let (cluster, version) = (table.cluster, table.version);
    table.version.revision += 1;
    table.removed_nodes.insert(removed.node);
    let mut agent = Agent::new(1, own.node, own.endpoints, 1, Stored::of_founder(table.clone()));
    let stale = Message::Peer(Envelope { cluster, version, body: Body::Gossip(Vec::new()) });
    assert_eq!(agent.on_outdated_message(other.node, stale.clone()), None);
    assert_eq!(agent.on_outdated_message(removed.node, stale), Some(Message::Table(table.into())));
}

#[test]
fn a_node_that_gossip_still_lists_as_alive_is_no_survivor() {
    fn detector(world: &World) -> &Detector {
        &world.hosts[0].agent.as_ref().expect("it runs").detector
    }
    let [survivor, first, second] = [1, 3, 4].map(NodeId);
    let mut world = World::new(1, 5);
    world.has_faults = false;
    world.settle(&[0, 1, 2, 3, 4]);
    world.hosts[3].is_cut_off = true;
    world.run_until(|world| detector(world).liveness(first) == Liveness::Down);
    world.hosts[4].is_cut_off = true;
    assert_eq!(detector(&world).liveness(second), Liveness::Alive);
    assert!(!detector(&world).has_outlived(second, first));
    world.run_until(|world| detector(world).has_outlived(survivor, first));
    assert!(!detector(&world).has_outlived(second, first));
}

#[test]
fn a_member_keeps_its_vote_if_the_majority_would_need_one_that_has_just_died() {
    let mut world = World::new(1, 3);
    world.has_faults = false;
    world.settle(&[0, 1, 2]);
    let (leaving, dead) = (world.id(1), world.id(2));
    world.hosts[2].is_cut_off = true;
    world.hosts[0].agent.as_mut().expect("it runs").propose(Command::Drain(leaving), None);
    let evict = Request::Change(Command::Evict(Target::Member(dead)));
    assert_eq!(world.ask(0, evict), Ok(()));
    world.settle(&[0]);
}

#[test]
fn a_removed_node_is_forgotten() {
    let mut world = World::new(1, 3);
    world.has_faults = false;
    world.settle(&[0, 1, 2]);
    assert_eq!(world.ask(0, Request::Change(Command::Drain(world.id(2)))), Ok(()));
    world.settle(&[0, 1]);
    let has_forgotten = |host: &Host| {
        let agent = host.agent.as_ref().expect("it runs");
        agent.detector.addresses().keys().eq(&[NodeId(0), NodeId(1)])
            && !agent.versions.contains_key(&NodeId(2))
    };
    world.run_until(|world| world.hosts[..2].iter().all(has_forgotten));
}

#[test]
fn a_founder_that_returns_to_its_first_file_is_reported() {
    let mut world = World::new(1, 3);
    world.has_faults = false;
    let copy = world.hosts[0].file.clone();
    world.settle(&[0, 1, 2]);
    (world.hosts[0].file, world.hosts[0].agent) = (copy, None);
    world.run_until(|world| world.view(0).is_some_and(|view| view.is_old_copy));
}
