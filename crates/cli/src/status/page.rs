//! The full text of `trefoil status`. Scripts read it, so its lines keep their form.

use trefoil_server::terminal::escape;
use trefoil_status::Names;
use trefoil_status::cluster::{Group, Health, Keyspace, Member, Status};
use trefoil_status::report::Promise;
use trefoil_status::text::{bytes, short, span, utc};

use super::tables;
use crate::member_table;
use crate::paint::{Look, Tone, usual};

/// The page, for a terminal or for a pipe. It ends with a newline.
pub(super) fn page(status: &Status, look: Look) -> String {
    let (mut text, local) = (headline(status, look), &status.local);
    alerts(status, look, &mut text);
    if status.sharding.is_some() {
        shard_sections(status, look, &mut text);
        return text;
    }
    let mut section = |title: &str, body: Option<String>| {
        if let Some(body) = body {
            heading(look, title, &mut text);
            text.push_str(&body);
        }
    };
    let line = |text: String| format!("{}\n", look.paint(Tone::Usual, &text));
    let (has_peers, has_leader) = (!local.name.is_empty(), status.mode != "leaderless");
    section("NODES", has_peers.then(|| tables::nodes(status, look)));
    section("LINKS", tables::links(status, look));
    section("HOMES", tables::homes(status, look));
    section("DEFAULT HOME", default_home(status, look));
    section("FORWARDING TO HOMES", tables::home_forwarding(status, look));
    section(
        "MEMBERSHIP",
        status.membership.as_ref().map(|table| member_table::render(table, look)),
    );
    section(
        if has_peers { "THIS REGION" } else { "MEMBERS" },
        has_leader.then(|| members(local, &status.names, look)),
    );
    section("KEYSPACES", has_leader.then(|| keyspaces(local, &status.names, look)));
    section(
        "SHARDS",
        status.placement.as_ref().map(|it| {
            line(format!("{} shards, n {}; {} moving", it.shards.len(), it.n, it.moving))
        }),
    );
    section("HINTS", tables::hints(status, look));
    let conflicts = status.conflicts.as_ref().map(|it| it.total).filter(|total| *total > 0);
    section(
        "CONFLICTS",
        conflicts.map(|total| {
            line(format!("conflicts between concurrent writes: {total}; CONFLICT LOG lists them"))
        }),
    );
    section("CROSS-SLOT CALLS", cross_slot(status, look));
    section("CHANGES SLOTS", tables::changes_slots(status, look));
    section("FAULT TOLERANCE", tables::tolerance(status, look));
    section("FAILOVERS", tables::failovers(status, look));
    section("CAPACITY", tables::capacity(status, look));
    section("SCRUB", tables::scrub(status, look));
    section("REDIS SOURCE", local.redis_source.as_ref().map(|source| line(source.summary())));
    section("BACKUPS", local.backup.as_ref().map(|backup| line(backup.summary())));
    section("CURRENT GUARANTEES", local.promise.as_ref().map(|it| said(it, &status.names)));
    text
}

/// The sections of a sharded single-leader cluster.
fn shard_sections(status: &Status, look: Look, text: &mut String) {
    let mut section = |title: String, body: Option<String>| {
        if let Some(body) = body.filter(|body| !body.is_empty()) {
            heading(look, &title, text);
            text.push_str(&body);
        }
    };
    let number = |group: &Group| group.shard.unwrap_or(0);
    section("SHARDS".into(), tables::shards(status, look));
    for group in status.shard_groups.iter().filter(|group| !group.members.is_empty()) {
        section(
            format!("MEMBERS OF SHARD {}", number(group)),
            Some(members(group, &status.names, look)),
        );
    }
    let local = &status.local;
    section(
        format!("KEYSPACES IN SHARD {}", number(local)),
        Some(keyspaces(local, &status.names, look)),
    );
    section("CROSS-SLOT CALLS".into(), cross_slot(status, look));
    section("CHANGES SLOTS".into(), tables::changes_slots(status, look));
    section("FAULT TOLERANCE".into(), tables::tolerance(status, look));
    section("FAILOVERS".into(), tables::failovers(status, look));
    section("CAPACITY".into(), tables::capacity(status, look));
    section("SCRUB".into(), tables::scrub(status, look));
    let source = |group: &Group| {
        let line = format!("shard {}: {}", number(group), group.redis_source.as_ref()?.summary());
        Some(look.paint(Tone::Usual, &line) + "\n")
    };
    section("REDIS SOURCE".into(), Some(status.shard_groups.iter().filter_map(source).collect()));
    let backup = |group: &Group| {
        let line = format!("shard {}: {}", number(group), group.backup.as_ref()?.summary());
        Some(look.paint(Tone::Usual, &line) + "\n")
    };
    section("BACKUPS".into(), Some(status.shard_groups.iter().filter_map(backup).collect()));
    let title = format!("CURRENT GUARANTEES OF SHARD {}", number(local));
    section(title, local.promise.as_ref().map(|it| said(it, &status.names)));
}

