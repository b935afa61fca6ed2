//! The alerts within one group: its leadership, its writes and its backups.

use trefoil_replica::health::Cause;

use super::alerts::{Found, Health, Kind};
use super::commands::LINK;
use super::group::{Group, Keyspace, Member, SILENT_MS};
use super::incidents::Part;
use super::member_alerts::{about_member, advice_on_reply};
use crate::report::{ControlPlane, Problem};
use crate::text::span;

/// The symptoms that a node of another group can cause.
const ACROSS_GROUPS: [Cause; 7] = [
    Cause::NoMajority,
    Cause::NoQuorum,
    Cause::AcksOverdue,
    Cause::CatchingUp,
    Cause::HomesUnconfirmed,
    Cause::ForwardingFailed,
    Cause::SlotsFrozen,
];

const RECOVER: &str = "If they are permanently lost, see trefoil cluster recover --help";

/// The alerts about a group that gave a report.
pub(super) fn about_group(group: &Group, found: &mut Found) {
    let before = found.alerts.len();
    for keyspace in &group.keyspaces {
        leadership(group, keyspace, found);
    }
    writes(group, found.at(&group.address).about(group.ids()));
    if group.managed {
        control_plane(group, found.about(group.ids()));
    }
    if let Some((text, advice)) = group.backup.as_ref().and_then(|backup| backup.alert()) {
        found.add(Kind::Backup, Health::Degraded, text, advice);
    }
    if let Some(warning) = group.backup.as_ref().and_then(|backup| backup.warning.as_deref()) {
        let text = "the backup location needs attention".to_owned();
        found.add(Kind::Backup, Health::Healthy, text, warning);
    }
    for member in &group.members {
        about_member(group, member, found);
    }
    for alert in &mut found.alerts[before..] {
        alert.group.clone_from(&group.name);
        // A node reports these symptoms about other nodes.
        if let Some(cause) = alert.known_cause().filter(|_| alert.part == Part::Symptom) {
            alert.nodes = if ACROSS_GROUPS.contains(&cause) { Vec::new() } else { group.ids() };
        }
    }
}

fn without_leader(group: &Group, name: &str, found: &mut Found) {
    if let Some((address, problem)) = group.full_leader.as_ref().filter(|_| !group.managed) {
        let text = format!("the leader at {address}: {}", problem.text);
        found.add_problem(Kind::NodeState, Health::Degraded, text, problem);
        return found.shown_by(LINK);
    }
    let answering = || group.members.iter().filter(|it| it.trouble.is_none());
    let link = answering().filter(|_| !group.managed).find_map(|member| {
        let error = member.link_error().map(|error| format!(" ({error})")).unwrap_or_default();
        Some(format!("node {} has no link to {}{error}", member.node, member.follows.as_ref()?))
    });
    let detail = group.control.stage_detail.clone().or(link);
    let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
    let mut text = format!("keyspace {name} has no leader{detail}");
    let running = || answering().filter(|it| it.electable);
    let advice = match group.managed {
        true if running().next().is_some() && !running().any(|it| it.may_lead) => {
            "none of the running nodes may lead: start one that may, or override the placement \
             with trefoil failover --to NODE"
        }
        true => "start any missing nodes; `trefoil failover --plan` shows the eligible ones",
        false if answering().any(|it| it.is_receiving) => {
            text = format!("the leader of {name} is replicating, but can't be queried from here");
            "check the route to its client port; do not promote a follower"
        }
        false if let Some(problem) = answering().find_map(Member::obstacle_to_promotion) => {
            &problem.advice
        }
        false
            if let Some(old) =
                answering().find(|it| it.problem(Cause::Deposed.name()).is_some()) =>
        {
            text = format!("keyspace {name} has no leader: node {} was deposed", old.node);
            "another node has a later epoch: promote that one with REPLICAOF NO ONE unless it \
             leads, and make this one follow it"
        }
        false => {
            "start the leader, or repair the link to it; only if it is permanently lost, promote \
             the most up-to-date node with REPLICAOF NO ONE"
        }
    };
    found.add(Kind::NoLeader, Health::Down, text, advice);
    if !group.managed {
        found.shown_by(LINK);
    }
}

