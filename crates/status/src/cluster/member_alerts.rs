//! The alerts about one member of a group, as the others see it.

use trefoil_replica::health::Cause;
use trefoil_wire::refusal::Code;

use super::alerts::{Found, Health, Kind};
use super::commands::{LAG, MEMBERS};
use super::group::{Group, Member, SILENT_MS};
use super::incidents::Part;
use super::problem_alerts::about_problems;
use crate::answer::is_lack_of_room;
use crate::text::span;

pub(super) const START: &str = "start it, or if it is running, check the route from here";
pub(super) const CHECK_NETWORK: &str =
    "check the network between its peer port and the other nodes, and its server log";

pub(super) fn about_member(group: &Group, member: &Member, found: &mut Found) {
    let (name, id) = (&member.node, || vec![member.node.clone()]);
    let silent_ms = member.silent_ms.filter(|&ms| ms >= SILENT_MS);
    found.at(&group.address).about(id());
    lag(member, found);
    absence(group, member, silent_ms, found);
    // Any member may be the one that is cut off.
    isolation(member, silent_ms, found.about(group.ids()));
    found.at(&member.address).about(id());
    if member.log_ok == Some(false) && member.problems.is_empty() {
        let text = format!("node {name} can't write its log");
        found.add(Kind::NodeState, Health::Degraded, text, "check its disk and its server log");
        found.counts_as(Part::Fault);
    }
    if member.trouble.is_none() && silent_ms.is_none() {
        following(group, member, found);
    }
    // No command can connect to a full node.
    let address = if member.is_full { &group.address } else { &member.address };
    about_problems(group, member, found.at(address).about(id()));
    if member.is_full {
        found.shown_by(if group.managed { MEMBERS } else { LAG });
    }
    diverged(member, found);
    member.clock.alert(name, member.leads, found);
}

fn lag(member: &Member, found: &mut Found) {
    let Some(lag) = member.lag.as_ref().filter(|lag| lag.over) else { return };
    let amounts = [lag.records.map(|it| format!("{it} records")), member.lag_ms().map(span)];
    let text = match Vec::from_iter(amounts.into_iter().flatten()).join(" and ").as_str() {
        "" => format!("node {} has an unknown lag, which counts as over the limit", member.node),
        amount => format!("node {} is {amount} behind, which exceeds a lag limit", member.node),
    };
    let advice = "check its load, disk and network; the limits are max-lag-records, max-lag-bytes \
                  and max-lag-ms";
    found.add(Kind::Lag, Health::Degraded, text, advice);
}

/// The advice if a node has answered with an error, so that it is running.
pub(super) fn advice_on_reply(error: &str) -> Option<&'static str> {
    if is_lack_of_room(error) {
        return Some(Cause::ClientsRefused.advice());
    }
    match Code::of(error)? {
        Code::Busy => Some(Cause::ScriptBusy.advice()),
        Code::Loading => Some(Cause::Loading.advice()),
        Code::NoAuth | Code::WrongPass | Code::NoPerm | Code::Denied => {
            Some("it is running; give it the same users and passwords as the other nodes")
        }
        _ => None,
    }
}

fn absence(group: &Group, member: &Member, silent_ms: Option<u64>, found: &mut Found) {
    let (name, is_member) = (&member.node, group.managed && member.kind != "by-hand");
    let is_detached = member.lag.as_ref().is_some_and(|lag| !lag.is_attached());
    let text = match (&member.trouble, silent_ms.map(span)) {
        (None, Some(time)) => {
            format!("node {name} has been unreachable for {time} from the others, but is running")
        }
        (_, Some(time)) => format!("node {name} has been unreachable for {time}"),
        (Some(why), None) if !member.leads && !member.address.is_empty() => {
            format!("node {name} at {} is unreachable: {why}", member.address)
        }
        // A restarted leader has stored only the ids of its followers.
        (Some(why), None) if !member.leads && member.lag.is_some() => {
            format!("node {name} is unreachable: {why}")
        }
        _ => return,
    };
    // A Raft leader that was elected after the node failed has no time of last contact.
    let is_down = silent_ms.is_some() || member.gossip.as_deref() == Some("down");
    let advice = match &member.trouble {
        None => CHECK_NETWORK.into(),
        Some(why) if let Some(advice) = advice_on_reply(why) => advice.into(),
        _ if is_down => group.advice_on_absent(member),
        _ if is_detached && !is_member => {
            "start it as a follower, or remove it with REPLICATION FORGET on the leader".into()
        }
        _ if member
            .lag
            .as_ref()
            .is_some_and(|it| it.silent_ms.is_some_and(|ms| ms < SILENT_MS) && !is_detached) =>
        {
            "it was replicating a moment ago; check that it runs, the route to its client port, \
             and its certificate"
                .into()
        }
        _ => START.into(),
    };
    found.add(Kind::NodeDown, Health::Degraded, text, advice);
    found.shown_by(if is_member { MEMBERS } else { LAG });
    if member.trouble.is_none() {
        found.counts_as(Part::CutOff);
    }
}

