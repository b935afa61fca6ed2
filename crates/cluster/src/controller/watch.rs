//! The first half of a failover: decides whether to revoke the current epoch.
//!
//! A leader counts as failed when a majority of the voters has recently reported it silent to this
//! controller. A wrong verdict costs only a needless failover, because the lease provides the
//! safety.

use trefoil_clock::defect::{Defect, is_planted};

use super::{ControllerInput, Decision, ShardController, Stage};
use crate::state::{
    Command, DEFAULT_KEYSPACE, Failover, KeyspacePolicy, ResignReason, RevokeReason, Shard,
};

impl ShardController {
    /// Proposes a revocation if the leader has resigned, is silent or stranded, or an operator has
    /// ordered one.
    pub(super) fn watch(
        &mut self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        out: &mut Vec<Decision>,
    ) {
        self.revocation = None;
        self.stage = Stage::Watching;
        if self.proposed.is_some() {
            self.stage = Stage::Revoking;
            return;
        }
        if let Some(reason) = self.resigned(shard.epoch).map(|resign| resign.reason)
            && self.acts_on_resignation(input, shard, reason)
        {
            self.revoke(shard, RevokeReason::Resigned(reason), out);
            return;
        }
        let silent = self.is_silent(input, shard);
        if !silent && self.order.is_none() {
            self.place_leader(input, shard, out);
        }
        if self.follow_order(input, shard, silent, out) {
            self.revoke(shard, RevokeReason::Forced, out);
            return;
        }
        let reason = match silent {
            true => RevokeReason::Silent,
            false if self.is_stranded(input, shard) => RevokeReason::Stranded,
            false => return,
        };
        if policy(input).failover == Failover::Manual {
            self.stage = Stage::Manual;
        } else if let Some(until_ms) = input.damped_until_ms(self.shard) {
            self.stage = Stage::Damped { until_ms };
            self.wake(until_ms);
        } else {
            self.revoke(shard, reason, out);
        }
    }

    pub(super) fn revoke(&mut self, shard: &Shard, reason: RevokeReason, out: &mut Vec<Decision>) {
        self.stage = Stage::Revoking;
        let command = Command::Revoke { shard: self.shard, epoch: shard.epoch, reason };
        self.propose_failover(command, out);
    }

    /// Whether a resignation leads to a revocation. Under manual failover, a leader that stops or
    /// is unhealthy stays the leader until it returns. It needs a new epoch if it may have lost
    /// records, or if it has resigned and is healthy again.
    fn acts_on_resignation(
        &self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        reason: ResignReason,
    ) -> bool {
        let is_well = || {
            let report = self.reports.get(&shard.leader).map(|received| &received.value);
            // A report from before it stepped down does not count.
            report.is_some_and(|it| it.healthy && it.fenced.is_some_and(|at| at >= shard.epoch))
        };
        policy(input).failover == Failover::Automatic
            || match reason {
                ResignReason::Asked | ResignReason::Unclean => true,
                ResignReason::SickDisk | ResignReason::StalledLoop => is_well(),
                ResignReason::Stopping => false,
            }
    }

    /// Whether a majority of the voters reports that the leader is silent or has crashed.
    pub(super) fn is_silent(&self, input: &ControllerInput<'_>, shard: &Shard) -> bool {
        let misses = |voter| {
            self.silences.get(&voter).is_some_and(|received| {
                let age_ms = input.now_ms.saturating_sub(received.at_ms);
                let is_fresh = age_ms <= self.options.silence_valid_ms;
                let is_long = received.value.silent_ms >= input.state.timers.timeout_ms;
                is_fresh && is_long && received.value.epoch == shard.epoch
            })
        };
        input.quorum.is_met(misses)
            || (is_planted(Defect::OneVotersView) && self.silences.keys().copied().any(misses))
    }
}

/// The replication policy of the default keyspace.
pub(super) fn policy(input: &ControllerInput<'_>) -> KeyspacePolicy {
    let keyspaces = &input.state.keyspaces;
    keyspaces.get(DEFAULT_KEYSPACE).copied().unwrap_or_else(KeyspacePolicy::alone)
}