/// The voters of a shard can be in other shards.
fn has_majority(group: &Group) -> bool {
    let voters = group.members.iter().filter(|it| it.vote == "voter" && it.trouble.is_none());
    group.shard.is_some() || voters.count() * 2 > group.control.voters.len()
}

fn advice_on_absent_leader(group: &Group, keyspace: &Keyspace) -> String {
    if !has_majority(group) {
        format!("start the missing voters, without which no leader can be elected. {RECOVER}")
    } else if !group.members.iter().any(|it| it.electable && it.trouble.is_none()) {
        "restart it; no other electable node is reachable".into()
    } else if keyspace.failover.as_deref() == Some("manual") {
        "restart it, or choose another leader; `trefoil failover --plan` shows the eligible nodes"
            .into()
    } else {
        "it is replaced automatically if a majority of the voters cannot reach it either".into()
    }
}

fn leadership(group: &Group, keyspace: &Keyspace, found: &mut Found) {
    let name = &keyspace.name;
    found.at(&group.address).about(group.ids());
    let Some(leader) = &keyspace.leader else { return without_leader(group, name, found) };
    let row = group.members.iter().find(|member| member.node == *leader);
    if let Some(why) = row.and_then(|row| row.trouble.as_ref()) {
        let text = format!("the leader of {name}, node {leader}, is unreachable: {why}");
        let advice = advice_on_reply(why)
            .map_or_else(|| advice_on_absent_leader(group, keyspace), String::from);
        found.about(vec![leader.clone()]).add(Kind::NoLeader, Health::Down, text, advice);
        found.counts_as(Part::Unreachable);
        found.about(group.ids());
    }
    // A restarted sole voter stops before it leads, and no other node can revoke its epoch.
    let is_sole_voter = |row: &&Member| row.vote == "voter" && group.control.voters.len() == 1;
    if let Some(problem) =
        row.filter(is_sole_voter).and_then(|it| it.problem(Cause::Rejected.name()))
        && group.promise.as_ref().is_none_or(|promise| promise.refusal().is_none())
    {
        let text = format!("keyspace {name} has no leader: node {leader} has stopped serving");
        found.about(vec![leader.clone()]).add_problem(Kind::NoLeader, Health::Down, text, problem);
        found.about(group.ids());
    }
    if let Some(stage) = group.failover_stage() {
        let detail = group.control.stage_detail.as_deref().unwrap_or(stage);
        found.add(
            Kind::Failover,
            Health::Degraded,
            format!("a failover of {name} is in progress: {detail}"),
            match keyspace.failover.as_deref() {
                Some("manual") => "if the leader is lost, choose another with trefoil failover",
                _ => "wait for it to finish",
            },
        );
        found.counts_as(Part::Transition);
    }
    if keyspace.rule != keyspace.acks && group.managed {
        let text = format!(
            "{name} is configured with acks {}, but elections assume {} until enough followers \
             have caught up",
            keyspace.acks, keyspace.rule
        );
        found.add(
            Kind::ControlPlane,
            Health::Healthy,
            text,
            "start any missing followers, and wait",
        );
        found.counts_as(Part::Symptom);
    }
}

