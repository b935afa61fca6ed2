//! How the regions or leaderless nodes of a local cluster know each other.
//!
//! A new cluster has live membership. A directory from release 0.1.0 or 0.2.0 has a static list,
//! and keeps it.

use std::path::Path;

use anyhow::{Result, bail};
use trefoil_clock::SortedSet;
use trefoil_log::FsDisk;
use trefoil_membership::table::Table;
use trefoil_replica::storage::data_dir::load_generation;
use trefoil_replica::storage::identity;
use trefoil_replica::storage::manifest::read_members;

use super::layout::node_dir;
use super::{NODES_MAX, stored};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Membership {
    /// There is one region.
    SingleLeader,
    /// Every node gets the member list in `--regions`.
    Static,
    /// The nodes keep a member table.
    Live {
        /// The nodes that have a table and are members. Empty until the cluster has formed.
        admitted: SortedSet<u16>,
        /// The nodes that have left the cluster for good.
        removed: SortedSet<u16>,
    },
}

impl Membership {
    /// Inspects the directory of a cluster whose first `nodes` nodes form `regions`.
    pub(super) fn of(data_dir: &Path, nodes: u16, regions: &[String]) -> Result<Membership> {
        if regions.is_empty() {
            return Ok(Membership::SingleLeader);
        }
        let dir = |node| node_dir(data_dir, node);
        if (0..nodes).any(|node| table(&dir(node)).is_none() && has_run(&dir(node))) {
            return Ok(Membership::Static);
        }
        let (mut admitted, mut removed) = (SortedSet::new(), SortedSet::new());
        let tables: Vec<_> =
            (0..NODES_MAX).filter_map(|node| Some((node, table(&dir(node))?))).collect();
        for (node, _) in &tables {
            let Some(id) = identity::of_dir(&dir(*node)).map(|it| it.node) else { continue };
            let newest = tables.iter().map(|(_, table)| table).max_by_key(|table| table.version);
            match newest.and_then(|table| table.member_of(id)) {
                None => _ = removed.insert(*node),
                Some(_) if *node < nodes => _ = admitted.insert(*node),
                Some((_, member)) if regions.contains(&member.name) => {}
                Some((_, member)) => bail!(
                    "no node was started: {} holds the member {}, which these flags leave out. \
                     Start without them, and run `trefoil cluster remove {1}` first",
                    dir(*node).display(),
                    member.name
                ),
            }
        }
        Ok(Membership::Live { admitted, removed })
    }

    pub(super) fn is_removed(&self, node: u16) -> bool {
        matches!(self, Membership::Live { removed, .. } if removed.contains(&node))
    }
}

fn table(node_dir: &Path) -> Option<Table> {
    Some(read_members(&FsDisk::open_unlocked(node_dir).ok()?).ok()??.table)
}

/// Whether a node has run without live membership. Release 0.1.0 wrote no manifest.
fn has_run(node_dir: &Path) -> bool {
    let has_started = |disk| load_generation(&disk).is_ok_and(|starts| starts > 0);
    match stored::manifest(node_dir) {
        Some(manifest) => !manifest.is_live(),
        None => FsDisk::open_unlocked(node_dir).is_ok_and(has_started),
    }
}
