//! Completes a reduction of `failover-timeout`.
//!
//! Failovers keep waiting for the longer lease until every shard's leader has applied the change,
//! and the leases that it took before have expired. A leader that is elected later has applied the
//! change, because its grant follows it in the log.

use super::{Controller, ControllerInput, Decision, Purpose};
use crate::raft::Index;
use crate::state::Command;

/// A reduction that this controller has seen committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortening {
    changes: u64,
    /// An entry at or after the change.
    index: Index,
    /// When the last longer lease has expired. `None` until all leaders have applied `index`.
    until_ms: Option<u64>,
}

impl Controller {
    pub(super) fn settle_timers(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        let (state, changes) = (input.state, input.state.timers.changes);
        let known = self.shortening.take().filter(|it| it.changes == changes);
        if state.timers.longest_ms == state.timers.timeout_ms {
            return;
        }
        let mut it =
            known.unwrap_or(Shortening { changes, index: input.committed, until_ms: None });
        let have_all_applied = state.shards.iter().all(|(id, shard)| {
            let report = self.shards.get(id).and_then(|known| known.reports.get(&shard.leader));
            report.zip(state.members.get(&shard.leader)).is_some_and(|(report, member)| {
                report.value.generation == member.generation && report.value.index >= it.index
            })
        });
        let expiry_ms = input.now_ms + input.lease_wait_ms();
        match it.until_ms {
            Some(until_ms) if input.now_ms >= until_ms => {
                let command = Command::SettleTimers { changes };
                out.push(Decision::Propose { command, purpose: Purpose::Maintenance });
                // The proposal is repeated if it is lost.
                it.until_ms = Some(expiry_ms);
            }
            None if have_all_applied => it.until_ms = Some(expiry_ms),
            Some(_) | None => {}
        }
        it.until_ms.into_iter().for_each(|until_ms| self.wake(until_ms));
        self.shortening = Some(it);
    }
}
