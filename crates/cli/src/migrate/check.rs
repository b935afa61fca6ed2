//! The check before a migration: whether it can work, what stays behind, and what will change.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use trefoil_commands::{Conditional, WriteKind, Writes};
use trefoil_status::record::{Record, text};
use trefoil_status::text::bytes;
use trefoil_wire::resp::client::Value;

use super::MigrateOptions;
use super::cluster::{Cluster, Member};
use super::copier::{SLOT_PREFIX, export};
use crate::progress::say;

/// Deadlines are absolute, so a larger difference between the clocks is worth a warning.
pub(super) const SKEW_MS_MAX: u64 = 2_000;
pub(super) const LEFT_BEHIND: &str = "These do not move:";
pub(super) const DIFFERENCES: &str = "These commands are in use, and will behave differently:";
pub(super) const WARNINGS: &str = "Fix these before the cutover:";
pub(super) const CROSS_SLOT: &str =
    "Any command, transaction or script on keys of several slots can get CROSSSLOT.";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    SingleLeader,
    MultiLeader,
    Leaderless,
}

impl Mode {
    fn of(cluster: &Cluster) -> Mode {
        match (cluster.state().flag("leaderless"), cluster.state().said("region")) {
            (true, _) => Mode::Leaderless,
            (false, Some(_)) => Mode::MultiLeader,
            (false, None) => Mode::SingleLeader,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Mode::SingleLeader => "single-leader",
            Mode::MultiLeader => "multi-leader",
            Mode::Leaderless => "leaderless",
        }
    }
}

/// Fails if the two clusters cannot be the source and the target of one migration.
pub(super) fn require_suitable(source: &Cluster, target: &Cluster) -> Result<()> {
    let is_source = |id: &str| source.members.iter().any(|it| it.id == id);
    ensure!(
        !target.members.iter().any(|it| is_source(&it.id)),
        "--from and --to name the same cluster"
    );
    let (id, fence) = (target.reported("import-id"), source.reported("fence-id"));
    if fence.is_some() {
        let clients = source.reported("fence-clients").unwrap_or_default();
        ensure!(fence == id, "the source is fenced for a migration to {clients}");
        return Ok(());
    }
    let is_incomplete = source.reported("import-id").is_some() && !source.is_opened();
    ensure!(
        !is_incomplete,
        "the source is the target of an unfinished migration; check --from and --to"
    );
    require_new_target(target, is_source)?;
    require_no_link("source", source)?;
    let needed = source.databases();
    ensure!(
        target.databases() >= needed,
        "the target needs --databases {needed}, as the source has"
    );
    Ok(())
}

/// Fails unless the target is empty, or an unfinished copy of the source. `is_source` recognizes
/// the ids or addresses of the source's nodes.
pub(super) fn require_new_target(target: &Cluster, is_source: impl Fn(&str) -> bool) -> Result<()> {
    let is_used = target.is_opened() || target.reported("fence-id").is_some();
    let has_keys = target.members.iter().any(|it| it.state().number("keys") != Some(0));
    ensure!(
        !is_used && (target.reported("import-id").is_some() || !has_keys),
        "the target must be a new, empty cluster; check --from and --to"
    );
    let is_ours = target.reported("import-sources").is_none_or(|ids| ids.split(',').any(is_source));
    ensure!(is_ours, "the target is a copy of another cluster; start it with empty directories");
    require_no_link("target", target)
}

fn require_no_link(name: &str, cluster: &Cluster) -> Result<()> {
    let follows = cluster.state().flag("follows-redis");
    ensure!(!follows, "the {name} follows a Redis server; end that with REPLICAOF NO ONE");
    Ok(())
}

/// Prints the findings.
pub(super) fn report(
    source: &mut Cluster,
    target: &mut Cluster,
    options: &MigrateOptions,
) -> Result<()> {
    for (name, cluster) in [("source", &*source), ("target", &*target)] {
        describe(name, cluster);
    }
    print_sections(&[
        (LEFT_BEHIND, left_behind(source, target, options)?),
        (
            "The cutover waits for these feed slots, so keep their consumers running:",
            awaited_slots(source, options),
        ),
        (DIFFERENCES, differences(source, target)?),
        (WARNINGS, warnings(source, target)?),
    ]);
    Ok(())
}

pub(super) fn describe(name: &str, cluster: &Cluster) {
    let (mode, count) = (Mode::of(cluster).name(), cluster.members.len());
    say(&format!("The {name} is {mode}; data nodes that answer: {count}."));
}

pub(super) fn print_sections(sections: &[(&str, Vec<String>)]) {
    for (heading, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        say(heading);
        lines.iter().for_each(|line| say(&format!("  {line}")));
    }
}

fn awaited_slots(source: &Cluster, options: &MigrateOptions) -> Vec<String> {
    let slots = source.status.changes_slots.iter().filter(|it| !it.name.starts_with(SLOT_PREFIX));
    let awaited = slots.filter(|it| !options.skip_slot.contains(&it.name));
    Vec::from_iter(awaited.map(|it| {
        let lag = it.lag_bytes.map(|lag| format!(", {} of log behind", bytes(lag)));
        format!("{}: {}{}.", it.name, it.state, lag.unwrap_or_default())
    }))
}

