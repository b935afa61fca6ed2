//! The cluster-wide tables of `trefoil status`. A table without rows is `None`.

use trefoil_replica::HomeState;
use trefoil_replica::repair::scrub::state::Check;
use trefoil_status::cluster::{Group, Hints, Home, Link, Node, Status};
use trefoil_status::report::{ChangesSlot, Failover, HomeChoice, HomeForwarding, HomeRule, Shard};
use trefoil_status::text::{acknowledged_records, bytes, span, utc};

use crate::paint::{Look, Tone, usual};

/// The JSON has more.
const FAILOVERS_SHOWN: usize = 5;

type Cell = (Tone, String);

fn optional<T>(value: Option<T>, format: impl Fn(T) -> String) -> Cell {
    usual(value.map_or("-".into(), format))
}

fn table<const N: usize>(look: Look, names: [&str; N], rows: &[[Cell; N]]) -> Option<String> {
    (!rows.is_empty()).then(|| look.table(names, rows))
}

pub(super) fn nodes(status: &Status, look: Look) -> String {
    let row = |node: &Node| {
        let tone = match node.is_reachable() {
            true if node.healthy => Tone::Good,
            true => Tone::Warning,
            false => Tone::Bad,
        };
        [
            usual(&node.display_name),
            usual(if node.region == node.display_name { "-" } else { &node.region }),
            usual(if node.address.is_empty() { "-" } else { &node.address }),
            usual(node.role.name()),
            (tone, node.state.name().into()),
            optional(node.lag_ms, span),
            optional(node.keys, |keys| keys.to_string()),
            optional(node.memory, bytes),
            optional(node.uptime_s, |seconds| span(seconds * 1_000)),
            usual(node.release.version.as_deref().unwrap_or("-")),
        ]
    };
    let rows: Vec<_> = status.nodes.iter().map(row).collect();
    let names =
        ["name", "region", "clients", "role", "state", "lag", "keys", "memory", "up", "version"];
    look.table(names, &rows)
}

/// The links into the asked node's group. The alerts cover the others.
pub(super) fn links(status: &Status, look: Look) -> Option<String> {
    let is_local = |name: &str| {
        status.nodes.iter().any(|node| node.name == name && node.group == status.local.name)
    };
    let row = |link: &Link| {
        [
            usual(status.display_name(&link.from)),
            usual(status.display_name(&link.to)),
            (if link.up { Tone::Good } else { Tone::Bad }, link.state.clone()),
            optional(link.lag_ms, span),
            optional(link.lag_records, |records| records.to_string()),
        ]
    };
    let links = status.links.iter().filter(|link| link.kind == "peer" && is_local(&link.to));
    table(look, ["from", "to", "state", "lag", "unsent records"], &Vec::from_iter(links.map(row)))
}

/// A rule's prefix, database, home and state, for a table.
pub(crate) fn home_cells(rule: &HomeRule) -> [(Tone, String); 4] {
    let (mut state, unaware) = (vec![rule.state.clone()], rule.unaware());
    if let Some(elected) = rule.elected.as_ref().filter(|it| Some(*it) != rule.region.as_ref()) {
        state.push(format!("taken over by {elected}"));
    }
    if !rule.waiting_for.is_empty() {
        state.push(format!("waiting for {}", rule.waiting_for.join(", ")));
    }
    if !unaware.is_empty() {
        state.push(format!("forced without {}", unaware.join(", ")));
    }
    let tone = match rule.is(HomeState::Unreachable) || rule.is(HomeState::Orphaned) {
        true => Tone::Bad,
        false if rule.is(HomeState::Changing) || !unaware.is_empty() => Tone::Warning,
        false => Tone::Good,
    };
    [
        usual(if rule.is_default() { "(default)".into() } else { rule.prefix.to_string() }),
        usual(rule.db.map_or("-".into(), |db| db.to_string())),
        usual(match rule.choice() {
            HomeChoice::Region(home) => home.into(),
            HomeChoice::Majority(home) => format!("{home} (majority)"),
            HomeChoice::Local => "(local)".into(),
            HomeChoice::NoRule => "-".to_owned(),
        }),
        (tone, state.join("; ")),
    ]
}

pub(super) fn homes(status: &Status, look: Look) -> Option<String> {
    let row = |home: &Home| {
        let [prefix, db, region, state] = home_cells(&home.rule);
        let guarantee = match home.durable {
            _ if home.rule.region.is_none() => usual("-"),
            _ if !home.rule.unaware().is_empty() => (Tone::Warning, "suspended".into()),
            Some(true) => (Tone::Good, "holds".into()),
            Some(false) => (Tone::Warning, format!("not met by {}", home.not_durable.join(", "))),
            None => usual("unknown"),
        };
        [prefix, db, region, state, guarantee]
    };
    let rows: Vec<_> = status.all_homes().map(row).collect();
    table(look, ["prefix", "db", "home", "state", "guarantee P24"], &rows)
}

pub(super) fn home_forwarding(status: &Status, look: Look) -> Option<String> {
    let row = |HomeForwarding { from, to, commands, latency_ms }: &HomeForwarding| {
        [usual(from), usual(to), usual(commands.to_string()), optional(*latency_ms, span)]
    };
    let rows: Vec<_> = status.home_forwarding.iter().map(row).collect();
    table(look, ["from", "to", "commands", "latency"], &rows)
        .filter(|_| status.all_homes().next().is_some())
}

