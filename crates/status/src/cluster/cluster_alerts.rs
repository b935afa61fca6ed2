//! The alerts of a whole cluster: those of its groups, and those about the links between them.

use trefoil_clock::SortedSet;

use super::Status;
use super::alerts::{Alert, Found, Health, Kind};
use super::changes_slots::about_changes_slots;
use super::duplicates::about_duplicates;
use super::group::{Group, Region};
use super::group_alerts::about_group;
use super::homes::about_homes;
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
    let mut found = Found::new(status.names.clone());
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
        let advice = "they are handed off when those replicas are back; replace any that are lost";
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
    versions(status, &mut found);
    open_nodes(answers, &mut found);
    about_parameters(status, answers, &mut found);
    found.alerts.iter_mut().for_each(|alert| explain_generated(&mut alert.text, &status.nodes));
    about_homes(status, &mut found);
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
    let address = nodes().map(|node| node.address.as_str()).find(|address| !address.is_empty());
    // A node that was never linked has no known client address.
    let (kind, address) =
        address.map_or((Kind::LinkDown, status.asked.as_str()), |it| (Kind::NodeDown, it));
    if nodes().any(|node| node.is_reachable()) {
        let text = format!("{} is replicating, but can't be queried from here: {why}", group.name);
        found.at(address).add(kind, Health::Healthy, text, "ask one of its nodes for details");
    } else {
        let text = format!("{} is unreachable: {why}", group.name);
        let advice = "is it running, and can it be reached from here?";
        found.at(address).add(kind, Health::Degraded, text, advice);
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
        let advice = "writes will be merged when the link is restored";
        found.at(&to.address).add(Kind::LinkDown, Health::Degraded, text, advice);
    }
    let over_limit = links.iter().filter(|(_, link)| link.is_up()).find_map(|(to, link)| {
        link.lag_ms.filter(|ms| to.max_lag_ms.is_some_and(|limit| *ms > limit)).map(|ms| (to, ms))
    });
    if let Some((to, ms)) = over_limit {
        let text =
            format!("{} is {} behind {}, which exceeds max-lag-ms", to.name, span(ms), from.name);
        let advice = "check both nodes, their clocks and the network between them";
        found.at(&to.address).add(Kind::Lag, Health::Degraded, text, advice);
    }
}

fn membership(status: &Status, table: &MemberTable, groups: &[Group], found: &mut Found) {
    if table.own_state == "removed" {
        let text = "this node was removed from the cluster".to_owned();
        let advice = "stop it, and ask another node for the status";
        return found.add(Kind::Membership, Health::Down, text, advice);
    }
    let mut warn = |text: &str, advice: &str| {
        found.add(Kind::Membership, Health::Degraded, text.into(), advice);
    };
    if table.raft_leader.is_none() {
        warn(
            "membership is frozen until a majority of the nodes has elected a Raft leader",
            "if the other nodes are lost for good: trefoil cluster remove --recover NAME...",
        );
    }
    for row in table.nodes.iter().filter(|row| row.gossip != "alive") {
        let MemberRow { name, node, address, gossip, .. } = row;
        let is_whole = table.nodes.iter().filter(|other| other.name == *name).count() == 1;
        let group = groups.iter().find(|it| it.name == *name && it.trouble.is_none());
        let member = group.and_then(|it| it.members.iter().find(|it| it.node == *node));
        let advice = match group.zip(member) {
            _ if table.raft_leader.is_none() => "restart it".into(),
            _ if is_whole => {
                format!("restart it, or if its data is lost: trefoil cluster replace {name}")
            }
            Some((group, member)) => format!("in its region, {}", group.advice_on_absent(member)),
            // It has left its region, but not the member table.
            None if group.is_some() => format!("run trefoil cluster remove --force {node}"),
            None => format!(
                "restart it, or if the whole region is lost: trefoil cluster replace {name}"
            ),
        };
        let subject = if is_whole { name.clone() } else { format!("node {node} of {name}") };
        warn(&format!("{subject} ({address}) is {gossip}"), &advice);
    }
    if let Some(progress) = table.progress() {
        warn(&progress, "");
    }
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
