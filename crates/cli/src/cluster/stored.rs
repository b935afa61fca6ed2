//! The cluster that `trefoil cluster` finds in its directory from an earlier run.

use std::path::Path;

use anyhow::{Context as _, Result};
use trefoil_log::FsDisk;
use trefoil_replica::control::clock::now_ms as wall_ms;
use trefoil_replica::repair::rejoin::{PeerRecord, Succession};
use trefoil_replica::storage::identity;
use trefoil_replica::storage::manifest::Manifest;
use trefoil_replica::storage::preflight::check_flags;

use super::ClusterOptions;
use super::layout::{Layout, node_dir};

/// Whether a node has run in this directory.
pub(super) fn exists(node_dir: &Path) -> bool {
    identity::of_dir(node_dir).is_some() || can_rejoin(node_dir)
}

/// Whether the node is a member that can rejoin after damage, or is doing so.
pub(super) fn can_rejoin(node_dir: &Path) -> bool {
    FsDisk::open_unlocked(node_dir).is_ok_and(|disk| {
        PeerRecord::read(&disk).is_some() || matches!(Succession::read(&disk), Ok(Some(_)))
    })
}

/// A node's manifest, if it has a valid one.
pub(super) fn manifest(node_dir: &Path) -> Option<Manifest> {
    Manifest::read(&FsDisk::open_unlocked(node_dir).ok()?).ok()?
}

/// Restores the damaged small files of all nodes.
pub(super) fn restore(options: &ClusterOptions) -> Result<()> {
    (0..super::NODES_MAX).map(|node| node_dir(&options.data_dir, node)).try_for_each(|dir| {
        // Such a node reports the error itself, and may repair it.
        crate::small_files::restore(&dir)
            .or_else(|error| can_rejoin(&dir).then_some(()).ok_or(error))
    })
}

/// Fills in the omitted options with what is stored.
pub(super) fn complete(options: &mut ClusterOptions) {
    let dirs: Vec<_> =
        (0..super::NODES_MAX).map(|node| node_dir(&options.data_dir, node)).collect();
    let Some(last) = dirs.iter().rposition(|dir| exists(dir)) else { return };
    options.nodes.get_or_insert((last + 1).max(options.regions.len()) as u16);
    let names_mode = options.leaderless || !options.regions.is_empty();
    let Some(manifest) = dirs.iter().find_map(|dir| manifest(dir)).filter(|_| !names_mode) else {
        return;
    };
    let names: Vec<String> = if manifest.is_live() {
        let manifests = dirs.iter().filter_map(|dir| self::manifest(dir));
        manifests.map(|manifest| manifest.value("region").to_owned()).collect()
    } else {
        let members = manifest.value("regions").split(',');
        members.filter_map(|member| Some(member.split_once('=')?.0.to_owned())).collect()
    };
    // The mode of a static list follows its quorums, which may have been altered.
    options.leaderless = if manifest.is_live() {
        manifest.mode() == "leaderless"
    } else {
        names.first().is_some_and(|name| name == "n0")
    };
    for name in names.into_iter().filter(|_| !options.leaderless) {
        if !options.regions.contains(&name) {
            options.regions.push(name);
        }
    }
}

/// Checks every existing node's flags against its directory, so that no node starts if one cannot.
pub(super) fn check(layout: &Layout) -> Result<()> {
    for node in layout.members().filter(|&node| exists(&layout.node_dir(node))) {
        let settings = layout.settings(node)?;
        let disk = FsDisk::open_unlocked(&layout.node_dir(node))?;
        match check_flags(&disk, disk.dir(), &settings, wall_ms()) {
            Err(error) if error.is_damage() && can_rejoin(disk.dir()) => {}
            checked => _ = checked.context("no node was started")?,
        }
    }
    Ok(())
}
