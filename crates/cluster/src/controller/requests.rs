//! Handles the requests of members on the Raft leader.
//!
//! Members retry until they get an answer. A controller deduplicates retries by id, and answers
//! them from a bounded cache. That cache does not survive a change of Raft leader, so failovers and
//! changes of the electable set are also guarded by their epoch and version.

use std::collections::VecDeque;

use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{Controller, ControllerInput, Decision, ElectionBlocker, Outcome, Purpose};
use crate::raft::{Config, Index};
use crate::request::{Done, Request, RequestError, RequestId};
use crate::state::{Command, Granted, Refusal, Shard, ShardCommand};

/// The number of results that are kept for retries.
const ANSWERS_MAX: usize = 256;

/// The requests in progress, and the latest results.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    open: SortedSet<RequestId>,
    /// The requests that complete when the entry at an index is applied.
    waiting: SortedMap<Index, RequestId>,
    answered: VecDeque<(RequestId, Result<Done, RequestError>)>,
}

impl PendingRequests {
    pub(super) fn answer(
        &mut self,
        id: RequestId,
        result: Result<Done, RequestError>,
        out: &mut Vec<Decision>,
    ) {
        self.open.remove(&id);
        if self.answered.len() >= ANSWERS_MAX {
            self.answered.pop_front();
        }
        self.answered.push_back((id, result.clone()));
        out.push(Decision::Answer { id, result });
    }

    /// Drops a request, so that its next retry starts over.
    pub(super) fn forget(&mut self, id: RequestId) {
        self.open.remove(&id);
    }

    /// Records the log index of a request's proposal. `None` means that Raft rejected it, and the
    /// next retry starts over.
    pub(super) fn on_proposed(&mut self, id: RequestId, index: Option<Index>) {
        match index {
            Some(index) => {
                self.waiting.insert(index, id);
            }
            None => self.forget(id),
        }
    }

    pub(super) fn on_applied(
        &mut self,
        index: Index,
        result: Result<(), RequestError>,
        out: &mut Vec<Decision>,
    ) {
        if let Some(id) = self.waiting.remove(&index) {
            self.answer(id, result.map(|()| Done::Agreed), out);
        }
    }
}

/// The next step for a request.
pub(super) enum Next {
    Answer(Result<Done, RequestError>),
    Propose(Command),
    Reconfigure(Config),
    /// Another part of the controller answers later.
    Wait,
    /// Drop the request, and handle its next retry.
    Retry,
}

impl Next {
    pub(super) fn refuse(text: impl Into<String>) -> Next {
        Next::Answer(Err(RequestError::Members(text.into())))
    }

    /// Proposes `command`, unless there is an obstacle.
    fn propose_unless(obstacle: Option<String>, command: Command) -> Next {
        obstacle.map_or(Next::Propose(command), Next::refuse)
    }
}

impl Controller {
    pub(crate) fn on_ask(
        &mut self,
        id: RequestId,
        epoch: Epoch,
        request: Request,
        input: &ControllerInput<'_>,
        out: &mut Vec<Decision>,
    ) {
        if let Some((_, result)) = self.requests.answered.iter().find(|(known, _)| *known == id) {
            out.push(Decision::Answer { id, result: result.clone() });
            return;
        }
        if !self.requests.open.insert(id) {
            return;
        }
        match self.next(id, epoch, request, input, out) {
            Next::Answer(result) => self.requests.answer(id, result, out),
            Next::Propose(command) => {
                out.push(Decision::Propose { command, purpose: Purpose::Asked(id) });
            }
            Next::Reconfigure(config) => {
                out.push(Decision::Reconfigure { config, asker: Some(id) });
            }
            Next::Wait => {}
            Next::Retry => self.requests.forget(id),
        }
    }

