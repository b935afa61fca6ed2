//! The file `node.peers`, from which a node can rejoin whichever other files are damaged.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, Epoch, NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_log::Disk;

use crate::repair::rejoin::state::SmallFiles;
use crate::replica::Replica;
use crate::storage::identity;

pub(super) const FILE: &str = "node.peers";
const VERSION: u8 = 1;

/// Where the other copies of a node's data are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Scope {
    /// In its single-leader cluster, shard or region.
    Group,
    /// On the leader that REPLICAOF has named.
    ManualFollower,
    /// On other members: it is a leaderless node, or the only node of its region.
    Member,
    /// The same with a static member list.
    StaticMember,
}

/// A node's place in its cluster. It may be outdated, so the peers check what it says.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerRecord {
    pub(super) node: NodeId,
    /// The cluster id that the node shares with all its peers.
    pub cluster: ClusterId,
    pub(super) scope: Scope,
    /// The leader of this epoch had all of the node's records from earlier epochs.
    pub(super) epoch: Epoch,
    pub(super) peers: SortedSet<PeerAddress>,
    /// The stored parameters that a replacement needs.
    pub(super) parameters: SortedMap<String, String>,
    /// The last automatic rejoin in this directory, in Unix milliseconds.
    pub(super) rejoined_ms: Option<u64>,
}

impl PeerRecord {
    /// The record of the directory's node. A lone node has none.
    pub fn read<D: Disk>(disk: &D) -> Option<PeerRecord> {
        let owner = identity::read(disk).ok().flatten();
        PeerRecord::load(disk).filter(|record| owner.is_none_or(|it| it.node == record.node))
    }

    pub(super) fn load(files: &dyn SmallFiles) -> Option<PeerRecord> {
        decode(&files.load(FILE).ok()??)
    }
}

/// The addresses of the nodes in this node's group and member table, other than `except`.
pub(super) fn peer_addresses(replica: &Replica, except: NodeId) -> SortedSet<PeerAddress> {
    let (view, live) = (replica.control_plane.view(), replica.control_plane.live.view());
    let group = view.iter().flat_map(|view| view.state.members.values());
    let listed = live.iter().flat_map(|live| live.table.nodes());
    let group = group.map(|member| (member.node, &member.addresses.peers));
    let all = group.chain(listed.map(|(node, at)| (node, &at.peer)));
    all.filter(|(node, at)| *node != except && at.port() != 0).map(|(_, at)| at.clone()).collect()
}

/// A version byte, the value, and a CRC-32C of both.
pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = postcard::to_vec(&(VERSION, value)).expect("it is plain data");
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (body, checksum) = bytes.split_last_chunk::<4>()?;
    let is_sound = crc_fast::crc32_iscsi(body).to_le_bytes() == *checksum;
    postcard::from_bytes(body.strip_prefix(&[VERSION]).filter(|_| is_sound)?).ok()
}
