//! A cluster in the search: its steps, and its invariants.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Hlc, RegionId, ShardId, Shards};
use trefoil_store::crdt::ShardOwnership;

use super::super::{Primaries, PrimaryRoute, PrimaryView};
use super::node::{Node, Record, Value, key};
use super::{BOTH, P, Q, Step, Violation};
use crate::leaderless::{Membership, Quorum};
use crate::multi_leader::Members;

/// For each node, its member table and its watermarks, before and after the cluster has grown.
pub(super) struct Tables(Vec<[(Membership, Quorum); 2]>);

impl Tables {
    /// Every node stores both partitions. The one that joins has yet to import any.
    pub(super) fn new(nodes: usize) -> Tables {
        let table = |own: usize, is_grown: bool| {
            let count = nodes + usize::from(is_grown);
            let names = Vec::from_iter((0..count).map(|id| id.to_string()));
            let all_but = |left_out: usize| {
                let ids = (0..count).filter(|id| !is_grown || *id != left_out);
                ids.map(|id| RegionId(id as u32)).collect()
            };
            let members = Members::new(RegionId(own as u32), count, 0);
            let assigned = Some((nodes, vec![all_but(1), all_but(2)]));
            let members = Membership::assigned(&names, members, assigned);
            let mut quorum = Quorum::new(&members);
            quorum.set_served(BOTH.with(Shards::COMMON));
            for peer in members.others().take(nodes - 1) {
                quorum.on_ownership(
                    peer,
                    ShardOwnership { serves: BOTH, ..Default::default() },
                    BOTH,
                );
                quorum.slots[peer.0 as usize].subscribed.set(Shards::ALL);
            }
            (members, quorum)
        };
        Tables((0..nodes).map(|own| [table(own, false), table(own, true)]).collect())
    }
}

#[derive(Clone)]
pub(super) struct World<'t> {
    tables: &'t Tables,
    /// Each with its hash.
    nodes: Vec<(Rc<Node>, u64)>,
    /// A node that has crashed, and stays away.
    away: Option<usize>,
}

impl<'t> World<'t> {
    /// Node 0 is the primary of both partitions, and all nodes know that.
    pub(super) fn new(tables: &'t Tables) -> World<'t> {
        let node = |id| (Rc::new(Node::new(RegionId(id as u32))), 0);
        let mut world =
            World { tables, nodes: (0..tables.0.len()).map(node).collect(), away: None };
        assert!(world.take_over(0));
        world.deliver_all();
        world
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        &self.nodes[at].0
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.present().map(|at| self.nodes[at].1)
    }

    pub(super) fn present(&self) -> impl Iterator<Item = usize> + use<> {
        let away = self.away;
        (0..self.nodes.len()).filter(move |at| Some(*at) != away)
    }

    pub(super) fn without(&self, away: usize) -> World<'t> {
        World { away: Some(away), ..self.clone() }
    }

