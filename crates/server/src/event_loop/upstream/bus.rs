//! Sends published messages to the other nodes: from a follower to its leader, and from a
//! leaderless node or the leader of a region or shard to its peers. A leader's own followers get them over the
//! replication link.
//!
//! Only the first worker sends, on one stream per node, so a node's messages stay in order.
//! Delivery is at most once: messages for an unreachable or slow node are dropped.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use trefoil_clock::{Lsn, NodeId};
use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_node::table::Names;
use trefoil_replica::outbox::Kind;
use trefoil_wire::resp::client::encode_command;

use super::Links;
use crate::event_loop::transport::Stream;
use crate::transport::forward::Purpose;

const BACKLOG_BYTES_MAX: usize = 32 << 20;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A stream that leaves messages unanswered for this long is replaced.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The bus checks its streams in every turn, so their events go to no connection.
const NO_CONNECTION: usize = usize::MAX;

/// The outgoing message streams of a node.
#[derive(Default)]
pub(in crate::event_loop) struct Bus {
    outlets: BTreeMap<NodeId, Outlet>,
    warned_at: Option<Instant>,
    /// Messages are waiting for earlier writes to commit.
    pub(in crate::event_loop) is_waiting: bool,
}

struct Outlet {
    stream: Stream,
    backlog: VecDeque<u8>,
    unanswered_since: Option<Instant>,
}

impl Bus {
    pub(in crate::event_loop) fn send(&mut self, node: &Arc<Node>, links: &mut Links) {
        // Broken streams go first, so that new messages get new ones.
        self.flush();
        self.is_waiting = !node.broadcasts.is_empty();
        if !self.is_waiting {
            return;
        }
        let is_gated = node.is_gated() && node.replication.is_leading();
        let committed = if is_gated { node.released() } else { Lsn(u64::MAX) };
        let mut commands = Vec::new();
        while let Some(posted) = node.broadcasts.take(committed) {
            let name = if posted.kind == Kind::Shard { "SPUBLISH" } else { "PUBLISH" };
            encode_command(&mut commands, &[name.as_bytes(), &posted.channel, &posted.payload]);
        }
        self.is_waiting = !node.broadcasts.is_empty();
        if commands.is_empty() {
            return;
        }
        let (purpose, targets) = targets(node);
        for to in targets {
            let outlet = self.outlets.entry(to).or_insert_with(|| Outlet {
                stream: links.open(
                    node,
                    to,
                    (purpose, Names::Messages),
                    &Login::default(),
                    NO_CONNECTION,
                ),
                backlog: VecDeque::new(),
                unanswered_since: None,
            });
            outlet.backlog.extend(&commands);
            outlet.unanswered_since.get_or_insert_with(Instant::now);
        }
        self.flush();
    }

    fn flush(&mut self) {
        self.outlets.retain(|to, outlet| {
            let Err(error) = outlet.flush() else { return true };
            let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
            if is_due && outlet.unanswered_since.is_some() {
                self.warned_at = Some(Instant::now());
                tracing::warn!("Published messages may not have reached node {to}: {error}");
            }
            false
        });
    }
}

impl Outlet {
    fn flush(&mut self) -> io::Result<()> {
        loop {
            match self.stream.take() {
                Ok(replies) if replies.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => self.unanswered_since = None,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        while !self.backlog.is_empty()
            && let Ok(len) = self.stream.write(self.backlog.as_slices().0)
        {
            self.backlog.drain(..len);
        }
        if self.backlog.is_empty() {
            self.backlog = VecDeque::new();
        }
        let is_late = self.unanswered_since.is_some_and(|at| at.elapsed() > REPLY_TIMEOUT);
        if is_late || self.backlog.len() > BACKLOG_BYTES_MAX {
            return Err(io::Error::other("it is not keeping up"));
        }
        Ok(())
    }
}

fn targets(node: &Node) -> (Purpose, Vec<NodeId>) {
    if !node.replication.is_leading() {
        let leader = node.replication.leader().and_then(|leader| leader.node);
        return (Purpose::MessagesFromFollower, leader.into_iter().collect());
    }
    let regions = node.regions.iter().filter(|_| node.publishes_to_peers());
    let peers =
        regions.flat_map(|regions| regions.reachable_peers()).chain(node.other_shard_leaders());
    (Purpose::MessagesFromPeer, peers.map(|home| home.node).collect())
}
