//! Simulated nodes, disks, network and time. The seed determines the order of all events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use trefoil_clock::{Epoch, NodeId};
use trefoil_replication::single_leader::Acks;

use super::checker::{AT_REST, Checker};
use super::defect::Defect;
use super::faults::FaultProfile;
use super::machine::{Machine, SHARD, address, node_at};
use super::replica::{Record, Rule};
use super::rng::SeededRng;
use crate::control::{Action, Control, ControlWrite, Event};
use crate::message::{Datagram, Message, Silence};
use crate::raft::{Index, Payload};
use crate::state::{Command, Directive, ResignReason, RevokeReason};

const FAULTS_MS: u64 = 25_000;
const RECOVERY_MAX_MS: u64 = 60_000;
const TICK_MS: u64 = 20;
/// More events than this at one instant indicate a livelock.
const AT_ONCE_MAX: u64 = 20_000;
/// A follower that has been silent for this long is dropped from the electable set.
const LOST_MS: u64 = 600;

/// Counts of the events in a run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Coverage {
    pub(super) silent: u64,
    pub(super) resigned: u64,
    pub(super) grants: u64,
    pub(super) handovers: u64,
    pub(super) electables: u64,
    pub(super) acknowledged: u64,
    pub(super) crashes: u64,
    pub(super) joins: u64,
}

impl Coverage {
    pub(super) fn add(&mut self, other: &Coverage) {
        self.silent += other.silent;
        self.resigned += other.resigned;
        self.grants += other.grants;
        self.handovers += other.handovers;
        self.electables += other.electables;
        self.acknowledged += other.acknowledged;
        self.crashes += other.crashes;
        self.joins += other.joins;
    }

