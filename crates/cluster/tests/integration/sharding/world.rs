//! Simulated nodes, disks, network and time. The seed determines the order of all events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use trefoil_clock::{ClusterId, Epoch, NodeId, Position, ShardId};
use trefoil_cluster::control::{
    Action, Control, ControlOptions, ControlStart, ControlView, ControlWrite, Ticket,
};
use trefoil_cluster::raft::{Index, Start};
use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::{
    Addresses, FIRST_SHARD, KeyspacePolicy, Location, Member, MemberKind, PeerAddress, PolicyOrigin,
};
use trefoil_replication::single_leader::Acks;

use super::checker::Checker;
use super::migration::{Defect, Transfer};
use super::replica::{Log, Replica, Rule, Values};
use super::scale::Meter;
use super::scenario::Fault;

const CLUSTER: ClusterId = ClusterId(1);
const TICK_MS: u64 = 10;
const EVENTS_PER_MS_MAX: u64 = 1_000_000;

pub(crate) enum Packet {
    Control(Vec<u8>),
    Log(Box<Log>),
    Acked(Position),
    /// The id of a migration, a step of it, and the source's data.
    Call(u64, usize, Box<Values>),
    Done(u64, usize),
}

pub(crate) enum Event {
    /// A packet from this node arrives.
    Packet(usize, Packet),
    Timer,
    /// A sync by this generation of the process ends.
    Synced(u64, Ticket),
    /// A turn of the leader of this epoch.
    Tick(Epoch),
    Start,
    Fault(Fault),
}

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) id: u128,
    pub(crate) shard: u32,
    pub(crate) defect: Option<Defect>,
    /// `None` while the node is down.
    pub(crate) control: Option<Control>,
    pub(crate) replica: Replica,
    pub(crate) table: Option<SlotTable>,
    pub(crate) transfer: Option<Transfer>,
    /// Until then the node reaches only other partitioned nodes.
    pub(crate) partitioned_until_ms: u64,
    /// Until then the node's followers receive nothing from it.
    pub(crate) stalled_until_ms: u64,
    /// Packets from this node are dropped until then.
    pub(crate) blocked: (usize, u64),
    generation: u64,
    disk: Start,
    unsynced: VecDeque<(Ticket, ControlWrite)>,
    applied: Option<Index>,
    timer_ms: Option<u64>,
    lease_until_ms: u64,
}

pub(crate) struct World {
    pub(crate) now_ms: u64,
    pub(crate) rng: Xoshiro256PlusPlus,
    pub(crate) nodes: Vec<Node>,
    pub(crate) checker: Checker,
    pub(crate) options: ControlOptions,
    pub(crate) defect: Option<Defect>,
    /// The percentage of packets that are lost, and of packets and syncs that are slow.
    pub(crate) loss_percent: u32,
    /// The chance of a fault at a step of a migration.
    pub(crate) fault_percent: u32,
    /// The last view that the newest Raft leader published.
    pub(crate) raft_view: Option<Arc<ControlView>>,
    /// Set in a run that measures the control plane. Such a run has no clients and no checks.
    pub(crate) meter: Option<Meter>,
    /// Whether faults and control-plane events are printed.
    pub(crate) is_traced: bool,
    pub(crate) acks: Acks,
    events: BTreeMap<(u64, u64), (usize, Event)>,
    scheduled: u64,
}

pub(crate) fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

fn address(at: usize) -> PeerAddress {
    ([127, 0, 0, 1], at as u16 + 1).into()
}

impl Node {
    pub(crate) fn holds_lease(&self, now_ms: u64) -> bool {
        self.replica.leader.is_some() && now_ms < self.lease_until_ms
    }

    fn persist(&mut self, count: usize) {
        for (_, write) in self.unsynced.drain(..count) {
            match write {
                ControlWrite::Reset => self.disk = Start::default(),
                ControlWrite::Raft(write) => self.disk.apply(write),
            }
        }
    }
}

impl World {
    pub(crate) fn new(seed: u64, options: &ControlOptions, acks: Acks) -> World {
        World {
            now_ms: 0,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            nodes: Vec::new(),
            checker: Checker::new(),
            options: *options,
            defect: None,
            loss_percent: 0,
            fault_percent: 0,
            raft_view: None,
            meter: None,
            is_traced: super::setting("TREFOIL_SHARDING_SEED").is_some(),
            acks,
            events: BTreeMap::new(),
            scheduled: 0,
        }
    }

