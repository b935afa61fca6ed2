//! Chooses the voters among the members.
//!
//! An even number of voters tolerates no more failures than the odd number below it, so voters are
//! added in pairs, and an even number is reduced after a while. An unreachable or demoted voter
//! hands its vote to a learner in one joint-consensus change, so the number of voters never drops
//! in between.

use trefoil_clock::NodeId;

use super::{Controller, ControllerInput};
use crate::raft::{Config, Index, ProgressRow};
use crate::state::MemberKind;

/// Entries by which a node may lag and still become a voter or the Raft leader.
const LAG_MAX: u64 = 64;

impl Controller {
    /// The learners that have caught up and may become voters.
    pub(super) fn candidates<'a>(
        &'a self,
        input: &'a ControllerInput<'_>,
    ) -> impl Iterator<Item = NodeId> + 'a {
        input.progress.iter().filter(|row| self.is_candidate(input, row)).map(|row| row.node)
    }

    fn is_candidate(&self, input: &ControllerInput<'_>, row: &ProgressRow) -> bool {
        !row.is_voter
            && input.state.members.contains_key(&row.node)
            && !input.state.is_barred(row.node)
            && input.state.drain(row.node).is_none()
            && !self.maintenance.leaving.contains_key(&row.node)
            && !self.maintenance.left.contains_key(&row.node)
            && Self::is_caught_up(input, row)
    }

    /// Whether a node is reachable and within [`LAG_MAX`] entries of the commit index.
    pub(super) fn is_caught_up(input: &ControllerInput<'_>, row: &ProgressRow) -> bool {
        input.has_responded(row)
            && row.matched > Index::ZERO
            && row.matched.0.saturating_add(LAG_MAX) >= input.committed.0
    }

    pub(super) fn silent_ms(&self, input: &ControllerInput<'_>, node: NodeId) -> u64 {
        let row = input.row(node);
        row.map_or(0, |row| input.now_ms.saturating_sub(row.heard_ms.unwrap_or(self.since_ms)))
    }

    /// Whether a member has been silent for so long that another node may take its place.
    pub(super) fn is_dead(&self, input: &ControllerInput<'_>, node: NodeId) -> bool {
        self.silent_ms(input, node) >= input.alive_ms()
    }

    /// Whether a member is to be removed: its shard is gone, or a new node has taken its name.
    pub(super) fn is_finished(&self, input: &ControllerInput<'_>, node: NodeId) -> bool {
        input.state.is_retired(node)
            || input.state.names.superseded.contains(&node) && self.is_dead(input, node)
    }

    /// Whether the reachable voters would still be a majority without `node`.
    pub(super) fn has_majority_without(&self, input: &ControllerInput<'_>, node: NodeId) -> bool {
        self.has_majority(input, &without(input.config, node))
    }

    /// Whether the reachable nodes are a majority of the voters in `config`.
    pub(super) fn has_majority(&self, input: &ControllerInput<'_>, config: &Config) -> bool {
        config.quorum().is_met(|voter| voter == self.own || input.is_alive(voter))
    }

    /// Promotes learners if there are too few voters.
    pub(super) fn more_voters(&self, input: &ControllerInput<'_>) -> Option<Config> {
        let voters = input.config.voters.len();
        // A node that is the only voter needs another one to hand over to.
        let needs_successor = voters == 1 && passes_vote_on(input, self.own);
        let step = if needs_successor || voters.is_multiple_of(2) { 1 } else { 2 };
        if !needs_successor && voters + step > usize::from(input.state.voters) {
            return None;
        }
        let mut candidates: Vec<NodeId> = self.candidates(input).collect();
        // Voting is a witness's only purpose.
        candidates.sort_by_key(|&node| (!is_witness(input, node), node));
        Some(candidates.get(..step)?.iter().copied().fold(input.config.clone(), with))
    }

    /// Hands an unreachable, retired or drained voter's vote to a learner. For an unreachable one,
    /// a learner of another kind or in another zone has to wait longer, so that a restart does not
    /// undo the operator's placement of the voters.
    pub(super) fn replace_voter(&self, input: &ControllerInput<'_>) -> Option<Config> {
        input.config.voters.iter().find_map(|&voter| {
            let gives_up = voter != self.own
                && (self.is_finished(input, voter) || passes_vote_on(input, voter));
            let silent_ms = self.silent_ms(input, voter);
            if !gives_up && silent_ms < input.alive_ms() {
                return None;
            }
            let successor = self.next_voter(input, voter)?;
            let wait_ms = if is_placed_differently(input, voter, successor) {
                self.options.dead_ms.max(input.alive_ms())
            } else {
                input.alive_ms()
            };
            (gives_up || silent_ms >= wait_ms)
                .then(|| with(without(input.config, voter), successor))
        })
    }

    /// The learner that is best placed to take over a voter's vote.
    fn next_voter(&self, input: &ControllerInput<'_>, voter: NodeId) -> Option<NodeId> {
        self.candidates(input).min_by_key(|&node| (is_placed_differently(input, voter, node), node))
    }

    /// The configuration in which `node`, which is not this node, has lost its vote.
    ///
    /// It avoids a step with two voters, in which the death of either would block every failover
    /// and the next step too. A learner takes the vote, or else only this node keeps its own.
    pub(super) fn demote(&self, input: &ControllerInput<'_>, node: NodeId) -> Config {
        let rest = without(input.config, node);
        let count = rest.voters.len();
        if count.is_multiple_of(2)
            && count < usize::from(input.state.voters)
            && let Some(successor) = self.next_voter(input, node)
        {
            return with(rest, successor);
        }
        let keeps_vote = rest.voters.contains(&self.own) && !gives_up_vote(input, self.own);
        match rest.voters.iter().find(|voter| **voter != self.own) {
            Some(&other) if count == 2 && keeps_vote => without(&rest, other),
            _ => rest,
        }
    }

    /// Moves a vote if the voters then depend less on one zone, are closer to `leader-zones`, or
    /// depend less on one shard, in this order.
    pub(super) fn spread_voters(&self, input: &ControllerInput<'_>) -> Option<Config> {
        let ControllerInput { state, config, .. } = *input;
        let others = || config.voters.iter().copied().filter(|voter| *voter != self.own);
        if !others().all(|voter| input.is_alive(voter)) {
            return None;
        }
        let is_sharded = state.sharding.is_enabled();
        let shard = |node| (is_sharded && !is_witness(input, node)).then(|| state.shard_of(node));
        // How much `node` adds to the crowding of the voters other than `voter`.
        let cost = |voter, node| {
            let rest = || config.voters.iter().copied().filter(|it| *it != voter);
            let zone = rest().filter(|it| state.location(*it) == state.location(node)).count();
            let mates = rest().filter(|it| shard(node).is_some() && shard(*it) == shard(node));
            [zone, state.zone_rank(node), mates.count()].map(usize::cast_signed)
        };
        let leads = |node| state.shards.values().any(|shard| shard.leader == node);
        let moves =
            others().flat_map(|voter| self.candidates(input).map(move |node| (voter, node)));
        let gains = moves.filter_map(|(voter, node)| {
            let (before, after) = (cost(voter, voter), cost(voter, node));
            let change = [0, 1, 2].map(|at| after[at] - before[at]);
            // Voting is a witness's only purpose, so it gives way only to another zone.
            let is_gain = change < [0; 3] && (change[0] < 0 || !is_witness(input, voter));
            is_gain.then_some((change, is_witness(input, voter), leads(node), voter, node))
        });
        gains.min().map(|(.., voter, node)| with(without(config, voter), node))
    }

    /// Demotes a voter that is barred or surplus.
    pub(super) fn fewer_voters(&self, input: &ControllerInput<'_>) -> Option<Config> {
        // A voter that has just died still counts as alive, but misses the latest entries. Raft
        // would hold back a change that needs its vote, while another may be possible.
        let is_current =
            |row: &ProgressRow| input.has_responded(row) && row.matched >= input.committed;
        let can_vote = |voter| voter == self.own || input.row(voter).is_some_and(is_current);
        let is_spare = |node: &NodeId| {
            *node != self.own && self.demote(input, *node).quorum().is_met(can_vote)
        };
        let spares = || input.config.voters.iter().copied().filter(is_spare);
        if let Some(node) = spares().find(|node| input.state.barred.contains(node)) {
            return Some(self.demote(input, node));
        }
        let even_ms = self.maintenance.even_since_ms.map(|ms| input.now_ms.saturating_sub(ms));
        if input.config.voters.len() <= usize::from(input.state.voters)
            && even_ms < Some(self.options.even_ms)
        {
            return None;
        }
        let leads = |node| input.state.shards.values().any(|shard| shard.leader == node);
        let node = spares().max_by_key(|&node| (self.is_dead(input, node), !leads(node), node))?;
        Some(self.demote(input, node))
    }

    /// Whether the learner `node` is not needed as a voter. That is only certain once every voter
    /// has responded after the learner's previous report, since it may replace one that has just
    /// died.
    pub(super) fn stays_learner(
        &self,
        input: &ControllerInput<'_>,
        node: NodeId,
        generation: u64,
    ) -> bool {
        let previous = self.reported.get(&node).filter(|received| received.value.0 == generation);
        let has_responded = |row: &ProgressRow| {
            previous.is_some_and(|received| row.heard_ms > Some(received.at_ms))
        };
        input.state.is_barred(node)
            || input.may_reconfigure
                && input.row(node).is_some_and(|row| self.is_candidate(input, row))
                && self.more_voters(input).is_none()
                && input.progress.iter().filter(|row| row.is_voter).all(has_responded)
    }
}

