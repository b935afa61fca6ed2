//! Keeps Raft's configuration in line with the member list, and moves Raft leadership off the data
//! leader.
//!
//! A member is removed in three steps, so that no quorum depends on a node that has left. It is
//! demoted to learner, then `Leave` is committed, and then it is dropped from Raft's configuration.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::NodeId;

use super::voters::{is_witness, without};
use super::{Controller, Decision, Purpose, ShardController, Sight, Stage};
use crate::control::RequestId;
use crate::raft::{Config, Index, ProgressRow};
use crate::state::{Command, Granted};

/// A removed member keeps receiving the log for this long, so that it learns of its removal.
const LINGER_MS: u64 = 1_000;

/// The timers and pending removals of membership maintenance.
#[derive(Debug)]
pub(super) struct Upkeep {
    next_ms: u64,
    /// Since when the number of voters is even.
    pub(super) even_since_ms: Option<u64>,
    transferred_ms: Option<u64>,
    /// When the members' synced indexes are next committed.
    held_ms: u64,
    /// The members to remove, each with the request that asked for it.
    pub(super) leaving: BTreeMap<NodeId, RequestId>,
    /// Members whose removal was proposed, and until when they stay learners.
    pub(super) left: BTreeMap<NodeId, u64>,
    /// The commit index at which Raft's configuration matched the members.
    fitted: Option<Index>,
}

impl Upkeep {
    pub(super) fn new(now_ms: u64, transferred_ms: Option<u64>) -> Upkeep {
        let leaving = BTreeMap::new();
        let (next_ms, held_ms) = (now_ms, now_ms);
        Upkeep {
            next_ms,
            even_since_ms: None,
            transferred_ms,
            held_ms,
            leaving,
            left: BTreeMap::new(),
            fitted: None,
        }
    }

    pub(super) fn on_transferring(&mut self, now_ms: u64) {
        self.transferred_ms = Some(now_ms);
    }
}

impl Controller {
    /// Runs membership maintenance. It proposes at most one configuration change per call.
    pub(super) fn keep_up(&mut self, sight: &Sight<'_>, out: &mut Vec<Decision>) {
        self.let_go(sight, out);
        let is_steady = self.upkeep.leaving.is_empty() && self.upkeep.left.is_empty();
        if sight.may_reconfigure && !(is_steady && self.upkeep.fitted == Some(sight.committed)) {
            if let Some(config) = self.fit_members(sight) {
                out.push(Decision::Reconfigure { config, asker: None });
                return;
            }
            self.upkeep.fitted = is_steady.then_some(sight.committed);
        }
        if !sight.state.is_managed() {
            return;
        }
        // Too few voters endanger failover, so this does not wait for the maintenance timer.
        if sight.may_reconfigure
            && let Some(config) = self.more_voters(sight).or_else(|| self.replace_voter(sight))
        {
            out.push(Decision::Reconfigure { config, asker: None });
            return;
        }
        if sight.now_ms < self.upkeep.next_ms {
            self.wake(self.upkeep.next_ms);
            return;
        }
        self.upkeep.next_ms = sight.now_ms.saturating_add(self.options.maintain_ms);
        self.wake(self.upkeep.next_ms);
        if sight.config.voters.len().is_multiple_of(2) {
            self.upkeep.even_since_ms.get_or_insert(sight.now_ms);
        } else {
            self.upkeep.even_since_ms = None;
        }
        self.note_held(sight, out);
        self.remove_retired(sight, out);
        if let Some(to) = self.must_transfer(sight) {
            out.push(Decision::Transfer(to));
        } else if sight.may_reconfigure
            && let Some(config) = self.fewer_voters(sight).or_else(|| self.spread_voters(sight))
        {
            out.push(Decision::Reconfigure { config, asker: None });
        }
    }

    /// Commits the members' synced indexes, to detect restored disks. It does so periodically and
    /// soon after a join. A sole member skips this, because no peer could detect its restore.
    fn note_held(&mut self, sight: &Sight<'_>, out: &mut Vec<Decision>) {
        if sight.state.members.len() < 2 {
            return;
        }
        let upto = sight.committed;
        let others = sight.progress.iter().filter(|row| row.matched >= upto).map(|row| row.node);
        let own = (sight.durable >= upto).then_some(self.own);
        let is_member = |node: &NodeId| sight.state.members.contains_key(node);
        let nodes: BTreeSet<NodeId> = others.chain(own).filter(is_member).collect();
        let is_news = nodes.iter().any(|node| !sight.state.held.contains_key(node));
        if is_news || sight.now_ms >= self.upkeep.held_ms {
            self.upkeep.held_ms = sight.now_ms.saturating_add(self.options.held_ms);
            let command = Command::Held { upto, nodes };
            out.push(Decision::Propose { command, purpose: Purpose::Upkeep });
        }
    }

