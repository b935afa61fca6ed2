//! A node's end of proxy links: one thread per link sends reports or published messages.

use std::sync::Arc;
use std::thread;

use trefoil_clock::FeatureLevel;
use trefoil_node::node::Node;
use trefoil_node::proxy::Responder;
use trefoil_transport::{Connector, LinkKind};

use super::carry;
use crate::clock::wall_ms;
use crate::polling;

/// Further links are closed. A proxy has at most two to a node once it is serving.
const LINKS_MAX: usize = 512;

/// Starts answering the proxies that connect to this node.
pub(crate) fn answer_proxies(node: &Arc<Node>, connector: &Connector) {
    let node = Arc::clone(node);
    polling::answer(connector, LinkKind::Proxy, "proxy-answer", LINKS_MAX, move |stream| {
        let (proxy, level) = (stream.peer.node, FeatureLevel(stream.peer.version));
        let this = thread::current();
        let sections = |node: &Node| trefoil_admin::sections_for_proxy(node, wall_ms());
        let wake = Box::new(move || this.unpark());
        let mut responder = Responder::new(&node, proxy, level, sections, wake);
        if let Err(error) = carry(&mut responder, stream) {
            tracing::debug!("the link from proxy {proxy} has ended: {error}");
        }
    });
}
