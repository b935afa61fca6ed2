//! The topology reported to Redis Cluster and Sentinel clients. It excludes witnesses.
//!
//! A cluster member derives it from the cluster state, and any other node from its REPLICAOF links.

#[cfg(test)]
mod announce_tests;
#[cfg(test)]
pub(crate) mod testing;

use std::net::SocketAddr;

use trefoil_clock::{Epoch, Lsn, NodeId, RegionId, ShardId, SortedSet};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{Granted, Member, PRIORITY, Preference, SlotSet};
use trefoil_gossip::MemberState;
use trefoil_node::node::Node;
use trefoil_node::worker::NodeCall;
use trefoil_replica::ClientPorts;
use trefoil_replica::control::state::MemberStatus;
use trefoil_replica::merging::state::Merging;
use trefoil_replica::single_leader::replication::FollowerRow;
use trefoil_status::is_master;
use trefoil_wire::address::join;

/// A member counts as down after this many milliseconds without contact with the Raft leader.
const SILENT_MS: u64 = 2_000;

/// A node that serves clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Instance {
    /// The member's id.
    pub(crate) node: NodeId,
    /// The host that its clients connect to.
    pub(crate) host: String,
    /// The client port.
    pub(crate) port: u16,
    /// The peer port; 0 if unknown.
    pub(crate) peer_port: u16,
    /// It is unreachable, as far as this node knows.
    pub(crate) is_down: bool,
    /// Milliseconds since the last contact; 0 if unknown.
    pub(crate) silent_ms: u64,
    /// Its last known log position.
    pub(crate) offset: Lsn,
    /// Its `replica-priority`, or 0 if it may not lead.
    pub(crate) priority: u64,
    /// Its zone; empty if it has none, or if that is unknown.
    pub(crate) zone: String,
}

/// The nodes of one shard that serve clients, with their addresses and roles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Topology {
    /// This node.
    pub(crate) own: NodeId,
    /// The slots that the shard owns.
    pub(crate) slots: SlotSet,
    /// The current or most recent leader, if one is known.
    pub(crate) leader: Option<NodeId>,
    /// The leader's epoch.
    pub(crate) epoch: Epoch,
    /// The leader's epoch has not been revoked.
    pub(crate) is_granted: bool,
    /// All nodes, ordered by id.
    pub(crate) instances: Vec<Instance>,
    /// The number of voters.
    pub(crate) voters: usize,
    /// The silence after which the leader is replaced.
    pub(crate) failover_timeout_ms: u64,
}

impl Topology {
    /// Builds this node's view. `local` is the address that the client connected to.
    pub(crate) fn of(node: &Node, local: SocketAddr) -> Topology {
        match node.replica.control_plane.view() {
            Some(view) if node.topology().is_managed() => {
                let view = node.replica.view_for_client(view, local);
                agreed(node, &view, view.shard, &node.replica.control_plane.membership.seen())
            }
            _ => from_replicaof_links(node, local),
        }
    }

    /// Builds the topology of every shard that has nodes.
    pub(crate) fn of_all_shards(node: &Node, local: SocketAddr) -> Vec<Topology> {
        let view = node.replica.control_plane.view().filter(|_| node.topology().is_managed());
        let Some(view) = view.filter(|view| view.state.sharding.is_enabled()) else {
            return vec![Topology::of(node, local)];
        };
        let (view, seen) = (
            node.replica.view_for_client(view, local),
            node.replica.control_plane.membership.seen(),
        );
        view.state.shards.keys().map(|shard| agreed(node, &view, *shard, &seen)).collect()
    }

    /// The leader.
    pub(crate) fn leader(&self) -> Option<&Instance> {
        self.leader.and_then(|leader| self.instance(leader))
    }

    /// Finds a node by id.
    pub(crate) fn instance(&self, node: NodeId) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.node == node)
    }

    /// All nodes except the leader.
    pub(crate) fn followers(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| Some(instance.node) != self.leader)
    }

    /// All nodes except this one.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Instance> {
        self.instances.iter().filter(|instance| instance.node != self.own)
    }

    /// The size of a majority of the voters.
    pub(crate) fn quorum(&self) -> usize {
        self.voters / 2 + 1
    }

    /// Whether the shard has a working leader, as far as this node knows.
    pub(crate) fn has_working_leader(&self) -> bool {
        self.is_granted && self.leader().is_some_and(|leader| !leader.is_down)
    }
}

