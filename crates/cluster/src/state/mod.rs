//! The replicated state machine: members, keyspace policies, and each shard's epoch and leader.
//!
//! Every node applies the same committed commands in the same order. Applying a command reads no
//! clock and no local opinion about liveness, so all nodes reach the same state.
//!
//! Invariants ([`ControlState::validate`] checks those that are visible in one state):
//! * Each epoch of a shard has one leader, and epochs only increase.
//! * A shard's electable set contains its leader, and only members.
//! * A shard has no leader between a revocation and the next grant.
//! * Synced indexes are recorded only for members.

mod address;
mod apply;
mod command;
mod directive;
mod member;
mod names;
mod placement;
mod policy;
mod removal;
mod replacement;
mod shard;
mod sharding;
mod slots;
mod timers;

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId, SortedMap, SortedSet};

use crate::raft::Index;

pub use address::{Addresses, InvalidAddress, PeerAddress};
pub use apply::Refusal;
pub use command::{Command, ResignReason, RevokeReason};
pub use directive::Directive;
pub use member::{Location, Member, MemberKind, Region, next_generation};
pub use names::{Names, NodeName};
pub use placement::{Drain, LeaderPlacement, PRIORITY, Preference};
pub use policy::{Failover, KeyspacePolicy, PolicyOrigin};
pub use replacement::LostShards;
pub use shard::{EpochGrant, Granted, Shard};
pub use sharding::{
    FIRST_SHARD, Migration, Rebalance, SHARD_SIZE, SHARDS_MAX, ShardCommand, ShardRecord,
    ShardRefusal, Sharding,
};
pub use slots::{GROUP_SLOTS, GROUPS, SlotSet, slots_of};
pub use timers::{Delays, FAILOVER_TIMEOUT_MS, FAILOVER_TIMEOUTS_MS, Timers};

/// The longest region name, zone name or client host, in bytes. It admits any DNS name.
pub const NAME_BYTES_MAX: usize = 256;
/// The most members in one cluster.
pub const MEMBERS_MAX: usize = 1_024;
/// The default target number of voters.
pub const VOTERS_WANTED: u8 = 3;
/// The targets that an operator can choose.
pub const VOTERS_ALLOWED: [u8; 4] = [1, 3, 5, 7];
/// The keyspace that every cluster has.
pub const DEFAULT_KEYSPACE: &str = "default";

/// The result of applying all committed commands.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ControlState {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// All members, reachable or not.
    pub members: SortedMap<NodeId, Member>,
    /// The replication policy of each keyspace.
    pub keyspaces: SortedMap<String, KeyspacePolicy>,
    /// The epoch, leader and electable set of each shard.
    pub shards: SortedMap<ShardId, Shard>,
    /// The target number of voters, which a small cluster may not reach.
    pub voters: u8,
    /// Members that must not vote, because an operator said so or their shard was removed.
    pub barred: SortedSet<NodeId>,
    /// The control log index that each member is known to have synced. A member that reports less
    /// was restored from an old copy of its disk.
    pub synced: SortedMap<NodeId, Index>,
    /// Snapshots store this separately, so that the other fields keep the encoding of version 1.
    #[serde(skip)]
    pub incarnation: Incarnation,
    /// The slot map. Snapshots store it separately too.
    #[serde(skip)]
    pub sharding: Sharding,
    /// The timer policy. Snapshots store it separately too.
    #[serde(skip)]
    pub timers: Timers,
    /// For each shard, the first epoch from which on every leader provably had all acknowledged
    /// writes when it was elected. Snapshots store it separately too.
    #[serde(skip)]
    pub lossless_from: SortedMap<ShardId, Epoch>,
    /// Where leaders may be. Snapshots store it separately too.
    #[serde(skip)]
    pub placement: LeaderPlacement,
    /// The shards that were given up. Snapshots store them separately too.
    #[serde(skip)]
    pub lost_shards: LostShards,
    /// Whether a member has been removed. A last member then still needs its
    /// epochs granted, and ignores its `join` addresses. Snapshots store this separately too.
    #[serde(skip)]
    pub stays_managed: bool,
    /// The members' names. Snapshots store them separately too.
    #[serde(skip)]
    pub names: Names,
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
            members: SortedMap::new(),
            keyspaces: SortedMap::new(),
            shards: SortedMap::new(),
            voters: VOTERS_WANTED,
            barred: SortedSet::new(),
            synced: SortedMap::new(),
            incarnation: Incarnation::default(),
            sharding: Sharding::default(),
            timers: Timers::default(),
            lossless_from: SortedMap::new(),
            placement: LeaderPlacement::default(),
            lost_shards: LostShards::default(),
            stays_managed: false,
            names: Names::default(),
        }
    }

    /// Whether epochs are granted by consensus only: the cluster has or had several members, was
    /// recovered, or has a node outside its first shard.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.members.len() > 1
            || self.stays_managed
            || self.incarnation.count > 0
            || !self.sharding.assigned.is_empty()
    }

    /// Whether the shard's leader provably has every write that was acknowledged in `epoch` or
    /// later.
    #[must_use]
    pub fn has_all_writes_since(&self, shard: ShardId, epoch: Epoch) -> bool {
        self.lossless_from.get(&shard).is_some_and(|first| *first <= epoch.next())
    }

    /// Panics if an invariant does not hold.
    pub fn validate(&self) {
        for shard in self.shards.values() {
            let known = |node: &NodeId| self.members.contains_key(node);
            assert!(shard.electable.iter().all(known), "electable nodes are members");
            let is_replica = |node: &NodeId| self.is_read_replica(*node);
            assert!(!shard.electable.iter().any(is_replica), "a read replica is not electable");
            assert!(shard.electable.contains(&shard.leader), "a leader is electable");
        }
        for (node, member) in &self.members {
            assert_eq!(*node, member.node, "a member is stored under its own id");
        }
        let is_member = |node: &NodeId| self.members.contains_key(node);
        assert!(self.synced.keys().all(is_member), "only members have a synced index");
        let mut named = self.names.of.keys().chain(&self.names.superseded);
        assert!(named.all(is_member), "only members have a name");
        self.validate_sharding();
    }
}