    pub(crate) fn schedule(&mut self, delay_ms: u64, at: usize, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now_ms + delay_ms, self.scheduled), (at, event));
    }

    /// Starts the nodes of a shard. The very first node founds the cluster and has all keys.
    pub(crate) fn add_nodes(&mut self, shard: u32) {
        for _ in 0..self.options.shard_size {
            let (at, defect) = (self.nodes.len(), self.defect);
            let mut node = Node { id: at as u128 + 1, shard, defect, ..Node::default() };
            if at == 0 {
                node.replica.log.values = std::array::from_fn(|_| self.checker.new_write(0));
                node.replica.stop();
            }
            self.nodes.push(node);
            self.start(at);
        }
    }

    pub(crate) fn start(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.generation += 1;
        let (shards, wanted_shard) =
            if at == 0 { (self.options.shards, None) } else { (1, Some(ShardId(node.shard))) };
        let options =
            ControlOptions { seed: self.rng.random(), shards, wanted_shard, ..self.options };
        let mut policy = KeyspacePolicy { origin: PolicyOrigin::Chosen, ..KeyspacePolicy::alone() };
        policy.acks.acks = self.acks;
        let (peers, client_host) = (address(at), "127.0.0.1".into());
        let own = Member {
            node: NodeId(node.id),
            generation: node.generation,
            kind: MemberKind::Data,
            addresses: Addresses { peers, client_host, client_port: 1, client_tls_port: 0 },
            location: Location::default(),
        };
        let (raft, cluster) = (Some(node.disk.clone()), ClusterId(node.id));
        let start =
            ControlStart { own, raft, cluster, shard: FIRST_SHARD, epoch: Epoch(1), policy };
        let mut out = Vec::new();
        let mut control = Control::new(options, start, self.now_ms, &mut out).expect("a valid log");
        if at != 0 {
            let voters =
                self.raft_view.iter().flat_map(|view| &view.voters).map(|it| index_of(*it));
            let seeds = voters.chain([0]).filter(|seed| *seed != at).map(address);
            control.join(self.now_ms, seeds.collect(), &mut out);
        }
        node.control = Some(control);
        self.drive(at, |_, _, actions| *actions = out);
    }

    /// Kills a process. A random prefix of its unsynced control log survives.
    pub(crate) fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.persist(self.rng.random_range(0..=node.unsynced.len()));
        node.unsynced.clear();
        let written = node.replica.written;
        node.replica = Replica { log: written, written, ..Replica::default() };
        (node.control, node.table, node.transfer) = (None, None, None);
        (node.applied, node.timer_ms, node.lease_until_ms) = (None, None, 0);
    }

    /// Runs all events of the next `duration_ms`, and stops at the first violation.
    pub(crate) fn run_for(&mut self, duration_ms: u64) -> Result<(), String> {
        let (end_ms, mut scheduled) = (self.now_ms + duration_ms, self.scheduled);
        while let Some(entry) = self.events.first_entry().filter(|it| it.key().0 <= end_ms) {
            let ((at_ms, _), (at, event)) = entry.remove_entry();
            if std::mem::replace(&mut self.now_ms, at_ms) != at_ms {
                scheduled = self.scheduled;
            }
            assert!(self.scheduled - scheduled < EVENTS_PER_MS_MAX, "livelock at {at_ms} ms");
            self.handle(at, event);
            if self.meter.is_none() {
                self.checker.check_leaders(at_ms, &self.nodes);
            }
            self.checker.violation.take().map_or(Ok(()), Err)?;
        }
        self.now_ms = end_ms;
        Ok(())
    }

    fn handle(&mut self, at: usize, event: Event) {
        let (now_ms, node) = (self.now_ms, &mut self.nodes[at]);
        match event {
            Event::Start if node.control.is_none() => self.start(at),
            _ if node.control.is_none() => {}
            Event::Packet(from, packet) => self.receive(at, from, packet),
            Event::Timer if node.timer_ms == Some(now_ms) => {
                node.timer_ms = None;
                self.drive(at, |control, now_ms, out| {
                    if control.deadline().is_some_and(|due_ms| due_ms <= now_ms) {
                        control.on_timeout(now_ms, out);
                    }
                });
            }
            Event::Synced(generation, ticket) if generation == node.generation => {
                let count = node.unsynced.partition_point(|(it, _)| *it <= ticket);
                if count > 0 {
                    node.persist(count);
                    self.drive(at, |control, now_ms, out| {
                        control.on_persisted(now_ms, ticket, out);
                    });
                }
            }
            Event::Tick(epoch) if node.replica.leader.iter().any(|it| it.epoch == epoch) => {
                self.schedule(TICK_MS, at, Event::Tick(epoch));
                self.tick(at, epoch);
            }
            Event::Fault(fault) => self.inject(at, fault),
            Event::Start | Event::Timer | Event::Synced(..) | Event::Tick(_) => {}
        }
    }

    fn latency_ms(&mut self) -> u64 {
        let is_slow = self.rng.random_ratio(self.loss_percent, 100);
        self.rng.random_range(if is_slow { 10..=120 } else { 1..=2 })
    }

    pub(crate) fn send(&mut self, from: usize, to: usize, packet: Packet) {
        let is_partitioned = |at: usize| self.nodes[at].partitioned_until_ms > self.now_ms;
        let (blocked, until_ms) = self.nodes[to].blocked;
        let is_cut =
            is_partitioned(from) != is_partitioned(to) || blocked == from && until_ms > self.now_ms;
        if !is_cut && !self.rng.random_ratio(self.loss_percent, 100) {
            let delay_ms = self.latency_ms();
            self.schedule(delay_ms, to, Event::Packet(from, packet));
        }
    }

    fn receive(&mut self, at: usize, from: usize, packet: Packet) {
        let sender = NodeId(self.nodes[from].id);
        match packet {
            Packet::Control(bytes) => self.drive(at, |control, now_ms, out| {
                control.on_datagram(now_ms, &address(from), &bytes, out);
            }),
            Packet::Log(log) => {
                if let Some(end) = self.nodes[at].replica.receive(&log) {
                    self.checker.check_follower(self.now_ms, &self.nodes[at]);
                    self.send(at, from, Packet::Acked(end));
                }
            }
            Packet::Acked(end) => {
                self.nodes[at].replica.on_acked(sender, end);
                self.reply_to_clients(at);
            }
            Packet::Call(id, step, values) => self.import(at, sender, (id, step), &values),
            Packet::Done(id, step) => self.on_step_done(at, id, step),
        }
    }

    /// Calls a node's control plane and carries out its actions.
    pub(crate) fn drive(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Control, u64, &mut Vec<Action>),
    ) {
        let (now_ms, node, mut out) = (self.now_ms, &mut self.nodes[at], Vec::new());
        let Some(control) = &mut node.control else { return };
        let run = || {
            call(control, now_ms, &mut out);
            control.deadline().map(|due_ms| due_ms.max(now_ms))
        };
        let due_ms = match &mut self.meter {
            Some(meter) => meter.time(at, run),
            None => run(),
        };
        if let Some(due_ms) = due_ms.filter(|due_ms| node.timer_ms.is_none_or(|it| *due_ms < it)) {
            node.timer_ms = Some(due_ms);
            self.schedule(due_ms - now_ms, at, Event::Timer);
        }
        self.publish_slot_map(at);
        out.into_iter().for_each(|action| self.carry_out(at, action));
    }

    /// As in the server, this precedes directives.
    fn publish_slot_map(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(control) = node.control.as_ref().filter(|it| it.state().cluster == CLUSTER) else {
            return;
        };
        let (state, applied) = (control.state(), control.applied());
        if node.applied.replace(applied) == Some(applied) {
            return;
        }
        self.checker.on_applied(applied, state);
        let is_follower = node.replica.leader.is_none() && node.replica.log.end.lsn.0 > 0;
        let is_stale = node.defect == Some(Defect::StaleSlotMap) && is_follower;
        if self.meter.is_none() && !is_stale {
            state.validate();
            node.table = SlotTable::new(state, control.shard(), node.table.as_ref());
            self.checker.check_follower(self.now_ms, node);
        }
    }

    fn carry_out(&mut self, at: usize, action: Action) {
        let node = &mut self.nodes[at];
        match action {
            Action::Send { to, datagram, .. } => {
                let to = usize::from(to.port()) - 1;
                self.meter.iter_mut().for_each(|meter| meter.count(at, to, datagram.len()));
                self.send(at, to, Packet::Control(datagram));
            }
            Action::Persist { ticket, write } => {
                node.unsynced.push_back((ticket, write));
                let (event, delay_ms) = (Event::Synced(node.generation, ticket), self.latency_ms());
                self.schedule(delay_ms, at, event);
            }
            Action::Directive(directive) => self.direct(at, directive),
            Action::Lease { until_ms } => node.lease_until_ms = until_ms,
            Action::Electable { epoch, mut electable, acks } => {
                electable.remove(&NodeId(node.id));
                if let Some(leader) = node.replica.leader.as_mut().filter(|it| it.epoch == epoch) {
                    (leader.rule, leader.proposed) = (Rule { followers: electable, acks }, None);
                }
            }
            Action::Published(view) => {
                let is_leader = view.raft_leader == Some(view.own) && view.state.cluster == CLUSTER;
                if is_leader && self.raft_view.as_ref().is_none_or(|it| it.term <= view.term) {
                    self.raft_view = Some(view);
                }
            }
            Action::Event(event) if self.is_traced => {
                println!("{} ms, node {}: {event:?}", self.now_ms, node.id);
            }
            _ => {}
        }
    }
}