    /// Asserts that the runs exercised each kind of event, since passing would otherwise prove
    /// little.
    pub(super) fn check_that_enough_happened(&self) {
        assert!(self.silent > 200, "{self:?}");
        assert!(self.resigned > 100, "{self:?}");
        assert!(self.grants > 500, "{self:?}");
        assert!(self.handovers > 100, "{self:?}");
        assert!(self.electables > 200, "{self:?}");
        assert!(self.acknowledged > 5_000, "{self:?}");
        assert!(self.crashes > 100, "{self:?}");
        assert!(self.joins > 100, "{self:?}");
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
enum Packet {
    Control(Vec<u8>),
    Log { epoch: Epoch, log: Rc<[Record]> },
    Acked { epoch: Epoch, end: usize },
}

/// One run of the simulation.
pub(super) struct World {
    pub(super) now_ms: u64,
    pub(super) rng: SeededRng,
    pub(super) machines: BTreeMap<NodeId, Machine>,
    pub(super) cuts: BTreeSet<(NodeId, NodeId)>,
    pub(super) profile: FaultProfile,
    pub(super) coverage: Coverage,
    pub(super) defect: Defect,
    pub(super) acks: Acks,
    flights: BTreeMap<(u64, u64), (NodeId, NodeId, Packet)>,
    departures: u64,
    checker: Checker,
    values: u64,
    /// The nodes' actions, recorded for scripted scenarios.
    pub(super) transcript: Option<Vec<String>>,
}

impl World {
    pub(super) fn new(seed: u64, defect: Defect) -> World {
        let mut rng = SeededRng::new(seed);
        let profile = FaultProfile::new(&mut rng);
        let count = u128::from(rng.between(3, 5));
        let acks = rng.pick(&[Acks::SemiSync(1), Acks::Sync]).expect("some");
        let machines = (1..=count).map(NodeId).map(|node| {
            let pace = rng.pick(&[970, 1_000, 1_030]).expect("some");
            (node, Machine::new(node, rng.between(1, 1 << 40), pace))
        });
        World {
            now_ms: 1_000,
            machines: machines.collect(),
            rng,
            cuts: BTreeSet::new(),
            profile,
            coverage: Coverage::default(),
            defect,
            acks,
            flights: BTreeMap::new(),
            departures: 0,
            checker: Checker::new(profile.controller.failover_ms),
            values: 0,
            transcript: None,
        }
    }

    /// Three nodes with exact clocks and no planted defect.
    pub(super) fn quiet(seed: u64, profile: FaultProfile, acks: Acks) -> World {
        let machines = (1..=3).map(NodeId).map(|node| (node, Machine::new(node, 0, 1_000)));
        World {
            machines: machines.collect(),
            acks,
            checker: Checker::new(profile.controller.failover_ms),
            profile,
            ..World::new(seed, Defect::None)
        }
    }

    /// Injects faults for a while, then checks that the cluster recovers.
    pub(super) fn run(mut self) -> Result<Coverage, String> {
        for node in self.nodes() {
            self.start(node)?;
        }
        // Let the cluster form first.
        self.play_until(6_000)?;
        let faults_end_ms = self.now_ms + FAULTS_MS;
        while self.now_ms < faults_end_ms {
            let gap_ms = self.rng.between(1, self.profile.gap_max_ms);
            self.play_until(self.now_ms + gap_ms)?;
            self.inject_fault()?;
        }
        self.heal()?;
        self.coverage.acknowledged = self.checker.acknowledged() as u64;
        Ok(self.coverage)
    }

    fn heal(&mut self) -> Result<(), String> {
        self.cuts.clear();
        self.profile.heal();
        for node in self.nodes() {
            let machine = self.machines.get_mut(&node).expect("it exists");
            machine.paused_until_ms = 0;
            if machine.control.is_none() {
                self.start(node)?;
            }
        }
        let end_ms = self.now_ms + RECOVERY_MAX_MS;
        let acknowledged = self.checker.acknowledged() + 10;
        while self.checker.acknowledged() < acknowledged || !self.all_agree() {
            if self.now_ms > end_ms {
                return Err(format!("nobody acknowledges anything {AT_REST}: {}", self.show()));
            }
            self.play_until(self.now_ms + 500)?;
        }
        Ok(())
    }

    fn all_agree(&self) -> bool {
        let states: Vec<_> = self.controls().map(|control| &control.state).collect();
        let all_in = states.iter().all(|state| state.members.len() == self.machines.len());
        all_in && states.windows(2).all(|pair| pair[0] == pair[1])
    }

    fn controls(&self) -> impl Iterator<Item = &Control> {
        self.machines.values().filter_map(|machine| machine.control.as_ref())
    }

    fn show(&self) -> String {
        let clock_ms = |node| self.machines[&node].clock_ms(self.now_ms);
        let show = |control: &Control| {
            let (node, stage) =
                (control.own.node, control.controller.as_ref().map(|it| it.stage(SHARD)));
            let shard =
                control.own_shard().map(|it| (it.epoch, it.leader, it.granted, &it.electable));
            let replica = &self.machines[&node].replica;
            let (led, fenced) = (replica.led(), replica.fenced);
            let (role, voters) = (control.raft.role(), &control.raft.config().voters);
            let late_ms = control.deadline().map(|at_ms| at_ms.abs_diff(clock_ms(node)));
            format!(
                "{node}: {role:?} {voters:?} {shard:?} {stage:?} {led:?} {fenced:?} {late_ms:?}"
            )
        };
        self.controls().map(show).collect::<Vec<_>>().join("; ")
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    pub(super) fn start(&mut self, node: NodeId) -> Result<(), String> {
        let seed = self.rng.number();
        let machine = self.machines.get_mut(&node).expect("it exists");
        let out = machine.start(self.now_ms, seed, self.acks, self.profile.controller, self.defect);
        self.carry_out(node, out)
    }

    pub(super) fn play_until(&mut self, end_ms: u64) -> Result<(), String> {
        let mut at_once = (self.now_ms, 0);
        loop {
            let of_machines = self.machines.values().filter_map(Machine::next_ms).min();
            let of_network = self.flights.keys().next().map(|(at_ms, _)| *at_ms);
            let next_ms = of_machines.into_iter().chain(of_network).min();
            let Some(next_ms) = next_ms.filter(|&next_ms| next_ms <= end_ms) else {
                self.now_ms = end_ms;
                return Ok(());
            };
            self.now_ms = next_ms.max(self.now_ms);
            at_once = if at_once.0 == self.now_ms {
                (at_once.0, at_once.1 + 1)
            } else {
                (self.now_ms, 0)
            };
            if at_once.1 > AT_ONCE_MAX {
                return Err(format!("time stands still at {}: {}", self.now_ms, self.show()));
            }
            self.step()?;
            self.checker.check(self.now_ms, &self.machines)?;
        }
    }

    /// Runs the next event.
    fn step(&mut self) -> Result<(), String> {
        let now_ms = self.now_ms;
        if let Some(entry) = self.flights.first_entry().filter(|it| it.key().0 <= now_ms) {
            let (from, to, packet) = entry.remove();
            return self.arrive(from, to, packet);
        }
        for node in self.nodes() {
            let machine = self.machines.get_mut(&node).expect("it exists");
            if machine.next_ms().is_none_or(|at_ms| at_ms > now_ms) {
                continue;
            }
            if let Some((_, ticket)) = machine.sync.take_if(|(at_ms, _)| *at_ms <= now_ms) {
                machine.on_synced(ticket);
                return self.with(node, |control, clock_ms, out| {
                    control.on_persisted(clock_ms, ticket, out);
                });
            }
            if machine.next_tick_ms <= now_ms {
                machine.next_tick_ms = now_ms + TICK_MS;
                return self.tick(node);
            }
            return self.with(node, |control, clock_ms, out| control.on_timeout(clock_ms, out));
        }
        Ok(())
    }

    /// Calls a node's control plane and carries out its actions.
    pub(super) fn with(
        &mut self,
        node: NodeId,
        act: impl FnOnce(&mut Control, u64, &mut Vec<Action>),
    ) -> Result<(), String> {
        let mut out = Vec::new();
        let machine = self.machines.get_mut(&node).expect("it exists");
        let clock_ms = machine.clock_ms(self.now_ms);
        let Some(control) = &mut machine.control else { return Ok(()) };
        act(control, clock_ms, &mut out);
        control.validate();
        self.carry_out(node, out)
    }

    pub(super) fn carry_out(&mut self, node: NodeId, out: Vec<Action>) -> Result<(), String> {
        let mut out = VecDeque::from(out);
        while let Some(action) = out.pop_front() {
            self.transcribe(node, &action);
            match action {
                Action::Send { to, datagram, .. } => {
                    self.send_control(node, node_at(&to), datagram);
                }
                Action::Persist { ticket, write } => {
                    self.check_write(node, &write)?;
                    let delay_ms = self.profile.sync_ms(&mut self.rng);
                    let machine = self.machines.get_mut(&node).expect("it exists");
                    machine.write(ticket, write);
                    machine.sync.get_or_insert((self.now_ms + delay_ms, ticket));
                }
                Action::Directive(directive) => self.obey(node, directive)?,
                Action::Lease { until_ms } => self.take_lease(node, until_ms),
                Action::Electable { epoch, electable, acks } => {
                    self.coverage.electables += 1;
                    let machine = self.machines.get_mut(&node).expect("it exists");
                    if let Some(leader) = &mut machine.replica.leader
                        && leader.epoch == epoch
                    {
                        let others = electable.into_iter().filter(|&other| other != node);
                        leader.rule = Rule { members: others.collect(), acks };
                        leader.next = None;
                    }
                }
                Action::Pause { to, deadline_ms } => {
                    let machine = self.machines.get_mut(&node).expect("it exists");
                    if let Some(leader) = &mut machine.replica.leader {
                        leader.pause = Some((to, deadline_ms));
                    }
                }
                // The replica confirms this in its next tick, unless it has handed over.
                Action::Resume => {
                    let machine = self.machines.get_mut(&node).expect("it exists");
                    let leader = machine.replica.leader.as_mut();
                    if let Some((_, deadline_ms)) = leader.and_then(|leader| leader.pause.as_mut())
                    {
                        *deadline_ms = 0;
                    }
                }
                Action::Event(event) => self.count(&event),
                Action::Admitted { .. } | Action::Answer { .. } | Action::Published(_) => {}
            }
        }
        self.keep_syncing(node);
        Ok(())
    }

    fn transcribe(&mut self, node: NodeId, action: &Action) {
        let Some(transcript) = &mut self.transcript else { return };
        let text = match action {
            Action::Event(event) => event.to_string(),
            Action::Directive(Directive::Lead { epoch, .. }) => format!("is to lead in {epoch}"),
            Action::Directive(Directive::Follow { epoch, leader, .. }) => {
                format!("is to follow node {leader} in {epoch}")
            }
            Action::Directive(Directive::Fence { epoch }) => format!("is to end {epoch}"),
            Action::Directive(Directive::Decline { epoch }) => format!("is to decline {epoch}"),
            Action::Directive(Directive::Nothing) => "has nothing to do".to_owned(),
            Action::Lease { until_ms: 0 } => "holds no lease".to_owned(),
            Action::Pause { to, .. } => format!("is to hand over to node {to}"),
            Action::Resume => "leads on".to_owned(),
            Action::Electable { electable, .. } => format!("may count {} nodes", electable.len()),
            Action::Answer { result: Ok(done), .. } => format!("is answered: {done}"),
            Action::Answer { result: Err(error), .. } => format!("is answered: {error}"),
            _ => return,
        };
        let text = (1..=9).fold(text, |text, node| {
            text.replace(&format!("node {}", NodeId(node)), &format!("node {node}"))
        });
        transcript.push(format!("{node}: {text}", node = node.0));
    }

    /// Starts the next sync if writes arrived during the last one.
    fn keep_syncing(&mut self, node: NodeId) {
        let delay_ms = self.profile.sync_ms(&mut self.rng);
        let now_ms = self.now_ms;
        let machine = self.machines.get_mut(&node).expect("it exists");
        if machine.sync.is_none()
            && let Some(ticket) = machine.last_write()
        {
            machine.sync = Some((now_ms + delay_ms, ticket));
        }
    }

    fn count(&mut self, event: &Event) {
        match event {
            Event::Revoked { reason: RevokeReason::Silent, .. } => self.coverage.silent += 1,
            Event::Revoked { reason: RevokeReason::Resigned(ResignReason::Asked), .. } => {
                self.coverage.handovers += 1;
            }
            Event::Revoked { .. } => self.coverage.resigned += 1,
            Event::Granted { .. } => self.coverage.grants += 1,
            Event::MemberJoined(_) => self.coverage.joins += 1,
            _ => {}
        }
    }

    fn take_lease(&mut self, node: NodeId, until_ms: u64) {
        let late = self.defect == Defect::LeaseFromAnswer && until_ms != 0 && until_ms != u64::MAX;
        let machine = self.machines.get_mut(&node).expect("it exists");
        let clock_ms = machine.clock_ms(self.now_ms);
        machine.lease_until_ms = if late { clock_ms + 350 } else { until_ms };
    }

    /// Checks each proposal to revoke a silent leader.
    fn check_write(&mut self, node: NodeId, write: &ControlWrite) -> Result<(), String> {
        let ControlWrite::Raft(write) = write else { return Ok(()) };
        let control = self.machines[&node].control.as_ref();
        let Some(control) = control.filter(|control| control.raft.is_leader()) else {
            return Ok(());
        };
        for entry in write.entries.iter().filter(|entry| entry.term == control.raft.term()) {
            let Payload::Command(bytes) = &entry.payload else { continue };
            let reason = RevokeReason::Silent;
            if let Ok(Command::Revoke { epoch, reason: why, .. }) = Command::decode(bytes)
                && why == reason
            {
                self.checker.on_silent(self.now_ms, epoch, &control.raft.config().voters)?;
            }
        }
        Ok(())
    }

    fn obey(&mut self, node: NodeId, directive: Directive) -> Result<(), String> {
        self.values += 1;
        let value = self.values;
        let machine = self.machines.get_mut(&node).expect("it exists");
        let replica = &mut machine.replica;
        match directive {
            Directive::Nothing => {}
            Directive::Fence { epoch } => replica.fence(epoch),
            Directive::Decline { epoch } => return self.decline(node, epoch),
            Directive::Follow { leader, epoch, .. } => replica.follow(leader, epoch),
            Directive::Lead { epoch, members, acks } => {
                if replica.led_before >= Some(epoch) {
                    // The process has restarted during this epoch.
                    return self.decline(node, epoch);
                }
                self.checker.on_lead(node, epoch, &replica.log)?;
                replica.lead(epoch, Rule { members, acks }, value);
            }
        }
        self.report(node)
    }

    fn decline(&mut self, node: NodeId, epoch: Epoch) -> Result<(), String> {
        let end = self.machines[&node].replica.end();
        self.with(node, |control, clock_ms, out| {
            control.resign(clock_ms, epoch, end, None, ResignReason::Unclean, out);
        })
    }

    fn report(&mut self, node: NodeId) -> Result<(), String> {
        let report = self.machines[&node].report();
        self.with(node, |control, clock_ms, out| control.on_local(clock_ms, report, out))
    }

    fn send_control(&mut self, from: NodeId, to: NodeId, datagram: Vec<u8>) {
        let Ok(mut decoded) = Datagram::decode(&datagram) else { unreachable!("it was encoded") };
        match (self.defect, &mut decoded.message) {
            (Defect::ReportUnfenced, Message::Report(report)) => {
                report.fenced = Some(Epoch(u64::MAX));
                self.send(from, to, Packet::Control(decoded.encode()));
            }
            (Defect::OneVotersView, Message::Silence(silence))
                if silence.silent_ms >= self.profile.controller.failover_ms =>
            {
                self.report_as_all_voters(from, to, *silence);
            }
            _ => self.send(from, to, Packet::Control(datagram)),
        }
    }

    /// Plants [`Defect::OneVotersView`] by sending one voter's report in the name of every voter.
    fn report_as_all_voters(&mut self, from: NodeId, to: NodeId, silence: Silence) {
        let Some(control) = &self.machines[&from].control else { return };
        let cluster = control.state.cluster;
        for voter in control.raft.config().voters.clone() {
            let (synced, message) = (Index(u64::MAX), Message::Silence(silence));
            let datagram =
                Datagram { cluster, incarnation: None, from: voter, to: None, synced, message }
                    .encode();
            self.send(from, to, Packet::Control(datagram));
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, packet: Packet) {
        if !self.machines.contains_key(&to) {
            return;
        }
        let copies = if self.rng.percent(self.profile.doubled_percent) { 2 } else { 1 };
        for _ in 0..copies {
            let lost = self.rng.percent(self.profile.loss_percent);
            if lost || self.cuts.contains(&(from, to)) {
                continue;
            }
            let delay_ms = self.profile.delay_ms(&mut self.rng);
            self.departures += 1;
            let at = (self.now_ms + delay_ms, self.departures);
            self.flights.insert(at, (from, to, packet.clone()));
        }
    }

    fn arrive(&mut self, from: NodeId, to: NodeId, packet: Packet) -> Result<(), String> {
        let now_ms = self.now_ms;
        let machine = self.machines.get_mut(&to).expect("it exists");
        if machine.control.is_none() || self.cuts.contains(&(from, to)) {
            return Ok(());
        }
        if machine.paused_until_ms > now_ms {
            self.departures += 1;
            let at = (machine.paused_until_ms, self.departures);
            self.flights.insert(at, (from, to, packet));
            return Ok(());
        }
        match packet {
            Packet::Control(bytes) => self.with(to, |control, clock_ms, out| {
                control.on_datagram(clock_ms, &address(from), &bytes, out);
            }),
            Packet::Log { epoch, log } => {
                if let Some(end) = machine.replica.take(from, epoch, &log) {
                    self.send(to, from, Packet::Acked { epoch, end });
                }
                Ok(())
            }
            Packet::Acked { epoch, end } => {
                machine.heard_ms.insert(from, now_ms);
                machine.replica.on_acked(from, epoch, end);
                self.acknowledge(to)
            }
        }
    }

    /// Acknowledges the committed records if the node holds its lease.
    fn acknowledge(&mut self, node: NodeId) -> Result<(), String> {
        let machine = self.machines.get_mut(&node).expect("it exists");
        machine.replica.commit();
        let replica = &machine.replica;
        let Some(leader) = replica.leader.as_ref().filter(|_| machine.holds_lease(self.now_ms))
        else {
            return Ok(());
        };
        for (at, record) in replica.log.iter().take(leader.committed).enumerate() {
            self.checker.on_acknowledged(at + 1, *record, leader.epoch)?;
        }
        Ok(())
    }

    /// One turn of a leader: it writes, syncs, replicates and updates its electable set.
    fn tick(&mut self, node: NodeId) -> Result<(), String> {
        let writes = self.rng.percent(40);
        let flushes = self.rng.percent(70);
        self.values += 1;
        let (value, now_ms, defect) = (self.values, self.now_ms, self.defect);
        let machine = self.machines.get_mut(&node).expect("it exists");
        let clock_ms = machine.clock_ms(now_ms);
        let replica = &mut machine.replica;
        let Some(leader) = &mut replica.leader else { return self.report(node) };
        let epoch = leader.epoch;
        if writes && leader.pause.is_none() {
            replica.log.push((epoch, value));
        }
        if flushes {
            replica.flush();
        }
        let log: Rc<[Record]> = replica.log.as_slice().into();
        let recent = machine.heard_ms.iter().filter(|(_, at_ms)| **at_ms + LOST_MS > now_ms);
        let recent: BTreeSet<NodeId> = recent.map(|(&other, _)| other).collect();
        let better = replica.better_rule(&recent);
        if let Some(rule) = &better
            && let Some(leader) = &mut replica.leader
        {
            leader.next = Some(rule.clone());
            if defect == Defect::ElectableUnagreed {
                leader.rule = rule.clone();
            }
        }
        for other in self.nodes() {
            if other != node {
                self.send(node, other, Packet::Log { epoch, log: Rc::clone(&log) });
            }
        }
        if let Some(Rule { mut members, acks }) = better {
            members.insert(node);
            self.with(node, |control, clock_ms, out| {
                control.propose_electable(clock_ms, epoch, members, acks, out);
            })?;
        }
        self.acknowledge(node)?;
        self.hand_over(node, clock_ms)?;
        self.report(node)
    }

    /// Resigns once the successor has all records, or abandons the handover at its deadline.
    fn hand_over(&mut self, node: NodeId, clock_ms: u64) -> Result<(), String> {
        let machine = self.machines.get_mut(&node).expect("it exists");
        let replica = &mut machine.replica;
        let Some(leader) = &mut replica.leader else { return Ok(()) };
        let Some((to, deadline_ms)) = leader.pause else { return Ok(()) };
        let end = replica.log.len();
        if clock_ms >= deadline_ms {
            leader.pause = None;
            return self.with(node, |control, clock_ms, out| control.keep_leading(clock_ms, out));
        }
        let has_all = leader.acked.get(&to).is_some_and(|&acked| acked >= end);
        if has_all && leader.committed >= end {
            let epoch = leader.epoch;
            return self.resign(node, epoch, Some(to), ResignReason::Asked);
        }
        Ok(())
    }

    pub(super) fn resign(
        &mut self,
        node: NodeId,
        epoch: Epoch,
        to: Option<NodeId>,
        reason: ResignReason,
    ) -> Result<(), String> {
        let machine = self.machines.get_mut(&node).expect("it exists");
        machine.replica.fence(epoch);
        let end = machine.replica.end();
        assert_eq!(machine.control.as_ref().map(|control| control.shard), Some(SHARD));
        self.with(node, |control, clock_ms, out| {
            control.resign(clock_ms, epoch, end, to, reason, out);
        })
    }
}