fn left_behind(
    source: &mut Cluster,
    target: &mut Cluster,
    options: &MigrateOptions,
) -> Result<Vec<String>> {
    let mut lines = Vec::from([
        "Session tokens, feed cursors, SCAN cursors and cached scripts: clients must get new ones."
            .to_owned(),
        "Parameters, policies, conflict handlers and backups: set them up on the target."
            .to_owned(),
    ]);
    let slots = source.status.changes_slots.iter().filter(|it| !it.name.starts_with(SLOT_PREFIX));
    for slot in slots {
        let advice = match options.skip_slot.contains(&slot.name) {
            true if slot.into.is_some() => "its stream can miss the last changes",
            true => "keep the source running until its consumer gets MIGRATED there",
            false if options.move_slots => continue,
            false => "pass --move-slots, or create it on the target with SNAPSHOT",
        };
        lines.push(format!("The feed slot {}: {advice}.", slot.name));
    }
    if source.status.all_homes().any(|it| it.rule.changed_ms != 0 || !it.rule.is_default()) {
        lines.push(
            "The default home and the rules of homed keys: see `trefoil home list` on the source."
                .into(),
        );
    }
    let users = |cluster: &mut Cluster| {
        let reply = cluster.entry().ask(&["ACL", "USERS"])?;
        anyhow::Ok(BTreeSet::from_iter(
            reply.as_elements().unwrap_or_default().iter().filter_map(text),
        ))
    };
    let stored = export(source)?;
    for user in &users(source)? - &users(target)? {
        if !stored.iter().any(|[kind, name, _]| kind == b"user" && name == user.as_bytes()) {
            lines.push(format!("The user {user} is in a file: give the target the same aclfile."));
        }
    }
    Ok(lines)
}

fn differences(source: &mut Cluster, target: &Cluster) -> Result<Vec<String>> {
    let stats = source.ask_all(&["INFO", "commandstats"])?;
    let mut lines = changed_commands(&stats, Mode::of(source), target);
    if target.state().flag("partitioned") && !source.state().flag("partitioned") {
        lines.push(CROSS_SLOT.into());
        lines.extend(
            source.status.cross_slot.iter().flat_map(trefoil_status::cluster::CrossSlot::lines),
        );
    }
    Ok(lines)
}

/// Describes the commands in replies to INFO COMMANDSTATS that differ in the target's mode.
pub(super) fn changed_commands(stats: &[Value], from: Mode, target: &Cluster) -> Vec<String> {
    let mut used = BTreeSet::new();
    for info in stats.iter().filter_map(text) {
        let name = |line: &str| Some(line.strip_prefix("cmdstat_")?.split_once(':')?.0.to_owned());
        used.extend(info.lines().filter_map(name));
    }
    let to = Mode::of(target);
    let mut groups: Vec<(&str, Vec<String>)> = Vec::new();
    for name in &used {
        let Some(effect) = difference(name, to).filter(|it| difference(name, from) != Some(it))
        else {
            continue;
        };
        match groups.iter_mut().find(|group| group.0 == effect) {
            Some((_, names)) => names.push(name.to_uppercase()),
            None => groups.push((effect, vec![name.to_uppercase()])),
        }
    }
    Vec::from_iter(groups.iter().map(|(effect, names)| format!("{}: {effect}.", names.join(", "))))
}

/// How a command differs from the same one in single-leader mode.
fn difference(name: &str, mode: Mode) -> Option<&'static str> {
    let command = trefoil_commands::families::all().find(|it| it.spec.name == name);
    let is_conditional = command.is_some_and(|it| it.spec.conditional != Conditional::Never)
        || matches!(name, "watch" | "once" | "eval" | "evalsha" | "fcall");
    let is_ordered = command.is_some_and(|it| it.spec.writes == Writes::As(WriteKind::Ordered));
    Some(match (name, mode) {
        (_, Mode::SingleLeader) | ("changes.append", _) => return None,
        ("swapdb", _) => "refused",
        ("incrbyfloat" | "hincrbyfloat" | "zincrby", _) => "sums are rounded to 17 decimal places",
        ("incr" | "incrby" | "decr" | "decrby" | "hincrby" | "sadd" | "del", Mode::Leaderless) => {
            "concurrent calls get different replies only while `ordered-writes` is `all`, the \
             default with majority quorums"
        }
        ("sadd" | "del", _) => {
            "calls in two regions can get the same reply, unless a rule gives the key a home"
        }
        ("xadd", Mode::Leaderless) => {
            "entries arrive in id order only with majority quorums and `sloppy no`"
        }
        (_, Mode::MultiLeader) if is_conditional || is_ordered => {
            "they run in the default home, so other regions wait for it and fail without it; on \
             local keys, two regions can pop the same job or both meet a condition"
        }
        (_, Mode::Leaderless) if is_conditional => {
            "a pop or a condition has one winner only with majority quorums and `sloppy no`"
        }
        _ => return None,
    })
}

