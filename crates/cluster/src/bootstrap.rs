//! Chooses the one node that founds a cluster when all nodes start with the same seeds.
//!
//! Each new node asks its seeds for their [`Status`]. If every seed answers and none belongs to a
//! cluster, it proposes that set of nodes. The set's first-ranked node founds the cluster once
//! every node in the set proposes the same set, and the others join it in the usual way.
//!
//! Invariants:
//! * A silent seed blocks bootstrap, because it may be a member of an existing cluster.
//! * A process that has seen a member stops proposing, even if that member becomes unreachable.
//! * Every proposal includes the founders of this process's earlier proposals. Two overlapping
//!   sets therefore cannot both found a cluster, even if DNS answers differ or change.

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, SortedMap, SortedSet};

/// A new node's claim to found the cluster, strongest first. The lowest node id breaks ties.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Rank {
    /// It has keys from running standalone, which become the cluster's data.
    HasData = 0,
    /// It is an empty data node.
    Empty = 2,
    /// It cannot lead, so it never founds.
    Witness = 3,
    /// It would restore a backup first. It is declared last because messages hold the position.
    Restores = 1,
}

/// A node's answer to a bootstrap probe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Status {
    /// It belongs to a cluster, possibly a cluster of one.
    Member,
    /// It belongs to no cluster.
    New {
        /// Its claim to found one.
        rank: Rank,
        /// The nodes that it would form a cluster with; empty if it is not ready to.
        proposal: SortedSet<NodeId>,
    },
}

/// The reason why this node does not found a cluster now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Waiting {
    /// There is a cluster to join.
    #[error(
        "a --join node has answered but has not admitted this node; check that its cluster has a \
         majority and that it was not set up with REPLICAOF"
    )]
    ClusterExists,
    /// This seed has not answered.
    #[error(
        "waiting for {0}; check that it is running with the same peer-secret and peer TLS, and \
         check that this is its peer port (7379 by default), not its client port"
    )]
    Seed(String),
    /// This seed has passed the handshake, but has no member table.
    #[error(
        "{0} belongs to a single-leader cluster or has a static --regions list, and this node's \
         --mode needs a multi-leader or leaderless cluster formed with --join. To join that \
         cluster as it is, give this node the same --mode and --regions as {0}. To change the \
         mode, start this node without --join as a new cluster, and move the data there with \
         `trefoil migrate`"
    )]
    OtherMode(String),
    /// Only seeds take part in bootstrap.
    #[error("the --join nodes have not formed a cluster yet, and this node is not one of them")]
    NotASeed,
    /// The seeds lead to too few nodes.
    #[error("found {found} of the {expected} nodes that form a new cluster")]
    TooFew {
        /// Nodes that answered, including this one.
        found: usize,
        /// Nodes required.
        expected: usize,
    },
    /// One seed says nothing about the size of the cluster.
    #[error("to form a new cluster, list all its nodes in --join or set --bootstrap-expect")]
    UnknownSize,
    /// Joining would replace the data of all but one node.
    #[error("several --join nodes hold data; start the one whose data you want without --join")]
    SeveralHaveData,
    /// No node could lead.
    #[error(
        "all --join nodes are witnesses; a cluster needs a data node (with --restore-from, a new one)"
    )]
    OnlyWitnesses,
    /// This node is to found the cluster from a backup.
    #[error("waiting for node {0} to restore the backup in --restore-from")]
    Restoring(NodeId),
    /// A node that this one supported as founder has disappeared.
    #[error("node {0} may have founded a cluster; if it is gone for good, restart this node")]
    FounderLost(NodeId),
    /// This node has yet to answer, to agree or to found the cluster.
    #[error("waiting for node {0}; all nodes need the same --join and --bootstrap-expect")]
    Node(NodeId),
}

/// One new node's part in bootstrap.
#[derive(Debug)]
pub struct Bootstrap {
    own: NodeId,
    rank: Rank,
    expected: usize,
    /// The latest rank and proposal of each other new node.
    others: SortedMap<NodeId, (Rank, SortedSet<NodeId>)>,
    proposal: SortedSet<NodeId>,
    /// The founders of all proposals so far.
    supported: SortedSet<NodeId>,
    /// The nodes whose latest answer was [`Status::Member`].
    members: SortedSet<NodeId>,
}

impl Bootstrap {
    /// A cluster forms from at least `expected` nodes. Below 2, this node only ever joins.
    #[must_use]
    pub fn new(own: NodeId, rank: Rank, expected: usize) -> Bootstrap {
        Bootstrap {
            own,
            rank,
            expected,
            others: SortedMap::new(),
            proposal: SortedSet::new(),
            supported: SortedSet::new(),
            members: SortedSet::new(),
        }
    }