    /// No peer counts as reachable here, so that every node is always a candidate.
    fn view(&self, at: usize) -> PrimaryView<'t> {
        let (members, quorum) = &self.tables.0[at][usize::from(self.node(at).is_grown)];
        PrimaryView { members, marks: quorum, steady_ms: 0 }
    }

    /// Gives `node` a message from each peer that is present, as that would send it now.
    fn exchange_headers(&self, at: usize, node: &mut Node) {
        for marks in self.view(at).marks.peers() {
            let peer = self.present().find(|it| *it == marks.id.0 as usize).map(|it| self.node(it));
            let has = |(record, partitions): &&(Rc<Record>, Shards)| {
                peer.is_some_and(|peer| peer.has(record, *partitions))
            };
            marks.match_lsn.store(node.log.iter().take_while(has).count() as u64, Relaxed);
            // Every barrier has the number 1, because none is ever sent.
            let has_answered = peer.is_some_and(|peer| node.clock.includes(&peer.clock));
            marks.answered.store(has_answered.into(), Relaxed);
            if let Some(peer) = peer {
                node.core.on_message(0, marks.id, peer.core.vote());
            }
        }
    }

    /// Takes a step, or returns false if it is impossible.
    pub(super) fn take(&mut self, at: usize, step: Step) -> bool {
        let Some(node) = self.after(at, step) else { return false };
        let mut hasher = DefaultHasher::new();
        node.hash(&mut hasher);
        self.nodes[at] = (Rc::new(node), hasher.finish());
        true
    }

    fn after(&self, at: usize, step: Step) -> Option<Node> {
        let view = self.view(at);
        let mut node = self.node(at).clone();
        let is_possible = match step {
            Step::Claim(partitions) => {
                // Whether its probe succeeds is not a matter of safety.
                view.marks.peers().for_each(|marks| marks.answered.store(1, Relaxed));
                node.core.step_down(Shards::ALL);
                node.route(view, partitions) == PrimaryRoute::Electing && node.elect(view)
            }
            Step::Begin => {
                self.exchange_headers(at, &mut node);
                node.elect(view)
            }
            Step::Write(partitions) | Step::Depend(partitions) => {
                let is_conditional = step == Step::Write(partitions);
                let may_run = match is_conditional {
                    true => matches!(node.route(view, partitions), PrimaryRoute::Local(_)),
                    false => node.list.unconfirmed().includes(partitions),
                };
                let may_span = partitions.len() == 1 || view.members.is_fully_replicated();
                (may_run && may_span && node.list.tainted().among(partitions).is_empty())
                    .then(|| node.write(partitions, is_conditional))
                    .is_some()
            }
            Step::Receive { from, lsn, partitions, is_late } => {
                let (record, _) = &self.node(from).log[lsn - 1];
                node.receive(view, (record, partitions), RegionId(from as u32), is_late)
            }
            Step::Follow(from) => {
                let is_own =
                    |it: &&(Rc<Record>, Shards)| it.0.dot.origin.region().0 as usize == from;
                for (record, partitions) in self.node(from).log.iter().filter(is_own) {
                    if node.is_ready_for(record, *partitions) {
                        node.receive(view, (record, *partitions), RegionId(from as u32), true);
                    }
                }
                node.clock != self.node(at).clock
            }
            Step::Confirm => {
                self.exchange_headers(at, &mut node);
                node.finalize(|core, list| _ = core.confirm(view.marks, list))
            }
            Step::Correct { from, partition } => {
                node.correct(view, partition, self.node(from));
                true
            }
            Step::Restart => {
                node.restart(view);
                true
            }
            Step::Grow => !std::mem::replace(&mut node.is_grown, true),
            Step::Report => self.report(&mut node),
        };
        is_possible.then_some(node)
    }

    /// Advances the frontiers of causal stability. A peer's report follows its own records.
    fn report(&self, node: &mut Node) -> bool {
        if Primaries::holds_back_stability(&node.list) {
            return false;
        }
        let mut held = node.clock.within(BOTH);
        let mut stable = held.clone();
        for (id, (peer, _)) in (0..).zip(&self.nodes) {
            let mut own = peer.clock.ends().filter(|end| end.origin.region() == RegionId(id));
            if !own.all(|end| node.clock.covers(end)) {
                return false;
            }
            held.meet(&peer.clock, Shards::ALL);
            stable.meet(&peer.held, Shards::ALL);
        }
        let is_new = !node.held.includes(&held) || !node.stable.includes(&stable);
        node.held.join(&held);
        node.stable.join(&stable);
        let stable = node.stable.clone();
        node.finalize(|core, list| core.forget_stable(&stable, Shards::ALL, list));
        is_new
    }

    /// The records that a node can receive next from any peer, whole or `in_parts`.
    pub(super) fn deliveries(&self, at: usize, in_parts: bool, is_late: bool) -> Vec<Step> {
        let mut steps = Vec::new();
        let node = self.node(at);
        for from in self.present() {
            for (lsn, (record, logged)) in (1..).zip(&self.node(from).log) {
                let mut choices = vec![*logged];
                if in_parts && logged.len() > 1 {
                    choices = logged.iter().map(Shards::from).collect();
                }
                choices.retain(|partitions| node.is_ready_for(record, *partitions));
                let step = |partitions| Step::Receive { from, lsn, partitions, is_late };
                steps.extend(choices.into_iter().map(step));
                // A link need not relay the records of others, but it keeps its sender's in order.
                if record.dot.origin.region().0 as usize == from && !node.has(record, *logged) {
                    break;
                }
            }
        }
        steps
    }

    /// The tainted keys that a node can take from a peer with the same records.
    pub(super) fn corrections(&self, at: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        for partition in self.node(at).list.tainted().iter() {
            let scope = Shards::COMMON.with(partition.into());
            let fits = |from: &usize| {
                let peer = self.node(*from);
                peer.clock.within(scope) == self.node(at).clock.within(scope)
                    && !peer.list.is_tainted(partition, &key())
            };
            steps.extend(self.present().filter(fits).map(|from| Step::Correct { from, partition }));
        }
        steps
    }

    /// Delivers and corrects all that it can. A record is late only once nothing else can happen.
    pub(super) fn deliver_all(&mut self) {
        let step = |world: &mut World<'_>, is_late| {
            world.present().any(|at| {
                let steps = [world.deliveries(at, false, is_late), world.corrections(at)];
                steps.concat().into_iter().any(|step| world.take(at, step))
            })
        };
        while step(self, false) || step(self, true) {}
    }

    fn take_over(&mut self, at: usize) -> bool {
        self.take(at, Step::Claim(BOTH));
        self.deliver_all();
        self.take(at, Step::Begin) && self.node(at).core.active().includes(BOTH)
    }

    /// Whether a write of the primary `at` gets confirmed, once the peers have received it.
    fn confirms_a_write(mut self, at: usize, partition: ShardId) -> bool {
        let has_run = self.take(at, Step::Write(partition.into()));
        for peer in self.present() {
            while self.deliveries(peer, false, false).into_iter().any(|it| self.take(peer, it)) {}
        }
        self.take(at, Step::Confirm);
        has_run && !self.node(at).list.unconfirmed().has(partition)
    }

    /// The nodes that are present elect a primary, which serves both partitions. One that was
    /// elected already serves every partition that has no tainted key, before any correction.
    pub(super) fn check_service(mut self) -> Result<(), Violation> {
        let clock = |at| &self.node(at).clock;
        let is_level = self.present().all(|at| self.present().all(|it| clock(at) == clock(it)));
        let tainted = self.present().map(|at| self.node(at).list.tainted());
        let tainted = tainted.fold(Shards::NONE, Shards::with);
        for at in self.present().filter(|_| is_level && !tainted.is_empty()) {
            for partition in self.node(at).core.active().without(tainted).iter() {
                if !self.clone().confirms_a_write(at, partition) {
                    return Err(Violation::CleanPartitionStops);
                }
            }
        }
        // No record is late, so a lineage that has reached one of these nodes reaches all in time.
        for (at, from) in
            self.present().flat_map(|at| self.present().map(move |it| (at, it))).collect::<Vec<_>>()
        {
            for lsn in 1..=self.node(from).log.len() {
                let (record, partitions) = self.node(from).log[lsn - 1].clone();
                if partitions == Shards::COMMON && self.node(at).is_ready_for(&record, partitions) {
                    self.take(at, Step::Receive { from, lsn, partitions, is_late: false });
                }
            }
        }
        self.deliver_all();
        let at = self.present().next().expect("a majority is present");
        let serves =
            self.take_over(at) && [P, Q].iter().all(|it| self.clone().confirms_a_write(at, *it));
        if serves { Ok(()) } else { Err(Violation::MajorityStops) }
    }

    /// P17, for a state in which all records have arrived and no key can be corrected. The search
    /// reaches such a state from every other one.
    pub(super) fn check_outcome(&self) -> Result<(), Violation> {
        let first = self.node(0);
        let is_final = |at| self.node(at).clock == first.clock && self.corrections(at).is_empty();
        if !self.present().all(is_final) {
            return Ok(());
        }
        let value = |partition: ShardId| &first.values[partition.0 as usize];
        let nodes = || self.nodes.iter().map(|(node, _)| node);
        for (partition, write, was_applied) in nodes().flat_map(|node| &node.confirmed) {
            if nodes().any(|it| it.values[partition.0 as usize].contains(write) != *was_applied) {
                return Err(Violation::ConfirmedFateChanged);
            }
        }
        if nodes().any(|it| it.values != first.values || !it.list.tainted().is_empty()) {
            return Err(Violation::Diverged);
        }
        let records = || first.log.iter().map(|(record, _)| record);
        let is_conditional =
            |stamp: Hlc| records().any(|it| it.dot.stamp == stamp && it.is_conditional);
        for record in records() {
            let stamp = record.dot.stamp;
            let applied = record.writes.iter().filter(|it| value(it.0).contains(&stamp));
            if ![0, record.writes.len()].contains(&applied.clone().count()) {
                return Err(Violation::HalfRecord);
            }
            // It ran on valid writes only. Of two conditional ones, one ran on the other.
            for (partition, _, seen) in applied {
                let others = records().filter(|it| value(*partition).contains(&it.dot.stamp));
                let has_seen_it = |other: &Record| {
                    other.writes.iter().any(|it| it.0 == *partition && it.2.contains(&stamp))
                };
                let missed: Value =
                    others.filter(|it| !has_seen_it(it)).map(|it| it.dot.stamp).collect();
                let is_unordered =
                    |it: &Hlc| *it != stamp && record.is_conditional && is_conditional(*it);
                if !seen.is_subset(value(*partition)) || missed.difference(seen).any(is_unordered) {
                    return Err(Violation::NotSerializable);
                }
            }
        }
        Ok(())
    }
}