    fn next(
        &mut self,
        id: RequestId,
        epoch: Epoch,
        request: Request,
        input: &ControllerInput<'_>,
        out: &mut Vec<Decision>,
    ) -> Next {
        let asker = input.state.shard_of(id.node);
        match request {
            Request::Failover { to, force, within_ms } => {
                let shard = input.state.shards.get(&asker);
                let granted = shard.filter(|it| it.granted == Granted::Yes);
                if let Some(shard) = granted.filter(|it| Some(it.leader) == to)
                    && input.state.placement.interim.contains(&asker)
                {
                    return Next::Propose(Command::Confirm(asker, shard.epoch));
                }
                if let Some(shard) = granted.filter(|it| it.epoch > epoch) {
                    if self.is_vote_moving(input) {
                        return Next::Retry;
                    }
                    let (node, epoch) = (shard.leader, shard.epoch);
                    return Next::Answer(Ok(Done::Leads { node, epoch }));
                }
                match self.shard(asker, input).order_failover(input, id, to, force, within_ms) {
                    Some(Err(RequestError::NotFit(_))) if self.awaits_reports(input, shard) => {
                        Next::Retry
                    }
                    answer => answer.map_or(Next::Wait, Next::Answer),
                }
            }
            Request::AbortFailover => {
                self.shard(asker, input).abort_failover(input, id).map_or(Next::Wait, Next::Answer)
            }
            Request::Plan => self.plan_failover(asker, input),
            Request::Shards(command) => self.change_shards(input, command),
            Request::CheckRebalance => {
                match self.change_shards(input, ShardCommand::StartRebalance) {
                    Next::Propose(_) => Next::Answer(Ok(Done::Unchanged)),
                    refusal => refusal,
                }
            }
            Request::ReplaceShard(lost, heir) => self.replace_shard(input, lost, heir, out),
            Request::SetPolicy { keyspace, policy } => {
                Next::Propose(Command::SetPolicy { keyspace, policy })
            }
            Request::SetLeaderZones(zones) => {
                let obstacle = input.state.obstacle_to_leader_zones(&zones);
                Next::propose_unless(obstacle, Command::SetLeaderZones(zones))
            }
            Request::SetName(name) => Next::Propose(Command::SetName(id.node, name)),
            Request::SetPriority(value) => Next::Propose(Command::SetPriority(id.node, value)),
            Request::SetFailoverTimeout(ms) => Next::Propose(Command::SetFailoverTimeout(ms)),
            Request::SetVoters(voters) => Next::Propose(Command::SetVoters(voters)),
            Request::AddVoter(node) => self.add_voter(input, node),
            Request::RemoveVoter(node) => self.remove_voter(input, node),
            Request::RemoveMember(node) => self.remove_member(id, input, node, out),
            Request::Electable { epoch, version, electable, acks } => {
                change_electable(input, id, epoch, version, electable, acks)
            }
        }
    }

    fn plan_failover(&mut self, shard: ShardId, input: &ControllerInput<'_>) -> Next {
        let Some(plan) = self.shard(shard, input).plan(input) else {
            return Next::Answer(Err(RequestError::Alone));
        };
        match plan.outcome {
            Outcome::Nobody(ElectionBlocker::NoMajority) if self.awaits_responses(input) => {
                Next::Retry
            }
            _ => Next::Answer(Ok(Done::Plan(Box::new(plan)))),
        }
    }

    /// Refuses to start a rebalance whose result would not fit into memory.
    fn change_shards(&self, input: &ControllerInput<'_>, command: ShardCommand) -> Next {
        let starts = match command {
            ShardCommand::Drain(shard) => {
                input.state.sharding.shards.get(&shard).is_some_and(|it| !it.is_draining)
            }
            ShardCommand::StartRebalance => input.state.sharding.rebalance.is_none(),
            _ => false,
        };
        let command = Command::Shards(command);
        let planned = starts.then(|| input.state.clone());
        let planned = planned.and_then(|mut state| state.apply(&command).ok().map(|()| state));
        let shortfall = planned.and_then(|state| self.shortfall(&state));
        Next::propose_unless(shortfall.map(|it| it.to_string()), command)
    }

    /// Whether this Raft leader is too new to have a report from every electable node that is up.
    pub(super) fn awaits_reports(
        &self,
        input: &ControllerInput<'_>,
        shard: Option<&Shard>,
    ) -> bool {
        let is_new = input.now_ms.saturating_sub(self.since_ms) <= input.candidate_ms();
        let mut electable = shard.iter().flat_map(|shard| &shard.electable);
        is_new && electable.any(|node| !self.reported.contains_key(node))
    }

    /// Whether this Raft leader is so new that a member has neither responded nor timed out.
    fn awaits_responses(&self, input: &ControllerInput<'_>) -> bool {
        input.progress.iter().any(|row| !input.has_responded(row) && !self.is_dead(input, row.node))
    }