fn default_home(status: &Status, look: Look) -> Option<String> {
    let home = status.default_home.as_ref()?;
    let lines = [home.text.clone()].into_iter().chain(home.wait_lines(usize::MAX));
    Some(lines.map(|line| look.paint(Tone::Usual, &line) + "\n").collect())
}

fn cross_slot(status: &Status, look: Look) -> Option<String> {
    let lines = status.cross_slot.as_ref()?.lines();
    Some(lines.iter().map(|line| look.paint(Tone::Usual, line) + "\n").collect())
}

fn heading(look: Look, title: &str, text: &mut String) {
    text.push_str(&format!("\n{}\n", look.paint(Tone::Strong, title)));
}

fn tone(health: Health) -> Tone {
    match health {
        Health::Healthy => Tone::Good,
        Health::Degraded => Tone::Warning,
        Health::Down => Tone::Bad,
    }
}

/// The first line.
pub(super) fn verdict(status: &Status, look: Look) -> String {
    let word = match status.health {
        Health::Healthy => "HEALTHY",
        Health::Degraded => "DEGRADED",
        Health::Down => "DOWN",
    };
    let word = look.paint(tone(status.health), word);
    format!("{word}  {}\n", look.paint(Tone::Usual, &status.summary))
}

/// The label of an alert or incident, in eight columns.
pub(super) fn severity(health: Health, look: Look) -> String {
    match health {
        Health::Healthy => look.paint(Tone::Strong, "note    "),
        Health::Degraded => look.paint(Tone::Warning, "warning "),
        Health::Down => look.paint(Tone::Bad, "critical"),
    }
}

fn headline(status: &Status, look: Look) -> String {
    let cluster = status.membership.as_ref().map_or(&status.local.cluster, |table| &table.cluster);
    let voters = match status.local.members.iter().filter(|it| it.vote == "voter").count() {
        count @ 2.. if status.sharding.is_none() => format!(", {count} voters"),
        _ => String::new(),
    };
    let about = format!(
        "cluster {}{voters}, seen from {}, {}",
        if cluster.is_empty() { "(unknown ID)" } else { short(cluster) },
        status.asked,
        utc(status.at_ms)
    );
    let risk = status.risk.as_ref().map_or(String::new(), |risk| format!("{risk}\n"));
    format!("{}{risk}{}\n", verdict(status, look), look.paint(Tone::Faint, &about))
}

fn alerts(status: &Status, look: Look, text: &mut String) {
    if status.alerts.is_empty() {
        return;
    }
    heading(look, "ALERTS", text);
    for alert in &status.alerts {
        let word = severity(alert.health, look);
        text.push_str(&format!("{word}  {}\n", look.paint(Tone::Usual, &alert.text)));
        let lines = [alert.advice.clone(), format!("run: {}", alert.command)];
        let remedies = alert.remedies.iter().map(|command| format!("remedy: {command}"));
        let lines = lines.into_iter().chain(remedies).chain([format!("see: {}", alert.entry())]);
        for line in lines.filter(|line| !line.is_empty()) {
            text.push_str(&look.paint(Tone::Faint, &format!("          {line}")));
            text.push('\n');
        }
    }
}

fn members(group: &Group, labels: &Names, look: Look) -> String {
    let row = |member: &Member| {
        let place = [&member.region, &member.zone].map(String::as_str).join("/");
        [
            usual(labels.label(&member.node)),
            usual(if member.address.is_empty() { "-" } else { &member.address }),
            role(member, labels),
            usual(if member.vote.is_empty() { "-" } else { &member.vote }),
            state(member),
            usual(lag(member)),
            usual(if place == "/" { "-" } else { place.trim_matches('/') }),
            usual(member.memory.map_or("-".into(), bytes)),
            usual(member.uptime_s.map_or("-".into(), |s| span(s * 1_000))),
            usual(member.release.version.as_deref().unwrap_or("-")),
        ]
    };
    let mut members = Vec::from_iter(&group.members);
    members.sort_by_key(|member| labels.sort_key(&member.node));
    let rows: Vec<_> = members.into_iter().map(row).collect();
    let names =
        ["node", "clients", "role", "vote", "state", "lag", "place", "memory", "up", "version"];
    look.table(names, &rows)
}

fn role(member: &Member, labels: &Names) -> (Tone, String) {
    match member.kind.as_str() {
        _ if member.leads => (Tone::Strong, "leader".into()),
        "witness" => usual("witness"),
        "read-replica" => usual(match &member.source {
            Some(source) => format!("read replica, via {}", labels.label(source)),
            None => "read replica".into(),
        }),
        _ => usual(member.role.as_deref().filter(|role| *role != "leader").unwrap_or("follower")),
    }
}

