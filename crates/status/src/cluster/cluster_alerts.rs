//! The alerts of a whole cluster: those of its groups, and those about the links between them.

use trefoil_clock::SortedSet;
use trefoil_replica::health::Cause;

use super::Status;
use super::alerts::{Alert, Found, Health, Kind};
use super::changes_slots::about_changes_slots;
use super::commands::LAG;
use super::duplicates::about_duplicates;
use super::full_nodes;
use super::group::{Group, Region};
use super::group_alerts::about_group;
use super::homes::{about_evacuations, about_homes};
use super::incidents::Part;
use super::member_alerts::{CHECK_NETWORK, START, advice_on_reply};
use super::naming::explain_generated;
use super::parameters::about_parameters;
use super::shard_alerts::about_shards;
use super::upgrade::Upgrade;
use crate::answer::Answer;
use crate::report::{MemberRow, MemberTable};
use crate::text::{bytes, span};

/// Fewer unused replica ids than this are worth a warning.
const IDS_LOW: u64 = 16;

/// All alerts, the worst first.
pub(super) fn alerts(status: &Status, groups: &[Group], answers: &[&Answer]) -> Vec<Alert> {
    let mut found = Found::new(status.names.clone(), status.access.clone());
    if let Some(map) = &status.sharding {
        about_shards(status, map, groups, &mut found);
    } else {
        about_group(&status.local, &mut found);
        for group in groups.iter().filter(|group| group.name != status.local.name) {
            about_other_group(status, group, &mut found);
        }
    }
    for group in groups {
        links_from(status, group, groups, &mut found);
    }
    for hints in status.hints.iter().filter(|hints| hints.records > 0) {
        let holder = status.nodes.iter().find(|node| node.name == hints.node);
        let targets = Vec::from_iter(hints.targets.iter().map(String::as_str)).join(", ");
        let (node, records, size) = (&hints.node, hints.records, bytes(hints.bytes));
        let text = format!("{node} holds {records} hinted records ({size}) for {targets}");
        let advice =
            "they are handed off once all those replicas are linked; replace any that are lost";
        found.at(holder.map_or("", |it| &it.address)).add(
            Kind::Hints,
            Health::Degraded,
            text,
            advice,
        );
    }
    about_changes_slots(&status.changes_slots, groups, &mut found);
    found.at(&status.asked);
    if let Some(table) = &status.membership {
        membership(status, table, groups, &mut found);
    }
    versions(status, found.at(&status.asked));
    open_nodes(answers, &mut found);
    about_parameters(status, answers, &mut found);
    found.alerts.iter_mut().for_each(|alert| explain_generated(&mut alert.text, &status.nodes));
    about_homes(status, &mut found);
    about_evacuations(status, answers, &mut found);
    about_duplicates(status, answers, &mut found);
    found.alerts.sort_by_key(|alert| std::cmp::Reverse(alert.health));
    found.alerts
}

/// `requirepass` is local to a node, so one that lacks it is a way around the others' password.
fn open_nodes(answers: &[&Answer], found: &mut Found) {
    if !answers.iter().any(|answer| answer.report.requires_login == Some(true)) {
        return;
    }
    for open in answers.iter().filter(|answer| answer.report.requires_login == Some(false)) {
        let address = &open.contact.address;
        let node = open.node().unwrap_or_default();
        let text = format!(
            "node {node} at {address} accepts clients without a password, unlike other nodes"
        );
        let advice =
            "set requirepass there too, or give the default user a password with ACL SETUSER";
        found.at(address).add(Kind::OpenNode, Health::Healthy, text, advice);
    }
}

/// Mixed releases work together, so an upgrade in progress is only a note.
fn versions(status: &Status, found: &mut Found) {
    let versions: SortedSet<&str> =
        status.nodes.iter().filter_map(|it| it.release.version.as_deref()).collect();
    if let Some(text) = status.upgrade.as_ref().and_then(Upgrade::alert) {
        let advice = "upgrade, start or remove these nodes; the level then rises by itself";
        found.add(Kind::Versions, Health::Healthy, text, advice);
    } else if versions.len() > 1 {
        let text =
            format!("the nodes run different releases: {}", Vec::from_iter(versions).join(", "));
        found.add(Kind::Versions, Health::Healthy, text, "finish the upgrade");
    }
}