fn isolation(member: &Member, silent_ms: Option<u64>, found: &mut Found) {
    let name = &member.node;
    // This is the view of the node that was asked, which may be the isolated one.
    if let Some("suspect" | "down") = member.gossip.as_deref()
        && member.trouble.is_none()
        && silent_ms.is_none()
    {
        let text = format!("node {name} is reachable from here, but not from all other members");
        found.add(Kind::NodeState, Health::Degraded, text, CHECK_NETWORK);
        found.shown_by(MEMBERS);
        found.counts_as(Part::Unlinked);
    }
    if let Some(time) = member.lapsed_ms.map(span) {
        let text =
            format!("node {name} has had no contact with a majority for {time} and is not serving");
        let advice = format!("start any missing voters; {CHECK_NETWORK}");
        found.add(Kind::NodeState, Health::Degraded, text, advice);
        found.shown_by(MEMBERS);
        found.counts_as(Part::Unlinked);
    }
}

fn diverged(member: &Member, found: &mut Found) {
    let name = &member.node;
    let lossy = member.diverged.saturating_sub(member.diverged_lossless);
    if lossy > 0 {
        let text = format!("node {name} has {} of diverged writes", archives(lossy));
        let advice = "run `trefoil diverged list`, then apply or drop each archive";
        found.add(Kind::Diverged, Health::Degraded, text, advice);
    }
    if member.diverged_lossless > 0 {
        let archives = archives(member.diverged_lossless);
        let text = format!("node {name} has {archives} of writes that were never acknowledged");
        let advice = "nothing was lost; to tidy up, see trefoil diverged list";
        found.add(Kind::Diverged, Health::Healthy, text, advice);
    }
}

fn archives(count: u64) -> String {
    if count == 1 { "an archive".into() } else { format!("{count} archives") }
}

fn following(group: &Group, member: &Member, found: &mut Found) {
    if member.leads || member.kind == "witness" {
        return;
    }
    // Only the leader reports lag, so a missing value means nothing if it did not answer.
    let leader_answers =
        group.members.iter().any(|it| it.leads && it.trouble.is_none() && !it.is_full);
    let (state, advice, part) = match member.lag.as_ref().filter(|lag| lag.is_attached()) {
        _ if member.role.as_deref() == Some("leader") => {
            let by_hand = "make one follow the other with REPLICAOF; its diverged writes will be \
                           archived";
            let (advice, part) = match group.managed {
                true => ("it will step down when it learns of the current leader", Part::CutOff),
                false => (by_hand, Part::Fault),
            };
            ("also claims to be the leader".into(), advice, part)
        }
        None if !leader_answers && member.lag.is_none() => return,
        None => {
            let error = member.link_error().map(|error| format!(": {error}")).unwrap_or_default();
            let usual = "it cannot catch up until it connects; check its server log, and the \
                         network between it and the leader";
            let advice = member.obstacle_to_promotion().map_or(usual, |it| &it.advice);
            (format!("is not connected to the leader{error}"), advice, Part::CutOff)
        }
        Some(lag) if lag.state != "streaming" => {
            let progress = lag.sync_progress().map_or(String::new(), |it| format!(", {it}"));
            let advice = "wait while it catches up; its server log shows the progress";
            (format!("is still syncing: {}{progress}", lag.state), advice, Part::Transition)
        }
        Some(lag) if lag.over => return,
        Some(_) if group.managed && !member.electable && member.kind != "read-replica" => {
            let advice = match member.kind.as_str() {
                "by-hand" => "it is not a member; restart it with --join to make it one",
                _ => "it becomes electable once it has caught up",
            };
            ("follows and is not electable yet".into(), advice, Part::Symptom)
        }
        Some(_) => return,
    };
    found.add(Kind::NodeState, Health::Degraded, format!("node {} {state}", member.node), advice);
    found.counts_as(part);
}
