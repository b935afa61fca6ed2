//! MIGRATION STATUS: what `trefoil migrate` needs to know about one node.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::CommandError;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::Replica;
use trefoil_status::NodeStatus;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::codec::TABLES;

use crate::families::fields::Fields;

pub(super) fn key_count(replica: &Replica) -> u64 {
    (0..TABLES).map(|table| replica.keyspace.sum(|tally| tally.keys(table)).unsigned_abs()).sum()
}

pub(super) fn status(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (node, now_ms) = (&call.worker.node, call.worker.now_ms());
    let (replica, mut fields) = (&node.replica, Fields::default());
    // First, so that the other fields include all that came before these marks.
    fields.list("marks", replica.migration_marks());
    if let Some(import) = replica.import() {
        fields.text("import-id", import.id);
        fields.text("import-token", import.token);
        fields.text("import-sources", import.sources);
    }
    fields.flag("opened", replica.opened_migration().is_some());
    if let Some(fence) = replica.fence() {
        fields.text("fence-id", fence.id);
        fields.text("fence-token", fence.token);
        fields.text("fence-clients", fence.clients);
    }
    // Whatever the reply shows is in force on all workers.
    replica.notice_migration(now_ms);
    replica.log.want_sync();
    fields.number("last", replica.keyspace.sequencer().last_lsn().max(replica.log.appended()).0);
    fields.number("durable", replica.log.durable().0);
    let status = NodeStatus::of(replica, now_ms);
    fields.text("role", status.role_name());
    fields.text("layout", layout(replica));
    fields.number("leaders", leader_count(replica, &status) as u64);
    fields.flag("leaderless", status.topology.is_leaderless());
    let map = replica.members();
    fields.text("region", map.name(map.own()));
    fields.flag("partitioned", !map.is_fully_replicated() || status.topology.is_sharded());
    let view = replica.control_plane.view();
    let member = view.as_ref().and_then(|view| view.state.members.get(&status.node));
    fields.text("peer", member.map(|it| it.addresses.peers.to_string()).unwrap_or_default());
    fields.flag("follows-redis", replica.follows_redis());
    fields.flag("needs-login", node.requires_auth());
    fields.number("keys", key_count(replica));
    fields.number("databases", replica.keyspace.databases.into());
    let limits =
        [&replica.settings.proto_max_bulk_len, &replica.settings.client_query_buffer_limit];
    fields.optional("value-bytes-max", limits.iter().map(|it| it.load(Relaxed)).min());
    fields.number("time-ms", now_ms);
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}

/// The number of nodes that take writes: one for each shard, region or leaderless member.
fn leader_count(replica: &Replica, status: &NodeStatus) -> usize {
    match status.merging {
        Some(_) => replica.members().others().count() + 1,
        None => replica.control_plane.view().map_or(1, |view| view.state.shards.len().max(1)),
    }
}

/// A text that changes with this node's role, its leader's epoch, the members and its keys' range.
fn layout(replica: &Replica) -> String {
    let (generation, epoch) = (replica.replication.role_generation(), replica.replication.epoch());
    let nodes = replica.control_plane.view().map_or(0, |view| view.state.members.len());
    let members = replica.members().names();
    let slots = replica.keyspace.catalog().version(Namespace::Slots);
    let shards = replica.keyspace.holdings().map_or(0, |it| it.serves.bits());
    format!("{generation} {epoch} {nodes} {slots} {shards} {members}")
}
