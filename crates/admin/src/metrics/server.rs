//! Metrics of clients, commands and network traffic.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::table::TABLE;
use trefoil_replica::feed::outbox::Kind as Channels;
use trefoil_store::Count;
use trefoil_telemetry::counters::Calls;

use super::metric::{Metric, Samples, Seen, counter, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge("trefoil_start_time", "Unix time at which the node started serving.", |seen, out| {
        out.put(seconds(seen.node.counters.started_ms()))
    })
    .seconds(),
    gauge("trefoil_workers", "Threads that run commands.", |seen, out| {
        out.put(seen.node.replica.workers)
    }),
    gauge("trefoil_connected_clients", "Open client connections.", |seen, out| {
        out.put(seen.node.client_counts.open())
    }),
    gauge("trefoil_max_clients", "The maxclients limit.", |seen, out| {
        out.put(seen.node.replica.settings.maxclients.load(Relaxed))
    }),
    gauge("trefoil_blocked_clients", "Clients waiting in a blocked command.", |seen, out| {
        out.put(seen.node.counters.waiting.load(Relaxed) + seen.node.replica.held_clients() as u64)
    }),
    counter("trefoil_connections_received", "Connections accepted.", |seen, out| {
        out.put(seen.node.client_counts.accepted())
    }),
    counter(
        "trefoil_connections_rejected",
        "Connections refused because of maxclients.",
        |seen, out| out.put(seen.node.client_counts.refused()),
    ),
    counter("trefoil_net_input", "Bytes received from clients.", |seen, out| {
        out.put(seen.totals.input_bytes)
    })
    .bytes(),
    counter("trefoil_net_output", "Bytes sent to clients.", |seen, out| {
        out.put(seen.totals.output_bytes)
    })
    .bytes(),
    counter(
        "trefoil_commands_processed",
        "Commands executed, including those that failed.",
        |seen, out| out.put(seen.totals.commands),
    ),
    counter(
        "trefoil_command_calls",
        "Calls per command; unused commands are omitted.",
        |seen, out| by_command(seen, out, |calls| &calls.run),
    )
    .labels(&["command"]),
    counter(
        "trefoil_command_duration",
        "Execution time per command, excluding waits for fsync and replication.",
        |seen, out| {
            for_commands(
                seen,
                |calls| &calls.nanos,
                |name, nanos| out.put_for(&[name], nanos as f64 / 1e9),
            )
        },
    )
    .seconds()
    .labels(&["command"]),
    counter(
        "trefoil_command_failures",
        "Calls that ran and returned an error, per command.",
        |seen, out| by_command(seen, out, |calls| &calls.failed),
    )
    .labels(&["command"]),
    counter(
        "trefoil_command_rejections",
        "Calls rejected before execution, per command.",
        |seen, out| by_command(seen, out, |calls| &calls.rejected),
    )
    .labels(&["command"]),
    counter("trefoil_error_replies", "Error replies, by error code.", |seen, out| {
        for (code, count) in seen.node.counters.errors() {
            out.put_for(&[&code], count)?;
        }
        Ok(())
    })
    .labels(&["error"]),
    gauge("trefoil_pubsub_channels", "Channels with at least one subscriber.", |seen, out| {
        let hub = &seen.node.hub;
        out.put_for(&["plain"], hub.channels(Channels::Plain, None).len())?;
        out.put_for(&["shard"], hub.channels(Channels::Shard, None).len())
    })
    .labels(&["kind"]),
    gauge("trefoil_pubsub_patterns", "Patterns with at least one subscriber.", |seen, out| {
        out.put(seen.node.hub.patterns())
    }),
];

/// Writes one sample for each command with a nonzero count.
fn by_command(seen: &Seen<'_>, out: &mut Samples<'_>, count: fn(&Calls) -> &Count) -> fmt::Result {
    for_commands(seen, count, |name, calls| out.put_for(&[name], calls))
}

/// Calls `put` for each command with a nonzero count. Subcommands appear under their full names.
fn for_commands(
    seen: &Seen<'_>,
    count: fn(&Calls) -> &Count,
    mut put: impl FnMut(&str, u64) -> fmt::Result,
) -> fmt::Result {
    for entry in TABLE.with_subcommands() {
        let sum = seen.node.counters.sum_calls(entry.id, count);
        if sum > 0 {
            put(&entry.full_name, sum)?;
        }
    }
    Ok(())
}
