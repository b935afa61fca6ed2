//! Drives a rebalance: proposes its next step, and backs off after an aborted migration.

use trefoil_clock::{NodeId, ShardId, SortedMap};

use super::{Controller, ControllerInput, Decision, Purpose};
use crate::message::Report;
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
    unread_ms: SortedMap<ShardId, u64>,
    /// The number of status reports from each shard's leader since then.
    reports_since_unread: SortedMap<ShardId, u8>,
}

impl Rebalancer {
    /// Only a leader with all its data counts, because a follower may not know a feed slot yet.
    pub(super) fn on_report(&mut self, from: NodeId, report: &Report, state: &ControlState) {
        if report.whole && state.shards.get(&report.shard).is_some_and(|it| it.leader == from) {
            let count = self.reports_since_unread.entry(report.shard).or_default();
            *count = count.saturating_add(1);
        }
    }

    fn on_unread_changes(&mut self, shard: ShardId, now_ms: u64) {
        self.unread_ms.insert(shard, now_ms);
        self.reports_since_unread.remove(&shard);
    }

    /// Why the changes feed may still need a drained shard, if it may.
    ///
    /// A shard that is down or cut off reports no unread changes, so silence does not release it.
    fn reason_to_keep(&self, state: &ControlState, shard: ShardId, now_ms: u64) -> Option<String> {
        let id = shard.0;
        let is_confirmed =
            |it: &ShardId| self.reports_since_unread.get(it) >= Some(&CONFIRMING_REPORTS);
        let is_silent = may_have_had_slots(state, shard) && !is_confirmed(&shard);
        // A slot may be known only in the shard that created it.
        let is_needed_by = |(other, at_ms): (&ShardId, &u64)| match *other == shard {
            true => now_ms < at_ms + UNREAD_MS,
            false => !is_silent && state.shards.contains_key(other) && !is_confirmed(other),
        };
        if self.unread_ms.iter().any(is_needed_by) {
            return Some(format!(
                "shard {id} is kept until the changes feed has been read and acknowledged; see \
                 CHANGES SLOT LIST, and drop any abandoned slot"
            ));
        }
        is_silent.then(|| {
            format!(
                "shard {id} is kept because no leader of it reports whether the changes feed needs \
                 it; start its nodes, or give up its unread changes with CLUSTER REPLACE-SHARD \
                 {id} WITH other-shard FORCE"
            )
        })
    }
}

fn may_have_had_slots(state: &ControlState, shard: ShardId) -> bool {
    // The heir of a lost shard gets its slots without an import.
    let may_be_heir = !state.lost_shards.fenced.is_empty();
    let has_imported = state.sharding.shards[&shard].last_import > 0;
    state.shards.contains_key(&shard) && (shard == FIRST_SHARD || has_imported || may_be_heir)
}

impl Controller {
    pub(crate) fn on_unread_changes(&mut self, from: NodeId, input: &ControllerInput<'_>) {
        self.rebalancer.on_unread_changes(input.state.shard_of(from), input.now_ms);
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

#[cfg(test)]
mod tests {
    use trefoil_clock::{Lsn, Position};

    use super::*;
    use crate::sharding::tests::cluster;

    fn report(whole: bool) -> Report {
        Report {
            shard: FIRST_SHARD,
            generation: 1,
            seq: 1,
            index: Index::default(),
            led: None,
            fenced: None,
            end: Position::default(),
            applied: Lsn::ZERO,
            whole,
            intact: true,
            healthy: true,
            caught_up: [].into(),
        }
    }

    #[test]
    fn only_two_reports_of_a_leader_with_its_data_release_a_shard() {
        let (state, mut rebalancer) = (cluster(2), Rebalancer::default());
        let is_kept = |it: &Rebalancer| it.reason_to_keep(&state, FIRST_SHARD, UNREAD_MS).is_some();
        rebalancer.on_unread_changes(FIRST_SHARD, 0);
        for (node, whole) in [(7, true), (7, true), (0, false), (0, false), (0, true), (0, true)] {
            assert!(is_kept(&rebalancer));
            rebalancer.on_report(NodeId(node), &report(whole), &state);
        }
        assert!(!is_kept(&rebalancer));
        rebalancer.on_unread_changes(FIRST_SHARD, 0);
        assert!(is_kept(&rebalancer));
    }

    #[test]
    fn a_slot_that_only_another_shard_knows_keeps_a_shard() {
        let (state, mut rebalancer) = (cluster(2), Rebalancer::default());
        let is_kept = |it: &Rebalancer| it.reason_to_keep(&state, ShardId(1), UNREAD_MS).is_some();
        rebalancer.on_unread_changes(FIRST_SHARD, 0);
        for _ in 0..CONFIRMING_REPORTS {
            assert!(is_kept(&rebalancer));
            rebalancer.on_report(NodeId(0), &report(true), &state);
        }
        assert!(!is_kept(&rebalancer));
    }

    #[test]
    fn a_silent_shard_is_kept_only_if_a_feed_could_need_it() {
        let (mut state, rebalancer) = (cluster(2), Rebalancer::default());
        assert_eq!(rebalancer.reason_to_keep(&state, ShardId(1), 0), None);
        state.lost_shards.fenced.insert(NodeId(9));
        assert!(rebalancer.reason_to_keep(&state, ShardId(1), 0).is_some());
    }
}
