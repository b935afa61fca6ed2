//! Chooses the node that should be a partition's primary, and routes conditional commands to it.
//!
//! Nodes may disagree about that for a while. Then they delay commands or depose each other.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{RegionId, ShardId, Shards};

use super::{LastMessage, Primaries, PrimaryAction, PrimaryRoute, PrimaryView, Term};

/// A node that has missed two heartbeats is no candidate, even if its link is still open.
pub(super) const SILENT_MS: u64 = 2_500;
/// The same for a claimant that sends frequent heartbeats.
pub(super) const CLAIMANT_SILENT_MS: u64 = 1_100;

impl Primaries {
    /// Whether `node` has to send frequent heartbeats.
    pub(in crate::leaderless) fn is_watched_closely(&self, node: RegionId) -> bool {
        self.decisions.claimants.contains(&node)
    }

    /// Whether all partitions have one candidate, so that a record may span them.
    ///
    /// That outlasts full replication. Suppose that A writes a record on the partitions p and q, a
    /// fourth node joins, and A fails. If B, which has the record, took over p, and C, which lacks
    /// it, took over q, half of it would be void. So a node that still stores everything takes over
    /// everything. Before it can drop a partition, every member must have acknowledged the move,
    /// which A does only after it has sent its records.
    pub(super) fn share_a_primary(&self, view: PrimaryView<'_>) -> bool {
        let all = view.members.data_partitions();
        view.members.is_fully_replicated()
            || (view.marks.served().includes(all)
                && self.decisions.claimants.len() == 1
                && self.decisions.claims.keys().copied().collect::<Shards>().includes(all)
                && !is_planted(Defect::SharedTermSplit))
    }

    /// Routes a conditional command, and starts elections if this node is the candidate. Several
    /// `partitions` must have the same candidate, as they do if the data is fully replicated.
    pub fn on_command(
        &mut self,
        view: PrimaryView<'_>,
        partitions: Shards,
        out: &mut Vec<PrimaryAction>,
    ) -> PrimaryRoute {
        let own = view.members.own();
        let Some(first) =
            partitions.iter().next().and_then(|partition| self.candidate(view, partition))
        else {
            return PrimaryRoute::Unreachable;
        };
        let unsure = partitions.without(self.partitions_that_follow(view, first));
        let mut others = partitions.iter().skip(1).filter(|partition| unsure.has(*partition));
        if !unsure.is_empty()
            && others.any(|partition| self.candidate(view, partition) != Some(first))
        {
            return PrimaryRoute::Electing;
        }
        if first != own {
            return PrimaryRoute::Remote(first);
        }
        let term = Term { shards: partitions, number: self.terms_begun };
        if self.is_current(term) {
            return PrimaryRoute::Local(term);
        }
        self.start_elections(view, partitions, out);
        PrimaryRoute::Electing
    }

    /// Partitions whose candidate is certain to be `node`, given that it is the candidate of any
    /// partition.
    fn partitions_that_follow(&self, view: PrimaryView<'_>, node: RegionId) -> Shards {
        let PrimaryView { members, marks, .. } = view;
        let (served, is_stalled) = match node == members.own() {
            true => (marks.served(), self.is_stalled),
            false => (marks.served_by(node), marks.is_stalled(node)),
        };
        match self.decisions.last_claimant == Some(node)
            && !is_stalled
            && members.is_fully_replicated()
        {
            true => served.among(members.shards_of(node)),
            false => Shards::NONE,
        }
    }

    pub(super) fn candidate(&self, view: PrimaryView<'_>, partition: ShardId) -> Option<RegionId> {
        self.preferred_node(view, partition.into())
    }

    /// Among the nodes that serve all `partitions`: the claimant of the first one while it is
    /// usable, or else the first usable node in order of preference. A stalled node is the last
    /// resort.
    #[must_use]
    pub fn preferred_node(&self, view: PrimaryView<'_>, partitions: Shards) -> Option<RegionId> {
        let partition = partitions.iter().next()?;
        if self.voted.is_some() {
            return self.voted.filter(|_| self.suspended_after.is_none());
        }
        let PrimaryView { members, marks, steady_ms, .. } = view;
        let served_by =
            |node| if node == members.own() { marks.served() } else { marks.served_by(node) };
        let serves = |node| served_by(node).has(partition);
        let is_alive = |node| {
            let limit_ms =
                if self.is_watched_closely(node) { CLAIMANT_SILENT_MS } else { SILENT_MS };
            let is_recent = |last: &LastMessage| steady_ms.saturating_sub(last.at_ms) < limit_ms;
            marks.peer(node).is_some_and(|it| it.is_up())
                && self.peers.get(&node).is_some_and(is_recent)
        };
        let is_leaving = |node| {
            !members.shards_of(node).has(partition) && members.replicas_of(partition).all(serves)
        };
        let is_usable = |&node: &RegionId| {
            served_by(node).includes(partitions)
                && !is_leaving(node)
                && (node == members.own() || is_alive(node))
        };
        let is_shared = self.share_a_primary(view);
        let first = |is_fit: &dyn Fn(&RegionId) -> bool| {
            if is_shared {
                // The partitions can agree only on a node that has finished copying them all.
                let needed = members.data_partitions();
                let fit =
                    || self.decisions.last_claimant.into_iter().chain(members.all()).filter(is_fit);
                return fit().find(|it| served_by(*it).includes(needed)).or_else(|| fit().next());
            }
            let claimant = self.claim(partition).map(|claim| claim.node);
            claimant
                .filter(is_fit)
                .or_else(|| members.serving_order(partition).chain(members.all()).find(is_fit))
        };
        let is_stalled =
            |node| if node == members.own() { self.is_stalled } else { marks.is_stalled(node) };
        first(&|node| is_usable(node) && !is_stalled(*node)).or_else(|| first(&is_usable))
    }
}
