//! INFO on a proxy. Its own sections describe the process, and the others the cluster behind it.

use trefoil_node::node::Proxy;

use super::combine::Cluster;
use super::sections::{self, InfoContext, Section};
use super::text::Lines;
use crate::topology::long_id;

/// The sections that need the nodes' figures.
const FROM_NODES: [&str; 7] =
    ["Memory", "Persistence", "Stats", "Commandstats", "Errorstats", "Latencystats", "Keyspace"];

const PROXY: Section = sections::section("Proxy", proxy);

pub(super) fn from_nodes() -> impl Iterator<Item = &'static Section> {
    sections::ALL.iter().filter(|section| FROM_NODES.contains(&section.title))
}

pub(super) fn write(
    seen: &InfoContext<'_>,
    proxy: &Proxy,
    is_wanted: impl Fn(&Section) -> bool,
    lines: &mut Lines,
) {
    let figures = proxy.view().figures.clone();
    let cluster = Cluster::of(&figures);
    for section in sections::ALL.iter().chain([&PROXY]).filter(|section| is_wanted(section)) {
        lines.section(section.title);
        match section.title {
            "Memory" => cluster.memory(lines),
            "Persistence" => {
                lines.field("loading", 0);
                cluster.persistence(lines);
            }
            "Stats" | "Commandstats" | "Errorstats" => {
                let mut own = Lines::default();
                (section.write)(seen, &mut own);
                cluster.add_counters(section.title, &own.into_text(), lines);
            }
            "Latencystats" => cluster.latencystats(lines),
            "Keyspace" => cluster.keyspace(lines),
            "Replication" => replication(seen, lines),
            "Cluster" => lines.field("cluster_enabled", 0),
            _ => (section.write)(seen, lines),
        }
    }
}

/// The fields of a Redis master that has never had a replica.
fn replication(seen: &InfoContext<'_>, lines: &mut Lines) {
    lines.field("role", "master");
    lines.field("connected_slaves", 0);
    lines.field("replicas_waiting_psync", 0);
    lines.field("master_failover_state", "no-failover");
    lines.field("master_replid", long_id(seen.node.replica.replication.identity().node));
    lines.field("master_replid2", "0".repeat(40));
    lines.field("master_repl_offset", 0);
    lines.field("second_repl_offset", -1);
    lines.field("repl_backlog_active", 0);
    lines.field("repl_backlog_size", 0);
    lines.field("repl_backlog_first_byte_offset", 0);
    lines.field("repl_backlog_histlen", 0);
}

fn proxy(seen: &InfoContext<'_>, lines: &mut Lines) {
    let leader = seen.node.replica.replication.leader().and_then(|leader| leader.node);
    let view = seen.node.proxy.view();
    for (name, node) in [("proxy_leader", leader), ("proxy_read_replica", view.replica)] {
        let address = node.and_then(|node| view.addresses.get(&node));
        lines.field(name, address.map(ToString::to_string).unwrap_or_default());
    }
    lines.field("proxy_on_fallback", u8::from(view.is_on_fallback));
    lines.field("proxy_shards", view.leaders.len());
    let now_ms = seen.node.replica.control_plane.lease.now_ms();
    let age_ms = Cluster::of(&view.figures).oldest_ms().map(|it| now_ms.saturating_sub(it));
    lines.field("proxy_data_age_ms", age_ms.map_or(-1, u64::cast_signed));
    for (at, (address, is_up)) in view.links.iter().enumerate() {
        let state = if *is_up { "up" } else { "down" };
        lines.field(&format!("proxy_link{at}"), format_args!("address={address},state={state}"));
    }
    drop(view);
    super::homes::homes(seen.node, lines);
}
