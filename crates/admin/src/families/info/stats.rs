//! INFO stats.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::acl::log::Cause;
use trefoil_node::node::Node;
use trefoil_replica::feed::outbox::Kind;
use trefoil_telemetry::server_log::SERVER_LOG;
use trefoil_telemetry::timing::LogKind;

use super::replication;
use super::sections::InfoContext;
use super::text::Lines;

pub(super) fn stats(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Node { counters, hub, .. } = seen.node;
    let keyspace = &seen.node.replica.keyspace;
    traffic(seen, lines);
    lines.field("expired_keys", keyspace.sum(|tally| &tally.expired));
    let expired_fields = keyspace.sum(|tally| &tally.expired_fields);
    lines.field("expired_fields", expired_fields);
    lines.field("expired_subkeys", expired_fields);
    let memory = &seen.node.memory;
    lines.field("expired_stale_perc", format_args!("{:.2}", memory.expired_ratio() * 100.0));
    lines.field("expired_time_cap_reached_count", counters.events.expiry_time_caps.load(Relaxed));
    let expiry_ms = counters.events.expiry_nanos.load(Relaxed) / 1_000_000;
    lines.field("expire_cycle_cpu_milliseconds", expiry_ms);
    lines.field("active_defrag_hits", memory.defrag_hits.load(Relaxed));
    lines.field("active_defrag_misses", memory.defrag_misses.load(Relaxed));
    lines.field("total_active_defrag_time", counters.defragmenting.total_ms.load(Relaxed));
    lines.field("current_active_defrag_time", counters.defragmenting.current_ms.load(Relaxed));
    lines.field("evicted_keys", keyspace.sum(|tally| &tally.evicted));
    lines.field("evicted_clients", seen.node.clients.evicted.load(Relaxed));
    lines.field("evicted_scripts", seen.node.scripting.cache.evicted.load(Relaxed));
    lines.field("total_eviction_exceeded_time", counters.over_limit.total_ms.load(Relaxed));
    lines.field("current_eviction_exceeded_time", counters.over_limit.current_ms.load(Relaxed));
    lines.field("large_documents", keyspace.large_documents().count());
    lines.field("keyspace_hits", keyspace.sum(|tally| &tally.hits));
    lines.field("keyspace_misses", keyspace.sum(|tally| &tally.misses));
    lines.field("exclusive_script_runs", seen.node.scripting.exclusive_runs.load(Relaxed));
    lines.field("slow_script_restarts", seen.node.scripting.slow_restarts.load(Relaxed));
    lines.field("script_lock_conflicts", seen.node.scripting.conflict_restarts.load(Relaxed));
    let (cross_slot_calls, age_ms) = seen.node.cross_slot.total(seen.now_ms);
    lines.field("cross_slot_calls", cross_slot_calls);
    lines.field("cross_slot_last_ms_ago", age_ms.map_or(-1, |ms| ms as i64));
    lines.field("tracking_total_keys", seen.node.tracking.table.keys());
    lines.field("tracking_total_items", seen.node.tracking.table.items());
    lines.field("tracking_total_prefixes", seen.node.tracking.prefixes());
    lines.field("pubsub_channels", hub.channels(Kind::Plain, None).len());
    lines.field("pubsub_patterns", hub.patterns());
    lines.field("pubsubshard_channels", hub.channels(Kind::Shard, None).len());
    lines.field("keyspace_event_listeners", seen.node.replica.notifier.listeners());
    lines.field("latest_fork_usec", 0);
    lines.field("total_forks", 0);
    // MIGRATE closes its connection after each transfer.
    lines.field("migrate_cached_sockets", 0);
    lines.field("slowlog_len", seen.node.replica.timing.command_log(LogKind::Slow).len());
    lines.field("total_records_logged", keyspace.sum(|tally| &tally.records));
    let errors: u64 = counters.errors().iter().map(|(_, count)| count).sum();
    lines.field("total_error_replies", errors);
    lines.field("acl_access_denied_auth", seen.node.acl.log.count(Cause::Auth));
    lines.field("acl_access_denied_cmd", seen.node.acl.log.count(Cause::Command));
    lines.field("acl_access_denied_key", seen.node.acl.log.count(Cause::Key));
    lines.field("acl_access_denied_channel", seen.node.acl.log.count(Cause::Channel));
    replication::stats(seen.node, lines);
}

/// The connections, their bytes, and the event loops that serve them.
fn traffic(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Node { counters, client_counts, .. } = seen.node;
    let (totals, rates) = (seen.counters, counters.rates());
    let kilobytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    lines.field("total_connections_received", client_counts.accepted());
    lines.field("total_commands_processed", totals.commands);
    lines.field("instantaneous_ops_per_sec", rates.commands);
    lines.field("total_net_input_bytes", totals.input_bytes);
    lines.field("total_net_output_bytes", totals.output_bytes);
    lines.field("total_net_repl_input_bytes", totals.replication_input_bytes);
    lines.field("total_net_repl_output_bytes", totals.replication_output_bytes);
    lines.field("total_net_cluster_slot_import_bytes", counters.links.slot_import.received());
    lines.field("total_net_cluster_slot_export_bytes", counters.links.slot_export.sent());
    let eviction_bytes = seen.node.remote_eviction.sent_bytes.load(Relaxed);
    lines.field("total_net_eviction_output_bytes", eviction_bytes);
    lines.field("instantaneous_input_kbps", kilobytes(rates.input_bytes));
    lines.field("instantaneous_output_kbps", kilobytes(rates.output_bytes));
    lines.field("instantaneous_input_repl_kbps", kilobytes(rates.replication_input_bytes));
    lines.field("instantaneous_output_repl_kbps", kilobytes(rates.replication_output_bytes));
    lines.field("rejected_connections", client_counts.refused());
    lines.field("total_reads_processed", counters.sum_traffic(|traffic| &traffic.reads));
    lines.field("total_writes_processed", counters.sum_traffic(|traffic| &traffic.writes));
    let closed = counters.events.input_limit_disconnections.load(Relaxed);
    lines.field("client_query_buffer_limit_disconnections", closed);
    let closed = counters.events.output_limit_disconnections.load(Relaxed);
    lines.field("client_output_buffer_limit_disconnections", closed);
    lines.field("server_log_dropped_lines", SERVER_LOG.dropped.load(Relaxed));
    lines.field("eventloop_cycles", totals.turns);
    lines.field("eventloop_duration_sum", totals.turn_micros);
    lines.field("instantaneous_eventloop_cycles_per_sec", rates.turns);
    let turn_micros = rates.turn_micros.checked_div(rates.turns).unwrap_or(0);
    lines.field("instantaneous_eventloop_duration_usec", turn_micros);
}
