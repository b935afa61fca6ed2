//! Keeps Raft's configuration in line with the member list, and moves Raft leadership off the data
//! leader.
//!
//! A member is removed in three steps, so that no quorum depends on a node that has left. It is
//! demoted to learner, then `Leave` is committed, and then it is dropped from Raft's configuration.

use trefoil_clock::{NodeId, SortedMap, SortedSet};

use super::voters::{gives_up_vote, is_witness};
use super::{Controller, ControllerInput, Decision, Purpose, ShardController, Stage};
use crate::raft::{Config, Index, ProgressRow};
use crate::request::RequestId;
use crate::state::{Command, Granted};

/// A removed member keeps receiving the log for this long, so that it learns of its removal.
const LINGER_MS: u64 = 1_000;

/// The timers and pending removals of membership maintenance.
#[derive(Debug)]
pub(super) struct Maintenance {
    next_ms: u64,
    /// When the number of voters became even, if it is even.
    pub(super) even_since_ms: Option<u64>,
    transferred_ms: Option<u64>,
    /// When the members' synced indexes are next committed.
    record_synced_ms: u64,
    /// The members to remove, each with the request that asked for it.
    pub(super) leaving: SortedMap<NodeId, RequestId>,
    /// Members whose removal was proposed, and until when they stay learners.
    pub(super) left: SortedMap<NodeId, u64>,
    /// The commit index at which Raft's configuration matched the members.
    reconciled: Option<Index>,
}

impl Maintenance {
    pub(super) fn new(now_ms: u64, transferred_ms: Option<u64>) -> Maintenance {
        let leaving = SortedMap::new();
        let (next_ms, record_synced_ms) = (now_ms, now_ms);
        Maintenance {
            next_ms,
            even_since_ms: None,
            transferred_ms,
            record_synced_ms,
            leaving,
            left: SortedMap::new(),
            reconciled: None,
        }
    }

    pub(super) fn on_transferring(&mut self, now_ms: u64) {
        self.transferred_ms = Some(now_ms);
    }
}

impl Controller {
    /// Runs membership maintenance. It proposes at most one configuration change per call.
    pub(super) fn maintain(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        self.propose_leaves(input, out);
        let is_steady = self.maintenance.leaving.is_empty() && self.maintenance.left.is_empty();
        if input.may_reconfigure
            && !(is_steady && self.maintenance.reconciled == Some(input.committed))
        {
            if let Some(config) = self.reconcile_config(input) {
                out.push(Decision::Reconfigure { config, asker: None });
                return;
            }
            self.maintenance.reconciled = is_steady.then_some(input.committed);
        }
        if !input.state.is_managed() {
            return;
        }
        if input.may_reconfigure
            && let Some(decision) = self.move_vote(input)
        {
            return out.push(decision);
        }
        // Too few voters endanger failover, so this does not wait for the maintenance timer.
        if input.may_reconfigure
            && let Some(config) = self.more_voters(input).or_else(|| self.replace_voter(input))
        {
            out.push(Decision::Reconfigure { config, asker: None });
            return;
        }
        if input.now_ms < self.maintenance.next_ms {
            self.wake(self.maintenance.next_ms);
            if input.is_confirming_voters {
                self.tidy_voters(input, out);
            }
            return;
        }
        self.maintenance.next_ms = input.now_ms.saturating_add(self.options.maintain_ms);
        self.wake(self.maintenance.next_ms);
        if input.config.voters.len().is_multiple_of(2) {
            self.maintenance.even_since_ms.get_or_insert(input.now_ms);
        } else {
            self.maintenance.even_since_ms = None;
        }
        self.record_synced(input, out);
        self.remove_retired(input, out);
        if let Some(to) = self.must_transfer(input) {
            out.push(Decision::Transfer(to));
        } else {
            self.tidy_voters(input, out);
        }
    }

    /// Proposes the changes of voters that are not urgent.
    fn tidy_voters(&self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        if input.may_reconfigure
            && let Some(config) = self.fewer_voters(input).or_else(|| self.spread_voters(input))
        {
            out.push(Decision::Reconfigure { config, asker: None });
        }
    }

    /// Commits the members' synced indexes, to detect restored disks. It does so periodically and
    /// soon after a join. A sole member skips this, because no peer could detect its restore.
    fn record_synced(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        if input.state.members.len() < 2 {
            return;
        }
        let upto = input.committed;
        let others = input.progress.iter().filter(|row| row.matched >= upto).map(|row| row.node);
        let own = (input.durable >= upto).then_some(self.own);
        let is_member = |node: &NodeId| input.state.members.contains_key(node);
        let nodes: SortedSet<NodeId> = others.chain(own).filter(is_member).collect();
        let has_new_member = nodes.iter().any(|node| !input.state.synced.contains_key(node));
        if has_new_member || input.now_ms >= self.maintenance.record_synced_ms {
            self.maintenance.record_synced_ms =
                input.now_ms.saturating_add(self.options.record_synced_ms);
            let command = Command::Synced { upto, nodes };
            out.push(Decision::Propose { command, purpose: Purpose::Maintenance });
        }
    }

