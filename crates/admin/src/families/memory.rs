//! MEMORY DOCTOR, MALLOC-STATS and PURGE.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{Availability, Command, CommandError, Flags, Group, Spec, Traits};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::text::bytes;

/// MEMORY DOCTOR mentions memory that exceeds both this and a quarter of the data.
const NOTABLE_BYTES_MIN: u64 = 16 << 20;

const REPORT: Spec = Spec {
    arity: 2,
    group: Group::Server,
    since: "4.0.0",
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    ..Spec::BASE
};

pub(super) const DOCTOR: Command<NodeHandler> = Command::new(
    Spec {
        name: "doctor",
        summary: "Reports this node's memory problems and their remedies.",
        traits: Traits::PROXY_ASKS_LEADER,
        on_proxy: Availability::Yes,
        ..REPORT
    },
    |call| reply_text(call, &diagnose(&call.worker.node)),
);

pub(super) const MALLOC_STATS: Command<NodeHandler> = Command::new(
    Spec {
        name: "malloc-stats",
        flags: Flags::LOADING,
        summary: "Returns the allocator's statistics.",
        ..REPORT
    },
    |call| {
        let report = call.worker.node.memory.allocator.get().map(|it| it.report());
        reply_text(call, report.as_deref().unwrap_or("The allocator has no statistics.\n"))
    },
);

pub(super) const PURGE: Command<NodeHandler> = Command::new(
    Spec {
        name: "purge",
        flags: Flags::LOADING,
        summary: "Returns free memory to the operating system at once.",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..REPORT
    },
    |call| {
        if let Some(allocator) = call.worker.node.memory.allocator.get() {
            allocator.purge();
        }
        call.reply().ok();
        Ok(Flow::Continue)
    },
);

fn reply_text(call: &mut NodeCall<'_>, text: &str) -> Result<Flow, CommandError> {
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Continue)
}

fn diagnose(node: &Node) -> String {
    let (keyspace, stats) = (&node.replica.keyspace, node.memory.allocator_stats());
    let data = keyspace.memory();
    let defragmentation = match node.replica.settings.active_defrag.load(Relaxed) {
        true => "Defragmentation reduces it in the background",
        false => "Run CONFIG SET activedefrag yes",
    };
    let clients = node.client_memory();
    let uses = [
        ("Fragmentation", stats.fragmentation_bytes(), defragmentation),
        ("Free pages", stats.resident.saturating_sub(stats.active), "Run MEMORY PURGE"),
        ("Connections", clients, "See tot-mem in CLIENT LIST, and set maxmemory-clients"),
        (
            "Retained CRDT metadata",
            keyspace.metadata_memory(),
            "Look for an absent or lagging replica",
        ),
        ("Decoded documents", keyspace.caches().memory(), "They are dropped when idle"),
        ("Cached scripts", node.scripting.cache.memory(), "Run SCRIPT FLUSH"),
        (
            "Records that wait for the disk",
            node.replica.log.bytes() as u64,
            "Check the disk's speed",
        ),
        ("Data that waits for eviction", node.eviction_backlog(), "Check maxmemory-policy"),
    ];
    let notable = uses.into_iter().filter(|(_, bytes, _)| *bytes > NOTABLE_BYTES_MIN.max(data / 4));
    let mut findings: Vec<String> =
        notable.map(|(what, size, advice)| format!("{what}: {}. {advice}.", bytes(size))).collect();
    if keyspace.headroom() < node.replica.settings.limits.ceiling.load(Relaxed) / 10 {
        let left = bytes(keyspace.headroom());
        findings.push(format!("The memory limit leaves {left}. Raise it, or lower maxmemory."));
    }
    if !node.replica.settings.evicts()
        && (1..data).contains(&node.replica.settings.maxmemory.load(Relaxed))
    {
        findings.push("The data exceeds maxmemory. Delete keys, or raise it.".into());
    }
    if findings.is_empty() {
        findings.push("No memory problem was found.".into());
    }
    let (data, resident) = (bytes(data), bytes(stats.resident));
    format!("The data takes {data}, and the allocator holds {resident}.\n{}\n", findings.join("\n"))
}
