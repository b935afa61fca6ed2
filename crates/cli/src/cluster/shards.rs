//! The shards of a local cluster: chosen with `--shards` when it is new, and read from disk later.

use std::path::Path;

use anyhow::{Result, bail};
use trefoil_clock::SortedSet;
use trefoil_cluster::control::Recovery;
use trefoil_cluster::state::{ControlState, SHARD_SIZE};
use trefoil_log::FsDisk;
use trefoil_replica::control::storage;
use trefoil_replica::storage::identity;

use super::layout::node_dir;
use super::{ClusterOptions, NODES_MAX};

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) enum Shards {
    #[default]
    Unsharded,
    /// This run founds the cluster. Consecutive nodes share a shard.
    New { count: u16, size: u16 },
    /// The nodes know their shards, and the cluster places any additional ones.
    Stored { removed: SortedSet<u16> },
}

/// The default of `--nodes` for a new cluster without regions.
pub(super) fn default_nodes(options: &ClusterOptions) -> u16 {
    options.shards.unwrap_or(1) * u16::from(SHARD_SIZE)
}

impl Shards {
    pub(super) fn new(options: &ClusterOptions, nodes: u16) -> Result<Shards> {
        let dir = options.data_dir.display();
        if options.leaderless || !options.regions.is_empty() {
            if options.shards.is_some() {
                bail!("--shards needs single-leader mode, but the cluster in {dir} uses another");
            }
            return Ok(Shards::Unsharded);
        }
        let states =
            (0..nodes).filter_map(|node| control_state(&node_dir(&options.data_dir, node)));
        let Some(state) = states.max_by_key(|state| state.sharding.version) else {
            return Shards::founded(options.shards.unwrap_or(1), nodes);
        };
        let stored = state.sharding.shards.len().max(1);
        if let Some(count) = options.shards.filter(|count| usize::from(*count) != stored) {
            bail!(
                "--shards is {count}, but the number of shards in {dir} is {stored}\nStart the \
                 cluster without --shards and use `trefoil cluster add-shard` or `remove-shard`, \
                 or choose another --data-dir."
            );
        }
        if !state.sharding.is_enabled() {
            return Ok(Shards::Unsharded);
        }
        // A node that was stopped before it could join has an identity too, but no cluster yet.
        let is_removed = |node: &u16| {
            identity::of_dir(&node_dir(&options.data_dir, *node)).is_some_and(|it| {
                it.cluster == state.cluster
                    && (!state.members.contains_key(&it.node) || state.is_retired(it.node))
            })
        };
        Ok(Shards::Stored { removed: (0..nodes).filter(is_removed).collect() })
    }

    fn founded(count: u16, nodes: u16) -> Result<Shards> {
        if count == 1 {
            return Ok(Shards::Unsharded);
        } else if nodes > NODES_MAX {
            bail!("{count} shards need {nodes} nodes, but the limit is {NODES_MAX}; pass --nodes");
        } else if !nodes.is_multiple_of(count) {
            let example = nodes.next_multiple_of(count);
            bail!("--nodes {nodes} is not a multiple of --shards {count}; try --nodes {example}");
        }
        Ok(Shards::New { count, size: nodes / count })
    }

    /// The parameters that put a node into its shard.
    pub(super) fn parameters(&self, node: u16) -> Vec<String> {
        match *self {
            Shards::New { count, size } if node == 0 => {
                vec!["--shards".into(), count.to_string(), "--shard-size".into(), size.to_string()]
            }
            Shards::New { size, .. } => vec!["--shard".into(), (node / size).to_string()],
            Shards::Unsharded | Shards::Stored { .. } => Vec::new(),
        }
    }

    /// Whether a node has left the cluster for good.
    pub(super) fn is_removed(&self, node: u16) -> bool {
        matches!(self, Shards::Stored { removed } if removed.contains(&node))
    }
}

/// The cluster state in a member's directory. Planning a recovery only reads.
fn control_state(node_dir: &Path) -> Option<ControlState> {
    let identity = identity::of_dir(node_dir)?;
    let log = storage::read(&FsDisk::open_unlocked(node_dir).ok()?, identity.node).ok()?;
    Some(Recovery::plan(identity, &log, 0).ok()?.before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_nodes_share_a_shard() {
        let shards = Shards::founded(3, 6).expect("a multiple");
        let words = [0, 1, 2, 5].map(|node| shards.parameters(node).join(" "));
        assert_eq!(words, ["--shards 3 --shard-size 2", "--shard 0", "--shard 1", "--shard 2"]);
        assert_eq!(Shards::founded(1, 5).expect("one shard"), Shards::Unsharded);
        assert!(Shards::founded(3, 4).is_err() && Shards::founded(3, 2).is_err());
    }
}
