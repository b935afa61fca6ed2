//! The alerts within one group: its leadership, its writes and its members.

use trefoil_replica::health::Cause;

use super::alerts::{Found, Health, Kind};
use super::group::{Group, Keyspace, Member};
use super::problem_alerts::about_problems;
use crate::report::{ControlPlane, Problem};
use crate::text::span;

/// A member counts as unreachable once the control plane has received nothing from it for this many
/// milliseconds.
const SILENT_MS: u64 = 1_000;

const RECOVER: &str = "If they are permanently lost, see trefoil cluster recover --help";

/// The alerts about a group that gave a report.
pub(super) fn about_group(group: &Group, found: &mut Found) {
    found.at(&group.address);
    for keyspace in &group.keyspaces {
        leadership(group, keyspace, found);
    }
    writes(group, found);
    if group.managed {
        control_plane(group, found);
    }
    if let Some((text, advice)) = group.backup.as_ref().and_then(|backup| backup.alert()) {
        found.add(Kind::Backup, Health::Degraded, text, advice);
    }
    if let Some(warning) = group.backup.as_ref().and_then(|backup| backup.warning.as_deref()) {
        let text = "the backup location needs attention".to_owned();
        found.add(Kind::Backup, Health::Healthy, text, warning);
    }
    for member in &group.members {
        lag(member, found.at(&group.address));
        about_member(group, member, found.at(&member.address));
        about_problems(group, member, found);
        diverged(member, found);
        member.clock.alert(&member.node, member.leads, found);
    }
}

fn lag(member: &Member, found: &mut Found) {
    let Some(lag) = member.lag.as_ref().filter(|lag| lag.over) else { return };
    let time = lag.ms.or(lag.silent_ms).map_or(String::new(), |ms| format!(" and {}", span(ms)));
    let text = format!(
        "node {} is {} records{time} behind, which exceeds a lag limit",
        member.node, lag.records
    );
    let advice = "check its load, disk and network; the limits are max-lag-records, max-lag-bytes \
                  and max-lag-ms";
    found.add(Kind::Lag, Health::Degraded, text, advice);
}

fn leadership(group: &Group, keyspace: &Keyspace, found: &mut Found) {
    let name = &keyspace.name;
    let Some(leader) = &keyspace.leader else {
        let text = match &group.control.stage_detail {
            Some(detail) => format!("keyspace {name} has no leader: {detail}"),
            None => format!("keyspace {name} has no leader"),
        };
        let running = || group.members.iter().filter(|it| it.electable && it.trouble.is_none());
        let advice = match group.managed {
            true if running().next().is_some() && !running().any(|it| it.may_lead) => {
                "none of the running nodes may lead: start one that may, or override the placement \
                 with trefoil failover --to NODE"
            }
            true => "trefoil failover --plan shows the eligible nodes",
            false => "promote the most up-to-date node with REPLICAOF NO ONE",
        };
        return found.add(Kind::NoLeader, Health::Down, text, advice);
    };
    let row = group.members.iter().find(|member| member.node == *leader);
    if let Some(why) = row.and_then(|row| row.trouble.as_ref()) {
        let text = format!("the leader of {name}, node {leader}, is unreachable: {why}");
        let advice = match group.managed {
            true => {
                "it is replaced automatically if a majority of the voters cannot reach it either"
            }
            false => "if it is permanently lost, promote a follower with REPLICAOF NO ONE",
        };
        found.add(Kind::NoLeader, Health::Down, text, advice);
    }
    let stage = group.control.stage.as_deref().filter(|stage| *stage != "watching");
    if let Some(stage) = stage.filter(|_| group.managed) {
        let detail = group.control.stage_detail.as_deref().unwrap_or(stage);
        found.add(
            Kind::Failover,
            Health::Degraded,
            format!("a failover of {name} is in progress: {detail}"),
            "",
        );
    }
    if keyspace.rule != keyspace.acks && group.managed {
        let text = format!(
            "{name} is configured with acks {}, but elections assume {} until enough followers \
             have caught up",
            keyspace.acks, keyspace.rule
        );
        found.add(Kind::ControlPlane, Health::Healthy, text, "");
    }
}

