//! The INFO fields about homes, on nodes and proxies.

use trefoil_node::node::Node;
use trefoil_status::HomeFigures;

use super::text::Lines;

pub(super) fn homes(node: &Node, lines: &mut Lines) {
    let Some(figures) = HomeFigures::of(&node.replica) else { return };
    let counts = HomeFigures::STATES.map(|state| {
        format!("{}={}", state.name(), figures.rules.iter().filter(|it| it.1 == state).count())
    });
    if let Some((home, state)) = &figures.default {
        lines.field("home_default", format!("region={home},state={}", state.name()));
    }
    lines.field("home_rules", counts.join(","));
    if let Some(overlaps) = figures.overlaps {
        lines.field("home_overlaps", overlaps);
    }
    for (name, forwarded) in &figures.forwarded {
        let (commands, latency_ms) = (forwarded.commands, forwarded.recent_ms.unwrap_or(-1.0));
        let line = format!("commands={commands},latency_ms={latency_ms:.1}");
        lines.field(&format!("home_forwarding_{name}"), line);
    }
}
