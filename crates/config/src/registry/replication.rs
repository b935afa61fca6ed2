//! Parameters for replication.

use crate::region_map::{self, is_host};
use trefoil_replication::single_leader::{AckLevel, Acks, OnLost};

use super::{ANY, COUNT, Parameter, parameter};
use crate::place::Place;
use crate::settings::{COMPRESSIONS, COPIES, MEMBER_KINDS, QUORUMS};
use crate::shape::{Shape, YES_NO};

/// The parameters, in the order in which they are listed everywhere.
pub(super) const REPLICATION: &[Parameter] = &[
    parameter(
        "acks",
        Shape::Checked(acks),
        Place::Text(|s| &s.replication.acks),
        "async",
        "Followers that must acknowledge a write before the client gets its reply: `async` \
         (none), `semi-sync:K`, `sync` (all in-sync followers), or `cross-zone` (one in another \
         zone). If it is never set, a cluster uses `semi-sync:1` from its second data node on, and \
         `cross-zone` with data nodes in three zones.",
    ),
    parameter(
        "ack-level",
        Shape::Word(AckLevel::NAMES),
        Place::Word(|s| &s.replication.ack_level),
        "received",
        "When a follower acknowledges a write: on receipt, once it is flushed to disk, or once \
         it is also applied and visible to readers.",
    ),
    parameter(
        "on-lost-acks",
        Shape::Word(OnLost::NAMES),
        Place::Word(|s| &s.replication.on_lost_acks),
        "block",
        "With too few followers for `acks`, refuse writes (`block`), or make the absent followers \
         unelectable and continue with fewer copies (`degrade`). If `acks` is never set, two data \
         nodes use `degrade`.",
    ),
    parameter(
        "failover-per-minute-max",
        COUNT,
        Place::Number(|s| &s.replication.failover_per_minute_max),
        "3",
        "Automatic failovers allowed per minute before further ones are delayed, by 5 seconds \
         at first and longer each time; 0 disables the delay. Set the same value on all nodes.",
    ),
    parameter(
        "max-lag-records",
        Shape::Integer(0, ANY),
        Place::Number(|s| &s.replication.max_lag_records),
        "0",
        "Raise an alert when a follower lags by this many records; 0 disables the alert.",
    ),
    parameter(
        "max-lag-bytes",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.replication.max_lag_bytes),
        "0",
        "Raise an alert when a follower lags by this many bytes of log; 0 disables the alert.",
    ),
    parameter(
        "max-lag-ms",
        COUNT,
        Place::Number(|s| &s.replication.max_lag_ms),
        "0",
        "Raise an alert when a follower lags by this many milliseconds; 0 disables the alert.",
    ),
    parameter(
        "max-retained-log",
        Shape::Memory(1 << 20, ANY),
        Place::Number(|s| &s.replication.max_retained_log),
        "1073741824",
        "Bytes of log retained for lagging followers. A follower that is further behind needs \
         a full sync.",
    ),
    parameter(
        "changes-max-retained-log",
        Shape::Memory(1 << 20, ANY),
        Place::Number(|s| &s.replication.changes_max_retained_log),
        "1073741824",
        "Bytes of log retained for slots and readers of the changes feed. A slot that is further \
         behind is lost.",
    ),
    parameter(
        "repl-compression",
        Shape::Word(COMPRESSIONS),
        Place::Word(|s| &s.replication.compression),
        "auto",
        "Compress the log and the full syncs that this node sends, with LZ4. `auto` compresses \
         between zones and between regions, and on a backed-up link between quorum replicas. \
         `lz4` means `yes`.",
    ),
    parameter(
        "sync-bandwidth",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.replication.sync_bandwidth),
        "0",
        "Bandwidth limit for all full syncs that this node sends to followers, in bytes per \
         second; 0 means no limit. It is lifted while writes need the follower, and once a sync \
         retains half of `max-retained-log`.",
    ),
    parameter(
        "repl-timeout",
        Shape::Integer(1, i32::MAX as i64),
        Place::Number(|s| &s.replication.repl_timeout_seconds),
        "10",
        "Close a link between nodes after this many seconds without a message. Between regions \
         or leaderless nodes, it is at least 2.",
    ),
    parameter(
        "repl-ping-replica-period",
        Shape::Integer(1, i32::MAX as i64),
        Place::Remembered,
        "10",
        "Heartbeats are always sent ten times a second.",
    )
    .also(&["repl-ping-slave-period"]),
    parameter(
        "peer",
        Shape::Checked(address_or_off),
        Place::Text(|s| &s.replication.peer),
        "127.0.0.1:7379",
        "Listen address (host:port) for other nodes, or `off`. If the default \
         address is in use, the node starts without it. Remote nodes need `peer-secret` or \
         peer TLS.",
    )
    .at_start(),
    parameter(
        "peer-announce",
        Shape::Text,
        Place::Text(|s| &s.replication.peer_announce),
        "",
        "Peer address (host or host:port) advertised to other nodes. Defaults to `peer`, to this \
         host's address if that is a wildcard, or to the DNS name in the peer certificate.",
    )
    .at_start(),
    parameter(
        "peer-secret",
        Shape::Text,
        Place::Text(|s| &s.replication.peer_secret),
        "",
        "Shared secret that nodes use to authenticate each other. It encrypts consensus and \
         gossip messages, but not replication links. A running node can change it, but not turn it \
         on or off.",
    ),
    parameter(
        "peer-secret-alternate",
        Shape::Text,
        Place::Text(|s| &s.replication.peer_secret_alternate),
        "",
        "A second secret that authenticates nodes while `peer-secret` is being replaced.",
    ),
    parameter(
        "peer-tls-cert-file",
        Shape::Text,
        Place::Text(|s| &s.replication.peer_tls_cert_file),
        "",
        "PEM certificate that enables mutual TLS 1.3 on all peer links. It must be valid \
         for client and server use, and for the host name that other nodes connect to.",
    ),
    parameter(
        "peer-tls-key-file",
        Shape::Text,
        Place::Text(|s| &s.replication.peer_tls_key_file),
        "",
        "PEM file with the private key for `peer-tls-cert-file`.",
    ),
    parameter(
        "peer-tls-ca-cert-file",
        Shape::Text,
        Place::Text(|s| &s.replication.peer_tls_ca_cert_file),
        "",
        "PEM file with the CA certificates used to verify other nodes.",
    ),
    parameter(
        "join",
        Shape::Text,
        Place::Text(|s| &s.replication.join),
        "",
        "Peer addresses (host:port) of the cluster to join, separated by spaces or commas. New \
         nodes that all list each other, and themselves, form a new cluster.",
    )
    .at_start(),
    parameter(
        "replicaof",
        Shape::Checked(leader),
        Place::Text(|s| &s.replication.replicaof),
        "",
        "Host and client port of a leader to replicate from, without automatic failover. The \
         leader's data replaces this node's data.",
    )
    .also(&["slaveof"])
    .at_start(),
    parameter(
        "masterauth",
        Shape::Text,
        Place::Text(|s| &s.replication.masterauth),
        "",
        "Password with which `replicaof` logs in to its leader or Redis source. Nodes that use \
         `join` with `peer-secret` or peer TLS do not need it.",
    )
    .also(&["primaryauth"]),
    parameter(
        "masteruser",
        Shape::Text,
        Place::Text(|s| &s.replication.masteruser),
        "",
        "User name for `masterauth`; empty means `default`.",
    )
    .also(&["primaryuser"]),
    parameter(
        "min-replicas-to-write",
        COUNT,
        Place::Number(|s| &s.replication.min_replicas_to_write),
        "0",
        "Refuse writes while fewer followers are connected; 0 disables the check. `acks` gives \
         a stronger guarantee.",
    )
    .also(&["min-slaves-to-write"]),
    parameter(
        "min-replicas-max-lag",
        COUNT,
        Place::Number(|s| &s.replication.min_replicas_max_lag_seconds),
        "10",
        "A follower counts for `min-replicas-to-write` if it has responded within this many \
         seconds; 0 disables the check.",
    )
    .also(&["min-slaves-max-lag"]),
    parameter(
        "replica-read-only",
        YES_NO,
        Place::Fixed("followers never write locally; see `follower-writes`"),
        "yes",
        "Always yes: followers never write locally.",
    )
    .also(&["slave-read-only"]),
    parameter(
        "replica-serve-stale-data",
        YES_NO,
        Place::Flag(|s| &s.replication.serve_stale_data),
        "yes",
        "Whether a follower serves reads while its link to the leader is down.",
    )
    .also(&["slave-serve-stale-data"]),
    parameter(
        "replica-priority",
        COUNT,
        Place::Number(|s| &s.replication.replica_priority),
        "100",
        "A failover prefers the follower with the lowest value, and never chooses one with 0.",
    )
    .also(&["slave-priority"]),
    parameter(
        "replica-announce-ip",
        Shape::Text,
        Place::Remembered,
        "",
        "A follower is advertised at `client-announce`, or else at the source of its link.",
    )
    .also(&["slave-announce-ip"]),
    parameter(
        "replica-announce-port",
        Shape::Integer(0, 65_535),
        Place::Number(|s| &s.replication.announce_port),
        "0",
        "Client port advertised in ROLE and INFO; 0 means the listening port.",
    )
    .also(&["slave-announce-port"])
    .at_start(),
    parameter(
        "region",
        Shape::Text,
        Place::Text(|s| &s.replication.region),
        "",
        "The name of this node's region or, in leaderless mode, of the node itself. With \
         `regions`, it must be in that list. In single-leader mode, it is a label for placement.",
    )
    .at_start(),
    parameter(
        "region-bandwidth",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.replication.region_bandwidth),
        "0",
        "Replication bandwidth limit to each other region, in bytes per second; 0 means no limit.",
    ),
    parameter(
        "region-joins",
        YES_NO,
        Place::Flag(|s| &s.replication.region_joins),
        "no",
        "Start as a new region or replica, which refuses commands until it has copied the \
         existing data.",
    )
    .at_start(),
    parameter(
        "move-bandwidth",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.replication.move_bandwidth),
        "4194304",
        "Bandwidth limit for moving shards between replicas, in bytes per second; 0 means no \
         limit.",
    ),
    parameter(
        "n",
        Shape::Word(COPIES),
        Place::Word(|s| &s.replication.copies),
        "all",
        "Replication factor: the number of replicas that store each key. KEYSPACE ALTER changes \
         it. With `regions`, it is fixed and must be the same on all nodes.",
    )
    .at_start(),
    parameter(
        "r",
        Shape::Word(QUORUMS),
        Place::Word(|s| &s.replication.read_quorum),
        "1",
        "Read quorum: replicas that must respond to a read, including this node. `quorum` is a \
         majority and `local_quorum` a majority in this zone. CONSISTENCY overrides it per \
         connection.",
    ),
    parameter(
        "w",
        Shape::Word(QUORUMS),
        Place::Word(|s| &s.replication.write_quorum),
        "1",
        "Write quorum: replicas that must store a write before it is acknowledged, including \
         this node. Takes the same values as `r`.",
    ),
    parameter(
        "sloppy",
        YES_NO,
        Place::Flag(|s| &s.replication.sloppy),
        "no",
        "Sloppy quorums with hinted handoff: other nodes stand in for unreachable replicas. \
         This improves availability, but a read may briefly miss an acknowledged write. Set \
         the same value on all nodes.",
    ),
    parameter(
        "ordered-writes",
        Shape::Word(crate::settings::ReplicationSettings::ORDERED_WRITES),
        Place::Word(|s| &s.replication.ordered_writes),
        "auto",
        "The writes that run on their partition's primary in leaderless mode, and pause when that \
         fails. `all` covers all but blind writes such as SET, so INCR, SADD and DEL reply as in \
         Redis. `auto` is `all` with majority quorums or `local_quorum` and `sloppy no`, and \
         otherwise `conditional`. With `local_quorum`, merging writes such as SADD stay in their \
         zone. KEYSPACE ALTER changes it.",
    ),
    parameter(
        "mode",
        Shape::Word(crate::settings::ReplicationSettings::MODES),
        Place::Word(|s| &s.replication.mode),
        "single-leader",
        "The replication mode of a new cluster. Add members with `join`. `leaderless` changes the \
         defaults of `n` to 3 and of `r` and `w` to `quorum`.",
    )
    .at_start(),
    parameter(
        "regions",
        Shape::Checked(region_map::check),
        Place::Text(|s| &s.replication.regions),
        "",
        "Names and peer addresses of all regions (multi-leader) or replicas (leaderless), in \
         the same order on every node: `us=10.0.0.1:7379,eu=10.1.0.1:7379`. A zone prefix, as \
         in `east/a`, spreads the `n` replicas over zones. The mode is fixed when the data \
         directory is created.",
    )
    .at_start(),
    parameter(
        "zone",
        Shape::Text,
        Place::Text(|s| &s.replication.zone),
        "",
        "This node's failure domain within its region. Voters, shards and replicas are spread \
         over zones.",
    )
    .at_start(),
    parameter(
        "availability-zone",
        Shape::Text,
        Place::Text(|s| &s.presentation.availability_zone),
        "",
        "The zone that this node reports to clients, so that they can read in their own. If \
         empty, it reports `zone`. It has no effect on placement.",
    ),
    parameter(
        "member-kind",
        Shape::Word(MEMBER_KINDS),
        Place::Word(|s| &s.replication.member_kind),
        "data",
        "A `witness` only votes; `trefoil witness` sets this. A `read-replica` stores data, and \
         never votes, leads or counts for `acks`.",
    )
    .at_start(),
    parameter(
        "sentinel-name",
        Shape::Checked(names),
        Place::Text(|s| &s.replication.sentinel_name),
        "mymaster",
        "Master names reported to Sentinel clients, separated by spaces. The keyspace name \
         also works.",
    ),
    parameter(
        "repl-backlog-size",
        Shape::Memory(1, ANY),
        Place::Remembered,
        "1048576",
        "Followers catch up from the write-ahead log; see `max-retained-log`.",
    ),
    parameter(
        "repl-backlog-ttl",
        Shape::Integer(0, ANY),
        Place::Remembered,
        "3600",
        "Followers catch up from the write-ahead log; see `max-retained-log`.",
    ),
    parameter("repl-diskless-sync", YES_NO, Place::Remembered, "yes", TRANSFER),
    parameter("repl-diskless-sync-delay", COUNT, Place::Remembered, "5", TRANSFER),
    parameter("repl-diskless-sync-max-replicas", COUNT, Place::Remembered, "0", TRANSFER),
    parameter(
        "repl-diskless-load",
        Shape::Word(&["disabled", "on-empty-db", "swapdb"]),
        Place::Remembered,
        "disabled",
        TRANSFER,
    ),
    parameter(
        "repl-disable-tcp-nodelay",
        YES_NO,
        Place::Remembered,
        "no",
        "Replication links always use TCP_NODELAY.",
    ),
    parameter(
        "replica-lazy-flush",
        YES_NO,
        Place::Remembered,
        "no",
        "A full sync always frees the old data before loading the new.",
    )
    .also(&["slave-lazy-flush"]),
    parameter(
        "replica-ignore-maxmemory",
        YES_NO,
        Place::Fixed("followers only replay the leader's evictions"),
        "yes",
        "Always yes: followers only replay the leader's evictions.",
    )
    .also(&["slave-ignore-maxmemory"]),
    parameter(
        "replica-announced",
        YES_NO,
        Place::Fixed("every follower is listed in ROLE and INFO"),
        "yes",
        "Always yes: every follower is shown in ROLE and INFO.",
    ),
];