    /// Removes superseded members and the nodes of removed shards, once they have handed their
    /// votes over and no election counts on them.
    fn remove_retired(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        let may_go = |node: &&NodeId| {
            input.may_reconfigure
                && self.is_finished(input, **node)
                && !input.config.is_voter(**node)
                && !input.state.shards.values().any(|shard| shard.electable.contains(node))
        };
        let nodes = input.state.barred.union(&input.state.names.superseded);
        for node in nodes.filter(may_go).copied().collect::<Vec<_>>() {
            self.maintenance.left.insert(node, input.now_ms.saturating_add(LINGER_MS));
            out.push(Decision::Propose {
                command: Command::Leave(node),
                purpose: Purpose::Maintenance,
            });
        }
    }

    /// Proposes the removal of leaving members once they no longer vote.
    fn propose_leaves(&mut self, input: &ControllerInput<'_>, out: &mut Vec<Decision>) {
        let is_settled = input.may_reconfigure
            && (self.maintenance.leaving.is_empty() || !self.is_vote_moving(input));
        let is_demoted = |node: &NodeId, _: &mut _| is_settled && !input.config.is_voter(*node);
        for (node, id) in self.maintenance.leaving.extract_if(.., is_demoted) {
            self.maintenance.left.insert(node, input.now_ms.saturating_add(LINGER_MS));
            if !input.state.stays_managed {
                let command = Command::StayManaged;
                out.push(Decision::Propose { command, purpose: Purpose::Maintenance });
            }
            out.push(Decision::Propose {
                command: Command::Leave(node),
                purpose: Purpose::Asked(id),
            });
        }
        self.maintenance.left.retain(|_, until_ms| *until_ms > input.now_ms);
    }

    /// Demotes a voter that is leaving, or makes the learners match the members that do not vote.
    fn reconcile_config(&self, input: &ControllerInput<'_>) -> Option<Config> {
        let members = &input.state.members;
        let leaves = |node: &NodeId| {
            !members.contains_key(node) || self.maintenance.leaving.contains_key(node)
        };
        let leaving = input.config.voters.iter().filter(|&node| leaves(node) && *node != self.own);
        let mut demotions = leaving.map(|&node| self.demote(input, node));
        if let Some(config) = demotions.find(|config| self.has_majority(input, config)) {
            return Some(config);
        }
        let nodes = members.keys().chain(self.maintenance.left.keys()).copied();
        let learners: SortedSet<NodeId> =
            nodes.filter(|&node| !input.config.is_voter(node)).collect();
        (learners != input.config.learners)
            .then(|| Config::new(input.config.voters.clone(), learners))
    }

    /// The best node to transfer Raft leadership to.
    pub(super) fn successor(&self, input: &ControllerInput<'_>) -> Option<NodeId> {
        let leads = |node: NodeId| input.state.shards.values().any(|shard| shard.leader == node);
        let fit = |row: &&ProgressRow| {
            row.is_voter && row.node != self.own && Self::is_caught_up(input, row)
        };
        let nodes = input.progress.iter().filter(fit).map(|row| row.node);
        nodes.min_by_key(|&node| {
            (gives_up_vote(input, node), leads(node), !is_witness(input, node), node)
        })
    }

    /// The node to transfer Raft leadership to, if this node is leaving the voters or leads a
    /// shard. The failure of a node with both roles would take two elections in a row.
    fn must_transfer(&self, input: &ControllerInput<'_>) -> Option<NodeId> {
        let leads = input
            .state
            .shards
            .values()
            .any(|shard| shard.leader == self.own && shard.granted == Granted::Yes);
        let leaves = !input.config.is_voter(self.own) || gives_up_vote(input, self.own);
        let is_watching = |it: &ShardController| it.stage == Stage::Watching;
        let quiet = input.may_reconfigure && (leaves || self.shards.values().all(is_watching));
        let is_allowed = self
            .maintenance
            .transferred_ms
            .is_none_or(|at_ms| input.now_ms.saturating_sub(at_ms) >= self.options.transfer_ms);
        if !(leads || leaves) || !quiet || !is_allowed {
            return None;
        }
        let other = |node: &NodeId| {
            let must_leave = !input.config.is_voter(self.own) || input.state.is_barred(self.own);
            !input.state.barred.contains(node)
                && (must_leave || input.state.drain(*node).is_none())
                && (leaves || !input.state.shards.values().any(|shard| shard.leader == *node))
        };
        self.successor(input).filter(other)
    }
}
