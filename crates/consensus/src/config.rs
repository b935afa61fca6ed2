//! Cluster membership and its quorums.

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, SortedSet};

/// A membership configuration. It is empty on a node that has not been added to a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Config {
    /// The voters; during joint consensus, the new ones.
    pub voters: SortedSet<NodeId>,
    /// Nodes that receive the log and are in neither set of voters.
    pub learners: SortedSet<NodeId>,
    /// The previous voters during joint consensus, otherwise empty.
    pub outgoing: SortedSet<NodeId>,
}

impl Config {
    /// A configuration that is not joint.
    #[must_use]
    pub fn new(voters: SortedSet<NodeId>, learners: SortedSet<NodeId>) -> Config {
        Config { voters, learners, outgoing: SortedSet::new() }
    }

    /// The configuration of a cluster whose only voter is `node`.
    #[must_use]
    pub fn of_one(node: NodeId) -> Config {
        Config::new(SortedSet::from([node]), SortedSet::new())
    }

    /// The sets of voters that have to agree.
    #[must_use]
    pub fn quorum(&self) -> Quorum {
        let list = |nodes: &SortedSet<NodeId>| nodes.iter().copied().collect();
        Quorum { voters: list(&self.voters), outgoing: list(&self.outgoing) }
    }

    /// Whether a node is a current or outgoing voter.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Every node once, voters first.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.union(&self.outgoing).chain(&self.learners).copied()
    }

    pub(crate) fn is_well_formed(&self) -> bool {
        !self.voters.is_empty() && !self.learners.iter().any(|&node| self.is_voter(node))
    }
}

/// The quorum rule of a configuration: a majority of the voters and, during joint consensus, a
/// majority of the outgoing voters too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quorum {
    voters: Vec<NodeId>,
    outgoing: Vec<NodeId>,
}

impl Quorum {
    /// Every voter once.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        let leaving = self.outgoing.iter().filter(|node| !self.voters.contains(node));
        self.voters.iter().chain(leaving).copied()
    }

    /// Whether `node` is a voter.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Whether the nodes that agree form a quorum.
    pub fn is_met(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let has_majority =
            |set: &[NodeId]| set.iter().filter(|&&node| agrees(node)).count() > set.len() / 2;
        has_majority(&self.voters) && (self.outgoing.is_empty() || has_majority(&self.outgoing))
    }

    /// The greatest value that a quorum has reached.
    pub fn reached(&self, value: impl Fn(NodeId) -> Option<u64>) -> Option<u64> {
        let is_reached = |&least: &u64| self.is_met(|node| value(node) >= Some(least));
        self.nodes().filter_map(&value).filter(is_reached).max()
    }
}
