//! Replication settings.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{OnceLock, PoisonError, RwLock};

pub use trefoil_replication::leaderless::{LOCAL, QUORUM, QUORUMS, Quorums, majority, quorum};
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, OnLost};

use crate::settings::LagLimits;
use crate::settings::secrets::Secret;

use crate::map_history::MapHistory;
use crate::region_map::RegionMap;

/// The values of `repl-compression`.
pub(crate) const COMPRESSIONS: &[&str] = &["auto", "no", "yes", "lz4"];

/// The current values of the replication parameters.
pub struct ReplicationSettings {
    /// The acknowledgement policy, in the syntax of [`Acks::parse`].
    pub acks: RwLock<Vec<u8>>,
    /// How far a follower must have processed a write to acknowledge it: an [`AckLevel`].
    pub ack_level: AtomicU8,
    /// What happens while too few followers are connected: an [`OnLost`].
    pub on_lost_acks: AtomicU8,
    /// The lag that raises an alert, in records; 0 for no limit.
    pub max_lag_records: AtomicU64,
    /// The lag that raises an alert, in bytes of log.
    pub max_lag_bytes: AtomicU64,
    /// The lag that raises an alert, in milliseconds.
    pub max_lag_ms: AtomicU64,
    /// The most log that is retained for followers, in bytes.
    pub max_retained_log: AtomicU64,
    /// The most log that is retained for the changes feed, in bytes.
    pub changes_max_retained_log: AtomicU64,
    /// A silent link is closed after this many seconds.
    pub repl_timeout_seconds: AtomicU64,
    /// The `host:port` on which this node listens for other nodes; empty for none.
    pub peer: RwLock<Vec<u8>>,
    /// The `host:port` that is announced to other nodes; empty to use `peer`.
    pub peer_announce: RwLock<Vec<u8>>,
    /// The shared secret that authenticates peers; empty for none.
    pub peer_secret: Secret,
    /// A second secret that authenticates peers during a rotation; empty for none.
    pub peer_secret_alternate: Secret,
    /// The path of this node's certificate for peer links; empty leaves them unencrypted.
    pub peer_tls_cert_file: RwLock<Vec<u8>>,
    /// The path of the certificate's private key.
    pub peer_tls_key_file: RwLock<Vec<u8>>,
    /// The path of the CA certificates that verify other nodes' certificates.
    pub peer_tls_ca_cert_file: RwLock<Vec<u8>>,
    /// The peer addresses of the cluster to join at startup, separated by spaces; empty for none.
    pub join: RwLock<Vec<u8>>,
    /// The leader to follow, as the `host port` that its clients use; empty for none.
    pub replicaof: RwLock<Vec<u8>>,
    /// The password for this node's leader; empty for none.
    pub masterauth: Secret,
    /// The user to log in to the leader as; empty for `default`.
    pub masteruser: RwLock<Vec<u8>>,
    /// The leader refuses writes while it has fewer followers than this; 0 turns the check off.
    pub min_replicas_to_write: AtomicU64,
    /// A follower counts if it has responded within this many seconds; 0 turns the check off.
    pub min_replicas_max_lag_seconds: AtomicU64,
    /// Whether a follower serves reads while it is disconnected from its leader.
    pub serve_stale_data: AtomicBool,
    /// A failover prefers the follower with the lowest value, and never chooses one with 0.
    pub replica_priority: AtomicU64,
    /// The client port that a follower advertises; 0 for the port that it listens on.
    pub announce_port: AtomicU64,
    /// This node's region.
    pub region: RwLock<Vec<u8>>,
    /// All regions that write to the keyspace, in the syntax of [`crate::region_map::RegionMap`];
    /// empty if this is the only one.
    pub regions: RwLock<Vec<u8>>,
    /// This region is new, and must first copy the data of the existing ones.
    pub region_joins: AtomicBool,
    /// The replication mode: an index into [`ReplicationSettings::MODES`].
    pub mode: AtomicU8,
    /// The member maps. Set at the start if the cluster has live membership.
    pub live_maps: OnceLock<MapHistory>,
    /// The send rate limit per remote region, in bytes per second; 0 for none.
    pub region_bandwidth: AtomicU64,
    /// The send rate limit for shard moves, in bytes per second; 0 for none.
    pub move_bandwidth: AtomicU64,
    /// Bytes per second for all full syncs that this node sends; 0 for no limit.
    pub sync_bandwidth: AtomicU64,
    /// The index of the value of `repl-compression`.
    pub compression: AtomicU8,
    /// The replication factor N: an index into [`COPIES`].
    pub copies: AtomicU8,
    /// Enables sloppy quorums with hinted handoff.
    pub sloppy: AtomicBool,
    /// The writes that go to a primary: an index into [`ReplicationSettings::ORDERED_WRITES`].
    pub ordered_writes: AtomicU8,
    /// The read quorum R, including this node: an index into [`QUORUMS`].
    pub read_quorum: AtomicU8,
    /// The write quorum W, including this node: an index into [`QUORUMS`].
    pub write_quorum: AtomicU8,
    /// This node's zone.
    pub zone: RwLock<Vec<u8>>,
    /// Automatic failovers per minute before the next one is delayed; 0 for no limit.
    pub failover_per_minute_max: AtomicU64,
    /// The node's function in its cluster: an index into [`MEMBER_KINDS`].
    pub member_kind: AtomicU8,
    /// The Sentinel service names, separated by spaces.
    pub sentinel_name: RwLock<Vec<u8>>,
}

