//! The metadata that this node spreads by gossip.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Member, MemberKind};
use trefoil_config::version::TREFOIL_VERSION;
use trefoil_gossip::{DiskHealth, Load, Metadata, NodeKind, ShardClock, ShardRole};
use trefoil_replica::storage::wal::LogHealth;

use super::Node;

impl Node {
    fn load(&self) -> Load {
        let at_most = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        let percent = (self.replica.keyspace.used_memory() * 100)
            .checked_div(self.replica.settings.maxmemory.load(Relaxed));
        Load {
            commands_per_second: at_most(self.counters.rates().commands),
            connections: at_most(self.client_counts.open()),
            memory_percent: percent.map_or(0, |it| u8::try_from(it).unwrap_or(u8::MAX)),
        }
    }

    /// The metadata that this node gossips about itself.
    #[must_use]
    pub fn about(&self, own: &Member, raft_leader: Option<NodeId>) -> Metadata {
        let standing = self.replica.control_plane.proposals.standing();
        let seat = if standing.led.is_some() { ShardRole::Leader } else { ShardRole::Follower };
        let shard = ShardClock {
            keyspace: DEFAULT_KEYSPACE.to_owned(),
            shard: self.replica.sharding.shard(),
            role: seat,
            epoch: standing.end.epoch,
            lsn: standing.end.lsn,
        };
        let host = own.addresses.client_host.parse().ok();
        let client = |port: u16| {
            let ip: std::net::IpAddr = host?;
            (port != 0).then(|| (ip, port).into())
        };
        Metadata {
            client: client(own.addresses.client_port),
            client_tls: u16::try_from(self.replica.settings.tls_port.load(Relaxed))
                .ok()
                .and_then(client),
            sentinel_port: Some(self.replica.settings.process.sentinel_port.load(Relaxed) as u16)
                .filter(|&port| port != 0),
            region: own.location.region.clone(),
            zone: own.location.zone.clone(),
            version: TREFOIL_VERSION.to_owned(),
            kind: match own.kind {
                MemberKind::Data | MemberKind::ReadReplica => NodeKind::Data,
                MemberKind::Witness => NodeKind::Witness,
            },
            shards: if own.kind.has_data() { vec![shard] } else { Vec::new() },
            load: self.load(),
            disk: match self.replica.log.health() {
                LogHealth::Writing => DiskHealth::Healthy,
                LogHealth::Refusing | LogHealth::Stalled => DiskHealth::Failing,
            },
            raft_leader,
        }
    }
}
