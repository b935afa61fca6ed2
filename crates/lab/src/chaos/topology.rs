//! The kinds of cluster that a run can test.

use std::fmt;

use clap::ValueEnum;

/// The number of nodes in a shard or a region.
const GROUP_SIZE: usize = 3;

/// A cluster's replication mode and layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Topology {
    /// One leader and its followers
    SingleLeader,
    /// Two shards of three nodes
    Sharded,
    /// Four nodes, three replicas of each key, and majority quorums
    Leaderless,
    /// Two regions of three nodes
    MultiLeader,
}

impl Topology {
    /// The number of nodes, unless the user chooses it.
    pub(super) fn nodes(self) -> Option<usize> {
        match self {
            Topology::SingleLeader => None,
            Topology::Sharded | Topology::MultiLeader => Some(2 * GROUP_SIZE),
            Topology::Leaderless => Some(4),
        }
    }

    /// Returns a node's group. The nodes of one group share a log and its epochs.
    pub(super) fn group_of(self, node: usize) -> usize {
        match self {
            Topology::SingleLeader => 0,
            Topology::Sharded | Topology::MultiLeader => node / GROUP_SIZE,
            Topology::Leaderless => node,
        }
    }

    /// The flags that put a node into its shard or region.
    pub(super) fn flags(self, node: usize) -> String {
        let group = self.group_of(node);
        match self {
            Topology::SingleLeader => String::new(),
            Topology::Sharded if node == 0 => "--shards 2 --shard-routing forward".into(),
            Topology::Sharded => format!("--shard {group} --shard-routing forward"),
            Topology::Leaderless => format!("--mode leaderless --region n{node} --n 3"),
            Topology::MultiLeader => format!("--mode multi-leader --region r{group}"),
        }
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}