/// The writes that run on a primary in leaderless mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OrderedWrites {
    /// `All` wherever the quorums allow it, and otherwise `Conditional`.
    Auto,
    /// Only those that test or take a value.
    Conditional,
    /// All but blind ones. Default quorums that would not allow this are refused.
    All,
}

/// The values of `n`.
pub const COPIES: &[&str] = &["all", "2", "3", "4", "5", "6", "7", "8"];

/// The values of `member-kind`. A witness votes but holds no data.
pub const MEMBER_KINDS: &[&str] = &["data", "witness", "read-replica"];

impl ReplicationSettings {
    /// The values of `mode`.
    pub const MODES: &[&str] = &["single-leader", "multi-leader", "leaderless"];
    /// The values of `ordered-writes`.
    pub const ORDERED_WRITES: &[&str] = &["auto", "conditional", "all"];

    /// The value of `ordered-writes`.
    #[inline]
    #[must_use]
    pub fn ordered_writes(&self) -> OrderedWrites {
        match self.ordered_writes.load(Relaxed) {
            0 => OrderedWrites::Auto,
            1 => OrderedWrites::Conditional,
            _ => OrderedWrites::All,
        }
    }

    /// The acknowledgement policy for writes.
    #[must_use]
    pub fn policy(&self) -> AckPolicy {
        let acks = text(&self.acks);
        AckPolicy {
            acks: Acks::parse(&acks).expect("`acks` was checked before it was stored"),
            level: AckLevel::from_index(self.ack_level.load(Relaxed)),
            on_lost: OnLost::from_index(self.on_lost_acks.load(Relaxed)),
        }
    }

    /// The replication factor, or `None` if every node stores all data.
    #[must_use]
    pub fn copies(&self) -> Option<usize> {
        let word = self.copies.load(Relaxed);
        (word > 0).then_some(usize::from(word) + 1)
    }

    /// The default quorums for this number of replicas.
    #[inline]
    #[must_use]
    pub fn quorums(&self, replicas: usize) -> Quorums {
        let count = |of: &AtomicU8| quorum(of.load(Relaxed), replicas);
        Quorums { reads: count(&self.read_quorum), writes: count(&self.write_quorum) }
    }

    /// Whether the default `r` or `w` is other than 1.
    #[must_use]
    pub fn has_default_quorums(&self) -> bool {
        self.read_quorum.load(Relaxed) != 0 || self.write_quorum.load(Relaxed) != 0
    }

    /// Whether to compress replication links, or `None` if that depends on the link.
    #[must_use]
    pub fn compresses(&self) -> Option<bool> {
        match COMPRESSIONS[usize::from(self.compression.load(Relaxed))] {
            "auto" => None,
            word => Some(word != "no"),
        }
    }

    /// The lag that raises an alert.
    #[must_use]
    pub fn lag_limits(&self) -> LagLimits {
        LagLimits {
            records: self.max_lag_records.load(Relaxed),
            bytes: self.max_lag_bytes.load(Relaxed),
            millis: self.max_lag_ms.load(Relaxed),
        }
    }

    /// The Sentinel service names.
    #[must_use]
    pub fn sentinel_names(&self) -> Vec<String> {
        text(&self.sentinel_name).split_ascii_whitespace().map(str::to_owned).collect()
    }

    /// The automatic failovers allowed per minute; 0 for no limit.
    #[must_use]
    pub fn failovers_free(&self) -> usize {
        usize::try_from(self.failover_per_minute_max.load(Relaxed)).unwrap_or(usize::MAX)
    }

    /// The host and client port of the leader in `replicaof`, if one is configured.
    #[must_use]
    pub fn replicaof(&self) -> Option<(String, u16)> {
        let text = text(&self.replicaof);
        let (host, port) = text.split_once(' ')?;
        Some((host.to_string(), port.parse().ok()?))
    }

    /// Whether this node only votes, and holds no data.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.member_kind.load(Relaxed) == 1
    }

    /// Whether this node holds data, and never votes, leads or acknowledges writes.
    #[must_use]
    pub fn is_read_replica(&self) -> bool {
        self.member_kind.load(Relaxed) == 2
    }

    /// Records the target of a REPLICAOF command, for CONFIG GET and CONFIG REWRITE. `None` stands
    /// for NO ONE.
    pub fn set_replicaof(&self, leader: Option<(&str, u16)>) {
        let text = leader.map_or(String::new(), |(host, port)| format!("{host} {port}"));
        *self.replicaof.write().unwrap_or_else(PoisonError::into_inner) = text.into_bytes();
    }
}

/// Reads a parameter as UTF-8 text.
fn text(of: &RwLock<Vec<u8>>) -> String {
    let bytes = of.read().unwrap_or_else(PoisonError::into_inner);
    String::from_utf8_lossy(&bytes).into_owned()
}

