//! What wants to be looked at, and what to do about it: rules over what is known, the worst first.

use super::super::names::{short, shortened};
use super::super::units::span;
use super::model::{Alert, Health, Keyspace, Member, Status};

/// A member that the control plane has not heard for so long is away, milliseconds.
const SILENT_MS: u64 = 1_000;

const RECOVER: &str = "If they are permanently lost, see trefoil cluster recover --help";

/// All that is to be said, the worst first.
pub(super) fn alerts(status: &Status) -> Vec<Alert> {
    let mut found = Found::default();
    for keyspace in &status.keyspaces {
        leadership(status, keyspace, &mut found);
    }
    writes(status, &mut found);
    if status.managed {
        control_plane(status, &mut found);
    }
    for member in &status.members {
        about_member(status, member, &mut found);
    }
    for region in status.regions.iter().filter(|region| region.state != "streaming") {
        let why = region.trouble.as_deref().unwrap_or("no connection attempt yet");
        let text = format!("the replication link to {} is down: {why}", region.name);
        found.add(Health::Degraded, text, "writes will be merged when the link is restored");
    }
    if let Some((text, advice)) = status.backup.as_ref().and_then(|backup| backup.alert()) {
        found.add(Health::Degraded, text, advice);
    }
    found.0.extend(status.membership.iter().flat_map(super::live::alerts));
    versions(status, &mut found);
    found.0.sort_by_key(|alert| std::cmp::Reverse(alert.health));
    found.0
}

#[derive(Default)]
struct Found(Vec<Alert>);

impl Found {
    fn add(&mut self, health: Health, text: String, advice: impl Into<String>) {
        self.0.push(Alert { health, text: shortened(&text), advice: advice.into() });
    }
}

fn leadership(status: &Status, keyspace: &Keyspace, found: &mut Found) {
    let name = &keyspace.name;
    let Some(leader) = &keyspace.leader else {
        let text = match &status.control.stage_detail {
            Some(detail) => format!("keyspace {name} has no leader: {detail}"),
            None => format!("keyspace {name} has no leader"),
        };
        let advice = match status.managed {
            true => "trefoil failover --plan shows the eligible nodes",
            false => "promote the most up-to-date node with REPLICAOF NO ONE",
        };
        return found.add(Health::Down, text, advice);
    };
    let row = status.members.iter().find(|member| member.node == *leader);
    if let Some(why) = row.and_then(|row| row.trouble.as_ref()) {
        let text = format!("the leader of {name}, node {leader}, is unreachable: {why}");
        let advice = match status.managed {
            true => {
                "it is replaced automatically if a majority of the voters cannot reach it either"
            }
            false => "if it is permanently lost, promote a follower with REPLICAOF NO ONE",
        };
        found.add(Health::Down, text, advice);
    }
    let stage = status.control.stage.as_deref().filter(|stage| *stage != "watching");
    if let Some(stage) = stage.filter(|_| status.managed) {
        let detail = status.control.stage_detail.as_deref().unwrap_or(stage);
        found.add(
            Health::Degraded,
            format!("a failover of {name} is in progress: {detail}"),
            "trefoil failover --plan",
        );
    }
    if keyspace.rule != keyspace.acks && status.managed {
        let text = format!(
            "{name} is configured with acks {}, but elections assume {} until enough followers \
             have caught up",
            keyspace.acks, keyspace.rule
        );
        found.add(Health::Healthy, text, "");
    }
}

fn writes(status: &Status, found: &mut Found) {
    let Some(promise) = &status.promise else { return };
    if promise.writes.starts_with("refused") {
        let advice = match status.regions.is_empty() {
            true => {
                "reconnect the followers listed below, or change the policy with trefoil \
                 keyspace alter"
            }
            false => "start the missing replicas",
        };
        found.add(Health::Down, format!("writes are {}", promise.writes), advice);
    }
    if promise.acknowledgements.starts_with("degraded") {
        let text = format!(
            "writes are acknowledged with a weaker guarantee than configured: {}",
            promise.acknowledgements
        );
        found.add(
            Health::Degraded,
            text,
            "this ends automatically when enough followers are connected",
        );
    }
}

