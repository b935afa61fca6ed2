//! The fields of INFO replication about a Redis source and Redis replicas.

use trefoil_replica::redis_links::{LinkPhase, RedisReplica, Source};

use super::sections::InfoContext;
use super::text::Lines;

/// The fields that a Redis replica has.
pub(super) fn as_slave(seen: &InfoContext<'_>, source: &Source, lines: &mut Lines) {
    let status = seen.node.redis.status().clone();
    let is_up = status.phase == LinkPhase::Streaming;
    let idle_s = (seen.now_ms.saturating_sub(status.received_ms) / 1_000).cast_signed();
    lines.field("master_host", &source.host);
    lines.field("master_port", source.port);
    lines.field("master_link_status", if is_up { "up" } else { "down" });
    lines.field("master_last_io_seconds_ago", if is_up { idle_s } else { -1 });
    lines.field(
        "master_sync_in_progress",
        u8::from(matches!(status.phase, LinkPhase::Downloading | LinkPhase::Loading)),
    );
    lines.field("slave_read_repl_offset", status.received_offset);
    lines.field("slave_repl_offset", status.committed_offset);
    // The source's Sentinels must not promote this node.
    lines.field("slave_priority", 0);
    lines.field("slave_read_only", 1);
}

pub(super) fn source(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Some(source) = seen.node.redis_source() else { return };
    lines.field("source", source);
    if seen.node.own_redis_source().is_none() {
        return;
    }
    let status = seen.node.redis.status().clone();
    let end = status.source_offset.filter(|_| status.phase == LinkPhase::Streaming);
    let lag =
        end.map(|end| end.max(status.received_offset).saturating_sub(status.committed_offset));
    lines.field("source_state", format!("{:?}", status.phase).to_lowercase());
    lines.field("source_offset", status.committed_offset);
    lines.field("source_lag_bytes", lag.map_or(-1, u64::cast_signed));
    lines.field("source_sync_bytes", status.sync_bytes);
    lines.field("source_skipped", status.skipped);
    if let Some(error) = status.error {
        lines.field("source_error", error.replace(['\r', '\n'], " "));
    }
}

/// They are not among `connected_slaves`, which counts the nodes that can take over.
pub(super) fn replicas(seen: &InfoContext<'_>, lines: &mut Lines) {
    let (replicas, last) = (seen.node.redis.replicas(), seen.node.keyspace.sequencer().last_lsn());
    lines.field("redis_replicas", replicas.len());
    for (index, RedisReplica { ip, port, acknowledged, received_ms }) in
        replicas.values().enumerate()
    {
        let state = if acknowledged.is_some() { "online" } else { "send_bulk" };
        let lag = last.0.saturating_sub(acknowledged.map_or(0, |lsn| lsn.0));
        let idle_s = seen.now_ms.saturating_sub(*received_ms) / 1_000;
        lines.field(
            &format!("redis_replica{index}"),
            format!("ip={ip},port={port},state={state},lag_records={lag},idle={idle_s}"),
        );
    }
}