/// Builds the topology from the cluster state.
fn agreed(node: &Node, view: &ControlView, id: ShardId, seen: &[MemberStatus]) -> Topology {
    let (shard, sharding) = (view.state.shards.get(&id), &view.state.sharding);
    let (rows, own_zone) = (node.replica.replication.followers(), own_zone(node));
    let serves = |it: &&Member| {
        it.kind.has_data() && it.addresses.client_port != 0 && view.state.shard_of(it.node) == id
    };
    let instance = |member: &Member| {
        let gossiped = seen.iter().find(|it| it.node == member.node);
        let silent_ms = view.silent_ms.get(&member.node).copied().unwrap_or_default();
        let is_lost =
            gossiped.is_some_and(|it| matches!(it.state, MemberState::Down | MemberState::Left));
        let is_own = member.node == view.own;
        Instance {
            node: member.node,
            host: member.addresses.client_host.clone(),
            port: member.addresses.client_port,
            peer_port: member.addresses.peers.port(),
            is_down: !is_own && (is_lost || silent_ms >= SILENT_MS),
            silent_ms: if is_own { 0 } else { silent_ms },
            offset: if is_own { applied(node) } else { reported_lsn(member.node, &rows, gossiped) },
            priority: match view.state.preference(member.node) {
                Preference::Allowed(_, priority) => priority,
                Preference::Barred => 0,
            },
            zone: if is_own && !own_zone.is_empty() { &own_zone } else { &member.location.zone }
                .clone(),
        }
    };
    Topology {
        failover_timeout_ms: view.state.timers.timeout_ms,
        own: view.own,
        slots: if sharding.is_enabled() { sharding.slots_of(id) } else { SlotSet::ALL },
        leader: shard.map(|shard| shard.leader),
        epoch: shard.map_or(Epoch::default(), |shard| shard.epoch),
        is_granted: shard.is_some_and(|shard| shard.granted == Granted::Yes),
        instances: view.state.members.values().filter(serves).map(instance).collect(),
        voters: view.voters.len(),
    }
}

/// Builds the topology from REPLICAOF links: a leader knows its followers, and a follower its
/// leader.
fn from_replicaof_links(node: &Node, local: SocketAddr) -> Topology {
    let (replication, settings) = (&node.replica.replication, &node.replica.settings.replication);
    let own = replication.identity().node;
    let instance = |node: NodeId, host: String, port: u16, offset: Lsn| Instance {
        node,
        host,
        port,
        peer_port: 0,
        is_down: false,
        silent_ms: 0,
        offset,
        priority: match node == own {
            true => settings.replica_priority.load(std::sync::atomic::Ordering::Relaxed),
            false => PRIORITY,
        },
        zone: String::new(),
    };
    let itself = Instance {
        peer_port: replication.peer_port.load(std::sync::atomic::Ordering::Relaxed),
        zone: own_zone(node),
        ..instance(own, local.ip().to_canonical().to_string(), local.port(), applied(node))
    };
    let mut instances = vec![itself];
    let mut leader = Some(own);
    if is_master(replication) {
        let rows = node.replica.client_ports(Some(local)).followers();
        let attached = rows.iter().filter(|row| row.state.is_attached());
        instances.extend(attached.filter_map(|row| {
            Some(instance(row.node, node.replica.follower_host(row)?, row.port, row.applied))
        }));
    } else {
        let link = node.replica.client_ports(Some(local)).leader();
        leader = link.map(|link| {
            // The leader's id is unknown until the handshake completes.
            let node = link.node.unwrap_or(NodeId(0));
            instances.push(instance(node, link.host, link.port, link.end));
            node
        });
    }
    instances.sort_unstable_by_key(|instance| instance.node);
    let (epoch, is_granted) = (replication.epoch(), leader.is_some());
    let (slots, failover_timeout_ms) =
        (SlotSet::ALL, node.replica.control_plane.timers().timeout_ms);
    Topology { own, slots, leader, epoch, is_granted, instances, voters: 1, failover_timeout_ms }
}

/// The zone that this node reports to clients, or an empty string.
pub(crate) fn own_zone(node: &Node) -> String {
    let zone = node.replica.settings.availability_zone();
    match zone.is_empty() {
        true => member_zone(&node.replica.merging, node.replica.members().own()),
        false => String::from_utf8_lossy(&zone).into_owned(),
    }
}

/// The zone in a leaderless member's name, such as `east` in `east/a`, or an empty string.
pub(crate) fn member_zone(merging: &Merging, member: RegionId) -> String {
    merging.map().name(member).split_once('/').map_or("", |(zone, _)| zone).to_owned()
}

fn applied(node: &Node) -> Lsn {
    node.replica.keyspace.sequencer().last_lsn()
}

fn reported_lsn(node: NodeId, rows: &[FollowerRow], gossiped: Option<&MemberStatus>) -> Lsn {
    let row = rows.iter().find(|row| row.node == node);
    let shards = gossiped.and_then(|it| it.record.as_ref()).map(|it| &it.metadata.shards);
    let from_gossip = shards.and_then(|shards| shards.first()).map(|shard| shard.lsn);
    row.map(|row| row.applied).or(from_gossip).unwrap_or_default()
}

/// Pads a node id to the 40 hexadecimal digits that Redis clients expect.
pub(crate) fn long_id(node: NodeId) -> String {
    format!("{node}00000000")
}

/// Parses a node id of 32 hexadecimal digits, or its padded form of 40.
pub(crate) fn parse_id(text: &[u8]) -> Option<NodeId> {
    let digits = match text.len() {
        32 => text,
        40 => text.strip_suffix(b"00000000")?,
        _ => return None,
    };
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u128::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok().map(NodeId)
}

