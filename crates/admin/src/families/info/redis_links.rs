//! The fields of INFO replication about a Redis source and Redis replicas.

use trefoil_replica::export::redis_links::{LinkPhase, RedisReplica, Source};

use super::sections::InfoContext;
use super::text::Lines;

/// The fields that a Redis replica has.
pub(super) fn as_slave(seen: &InfoContext<'_>, source: &Source, lines: &mut Lines) {
    let status = seen.node.replica.redis.status().clone();
    let is_up = status.phase() == LinkPhase::Streaming;
    let received_ms = status.links.iter().map(|link| link.received_ms).min().unwrap_or(seen.now_ms);
    let idle_s = (seen.now_ms.saturating_sub(received_ms) / 1_000).cast_signed();
    lines.field("master_host", &source.host);
    lines.field("master_port", source.port);
    lines.field("master_link_status", if is_up { "up" } else { "down" });
    lines.field("master_last_io_seconds_ago", if is_up { idle_s } else { -1 });
    lines.field(
        "master_sync_in_progress",
        u8::from(matches!(status.phase(), LinkPhase::Downloading | LinkPhase::Loading)),
    );
    lines.field("slave_read_repl_offset", status.total(|link| link.received_offset));
    lines.field("slave_repl_offset", status.total(|link| link.committed_offset));
    // The source's Sentinels must not promote this node.
    lines.field("slave_priority", 0);
    lines.field("slave_read_only", 1);
}

pub(super) fn source(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Some(source) = seen.node.replica.redis_source() else { return };
    lines.field("source", &source);
    if seen.node.replica.own_redis_source().is_none() {
        return;
    }
    let status = seen.node.replica.redis.status().clone();
    let known = |number: Option<u64>| number.map_or(-1, u64::cast_signed);
    lines.field("source_state", status.phase().name());
    lines.field("source_offset", status.total(|link| link.committed_offset));
    lines.field("source_lag_bytes", known(status.lag_bytes()));
    lines.field("source_lag_ms", known(status.lag_ms(seen.now_ms)));
    lines.field("source_sync_bytes", status.total(|link| link.sync_bytes));
    lines.field("source_skipped", status.total(|link| link.skipped));
    let own = &seen.node.replica.settings;
    if let Some(missing) = status.links.iter().find_map(|link| link.settings.missing_from(own)) {
        lines.field("source_settings_missing", missing);
    }
    if status
        .links
        .iter()
        .any(|it| it.phase == LinkPhase::Streaming && it.settings.events.is_none())
    {
        lines.field("source_settings_unknown", "notify-keyspace-events");
    }
    if let Some(error) = status.error() {
        lines.field("source_error", error.replace(['\r', '\n'], " "));
    }
    if !source.is_cluster {
        return;
    }
    let links = || status.links.iter().filter(|link| !link.primary.is_empty());
    lines.field("source_primaries", links().count());
    for (index, link) in links().enumerate() {
        let (address, state, offset) = (&link.primary, link.phase.name(), link.committed_offset);
        let lag = known(link.lag_bytes());
        lines.field(
            &format!("source_primary{index}"),
            format!("address={address},state={state},offset={offset},lag_bytes={lag}"),
        );
    }
}

/// They are not among `connected_slaves`, which counts the nodes that can take over.
pub(super) fn replicas(seen: &InfoContext<'_>, lines: &mut Lines) {
    let (replicas, last) =
        (seen.node.replica.redis.replicas(), seen.node.replica.keyspace.sequencer().last_lsn());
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
