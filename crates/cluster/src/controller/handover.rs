//! The Raft leader's side of a planned failover (ADR 18).
//!
//! A reachable leader hands over by itself: it pauses writes, waits until its successor has all
//! records, and resigns. If it runs out of time it continues to lead, unless the operator forced
//! the failover. Either way the change of leader is an ordinary revocation and election, so safety
//! does not depend on this module.

use trefoil_clock::{Epoch, NodeId};

use super::{ControllerInput, Decision, ElectionBlocker, Fitness, ShardController, Stage};
use crate::event::Event;
use crate::message::{Handover, HandoverFailed, Message};
use crate::request::{Done, Force, RequestError, RequestId};
use crate::state::{Granted, MemberKind, Shard};

/// An operator's failover request that is in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FailoverOrder {
    id: RequestId,
    /// The epoch to end.
    epoch: Epoch,
    /// The requested successor; `None` for any eligible node.
    pub(super) to: Option<NodeId>,
    pub(super) force: Force,
    phase: Phase,
    /// The request that asked to abort this failover.
    aborter: Option<RequestId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The leader has been asked to hand over.
    Requested { to: NodeId, until_ms: u64, next_ms: u64 },
    /// The leader could not hand over.
    Failed { to: NodeId },
    /// The epoch is revoked without the leader's cooperation.
    Revoke,
    /// The epoch is revoked, and the election waits for the requested successor.
    Awaited { until_ms: u64 },
}

impl ShardController {
    /// Starts a planned failover. Returns the result if it is known at once.
    pub(super) fn order_failover(
        &mut self,
        input: &ControllerInput<'_>,
        id: RequestId,
        to: Option<NodeId>,
        force: Force,
        within_ms: Option<u64>,
    ) -> Option<Result<Done, RequestError>> {
        let Some(shard) = input.state.shards.get(&self.shard) else {
            return Some(Err(RequestError::Alone));
        };
        if !input.state.is_managed() {
            return Some(Err(RequestError::Alone));
        }
        // An operator's order replaces an automatic one.
        let order = self.order.filter(|order| order.id.generation != 0);
        if order.is_some_and(|order| shard.granted == Granted::Yes || order.id == id) {
            return Some(Err(RequestError::Busy));
        }
        if let Some(error) = to.and_then(|to| self.cannot_lead(input, shard, to)) {
            return Some(Err(error));
        }
        let is_vacant = shard.granted == Granted::Revoked || self.is_silent(input, shard);
        let may_impose = is_vacant && force == Force::Yes;
        if let Some(to) = to.filter(|to| !shard.electable.contains(to) && !may_impose) {
            return Some(Err(RequestError::NotFit(ElectionBlocker::Asked(to))));
        }
        let phase = if is_vacant {
            Phase::Revoke
        } else {
            let named = to.filter(|&to| force == Force::Yes || self.is_fit(input, shard, to));
            let Some(target) = named.or_else(|| self.target(input, shard).filter(|_| to.is_none()))
            else {
                let is_barred =
                    |node: &NodeId| self.fitness(input, shard, *node) == Fitness::Barred;
                let blocker = match shard.electable.iter().any(is_barred) {
                    true => ElectionBlocker::Placement,
                    false => ElectionBlocker::NoCandidate,
                };
                return Some(Err(RequestError::NotFit(to.map_or(blocker, ElectionBlocker::Asked))));
            };
            let within_ms = within_ms.unwrap_or(self.options.handover_ms);
            let until_ms = input.now_ms.saturating_add(within_ms);
            Phase::Requested { to: target, until_ms, next_ms: input.now_ms }
        };
        self.order =
            Some(FailoverOrder { id, epoch: shard.epoch, to, force, phase, aborter: None });
        None
    }

    /// Starts a handover that no operator has asked for.
    pub(super) fn order_handover(&mut self, now_ms: u64, epoch: Epoch, to: NodeId, within_ms: u64) {
        // No process has generation 0, so nobody waits for the answer.
        let id = RequestId { node: self.own, generation: 0, seq: now_ms };
        let phase = Phase::Requested { to, until_ms: now_ms + within_ms, next_ms: now_ms };
        self.order =
            Some(FailoverOrder { id, epoch, to: None, force: Force::No, phase, aborter: None });
    }

    /// Aborts the planned failover. Returns the result if it is known at once; otherwise the answer
    /// follows when the leader confirms that it continues.
    pub(super) fn abort_failover(
        &mut self,
        input: &ControllerInput<'_>,
        id: RequestId,
    ) -> Option<Result<Done, RequestError>> {
        let leads = |shard: &Shard| shard.granted == Granted::Yes;
        let Some(order) = &mut self.order else { return Some(Err(RequestError::NoFailover)) };
        match order.phase {
            Phase::Requested { to, .. }
                if order.aborter.is_none()
                    && input.state.shards.get(&self.shard).is_some_and(leads) =>
            {
                (order.aborter, order.force) = (Some(id), Force::No);
                order.phase =
                    Phase::Requested { to, until_ms: input.now_ms, next_ms: input.now_ms };
                None
            }
            _ => Some(Err(RequestError::TooLate)),
        }
    }

    /// The reason why `to` cannot lead even in a forced failover, if there is one.
    fn cannot_lead(
        &self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        to: NodeId,
    ) -> Option<RequestError> {
        let Some(member) = input.state.members.get(&to) else {
            return Some(RequestError::NoMember(to));
        };
        if member.kind == MemberKind::Witness {
            return Some(RequestError::Witness(to));
        }
        if member.kind == MemberKind::ReadReplica {
            return Some(RequestError::Members(format!("node {to} is a read replica")));
        }
        if shard.granted == Granted::Yes && shard.leader == to {
            return Some(RequestError::LeadsAlready(to));
        }
        let is_foreign = input.state.shard_of(to) != self.shard;
        is_foreign.then_some(RequestError::NotFit(ElectionBlocker::Asked(to)))
    }

