//! The short text of `trefoil status`: is it fine, what would be lost, and what is running out?

use trefoil_status::cluster::{Health, Node, Password, Status};
use trefoil_status::report::Usage;
use trefoil_status::text::{bytes, span};

use super::page::{severity, verdict};
use crate::paint::{Look, Tone, usual};

/// A larger cluster shows only its unhealthy nodes, and at most this many.
const NODES_MAX: usize = 6;
/// The most prefixes that are shown as waiting for the default home.
const WAITS_MAX: usize = 3;

/// The page. It ends with a newline.
pub(super) fn page(status: &Status, look: Look) -> String {
    let hint = look.paint(Tone::Faint, "Add --verbose for all alerts, policies and guarantees.");
    let parts = [
        verdict(status, look),
        incidents(status, look),
        nodes(status),
        facts(status, look),
        hint + "\n",
    ];
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("\n")
}

/// Lines are not wrapped, so that their commands can be pasted.
fn incidents(status: &Status, look: Look) -> String {
    let mut text = String::new();
    for incident in &status.incidents {
        let cause = look.paint(Tone::Usual, &incident.cause);
        text.push_str(&format!("{}  {cause}\n", severity(incident.health, look)));
        let mut line = |name: &str, body: &str| text.push_str(&line(look, Tone::Faint, name, body));
        incident.effects.iter().for_each(|effect| line("  effect", effect));
        line("  next", &incident.advice);
        incident.remedies.iter().for_each(|remedy| line("  with", remedy));
        if incident.health != Health::Healthy {
            line("  check", &incident.command);
            line("  manual", &incident.see);
        }
    }
    if !text.is_empty() && status.access.password == Password::Withheld {
        text.push_str("These commands need the password in REDISCLI_AUTH.\n");
    }
    text
}

fn line(look: Look, tone: Tone, name: &str, body: &str) -> String {
    if body.is_empty() {
        return String::new();
    }
    format!("{}  {}\n", look.paint(tone, &format!("{name:<8}")), look.paint(Tone::Usual, body))
}

fn nodes(status: &Status) -> String {
    let row = |node: &Node| {
        let role = match node.group.as_str() {
            group if group == "default" || group == node.name => node.role.name().into(),
            group => format!("{} in {group}", node.role.name()),
        };
        let lag = node.lag_ms.filter(|_| node.is_reachable()).map_or("-".into(), span);
        [&node.display_name, &node.address, &role, node.state.name(), &lag].map(usual)
    };
    let shown = status.nodes.iter().filter(|it| status.nodes.len() <= NODES_MAX || !it.healthy);
    let rows = Vec::from_iter(shown.take(NODES_MAX).map(row));
    let table = Look::Plain.table(["node", "clients", "role", "state", "lag"], &rows);
    match status.nodes.len() - rows.len() {
        _ if rows.is_empty() => String::new(),
        0 => table,
        more => format!("{table}and {more} more\n"),
    }
}

fn facts(status: &Status, look: Look) -> String {
    let groups = match status.shard_groups.as_slice() {
        [] => std::slice::from_ref(&status.local),
        shards => shards,
    };
    let mut text = String::new();
    let mut line = |name: &str, body: &str| text.push_str(&line(look, Tone::Strong, name, body));
    for (at, loss) in status.losses().iter().enumerate() {
        line(if at == 0 { "Loss" } else { "" }, loss);
    }
    if let Some(home) = &status.default_home {
        line("Home", &home.text);
        for (at, wait) in home.wait_lines(WAITS_MAX).iter().enumerate() {
            line(if at == 0 { "Waits" } else { "" }, wait);
        }
    }
    line("Memory", &scarcest(status, |node| node.capacity.memory.as_ref()));
    line("Disk", &scarcest(status, |node| node.capacity.disk.as_ref()));
    for source in groups.iter().filter_map(|group| group.redis_source.as_ref()) {
        line("Source", &source.summary());
    }
    if let Some(cross_slot) = &status.cross_slot {
        line("Slots", &cross_slot.lines()[0]);
    }
    text
}

/// The usage on the node that runs out first, or else on the fullest.
fn scarcest(status: &Status, resource: fn(&Node) -> Option<&Usage>) -> String {
    let all = status.nodes.iter().filter_map(|node| Some((node, resource(node)?)));
    let urgency = |it: &Usage| {
        let percent = percent(it);
        (!it.evicts && percent >= Some(100), it.left_ms.map(std::cmp::Reverse), percent, it.used)
    };
    match all.max_by_key(|(_, it)| urgency(it)) {
        None => String::new(),
        Some((_, it)) if status.nodes.len() == 1 => usage(it),
        Some((node, it)) => format!("{}: {}", node.display_name, usage(it)),
    }
}

fn percent(usage: &Usage) -> Option<u64> {
    usage.used.saturating_mul(100).checked_div(usage.limit?)
}

/// Such as "97.0 MiB of 100.0 MiB (97%), full in 5 min".
pub(super) fn usage(usage: &Usage) -> String {
    let used = bytes(usage.used);
    let Some((limit, percent)) = usage.limit.zip(percent(usage)) else {
        return format!("{used}, no limit");
    };
    let outlook = match usage.left_ms {
        _ if usage.evicts => ", evicts at the limit".into(),
        Some(ms) if percent < 100 => format!(", full in {}", span(ms)),
        _ => String::new(),
    };
    format!("{used} of {} ({percent}%){outlook}", bytes(limit))
}