fn writes(group: &Group, found: &mut Found) {
    let Some(promise) = &group.promise else { return };
    let leader = group.members.iter().find(|member| member.leads);
    // A clock problem has its own alert and advice.
    let is_clock = leader.is_some_and(|leader| leader.clock.refuses_writes());
    let text = format!("writes are {}", promise.writes);
    if let Some(problem) = leader.and_then(|it| it.problem(&promise.cause)).filter(|_| !is_clock) {
        let advice = match problem.cause.as_str() {
            cause if cause == Cause::TooFewFollowers.name() => group.advice_on_acks(),
            cause if cause == Cause::NoQuorum.name() => group.advice_on_quorums(),
            _ => None,
        };
        let is_policy = advice.is_some();
        let advice =
            advice.unwrap_or_else(|| match problem.cause == Cause::TooFewFollowers.name() {
                // A change of the policy needs a majority.
                true if group.managed && !has_majority(group) => {
                    "start or reconnect its followers".into()
                }
                _ => problem.advice.clone(),
            });
        let problem = Problem { advice, ..problem.clone() };
        found.about(Vec::from_iter(group.leader.clone()));
        found.add_problem(Kind::WritesRefused, Health::Down, text, &problem);
        if is_policy {
            found.counts_as(Part::Separate);
        }
    } else if promise.refusal().is_some() && !is_clock {
        let advice = match group.regions.is_empty() {
            _ if let Some(problem) = leader.and_then(|it| it.problems.first()) => &problem.advice,
            true => Cause::TooFewFollowers.advice(),
            false => Cause::NoQuorum.advice(),
        };
        found.add(Kind::WritesRefused, Health::Down, text, advice);
    }
    if group.has_degraded_acks {
        let text =
            format!("writes are acknowledged with too few copies: {}", promise.acknowledgements);
        let usual = || "this ends automatically when enough followers are connected".into();
        let advice = group.advice_on_acks().unwrap_or_else(usual);
        found.about(group.ids()).add(Kind::DegradedAcks, Health::Degraded, text, advice);
    }
}

/// `members` are those of the whole control plane.
pub(super) fn majority(control: &ControlPlane, members: &[&Member], found: &mut Found) {
    let voters = control.voters.len();
    let answering = members.iter().filter(|it| it.vote == "voter" && it.trouble.is_none()).count();
    if control.leader.is_none() && voters == 0 {
        let text = "this node is not a member of a cluster, so it has no leader".to_owned();
        found.add(Kind::ControlPlane, Health::Down, text, "the node's own alert says why");
    } else if control.leader.is_none() {
        let text = format!(
            "the control plane has no leader; {answering} of {voters} voters are reachable"
        );
        let advice = match voters / 2 + 1 {
            needed if answering >= needed => {
                "if no election follows within seconds, check the network between the voters".into()
            }
            1 => format!("start the missing voter. {}", RECOVER.replace("they are", "it is")),
            needed => format!("{needed} voters are needed: start the missing ones. {RECOVER}"),
        };
        found.add(Kind::ControlPlane, Health::Down, text, advice);
    } else if answering * 2 <= voters && voters > 0 {
        let text = format!("only {answering} of {voters} voters are reachable from here");
        found.add(
            Kind::ControlPlane,
            Health::Degraded,
            text,
            "cluster changes need a majority of the voters",
        );
    }
}

fn control_plane(group: &Group, found: &mut Found) {
    // Shards share one control plane, whose alerts are raised once for all of them.
    let (control, is_shared) = (&group.control, group.shard.is_some());
    if !is_shared {
        majority(control, &Vec::from_iter(&group.members), found);
    }
    let mut electable = group.members.iter().filter(|it| it.electable).peekable();
    if control.leader.is_some()
        && electable.peek().is_some()
        && electable.all(|it| it.trouble.is_some() || it.silent_ms >= Some(SILENT_MS))
    {
        let text = "all electable nodes are unreachable".to_owned();
        let advice = match group.shard {
            _ if group.members.iter().any(|it| it.electable && it.trouble.is_none()) => {
                "check the network between them and the voters".into()
            }
            Some(shard) => format!(
                "start one of them. If they are permanently lost: trefoil cluster replace-shard {shard}"
            ),
            None => format!("start one of them. {RECOVER}"),
        };
        found.add(Kind::ControlPlane, Health::Down, text, advice);
    }
    if let Some(ms) = control.damped_ms {
        let text =
            format!("the next failover is delayed by {} because of repeated failovers", span(ms));
        found.add(
            Kind::Failover,
            Health::Degraded,
            text,
            "check the server logs for the cause of the failovers",
        );
    }
    if !is_shared {
        two_voters(control, found);
    }
}

pub(super) fn two_voters(control: &ControlPlane, found: &mut Found) {
    if control.voters.len() == 2 {
        let text = "with two voters, losing either one prevents an election".to_owned();
        found.add(
            Kind::ControlPlane,
            Health::Healthy,
            text,
            "add a third node or a witness: trefoil witness --help",
        );
    }
}
