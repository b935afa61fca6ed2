//! The rows of the members: what is agreed about each, what it says itself, what its leader says of it.

use super::super::record::{Record, rows};
use super::answer::Answer;
use super::clock::Clock;
use super::group::{Lag, Leader, Member, Region};
use super::upgrade::Release;

/// A node without a report counts as reachable while its heartbeats arrive this often.
const HEARD_MS: u64 = 2_000;

/// All members, and who follows by hand.
pub(super) fn members(
    answers: &[&Answer],
    view: Option<Record<'_>>,
    leader: Option<&Leader<'_>>,
) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    if let Some(view) = view {
        members.extend(view.records("members").into_iter().map(agreed));
        let shards = view.records("shards");
        let electable = shards.first().map(|shard| shard.texts("electable")).unwrap_or_default();
        let gossip = answers.iter().find_map(|answer| answer.view.as_ref());
        let gossip = gossip.map(|view| Record::new(view).records("members")).unwrap_or_default();
        for member in &mut members {
            member.electable = electable.contains(&member.node);
            let row = gossip.iter().find(|row| row.text("node") == member.node);
            member.gossip = row.and_then(|row| row.said("state"));
        }
    }
    let mut rows = leader.and_then(|it| it.answer?.lag.as_ref()).map(rows).unwrap_or_default();
    rows.retain(|row| row.said("region").is_none());
    // Solo nodes know only themselves: who follows by hand is told by its leader, who leads by itself.
    for answer in answers {
        if let Some(node) = answer.node().filter(|node| members.iter().all(|it| it.node != *node)) {
            let address = answer.contact.address.clone();
            members.push(Member { node, address, kind: "by-hand".into(), ..Member::default() });
        }
    }
    for row in &rows {
        let node = row.text("node");
        if members.iter().all(|it| it.node != node) {
            let (kind, address) = ("by-hand".into(), row.text("address"));
            members.push(Member { node, address, kind, ..Member::default() });
        }
    }
    for member in &mut members {
        member.leads = leader.is_some_and(|leader| leader.node == member.node);
        member.lag = rows.iter().find(|row| row.text("node") == member.node).map(|row| lag(*row));
        let is_its = |answer: &&Answer| match answer.node() {
            Some(node) => node == member.node,
            None if answer.contact.node.is_empty() => {
                !member.address.is_empty() && answer.contact.address == member.address
            }
            None => answer.contact.node == member.node,
        };
        match answers.iter().copied().find(is_its) {
            Some(answer) => put_answer(member, answer),
            // The peer address of a manual follower is unknown, so the console relies on its leader.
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
        let (node, http) = (answer.contact.node.clone(), answer.report().said("http"));
        if !node.is_empty() && members.iter().all(|member| member.node != node) {
            let address = answer.contact.address.clone();
            members.push(Member { node, address, http, ..Member::default() });
        }
    }
    members
}

fn silence(lag: &Lag) -> Option<String> {
    match lag.silent_ms {
        _ if !lag.is_attached() => Some("it is not connected to its leader".into()),
        Some(ms) if ms >= HEARD_MS => Some("it does not respond to its leader".into()),
        _ => None,
    }
}

/// Other regions that write the same keys, as the leader sees them.
pub(super) fn regions(leader: Option<&Leader<'_>>) -> Vec<Region> {
    let rows = leader.and_then(|it| it.answer?.lag.as_ref()).map(rows).unwrap_or_default();
    let region = |row: &Record<'_>| {
        let (state, untold) = (row.text("state"), row.number("lag-records"));
        let (lag_ms, trouble) = (row.number("heard-lag-ms"), row.said("trouble"));
        Some(Region { name: row.said("region")?, state, untold, lag_ms, trouble })
    };
    rows.iter().filter_map(region).collect()
}

fn agreed(record: Record<'_>) -> Member {
    Member {
        node: record.text("node"),
        address: record.text("address"),
        peers: record.text("peers"),
        kind: record.text("kind"),
        vote: record.text("vote"),
        region: record.text("region"),
        zone: record.text("zone"),
        generation: record.number("generation").unwrap_or(0),
        silent_ms: record.number("silent-ms"),
        ..Member::default()
    }
}

fn lag(row: Record<'_>) -> Lag {
    let sent = row.number("snapshot-sent-bytes").zip(row.number("snapshot-bytes"));
    let percent =
        |(sent, bytes): (u64, u64)| sent.saturating_mul(100).checked_div(bytes).unwrap_or(0);
    Lag {
        state: row.text("state"),
        records: row.number("lag-records").unwrap_or(0),
        bytes: row.number("lag-bytes").unwrap_or(0),
        ms: row.number("lag-ms"),
        silent_ms: row.number("silent-ms"),
        over: row.flag("lagging"),
        snapshot_percent: sent.map(percent),
    }
}

fn put_answer(member: &mut Member, answer: &Answer) {
    member.trouble = answer.trouble.clone();
    let is_heard = member.gossip.as_deref() == Some("alive") && member.silent_ms < Some(HEARD_MS);
    member.is_late = answer.is_late && is_heard;
    member.is_linked = answer.info("master_link_status") == Some("up");
    member.role = answer.info("trefoil_role").map(str::to_owned);
    member.release = Release::of(answer);
    member.uptime_s = answer.number("uptime_in_seconds");
    member.memory = answer.number("used_memory");
    member.clients = answer.number("connected_clients");
    member.log_ok = answer.info("aof_last_write_status").map(|status| status == "ok");
    member.diverged = answer.diverged;
    member.keys = answer.keyspace.as_ref().and_then(|it| Record::new(it).number("keys"));
    let report = answer.report();
    member.clock = Clock::of(report);
    (member.not_ready, member.http) = (report.said("not-ready"), report.said("http"));
    member.majority_lag_ms = match answer.info("region") {
        Some(_) => report.number("majority-lag-ms"),
        None => answer.trouble.is_none().then_some(0),
    };
    for (label, name) in [(&mut member.region, "region"), (&mut member.zone, "zone")] {
        if label.is_empty() {
            *label = report.text(name);
        }
    }
    member.lapsed_ms = answer.view.as_ref().and_then(|view| Record::new(view).number("lapsed-ms"));
}
