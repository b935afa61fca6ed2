//! The cause and the next step when nodes are down or cut off.

use trefoil_replica::health::Cause::{CatchingUp, InterimLeader, Recovering};

use super::Part;
use crate::cluster::alerts::Kind;
use crate::cluster::{Alert, Group, Health, Status};

/// One text for each unreachable or isolated node or group.
pub(super) fn causes(status: &Status, groups: &[Group], alerts: &[&Alert]) -> Vec<String> {
    let (mut texts, mut named) = (Vec::new(), Vec::<&String>::new());
    let mut name = |part: Part, texts: &mut Vec<String>| {
        for alert in alerts.iter().filter(|it| it.part == part) {
            if !alert.nodes.iter().any(|node| named.contains(&node)) {
                texts.push(match past_leadership(status, groups, &alert.nodes) {
                    Some(note) => format!("{} ({note})", alert.text),
                    None => alert.text.clone(),
                });
            }
            named.extend(&alert.nodes);
        }
    };
    name(Part::Unreachable, &mut texts);
    name(Part::CutOff, &mut texts);
    if alerts.iter().any(|it| it.kind == Kind::LinkDown) {
        texts.extend(partition(status, groups));
    }
    if texts.is_empty() {
        name(Part::Unlinked, &mut texts);
    }
    texts
}

/// Says so if the only node of an alert was leading its group when it was lost.
fn past_leadership(status: &Status, groups: &[Group], nodes: &[String]) -> Option<String> {
    let [id] = nodes else { return None };
    let (group, member) = groups.iter().find_map(|group| {
        Some((group, group.members.iter().find(|it| it.node == *id && !it.leads)?))
    })?;
    if group.last_leader.as_ref() == Some(id) {
        return Some("it was the leader".into());
    }
    // A node that has reported its position to the present leader was lost as a follower.
    if member.lag.as_ref().is_some_and(|lag| lag.records.is_some()) {
        return None;
    }
    let name = &status.nodes.iter().find(|it| it.node == *id)?.name;
    let failovers = status.failovers.iter().filter(|it| it.group == group.title());
    let (newer, failover) = failovers.enumerate().find(|(_, it)| it.from == *name)?;
    // An interim leader may have handed over since.
    let lost_at_ms = member.silent_ms.map(|ms| status.at_ms.saturating_sub(ms));
    let was_lost = lost_at_ms.zip(failover.at_ms).is_some_and(|(lost, replaced)| lost <= replaced);
    let successor = status.display_name(&failover.to);
    (newer == 0 || was_lost).then(|| format!("it was the leader until {successor} took over"))
}

/// Describes the links that are down between running leaders.
fn partition(status: &Status, groups: &[Group]) -> Option<String> {
    let (mut pairs, mut why) = (Vec::new(), None);
    for (at, one) in groups.iter().enumerate() {
        for other in &groups[at + 1..] {
            if let Some((there, back)) = one.peer(&other.name).zip(other.peer(&one.name))
                && let Some(link) = [there, back].into_iter().find(|link| !link.is_up())
            {
                pairs.push([one, other].map(|group| status.display_name(&group.name)));
                why = why.or(link.trouble.as_deref());
            }
        }
    }
    let why = why.map(|why| format!(": {}", status.names.in_text(why))).unwrap_or_default();
    let [one, other] = *pairs.first()?;
    let isolated = [one, other].into_iter().find(|name| pairs.iter().all(|it| it.contains(name)));
    Some(match (isolated, pairs.len() - 1) {
        (_, 0) => format!("{one} and {other} are running, but their link is down{why}"),
        (Some(name), _) => {
            let others = Vec::from_iter(pairs.iter().flatten().copied().filter(|it| *it != name));
            format!("{name} is running, but is cut off from {}{why}", others.join(", "))
        }
        (None, more) => format!("the link between {one} and {other} is down, and {more} more{why}"),
    })
}

/// The alert whose advice comes first. Advice for lost nodes does not suit running ones.
pub(super) fn next_step<'a>(alerts: &[&'a Alert]) -> &'a Alert {
    let is_down = alerts[0].part == Part::Unreachable;
    let urgency = |alert: &&Alert| match alert.kind {
        Kind::HomeOverlap => 6,
        Kind::LinkDown if !is_down && alerts[0].part == Part::Unlinked => 1,
        _ if !is_down => 0,
        Kind::ControlPlane if alert.health == Health::Down => 5,
        Kind::NoLeader => 4,
        _ if matches!(alert.known_cause(), Some(InterimLeader | Recovering | CatchingUp)) => 3,
        Kind::HomeUnreachable | Kind::HomeStuck if !alert.remedies.is_empty() => 3,
        Kind::Membership if alert.part == Part::Symptom => 2,
        Kind::Membership if alert.part == Part::Unreachable => 1,
        _ => 0,
    };
    alerts.iter().copied().rev().max_by_key(urgency).unwrap_or(alerts[0])
}
