//! The link to a Redis source during a migration.

use std::fmt;

use trefoil_replica::export::redis_links::{LinkPhase, SourceStatus};

use super::metric::{Metric, Number, Samples, Seen, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_source_streaming",
        "1 while the source's writes are applied; 0 during a full sync or while a link is down.",
        |seen, out| report(seen, out, |it| Some((it.phase() == LinkPhase::Streaming).into())),
    ),
    gauge(
        "trefoil_source_lag",
        "Age of the oldest write that is not committed here.",
        |seen, out| report(seen, out, |status| Some(seconds(status.lag_ms(seen.now_ms)?).into())),
    )
    .seconds(),
    gauge(
        "trefoil_source_lag_bytes",
        "Bytes of the source's replication stream that are not committed here.",
        |seen, out| report(seen, out, |status| status.lag_bytes().map(Number::from)),
    ),
    gauge("trefoil_source_skipped", "Keys and commands that were left out.", |seen, out| {
        report(seen, out, |status| Some(status.total(|link| link.skipped).into()))
    }),
];

fn report(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    number: impl Fn(&SourceStatus) -> Option<Number>,
) -> fmt::Result {
    let number = seen
        .node
        .replica
        .own_redis_source()
        .and_then(|_| number(&seen.node.replica.redis.status()));
    number.map_or(Ok(()), |number| out.put(number))
}
