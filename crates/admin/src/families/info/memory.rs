//! INFO memory and MEMORY STATS: two views of the same figures.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{Availability, Command, CommandError, Group, Spec, Traits};
use trefoil_node::node::{AllocatorStats, Node};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::Replica;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::INDEX_BYTES;

use super::sections::InfoContext;
use super::text::Lines;

pub(in crate::families) const MEMORY_STATS: Command<NodeHandler> = Command::new(
    Spec {
        name: "stats",
        arity: 2,
        group: Group::Server,
        since: "4.0.0",
        summary: "Returns the memory usage of this node by category.",
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        traits: Traits::PROXY_ASKS_LEADER,
        on_proxy: Availability::Yes,
        ..Spec::BASE
    },
    stats,
);

/// Memory usage in bytes.
struct Usage {
    /// Entries and their index.
    data: u64,
    /// CRDT metadata.
    metadata: u64,
    /// The sum of both, which `maxmemory` limits.
    used: u64,
    peak: u64,
    resident: u64,
    /// The buffers and the state of all connections.
    clients: u64,
}

impl Usage {
    fn measure(node: &Node) -> Usage {
        let (data, metadata) =
            (node.replica.keyspace.memory(), node.replica.keyspace.metadata_memory());
        let used = data + metadata + node.replica.keyspace.caches().memory();
        let clients = node.client_memory();
        let (peak, resident) =
            (node.counters.memory_peak().max(used), trefoil_platform::resident_bytes());
        Usage { data, metadata, used, peak, resident, clients }
    }

    fn fragmentation_ratio(&self) -> f64 {
        if self.used == 0 { 0.0 } else { self.resident as f64 / self.used as f64 }
    }

    fn fragmentation_bytes(&self) -> i64 {
        self.resident as i64 - self.used as i64
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 100.0 } else { part as f64 * 100.0 / whole as f64 }
}

/// Writes the Memory section of INFO.
pub(super) fn memory(seen: &InfoContext<'_>, lines: &mut Lines) {
    let memory = &seen.node.memory;
    let Replica { settings, keyspace, log, applier, .. } = &*seen.node.replica;
    let usage @ Usage { data, metadata, used, peak, .. } = Usage::measure(seen.node);
    lines.bytes("used_memory", used);
    lines.bytes("used_memory_rss", usage.resident);
    lines.bytes("used_memory_peak", peak);
    lines.field("used_memory_peak_perc", format_args!("{:.2}%", percent(used, peak)));
    lines.field("used_memory_overhead", used - data);
    // An empty node has no data, and `used_memory` counts nothing else.
    lines.field("used_memory_startup", 0);
    lines.field("used_memory_dataset", data);
    lines.field("used_memory_dataset_perc", format_args!("{:.2}%", percent(data, used)));
    lines.bytes("used_memory_crdt_metadata", metadata);
    lines.bytes("total_system_memory", trefoil_platform::machine_bytes());
    scripts(seen.node, lines);
    lines.bytes("maxmemory", settings.maxmemory.load(Relaxed));
    lines.field("maxmemory_derived", u8::from(settings.limits.is_derived()));
    lines.bytes("cgroup_memory_limit", settings.limits.memory.load(Relaxed));
    let policy = trefoil_config::POLICIES.get(usize::from(settings.maxmemory_policy.load(Relaxed)));
    lines.field("maxmemory_policy", policy.copied().unwrap_or_default());
    lines.field("mem_fragmentation_ratio", format_args!("{:.2}", usage.fragmentation_ratio()));
    lines.field("mem_fragmentation_bytes", usage.fragmentation_bytes());
    // Followers are fed from the log on disk.
    lines.field("mem_replication_backlog", 0);
    let unsent = seen.node.replica.traffic.unsent_bytes.load(Relaxed);
    lines.field("mem_clients_slaves", unsent);
    lines.field("mem_total_replication_buffers", unsent);
    lines.field("mem_replicas_repl_buffer", applier.bytes());
    lines.field("mem_not_counted_for_evict", unsent + log.bytes() as u64 + applier.bytes() as u64);
    lines.field("mem_clients_normal", usage.clients);
    lines.field("mem_client_sessions", seen.node.replica.sessions.memory());
    lines.field("mem_tracking_table", seen.node.tracking.table.memory());
    lines.field("mem_log_buffer", log.bytes());
    lines.field("mem_aof_buffer", log.bytes());
    lines.field("mem_apply_queue", applier.bytes());
    let conflict_log = keyspace.conflicts().map_or(0, |log| log.memory());
    lines.field("mem_conflict_log", conflict_log + keyspace.claims_memory());
    lines.field("mem_document_cache", keyspace.caches().memory());
    lines.field("mem_allocator", memory.allocator.get().map_or("libc", |it| it.name()));
    let stats @ AllocatorStats { allocated, active, resident } = memory.allocator_stats();
    lines.field("allocator_allocated", allocated);
    lines.field("allocator_active", active);
    lines.field("allocator_resident", resident);
    lines.field("allocator_frag_ratio", format_args!("{:.2}", percent(active, allocated) / 100.0));
    lines.field("allocator_frag_bytes", stats.fragmentation_bytes());
    lines.field("allocator_rss_ratio", format_args!("{:.2}", percent(resident, active) / 100.0));
    lines.field("allocator_rss_bytes", resident.saturating_sub(active));
    lines.field(
        "rss_overhead_ratio",
        format_args!("{:.2}", percent(usage.resident, resident) / 100.0),
    );
    lines.field("rss_overhead_bytes", usage.resident as i64 - resident as i64);
    lines.field("active_defrag_running", memory.defrag_percent.load(Relaxed));
    lines.field("eviction_backlog_bytes", seen.node.eviction_backlog());
    lines.field("lazyfree_pending_objects", keyspace.lazy_free().pending.load(Relaxed));
    lines.field("lazyfreed_objects", keyspace.lazy_free().freed.load(Relaxed));
}

