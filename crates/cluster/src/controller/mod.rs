//! The Raft leader's decisions: failover in each shard, membership, rebalancing and requests.
//!
//! A controller exists for one term of Raft leadership, from the moment that the node has applied
//! all earlier committed entries. Everything that must outlast the term is in the replicated state.
//! The controller collects reports as they arrive, and `Controller::step` returns decisions; it
//! sends and proposes nothing itself.
//!
//! A deposed controller is harmless. Its proposals either fail to commit, or are checked against
//! the current epoch when they are applied. A new controller restarts every lease wait from the
//! beginning.

mod capacity;
mod choose;
mod damping;
mod decision;
mod elect;
mod failover;
mod handover;
mod join;
mod maintenance;
mod naming;
mod options;
mod pair;
mod placing;
mod planning;
mod rebalance;
mod replace;
mod requests;
mod stranded;
mod timers;
mod voters;
mod watch;
mod widen;

use trefoil_clock::{NodeId, ShardId, SortedMap, SortedSet};

use crate::memory::Memory;
use crate::message::{HandoverFailed, Message, Report, Resign, Silence};
use crate::raft::{Index, Refused};
use crate::request::{Done, RequestError, RequestId};
use crate::state::{Command, NodeName, Refusal};

pub use crate::plan::{Fitness, Outcome, Plan, PlanRow};
pub use crate::stage::{ElectionBlocker, Stage};
pub(crate) use damping::Damping;
pub(crate) use decision::{ControllerInput, Decision, Purpose};
pub use options::ControllerOptions;

use failover::ShardController;
use maintenance::Maintenance;
use rebalance::Rebalancer;
use requests::PendingRequests;
use timers::Shortening;

/// The state of one term of Raft leadership.
#[derive(Debug)]
pub(crate) struct Controller {
    options: ControllerOptions,
    own: NodeId,
    /// Since when this node has led Raft and known all committed entries.
    since_ms: u64,
    shards: SortedMap<ShardId, ShardController>,
    /// The committed entry that the shards were last stepped for.
    stepped: Option<Index>,
    /// The generation and sequence number of each member's latest report.
    reported: SortedMap<NodeId, Received<(u64, u64)>>,
    /// The latest memory use of each member.
    memories: SortedMap<NodeId, Received<Memory>>,
    /// The memory limits of the nodes that are about to ask for admission.
    limits: SortedMap<NodeId, u64>,
    /// Their configured names.
    names: SortedMap<NodeId, NodeName>,
    /// Those that have asked once without a name.
    unnamed: SortedSet<NodeId>,
    /// The damaged members that they replace.
    predecessors: SortedMap<NodeId, NodeId>,
    /// Since when each new node has waited for its leader's memory use.
    awaiting_report: SortedMap<NodeId, u64>,
    /// Members whose join has been proposed, and the index of that entry.
    joining: SortedMap<NodeId, Index>,
    /// The same for removals. A join that followed one in the log would add the member again.
    removing: SortedMap<NodeId, Index>,
    /// The shard and zone of those that are new.
    placing: SortedMap<NodeId, (ShardId, String)>,
    /// Members whose join is committed, and that have not been notified yet.
    joined: SortedSet<NodeId>,
    requests: PendingRequests,
    maintenance: Maintenance,
    rebalancer: Rebalancer,
    shortening: Option<Shortening>,
    /// When the next step is due.
    next_ms: Option<u64>,
}

/// A value and the time at which it arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Received<T> {
    value: T,
    at_ms: u64,
}

impl Controller {
    /// The controller of a new term. `transferred_ms` is when this node last transferred Raft
    /// leadership away.
    pub(crate) fn new(
        options: ControllerOptions,
        own: NodeId,
        now_ms: u64,
        transferred_ms: Option<u64>,
    ) -> Controller {
        Controller {
            options,
            own,
            since_ms: now_ms,
            shards: SortedMap::new(),
            stepped: None,
            reported: SortedMap::new(),
            memories: SortedMap::new(),
            limits: SortedMap::new(),
            names: SortedMap::new(),
            unnamed: SortedSet::new(),
            predecessors: SortedMap::new(),
            awaiting_report: SortedMap::new(),
            joining: SortedMap::new(),
            removing: SortedMap::new(),
            placing: SortedMap::new(),
            joined: SortedSet::new(),
            requests: PendingRequests::default(),
            maintenance: Maintenance::new(now_ms, transferred_ms),
            rebalancer: Rebalancer::default(),
            shortening: None,
            next_ms: None,
        }
    }

    pub(crate) fn stage(&self, shard: ShardId) -> Stage {
        self.shards.get(&shard).map_or(Stage::Watching, |it| it.stage)
    }

