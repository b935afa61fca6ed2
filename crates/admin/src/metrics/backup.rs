//! Log archiving and scheduled base backups.

use std::fmt;

use trefoil_replica::export::state::ArchiveStatus;

use super::metric::{Metric, Number, Samples, Seen, counter, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge("trefoil_backup_newest_write_age", "Age of the newest archived write.", |seen, out| {
        report(seen, out, |status| age(seen, status.newest_write_ms))
    })
    .seconds(),
    gauge(
        "trefoil_backup_lag",
        "Time since the archive last held all committed writes.",
        |seen, out| report(seen, out, |status| age(seen, status.complete_ms)),
    )
    .seconds(),
    gauge("trefoil_backup_base_age", "Age of the newest base backup.", |seen, out| {
        report(seen, out, |status| age(seen, status.base_ms))
    })
    .seconds(),
    gauge(
        "trefoil_backup_ok",
        "0 while archiving is late, failing or forked, or waits for a base backup.",
        |seen, out| {
            report(seen, out, |status| {
                let is_late =
                    status.is_late(seen.node.replica.settings.backup.lag_limit_ms(), seen.now_ms);
                let is_failing = status.is_forked || status.error().is_some();
                Some((status.is_restorable && !is_late && !is_failing).into())
            })
        },
    ),
    counter(
        "trefoil_backup_gaps",
        "Times that log was dropped before it was archived.",
        |seen, out| report(seen, out, |status| Some(status.gaps.into())),
    ),
];

fn age(seen: &Seen<'_>, at_ms: Option<u64>) -> Option<Number> {
    at_ms.map(|at_ms| seconds(seen.now_ms.saturating_sub(at_ms)).into())
}

fn report(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    number: impl Fn(&ArchiveStatus) -> Option<Number>,
) -> fmt::Result {
    let status = seen.node.replica.backup.archive();
    let is_archiving = status.complete_ms.is_some() && seen.node.replica.replication.is_leading();
    number(&status).filter(|_| is_archiving).map_or(Ok(()), |number| out.put(number))
}