impl RegionMap {
    /// The map in force, or None in single-leader mode.
    ///
    /// # Errors
    /// The parameters contradict each other.
    pub fn configured(settings: &ReplicationSettings) -> Result<Option<RegionMap>, String> {
        if let Some(maps) = settings.live_maps.get() {
            return Ok(Some(maps.current().clone()));
        }
        let (own, all) = (text(&settings.region), text(&settings.regions));
        RegionMap::of_list(&own, &all, settings.copies(), settings.region_joins.load(Relaxed))
    }
}

impl MapHistory {
    /// The node's shared history under live membership, and otherwise one of just `map`.
    #[must_use]
    pub fn of(settings: &ReplicationSettings, map: RegionMap) -> MapHistory {
        settings.live_maps.get().cloned().unwrap_or_else(|| MapHistory::new(map))
    }
}

impl Default for ReplicationSettings {
    fn default() -> ReplicationSettings {
        ReplicationSettings {
            acks: RwLock::new(b"async".into()),
            ack_level: AtomicU8::new(AckLevel::Received as u8),
            on_lost_acks: AtomicU8::new(OnLost::Block as u8),
            max_lag_records: AtomicU64::new(0),
            max_lag_bytes: AtomicU64::new(0),
            max_lag_ms: AtomicU64::new(0),
            max_retained_log: AtomicU64::new(1 << 30),
            changes_max_retained_log: AtomicU64::new(1 << 30),
            repl_timeout_seconds: AtomicU64::new(10),
            peer: RwLock::new(b"127.0.0.1:7379".into()),
            peer_announce: RwLock::default(),
            peer_secret: Secret::default(),
            peer_secret_alternate: Secret::default(),
            peer_tls_cert_file: RwLock::default(),
            peer_tls_key_file: RwLock::default(),
            peer_tls_ca_cert_file: RwLock::default(),
            join: RwLock::default(),
            replicaof: RwLock::default(),
            masterauth: Secret::default(),
            masteruser: RwLock::default(),
            min_replicas_to_write: AtomicU64::new(0),
            min_replicas_max_lag_seconds: AtomicU64::new(10),
            serve_stale_data: AtomicBool::new(true),
            replica_priority: AtomicU64::new(100),
            announce_port: AtomicU64::new(0),
            region: RwLock::default(),
            regions: RwLock::default(),
            region_joins: AtomicBool::new(false),
            mode: AtomicU8::new(0),
            live_maps: OnceLock::new(),
            region_bandwidth: AtomicU64::new(0),
            move_bandwidth: AtomicU64::new(4 << 20),
            sync_bandwidth: AtomicU64::new(0),
            compression: AtomicU8::new(0),
            copies: AtomicU8::new(0),
            sloppy: AtomicBool::new(false),
            ordered_writes: AtomicU8::new(0),
            read_quorum: AtomicU8::new(0),
            write_quorum: AtomicU8::new(0),
            zone: RwLock::default(),
            sentinel_name: RwLock::new(b"mymaster".into()),
            failover_per_minute_max: AtomicU64::new(3),
            member_kind: AtomicU8::new(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::put;
    use crate::settings::Settings;

    #[test]
    fn the_policy_is_derived_from_the_parameters() {
        let settings = Settings::default();
        assert_eq!(settings.replication.policy().acks, Acks::Async);
        let pairs: [(&[u8], &[u8]); 3] =
            [(b"acks", b"SEMI-SYNC:2"), (b"ack-level", b"flushed"), (b"on-lost-acks", b"degrade")];
        put(&settings, &pairs).expect("good values");
        let expected = AckPolicy {
            acks: Acks::SemiSync(2),
            level: AckLevel::Flushed,
            on_lost: OnLost::Degrade,
        };
        assert_eq!(settings.policy(), expected);
        assert!(put(&settings, &[(b"acks", b"semi-sync:0")]).is_err());
        assert_eq!(settings.policy(), expected);
    }

    #[test]
    fn the_configured_leader_is_a_host_and_a_port() {
        let settings = Settings::default();
        let leader = |value: &[u8]| {
            put(&settings, &[(b"slaveof", value)]).map(|()| settings.replication.replicaof())
        };
        assert_eq!(leader(b"db.example  6379"), Ok(Some(("db.example".into(), 6379))));
        assert_eq!(leader(b"NO one"), Ok(None));
        for wrong in [&b"db.example"[..], b"h 65536", b"h x", b"a b 1"] {
            assert!(leader(wrong).is_err(), "{}", wrong.escape_ascii());
        }
    }

    #[test]
    fn a_quorum_is_a_majority_for_any_number_of_replicas() {
        let word = |name| QUORUMS.iter().position(|it| *it == name).expect("a word") as u8;
        let of = |name, replicas| quorum(word(name), replicas);
        assert_eq!([1, 2, 3, 4, 5, 9].map(|replicas| of("quorum", replicas)), [1, 2, 2, 3, 3, 5]);
        assert_eq!([of("all", 4), of("1", 4), of("8", 4)], [4, 1, 8]);
    }
}