    /// When `Controller::step` has something to do even if nothing arrives.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.shards.values().filter_map(|it| it.next_ms).chain(self.next_ms).min()
    }

    /// A shard's controller, which is about to get input and so is due for a step.
    fn shard(&mut self, id: ShardId, input: &ControllerInput<'_>) -> &mut ShardController {
        let new = || ShardController::new(self.options, self.own, id);
        let shard = self.shards.entry(id).or_insert_with(new);
        shard.wake(input.now_ms);
        shard
    }

    /// Records a voter's report on the silence of a shard's leader.
    pub(crate) fn on_silence(
        &mut self,
        from: NodeId,
        silence: Silence,
        input: &ControllerInput<'_>,
    ) {
        let received = Received { value: silence, at_ms: input.now_ms };
        self.shard(silence.shard, input).silences.insert(from, received);
    }

    /// Records a member's status. The newest report counts, in whatever order they arrive.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        report: Report,
        input: &ControllerInput<'_>,
        out: &mut Vec<Decision>,
    ) {
        let (generation, at_ms) = (report.generation, input.now_ms);
        let order = (generation, report.seq);
        let is_old = self.reported.get(&from).is_some_and(|known| known.value >= order);
        if report.shard != input.state.shard_of(from) || is_old {
            return;
        }
        if self.stays_learner(input, from, generation) {
            out.push(Decision::Send { to: from, message: Message::StaysLearner { generation } });
        }
        self.reported.insert(from, Received { value: order, at_ms });
        self.rebalancer.on_report(from, &report, input.state);
        self.shard(report.shard, input).reports.insert(from, Received { value: report, at_ms });
    }

    /// Records that a follower hears nothing on its replication link.
    pub(crate) fn on_link_silent(&mut self, from: NodeId, input: &ControllerInput<'_>) {
        self.shard(input.state.shard_of(from), input).on_link_silent(from, input);
    }

    /// Records a leader's resignation.
    pub(crate) fn on_resign(&mut self, from: NodeId, resign: Resign, input: &ControllerInput<'_>) {
        self.shard(resign.shard, input).on_resign(from, resign, input);
    }

    /// Records that a leader could not hand over.
    pub(crate) fn on_handover_failed(
        &mut self,
        from: NodeId,
        failed: HandoverFailed,
        input: &ControllerInput<'_>,
    ) {
        self.shard(failed.shard, input).on_handover_failed(from, failed, input);
    }

    /// Completes whatever waited for the entry at `index`, which was applied with `result`.
    pub(crate) fn on_applied(
        &mut self,
        index: Index,
        result: &Result<(), Refusal>,
        out: &mut Vec<Decision>,
    ) {
        let failovers = self.shards.values_mut().map(|shard| &mut shard.proposed);
        for proposed in failovers.chain([&mut self.rebalancer.proposed]) {
            proposed.take_if(|proposed| *proposed <= index);
        }
        let joined = self.joining.extract_if(.., |_, joining| *joining <= index);
        self.joined.extend(joined.map(|(node, _)| node));
        self.removing.retain(|_, removing| *removing > index);
        self.placing.retain(|node, _| self.joining.contains_key(node));
        let result = result.clone().map_err(RequestError::from);
        self.requests.on_applied(index, result, out);
    }

    /// Records the log index of a proposal. `None` means that Raft rejected it, and that it has to
    /// be decided again.
    pub(crate) fn on_proposed(
        &mut self,
        command: &Command,
        purpose: Purpose,
        index: Option<Index>,
    ) {
        if let (Command::Leave(node), Some(index)) = (command, index) {
            self.removing.insert(*node, index);
        }
        match (purpose, index) {
            (Purpose::Failover(shard), index) => {
                if let Some(shard) = self.shards.get_mut(&shard) {
                    shard.proposed = index;
                    // The next step reports the new stage, or proposes again.
                    self.stepped = None;
                }
            }
            (Purpose::Rebalance, index) => self.rebalancer.proposed = index,
            (Purpose::Joining(node), Some(index)) => {
                self.joining.insert(node, index);
            }
            (Purpose::Joining(_), None) | (Purpose::Maintenance, _) => {}
            (Purpose::Asked(id), index) => self.requests.on_proposed(id, index),
        }
    }

    /// Records the log index of a Raft configuration change, or why Raft rejected it.
    pub(crate) fn on_reconfigured(
        &mut self,
        asker: Option<RequestId>,
        result: Result<Index, Refused>,
        out: &mut Vec<Decision>,
    ) {
        if let Some(id) = asker {
            match result {
                Ok(index) => self.requests.on_proposed(id, Some(index)),
                Err(Refused::Unconfirmed) => self.requests.forget(id),
                Err(refused) => self.requests.answer(id, Err(refused.into()), out),
            }
        }
    }

    /// Records the start of a transfer of Raft leadership.
    pub(crate) fn on_transferring(&mut self, now_ms: u64) {
        self.maintenance.on_transferring(now_ms);
    }

    /// Makes all decisions that are due.
    pub(crate) fn step(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        self.next_ms = None;
        if input.state.shards.is_empty() {
            self.shards.clear();
            return;
        }
        self.notify_joined(input, out);
        if self.stepped.replace(input.committed) != Some(input.committed) {
            input.state.shards.keys().for_each(|id| _ = self.shard(*id, input));
            self.shards.retain(|id, _| input.state.shards.contains_key(id));
        }
        let is_due = |it: &&mut ShardController| it.next_ms.is_some_and(|ms| ms <= input.now_ms);
        for shard in self.shards.values_mut().filter(is_due) {
            shard.step(input, out);
            for (id, result) in shard.answers.drain(..) {
                match matches!(result, Ok(Done::Leads { .. })) && pair::sole_voter(input).is_some()
                {
                    // A retry is answered once the vote has moved too.
                    true => self.requests.forget(id),
                    false => self.requests.answer(id, result, out),
                }
            }
        }
        self.rebalance(input, out);
        self.settle_timers(input, out);
        self.maintain(input, out);
    }

    /// Schedules a step.
    fn wake(&mut self, at_ms: u64) {
        self.next_ms = Some(self.next_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
    }
}