    /// This node's answer to a probe.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::New { rank: self.rank, proposal: self.proposal.clone() }
    }

    /// Records a seed's answer.
    pub fn on_status(&mut self, from: NodeId, status: Status) {
        match status {
            Status::Member => {
                self.members.insert(from);
            }
            Status::New { rank, proposal } => {
                // A founder that restarts before it has admitted anyone is new again.
                self.members.remove(&from);
                self.others.insert(from, (rank, proposal));
            }
        }
    }

    /// Updates the proposal. `seeds` holds the nodes at the seed addresses, or names a seed that is
    /// unreachable. After `Ok`, this node must found the cluster and answer [`Status::Member`].
    ///
    /// # Errors
    /// This node must not found a cluster now.
    pub fn decide(&mut self, seeds: Result<SortedSet<NodeId>, String>) -> Result<(), Waiting> {
        self.proposal.clear();
        if !self.members.is_empty() {
            return Err(Waiting::ClusterExists);
        }
        let nodes = seeds.map_err(Waiting::Seed)?;
        self.others.retain(|node, _| nodes.contains(node));
        let founder = self.choose_founder(&nodes)?;
        self.supported.insert(founder);
        self.proposal = nodes;
        assert!(self.supported.is_subset(&self.proposal), "a proposal includes earlier founders");
        if matches!(self.others.get(&founder), Some((Rank::Restores, _))) {
            return Err(Waiting::Restoring(founder));
        } else if founder != self.own {
            return Err(Waiting::Node(founder));
        }
        match self.others.iter().find(|(_, (_, proposal))| *proposal != self.proposal) {
            Some((&node, _)) => Err(Waiting::Node(node)),
            None => Ok(()),
        }
    }

    fn choose_founder(&self, nodes: &SortedSet<NodeId>) -> Result<NodeId, Waiting> {
        if !nodes.contains(&self.own) {
            return Err(Waiting::NotASeed);
        }
        if self.expected < 2 {
            return Err(Waiting::UnknownSize);
        }
        if nodes.len() < self.expected {
            return Err(Waiting::TooFew { found: nodes.len(), expected: self.expected });
        }
        if let Some(&lost) = self.supported.difference(nodes).next() {
            return Err(Waiting::FounderLost(lost));
        }
        let mut ranked = vec![(self.rank, self.own)];
        for &node in nodes.iter().filter(|&&node| node != self.own) {
            let (rank, _) = self.others.get(&node).ok_or(Waiting::Node(node))?;
            ranked.push((*rank, node));
        }
        ranked.sort_unstable();
        match (ranked[0], ranked[1]) {
            (_, (Rank::HasData, _)) => Err(Waiting::SeveralHaveData),
            ((Rank::Witness, _), _) => Err(Waiting::OnlyWitnesses),
            ((_, founder), _) => Ok(founder),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn id(at: usize) -> NodeId {
        NodeId(at as u128)
    }

    /// Each node's decision after two rounds in which all nodes reach each other.
    fn decisions(ranks: &[Rank], expected: usize) -> Vec<Result<(), Waiting>> {
        let all = 0..ranks.len();
        let mut nodes: Vec<_> =
            all.clone().map(|at| Bootstrap::new(id(at), ranks[at], expected)).collect();
        let mut round = || -> Vec<_> {
            let statuses: Vec<_> = nodes.iter().map(Bootstrap::status).collect();
            let decide = |at: usize| {
                for from in all.clone().filter(|&from| from != at) {
                    nodes[at].on_status(id(from), statuses[from].clone());
                }
                nodes[at].decide(Ok(all.clone().map(id).collect()))
            };
            all.clone().map(decide).collect()
        };
        round();
        round()
    }

    #[test]
    fn the_node_with_data_founds_the_cluster_and_a_witness_never_does() {
        use Rank::{Empty, HasData, Witness};
        let second = [Err(Waiting::Node(id(1))), Ok(())];
        assert_eq!(decisions(&[Empty, HasData], 2), second);
        assert_eq!(decisions(&[Witness, Empty], 2), second);
        assert_eq!(decisions(&[HasData, HasData], 2)[0], Err(Waiting::SeveralHaveData));
        assert_eq!(decisions(&[Witness, Witness], 2)[0], Err(Waiting::OnlyWitnesses));
        assert_eq!(decisions(&[Empty, Empty], 1)[0], Err(Waiting::UnknownSize));
        assert_eq!(decisions(&[Empty], 2)[0], Err(Waiting::TooFew { found: 1, expected: 2 }));
    }

    #[test]
    fn a_node_that_restores_founds_unless_another_has_data() {
        use Rank::{Empty, HasData, Restores};
        assert_eq!(decisions(&[Empty, Restores], 2), [Err(Waiting::Restoring(id(1))), Ok(())]);
        assert_eq!(decisions(&[Restores, HasData], 2), [Err(Waiting::Node(id(1))), Ok(())]);
        assert_eq!(postcard::to_vec(&Rank::Witness), Ok(vec![2]));
    }

    #[test]
    fn changing_views_and_late_answers_yield_exactly_one_founder() {
        const NODES: usize = 5;
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut nodes: Vec<_> =
                (0..NODES).map(|at| Bootstrap::new(id(at), Rank::Empty, 3)).collect();
            let mut answers: Vec<_> = nodes.iter().map(|node| vec![node.status()]).collect();
            let mut founders = SortedSet::new();
            let mut view = Vec::new();
            for step in 0..700 {
                let is_calm = step >= 600;
                if is_calm || rng.random_ratio(1, 20) {
                    view = (0..NODES).filter(|_| is_calm || rng.random_ratio(3, 5)).collect();
                }
                let at = rng.random_range(0..NODES);
                for &from in view.iter().filter(|&&from| from != at) {
                    let late = if is_calm { 1 } else { rng.random_range(1..4) };
                    let answer = &answers[from][answers[from].len().saturating_sub(late)];
                    nodes[at].on_status(id(from), answer.clone());
                }
                if nodes[at].decide(Ok(view.iter().copied().map(id).collect())).is_ok() {
                    founders.insert(at);
                }
                let is_member = founders.contains(&at);
                answers[at].push(if is_member { Status::Member } else { nodes[at].status() });
            }
            assert_eq!(founders.len(), 1, "seed {seed}");
        }
    }
}
