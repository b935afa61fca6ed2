//! The alerts about homes. Other commands keep working, so none of them is worse than degraded.

use trefoil_clock::{SortedMap, SortedSet};
use trefoil_replica::HomeState;

use super::remedy::change_command;
use super::{Home, ORDERED};
use crate::cluster::Status;
use crate::cluster::alerts::{Found, Health, Kind};
use crate::report::{HomeChoice, HomeRule};
use crate::text::{span, utc};

/// The most rules that the text of an alert names.
const NAMED_MAX: usize = 5;
/// How long an overlap that has ended remains a note.
const OVERLAP_NOTE_MS: u64 = 24 * 3_600_000;

/// What is wrong with one rule. Rules with the same `text` share an alert.
struct Finding {
    text: String,
    advice: String,
    remedy: Option<String>,
}

type Check = fn(&Status, &Home) -> Option<Finding>;

pub(in crate::cluster) fn about_homes(status: &Status, found: &mut Found) {
    let checks: [(Kind, Health, Check); 5] = [
        (Kind::HomeRemoved, Health::Degraded, removed),
        (Kind::HomeUnreachable, Health::Degraded, unreachable),
        (Kind::HomeStuck, Health::Degraded, stuck),
        (Kind::HomeOverlap, Health::Degraded, overlap),
        (Kind::HomeOverlapEnded, Health::Healthy, overlap_ended),
    ];
    found.at(&status.local.address);
    for (kind, health, check) in checks {
        let mut alerts = SortedMap::<_, (Vec<String>, Vec<String>)>::new();
        for home in status.all_homes() {
            if let Some(Finding { text, advice, remedy }) = check(status, home) {
                let (keys, remedies) = alerts.entry((text, advice)).or_default();
                keys.push(home.rule.keys());
                remedies.extend(remedy);
            }
        }
        for ((text, advice), (keys, remedies)) in alerts {
            let named = keys[..keys.len().min(NAMED_MAX)].join(" and ");
            let more = if keys.len() > NAMED_MAX { " and more" } else { "" };
            found.add_verbatim(kind, health, format!("{text}: {named}{more}"), advice);
            found.suggest(remedies);
        }
    }
}

/// The regions that the asked one has no link to. Any change must be forced without them.
fn cut_off(status: &Status) -> SortedSet<&str> {
    status.local.regions.iter().filter(|it| !it.is_up()).map(|it| &*it.name).collect()
}

fn move_here(status: &Status, rule: &HomeRule) -> String {
    change_command(status, rule, HomeChoice::Region(&status.local.name), &cut_off(status))
}

pub(super) fn noun(rule: &HomeRule) -> &'static str {
    if rule.is_default() { "default home" } else { "home" }
}

/// What happens while a rule has no working home.
pub(super) fn failure(rule: &HomeRule) -> String {
    if rule.is_default() { format!("{ORDERED} fail") } else { "its keys fail".into() }
}

fn removed(status: &Status, Home { rule, .. }: &Home) -> Option<Finding> {
    let home = rule.region.as_ref().filter(|_| rule.is(HomeState::Orphaned))?;
    if rule.restored {
        return Some(unclaimed(status, rule, home));
    }
    let advice = match rule.is_default() {
        true => "start the oldest remaining region, which takes over, or choose another",
        false => "give them a new home",
    };
    Some(Finding {
        text: format!(
            "the {} {home} was removed from the cluster, so {}",
            noun(rule),
            failure(rule)
        ),
        advice: advice.into(),
        remedy: Some(move_here(status, rule)),
    })
}

fn unclaimed(status: &Status, rule: &HomeRule, home: &str) -> Finding {
    let text = format!("the home {home} has not returned since the restore, so its keys fail");
    let (advice, remedy) = if status.mode == "leaderless" {
        let removal = change_command(status, rule, HomeChoice::NoRule, &cut_off(status));
        ("a leaderless cluster has no homes; remove the rules".into(), Some(removal))
    } else if status.local.name == home || status.local.regions.iter().any(|it| it.name == home) {
        let advice = "start all regions, and it takes its keys over; if one of a static list is \
            lost, restore the others with a --regions list without it";
        (advice.into(), None)
    } else {
        let advice = format!("join a region named {home}, or give the keys another home");
        (advice, Some(move_here(status, rule)))
    };
    Finding { text, advice, remedy }
}

