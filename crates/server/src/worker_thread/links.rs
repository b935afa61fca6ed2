//! Dials and accepts the connections of forwarding links, and hands them to the event loops.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use trefoil_clock::NodeId;
use trefoil_node::event_loop::{Mailboxes, Message, Origin, PeerSocket};
use trefoil_node::node::Node;
use trefoil_transport::{Connector, LinkKind, PeerStream, forward};

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(3);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Connects to node `to`. Blocks.
pub(super) fn dial(connector: &Connector, node: &Node, to: NodeId) -> Result<PeerSocket, String> {
    let stream = forward::dial(connector, node, to, DIAL_TIMEOUT)?;
    into_socket(stream).map_err(|error| error.to_string())
}

/// Distributes incoming forwarding links over the node's workers.
pub(crate) fn accept_links(
    node: &Node,
    connector: &Connector,
    mailboxes: &Arc<Mailboxes>,
    client_port: u16,
) {
    let (mailboxes, workers, trust) =
        (Arc::clone(mailboxes), node.replica.workers, connector.trust());
    let accepted = AtomicUsize::new(0);
    connector.on_accept(LinkKind::Forward, move |mut stream| {
        let tcp = stream.transport.stream_mut();
        let (Ok(peer), Ok(local)) = (tcp.peer_addr(), tcp.local_addr()) else { return };
        let local = SocketAddr::new(local.ip(), client_port);
        let origin = Box::new(Origin { node: stream.peer.node, trust, peer, local });
        if let Ok(socket) = into_socket(stream) {
            let worker = accepted.fetch_add(1, Relaxed) % workers;
            mailboxes.of(worker).send(Message::Linked(socket, origin));
        }
    });
}

fn into_socket(stream: PeerStream) -> io::Result<PeerSocket> {
    let PeerStream { mut transport, unread, .. } = stream;
    // Ends a link without heartbeats whose other host has vanished.
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(&*transport.stream_mut()).set_tcp_keepalive(&keepalive)?;
    Ok(PeerSocket { socket: Box::new(transport), unread })
}
