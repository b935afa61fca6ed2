//! INFO commandstats, errorstats and latencystats.

use trefoil_node::table::TABLE;
use trefoil_telemetry::counters::Calls;

use super::sections::InfoContext;
use super::text::Lines;

pub(super) fn commandstats(seen: &InfoContext<'_>, lines: &mut Lines) {
    for entry in TABLE.with_subcommands() {
        let sum = |count: fn(&Calls) -> &trefoil_store::Count| {
            seen.node.counters.sum_calls(entry.id, count)
        };
        let run = sum(|calls| &calls.run);
        let (failed, rejected) = (sum(|calls| &calls.failed), sum(|calls| &calls.rejected));
        if run + rejected == 0 {
            continue;
        }
        let micros = sum(|calls| &calls.nanos) / 1_000;
        let each = if run == 0 { 0.0 } else { micros as f64 / run as f64 };
        lines.field(
            &format!("cmdstat_{}", entry.full_name),
            format_args!(
                "calls={run},usec={micros},usec_per_call={each:.2},rejected_calls={rejected},\
                 failed_calls={failed}"
            ),
        );
    }
}

pub(super) fn errorstats(seen: &InfoContext<'_>, lines: &mut Lines) {
    for (code, count) in seen.node.counters.errors() {
        lines.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// Writes each command's latency percentiles, in microseconds.
pub(super) fn latencystats(seen: &InfoContext<'_>, lines: &mut Lines) {
    let percentiles = seen.node.replica.settings.timing.percentiles();
    if percentiles.is_empty() || !seen.tracks_latency {
        return;
    }
    for entry in TABLE.with_subcommands() {
        let latency = seen.node.counters.latency(entry.id);
        if latency.total() == 0 {
            continue;
        }
        let shown = percentiles.iter().map(|(name, percent)| {
            let nanos = latency.percentile(*percent);
            format!("p{name}={}.{:03}", nanos / 1_000, nanos % 1_000)
        });
        let shown: Vec<String> = shown.collect();
        let name = format!("latency_percentiles_usec_{}", entry.full_name);
        lines.field(&name, shown.join(","));
    }
}
