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

mod choose;
mod damping;
mod decision;
mod elect;
mod failover;
mod handover;
mod join;
mod options;
mod plan;
mod planning;
mod rebalance;
mod requests;
mod stage;
mod upkeep;
mod voters;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{NodeId, ShardId};

use crate::control::RequestError;
use crate::message::{Heard, Kept, Message, Report, Resign};
use crate::raft::Index;
use crate::state::Refusal;

pub(crate) use damping::Damping;
pub(crate) use decision::{Decision, Purpose, Sight};
pub use options::ControllerOptions;
pub use plan::{Fitness, Outcome, Plan, PlanRow};
pub use stage::{Lack, Stage};

use failover::ShardController;
use rebalance::Rebalancer;
use requests::Desk;
use upkeep::Upkeep;

/// The state of one term of Raft leadership.
#[derive(Debug)]
pub(crate) struct Controller {
    options: ControllerOptions,
    own: NodeId,
    /// A lease's length plus the clock drift over it.
    wait_ms: u64,
    /// Since when this node has led Raft and known all committed entries.
    since_ms: u64,
    shards: BTreeMap<ShardId, ShardController>,
    /// The committed entry that the shards were last stepped for.
    stepped: Option<Index>,
    /// The generation and sequence number of each member's latest report.
    reported: BTreeMap<NodeId, Told<(u64, u64)>>,
    /// Members whose join has been proposed, and the index of that entry.
    joining: BTreeMap<NodeId, Index>,
    /// The shard and zone of those that are new.
    placing: BTreeMap<NodeId, (ShardId, String)>,
    /// Members whose join is committed, and that have not been notified yet.
    joined: BTreeSet<NodeId>,
    desk: Desk,
    upkeep: Upkeep,
    rebalancer: Rebalancer,
    /// When the next step is due.
    next_ms: Option<u64>,
}

/// A value and the time at which it arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Told<T> {
    what: T,
    at_ms: u64,
}

impl Controller {
    /// The controller of a new term. `transferred_ms` is when this node last transferred Raft
    /// leadership away.
    pub(crate) fn new(
        options: ControllerOptions,
        own: NodeId,
        lease_ms: u64,
        now_ms: u64,
        transferred_ms: Option<u64>,
    ) -> Controller {
        let lease_ms = if is_planted(Defect::GrantWithoutWait) { 0 } else { lease_ms };
        Controller {
            options,
            own,
            wait_ms: lease_ms.saturating_add(options.drift_ms),
            since_ms: now_ms,
            shards: BTreeMap::new(),
            stepped: None,
            reported: BTreeMap::new(),
            joining: BTreeMap::new(),
            placing: BTreeMap::new(),
            joined: BTreeSet::new(),
            desk: Desk::default(),
            upkeep: Upkeep::new(now_ms, transferred_ms),
            rebalancer: Rebalancer::default(),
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
    fn shard(&mut self, id: ShardId, sight: &Sight<'_>) -> &mut ShardController {
        let new = || ShardController::new(self.options, self.own, id, self.wait_ms);
        let shard = self.shards.entry(id).or_insert_with(new);
        shard.wake(sight.now_ms);
        shard
    }

    /// Records a voter's report on the silence of a shard's leader.
    pub(crate) fn on_heard(&mut self, from: NodeId, heard: Heard, sight: &Sight<'_>) {
        let told = Told { what: heard, at_ms: sight.now_ms };
        self.shard(heard.shard, sight).heard.insert(from, told);
    }

    /// Records a member's status. The newest report counts, in whatever order they arrive.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        report: Report,
        sight: &Sight<'_>,
        out: &mut Vec<Decision>,
    ) {
        let (generation, at_ms) = (report.generation, sight.now_ms);
        let order = (generation, report.seq);
        let is_old = self.reported.get(&from).is_some_and(|known| known.what >= order);
        if report.shard != sight.state.shard_of(from) || is_old {
            return;
        }
        if self.stays_learner(sight, from, generation) {
            out.push(Decision::Tell { to: from, message: Message::StaysLearner { generation } });
        }
        self.reported.insert(from, Told { what: order, at_ms });
        self.shard(report.shard, sight).reports.insert(from, Told { what: report, at_ms });
    }

    /// Records a leader's resignation.
    pub(crate) fn on_resign(&mut self, from: NodeId, resign: Resign, sight: &Sight<'_>) {
        self.shard(resign.shard, sight).on_resign(from, resign, sight);
    }

    /// Records that a leader could not hand over.
    pub(crate) fn on_kept(&mut self, from: NodeId, kept: Kept, sight: &Sight<'_>) {
        self.shard(kept.shard, sight).on_kept(from, kept, sight);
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
        self.placing.retain(|node, _| self.joining.contains_key(node));
        let result = result.clone().map_err(RequestError::from);
        self.desk.on_applied(index, result, out);
    }

    /// Records the log index of a proposal. `None` means that Raft rejected it, and that it has to
    /// be decided again.
    pub(crate) fn on_proposed(&mut self, purpose: Purpose, index: Option<Index>) {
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
            (Purpose::Joining(_), None) | (Purpose::Upkeep, _) => {}
            (Purpose::Asked(id), index) => self.desk.on_proposed(id, index),
        }
    }

    /// Records the log index of a Raft configuration change, or why Raft rejected it.
    pub(crate) fn on_reconfigured(
        &mut self,
        asker: Option<crate::control::RequestId>,
        result: Result<Index, RequestError>,
        out: &mut Vec<Decision>,
    ) {
        if let Some(id) = asker {
            match result {
                Ok(index) => self.desk.on_proposed(id, Some(index)),
                Err(error) => self.desk.answer(id, Err(error), out),
            }
        }
    }

    /// Records the start of a transfer of Raft leadership.
    pub(crate) fn on_transferring(&mut self, now_ms: u64) {
        self.upkeep.on_transferring(now_ms);
    }

    /// Makes all decisions that are due.
    pub(crate) fn step(&mut self, sight: &Sight<'_>, out: &mut Vec<Decision>) {
        self.next_ms = None;
        if sight.state.shards.is_empty() {
            self.shards.clear();
            return;
        }
        self.welcome(sight, out);
        if self.stepped.replace(sight.committed) != Some(sight.committed) {
            sight.state.shards.keys().for_each(|id| _ = self.shard(*id, sight));
            self.shards.retain(|id, _| sight.state.shards.contains_key(id));
        }
        let is_due = |it: &&mut ShardController| it.next_ms.is_some_and(|ms| ms <= sight.now_ms);
        for shard in self.shards.values_mut().filter(is_due) {
            shard.step(sight, out);
            shard.answers.drain(..).for_each(|(id, result)| self.desk.answer(id, result, out));
        }
        self.rebalance(sight, out);
        self.keep_up(sight, out);
    }

    /// Schedules a step.
    fn wake(&mut self, at_ms: u64) {
        self.next_ms = Some(self.next_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
    }
}
