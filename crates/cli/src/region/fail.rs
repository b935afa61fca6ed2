//! `trefoil region fail`: moves the homes of lost regions by force.

use anyhow::{Result, ensure};
use trefoil_status::report::HomeRule;

use super::FailOptions;
use super::change::{Goal, send};
use super::regions::Regions;
use crate::progress::say;

pub(super) fn run(FailOptions { regions: lost, to, force, common }: &FailOptions) -> Result<()> {
    let before = Regions::of(&common.target)?;
    lost.iter().try_for_each(|region| before.check_name(region))?;
    let heir = before.heir(lost, to.as_deref())?;
    let has_majority = before.has_majority_without(lost);
    for region in lost {
        // A silent link counts as up for some seconds, so the region must also have answered.
        ensure!(
            before.leader(region).is_none() || !before.is_linked(region, &heir),
            "region {region} is running and linked to {heir}; `trefoil region evacuate {region}` \
             moves its homes without any risk"
        );
        let is_forced = |rule: &&HomeRule| !(rule.majority && has_majority);
        describe_risks(&before, before.homes_in(region).filter(is_forced), [region, &heir]);
    }
    if before.survey.status.all_homes().any(|it| it.rule.majority) {
        say(match has_majority {
            true => "The keys with --majority move by themselves, and repeat nothing.",
            false => {
                "No majority of the regions is left, so the keys with --majority lose that option \
                 until you set it again, and can repeat ids, locks and jobs."
            }
        });
    }
    if before.survey.status.is_evacuated(&heir) {
        say(&format!("This ends the evacuation of {heir}."));
    }
    ensure!(*force, "nothing was changed; to accept this, add --force");
    for region in lost {
        let mut words = vec!["HOME", "EVACUATE", region, &heir, "WITHOUT"];
        words.extend(lost.iter().map(String::as_str));
        send(common, &heir, &words)?;
    }
    Goal { regions: lost, is_evacuated: true, source: &heir }.wait(common)?.report_moves(&before);
    for region in lost {
        say(&format!(
            "Region {region} is out of service. When it has returned, run `trefoil region resume \
             {region}`."
        ));
    }
    Ok(())
}

/// `forced` are the rules that move by force from `region` to `heir`.
fn describe_risks<'r>(
    regions: &Regions,
    forced: impl Iterator<Item = &'r HomeRule>,
    [region, heir]: [&str; 2],
) {
    let keys = Vec::from_iter(forced.map(HomeRule::keys));
    if keys.is_empty() {
        say(&format!("Region {region} has no home that must move by force."));
    } else {
        say(&format!("These keys move from {region} to {heir}: {}.", keys.join(", ")));
        say(&format!("{heir} may lack the last commands that {region} ran on them, so:"));
        say("  - an id or a counter value can be issued again;");
        say("  - a lock that is still held can be granted again;");
        say("  - a job that was taken or finished can run again.");
    }
    say(&format!("Writes that only {region} has are missing until it returns, and then merge."));
    if regions.running(region).next().is_some() {
        say(&format!(
            "Warning: {region} still answers from here. Stop it or its clients, because it keeps \
             serving them until it learns of this change."
        ));
    }
}