/// The shards of a single-leader cluster.
pub(super) fn shards(status: &Status, look: Look) -> Option<String> {
    let row = |(shard, group): (&Shard, &Group)| {
        let keyspace = group.keyspaces.first().filter(|_| !shard.nodes.is_empty());
        let nodes = status.nodes.iter().filter(|node| node.shard == Some(shard.shard));
        [
            usual(format!("{}{}", shard.shard, if shard.draining { " (draining)" } else { "" })),
            match &group.leader {
                Some(leader) => (Tone::Strong, status.names.label(leader).into()),
                None => (Tone::Bad, "none".into()),
            },
            optional(keyspace.map(|it| it.epoch), |epoch| epoch.to_string()),
            usual(format!(
                "{} of {}",
                nodes.clone().filter(|it| it.healthy).count(),
                nodes.count()
            )),
            optional(keyspace.and_then(|it| it.keys), |keys| keys.to_string()),
            usual(shard.slot_count.to_string()),
            usual(if shard.slots.is_empty() { "-" } else { &shard.slots }),
        ]
    };
    let shards = status.sharding.as_ref()?.shards.iter().zip(&status.shard_groups);
    let names = ["shard", "leader", "epoch", "healthy nodes", "keys", "slots", "ranges"];
    table(look, names, &Vec::from_iter(shards.map(row)))
}

pub(super) fn hints(status: &Status, look: Look) -> Option<String> {
    let row = |hints: &Hints| {
        [
            usual(status.display_name(&hints.node)),
            usual(Vec::from_iter(hints.targets.iter().map(|it| status.display_name(it))).join(" ")),
            usual(hints.shards.to_string()),
            usual(hints.records.to_string()),
            usual(bytes(hints.bytes)),
        ]
    };
    let rows: Vec<_> = status.hints.iter().map(row).collect();
    table(look, ["node", "for", "shards", "records", "size"], &rows)
}

pub(super) fn changes_slots(status: &Status, look: Look) -> Option<String> {
    let row = |slot: &ChangesSlot| {
        let tone = match slot.state.as_str() {
            "ok" => Tone::Good,
            "stalled" | "lost" => Tone::Bad,
            _ => Tone::Warning,
        };
        [
            usual(&slot.name),
            (tone, slot.state.clone()),
            optional(slot.lag_ms, span),
            optional(slot.lag_bytes, bytes),
            usual(slot.pattern.as_deref().unwrap_or("-")),
            usual(slot.into.as_deref().unwrap_or("-")),
        ]
    };
    let rows: Vec<_> = status.changes_slots.iter().map(row).collect();
    table(look, ["name", "state", "lag", "log", "match", "into"], &rows)
}

/// When each node last read its files and compared its data.
pub(super) fn scrub(status: &Status, look: Look) -> Option<String> {
    let row = |node: &Node| {
        let checks = || node.scrub.iter().flatten();
        let [files, followers, members] = Check::ALL.map(|check| {
            let Some(found) = checks().find(|it| it.check == check.name()) else {
                return usual(if node.scrub.is_some() { "-" } else { "unknown" });
            };
            let tone = match found.state.as_str() {
                "verified" => Tone::Good,
                "pending" => Tone::Usual,
                "faulty" => Tone::Bad,
                _ => Tone::Warning,
            };
            (tone, found.summary())
        });
        let repaired = checks().map(|it| it.repaired).reduce(u64::saturating_add);
        let repaired = optional(repaired, |count| count.to_string());
        [usual(&node.display_name), files, followers, members, repaired]
    };
    status.nodes.iter().find(|node| node.scrub.is_some())?;
    let rows: Vec<_> = status.nodes.iter().map(row).collect();
    table(look, ["node", "files", "data of followers", "data of other members", "repaired"], &rows)
}

/// What would happen if more nodes failed now.
pub(super) fn tolerance(status: &Status, look: Look) -> Option<String> {
    let row = |it: &trefoil_status::cluster::Tolerance| {
        let service = match &it.reason {
            Some(reason) => (Tone::Warning, format!("stops: {reason}")),
            None => (Tone::Good, "continues".into()),
        };
        let (tone, writes) =
            if it.lossless { (Tone::Good, "kept") } else { (Tone::Warning, "may be lost") };
        [usual(&it.failure), (tone, writes.into()), service]
    };
    let rows: Vec<_> = status.tolerance.iter().map(row).collect();
    (!rows.is_empty()).then(|| look.table(["loss of", "acknowledged writes", "service"], &rows))
}

pub(super) fn failovers(status: &Status, look: Look) -> Option<String> {
    let row = |failover: &Failover| {
        let receipts = status.receipts.iter().filter(|receipt| {
            receipt.group == failover.group && receipt.failover_epoch == Some(failover.epoch)
        });
        // Several nodes can cut the same records.
        let lost = receipts.max_by_key(|it| (it.acknowledged_records, !it.lossless, it.records));
        [
            optional(failover.at_ms, utc),
            usual(&failover.group),
            usual(failover.epoch.to_string()),
            usual(status.display_name(&failover.from)),
            usual(status.display_name(&failover.to)),
            optional(lost, |it| {
                acknowledged_records(it.acknowledged_records, it.records, it.lossless)
            }),
        ]
    };
    let rows: Vec<_> = status.failovers.iter().take(FAILOVERS_SHOWN).map(row).collect();
    table(look, ["time", "group", "epoch", "from", "to", "acknowledged records cut"], &rows)
}

pub(super) fn capacity(status: &Status, look: Look) -> Option<String> {
    let row = |node: &Node| {
        let [memory, disk] = [&node.capacity.memory, &node.capacity.disk]
            .map(|it| usual(it.as_ref().map_or("-".into(), super::brief::usage)));
        // Scripts find a node's row in the other tables by the name at its start.
        [memory, disk, usual(&node.display_name)]
    };
    let known = |node: &&Node| node.capacity.memory.is_some() || node.capacity.disk.is_some();
    let rows = Vec::from_iter(status.nodes.iter().filter(known).map(row));
    (!rows.is_empty()).then(|| look.table(["memory", "disk", "on"], &rows))
}
