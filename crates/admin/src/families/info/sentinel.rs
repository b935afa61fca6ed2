//! INFO on the Sentinel port. Only it has the section by which programs recognize a Sentinel.

use std::net::SocketAddr;

use trefoil_node::node::Node;

use super::sections::{ALL, InfoContext, Section, section};
use super::text::Lines;
use crate::topology::Topology;

/// The section without its [`masters`], which depend on the connection.
const SECTION: Section = section("Sentinel", |_, lines| {
    lines.field("sentinel_tilt", 0);
    lines.field("sentinel_tilt_since_seconds", -1);
    lines.field("sentinel_total_tilt", 0);
    lines.field("sentinel_running_scripts", 0);
    lines.field("sentinel_scripts_queue_length", 0);
    lines.field("sentinel_simulate_failure_flags", 0);
});

pub(super) fn text(
    seen: &InfoContext<'_>,
    local: SocketAddr,
    is_wanted: impl Fn(&Section) -> bool,
) -> String {
    // A `role` field would make clients take a Sentinel for a data node.
    let shared = ALL.iter().filter(|it| ["Server", "Clients", "Stats", "CPU"].contains(&it.title));
    let mut lines = Lines::default();
    for section in shared.chain([&SECTION]).filter(|section| is_wanted(section)) {
        lines.section(section.title);
        (section.write)(seen, &mut lines);
    }
    if is_wanted(&SECTION) {
        masters(seen.node, local, &mut lines);
    }
    lines.into_text()
}

/// The fields that summarize SENTINEL MASTERS, for a client that has connected to `local`.
fn masters(node: &Node, local: SocketAddr, lines: &mut Lines) {
    let topology = Topology::of(node, local);
    let names = node.replica.settings.replication.sentinel_names();
    lines.field("sentinel_masters", topology.leader().map_or(0, |_| names.len()));
    let Some(leader) = topology.leader() else { return };
    let status = if leader.is_down { "odown" } else { "ok" };
    let (slaves, sentinels) = (topology.followers().count(), topology.others().count() + 1);
    for (index, name) in names.iter().enumerate() {
        let (name, host, port) = (name.escape_debug(), &leader.host, leader.port);
        let line = format!(
            "name={name},status={status},address={host}:{port},slaves={slaves},sentinels={sentinels}"
        );
        lines.field(&format!("master{index}"), line);
    }
}
