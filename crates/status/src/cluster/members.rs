//! The members of a group, from the control plane's view, their own reports and their leader's.

use trefoil_replica::single_leader::replication::{FollowerRow, FollowerState, LinkState};
use trefoil_wire::address;

use super::group::{Lag, Leader, Member, Region};
use crate::answer::Answer;
use crate::node::Peer;
use crate::report::{ClusterView, ViewMember};

/// A node without a report counts as reachable while its heartbeats arrive this often.
const HEARTBEAT_TIMEOUT_MS: u64 = 2_000;

/// All members, and the nodes that follow by REPLICAOF.
pub(super) fn members(
    answers: &[&Answer],
    view: Option<&ClusterView>,
    leader: Option<&Leader<'_>>,
) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    if let Some(view) = view {
        members.extend(view.members.iter().map(agreed));
        let gossip = answers.iter().find_map(|answer| answer.report.view.as_ref());
        for member in &mut members {
            member.electable =
                view.shards.first().is_some_and(|it| it.electable.contains(&member.node));
            member.gossip = gossip.and_then(|view| view.member(&member.node)?.state.clone());
        }
    }
    // A node outside the view is known from its own answer or from its leader's.
    let leaders_answer = leader.and_then(|leader| leader.answer);
    let answered = answers.iter().filter_map(|it| Some((it.node()?, it.contact.address.clone())));
    let followers = leaders_answer.into_iter().flat_map(Answer::followers);
    for (node, address) in answered.chain(followers.map(|it| (it.node, it.address))) {
        if members.iter().all(|it| it.node != node) {
            members.push(Member { node, address, kind: "by-hand".into(), ..Member::default() });
        }
    }
    let rows = leaders_answer.and_then(Answer::status).map_or(&[][..], |it| &it.followers);
    for member in &mut members {
        member.leads = leader.is_some_and(|leader| leader.node == member.node);
        member.lag = rows.iter().find(|row| row.node.to_string() == member.node).map(lag);
        let relays = answers.iter().filter(|it| it.trouble.is_none() && !it.is_master());
        let relayed = relays.filter_map(|it| it.status()).find_map(|relay| {
            Some((
                relay.node,
                relay.followers.iter().find(|row| row.node.to_string() == member.node)?,
            ))
        });
        if let Some((relay, row)) = relayed.filter(|_| member.kind == "read-replica") {
            (member.source, member.lag) = (Some(relay.to_string()), Some(lag(row)));
        }
        let is_its = |answer: &&Answer| match answer.node() {
            Some(node) => node == member.node,
            None if answer.contact.node.is_empty() => {
                !member.address.is_empty() && answer.contact.address == member.address
            }
            None => answer.contact.node == member.node,
        };
        match answers.iter().copied().find(is_its) {
            Some(answer) => put_answer(member, answer),
            // The peer address of a manual follower is unknown, so the console relies on its
            // leader.
            None if member.lag.is_some() => member.trouble = member.lag.as_ref().and_then(silence),
            None if member.address.is_empty() => {
                member.trouble = Some("it has no client address".into());
            }
            None => member.trouble = Some("it was not queried".into()),
        }
    }
    members
}

/// The nodes of a group that gave no report, as far as their ids are known.
pub(super) fn absent(answers: &[&Answer]) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for answer in answers {
        let (node, http) = (answer.contact.node.clone(), answer.report.http.clone());
        if !node.is_empty() && members.iter().all(|member| member.node != node) {
            let address = answer.contact.address.clone();
            members.push(Member { node, address, http, ..Member::default() });
        }
    }
    members
}

pub(super) fn silence(lag: &Lag) -> Option<String> {
    match lag.silent_ms {
        _ if !lag.is_attached() => Some("it is not connected to its leader".into()),
        Some(ms) if ms >= HEARTBEAT_TIMEOUT_MS => Some("it does not respond to its leader".into()),
        _ => None,
    }
}

/// The leader's links to the other regions that write the same keys.
pub(super) fn regions(leader: Option<&Leader<'_>>) -> Vec<Region> {
    let region = |peer: &Peer| Region {
        name: peer.name.clone(),
        state: peer.state_name().into(),
        untold: peer.unsent,
        lag_ms: peer.lag_ms,
        trouble: peer.last_error.clone(),
    };
    leader.and_then(|it| it.answer?.status()).iter().flat_map(|it| &it.peers).map(region).collect()
}

fn agreed(member: &ViewMember) -> Member {
    let ViewMember { node, address, peers, kind, vote, region, zone, .. } = member.clone();
    let ViewMember { generation, silent_ms, .. } = *member;
    let empty = Member { may_lead: member.may_lead, ..Member::default() };
    Member { node, address, peers, kind, vote, region, zone, generation, silent_ms, ..empty }
}

fn lag(row: &FollowerRow) -> Lag {
    let (records, bytes) = row.backlog().unzip();
    Lag {
        state: row.state.name().into(),
        records,
        bytes,
        ms: row.lag_ms,
        silent_ms: Some(row.silent_ms).filter(|&ms| ms < u64::MAX),
        over: row.is_lagging,
        round_trip_ms: row.stats.round_trip_ms,
        snapshot_bytes_per_second: row.sync.map(|it| it.rate),
        snapshot_left_ms: row.sync.map(|it| it.left_ms),
        snapshot_percent: match row.state {
            FollowerState::Snapshot { sent, bytes } => {
                Some(sent.saturating_mul(100).checked_div(bytes).unwrap_or(0))
            }
            _ => None,
        },
    }
}

/// Whether the other members receive its heartbeats.
pub(super) fn is_heard(member: &Member, gossip: Option<&str>) -> bool {
    gossip == Some("alive") && member.silent_ms < Some(HEARTBEAT_TIMEOUT_MS)
}

fn put_answer(member: &mut Member, answer: &Answer) {
    member.trouble = answer.trouble.clone();
    member.is_late = answer.is_late && is_heard(member, member.gossip.as_deref());
    let (report, process) = (&answer.report, &answer.report.process);
    member.is_linked = answer.status().is_some_and(|it| it.link_state() == LinkState::Streaming);
    let leader = answer.status().and_then(|status| status.leader.as_ref());
    member.is_receiving = leader.is_some_and(|it| it.state != LinkState::Down);
    member.follows = leader.map(|it| address::join(&it.host, it.port));
    member.role = answer.status().map(|status| status.role_name().into());
    member.release = report.release.clone();
    member.uptime_s = process.uptime_in_seconds;
    member.memory = process.used_memory;
    member.clients = process.connected_clients;
    member.log_ok = process.aof_last_write_status.as_ref().map(|status| status == "ok");
    (member.diverged, member.diverged_lossless) = (report.diverged, report.diverged_lossless);
    member.problems.clone_from(&report.problems);
    member.keys = report.keyspace.as_ref().and_then(|keyspace| keyspace.keys);
    member.scrub.clone_from(&report.scrub);
    member.capacity = report.capacity.clone();
    member.load = report.load;
    member.is_cache = process.aof_enabled == Some(0);
    member.clock = report.clock.clone();
    (member.not_ready, member.http) = (report.not_ready.clone(), report.http.clone());
    member.majority_lag_ms = match answer.region() {
        Some(_) => report.majority_lag_ms,
        None => answer.trouble.is_none().then_some(0),
    };
    for (label, reported) in
        [(&mut member.region, &report.region), (&mut member.zone, &report.zone)]
    {
        if label.is_empty() {
            label.clone_from(reported);
        }
    }
    member.lapsed_ms = report.view.as_ref().and_then(|view| view.lapsed_ms);
}
