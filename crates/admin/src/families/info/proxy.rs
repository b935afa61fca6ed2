//! INFO on a proxy. It leaves out the sections about data, which would describe an empty server.

use super::sections::{self, InfoContext, Section};
use super::text::Lines;

/// The sections that describe the process itself.
const KEPT: [&str; 5] = ["Server", "Clients", "Stats", "CPU", "Modules"];

const OWN: &[Section] = &[
    sections::section("Persistence", |_, lines| lines.field("loading", 0)),
    sections::section("Replication", |_, lines| {
        lines.field("role", "master");
        lines.field("connected_slaves", 0);
    }),
    sections::section("Cluster", |_, lines| lines.field("cluster_enabled", 0)),
    sections::section("Proxy", proxy),
];

pub(super) fn all() -> impl Iterator<Item = &'static Section> {
    sections::ALL.iter().filter(|section| KEPT.contains(&section.title)).chain(OWN)
}

fn proxy(seen: &InfoContext<'_>, lines: &mut Lines) {
    let Some(proxy) = seen.node.proxy.get() else { return };
    let leader = seen.node.replica.replication.leader().and_then(|leader| leader.node);
    let view = proxy.view();
    for (name, node) in [("proxy_leader", leader), ("proxy_read_replica", view.replica)] {
        let address = node.and_then(|node| view.addresses.get(&node));
        lines.field(name, address.map(ToString::to_string).unwrap_or_default());
    }
    lines.field("proxy_shards", view.leaders.len());
    for (at, (address, is_up)) in view.links.iter().enumerate() {
        let state = if *is_up { "up" } else { "down" };
        lines.field(&format!("proxy_link{at}"), format_args!("address={address},state={state}"));
    }
}
