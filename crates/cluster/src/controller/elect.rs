//! The second half of a failover: after a revocation, wait out the lease, elect and grant.
//!
//! The next epoch is proposed only once the old leader can no longer serve (rule 11). One of these
//! proves it:
//! * The lease plus the clock drift has passed since this controller saw the revocation committed.
//! * The old leader's newest process has resigned (ADR 18).
//! * The old leader reports that it has fenced the epoch.
//!
//! The grant names the generation whose report won, so it is refused if that node has registered a
//! restart in the meantime.

use std::task::Poll;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Epoch, NodeId, Position, SortedMap};

use super::choose::{Choice, ElectionRules, FencedReport, Wanted, choose, lacks, successor};
use super::handover::FailoverOrder;
use super::watch::policy;
use super::{ControllerInput, Decision, ElectionBlocker, ShardController, Stage};
use crate::event::Event;
use crate::request::Force;
use crate::state::{Command, Failover, Granted, Preference, ResignReason, Shard};

/// A revocation that this controller knows to be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Revocation {
    epoch: Epoch,
    /// When this controller first saw it. The wait counts from here, even if an earlier Raft leader
    /// has already waited (rule 11).
    learned_ms: u64,
    /// The old leader had resigned by then, so no lease remains.
    has_resigned: bool,
}

fn assert_may_lead(shard: &Shard, node: NodeId, reports: &SortedMap<NodeId, FencedReport>) {
    assert_eq!(shard.granted, Granted::Revoked, "a grant follows a revocation");
    assert!(shard.electable.contains(&node), "only an electable node is elected");
    assert!(reports[&node].whole, "a new leader has complete data");
}

impl ShardController {
    /// Advances the election in a shard whose epoch is revoked.
    pub(super) fn elect(
        &mut self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        out: &mut Vec<Decision>,
    ) {
        if self.proposed.is_some() {
            return;
        }
        let revocation = self.observe_revocation(input, shard);
        let reports = self.fenced_reports(input, shard);
        // A node that has fenced an epoch acknowledges nothing more in it, so the old leader's own
        // report is as good as the expiry of its lease.
        let is_over = revocation.has_resigned || reports.contains_key(&shard.leader);
        let until_ms = revocation.learned_ms.saturating_add(input.lease_wait_ms());
        if !is_over && input.now_ms < until_ms {
            self.stage = Stage::LeaseRuns { until_ms };
            return self.wake(until_ms);
        }
        let after = |ms| revocation.learned_ms.saturating_add(input.scale(ms));
        let async_ms = after(self.options.async_ms);
        let waited = input.now_ms >= async_ms;
        let Poll::Ready(widened) = self.widen(input, shard, &reports, waited) else {
            self.stage = Stage::Electing(ElectionBlocker::Settling);
            return self.wake(async_ms);
        };
        let (shard, reports) = match &widened {
            Some(widened) => (widened, self.fenced_reports(input, widened)),
            None => (shard, reports),
        };
        let rules = self.election_rules(input, shard, waited);
        let (node, lacking) = match choose(input.state, shard, &reports, &rules) {
            Choice::Nobody(blocker) => {
                self.stage = Stage::Electing(blocker);
                if let ElectionBlocker::Asked(to) = blocker {
                    self.await_successor(input.now_ms, to);
                }
                if input.now_ms < async_ms {
                    self.wake(async_ms);
                }
                return;
            }
            Choice::Elect(node) => (node, false),
            Choice::ElectLacking(node) => (node, true),
        };
        let settled_ms = after(self.settle_ms(shard, &reports, node, rules.wanted));
        if input.now_ms < settled_ms {
            self.stage = Stage::Electing(ElectionBlocker::Settling);
            return self.wake(settled_ms);
        }
        if lacking {
            let records = lacks(rules.leader_end, reports[&node].end);
            out.push(Decision::Event(Event::MayLack { shard: self.shard, node, records }));
        }
        assert_may_lead(shard, node, &reports);
        self.stage = Stage::Granting { to: node };
        let is_interim = successor(input.state, shard, &reports, &rules, node).is_some();
        let (shard, epoch, generation) =
            (self.shard, shard.epoch.next(), reports[&node].generation);
        let grant = if widened.is_some() {
            Command::Impose { shard, epoch, leader: node, generation }
        } else if lacking && !is_interim {
            Command::Grant { shard, epoch, leader: node, generation }
        } else {
            let is_lossless = !lacking;
            Command::Elect { shard, epoch, leader: node, generation, is_lossless, is_interim }
        };
        self.propose_failover(grant, out);
    }

    /// Whether the revoked `epoch` certainly has no lease any more, and no grant is on its way.
    pub(super) fn is_vacant(&self, epoch: Epoch) -> bool {
        self.revocation.is_some_and(|it| it.epoch == epoch)
            && matches!(self.stage, Stage::Electing(_))
            && self.proposed.is_none()
    }

