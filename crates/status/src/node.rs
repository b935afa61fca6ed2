//! One node's role, replication links and log positions.

use std::sync::Arc;

use trefoil_clock::{ClusterId, Epoch, Lsn, NodeId, RegionId};
use trefoil_replica::merging::state::Merging;
use trefoil_replica::single_leader::replication::{
    FollowerRow, LeaderLink, LinkState, LinkStats, Replication, Role,
};
use trefoil_replica::topology::Topology;
use trefoil_replica::{ClientPorts, Replica};

use crate::merging::MergingStatus;

/// All roles, in the order of the metrics.
pub const ROLES: [Role; 5] =
    [Role::Leading, Role::Recovering, Role::Following, Role::Loading, Role::Deposed];

/// A node's part in replication at one moment, sampled locally or decoded from its report.
#[derive(Clone, PartialEq, Debug)]
pub struct NodeStatus {
    /// The node's id.
    pub node: NodeId,
    /// The id of its log's history.
    pub cluster: ClusterId,
    /// The epoch of its log.
    pub epoch: Epoch,
    /// Its role. A witness reports none, and decodes as a follower.
    pub role: Role,
    /// What kind of node it is. A report has only the mode, and whether the node is a witness.
    pub topology: Topology,
    /// See [`is_master`].
    pub is_master: bool,
    /// The link to its leader. A report has only the address, the state and the last error.
    pub leader: Option<LeaderLink>,
    /// Its followers, connected or not.
    pub followers: Arc<[FollowerRow]>,
    /// The state of its followers' acknowledgements.
    pub acks: AckStatus,
    /// Its figures as a region or a leaderless member. `None` in single-leader mode.
    pub merging: Option<MergingStatus>,
    /// The other regions or leaderless nodes. Only a master reports them.
    pub peers: Vec<Peer>,
}

/// Whether a leader has the followers that its `acks` policy requires.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AckStatus {
    /// Writes are refused, because too few followers are attached.
    pub is_blocked: bool,
    /// Writes are acknowledged without followers, because too few are attached.
    pub is_degraded: bool,
    /// The number of followers whose acknowledgements count.
    pub members: usize,
}

/// The links to and from another region or leaderless node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Whether it is streaming its log to this node.
    pub is_up: bool,
    /// Why it is not.
    pub last_error: Option<String>,
    /// Its records that were merged here.
    pub records: u64,
    /// The completed state transfers from it.
    pub states: u64,
    /// The timestamp of its newest merged record.
    pub last_ms: Option<u64>,
    /// The estimated delay of its writes.
    pub lag_ms: Option<u64>,
    /// How far its clock is ahead of the local one.
    pub clock_ahead_ms: Option<u64>,
    /// Local records not yet sent to it. `None` unless it is subscribed.
    pub unsent: Option<u64>,
    /// The measurements of the link to it.
    pub stats: LinkStats,
    /// Its replica id. Reports have neither this field nor the following ones.
    pub id: Option<RegionId>,
    /// The last local record sent to it.
    pub sent: Option<Lsn>,
    /// The last local record that it has stored durably.
    pub acked: Option<Lsn>,
    /// The age of the first record after `acked`.
    pub unacked_ms: Option<u64>,
}

impl NodeStatus {
    /// Samples a node. It can be called on any thread.
    #[must_use]
    pub fn of(replica: &Replica, now_ms: u64) -> NodeStatus {
        let replication = &replica.replication;
        let topology = replica.topology();
        let peers = replica.members().others().map(|id| Peer::of(&replica.merging, id, now_ms));
        NodeStatus {
            node: replication.identity().node,
            cluster: replication.cluster(),
            epoch: replication.epoch(),
            role: replication.role(),
            topology,
            is_master: is_master(replication),
            leader: replication.leader(),
            followers: replication.followers(),
            acks: AckStatus {
                is_blocked: replication.is_blocked(),
                is_degraded: replication.is_degraded(),
                members: replication.members().len(),
            },
            merging: topology.merges().then(|| MergingStatus::of(replica)),
            peers: peers.collect(),
        }
    }