fn state(member: &Member) -> (Tone, String) {
    if member.trouble.is_some() {
        return match member.silent_ms {
            Some(ms) => (Tone::Bad, format!("down for {}", span(ms))),
            None => (Tone::Bad, "unreachable".into()),
        };
    }
    if member.lapsed_ms.is_some() {
        return (Tone::Bad, "no majority".into());
    }
    match &member.lag {
        _ if member.is_full => (Tone::Warning, "full".into()),
        _ if member.leads || member.kind == "witness" => (Tone::Good, "ok".into()),
        // Its leader has given no report.
        None if member.has_full_leader && member.is_linked => (Tone::Good, "streaming".into()),
        None => (Tone::Warning, "detached".into()),
        Some(lag) if lag.state != "streaming" => {
            let progress = lag.sync_progress().map_or(String::new(), |it| format!(" {it}"));
            (Tone::Warning, format!("{}{progress}", lag.state))
        }
        Some(lag) if lag.over => (Tone::Warning, "lagging".into()),
        Some(_) if member.electable => (Tone::Good, "in sync".into()),
        Some(_) => (Tone::Good, "streaming".into()),
    }
}

fn lag(member: &Member) -> String {
    let Some(lag) = member.lag.as_ref().filter(|_| !member.leads) else { return "-".into() };
    let backlog = match lag.records.zip(lag.bytes) {
        None => "unknown".into(),
        Some((0, _)) => "0".into(),
        Some((records, size)) => format!("{records} rec, {}", bytes(size)),
    };
    backlog + &member.lag_ms().map_or(String::new(), |ms| format!(", {}", span(ms)))
}

fn keyspaces(group: &Group, labels: &Names, look: Look) -> String {
    let row = |keyspace: &Keyspace| {
        let leader = match &keyspace.leader {
            Some(leader) => (Tone::Strong, labels.label(leader).to_owned()),
            None => (Tone::Bad, "none".into()),
        };
        let epoch = match keyspace.since_ms {
            Some(ms) => format!("{}, {} old", keyspace.epoch, span(ms)),
            None => keyspace.epoch.to_string(),
        };
        let electable: Vec<&str> =
            keyspace.electable.iter().map(|node| labels.label(node)).collect();
        let electable = match keyspace.reports_needed {
            Some(needed) => format!("{} ({needed} to elect)", electable.join(" ")),
            None => "-".into(),
        };
        let acks = match keyspace.acks.as_str() {
            "async" => "async".into(),
            acks => format!("{acks} {}, else {}", keyspace.ack_level, keyspace.on_lost_acks),
        };
        let failover = match (&keyspace.failover, keyspace.max_loss) {
            _ if group.members.len() < 2 => "-".to_owned(),
            (None, _) => "manual".to_owned(),
            (Some(_), _) if !group.managed => "manual".to_owned(),
            (Some(failover), None) => failover.clone(),
            (Some(failover), Some(max_loss)) => format!("{failover}, max-loss {max_loss}"),
        };
        let failover = match group.control.leader_zones.join(",").as_str() {
            "" => failover,
            zones => format!("{failover}, in {zones}"),
        };
        [
            usual(&keyspace.name),
            leader,
            usual(epoch),
            usual(electable),
            usual(acks),
            usual(failover),
            usual(keyspace.fsync.as_deref().unwrap_or("-")),
            usual(keyspace.keys.map_or("-".into(), |keys| keys.to_string())),
        ]
    };
    let rows: Vec<_> = group.keyspaces.iter().map(row).collect();
    look.table(["name", "leader", "epoch", "electable", "acks", "failover", "fsync", "keys"], &rows)
}

fn said(promise: &Promise, labels: &Names) -> String {
    let mut text =
        format!("writes are {}; acknowledged {}\n", promise.writes, promise.acknowledgements);
    for sentence in &promise.acknowledged_writes_survive {
        text.push_str(&format!("- {}\n", escape(&labels.in_text(sentence))));
    }
    let loss = |records: Option<u64>, ms: Option<u64>| match (records, ms) {
        (None, _) => None,
        (Some(0), _) => Some("none".to_owned()),
        (Some(records), Some(ms)) => Some(format!("{records} records from the last {}", span(ms))),
        (Some(records), None) => Some(format!("{records} records")),
    };
    let power =
        loss(promise.may_be_lost_on_power_loss_records, promise.may_be_lost_on_power_loss_ms);
    let failover =
        loss(promise.may_be_lost_on_failover_records, promise.may_be_lost_on_failover_ms);
    let parts: Vec<String> = [("not yet on disk", power), ("not yet replicated", failover)]
        .into_iter()
        .filter_map(|(what, lost)| Some(format!("{what}: {}", lost?)))
        .collect();
    if !parts.is_empty() {
        text.push_str(&format!("acknowledged writes at this moment, {}\n", parts.join("; ")));
    }
    text
}
