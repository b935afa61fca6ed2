//! `trefoil region evacuate` and `resume`, for a region that is running.

use std::time::Duration;
use std::{slice, thread};

use anyhow::{Context as _, Result, bail, ensure};
use trefoil_status::record::text;

use super::change::{Goal, send};
use super::regions::Regions;
use super::{CommonOptions, EvacuateOptions, ResumeOptions};
use crate::maintenance::report_clients;
use crate::progress::say;

pub(super) fn run(EvacuateOptions { region, to, grace, common }: &EvacuateOptions) -> Result<()> {
    let (before, leaving) = (Regions::of(&common.target)?, slice::from_ref(region));
    before.check_name(region)?;
    ensure!(
        before.running(region).next().is_some(),
        "no node of region {region} answers; if it is lost, see `trefoil region fail {region}`"
    );
    let heir = before.heir(leaving, to.as_deref())?;
    ensure!(
        !before.survey.status.is_evacuated(&heir),
        "region {heir} is evacuated too, so it cannot take over; run `trefoil region resume {heir}`"
    );
    ensure!(
        before.is_linked(region, &heir) && before.is_linked(&heir, region),
        "the link between {region} and {heir} is down, so nothing was changed; see `trefoil status`"
    );
    send(common, &heir, &["HOME", "EVACUATE", region, &heir])?;
    let goal = Goal { regions: leaving, is_evacuated: true, source: &heir };
    goal.wait(common)?.report_moves(&before);
    say(&format!("The nodes of {region} now fail /readyz, and have left service discovery."));
    if *grace > 0 {
        say(&format!("Waiting {grace} s for load balancers and proxies to notice (--grace)."));
        thread::sleep(Duration::from_secs((*grace).into()));
    }
    await_writes(common, region, &heir)?;
    let after = goal.wait(common)?;
    if let Some(rule) = after.homes_in(region).next() {
        bail!("a concurrent change has given {} to {region}; repeat the command", rule.keys());
    }
    for node in after.running(region).filter(|node| node.has_data()) {
        report_clients(&common.target, &after.survey, &node.node);
    }
    say(&format!(
        "Region {region} is evacuated, and {heir} has its writes. Stopping it affects only those \
         clients, and proxies without --fallback."
    ));
    Ok(())
}

/// Returns once `heir` has every write that `region` has acknowledged so far.
fn await_writes(options: &CommonOptions, region: &str, heir: &str) -> Result<()> {
    let token = send(options, region, &["SESSION", "TOKEN"])?;
    let token = text(&token).context("the leader has sent no session token")?;
    send(options, heir, &["SESSION", "RESUME", &token]).map(drop)
}

pub(super) fn undo(ResumeOptions { region, common }: &ResumeOptions) -> Result<()> {
    let before = Regions::of(&common.target)?;
    before.check_name(region)?;
    ensure!(
        before.running(region).next().is_some(),
        "no node of region {region} answers; start it first"
    );
    // A region that was cut off may not know of its mark yet, or of the mark's removal.
    let knows = |name: &&str| {
        let report = before.leader(name).and_then(|it| before.survey.report(&it.node));
        report.is_some_and(|it| it.evacuated.iter().any(|it| it.region == *region))
    };
    let informed = before.names().into_iter().filter(knows).min_by_key(|it| it == region);
    let source = informed.unwrap_or(region);
    if source != region {
        // Its clients must not return to older data than they have seen.
        await_writes(common, source, region)?;
    }
    send(common, source, &["HOME", "RESUME", region])?;
    let goal = Goal { regions: slice::from_ref(region), is_evacuated: false, source };
    goal.wait(common)?.report_moves(&before);
    say(&match informed {
        Some(_) => format!("Region {region} is back in service."),
        None => format!("Region {region} is not evacuated."),
    });
    Ok(())
}