/// The local group still serves when another one is down, so that is only a warning.
fn about_other_group(status: &Status, group: &Group, found: &mut Found) {
    let Some(why) = &group.trouble else {
        let before = found.alerts.len();
        about_group(group, found);
        for alert in &mut found.alerts[before..] {
            alert.health = alert.health.min(Health::Degraded);
            alert.text = format!("{}: {}", group.name, alert.text);
        }
        return;
    };
    let nodes = || status.nodes.iter().filter(|node| node.group == group.name);
    // A node that was never linked has no known client address.
    let kind =
        if nodes().all(|it| it.address.is_empty()) { Kind::LinkDown } else { Kind::NodeDown };
    found.at(&status.local.address).about(nodes().map(|node| node.node.clone()).collect());
    let is_replicating = nodes().any(|node| node.is_reachable());
    if let Some(problem) = full_nodes::problem(why).filter(|_| is_replicating) {
        let text = format!("{}: {}", group.name, problem.text);
        found.add_problem(Kind::NodeState, Health::Degraded, text, &problem);
        found.shown_by(LAG);
    } else if is_replicating {
        let text = format!("{} is replicating, but can't be queried from here: {why}", group.name);
        found.add(kind, Health::Healthy, text, "ask one of its nodes for details");
    } else {
        let text = format!("{} is unreachable: {why}", group.name);
        found.add(kind, Health::Degraded, text, advice_on_reply(why).unwrap_or(START));
        found.counts_as(Part::Unreachable);
    }
}

/// At most one alert of each kind for a sender, however many receivers it has.
fn links_from(status: &Status, from: &Group, groups: &[Group], found: &mut Found) {
    let mut links: Vec<(&Group, &Region)> =
        groups.iter().filter_map(|to| Some((to, to.peer(&from.name)?))).collect();
    links.sort_by_key(|(to, _)| to.name != status.local.name);
    let down: Vec<_> = links.iter().filter(|(_, link)| !link.is_up()).collect();
    if let Some((to, link)) = down.first() {
        let receivers: Vec<&str> = down.iter().map(|(to, _)| to.name.as_str()).collect();
        let why = link.trouble.as_deref().unwrap_or("no connection attempt yet");
        let text = format!(
            "the replication link from {} to {} is down: {why}",
            from.name,
            receivers.join(", ")
        );
        let advice = "check both sides and the network between their peer ports; writes are merged \
                      once the link is restored";
        let mut members = from.members.iter().chain(&to.members);
        let advice = match members.find(|it| it.problem(Cause::LostData.name()).is_some()) {
            Some(lost) => format!("it stays down until node {} is replaced", lost.node),
            None => advice.into(),
        };
        let mut ends = from.ids();
        if from.trouble.is_none() {
            ends.extend(down.iter().filter_map(|(to, _)| to.leader.clone()));
        }
        found.at(&to.address).about(ends).add(Kind::LinkDown, Health::Degraded, text, advice);
    }
    let over_limit = links.iter().filter(|(_, link)| link.is_up()).find_map(|(to, link)| {
        link.lag_ms.filter(|ms| to.max_lag_ms.is_some_and(|limit| *ms > limit)).map(|ms| (to, ms))
    });
    if let Some((to, ms)) = over_limit {
        let text =
            format!("{} is {} behind {}, which exceeds max-lag-ms", to.name, span(ms), from.name);
        let advice = "check both nodes, their clocks and the network between them";
        found.at(&to.address).about([from.ids(), to.ids()].concat()).add(
            Kind::Lag,
            Health::Degraded,
            text,
            advice,
        );
    }
}

