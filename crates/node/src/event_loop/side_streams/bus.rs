//! Sends editors' presence to the other nodes: from a follower to its leader, and from a leaderless
//! node or the leader of a region or shard to its peers. A leader's own followers get it over the
//! replication link. Other messages go on message streams.
//!
//! There is one stream per node, so a node's messages stay in order. Delivery is at most once:
//! messages for an unreachable or slow node are dropped.

use std::io;

use trefoil_clock::{Lsn, NodeId};

use super::keeper::Keeper;
use super::side_stream::SideStream;
use crate::editors::is_presence;
use crate::event_loop::Purpose;
use crate::node::Node;
use crate::node::pubsub::batches::put_publish;

const BACKLOG_BYTES_MAX: usize = 32 << 20;

/// Returns whether messages are waiting for earlier writes to commit.
pub(super) fn step(keeper: &mut Keeper<()>, node: &Node, now_ms: u64) -> bool {
    keeper.poll(now_ms, |stream, ()| receive(stream, now_ms));
    if node.broadcasts.is_empty() {
        return false;
    }
    let is_gated = node.replica.is_gated() && node.replica.replication.is_leading();
    let committed = if is_gated { node.replica.released() } else { Lsn(u64::MAX) };
    let (purpose, targets) = targets(node);
    let presence_peers = node.excluded_regions();
    while let Some(posted) = node.broadcasts.take(committed) {
        let mut command = Vec::new();
        put_publish(&mut command, &posted);
        let others = if is_presence(&posted.channel) { &presence_peers[..] } else { &[] };
        for &to in targets.iter().chain(others) {
            let stream = keeper.dial(to, purpose, now_ms, |_| ());
            stream.put_bytes(&command);
            stream.on_request(now_ms);
        }
    }
    !node.broadcasts.is_empty()
}

fn receive(stream: &mut SideStream, now_ms: u64) -> io::Result<()> {
    while let Some(replies) = stream.take_bytes(now_ms)? {
        // The reply to PUBLISH is an integer or an error, so it is one line.
        replies.iter().filter(|byte| **byte == b'\n').try_for_each(|_| stream.on_answer())?;
    }
    if stream.unsent_bytes() > BACKLOG_BYTES_MAX {
        return Err(io::Error::other("it is not keeping up"));
    }
    Ok(())
}

fn targets(node: &Node) -> (Purpose, Vec<NodeId>) {
    if !node.replica.replication.is_leading() {
        let leader = node.replica.replication.leader().and_then(|leader| leader.node);
        return (Purpose::MessagesFromFollower, leader.into_iter().collect());
    }
    (Purpose::MessagesFromPeer, node.message_peers())
}