fn warnings(source: &mut Cluster, target: &mut Cluster) -> Result<Vec<String>> {
    let missing = source.missing.iter().chain(&target.missing);
    let mut lines = Vec::from_iter(missing.map(|node| format!("Start or remove {node}.")));
    if source.state().flag("needs-login") && !target.state().flag("needs-login") {
        lines.push(
            "The target needs no login. Set requirepass there, if the source relies on it.".into(),
        );
    }
    source.refresh()?;
    target.refresh()?;
    let time_ms = |cluster: &Cluster| cluster.state().number("time-ms").unwrap_or(0);
    let skew_ms = time_ms(source).abs_diff(time_ms(target));
    lines.extend(skew_warning(skew_ms));
    let leaders = source.members.iter_mut().filter(|it| it.leads());
    let memories = leaders.map(Memory::of).collect::<Result<Vec<_>>>()?;
    lines.extend(memory_warnings(&memories, share_per_node(source), target)?);
    for (name, effect, is_secret) in [
        ("peer-secret", "proxies cannot follow", true),
        ("websocket-secret", "document tokens stop working", true),
        ("maxmemory-policy", "a full target evicts other keys, or refuses writes", false),
        ("notify-keyspace-events", "subscribers get other notifications, or none", false),
    ] {
        let old = parameter(source.entry(), name)?;
        let new = target.members.iter_mut().map(|it| parameter(it, name));
        match old.zip(new.collect::<Result<Option<Vec<_>>>>()?) {
            Some((old, new)) if new.iter().any(|it| *it != old) => {
                let mut line = format!("The clusters differ in {name}, so {effect}.");
                line.extend((!is_secret).then(|| format!(" Set it to '{old}' on the target.")));
                lines.push(line);
            }
            None if !is_secret => lines.push(format!("Compare {name}, which cannot be read.")),
            _ => {}
        }
    }
    Ok(lines)
}

pub(super) fn skew_warning(skew_ms: u64) -> Option<String> {
    (skew_ms > SKEW_MS_MAX)
        .then(|| format!("The clocks differ by {skew_ms} ms, so keys would expire early or late."))
}

/// Returns `None` if CONFIG is renamed or forbidden.
pub(super) fn parameter(node: &mut Member, name: &str) -> Result<Option<String>> {
    Ok(node.ask_if_allowed(&["CONFIG", "GET", name])?.map(|it| Record::new(&it).text(name)))
}

/// The value of a field in a reply to INFO.
pub(super) fn info_field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':'))
}

/// One node's figures from INFO, in bytes.
pub(super) struct Memory {
    data: u64,
    maxmemory: u64,
    /// The least of `maxmemory` and the memory of the container and the machine.
    limit: u64,
    evicts: bool,
}

impl Memory {
    fn of(node: &mut Member) -> Result<Memory> {
        Ok(Memory::parse(&text(&node.ask(&["INFO", "memory"])?).unwrap_or_default()))
    }

    pub(super) fn parse(info: &str) -> Memory {
        let field = |name| info_field(info, name);
        let number = |name| field(name).and_then(|it| it.parse().ok()).unwrap_or(0);
        let limits = ["maxmemory", "cgroup_memory_limit", "total_system_memory"].map(number);
        Memory {
            data: number("used_memory_dataset"),
            maxmemory: limits[0],
            limit: limits.into_iter().filter(|it| *it > 0).min().unwrap_or(u64::MAX),
            evicts: limits[0] > 0 && field("maxmemory_policy") != Some("noeviction"),
        }
    }
}

/// The fraction of the keys that an average node stores.
fn share_per_node(cluster: &Cluster) -> f64 {
    let copies = cluster.status.placement.as_ref().map_or(1, |it| it.n);
    let leaders = cluster.state().number("leaders").unwrap_or(1);
    if cluster.state().flag("partitioned") {
        (copies as f64 / leaders as f64).min(1.0)
    } else {
        1.0
    }
}

/// Compares the target's memory with that of the source's leaders, each of which stores `share` of
/// the keys.
pub(super) fn memory_warnings(
    leaders: &[Memory],
    share: f64,
    target: &mut Cluster,
) -> Result<Vec<String>> {
    let mean = leaders.iter().map(|it| it.data as f64).sum::<f64>() / leaders.len() as f64;
    let is_cache = leaders.iter().any(|it| it.evicts);
    let data = (mean / share * share_per_node(target)) as u64;
    // The merging modes also need room for CRDT metadata.
    let needed = data + data / if Mode::of(target) == Mode::SingleLeader { 10 } else { 2 };
    let mut lines = Vec::new();
    for node in &mut target.members {
        let (Memory { maxmemory, limit, .. }, address) = (Memory::of(node)?, &node.address);
        let name = if limit == maxmemory { "maxmemory" } else { "memory" };
        if limit < needed {
            let [limit, data, needed] = [limit, data, needed].map(bytes);
            lines.push(format!(
                "The target's node {address} has too little memory: {limit} for about {data} of \
                 data. Raise its {name} to {needed} or more; it evicts nothing before the cutover."
            ));
        } else if is_cache && maxmemory == 0 {
            lines.push(format!("The source evicts keys, so set maxmemory on {address} too."));
        }
    }
    Ok(lines)
}
