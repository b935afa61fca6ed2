//! A node's end of proxy links: one thread per link sends reports or published messages.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use trefoil_clock::FeatureLevel;
use trefoil_node::node::{Node, Tap};
use trefoil_node::proxy::{Reporter, feed};
use trefoil_replica::outbox::Outbox;
use trefoil_transport::{Connector, LinkKind, PeerStream};

use super::{MESSAGES, PIECE_BYTES, POLL, receive, send};
use crate::polling;

/// Further links are closed. A proxy has at most two to a node once it is serving.
const LINKS_MAX: usize = 512;
/// The longest silence on a message link.
const HEARTBEAT: Duration = Duration::from_millis(250);
/// How often messages that wait for a commit are checked.
const COMMIT_POLL: Duration = Duration::from_millis(1);

/// Starts answering the proxies that connect to this node.
pub(crate) fn answer_proxies(node: &Arc<Node>, connector: &Connector) {
    let node = Arc::clone(node);
    polling::answer(connector, LinkKind::Proxy, "proxy-answer", LINKS_MAX, move |mut stream| {
        if let Err(error) = serve(&node, &mut stream) {
            tracing::debug!("the link from proxy {} has ended: {error}", stream.peer.node);
        }
    });
}

fn serve(node: &Node, stream: &mut PeerStream) -> io::Result<()> {
    let mut reporter = Reporter::default();
    let link_level = FeatureLevel(stream.peer.version);
    loop {
        match &receive(stream)?[..] {
            POLL => send(stream, &reporter.report(node, link_level))?,
            MESSAGES => break,
            _ => return Err(io::Error::other("its request is unknown")),
        }
    }
    let this = thread::current();
    let wake = Box::new(move || this.unpark());
    let tap = Arc::new(Tap { proxy: stream.peer.node, queue: Outbox::default(), wake });
    node.taps.add(&tap);
    let result = send_messages(node, &tap, stream);
    node.taps.remove(&tap);
    result
}

/// Sends messages for as long as this node leads. The first piece confirms the tap.
fn send_messages(node: &Node, tap: &Tap, stream: &mut PeerStream) -> io::Result<()> {
    let (generation, mut sent_at) = (node.replication.role_generation(), None::<Instant>);
    loop {
        let batch = feed::take_batch(node, tap);
        // Checked afterwards, because a later role's commit position says nothing about the batch.
        if !node.replication.is_leading() || node.replication.role_generation() != generation {
            return Ok(());
        }
        if !batch.is_empty() {
            batch.chunks(PIECE_BYTES).try_for_each(|piece| send(stream, piece))?;
        } else if sent_at.is_none_or(|at| at.elapsed() >= HEARTBEAT) {
            send(stream, &[])?;
        } else {
            thread::park_timeout(if tap.queue.is_empty() { HEARTBEAT } else { COMMIT_POLL });
            continue;
        }
        sent_at = Some(Instant::now());
    }
}
