//! Metrics of memory and disk against their limits.

use std::fmt;

use trefoil_replica::health::capacity::Usage;

use super::metric::{Metric, Samples, Seen, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_capacity_used",
        "The use of `memory`, or of the `disk` that holds the data directory.",
        |seen, out| each(seen, out, |usage| Some(usage.used as f64)),
    )
    .bytes()
    .labels(&["resource"]),
    gauge(
        "trefoil_capacity_limit",
        "maxmemory or else the cgroup's ceiling, and the size of the disk. Absent without a limit.",
        |seen, out| each(seen, out, |usage| Some(usage.limit? as f64)),
    )
    .bytes()
    .labels(&["resource"]),
    gauge(
        "trefoil_capacity_left",
        "Time until the limit is reached. Absent without steady growth, or if keys are evicted.",
        |seen, out| each(seen, out, |usage| usage.left_ms().map(seconds)),
    )
    .seconds()
    .labels(&["resource"]),
];

fn each(seen: &Seen<'_>, out: &mut Samples<'_>, read: fn(Usage) -> Option<f64>) -> fmt::Result {
    let replica = &seen.node.replica;
    for (name, usage) in
        [("memory", Some(Usage::of_memory(replica))), ("disk", Usage::of_disk(replica))]
    {
        if let Some(value) = usage.and_then(read) {
            out.put_for(&[name], value)?;
        }
    }
    Ok(())
}