fn control_plane(status: &Status, found: &mut Found) {
    let control = &status.control;
    let voters = control.voters.len();
    let answering =
        status.members.iter().filter(|it| it.vote == "voter" && it.trouble.is_none()).count();
    if control.leader.is_none() {
        let text = format!(
            "the control plane has no leader; {answering} of {voters} voters are reachable"
        );
        let advice =
            format!("{} voters are needed: start the missing ones. {RECOVER}", voters / 2 + 1);
        found.add(Health::Down, text, advice);
    } else if answering * 2 <= voters && voters > 0 {
        let text = format!("only {answering} of {voters} voters are reachable from here");
        found.add(Health::Degraded, text, "cluster changes need a majority of the voters");
    }
    let mut electable = status.members.iter().filter(|it| it.electable).peekable();
    if control.leader.is_some()
        && electable.peek().is_some()
        && electable.all(|it| it.trouble.is_some() || it.silent_ms >= Some(SILENT_MS))
    {
        let text = "all electable nodes are unreachable".to_owned();
        found.add(Health::Down, text, format!("start one of them. {RECOVER}"));
    }
    if let Some(ms) = control.damped_ms {
        let text =
            format!("the next failover is delayed by {} because of repeated failovers", span(ms));
        found.add(Health::Degraded, text, "check the server logs for the cause of the failovers");
    }
    if voters == 2 {
        let text = "with two voters, losing either one prevents an election".to_owned();
        found.add(Health::Healthy, text, "add a third node or a witness: trefoil witness --help");
    }
}

fn about_member(status: &Status, member: &Member, found: &mut Found) {
    let name = short(&member.node);
    let silent_ms = member.silent_ms.filter(|&ms| ms >= SILENT_MS);
    match (&member.trouble, silent_ms) {
        (_, Some(ms)) => {
            let advice =
                format!("restart it, or if it is permanently lost: trefoil cluster remove {name}");
            found.add(
                Health::Degraded,
                format!("node {name} has been unreachable for {}", span(ms)),
                advice,
            );
        }
        (Some(why), None) if !member.leads && !member.address.is_empty() => {
            let text = format!("node {name} at {} is unreachable: {why}", member.address);
            found.add(Health::Degraded, text, "is it running, and can it be reached from here?");
        }
        _ => {}
    }
    if let Some("suspect" | "down") = member.gossip.as_deref()
        && member.trouble.is_none()
        && silent_ms.is_none()
    {
        let text = format!("node {name} is reachable from here, but not from the other members");
        found.add(Health::Degraded, text, "check the network between it and the other nodes");
    }
    if let Some(ms) = member.lapsed_ms {
        let text = format!(
            "node {name} has had no contact with a majority for {} and is not serving",
            span(ms)
        );
        found.add(Health::Degraded, text, "check the network between it and the other nodes");
    }
    if member.log_ok == Some(false) {
        found.add(
            Health::Degraded,
            format!("node {name} can't write its log"),
            "check its disk and its server log",
        );
    }
    if member.trouble.is_none() && silent_ms.is_none() {
        following(status, member, found);
    }
    if member.diverged > 0 {
        let (text, address) = (
            format!("node {name} has {} of diverged writes", tails(member.diverged)),
            &member.address,
        );
        let port = address.rsplit_once(':').map_or("", |(_, port)| port);
        found.add(
            Health::Degraded,
            text,
            format!("trefoil diverged list --port {port}, then apply or drop each archive"),
        );
    }
}

fn tails(count: u64) -> String {
    if count == 1 { "an archive".into() } else { format!("{count} archives") }
}

fn following(status: &Status, member: &Member, found: &mut Found) {
    let name = short(&member.node);
    if member.leads || member.kind == "witness" {
        return;
    }
    if member.role.as_deref() == Some("leader") {
        let text = format!("node {name} also claims to be the leader");
        let advice =
            "make one follow the other with REPLICAOF; its diverged writes will be archived";
        found.add(
            Health::Degraded,
            text,
            if status.managed {
                "it will step down when it learns of the current leader"
            } else {
                advice
            },
        );
        return;
    }
    // Only the leader knows.
    let leader_answers = status.members.iter().any(|it| it.leads && it.trouble.is_none());
    match &member.lag {
        None if !leader_answers => {}
        None => {
            let text = format!("node {name} is not connected to the leader");
            found.add(Health::Degraded, text, "check its server log");
        }
        Some(lag) if lag.state != "streaming" => {
            let percent = lag.snapshot_percent.map_or(String::new(), |it| format!(", {it} %"));
            let text = format!("node {name} is still syncing: {}{percent}", lag.state);
            found.add(
                Health::Degraded,
                text,
                "it catches up automatically; its server log shows the progress",
            );
        }
        Some(lag) if lag.over => {
            let text =
                format!("node {name} is {} records behind, which exceeds a lag limit", lag.records);
            found.add(Health::Degraded, text, "see max-lag-records, max-lag-bytes and max-lag-ms");
        }
        Some(_) if status.managed && !member.electable => {
            let text = format!("node {name} follows and is not electable yet");
            found.add(Health::Degraded, text, "it becomes electable once it has caught up");
        }
        Some(_) => {}
    }
}

fn versions(status: &Status, found: &mut Found) {
    let mut versions: Vec<&str> =
        status.members.iter().filter_map(|it| it.version.as_deref()).collect();
    versions.sort_unstable();
    versions.dedup();
    if versions.len() > 1 {
        let text = format!("the nodes run different releases: {}", versions.join(", "));
        found.add(Health::Healthy, text, "finish the upgrade");
    }
}
