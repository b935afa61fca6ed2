//! The standard process metrics, and readiness.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::version;
use trefoil_node::certificates::Purpose;
use trefoil_replica::health::Cause;
use trefoil_replica::health::problems::problems;
use trefoil_replica::health::readiness::readiness;
use trefoil_telemetry::server_log::SERVER_LOG;

use super::metric::{Kind, Measure, Metric, Samples, Seen, Source, gauge, info};

type Read = fn(Option<&Seen<'_>>, &mut Samples<'_>) -> std::fmt::Result;

const fn always(name: &'static str, help: &'static str, kind: Kind, read: Read) -> Metric {
    let source = Source::Always(read);
    Metric { name, kind, measure: Measure::Plain, labels: &[], help, source }
}

pub(super) const METRICS: &[Metric] = &[
    always(
        "trefoil_ready",
        "1 if the node is ready to serve clients, otherwise 0.",
        Kind::Gauge,
        |seen, out| out.put(seen.is_some_and(|seen| readiness(&seen.node.replica).is_ok())),
    ),
    gauge(
        "trefoil_problem",
        "1 while the node has a problem of this cause. docs/troubleshooting.md explains each.",
        |seen, out| {
            let found = problems(&seen.node.replica, seen.now_ms);
            Cause::ALL.iter().try_for_each(|cause| {
                let is_found = found.iter().any(|problem| problem.cause == *cause);
                out.put_for(&[cause.name(), cause.severity().name()], is_found)
            })
        },
    )
    .labels(&["cause", "severity"]),
    gauge(
        "trefoil_cluster_health",
        "The health that `trefoil status` shows for this node's cluster: 0 if healthy, 1 if \
         degraded and 2 if down. A proxy does not report it.",
        |seen, out| seen.health.map_or(Ok(()), |health| out.put(u64::from(health.code()))),
    ),
    always(
        "trefoil_certificate_expiry_timestamp",
        "The Unix time at which a loaded certificate expires: `server`, `peer`, or one of their \
         issuers, `server-ca` and `peer-ca`.",
        Kind::Gauge,
        |_, out| {
            Purpose::MONITORED.iter().try_for_each(|(purpose, label, _)| {
                purpose.loaded().map_or(Ok(()), |it| out.put_for(&[label], it.expires_s))
            })
        },
    )
    .seconds()
    .labels(&["certificate"]),
    always(
        "trefoil_server_log_dropped_lines",
        "Lines of the server log that were dropped because its output was blocked or failed.",
        Kind::Counter,
        |_, out| out.put(SERVER_LOG.dropped.load(Relaxed)),
    ),
    always("process_cpu", "User and system CPU time.", Kind::Counter, |_, out| {
        let cpu = trefoil_platform::cpu_time();
        out.put(cpu.user + cpu.system)
    })
    .seconds(),
    always("process_resident_memory", "Resident memory of the process.", Kind::Gauge, |_, out| {
        out.put(trefoil_platform::resident_bytes())
    })
    .bytes(),
    always("process_open_fds", "Open file descriptors.", Kind::Gauge, |_, out| {
        out.put(trefoil_platform::open_descriptors())
    }),
    info(
        "trefoil",
        "The Trefoil version and the Redis version that it reports to clients.",
        |seen, out| {
            let redis_version = seen.node.replica.settings.presentation.redis_version();
            out.put_for(&[version::TREFOIL_VERSION, &redis_version], 1u64)
        },
    )
    .labels(&["version", "redis_version"]),
];
