//! The default home, the rules, and the commands that are forwarded to homes.

use std::fmt;

use trefoil_clock::SortedSet;
use trefoil_replica::merging::homes::Forwarded;
use trefoil_status::HomeFigures;

use super::metric::{Metric, Number, Samples, Seen, counter, gauge, seconds};

const HOME: &[&str] = &["home"];

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_home_default",
        "1 for the default home's state: active, changing, unreachable or orphaned. The home is * \
         if ordered commands are local.",
        default_home,
    )
    .labels(&["home", "state"]),
    gauge(
        "trefoil_home_rules",
        "Rules that are active, changing, unreachable or orphaned. One that is being removed has \
         an empty home, and a local one has *.",
        rules,
    )
    .labels(&["home", "state"]),
    gauge(
        "trefoil_home_overlaps",
        "Forced changes of a rule or of the default home that some region has not learned of; \
         absent on proxies.",
        |seen, out| seen.homes.iter().filter_map(|it| it.overlaps).try_for_each(|it| out.put(it)),
    ),
    counter(
        "trefoil_home_forwarded_commands",
        "Commands that were forwarded to a home in another region, and answered.",
        |seen, out| each(seen, out, |it| it.commands.into()),
    )
    .labels(HOME),
    counter("trefoil_home_timed_commands", "Forwarded commands that cannot block.", |seen, out| {
        each(seen, out, |it| it.timed.into())
    })
    .labels(HOME),
    counter("trefoil_home_forwarding", "The sum of the timed commands' latencies.", |seen, out| {
        each(seen, out, |it| seconds(it.total_ms).into())
    })
    .seconds()
    .labels(HOME),
];

fn default_home(seen: &Seen<'_>, out: &mut Samples<'_>) -> fmt::Result {
    let Some((home, current)) = seen.homes.as_ref().and_then(|it| it.default.as_ref()) else {
        return Ok(());
    };
    let mut states = HomeFigures::STATES.into_iter();
    states.try_for_each(|state| out.put_for(&[home, state.name()], usize::from(state == *current)))
}

fn rules(seen: &Seen<'_>, out: &mut Samples<'_>) -> fmt::Result {
    let rules = || seen.homes.iter().flat_map(|homes| &homes.rules);
    for home in SortedSet::from_iter(rules().map(|(home, _)| home)) {
        for state in HomeFigures::STATES {
            let count = rules().filter(|rule| rule.0 == *home && rule.1 == state).count();
            out.put_for(&[home, state.name()], count)?;
        }
    }
    Ok(())
}

fn each(seen: &Seen<'_>, out: &mut Samples<'_>, number: fn(&Forwarded) -> Number) -> fmt::Result {
    let mut homes = seen.homes.iter().flat_map(|homes| &homes.forwarded);
    homes.try_for_each(|(home, figures)| out.put_for(&[home], number(figures)))
}