fn writes(group: &Group, found: &mut Found) {
    let Some(promise) = &group.promise else { return };
    let leader = group.members.iter().find(|member| member.leads);
    // Release 0.2.0 reports no problems.
    let not_ready = leader
        .filter(|it| it.problems.is_empty())
        .and_then(|leader| Some((&leader.node, leader.not_ready.as_ref()?)));
    if let Some((node, why)) = not_ready.filter(|_| promise.writes == "accepted") {
        found.add(
            Kind::NodeState,
            Health::Degraded,
            format!("node {node} is not ready: {why}"),
            "",
        );
    }
    // A clock problem has its own alert and advice.
    let is_clock = leader.is_some_and(|leader| leader.clock.refuses_writes());
    let text = format!("writes are {}", promise.writes);
    if let Some(problem) = leader.and_then(|it| it.problem(&promise.cause)).filter(|_| !is_clock) {
        let advice = match problem.cause.as_str() {
            cause if cause == Cause::TooFewFollowers.name() => group.advice_on_acks(),
            cause if cause == Cause::NoQuorum.name() => group.advice_on_quorums(),
            _ => None,
        };
        let advice = advice.unwrap_or_else(|| problem.advice.clone());
        let problem = Problem { advice, ..problem.clone() };
        found.add_problem(Kind::WritesRefused, Health::Down, text, &problem);
    } else if promise.writes.starts_with("refused") && !is_clock {
        let advice = match group.regions.is_empty() {
            true => {
                "reconnect the followers listed below, or change the policy with trefoil \
                 keyspace alter"
            }
            false => "start the missing replicas",
        };
        found.add(Kind::WritesRefused, Health::Down, text, advice);
    }
    if promise.acknowledgements.starts_with("degraded") {
        let text = format!(
            "writes are acknowledged with a weaker guarantee than configured: {}",
            promise.acknowledgements
        );
        let usual = || "this ends automatically when enough followers are connected".into();
        let advice = group.advice_on_acks().unwrap_or_else(usual);
        found.add(Kind::DegradedAcks, Health::Degraded, text, advice);
    }
}

