//! Decides what kind of server a client sees. INFO, HELLO, ROLE, CLUSTER and SENTINEL follow it.

use trefoil_config::settings::FollowerWrites;
use trefoil_replica::DataOrigin;

use super::Session;
use crate::node::Node;

/// The kind of server that a node presents itself as, to one client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Presentation {
    /// The server mode in INFO and HELLO.
    pub mode: ServerMode,
    /// The node reports that it is a master without replicas, whatever its role.
    pub hides_role: bool,
    /// The discovery commands of Redis Cluster that it answers.
    pub cluster: ClusterEmulation,
    /// It answers SENTINEL.
    pub emulates_sentinel: bool,
}

impl Presentation {
    /// Whether the client can work as a Cluster client.
    #[must_use]
    pub fn emulates_cluster(self) -> bool {
        self.cluster != ClusterEmulation::Off
    }
}

/// How much of Redis Cluster's discovery a client gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterEmulation {
    /// Every command is refused.
    Off,
    /// Cluster clients get the slot map, but CLUSTER INFO says that there is no cluster.
    SlotMap,
    /// Every command is answered.
    Full,
}

/// How the slot map shows the nodes of a leaderless cluster with partitions.
///
/// A cluster client adds up the masters' replies to DBSIZE, KEYS and SCAN, and a plain client asks
/// one node. Their connections look alike, so a node that forwards must show one master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartitionMap {
    /// One node is the master of all slots, and the others are its replicas. Each answers for all
    /// keys.
    OneShard,
    /// Each node is the master of a shard. It still answers DBSIZE, KEYS and SCAN for all keys,
    /// because a client whose map is outdated would otherwise miss some without an error.
    ShardPerNode,
}

/// Redis's server modes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerMode {
    /// The client can use all keys on this connection.
    Standalone,
    /// The client is redirected between shards.
    Cluster,
    /// The client connected to `sentinel-port`.
    Sentinel,
}

impl ServerMode {
    /// The name in INFO and HELLO.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ServerMode::Standalone => "standalone",
            ServerMode::Cluster => "cluster",
            ServerMode::Sentinel => "sentinel",
        }
    }
}

impl Session {
    /// How the node presents itself to this client.
    #[must_use]
    pub fn presentation(&self, node: &Node) -> Presentation {
        if self.is_sentinel() {
            return Presentation {
                mode: ServerMode::Sentinel,
                hides_role: false,
                cluster: ClusterEmulation::Off,
                emulates_sentinel: true,
            };
        }
        let (settings, labels) = (&node.replica.settings.presentation, self.record.labels());
        let redirects = self.partition_map(node) == Some(PartitionMap::ShardPerNode)
            || node.topology().is_sharded() && !self.forwards_to_shards(&node.replica.settings);
        let (cluster, emulates_sentinel) = match settings.emulates_topology() {
            Some(true) => (ClusterEmulation::Full, true),
            Some(false) => (ClusterEmulation::Off, false),
            None => self.auto_emulation(node, probes_of(&labels.lib_name, &labels.name), redirects),
        };
        Presentation {
            mode: if redirects { ServerMode::Cluster } else { ServerMode::Standalone },
            hides_role: settings.hides_role_from(&labels.lib_name),
            cluster,
            emulates_sentinel,
        }
    }

    /// `None` if the slot map shows only this node and its followers. That includes a TLS client's
    /// map, because the other members' TLS ports may be unknown.
    #[must_use]
    pub fn partition_map(&self, node: &Node) -> Option<PartitionMap> {
        let replica = &node.replica;
        let lists_members = node.topology().has_partitions()
            && replica.replication.is_leading()
            && !replica.is_tls_client(self.record.local)
            && replica.settings.presentation.emulates_topology() != Some(false);
        let redirects = !self.names.is_stream() && self.redirects_to_replicas(&replica.settings);
        let map = if redirects { PartitionMap::ShardPerNode } else { PartitionMap::OneShard };
        lists_members.then_some(map)
    }

    /// The Cluster and Sentinel emulation under `emulate-topology auto`.
    fn auto_emulation(
        &self,
        node: &Node,
        probes: Option<Probes>,
        redirects: bool,
    ) -> (ClusterEmulation, bool) {
        // A client that can get MOVED needs discovery, wherever the data came from.
        let gets_moved =
            redirects || node.replica.settings.freshness.follower_writes() == FollowerWrites::Moved;
        let origin = if gets_moved { DataOrigin::Cluster } else { node.replica.data_origin() };
        if let Some(probes) = probes
            && (origin == DataOrigin::Standalone || is_lone(node))
        {
            return (ClusterEmulation::Off, probes == Probes::Cluster);
        }
        let cluster = match (origin, self.db) {
            (DataOrigin::Cluster, _) | (DataOrigin::Native, 0) => ClusterEmulation::Full,
            (DataOrigin::Standalone, 0) => ClusterEmulation::SlotMap,
            _ => ClusterEmulation::Off,
        };
        (cluster, true)
    }
}

/// The commands whose success makes a library leave its standalone mode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Probes {
    Cluster,
    ClusterAndSentinel,
}

/// Recognizes the libraries that probe, by CLIENT SETINFO's library name or the connection's name.
fn probes_of(library: &[u8], name: &[u8]) -> Option<Probes> {
    // Releases without CLIENT SETINFO have this in their default connection name.
    let is_old_stack_exchange = memchr::memmem::find(name, b"(SE.Redis-v").is_some();
    match library {
        // valkey-go calls itself `valkey`. Both send SENTINEL only if they are configured for it.
        b"rueidis" | b"valkey" => Some(Probes::Cluster),
        // Frameworks append their own names.
        _ if library.starts_with(b"SE.Redis") || is_old_stack_exchange => {
            Some(Probes::ClusterAndSentinel)
        }
        _ => None,
    }
}

/// Whether discovery could not lead to another node. Members that are down count, so that an outage
/// does not change a client's mode.
fn is_lone(node: &Node) -> bool {
    let replication = &node.replica.replication;
    let topology = node.topology();
    let has_members = match topology.is_managed() {
        true => node.replica.control_plane.view().is_none_or(|view| view.state.members.len() != 1),
        false => !replication.members().is_empty(),
    };
    let is_linked = replication.leader().is_some() && !replication.is_leading()
        || replication.followers().iter().any(|row| row.state.is_attached());
    !has_members && !is_linked && !topology.has_other_logs()
}
