//! Runs the consequences of an event to a fixed point, and then tells the driver what has changed.
//!
//! The directive and the lease are derived from the final state, so the driver never acts on an
//! intermediate one.

use std::sync::Arc;

use trefoil_clock::{NodeId, SortedMap, SortedSet};

use super::{Action, Control, ControlView};
use crate::controller::Stage;
use crate::raft::{Config, Index, Term};
use crate::state::{Delays, Directive, MemberKind};

/// Bounds the work for one event. If more remains, the deadline is immediate.
const ROUNDS_MAX: usize = 64;

/// What the driver has been told, so that only changes are announced.
#[derive(Debug, Default)]
pub(super) struct Announced {
    directive: Option<Directive>,
    lease_ms: u64,
    pub(super) voters: SortedSet<NodeId>,
    /// Former voters that are still electable, and the nodes that took over their votes.
    pub(super) successors: SortedMap<NodeId, NodeId>,
    view: Option<ViewKey>,
    view_ms: u64,
}

/// The fields whose change causes a new view to be published.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ViewKey {
    index: Index,
    leader: Option<NodeId>,
    term: Term,
    config_changes: u64,
    stage: Option<Stage>,
    awaits_vote: bool,
}

impl Control {
    pub(super) fn settle(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        for _ in 0..ROUNDS_MAX {
            if self.halted {
                return;
            }
            self.carry_out_raft_actions(now_ms, out);
            self.pace_raft();
            self.update_controller(now_ms);
            let own = self.own.node;
            while let Some(message) = self.inbox.pop_front() {
                self.on_message(now_ms, own, message, out);
            }
            self.with_controller(now_ms, |controller, input, decisions| {
                controller.step(input, decisions);
            });
            self.carry_out_decisions(now_ms, out);
            self.run_timers(now_ms, out);
            if !self.has_pending_work() {
                break;
            }
        }
        self.announce_directive(out);
        self.announce_lease(out);
        debug_assert!(
            self.holder.until_ms() == 0
                || self.own_shard().is_none_or(|shard| shard.leader == self.own.node),
            "a lease is held by a leader"
        );
        self.announce_voters(out);
        self.report_replaced(out);
        self.publish(now_ms, out);
    }

    fn has_pending_work(&self) -> bool {
        !(self.raft_actions.is_empty() && self.inbox.is_empty() && self.decisions.is_empty())
    }

    fn run_timers(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        self.send_checkpoints(now_ms, out);
        self.register(now_ms, out);
        self.propose_advance(now_ms);
        self.expire_handover(now_ms, out);
        self.advance_proposal(now_ms, out);
        self.retry_requests(now_ms, out);
        self.maintain_lease(now_ms, out);
        self.report_silences(now_ms, out);
        self.send_report(now_ms, out);
    }

    /// When to call [`Control::on_timeout`] next.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.halted {
            return None;
        }
        if self.has_pending_work() {
            return Some(0);
        }
        let controller = self.controller.as_ref().and_then(|controller| controller.deadline());
        let is_managed = self.state.is_managed();
        let times = [
            self.raft.deadline(),
            controller,
            self.registration_ms(),
            self.handover_ms(),
            self.proposal_ms(),
            self.requests.deadline(),
            self.leadership_ms(),
            self.voting_ms(),
            self.reporting_ms(),
            is_managed.then_some(self.announced.view_ms),
        ];
        times.into_iter().flatten().min()
    }

    /// Announces this node's directive if it has changed. A leader learns of changes to its own
    /// electable set through [`Action::Electable`] instead.
    fn announce_directive(&mut self, out: &mut Vec<Action>) {
        let is_needed = self.state.is_managed() || self.announced.directive.is_some();
        // Elections count the previous process's report until this generation is committed. Until
        // then, the log must stay as that report describes it.
        let known = self.state.members.get(&self.own.node);
        let is_awaited = known.is_some_and(|known| known.generation != self.own.generation);
        if !self.has_applied || !is_needed || is_awaited {
            return;
        }
        let directive = self.state.directive(self.shard, self.own.node);
        let is_known = match (&self.announced.directive, &directive) {
            (Some(Directive::Lead { epoch: announced, .. }), Directive::Lead { epoch, .. }) => {
                announced == epoch
            }
            (announced, directive) => {
                announced.as_ref().unwrap_or(&Directive::Nothing) == directive
            }
        };
        if !is_known {
            self.announced.directive = Some(directive.clone());
            out.push(Action::Directive(directive));
        }
    }

    fn announce_lease(&mut self, out: &mut Vec<Action>) {
        let until_ms = self.holder.until_ms();
        if self.announced.lease_ms != until_ms {
            self.announced.lease_ms = until_ms;
            out.push(Action::Lease { until_ms });
        }
    }

    fn stage(&self) -> Option<Stage> {
        let stage = self.controller.as_ref().map_or(Stage::Learning, |it| it.stage(self.shard));
        self.raft.is_leader().then_some(stage)
    }

    fn publish(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let config = self.raft.config();
        self.is_vote_decided = self.is_vote_decided
            || self.raft.is_config_committed()
                && config.is_voter(self.own.node)
                && self.is_start_agreed();
        self.was_electable |= self.own.kind != MemberKind::Data
            || self.is_start_agreed()
                && self.own_shard().is_some_and(|it| it.electable.contains(&self.own.node));
        let awaits_vote = self.state.is_managed() && !(self.is_vote_decided && self.was_electable);
        let is_same = self.announced.view.as_ref().is_some_and(|key| {
            key.index == self.applied
                && key.leader == self.raft.leader()
                && key.term == self.raft.term()
                && key.config_changes == self.raft.config_changes()
                && key.stage == self.stage()
                && key.awaits_vote == awaits_vote
        });
        if is_same && (!self.state.is_managed() || now_ms < self.announced.view_ms) {
            return;
        }
        let key = ViewKey {
            index: self.applied,
            leader: self.raft.leader(),
            term: self.raft.term(),
            config_changes: self.raft.config_changes(),
            stage: self.stage(),
            awaits_vote,
        };
        let view = self.view(now_ms, &key);
        self.announced.view = Some(key);
        self.announced.view_ms = now_ms.saturating_add(self.options.view_ms);
        out.push(Action::Published(Arc::new(view)));
    }

    fn view(&self, now_ms: u64, key: &ViewKey) -> ControlView {
        let is_member = |node: &NodeId| self.state.members.contains_key(node);
        let silent = self
            .raft
            .progress()
            .iter()
            .filter(|row| is_member(&row.node))
            .filter_map(|row| Some((row.node, now_ms.saturating_sub(row.heard_ms?))));
        // During joint consensus the cluster still depends on the previous voters.
        let config @ Config { voters, outgoing, .. } = self.raft.config();
        let voters = if outgoing.is_empty() { voters } else { outgoing };
        let damping = self.damping.get(&self.shard);
        ControlView {
            own: self.own.node,
            shard: self.shard,
            state: self.state.clone(),
            raft_leader: key.leader,
            term: key.term,
            index: key.index,
            learners: config
                .members()
                .filter(|node| is_member(node) && !voters.contains(node))
                .collect(),
            voters: voters.clone(),
            awaits_vote: key.awaits_vote,
            silent_ms: silent.collect(),
            stage: key.stage,
            damped_until_ms: self.damped_until_ms(now_ms),
            stranded: damping.into_iter().flat_map(|it| it.stranded(now_ms)).collect(),
            lease_until_ms: self.holder.until_ms(),
            delays: Delays {
                round_trip_ms: self.holder.round_trip_ms(),
                sync_ms: self.raft.sync_ms(),
            },
        }
    }
}
