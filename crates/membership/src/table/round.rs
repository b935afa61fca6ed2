//! Carries a membership change through rounds of three phases. Each phase is a barrier.

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, SortedSet};

use super::{ReplicaId, State, Table};

/// The condition that a round is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// Every node has the table on disk and in force. From then on no node drops CRDT metadata that
    /// a new member needs, or accepts a link from a removed one.
    Install,
    /// Every member stores exactly the data that the table assigns to it.
    Transfer,
    /// All writes from before this phase are on all of their replicas, so the next round may rely
    /// on any quorum of them.
    Sync,
}

/// The round in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The current phase.
    pub phase: Phase,
    /// Identifies the phase, so that a delayed report does not count for a later one.
    pub step: u64,
    /// The nodes that have not completed the phase; never empty.
    pub waiting: SortedSet<NodeId>,
}

impl Table {
    /// Describes the change in progress for operators.
    #[must_use]
    pub fn progress(&self) -> Option<String> {
        let round = self.round.as_ref()?;
        let goal = match self.live().find(|(_, member)| member.state != State::Active) {
            Some((_, member)) => format!("{} is {}", member.name, member.state.name()),
            None => "rebalancing".to_owned(),
        };
        let task = match round.phase {
            Phase::Install => "store the member table",
            Phase::Transfer => "transfer data",
            Phase::Sync => "replicate earlier writes",
        };
        let names: Vec<&str> = (self.members.iter())
            .filter(|member| member.nodes.keys().any(|node| round.waiting.contains(node)))
            .map(|member| member.name.as_str())
            .collect();
        Some(format!("{goal}: waiting for {} to {task}", names.join(", ")))
    }

    /// Starts the first round towards a new goal. No round may be in progress.
    pub(super) fn start_change(&mut self) {
        assert!(self.round.is_none(), "one membership change runs at a time");
        self.vacancy = None;
        self.move_shards();
        self.start_round();
    }

    pub(super) fn start_round(&mut self) {
        self.start_phase(Phase::Install);
    }

    fn start_phase(&mut self, phase: Phase) {
        let running = self.members.iter().filter(|member| member.state != State::Reserved);
        let waiting: SortedSet<_> = running.flat_map(|it| it.nodes.keys().copied()).collect();
        assert!(!waiting.is_empty(), "a phase waits for at least one node");
        self.round = Some(Round { phase, step: self.version.revision, waiting });
    }

    pub(super) fn on_done(&mut self, node: NodeId, step: u64) {
        let Some(round) = self.round.as_mut().filter(|round| round.step == step) else { return };
        round.waiting.remove(&node);
        // After the first phase, a region's leader reports for the whole region.
        let region = self.members.iter().find(|member| member.nodes.contains_key(&node));
        if let Some(region) = region.filter(|_| round.phase != Phase::Install) {
            round.waiting.retain(|other| !region.nodes.contains_key(other));
        }
        if !round.waiting.is_empty() {
            return;
        }
        match round.phase {
            Phase::Install => {
                self.promote(State::Reserved, State::Joining);
                self.start_phase(Phase::Transfer);
            }
            Phase::Transfer => self.start_phase(Phase::Sync),
            Phase::Sync => self.finish_round(),
        }
    }

    fn promote(&mut self, from: State, to: State) {
        self.members.iter_mut().filter(|it| it.state == from).for_each(|it| it.state = to);
    }

    fn finish_round(&mut self) {
        self.round = None;
        self.promote(State::Joining, State::Active);
        if let Some(placement) = &mut self.placement {
            placement.previous.clone_from(&placement.replicas);
        }
        let is_drained = |id| self.placement.as_ref().is_none_or(|it| it.load(id) == 0);
        let drained = self.live().find(|(id, it)| it.state == State::Leaving && is_drained(*id));
        if let Some((id, _)) = drained {
            self.mark_removed(id);
            self.start_round();
        } else if self.vacancy.is_none() && self.move_shards() {
            self.start_round();
        }
    }

    /// Takes the placement one step towards its goal. Returns whether it changed.
    fn move_shards(&mut self) -> bool {
        self.placement.as_mut().is_some_and(|placement| placement.step(&self.members))
    }

    pub(super) fn mark_removed(&mut self, id: ReplicaId) {
        let member = &mut self.members[usize::from(id)];
        member.state = State::Removed;
        self.removed_nodes.extend(std::mem::take(&mut member.nodes).into_keys());
        if let Some(placement) = &mut self.placement {
            placement.forget(id, &self.members);
        }
    }
}
