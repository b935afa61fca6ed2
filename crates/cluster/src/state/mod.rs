//! What the cluster has agreed upon: members, keyspaces, shards with their epochs and leaders.
//!
//! A state machine under consensus: each node applies the same commands in the same order and comes to
//! the same state. No time, no addresses that were not agreed upon, no opinion about who is alive.
//!
//! Invariants ([`ControlState::validate`]):
//! * an epoch of a shard has one leader, and the number only rises (pitfall 10);
//! * a shard's electable set holds its leader, and members only;
//! * between a revocation and the next grant nobody leads;
//! * only members are known to have held anything.

mod address;
mod apply;
mod command;
mod directive;
mod member;
mod policy;
mod shard;
mod sharding;
mod slots;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, NodeId, ShardId};

use crate::raft::Index;

pub use address::{Addresses, InvalidAddress, PeerAddress};
pub use apply::Refusal;
pub use command::{Command, ResignReason, RevokeReason};
pub use directive::Directive;
pub use member::{Member, MemberKind, Place, next_generation};
pub use policy::{Failover, KeyspacePolicy, Origin};
pub use shard::{Granted, Reign, Shard};
pub use sharding::{
    FIRST_SHARD, Migration, Rebalance, SHARD_SIZE, SHARDS_MAX, ShardCommand, ShardRecord,
    ShardRefusal, Sharding,
};
pub use slots::{GROUP_SLOTS, GROUPS, SlotSet, slots_of};

/// The longest name of a keyspace, region or zone, bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// Members of one cluster.
pub const MEMBERS_MAX: usize = 1_024;
/// Voters of a cluster, unless a person says otherwise.
pub const VOTERS_WANTED: u8 = 3;
/// What a person may say.
pub const VOTERS_ALLOWED: [u8; 4] = [1, 3, 5, 7];
/// The keyspace that is always there.
pub const DEFAULT_KEYSPACE: &str = "default";

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ControlState {
    /// The history that all members share.
    pub cluster: ClusterId,
    /// Who belongs to it.
    pub members: BTreeMap<NodeId, Member>,
    /// How each keyspace is replicated.
    pub keyspaces: BTreeMap<String, KeyspacePolicy>,
    /// Who leads each shard, and who may.
    pub shards: BTreeMap<ShardId, Shard>,
    /// How many voters there are to be, if there are so many nodes.
    pub voters: u8,
    /// Members that a person does not want to vote.
    pub barred: BTreeSet<NodeId>,
    /// Up to where members are known to have had this log on their disks: whoever comes with less is an old
    /// copy of itself.
    pub held: BTreeMap<NodeId, Index>,
    /// Snapshots store this separately, so that the other fields keep the encoding of version 1.
    #[serde(skip)]
    pub incarnation: Incarnation,
    /// The slot map. Snapshots store it separately too.
    #[serde(skip)]
    pub sharding: Sharding,
}

/// Identifies the last disaster recovery in a cluster's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Incarnation {
    /// The number of recoveries so far.
    pub count: u64,
    /// The Unix time of the last one, which tells independent recoveries apart.
    pub at_ms: u64,
}

impl ControlState {
    /// The state before the first command.
    #[must_use]
    pub fn new(cluster: ClusterId) -> ControlState {
        ControlState {
            cluster,
            members: BTreeMap::new(),
            keyspaces: BTreeMap::new(),
            shards: BTreeMap::new(),
            voters: VOTERS_WANTED,
            barred: BTreeSet::new(),
            held: BTreeMap::new(),
            incarnation: Incarnation::default(),
            sharding: Sharding::default(),
        }
    }

    /// Whether epochs are granted by consensus only: the cluster has several members, was recovered,
    /// or has a node outside its first shard.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.members.len() > 1 || self.incarnation.count > 0 || !self.sharding.assigned.is_empty()
    }

    /// Panics where an invariant of the module does not hold.
    pub fn validate(&self) {
        for shard in self.shards.values() {
            let known = |node: &NodeId| self.members.contains_key(node);
            assert!(shard.electable.iter().all(known), "the electable are members");
            assert!(shard.electable.contains(&shard.leader), "a leader is electable");
        }
        for (node, member) in &self.members {
            assert_eq!(*node, member.node, "a member stands under its own name");
        }
        let is_member = |node: &NodeId| self.members.contains_key(node);
        assert!(self.held.keys().all(is_member), "who is no member held nothing");
        self.validate_sharding();
    }
}