fn unreachable(status: &Status, Home { rule, unreachable_from, .. }: &Home) -> Option<Finding> {
    let home = rule.region.as_ref().filter(|_| !unreachable_from.is_empty())?;
    let from = Vec::from_iter(unreachable_from.iter().map(String::as_str)).join(", ");
    if rule.majority {
        return Some(without_majority(status, rule, &from));
    }
    // A home that this region can reach is not lost.
    let may_be_lost = cut_off(status).contains(home.as_str());
    Some(Finding {
        text: format!(
            "the {} {home} is unreachable from {from}, where {}",
            noun(rule),
            failure(rule)
        ),
        advice: match may_be_lost {
            true => format!(
                "restore {home} or its link; only if it is lost, force a move (see \
                 docs/homes.md#when-a-home-is-lost)"
            ),
            false => format!("restore the link, or send the clients in {from} to another region"),
        },
        remedy: may_be_lost.then(|| move_here(status, rule)),
    })
}

fn without_majority(status: &Status, rule: &HomeRule, from: &str) -> Finding {
    let (noun, failure) = (noun(rule), failure(rule));
    if let Some(elected) = &rule.elected {
        return Finding {
            text: format!("the {noun} {elected} is unreachable from {from}, where {failure}"),
            advice: format!("restore the link, or send the clients in {from} to another region"),
            remedy: None,
        };
    }
    let may_be_lost = 2 * cut_off(status).len() > status.local.regions.len();
    Finding {
        text: format!("no majority of the regions has elected a {noun}, so {failure} in {from}"),
        advice: "restore a majority of the regions and their links; only if it is lost for good, \
            force a move (see docs/homes.md#when-a-home-is-lost)"
            .into(),
        remedy: may_be_lost.then(|| move_here(status, rule)),
    }
}

fn stuck(status: &Status, Home { rule, is_changing_here, .. }: &Home) -> Option<Finding> {
    let (age, own) = (span(rule.stuck_ms?), status.local.name.as_str());
    let awaited = match rule.waiting_for.is_empty() {
        true => "a region's leader".into(),
        false => rule.waiting_for.join(", "),
    };
    let mut without = cut_off(status);
    without.extend(rule.waiting_for.iter().map(String::as_str));
    let can_force = *is_changing_here && !rule.waiting_for.is_empty() && !without.contains(own);
    let choice = match rule.choice() {
        HomeChoice::Region(home) | HomeChoice::Majority(home) if without.contains(home) => {
            rule.moved_to(own)
        }
        choice => choice,
    };
    let force = if can_force { "; only if a region is lost, force the change" } else { "" };
    Some(Finding {
        text: format!(
            "a change of {} has waited {age} for {awaited}, so {}",
            noun(rule),
            failure(rule)
        ),
        advice: format!("every region needs its links, its leader and its followers{force}"),
        remedy: can_force.then(|| change_command(status, rule, choice, &without)),
    })
}

/// Removing a region cannot be undone and asks for no confirmation, so it is only advice.
fn overlap(status: &Status, Home { rule, .. }: &Home) -> Option<Finding> {
    let unaware = Some(rule.unaware()).filter(|regions| !regions.is_empty())?;
    let removal = match status.membership.as_ref().map(|table| table.raft_leader.is_some()) {
        Some(true) => format!("trefoil cluster remove --force {}", unaware[0]),
        Some(false) => format!("trefoil cluster remove --recover {}", unaware.join(" ")),
        None => "see docs/regions-in-production.md#removing-a-region".into(),
    };
    let runs = status
        .nodes
        .iter()
        .any(|it| it.is_reachable() && unaware.iter().any(|name| *name == it.group));
    let if_lost = if runs { String::new() } else { format!("; if it is lost for good: {removal}") };
    let unaware = unaware.join(", ");
    Some(Finding {
        text: format!(
            "a forced change of home has not reached {unaware}, so a lock can have two holders and \
             a job can run twice"
        ),
        advice: format!("stop the clients in {unaware} until the link is restored{if_lost}"),
        remedy: None,
    })
}

fn overlap_ended(status: &Status, Home { rule, .. }: &Home) -> Option<Finding> {
    let ended = || rule.overlaps.iter().filter_map(|it| Some((&*it.region, it.until_ms?)));
    // The two times are from different clocks.
    let until_ms = ended().map(|(_, at_ms)| at_ms).max()?.max(rule.changed_ms);
    let regions = Vec::from_iter(ended().map(|(region, _)| region)).join(", ");
    let (from, to, length) =
        (utc(rule.changed_ms), utc(until_ms), span(until_ms - rule.changed_ms));
    (status.at_ms.saturating_sub(until_ms) < OVERLAP_NOTE_MS).then(|| Finding {
        text: format!(
            "after a forced change of home, {regions} may also have served these keys from {from} \
             to {to} ({length})"
        ),
        advice: "check for jobs that ran twice and locks that had two holders".into(),
        remedy: None,
    })
}
