//! Drives a rebalance: proposes its next step, and backs off after an aborted migration.

use std::collections::BTreeMap;

use trefoil_clock::{NodeId, ShardId};

use super::{Controller, ControllerInput, Decision, Purpose};
use crate::raft::Index;
use crate::sharding::next_step;
use crate::state::{Command, ControlState, FIRST_SHARD, ShardCommand};

const BACKOFF_MS: u64 = 100;
const BACKOFF_DOUBLINGS_MAX: u32 = 7;
/// How long a report of unread changes keeps a drained shard. Nodes repeat it twice a second.
const UNREAD_MS: u64 = 2_000;
/// How long a new controller waits for such reports.
const FIRST_REPORTS_MS: u64 = 600;
/// A node reports unread changes just after its status, so only the next status shows that it has
/// none.
const CONFIRMING_REPORTS: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    /// The step that has been proposed and not applied yet.
    pub(super) proposed: Option<Index>,
    /// The state in which there was nothing to do.
    idle_at: Option<Index>,
    failures: u32,
    retry_ms: u64,
    /// When a node of each shard last reported that the changes feed needs its log.
    unread_ms: BTreeMap<ShardId, u64>,
    /// The number of each node's status reports since then.
    reports_since_unread: BTreeMap<NodeId, u8>,
}

impl Rebalancer {
    pub(super) fn on_report(&mut self, from: NodeId) {
        let count = self.reports_since_unread.entry(from).or_default();
        *count = count.saturating_add(1);
    }

    /// Why the changes feed may still need a drained shard, if it may.
    ///
    /// A shard that is down or cut off reports no unread changes, so silence does not release it.
    fn reason_to_keep(&self, state: &ControlState, shard: ShardId, now_ms: u64) -> Option<String> {
        if self.unread_ms.get(&shard).is_some_and(|at_ms| now_ms < at_ms + UNREAD_MS) {
            return Some(format!(
                "shard {} is kept until the changes feed has been read and acknowledged; see \
                 CHANGES SLOT LIST, and drop any abandoned slot",
                shard.0
            ));
        }
        let has_had_slots = shard == FIRST_SHARD || state.sharding.shards[&shard].last_import > 0;
        let has_confirmed = |node| self.reports_since_unread.get(node) >= Some(&CONFIRMING_REPORTS);
        let is_confirmed = state.shards.get(&shard)?.electable.iter().any(has_confirmed);
        (has_had_slots && !is_confirmed).then(|| {
            format!(
                "shard {id} is kept because none of its nodes reports whether the changes feed \
                 needs it; start one, or give up its unread changes with CLUSTER REPLACE-SHARD \
                 {id} WITH other-shard FORCE",
                id = shard.0
            )
        })
    }
}

impl Controller {
    pub(crate) fn on_unread_changes(&mut self, from: NodeId, input: &ControllerInput<'_>) {
        let (state, shard) = (input.state, input.state.shard_of(from));
        self.rebalancer.unread_ms.insert(shard, input.now_ms);
        self.rebalancer.reports_since_unread.retain(|node, _| state.shard_of(*node) != shard);
    }

    pub(super) fn rebalance(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        let rebalancer = &mut self.rebalancer;
        let failures = input.state.sharding.rebalance.as_ref().map_or(0, |it| it.failures);
        if std::mem::replace(&mut rebalancer.failures, failures) != failures {
            let doublings = failures.min(BACKOFF_DOUBLINGS_MAX);
            let backoff_ms = if failures == 0 { 0 } else { BACKOFF_MS << doublings };
            rebalancer.retry_ms = input.now_ms.saturating_add(backoff_ms);
        }
        if rebalancer.proposed.is_some() || rebalancer.idle_at == Some(input.committed) {
            return;
        }
        let retry_ms = rebalancer.retry_ms;
        if input.now_ms < retry_ms {
            return self.wake(retry_ms);
        }
        // A proposal is refused during a transfer of Raft leadership.
        let command = match next_step(input.state) {
            Some(_) if !input.may_reconfigure => return,
            Some(begin @ ShardCommand::Begin(_)) => self
                .shortfall(input.state)
                .map_or(begin, |it| ShardCommand::Postpone(it.to_string())),
            Some(ShardCommand::Remove(_)) if input.now_ms < self.since_ms + FIRST_REPORTS_MS => {
                return self.wake(self.since_ms + FIRST_REPORTS_MS);
            }
            Some(remove @ ShardCommand::Remove(shard)) => self
                .rebalancer
                .reason_to_keep(input.state, shard, input.now_ms)
                .map_or(remove, ShardCommand::Postpone),
            Some(command) => command,
            None => return self.rebalancer.idle_at = Some(input.committed),
        };
        out.push(Decision::Propose {
            command: Command::Shards(command),
            purpose: Purpose::Rebalance,
        });
    }
}
