//! The default home, the rules and their forwarding, combined from the reports of all regions.

mod alerts;
mod default;
mod evacuated;
mod remedy;
#[cfg(test)]
mod tests;

use serde::Serialize;
use trefoil_clock::{SortedMap, SortedSet};
use trefoil_replica::HomeState;

use super::{Group, Status, Tolerance};
use crate::answer::Answer;
use crate::report::{HomeForwarding, HomeRule};
pub(super) use alerts::about_homes;
use alerts::{failure, noun};
use default::ORDERED;
pub use default::{DefaultHome, LOCAL_RISKS};
pub(super) use evacuated::{about_evacuations, evacuated};
pub(super) use remedy::against_duplicates;

/// The newest version of a rule, in the worst state that any region reports for it.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Home {
    #[serde(flatten)]
    pub rule: HomeRule,
    /// The regions that have no link to the home.
    pub unreachable_from: SortedSet<String>,
    /// Whether every region has the policies that P24 needs. `None` if that cannot be checked.
    pub durable: Option<bool>,
    /// The regions that are known to lack those policies.
    pub not_durable: Vec<String>,
    /// The change is not complete in the region that was asked, so it can be forced there.
    #[serde(skip)]
    is_changing_here: bool,
}

impl Home {
    /// Adds another node's view of the same version.
    fn merge(&mut self, region: &str, is_local: bool, seen: &HomeRule) {
        let ranked = [HomeState::Unreachable, HomeState::Changing, HomeState::Orphaned];
        let rank = |rule: &HomeRule| ranked.iter().position(|state| rule.is(*state));
        let rule = &mut self.rule;
        if rank(seen) > rank(rule) {
            rule.state.clone_from(&seen.state);
        }
        if seen.is(HomeState::Unreachable) {
            self.unreachable_from.insert(region.into());
        }
        // The sides of a partition wait for each other, so their lists cannot be added up.
        if seen.is(HomeState::Changing) && !self.is_changing_here {
            rule.waiting_for.clone_from(&seen.waiting_for);
            self.is_changing_here = is_local;
        }
        if rule.elected.is_none() {
            rule.elected.clone_from(&seen.elected);
        }
        rule.stuck_ms = rule.stuck_ms.max(seen.stuck_ms);
        for overlap in &mut rule.overlaps {
            let same = seen.overlaps.iter().find(|it| it.region == overlap.region);
            overlap.until_ms = overlap.until_ms.or(same.and_then(|it| it.until_ms));
        }
    }
}

/// The default home, and all rules by database and prefix. A follower may lag, so it counts only if
/// its leader did not answer.
pub(super) fn homes(
    local: &str,
    groups: &[Group],
    answers: &[&Answer],
) -> (Option<Home>, Vec<Home>) {
    let leader = |group: &Group| {
        answers.iter().copied().find(|it| it.is_master() && it.node() == group.leader)
    };
    let mut merged = SortedMap::<_, Home>::new();
    for group in groups {
        let members = answers.iter().copied().filter(|it| it.region() == Some(&group.name));
        let sources = leader(group).map_or_else(|| members.collect(), |it| vec![it]);
        let defaults = sources.iter().filter_map(|answer| default_seen_by(answer, group));
        let rules = sources.iter().flat_map(|answer| answer.report.homes.iter().cloned());
        for seen in defaults.chain(rules) {
            let first = || Home { rule: seen.clone(), ..Home::default() };
            let id = (seen.db, seen.prefix.clone(), seen.hidden_id.clone());
            let home = merged.entry(id).or_insert_with(first);
            if seen.changed_ms > home.rule.changed_ms {
                *home = first();
            }
            if seen.changed_ms == home.rule.changed_ms {
                home.merge(&group.name, group.name == local, &seen);
            }
        }
    }
    let is_durable = |group: &Group| leader(group)?.report.durable_home;
    let lacking = groups.iter().filter(|group| is_durable(group) == Some(false));
    let not_durable = Vec::from_iter(lacking.map(|group| group.name.clone()));
    let is_known = !not_durable.is_empty() || groups.iter().all(|it| is_durable(it).is_some());
    let durable = is_known.then_some(not_durable.is_empty());
    // A region that may have lost writes counts in no majority, so that kind needs no policy.
    let with_durability = |home: Home| match home.rule.majority {
        true => Home { durable: Some(true), ..home },
        false => Home { durable, not_durable: not_durable.clone(), ..home },
    };
    let mut all = merged.into_values().map(with_durability).peekable();
    (all.next_if(|home| home.rule.is_default()), all.collect())
}

/// A region logs that a home is reachable a moment after their link is up, or once it has joined.
/// Every new cluster and region passes through that state, so the link decides.
fn default_seen_by(answer: &Answer, group: &Group) -> Option<HomeRule> {
    let mut rule = answer.report.default_home.clone()?;
    let is_linked =
        group.regions.iter().any(|it| Some(&it.name) == rule.region.as_ref() && it.is_up());
    if is_linked && !rule.majority && rule.is(HomeState::Unreachable) {
        rule.state = HomeState::Active.name().into();
    }
    Some(rule)
}

impl Status {
    /// The default home, if there is one, and then the rules.
    pub fn all_homes(&self) -> impl Iterator<Item = &Home> {
        self.default_home.iter().map(|it| &it.home).chain(&self.homes)
    }
}

/// One row for each region and each home that it has forwarded commands to.
pub(super) fn forwarding(answers: &[&Answer]) -> Vec<HomeForwarding> {
    let mut merged = SortedMap::<_, HomeForwarding>::new();
    for answer in answers {
        let from = answer.region().unwrap_or_default();
        for row in &answer.report.home_forwarding {
            let first = || HomeForwarding { from: from.into(), commands: 0, ..row.clone() };
            let all = merged.entry((from, &row.to)).or_insert_with(first);
            all.commands = all.commands.saturating_add(row.commands);
            all.latency_ms = all.latency_ms.max(row.latency_ms);
        }
    }
    merged.into_values().collect()
}

/// Whether a majority of the regions would still have a leader after the loss of one.
fn has_spare_region(status: &Status) -> bool {
    status.groups.iter().filter(|it| it.leader.is_some()).count() > status.groups.len() / 2 + 1
}

/// The effect of losing each region that is a home.
pub(super) fn tolerance(status: &Status) -> Vec<Tolerance> {
    let mut reasons = SortedMap::<&String, SortedSet<String>>::new();
    for Home { rule, .. } in status.all_homes().filter(|it| !it.rule.is(HomeState::Orphaned)) {
        let Some(region) = &rule.region else { continue };
        if rule.majority {
            if status.groups.len() > 1 && !has_spare_region(status) {
                let reason = format!("the {} lacks a majority, so {}", noun(rule), failure(rule));
                for group in status.groups.iter().filter(|it| it.leader.is_some()) {
                    reasons.entry(&group.name).or_default().insert(reason.clone());
                }
            }
            continue;
        }
        let reason = match rule.is_default() {
            true if status.group_count() == 1 => continue,
            true => format!(
                "{ORDERED} fail in the other regions until an operator moves the default home, \
                 while reads and plain writes go on"
            ),
            false => "its homed keys fail in every region until an operator moves them".into(),
        };
        reasons.entry(region).or_default().insert(reason);
    }
    let row = |(region, reasons)| Tolerance {
        failure: format!("region {region}"),
        available: false,
        lossless: false,
        reason: Some(Vec::from_iter(reasons).join("; ")),
    };
    reasons.into_iter().map(row).collect()
}