fn scripts(node: &Node, lines: &mut Lines) {
    let (heaps, cache) = (node.scripting.heap_bytes(), &node.scripting.cache);
    let libraries = node.replica.keyspace.catalog().entries(Namespace::Functions);
    let sources: u64 = libraries.iter().map(|(_, source)| source.len() as u64).sum();
    lines.bytes("used_memory_lua", heaps);
    lines.field("used_memory_vm_eval", heaps);
    lines.bytes("used_memory_vm_total", heaps);
    lines.bytes("used_memory_scripts", cache.memory());
    lines.field("used_memory_scripts_eval", cache.memory());
    lines.field("number_of_cached_scripts", cache.count());
    lines.field("used_memory_functions", sources);
    lines.field("number_of_libraries", libraries.len());
}

fn stats(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = &*call.worker.node;
    let usage = Usage::measure(node);
    let databases = (0..TABLES)
        .map(|db| (db, node.replica.keyspace.len(db), node.replica.keyspace.deadlines(db)));
    let databases: Vec<_> = databases.filter(|&(_, keys, _)| keys > 0).collect();
    let keys: u64 = databases.iter().map(|(_, keys, _)| keys).sum();
    let allocator = node.memory.allocator_stats();
    let integers = [
        ("peak.allocated", usage.peak as i64),
        ("total.allocated", usage.used as i64),
        ("startup.allocated", 0),
        ("replication.backlog", 0),
        ("clients.normal", usage.clients as i64),
        ("aof.buffer", node.replica.log.bytes() as i64),
        ("lua.caches", node.scripting.heap_bytes() as i64),
        ("overhead.total", usage.metadata as i64),
        ("keys.count", keys as i64),
        ("keys.bytes-per-key", usage.used.checked_div(keys).unwrap_or(0) as i64),
        ("dataset.bytes", usage.data as i64),
        ("allocator.allocated", allocator.allocated as i64),
        ("allocator.active", allocator.active as i64),
        ("allocator.resident", allocator.resident as i64),
        ("allocator-fragmentation.bytes", allocator.fragmentation_bytes() as i64),
        ("fragmentation.bytes", usage.fragmentation_bytes()),
    ];
    let ratios = [
        ("fragmentation", usage.fragmentation_ratio()),
        ("dataset.percentage", percent(usage.data, usage.used)),
        ("peak.percentage", percent(usage.used, usage.peak)),
    ];
    let mut reply = call.reply();
    reply.map(integers.len() + ratios.len() + databases.len());
    for (name, value) in integers {
        reply.bulk(name.as_bytes());
        reply.integer(value);
    }
    for (name, value) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(value);
    }
    for (db, keys, deadlines) in databases {
        reply.bulk(format!("db.{db}").as_bytes());
        reply.map(2);
        reply.bulk(b"overhead.hashtable.main");
        reply.integer(keys as i64 * INDEX_BYTES);
        reply.bulk(b"overhead.hashtable.expires");
        reply.integer(deadlines as i64 * INDEX_BYTES);
    }
    Ok(Flow::Continue)
}