    /// Samples a node, with the ports of its leader and followers that suit a client.
    #[must_use]
    pub fn for_client(replica: &Replica, ports: ClientPorts<'_>, now_ms: u64) -> NodeStatus {
        let status = NodeStatus::of(replica, now_ms);
        NodeStatus { leader: ports.leader(), followers: ports.followers(), ..status }
    }

    /// The role as operators see it.
    #[must_use]
    pub fn role_name(&self) -> &'static str {
        if self.topology.is_witness() { "witness" } else { self.role.name() }
    }

    /// The state of the link to the leader, which is down if there is no leader.
    #[must_use]
    pub fn link_state(&self) -> LinkState {
        self.leader.as_ref().map_or(LinkState::Down, |link| link.state)
    }

    /// The time since the leader's last message, if there was one.
    #[must_use]
    pub fn leader_silent_ms(&self, now_ms: u64) -> Option<u64> {
        let heard_ms = self.leader.as_ref()?.heard_ms;
        (heard_ms > 0).then(|| now_ms.saturating_sub(heard_ms))
    }
}

impl Peer {
    fn of(merging: &Merging, id: RegionId, now_ms: u64) -> Peer {
        let link = merging.link(id);
        Peer {
            name: merging.map().name(id).to_owned(),
            is_up: link.is_up,
            last_error: link.last_error.as_ref().map(ToString::to_string),
            records: link.records,
            states: link.states,
            last_ms: Some(link.last_ms).filter(|&ms| ms > 0),
            lag_ms: link.lag_ms(now_ms),
            clock_ahead_ms: merging.ahead_ms(id).map(|ms| ms.max(0).cast_unsigned()),
            unsent: link.unsent,
            stats: LinkStats {
                round_trip_ms: merging.round_trip_ms(id),
                uncompressed_bytes: link.uncompressed_bytes,
                sent_bytes: link.sent_bytes,
            },
            id: Some(id),
            sent: link.sent,
            acked: link.acked,
            unacked_ms: link.unacked_ms,
        }
    }

    /// The state of the link from it, as REPLICATION LAG names it.
    #[must_use]
    pub fn state_name(&self) -> &'static str {
        if self.is_up { "streaming" } else { "down" }
    }
}

/// A node's own log positions. Sample them after its [`NodeStatus`], so that no follower appears to
/// be ahead of them.
#[derive(Clone, Copy, Debug)]
pub struct Positions {
    /// The last record in the keyspace.
    pub last: Lsn,
    /// The last record that the applier has made visible on a follower.
    pub applied: Lsn,
    /// The last record synced to disk.
    pub flushed: Lsn,
    /// The last record written to the log.
    pub written: Lsn,
    /// The commit position, which can be beyond the local log.
    pub commit: Lsn,
    /// The position up to which replies may leave, which can be beyond the local log.
    pub released: Lsn,
    /// The position just before the oldest retained record.
    pub floor: Lsn,
}

impl Positions {
    /// Samples a node.
    #[must_use]
    pub fn of(replica: &Replica) -> Positions {
        Positions {
            last: replica.keyspace.sequencer().last_lsn(),
            applied: replica.applier.applied(),
            flushed: replica.log.durable(),
            written: replica.log.appended(),
            commit: replica.replication.commit(),
            released: replica.released(),
            floor: replica.replication.log_floor(),
        }
    }

    /// The node's last record, whether it wrote or received it.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.last.max(self.written)
    }
}

/// Whether the node is a master in Redis's terms: it is the leader, or is becoming it.
#[must_use]
pub fn is_master(replication: &Replication) -> bool {
    match replication.role() {
        Role::Leading | Role::Recovering => true,
        // Clients that look for a master must not be sent to a deposed leader.
        Role::Following | Role::Deposed => false,
        Role::Loading => replication.leader().is_none(),
    }
}