/// `members` are those of the whole control plane.
pub(super) fn majority(control: &ControlPlane, members: &[&Member], found: &mut Found) {
    let voters = control.voters.len();
    let answering = members.iter().filter(|it| it.vote == "voter" && it.trouble.is_none()).count();
    if control.leader.is_none() {
        let text = format!(
            "the control plane has no leader; {answering} of {voters} voters are reachable"
        );
        let advice =
            format!("{} voters are needed: start the missing ones. {RECOVER}", voters / 2 + 1);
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

fn about_member(group: &Group, member: &Member, found: &mut Found) {
    let name = &member.node;
    let silent_ms = member.silent_ms.filter(|&ms| ms >= SILENT_MS);
    match (&member.trouble, silent_ms) {
        (_, Some(ms)) => {
            let advice = group.advice_on_absent(member);
            found.add(
                Kind::NodeDown,
                Health::Degraded,
                format!("node {name} has been unreachable for {}", span(ms)),
                advice,
            );
        }
        (Some(why), None) if !member.leads && !member.address.is_empty() => {
            let text = format!("node {name} at {} is unreachable: {why}", member.address);
            // A Raft leader that was elected after the node failed has no time of last contact.
            let advice = match member.gossip.as_deref() {
                Some("down") => group.advice_on_absent(member),
                _ => "is it running, and can it be reached from here?".into(),
            };
            found.add(Kind::NodeDown, Health::Degraded, text, advice);
        }
        // A restarted leader has stored only the ids of its followers.
        (Some(why), None) if !member.leads && member.lag.is_some() => {
            let advice = "start it, or remove it with REPLICATION FORGET on the leader";
            let text = format!("node {name} is unreachable: {why}");
            found.add(Kind::NodeDown, Health::Degraded, text, advice);
        }
        _ => {}
    }
    if let Some("suspect" | "down") = member.gossip.as_deref()
        && member.trouble.is_none()
        && silent_ms.is_none()
    {
        let text = format!("node {name} is reachable from here, but not from the other members");
        found.add(
            Kind::NodeState,
            Health::Degraded,
            text,
            "check the network between it and the other nodes",
        );
    }
    if let Some(ms) = member.lapsed_ms {
        let text = format!(
            "node {name} has had no contact with a majority for {} and is not serving",
            span(ms)
        );
        found.add(
            Kind::NodeState,
            Health::Degraded,
            text,
            "check the network between it and the other nodes",
        );
    }
    if member.log_ok == Some(false) && member.problems.is_empty() {
        found.add(
            Kind::NodeState,
            Health::Degraded,
            format!("node {name} can't write its log"),
            "check its disk and its server log",
        );
    }
    if member.trouble.is_none() && silent_ms.is_none() {
        following(group, member, found);
    }
}

fn diverged(member: &Member, found: &mut Found) {
    let name = &member.node;
    let port = member.address.rsplit_once(':').map_or("", |(_, port)| port);
    let lossy = member.diverged.saturating_sub(member.diverged_lossless);
    if lossy > 0 {
        let text = format!("node {name} has {} of diverged writes", tails(lossy));
        let advice =
            format!("trefoil diverged list --port {port}, then apply or drop each archive");
        found.add(Kind::Diverged, Health::Degraded, text, advice);
    }
    if member.diverged_lossless > 0 {
        let archives = tails(member.diverged_lossless);
        let text = format!("node {name} has {archives} of writes that were never acknowledged");
        let advice =
            format!("nothing was lost; to tidy up, see trefoil diverged list --port {port}");
        found.add(Kind::Diverged, Health::Healthy, text, advice);
    }
}

fn tails(count: u64) -> String {
    if count == 1 { "an archive".into() } else { format!("{count} archives") }
}

fn following(group: &Group, member: &Member, found: &mut Found) {
    let name = &member.node;
    if member.leads || member.kind == "witness" {
        return;
    }
    if member.role.as_deref() == Some("leader") {
        let text = format!("node {name} also claims to be the leader");
        let advice =
            "make one follow the other with REPLICAOF; its diverged writes will be archived";
        found.add(
            Kind::NodeState,
            Health::Degraded,
            text,
            if group.managed {
                "it will step down when it learns of the current leader"
            } else {
                advice
            },
        );
        return;
    }
    // Only the leader reports lag, so a missing value means nothing if it did not answer.
    let leader_answers = group.members.iter().any(|it| it.leads && it.trouble.is_none());
    let link_error = member.link_error();
    match &member.lag {
        None if !leader_answers => {}
        lag if let Some(error) = link_error
            && lag.as_ref().is_none_or(|lag| lag.state == "detached") =>
        {
            let text = format!("node {name} is not connected to the leader: {error}");
            found.add(Kind::NodeState, Health::Degraded, text, "check its server log");
        }
        None => {
            let text = format!("node {name} is not connected to the leader");
            found.add(Kind::NodeState, Health::Degraded, text, "check its server log");
        }
        Some(lag) if lag.state != "streaming" => {
            let progress = lag.sync_progress().map_or(String::new(), |it| format!(", {it}"));
            let text = format!("node {name} is still syncing: {}{progress}", lag.state);
            found.add(
                Kind::NodeState,
                Health::Degraded,
                text,
                "it catches up automatically; its server log shows the progress",
            );
        }
        Some(lag) if lag.over => {}
        Some(_) if group.managed && !member.electable && member.kind != "read-replica" => {
            let text = format!("node {name} follows and is not electable yet");
            found.add(
                Kind::NodeState,
                Health::Degraded,
                text,
                "it becomes electable once it has caught up",
            );
        }
        Some(_) => {}
    }
}