const TRANSFER: &str = "A full sync always transfers the leader's snapshot file.";

fn acks(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    let acks = std::str::from_utf8(text).ok().and_then(Acks::parse);
    let acks =
        acks.ok_or("argument must be async, semi-sync:k with k from 1 to 64, sync or cross-zone")?;
    Ok(acks.to_string().into_bytes())
}

/// Validates names that appear in space-separated messages.
fn names(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    const WRONG: &str = "argument must be names of printable characters, separated by spaces";
    let text = std::str::from_utf8(text).map_err(|_| WRONG)?;
    let names: Vec<&str> = text.split_ascii_whitespace().collect();
    if names.iter().all(|name| is_host(name)) { Ok(names.join(" ").into()) } else { Err(WRONG) }
}

/// Accepts `off` or an address. A host name is resolved when it is used.
pub(super) fn address_or_off(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    if text.eq_ignore_ascii_case(b"off") {
        return Ok(b"off".to_vec());
    }
    let is_address = std::str::from_utf8(text)
        .ok()
        .and_then(trefoil_wire::address::split)
        .is_some_and(|(host, _)| is_host(host));
    if is_address { Ok(text.to_vec()) } else { Err("argument must be host:port or off") }
}

/// Validates `replicaof`: a host and a port, or `no one`, as in Redis.
fn leader(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    const WRONG: &str = "argument must be a host and a port, or 'no one'";
    let text = std::str::from_utf8(text).map_err(|_| WRONG)?;
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    match words[..] {
        [] => Ok(vec![]),
        [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => Ok(vec![]),
        [host, port] if is_host(host) && port.parse::<u16>().is_ok() => {
            Ok(format!("{host} {port}").into_bytes())
        }
        _ => Err(WRONG),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_for_peers_is_a_host_and_a_port() {
        for good in ["127.0.0.1:0", "[::1]:7379", "db-1.example:7379", "off"] {
            assert_eq!(address_or_off(good.as_bytes()), Ok(good.as_bytes().to_vec()));
        }
        assert_eq!(address_or_off(b"OFF"), Ok(b"off".to_vec()));
        for wrong in ["", "7379", ":7379", "h:", "h:x", "h:70000", "a b:1"] {
            assert!(address_or_off(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