fn membership(status: &Status, table: &MemberTable, groups: &[Group], found: &mut Found) {
    if table.own_state == "removed" {
        let text = "this node was removed from the cluster".to_owned();
        let advice = "stop it, and ask another node for the status";
        found.about(status.local.ids()).add(Kind::Membership, Health::Down, text, advice);
        return found.counts_as(Part::Symptom);
    }
    if table.raft_leader.is_none() {
        let text = "membership is frozen until a majority of the nodes has elected a Raft leader";
        let running = status.nodes.iter().filter(|node| node.is_reachable()).count();
        let advice = match running * 2 > status.nodes.len() {
            true => "most nodes are running; check the network between their peer ports",
            false => {
                "start the other nodes, or restore the network to them; only if they are lost \
                 for good: trefoil cluster remove --recover NAME..."
            }
        };
        found.add(Kind::Membership, Health::Degraded, text.into(), advice);
        found.counts_as(Part::Symptom);
    }
    for row in table.nodes.iter().filter(|row| row.gossip != "alive") {
        absent_member(status, table, row, groups, found);
    }
    found.at(&status.asked);
    if let Some(progress) = table.progress() {
        let advice = "wait; start any member that is down, because the change may need it";
        found.about(table.nodes.iter().map(|row| row.node.clone()).collect());
        found.add(Kind::Membership, Health::Degraded, progress, advice);
        found.counts_as(Part::Symptom);
    }
    let mut warn = |text: &str, advice: &str| {
        found.add(Kind::Membership, Health::Degraded, text.into(), advice);
    };
    let members = SortedSet::from_iter(table.nodes.iter().map(|row| &row.name)).len();
    let lowering = status.numeric_quorums.lowering(members);
    let first = lowering.map(|command| format!("run {command}, and then ")).unwrap_or_default();
    if let Some(name) = &table.awaits_replacement {
        let advice =
            format!("start one with --join, or do without: {first}trefoil cluster remove {name}");
        warn(&format!("{name} was removed and has no replacement yet"), &advice);
    } else if let Some(n) = table.n.filter(|n| *n > table.nodes.len() as u64) {
        let text = format!("keys have {} of {n} replicas", table.nodes.len());
        // The lowest n is 2.
        let lower = if members > 1 { format!(", or {first}lower n") } else { String::new() };
        warn(&text, &format!("start more nodes with --join{lower}"));
    }
    if table.ids_left < IDS_LOW {
        let text = format!("only {} more members can ever join this cluster", table.ids_left);
        warn(&text, "plan to restore a backup into a new cluster");
    }
}

fn absent_member(
    status: &Status,
    table: &MemberTable,
    MemberRow { name, node, address, gossip, .. }: &MemberRow,
    groups: &[Group],
    found: &mut Found,
) {
    let is_whole = table.nodes.iter().filter(|other| other.name == *name).count() == 1;
    let group = groups.iter().find(|it| it.name == *name && it.trouble.is_none());
    let member = group.and_then(|it| it.members.iter().find(|it| it.node == *node));
    let is_running = member.is_some_and(|member| member.trouble.is_none());
    found.at(&status.asked);
    let advice = match group.zip(member) {
        _ if is_running => CHECK_NETWORK.into(),
        _ if table.raft_leader.is_none() => "restart it".into(),
        _ if is_whole => {
            format!("restart it, or if its data is lost: trefoil cluster replace {name}")
        }
        Some((group, member)) => {
            found.at(&group.address);
            format!("in its region, {}", group.advice_on_absent(member))
        }
        // It has left its region, but not the member table.
        None if group.is_some() => format!("run trefoil cluster remove --force {node}"),
        None => {
            format!("restart it, or if the whole region is lost: trefoil cluster replace {name}")
        }
    };
    let subject = if is_whole { name.clone() } else { format!("node {node} of {name}") };
    let state = if is_running { "running, but gossip reports it as " } else { "" };
    let text = format!("{subject} ({address}) is {state}{gossip}");
    found.about(vec![node.clone()]).add(Kind::Membership, Health::Degraded, text, advice);
    found.counts_as(if is_running { Part::Unlinked } else { Part::Unreachable });
}
