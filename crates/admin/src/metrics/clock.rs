//! The node's time; see docs/clocks.md.

use trefoil_clock::ClockState;

use super::metric::{Metric, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge("trefoil_clock_ok", "1 unless `REPLICATION CLOCK` reports a problem.", |seen, out| {
        out.put(seen.node.replica.clock_status().state == ClockState::Ok)
    }),
    gauge(
        "trefoil_clock_system_ahead",
        "Lead of the system clock over the time in use; negative if it is slow.",
        |seen, out| out.put(seen.node.replica.clock_status().system_ahead_ms as f64 / 1_000.0),
    )
    .seconds(),
    gauge(
        "trefoil_clock_stamps_ahead",
        "Lead of the newest timestamp over the time in use, in multi-leader and leaderless modes.",
        |seen, out| out.put(seconds(seen.node.replica.clock_status().stamps_ahead_ms)),
    )
    .seconds(),
];
