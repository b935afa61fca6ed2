//! The inputs with which the control state machine starts.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{ClusterId, Lsn};
use trefoil_cluster::bootstrap::Rank;
use trefoil_cluster::control::{ControlOptions, ControlStart};
use trefoil_cluster::raft::Start;
use trefoil_cluster::sharding::BY_NAME;
use trefoil_cluster::state::{FIRST_SHARD, Member, PeerAddress};
use trefoil_config::settings::Settings;
use trefoil_replica::control::naming::own_name;
use trefoil_replica::control::network::Introduction;
use trefoil_replica::storage::data_dir::SHARD;
use trefoil_store::record::codec::TABLES;

use super::policy::founding_policy;
use crate::node::Node;

/// The result of start-up that [`super::ControlDriver::new`] needs.
pub struct ControlSetup {
    /// This node, with the generation and addresses of this start.
    pub own: Member,
    /// The `join` addresses. A new node asks there to be admitted, and a member looks there for
    /// members that have moved.
    pub seeds: Vec<PeerAddress>,
    /// The control plane's timers and limits. Only the simulator changes them.
    pub options: ControlOptions,
    /// The contents of the control log.
    pub(crate) raft: Start,
    /// The control log shows that a cluster has admitted this node.
    pub(crate) is_member: bool,
    /// Under live membership, the id of the cluster that spans all regions.
    pub(crate) member_table: Option<ClusterId>,
}

impl ControlSetup {
    /// How this process introduces itself to other nodes.
    #[must_use]
    pub fn introduction(&self) -> Introduction {
        Introduction::from(&self.own)
    }

    /// Whether the node has yet to be admitted to the cluster of its `join` addresses.
    pub(crate) fn is_joining(&self) -> bool {
        !self.is_member && !self.seeds.is_empty()
    }

    /// Whether the control plane assigns this node's role from the start.
    pub(crate) fn is_managed(&self) -> bool {
        self.is_member || !self.seeds.is_empty()
    }
}

/// The control plane's options that come from the settings.
pub(crate) fn options(settings: &Settings) -> ControlOptions {
    let sharding = &settings.sharding;
    ControlOptions {
        shards: sharding.shards.load(Relaxed) as u32,
        shard_size: sharding.shard_size.load(Relaxed) as u8,
        wanted_shard: sharding.shard().or(sharding.is_by_name().then_some(BY_NAME)),
        ..ControlOptions::default()
    }
}

/// Under `shard by-name`, the number of this node's group, if its name ends in a number.
pub(crate) fn name_group(settings: &Settings) -> Option<u32> {
    let name = own_name(settings).filter(|_| settings.sharding.is_by_name())?;
    Some(name.group(options(settings).shard_size)?.1)
}

/// The state with which this node would found a cluster.
pub(super) fn founding_state(node: &Node, own: Member) -> ControlStart {
    ControlStart {
        own,
        raft: None,
        cluster: node.replica.replication.identity().cluster,
        shard: SHARD,
        epoch: node.replica.replication.epoch(),
        policy: founding_policy(&node.replica.settings),
    }
}

/// Whether a node with these settings can be the first one of a cluster.
pub fn can_found(settings: &Settings) -> bool {
    // The founder belongs to the first shard.
    let wants_other_shard = settings.sharding.shard().is_some_and(|it| it != FIRST_SHARD)
        || settings.sharding.shards.load(Relaxed) > 1
            && name_group(settings).is_some_and(|group| group > 0);
    let settings = &settings.replication;
    !(settings.is_witness() || settings.is_read_replica() || wants_other_shard)
}

/// This node's claim to be the founder.
pub(super) fn rank(node: &Node) -> Rank {
    let has_keys = !(0..TABLES).all(|db| node.replica.keyspace.is_empty(db));
    let has_history = node.replica.keyspace.sequencer().last_lsn() > Lsn::ZERO;
    match node.replica.settings.backup.restores() {
        _ if !can_found(&node.replica.settings) => Rank::Witness,
        // A backup without keys can still have users and functions.
        true if has_history => Rank::HasData,
        // It would found an empty cluster in place of the restored one.
        true => Rank::Witness,
        false if has_keys => Rank::HasData,
        false => Rank::Empty,
    }
}
