//! Moves leadership to the node that `leader-zones` and `replica-priority` prefer.
//!
//! An interim leader hands over at once. Any other does so only for a better zone, and only once
//! the successor has kept up for a while, so that a flapping zone does not pause writes repeatedly.

use trefoil_clock::{Epoch, NodeId};

use super::watch::policy;
use super::{ControllerInput, Decision, ShardController};
use crate::event::Event;
use crate::state::{Command, Failover, Preference, Shard};

/// The time limit of a handover, under the default `failover-timeout`.
const HANDOVER_MS: u64 = 2_000;
/// How often the wait doubles after failed handovers.
const DOUBLINGS_MAX: u32 = 6;

/// The attempts to move one epoch's leadership.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Placing {
    epoch: Epoch,
    attempts: u32,
    /// Since when a node in a better zone has been able to take over.
    since_ms: Option<u64>,
}

impl ShardController {
    pub(super) fn is_interim(&self, input: &ControllerInput<'_>) -> bool {
        input.state.placement.interim.contains(&self.shard)
    }

    /// Starts a handover from a reachable leader if one is due. Each report calls this.
    pub(super) fn place_leader(
        &mut self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        out: &mut Vec<Decision>,
    ) {
        if self.placing.epoch != shard.epoch {
            self.placing = Placing { epoch: shard.epoch, ..Placing::default() };
        }
        let report = self.reports.get(&shard.leader);
        if report.is_none_or(|received| received.value.led != Some(shard.epoch)) {
            return;
        }
        let to = match self.is_interim(input) {
            true => self.end_interim(input, shard, out),
            false => self.preferred_node(input, shard),
        };
        if let Some(to) = to {
            self.placing =
                Placing { attempts: self.placing.attempts + 1, since_ms: None, ..self.placing };
            out.push(Decision::Event(Event::Placing { shard: self.shard, to }));
            self.order_handover(input.now_ms, shard.epoch, to, input.scale(HANDOVER_MS));
        }
    }

    /// Returns the interim leader's successor. A leader that is allowed to stay gets one attempt.
    fn end_interim(
        &mut self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        out: &mut Vec<Decision>,
    ) -> Option<NodeId> {
        let own = input.state.preference(shard.leader);
        let better = self.target(input, shard).filter(|node| input.state.preference(*node) < own);
        if own != Preference::Barred && (better.is_none() || self.placing.attempts > 0) {
            self.propose_failover(Command::Confirm(self.shard, shard.epoch), out);
            return None;
        }
        better
    }

    fn preferred_node(&mut self, input: &ControllerInput<'_>, shard: &Shard) -> Option<NodeId> {
        let state = input.state;
        let leader = self.reports.get(&shard.leader).map(|received| &received.value);
        let is_better = |node: &NodeId| {
            state.zone_rank(*node) < state.zone_rank(shard.leader)
                && leader.is_some_and(|report| report.caught_up.contains(node))
                && policy(input).failover == Failover::Automatic
        };
        let better = self.target(input, shard).filter(is_better);
        let since_ms = self.placing.since_ms.unwrap_or(input.now_ms);
        self.placing.since_ms = better.map(|_| since_ms);
        let wait_ms = self.options.return_ms << self.placing.attempts.min(DOUBLINGS_MAX);
        better.filter(|_| input.now_ms >= since_ms + wait_ms)
    }
}