    fn is_fit(&self, input: &ControllerInput<'_>, shard: &Shard, node: NodeId) -> bool {
        let fitness = self.fitness(input, shard, node);
        matches!(fitness, Fitness::Fit | Fitness::Sick | Fitness::OtherRegion | Fitness::Barred)
    }

    /// Chooses the successor when the operator has named none.
    pub(super) fn target(&self, input: &ControllerInput<'_>, shard: &Shard) -> Option<NodeId> {
        let caught_up = self.reports.get(&shard.leader).map(|received| &received.value.caught_up);
        let rank = |node: &NodeId| {
            let end = self.reports.get(node).map(|received| received.value.end);
            let is_caught_up = caught_up.is_some_and(|nodes| nodes.contains(node));
            let preference = std::cmp::Reverse(input.state.preference(*node));
            // An interim leader's followers have not connected yet.
            (
                is_caught_up || self.is_interim(input),
                preference,
                end,
                *node != self.own,
                std::cmp::Reverse(*node),
            )
        };
        let fit = |node: &NodeId| self.fitness(input, shard, *node) == Fitness::Fit;
        shard.electable.iter().copied().filter(fit).max_by_key(rank)
    }

    /// Records that the leader has abandoned the handover.
    pub(super) fn on_handover_failed(
        &mut self,
        from: NodeId,
        failed: HandoverFailed,
        input: &ControllerInput<'_>,
    ) {
        let is_leaders =
            input.state.shards.get(&self.shard).is_some_and(|shard| shard.leader == from);
        if let Some(order) = self.order.as_mut().filter(|order| order.id == failed.id)
            && let Phase::Requested { to, .. } = order.phase
            && is_leaders
            && failed.shard == self.shard
        {
            order.phase = Phase::Failed { to };
        }
    }

    /// Answers the order once a later epoch has been granted.
    pub(super) fn close_order(&mut self, shard: &Shard) {
        let over =
            |order: &mut FailoverOrder| shard.granted == Granted::Yes && shard.epoch > order.epoch;
        if let Some(order) = self.order.take_if(over) {
            let done = Done::Leads { node: shard.leader, epoch: shard.epoch };
            self.answers.push((order.id, Ok(done)));
            if let Some(aborter) = order.aborter {
                self.answers.push((aborter, Err(RequestError::TooLate)));
            }
        }
    }

    /// Limits how long a forced failover waits for a successor that cannot be elected. The order
    /// then fails and an ordinary election follows, so that the shard is not left without a leader.
    pub(super) fn await_successor(&mut self, now_ms: u64, to: NodeId) {
        let Some(order) = self.order.as_mut().filter(|order| order.to == Some(to)) else { return };
        let until_ms = match order.phase {
            Phase::Awaited { until_ms } => until_ms,
            _ => now_ms.saturating_add(self.options.handover_ms),
        };
        order.phase = Phase::Awaited { until_ms };
        if now_ms >= until_ms {
            self.answers.push((order.id, Err(RequestError::NotFit(ElectionBlocker::Asked(to)))));
            self.order = None;
        }
        self.wake(until_ms.max(now_ms + 1));
    }

    /// Advances the order while the old epoch is in force. Returns whether to revoke that epoch.
    pub(super) fn follow_order(
        &mut self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        silent: bool,
        out: &mut Vec<Decision>,
    ) -> bool {
        let Some(mut order) = self.order else { return false };
        let (to, until_ms, next_ms) = match order.phase {
            Phase::Revoke | Phase::Awaited { .. } => return true,
            Phase::Failed { to } => return self.end_handover(order, to, out),
            // The leader has become unreachable during the handover.
            Phase::Requested { .. } if silent && order.aborter.is_none() => return true,
            Phase::Requested { to, until_ms, next_ms } => (to, until_ms, next_ms),
        };
        if input.now_ms >= until_ms.saturating_add(self.options.handover_slack_ms) {
            return self.end_handover(order, to, out);
        }
        self.stage = Stage::HandingOver { to };
        if input.now_ms >= next_ms && (input.now_ms < until_ms || order.aborter.is_some()) {
            let next_ms = input.now_ms.saturating_add(self.options.repeat_ms);
            order.phase = Phase::Requested { to, until_ms, next_ms };
            // Zero tells the leader to abort.
            let within_ms = until_ms.saturating_sub(input.now_ms);
            let (shard_id, epoch) = (self.shard, shard.epoch);
            let handover = Handover { shard: shard_id, epoch, id: order.id, to, within_ms };
            let message = Message::Handover(handover);
            out.push(Decision::Send { to: shard.leader, message });
            self.wake(next_ms);
        }
        self.wake(next_ms.max(input.now_ms + 1));
        self.order = Some(order);
        false
    }

    /// Ends a handover that did not happen. Returns whether to revoke the epoch anyway.
    fn end_handover(&mut self, order: FailoverOrder, to: NodeId, out: &mut Vec<Decision>) -> bool {
        if order.force == Force::Yes {
            self.order = Some(FailoverOrder { phase: Phase::Revoke, ..order });
            return true;
        }
        self.order = None;
        if let Some(aborter) = order.aborter {
            self.answers.push((order.id, Err(RequestError::Aborted)));
            self.answers.push((aborter, Ok(Done::Agreed)));
        } else {
            out.push(Decision::Event(Event::HandoverUndone { shard: self.shard, to }));
            self.answers.push((order.id, Err(RequestError::HandoverUndone(to))));
        }
        false
    }
}
