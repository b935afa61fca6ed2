//! How long writes pause when the leader fails, and how many are lost, beside Valkey with Sentinel.

use crate::bench::figures::Unit;
use crate::bench::round::Round;
use crate::bench::servers::Server;
use crate::failover::{Fault, measure_outage, measure_sentinel_outage};

/// Trefoil's default. It is also given to Sentinel, as `down-after-milliseconds`.
pub(in crate::bench) const FAILOVER_TIMEOUT_MS: u32 = 1_500;

const FAULTS: [(&str, Fault); 3] = [
    ("leader killed", Fault::Kill),
    ("leader frozen", Fault::Pause),
    ("leader partitioned", Fault::Isolate),
];

/// The baseline is left out, because the result depends on timers and not on speed.
pub(super) fn measure(round: &mut Round<'_>) {
    let plan = round.plan;
    for (workload, fault) in FAULTS {
        round.each(&[Server::Trefoil, Server::Valkey], workload, |turn| {
            let server = turn.server;
            let folder = plan.scratch.join(format!("{server}-{}", fault.name()));
            let measure =
                if server.is_trefoil() { measure_outage } else { measure_sentinel_outage };
            let outage = measure(&plan.binaries[&server], &folder, fault, FAILOVER_TIMEOUT_MS)?;
            turn.add("Until every client writes again", Unit::Milliseconds, outage.all_ms);
            turn.add("Acknowledged writes lost", Unit::Count, outage.lost as f64);
            Ok(())
        });
    }
}