    /// Returns the current revocation, and records it on first sight.
    fn observe_revocation(&mut self, input: &ControllerInput<'_>, shard: &Shard) -> Revocation {
        if let Some(revocation) = self.revocation.filter(|it| it.epoch == shard.epoch) {
            return revocation;
        }
        // A process requests a lease only after its generation is committed. If the process that
        // resigned is the newest one at the revocation, no later process can hold a lease.
        let generation = input.state.members.get(&shard.leader).map_or(0, |it| it.generation);
        let has_resigned =
            self.resigned(shard.epoch).is_some_and(|resign| resign.generation >= generation);
        let revocation = Revocation { epoch: shard.epoch, learned_ms: input.now_ms, has_resigned };
        *self.revocation.insert(revocation)
    }

    /// The reports of the electable nodes that have fenced the revoked epoch.
    pub(super) fn fenced_reports(
        &self,
        input: &ControllerInput<'_>,
        shard: &Shard,
    ) -> SortedMap<NodeId, FencedReport> {
        let fenced = |node: &NodeId| {
            let received = self.reports.get(node)?;
            // Another process than the registered one may have a different log, and cannot be
            // granted the epoch.
            let generation = input.state.members.get(node).map_or(0, |it| it.generation);
            if received.value.generation != generation {
                return None;
            }
            let is_fenced = received.value.fenced.is_some_and(|fenced| fenced >= shard.epoch)
                || is_planted(Defect::ReportUnfenced);
            is_fenced.then(|| FencedReport {
                generation: received.value.generation,
                end: received.value.end,
                whole: received.value.whole,
                intact: received.value.intact,
                healthy: self.is_healthy(input, *node),
                present: input.now_ms.saturating_sub(received.at_ms) <= input.candidate_ms(),
            })
        };
        shard.electable.iter().filter_map(|&node| Some((node, fenced(&node)?))).collect()
    }

    fn election_rules(
        &self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        waited: bool,
    ) -> ElectionRules {
        let resign = self.resigned(shard.epoch);
        // A successor that no operator has named loses its claim if it is barred in the meantime.
        let is_unnamed = self.order.is_some_and(|order| order.to.is_none());
        let asked = resign
            .and_then(|resign| resign.to)
            .filter(|&to| !is_unnamed || input.state.preference(to) != Preference::Barred);
        let policy = policy(input);
        // The requested node cannot lead if it has left the electable set since the request.
        let is_possible =
            |order: &&FailoverOrder| order.to.is_none_or(|to| shard.electable.contains(&to));
        let order = self.order.as_ref().filter(is_possible);
        let forced = order.is_some_and(|order| order.force == Force::Yes);
        let wanted = match (order.and_then(|order| order.to).or(asked), forced) {
            (Some(to), true) => Wanted::Only(to),
            (Some(to), false) => Wanted::Prefer(to),
            (None, _) if order.is_some() => Wanted::Any,
            // Under manual failover, only an operator may choose a node other than the old leader.
            (None, _) if policy.failover == Failover::Manual => Wanted::Only(shard.leader),
            (None, _) => Wanted::Any,
        };
        ElectionRules {
            wanted,
            forced,
            was_interim: self.is_interim(input),
            excluded: resign
                .filter(|resign| self.is_unfit(shard.leader, resign.reason, resign.generation))
                .map(|_| shard.leader),
            final_end: resign
                .filter(|it| matches!(it.reason, ResignReason::Asked | ResignReason::Stopping))
                .filter(|_| self.revocation.is_some_and(|it| it.has_resigned))
                .map(|resign| resign.end),
            leader_end: self.leader_end(shard),
            max_loss: policy.max_loss,
            waited,
            controller: self.own,
        }
    }

    /// Whether a leader that resigned must not be re-elected yet, because its process is stopping
    /// or it is still unhealthy.
    fn is_unfit(&self, leader: NodeId, reason: ResignReason, generation: u64) -> bool {
        let Some(received) = self.reports.get(&leader) else { return false };
        match reason {
            ResignReason::Stopping => received.value.generation <= generation,
            ResignReason::SickDisk | ResignReason::StalledLoop => !received.value.healthy,
            ResignReason::Asked | ResignReason::Unclean => false,
        }
    }

    /// The highest log end that the old leader is known to have had.
    pub(super) fn leader_end(&self, shard: &Shard) -> Position {
        let silences = self.silences.values().map(|received| received.value.leader_end);
        let report = self.reports.get(&shard.leader).map(|received| received.value.end);
        let resigned = self.resigned(shard.epoch).map(|resign| resign.end);
        silences.chain(report).chain(resigned).max().unwrap_or_default()
    }

    /// How long after the revocation to wait for more reports, although `chosen` could be elected
    /// now. They may reveal a better or the requested candidate.
    fn settle_ms(
        &self,
        shard: &Shard,
        reports: &SortedMap<NodeId, FencedReport>,
        chosen: NodeId,
        wanted: Wanted,
    ) -> u64 {
        match wanted {
            Wanted::Prefer(asked) | Wanted::Only(asked) if asked == chosen => 0,
            _ if reports.len() == shard.electable.len() => 0,
            Wanted::Prefer(_) => self.options.preferred_ms,
            Wanted::Any if !reports[&chosen].healthy => self.options.preferred_ms,
            Wanted::Only(_) | Wanted::Any => self.options.settle_ms,
        }
    }
}
