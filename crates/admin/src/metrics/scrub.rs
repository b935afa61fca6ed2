//! The checks of files and replicas.

use std::fmt;

use trefoil_status::report::ScrubCheck;

use super::metric::{Metric, Number, Samples, Seen, counter, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_scrub_verified_age",
        "Time since the end of the last complete pass. Absent before the first one.",
        |seen, out| of_active(seen, out, |it| Some(seconds(it.verified_age_ms?).into())),
    )
    .seconds()
    .labels(&["check"]),
    gauge(
        "trefoil_scrub_progress_ratio",
        "The part of the current pass that is done, from 0 to 1.",
        |seen, out| of_active(seen, out, |it| Some((it.percent() as f64 / 100.0).into())),
    )
    .labels(&["check"]),
    gauge(
        "trefoil_scrub_unverified",
        "1 if the last pass could not check everything.",
        |seen, out| of_active(seen, out, |it| Some(it.unverified.is_some().into())),
    )
    .labels(&["check"]),
    gauge(
        "trefoil_scrub_faults",
        "Damaged files or differing replicas that are not repaired yet.",
        |seen, out| of_active(seen, out, |it| Some(it.faults.len().into())),
    )
    .labels(&["check"]),
    counter(
        "trefoil_scrub_faults_found",
        "Damaged files or differing replicas that were found.",
        |seen, out| seen.scrub.checks.iter().try_for_each(|it| out.put_for(&[&it.check], it.found)),
    )
    .labels(&["check"]),
    counter("trefoil_scrub_faults_repaired", "Those of them that were repaired.", |seen, out| {
        seen.scrub.checks.iter().try_for_each(|it| out.put_for(&[&it.check], it.repaired))
    })
    .labels(&["check"]),
];

fn of_active(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    number: fn(&ScrubCheck) -> Option<Number>,
) -> fmt::Result {
    let mut known = seen.scrub.active().filter_map(|it| Some((&it.check, number(it)?)));
    known.try_for_each(|(check, number)| out.put_for(&[check], number))
}
