//! Builds the reply to FAILOVER PLAN by running the election on the latest reports. It changes
//! nothing.

use trefoil_clock::{NodeId, SortedMap};

use super::choose::{Choice, ElectionRules, FencedReport, Wanted, choose, lacks, successor};
use super::watch::policy;
use super::{ControllerInput, ElectionBlocker, Fitness, Outcome, Plan, PlanRow, ShardController};
use crate::message::Report;
use crate::state::{Failover, Granted, Preference, Shard};

impl ShardController {
    /// Returns `None` if the shard does not exist.
    pub(super) fn plan(&self, input: &ControllerInput<'_>) -> Option<Plan> {
        let shard = input.state.shards.get(&self.shard)?;
        let leader_end = self.leader_end(shard);
        let rows = input.state.nodes_of(self.shard).map(|node| {
            let received = self.reports.get(&node);
            let end = received.map(|received| received.value.end);
            PlanRow {
                node,
                end,
                lacks: end.map(|end| lacks(leader_end, end)),
                silent_ms: received.map(|received| input.now_ms.saturating_sub(received.at_ms)),
                fitness: self.fitness(input, shard, node),
            }
        });
        Some(Plan {
            epoch: shard.epoch,
            leader: shard.leader,
            stage: self.stage,
            leader_end,
            reports_needed: shard.reports_needed(),
            rows: rows.collect(),
            outcome: self.outcome(input, shard),
        })
    }

    /// Whether a member can be elected.
    pub(super) fn fitness(
        &self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        node: NodeId,
    ) -> Fitness {
        let received = self.reports.get(&node);
        if shard.leader == node && shard.granted == Granted::Yes {
            return Fitness::Leads;
        }
        if !shard.electable.contains(&node) {
            return Fitness::NotElectable;
        }
        let Some(received) = received
            .filter(|received| input.now_ms.saturating_sub(received.at_ms) <= input.candidate_ms())
        else {
            return Fitness::Silent;
        };
        if !received.value.whole {
            Fitness::NotWhole
        } else if !received.value.intact {
            Fitness::Doubtful
        } else if !input.state.is_in_region_of(shard.leader, node) {
            Fitness::OtherRegion
        } else if input.state.preference(node) == Preference::Barred {
            Fitness::Barred
        } else if !self.is_healthy(input, node) {
            Fitness::Sick
        } else {
            Fitness::Fit
        }
    }

    /// The result of an election if the leader failed now.
    fn outcome(&self, input: &ControllerInput<'_>, shard: &Shard) -> Outcome {
        if policy(input).failover == Failover::Manual {
            return Outcome::Nobody(ElectionBlocker::Manual);
        }
        let gone = |node: NodeId| shard.granted == Granted::Yes && shard.leader == node;
        let survives = |voter| !gone(voter) && (voter == self.own || input.is_alive(voter));
        if !input.quorum.is_met(survives) {
            return Outcome::Nobody(ElectionBlocker::NoMajority);
        }
        let report = |&node: &NodeId| {
            let received = self.reports.get(&node).filter(|_| !gone(node))?;
            let present = input.now_ms.saturating_sub(received.at_ms) <= input.candidate_ms();
            let Report { generation, end, whole, intact, .. } = received.value;
            let healthy = self.is_healthy(input, node);
            let report = FencedReport { generation, end, whole, intact, healthy, present };
            present.then_some((node, report))
        };
        let reports: SortedMap<NodeId, FencedReport> =
            shard.electable.iter().filter_map(report).collect();
        let rules = ElectionRules {
            wanted: Wanted::Any,
            forced: false,
            was_interim: self.is_interim(input),
            excluded: None,
            final_end: None,
            leader_end: self.leader_end(shard),
            max_loss: policy(input).max_loss,
            waited: true,
            controller: self.own,
        };
        let last = |node| successor(input.state, shard, &reports, &rules, node).unwrap_or(node);
        match choose(input.state, shard, &reports, &rules) {
            Choice::Elect(node) => Outcome::Leads(last(node)),
            Choice::ElectLacking(node) => Outcome::LeadsLacking(last(node)),
            Choice::Nobody(blocker) => Outcome::Nobody(blocker),
        }
    }
}