    /// Refuses a request for lack of reachable members, once that lack is certain.
    fn refuse_for_silence(&self, input: &ControllerInput<'_>, error: RequestError) -> Next {
        if self.awaits_responses(input) { Next::Retry } else { Next::Answer(Err(error)) }
    }

    fn add_voter(&self, input: &ControllerInput<'_>, node: NodeId) -> Next {
        let refuse = |text: &str| Next::refuse(text);
        let voters = input.config.voters.len();
        if !input.state.members.contains_key(&node) {
            return Next::Answer(Err(RequestError::NoMember(node)));
        }
        if input.state.is_read_replica(node) {
            return refuse("a read replica never votes");
        }
        if input.state.barred.contains(&node) {
            return Next::Propose(Command::Unbar(node));
        }
        if !input.may_reconfigure {
            return Next::Retry;
        }
        if input.config.is_voter(node) {
            return Next::Answer(Ok(Done::Unchanged));
        }
        if voters >= usize::from(input.state.voters) {
            return refuse(
                "the cluster already has its target number of voters: remove one or raise the \
                 target",
            );
        }
        if !voters.is_multiple_of(2) && self.candidates(input).count() < 2 {
            let text = "an even number of voters tolerates no more failures than one voter fewer";
            return self.refuse_for_silence(input, RequestError::Members(text.into()));
        }
        let mut config = input.config.clone();
        config.learners.remove(&node);
        config.voters.insert(node);
        Next::Reconfigure(config)
    }

    fn remove_voter(&self, input: &ControllerInput<'_>, node: NodeId) -> Next {
        if input.state.is_barred(node) {
            return Next::Answer(Ok(Done::Unchanged));
        }
        if input.config.is_voter(node) && !self.has_majority_without(input, node) {
            return self.refuse_for_silence(input, RequestError::Quorum(node));
        }
        Next::Propose(Command::Bar(node))
    }

    fn remove_member(
        &mut self,
        id: RequestId,
        input: &ControllerInput<'_>,
        node: NodeId,
        out: &mut Vec<Decision>,
    ) -> Next {
        if !input.state.members.contains_key(&node) {
            return Next::Answer(Err(RequestError::NoMember(node)));
        }
        let leaving = self.maintenance.leaving.keys().chain(self.maintenance.left.keys());
        if let Some(shortage) =
            input.state.shortage_without(node, &Vec::from_iter(leaving.copied()))
            && input.state.shards.values().all(|shard| shard.leader != node)
        {
            return Next::refuse(shortage.refusal());
        }
        let is_needed = |shard: &Shard| shard.leader == node || shard.electable.contains(&node);
        if input.state.shards.values().any(is_needed) {
            return Next::Answer(Err(RequestError::Needed(node)));
        }
        if input.config.is_voter(node) && !self.has_majority_without(input, node) {
            return self.refuse_for_silence(input, RequestError::Quorum(node));
        }
        if node == self.own {
            return match self.successor(input) {
                Some(to) => {
                    out.push(Decision::Transfer(to));
                    Next::Retry
                }
                None => self.refuse_for_silence(input, RequestError::Quorum(node)),
            };
        }
        if input.state.members.keys().filter(|it| !input.state.is_barred(**it)).count() <= 3
            && !input.state.is_barred(node)
        {
            // The rest is a pair. The bar outlasts the change of Raft leader that this may need.
            let command = Command::Bar(node);
            out.push(Decision::Propose { command, purpose: Purpose::Maintenance });
            return Next::Retry;
        }
        self.maintenance.leaving.insert(node, id);
        Next::Wait
    }
}

/// Proposes a leader's electable set, unless it is already in force.
fn change_electable(
    input: &ControllerInput<'_>,
    id: RequestId,
    epoch: Epoch,
    version: u64,
    electable: SortedSet<NodeId>,
    acks: Acks,
) -> Next {
    let shard = input.state.shard_of(id.node);
    let current = input.state.shards.get(&shard);
    let is_done = current.is_some_and(|it| {
        it.epoch == epoch && it.version == version && it.electable == electable && it.acks == acks
    });
    if is_done {
        return Next::Answer(Ok(Done::Unchanged));
    }
    if current.is_none_or(|it| it.leader != id.node) {
        return Next::Answer(Err(Refusal::BadElectable(id.node).into()));
    }
    let generation = id.generation;
    Next::Propose(Command::Electable { shard, epoch, generation, version, electable, acks })
}
