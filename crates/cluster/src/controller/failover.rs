//! The Raft leader's failover state for one shard. `watch` decides on a revocation, and `elect` on
//! the next grant.
//!
//! Invariants:
//! * A leader is revoked only if a majority of the voters reports it silent, if it has resigned, if
//!   it is stranded, or on an operator's order. This node's own view is never enough.
//! * A grant is proposed only after the lease has run out since this controller learned of the
//!   revocation, or after the old leader has proved that it no longer uses the lease.
//! * At most one revocation or grant is in flight.

use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap};

use super::elect::Revocation;
use super::handover::FailoverOrder;
use super::placing::Placing;
use super::stranded::SilentLinks;
use super::{
    ControllerInput, ControllerOptions, Decision, ElectionBlocker, Purpose, Received, Stage,
};
use crate::event::Event;
use crate::message::{Report, Resign, Silence};
use crate::raft::Index;
use crate::request::{Done, RequestError, RequestId};
use crate::state::{Command, Granted};

/// The failover state of one shard.
#[derive(Debug)]
pub(super) struct ShardController {
    pub(super) options: ControllerOptions,
    pub(super) own: NodeId,
    pub(super) shard: ShardId,
    /// The voters' latest observations of the shard's leader.
    pub(super) silences: SortedMap<NodeId, Received<Silence>>,
    /// The latest report of each of the shard's nodes.
    pub(super) reports: SortedMap<NodeId, Received<Report>>,
    pub(super) silent_links: SilentLinks,
    /// The newest resignation.
    resigned: Option<Resign>,
    pub(super) revocation: Option<Revocation>,
    pub(super) order: Option<FailoverOrder>,
    pub(super) placing: Placing,
    /// The log index of the revocation or grant in flight.
    pub(super) proposed: Option<Index>,
    pub(super) stage: Stage,
    /// Results of operators' requests, for the controller to send.
    pub(super) answers: Vec<(RequestId, Result<Done, RequestError>)>,
    /// When the next step is due.
    pub(super) next_ms: Option<u64>,
}

impl ShardController {
    pub(super) fn new(options: ControllerOptions, own: NodeId, shard: ShardId) -> Self {
        ShardController {
            options,
            own,
            shard,
            silences: SortedMap::new(),
            reports: SortedMap::new(),
            silent_links: SilentLinks::default(),
            resigned: None,
            revocation: None,
            order: None,
            placing: Placing::default(),
            proposed: None,
            stage: Stage::Watching,
            answers: Vec::new(),
            next_ms: None,
        }
    }

    /// Records a resignation, if it comes from the current epoch's leader and not from an outdated
    /// process.
    pub(super) fn on_resign(&mut self, from: NodeId, resign: Resign, input: &ControllerInput<'_>) {
        let Some(shard) = input.state.shards.get(&self.shard) else { return };
        let is_leaders = shard.leader == from
            && shard.epoch == resign.epoch
            && input.state.members.get(&from).is_some_and(|it| it.generation <= resign.generation);
        let order = |resign: &Resign| (resign.epoch, resign.generation);
        if is_leaders && self.resigned.is_none_or(|known| order(&resign) > order(&known)) {
            self.resigned = Some(resign);
        }
    }

    /// Advances the shard's failover.
    pub(super) fn step(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        self.next_ms = None;
        let Some(shard) = input.state.shards.get(&self.shard) else { return };
        self.close_order(shard);
        let before = self.stage;
        match shard.granted {
            Granted::Yes => self.watch(input, shard, out),
            Granted::Revoked => self.elect(input, shard, out),
        }
        if before != self.stage {
            self.report_stage(input, out);
        }
    }

    fn report_stage(&self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        let shard = self.shard;
        match self.stage {
            Stage::Electing(blocker) if blocker != ElectionBlocker::Settling => {
                out.push(Decision::Event(Event::ElectionWaits { shard, blocker }));
            }
            Stage::Damped { until_ms } => {
                let hold_ms = until_ms.saturating_sub(input.now_ms);
                out.push(Decision::Event(Event::Damped { shard, hold_ms }));
            }
            _ => {}
        }
    }

    pub(super) fn propose_failover(&mut self, command: Command, out: &mut Vec<Decision>) {
        assert!(self.proposed.is_none(), "at most one revocation or grant is in flight");
        out.push(Decision::Propose { command, purpose: Purpose::Failover(self.shard) });
    }

    /// Schedules a step.
    pub(super) fn wake(&mut self, at_ms: u64) {
        self.next_ms = Some(self.next_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
    }

    /// The resignation of the leader of this epoch.
    pub(super) fn resigned(&self, epoch: Epoch) -> Option<&Resign> {
        self.resigned.as_ref().filter(|resign| resign.epoch == epoch)
    }
}