    /// Removes the nodes of removed shards, once they have handed their votes over.
    fn remove_retired(&mut self, sight: &Sight<'_>, out: &mut Vec<Decision>) {
        let may_go = |node: &&NodeId| {
            sight.may_reconfigure
                && sight.state.is_retired(**node)
                && !sight.config.is_voter(**node)
        };
        for &node in sight.state.barred.iter().filter(may_go) {
            self.upkeep.left.insert(node, sight.now_ms.saturating_add(LINGER_MS));
            out.push(Decision::Propose { command: Command::Leave(node), purpose: Purpose::Upkeep });
        }
    }

    /// Proposes the removal of leaving members once they no longer vote.
    fn let_go(&mut self, sight: &Sight<'_>, out: &mut Vec<Decision>) {
        let is_demoted =
            |node: &NodeId, _: &mut _| sight.may_reconfigure && !sight.config.is_voter(*node);
        for (node, id) in self.upkeep.leaving.extract_if(.., is_demoted) {
            self.upkeep.left.insert(node, sight.now_ms.saturating_add(LINGER_MS));
            out.push(Decision::Propose {
                command: Command::Leave(node),
                purpose: Purpose::Asked(id),
            });
        }
        self.upkeep.left.retain(|_, until_ms| *until_ms > sight.now_ms);
    }

    /// Demotes a voter that is leaving, or makes the learners match the members that do not vote.
    fn fit_members(&self, sight: &Sight<'_>) -> Option<Config> {
        let members = &sight.state.members;
        let leaves =
            |node: &NodeId| !members.contains_key(node) || self.upkeep.leaving.contains_key(node);
        if let Some(&node) =
            sight.config.voters.iter().find(|&node| leaves(node) && *node != self.own)
        {
            return Some(without(sight.config, node));
        }
        let nodes = members.keys().chain(self.upkeep.left.keys()).copied();
        let learners: BTreeSet<NodeId> =
            nodes.filter(|&node| !sight.config.is_voter(node)).collect();
        (learners != sight.config.learners)
            .then(|| Config::new(sight.config.voters.clone(), learners))
    }

    /// The best node to transfer Raft leadership to.
    pub(super) fn successor(&self, sight: &Sight<'_>) -> Option<NodeId> {
        let leads = |node: NodeId| sight.state.shards.values().any(|shard| shard.leader == node);
        let fit =
            |row: &&ProgressRow| row.is_voter && row.node != self.own && self.is_close(sight, row);
        let nodes = sight.progress.iter().filter(fit).map(|row| row.node);
        nodes.min_by_key(|&node| {
            (sight.state.barred.contains(&node), leads(node), !is_witness(sight, node), node)
        })
    }

    /// The node to transfer Raft leadership to, if this node is leaving the voters or leads a
    /// shard. The failure of a node with both roles would take two elections in a row.
    fn must_transfer(&self, sight: &Sight<'_>) -> Option<NodeId> {
        let leads = sight
            .state
            .shards
            .values()
            .any(|shard| shard.leader == self.own && shard.granted == Granted::Yes);
        let leaves = !sight.config.is_voter(self.own) || sight.state.barred.contains(&self.own);
        let is_calm = |it: &ShardController| it.stage == Stage::Watching;
        let quiet = sight.may_reconfigure && (leaves || self.shards.values().all(is_calm));
        let rested = self
            .upkeep
            .transferred_ms
            .is_none_or(|at_ms| sight.now_ms.saturating_sub(at_ms) >= self.options.transfer_ms);
        if !(leads || leaves) || !quiet || !rested {
            return None;
        }
        let other = |node: &NodeId| {
            !sight.state.barred.contains(node)
                && (leaves || !sight.state.shards.values().any(|shard| shard.leader == *node))
        };
        self.successor(sight).filter(other)
    }
}