/// Finds a member by its id, its client address or its peer address.
pub(crate) fn find_member(view: &ControlView, text: &[u8]) -> Option<NodeId> {
    let members = view.state.members.values();
    if let Some(node) = parse_id(text) {
        return view.state.members.contains_key(&node).then_some(node);
    }
    let text = std::str::from_utf8(text).ok().filter(|text| !text.is_empty())?;
    let is_at = |member: &&Member| {
        let mut with_tls = (*member).clone();
        with_tls.addresses.client_port = member.addresses.client_tls_port;
        text == member.addresses.peers.to_string()
            || text == client_address(member)
            || text == client_address(&with_tls)
    };
    let found: SortedSet<NodeId> = members.filter(is_at).map(|member| member.node).collect();
    if found.len() == 1 { found.first().copied() } else { None }
}

/// The ports of other nodes that suit the client of a call.
pub(crate) fn client_ports<'c>(call: &'c NodeCall<'_>) -> ClientPorts<'c> {
    call.worker.replica.client_ports(Some(call.session.record.local))
}

/// A member's client address, or an empty string if it has none.
pub(crate) fn client_address(member: &Member) -> String {
    let addresses = &member.addresses;
    match addresses.client_port {
        0 => String::new(),
        port => join(&addresses.client_host, port),
    }
}

#[cfg(test)]
mod tests {
    use trefoil_replica::single_leader::replication::testing::row;
    use trefoil_replica::single_leader::replication::{LeaderLink, LinkState, Role};

    use super::testing::view_of_three;
    use super::*;
    use crate::test_node;

    fn local() -> SocketAddr {
        ([10, 0, 0, 9], 6_379).into()
    }

    #[test]
    fn a_standalone_node_is_its_whole_topology() {
        let node = test_node(1);
        let topology = Topology::of(&node.node, local());
        let leader = topology.leader().expect("it leads");
        assert_eq!((leader.host.as_str(), leader.port), ("10.0.0.9", 6_379));
        assert!(topology.has_working_leader() && topology.followers().count() == 0);
    }

    #[test]
    fn replicaof_links_are_shown_from_both_ends() {
        let node = test_node(1);
        node.node.replica.replication.set_followers(vec![row(5)]);
        let topology = Topology::of(&node.node, local());
        let ports: Vec<u16> = topology.followers().map(|instance| instance.port).collect();
        assert_eq!(ports, [7_005]);
        node.node.replica.replication.set_role(Role::Following);
        let (host, end) = ("db.example".to_string(), Lsn(9));
        let state = LinkState::Streaming;
        let link = LeaderLink { host, port: 7, state, node: None, end, heard_ms: 0, trouble: None };
        node.node.replica.replication.set_leader(Some(link));
        let topology = Topology::of(&node.node, local());
        assert_eq!(topology.leader().map(|instance| instance.port), Some(7));
        assert_eq!(topology.followers().map(|instance| instance.port).collect::<Vec<_>>(), [6_379]);
        node.node.replica.replication.set_leader(None);
        node.node.replica.replication.set_role(Role::Deposed);
        assert!(Topology::of(&node.node, local()).leader().is_none());
    }

    #[test]
    fn cluster_members_have_their_committed_roles() {
        let node = test_node(1);
        node.node.replica.topology.set_managed(true);
        let mut view = view_of_three();
        view.silent_ms.insert(NodeId(2), SILENT_MS);
        node.node.replica.control_plane.set_view(view.into());
        let topology = Topology::of(&node.node, local());
        let leader = topology.leader().expect("the first one leads");
        assert_eq!((leader.node, leader.port, leader.is_down), (NodeId(1), 7_001, false));
        let down: Vec<NodeId> =
            topology.instances.iter().filter(|it| it.is_down).map(|it| it.node).collect();
        assert_eq!(down, [NodeId(2)]);
        assert_eq!((topology.instances.len(), topology.quorum()), (2, 2), "the third is a witness");
    }

    #[test]
    fn a_member_that_gossip_has_lost_is_down() {
        let node = test_node(1);
        let view = view_of_three();
        let seen = |state| [MemberStatus { node: NodeId(2), state, since_ms: 0, record: None }];
        let is_down = |state| {
            let topology = agreed(&node.node, &view, view.shard, &seen(state));
            topology.instance(NodeId(2)).is_some_and(|instance| instance.is_down)
        };
        assert!(is_down(MemberState::Down) && is_down(MemberState::Left));
        assert!(!is_down(MemberState::Alive) && !is_down(MemberState::Suspect));
    }

    #[test]
    fn members_are_named_by_their_ids_and_addresses() {
        let view = view_of_three();
        let id = NodeId(2).to_string();
        for name in [&id, &long_id(NodeId(2)), "127.0.0.1:7002", "127.0.0.1:9002"] {
            assert_eq!(find_member(&view, name.as_bytes()), Some(NodeId(2)), "{name}");
        }
        for stranger in ["", "127.0.0.1:7003", "127.0.0.1:1", &NodeId(9).to_string(), "2", "\u{e9}"]
        {
            assert_eq!(find_member(&view, stranger.as_bytes()), None, "{stranger}");
        }
        assert_eq!(parse_id(b"+0000000000000000000000000000001"), None);
    }
}