/// Whether a node is retired or drained. In a pair, the vote follows the leadership instead.
fn passes_vote_on(input: &ControllerInput<'_>, node: NodeId) -> bool {
    input.state.is_retired(node) || (input.state.drain(node).is_some() && !input.state.is_pair())
}

/// Whether a node should not lead Raft, because it is barred or drained.
pub(super) fn gives_up_vote(input: &ControllerInput<'_>, node: NodeId) -> bool {
    input.state.barred.contains(&node) || input.state.drain(node).is_some()
}

/// Whether two members differ in their kind or their zone.
fn is_placed_differently(input: &ControllerInput<'_>, one: NodeId, other: NodeId) -> bool {
    let placement = |node| input.state.members.get(&node).map(|it| (it.kind, &it.location));
    placement(one) != placement(other)
}

pub(super) fn is_witness(input: &ControllerInput<'_>, node: NodeId) -> bool {
    input.state.members.get(&node).is_some_and(|member| member.kind == MemberKind::Witness)
}

pub(super) fn with(mut config: Config, node: NodeId) -> Config {
    config.learners.remove(&node);
    config.voters.insert(node);
    config
}

pub(super) fn without(config: &Config, node: NodeId) -> Config {
    let mut config = config.clone();
    config.voters.remove(&node);
    config.learners.insert(node);
    config
}
