//! Prepares for a DNS outage: resolves all members' names before they are needed, and keeps the
//! answers in the file `node.addresses` for the next start.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use trefoil_cluster::state::PeerAddress;
use trefoil_config::settings::Settings;
use trefoil_log::{FsDisk, replace_small_file};
use trefoil_node::node::Node;
use trefoil_transport::{announce, resolver, text};

use crate::spawn::spawn;

const FILE: &str = "node.addresses";
const INTERVAL: Duration = Duration::from_secs(1);

/// Loads the addresses that the node knew when it last ran.
pub(crate) fn restore(settings: &Settings) {
    if let Ok(bytes) = std::fs::read(Path::new(&text(&settings.data_dir)).join(FILE)) {
        resolver::restore(&bytes);
    }
}

/// Resolves the `HOST:PORT` of a listener.
pub(crate) fn listen_addresses(text: &str) -> io::Result<Vec<SocketAddr>> {
    match text.parse() {
        Ok(PeerAddress::Name(host, port)) => resolver::resolve_own(&host, port),
        _ => text.to_socket_addrs().map(Vec::from_iter),
    }
}

/// Starts a thread that lasts as long as the node. A proxy has no `disk`.
pub(crate) fn start(node: &Arc<Node>, disk: Option<FsDisk>) -> Result<()> {
    let (node, mut saved) = (Arc::downgrade(node), Vec::new());
    let run = move || {
        while let Some(hosts) = node.upgrade().map(|node| hosts(&node)) {
            resolver::refresh(&hosts);
            let known = resolver::save();
            // A failed write is tried again. Other threads report a full or broken disk.
            let write = |disk| replace_small_file(disk, FILE, &known).is_ok();
            if known != saved && disk.as_ref().is_some_and(write) {
                saved = known;
            }
            std::thread::sleep(INTERVAL);
        }
    };
    spawn("dns".into(), run).map(drop)
}

/// The hosts that the node may have to dial after a failover or a restart.
fn hosts(node: &Node) -> Vec<String> {
    let replica = &node.replica;
    let seeds = announce::seeds(&replica.settings).unwrap_or_default();
    let mut hosts: Vec<String> = seeds.iter().map(PeerAddress::host).collect();
    if let Some(view) = replica.control_plane.view() {
        hosts.extend(view.state.members.values().map(|it| it.addresses.peers.host()));
    }
    if let Some(view) = replica.control_plane.live.view() {
        hosts.extend(view.table.nodes().map(|(_, at)| at.peer.host()));
    }
    let map = replica.members();
    hosts.extend(map.others().flat_map(|it| map.nodes(it)).map(|(host, _)| host.clone()));
    hosts.extend(node.proxy.view().addresses.values().map(PeerAddress::host));
    hosts
}
