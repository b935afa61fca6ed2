//! A proxy's end of its links. Each has its own thread, so that a dead node delays no other.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Error, Result};
use trefoil_cluster::state::PeerAddress;
use trefoil_node::node::Node;
use trefoil_node::proxy::{Contact, Requester, Seeds, Watcher};
use trefoil_transport::{Connector, LinkKind, PeerStream, forward, status as link};

use super::carry;
use crate::clock::uptime_ms;
use crate::peers::look_up_peer_port;
use crate::polling;
use crate::spawn::spawn;

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes `node` a proxy, and returns once it knows its cluster. Until then, `on_waiting` gets the
/// reason. The threads run until the process ends.
pub(crate) fn watch_cluster(
    node: &Arc<Node>,
    connector: &Connector,
    seeds: Seeds,
    on_waiting: impl Fn(String),
) -> Result<()> {
    let mut watcher = Watcher::new(node, seeds, uptime_ms());
    step(&mut watcher, node, connector);
    while let Some(reason) = watcher.try_start(uptime_ms()).map_err(Error::msg)? {
        on_waiting(reason);
        sleep(Duration::from_millis(watcher.pause_ms()));
        step(&mut watcher, node, connector);
    }
    let (node, connector) = (Arc::clone(node), connector.clone());
    spawn("proxy".into(), move || {
        loop {
            step(&mut watcher, &node, &connector);
            sleep(Duration::from_millis(watcher.pause_ms()));
        }
    })?;
    Ok(())
}

/// Starts a thread for each link that the watcher asks for.
fn step(watcher: &mut Watcher, node: &Arc<Node>, connector: &Connector) {
    for mut requester in watcher.step(uptime_ms()) {
        let (node, connector) = (Arc::clone(node), connector.clone());
        polling::detach("proxy-link", move || {
            let this = std::thread::current();
            requester.set_waker(Arc::new(move || this.unpark()));
            let stream = dial(&mut requester, &node, &connector);
            if let Err(error) = stream.and_then(|stream| carry(&mut requester, stream)) {
                requester.on_failure(error, uptime_ms());
            }
        });
    }
}

fn dial(
    requester: &mut Requester,
    node: &Node,
    connector: &Connector,
) -> Result<PeerStream, String> {
    let address = match requester.contact() {
        Contact::Peer(address) => address.clone(),
        Contact::Client(address) => look_up(node, address)?,
        Contact::Feed(leader) => {
            return forward::dial_for(LinkKind::Proxy, connector, node, *leader, DIAL_TIMEOUT);
        }
    };
    let name = address.to_string();
    requester.set_address(address);
    let connector =
        if requester.is_for_target() { &connector.without_cluster_name() } else { connector };
    let stream = link::dial(connector, &name, LinkKind::Proxy).map_err(|it| it.to_string())?;
    requester.set_cluster_name(stream.cluster_name.clone());
    Ok(stream)
}

/// Asks the node at a client address for its peer address.
fn look_up(node: &Node, address: &PeerAddress) -> Result<PeerAddress, String> {
    let mut peers = address.clone();
    let port = look_up_peer_port(node, &address.host(), address.port())?;
    match &mut peers {
        PeerAddress::Ip(address) => address.set_port(port),
        PeerAddress::Name(_, known) => *known = port,
    }
    Ok(peers)
}
