//! Lists the nodes that must not be running an older release when a directory is upgraded.

use std::path::PathBuf;

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_cluster::control::Control;
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_log::Disk;

use crate::storage::data_dir::{LeaderAddress, PortKind, SavedRole, load_generation, load_role};
use crate::storage::identity;
use crate::storage::manifest::{Manifest, given, read_members, set};

/// A peer runs a release that cannot be upgraded node by node.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot start on {dir}; nothing was changed: the node at {address} runs release {old}, and \
     only {previous} can run beside this one. To upgrade, stop all nodes and then start them with \
     this release, or go through {previous} one node at a time. Until then, start this node with \
     its former release",
    dir = dir.display(),
    old = supported.release().unwrap_or_default(),
    previous = FeatureLevel::PREVIOUS.release().unwrap_or_default(),
)]
pub struct OldPeer {
    /// This node's data directory.
    pub dir: PathBuf,
    /// The peer's address.
    pub address: String,
    /// The newest level that the peer supports.
    pub supported: FeatureLevel,
}

/// A node that a data directory names.
#[derive(PartialEq, Eq, Debug)]
pub struct StoredPeer {
    /// Its address, which may have passed to a stranger since.
    pub address: LeaderAddress,
    /// Its id, unless the operator has configured the address.
    pub node: Option<NodeId>,
}

/// The other nodes that a directory below the previous release's level names. Writes nothing.
///
/// An unreadable file adds none, because the start itself reports or repairs it. A REPLICAOF leader
/// stores no addresses. A peer that is missed here is still refused in every handshake.
pub fn stored_peers<D: Disk>(disk: &D, settings: &Settings) -> Vec<StoredPeer> {
    let manifest = Manifest::read(disk).ok().flatten();
    let is_recent =
        manifest.as_ref().is_some_and(|it| it.levels.required >= FeatureLevel::PREVIOUS);
    let has_run = load_generation(disk).is_ok_and(|generation| generation > 0);
    if is_recent || !has_run {
        return Vec::new();
    }
    let Ok(Some(own)) = identity::read(disk) else { return Vec::new() };

    let log = crate::control::storage::read(disk, own.node).unwrap_or_default();
    let mut nodes: Vec<_> = Control::recorded_members(&log)
        .into_iter()
        .map(|it| (it.node, it.addresses.peers))
        .collect();
    if let Ok(Some(members)) = read_members(disk) {
        nodes.extend(members.table.nodes().map(|(node, at)| (node, at.peer.clone())));
    }
    nodes.retain(|(node, at)| *node != own.node && at.port() != 0);
    let mut found: Vec<_> =
        nodes.iter().map(|(node, at)| (Some(*node), at.host(), at.port())).collect();
    if let Some(map) = static_list(&manifest.unwrap_or_default(), settings) {
        let listed = map.others().flat_map(|other| map.nodes(other));
        found.extend(listed.map(|(host, port)| (None, host.clone(), *port)));
    }
    found.sort();
    found.dedup();

    let mut peers = Vec::new();
    for (node, host, port) in found {
        let address = LeaderAddress { host, port, door: PortKind::Peers };
        peers.push(StoredPeer { address, node });
    }
    if let Ok(Some(SavedRole::Follower { leader, .. })) = load_role(disk) {
        peers.push(StoredPeer { address: leader, node: None });
    }
    peers
}

/// The static member list in the flags, or else in the manifest.
fn static_list(manifest: &Manifest, settings: &Settings) -> Option<RegionMap> {
    // In `settings`, a stored value would later count as a flag.
    let scratch = Settings::default();
    for name in ["regions", "region"] {
        let value = given(settings, name).unwrap_or_else(|| manifest.value(name).into());
        set(&scratch, name, &value).ok()?;
    }
    RegionMap::configured(&scratch.replication).ok()?
}
