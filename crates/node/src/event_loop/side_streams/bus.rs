//! Sends editors' presence to the other nodes: from a follower to its leader, and from a leaderless
//! node or the leader of a region or shard to its peers. A leader's own followers get it over the
//! replication link. Other messages go on message streams, unless a new node of release 0.5.0 has
//! relayed them this way.
//!
//! Only the first worker sends, on one stream per node, so a node's messages stay in order.
//! Delivery is at most once: messages for an unreachable or slow node are dropped.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use trefoil_clock::{Lsn, NodeId, SortedMap};
use trefoil_replica::feed::outbox::Kind;
use trefoil_wire::resp::client::encode_command;

use crate::editors::is_presence;
use crate::event_loop::links::{Links, StreamRequest};
use crate::event_loop::stream::Stream;
use crate::event_loop::stream_header::Purpose;
use crate::event_loop::{Environment, Socket as _};
use crate::node::Node;
use crate::session::Login;
use crate::table::Names;

const BACKLOG_BYTES_MAX: usize = 32 << 20;
const WARNING_INTERVAL_MS: u64 = 10_000;
/// A stream that leaves messages unanswered for this long is replaced.
const REPLY_TIMEOUT_MS: u64 = 10_000;
/// The bus checks its streams in every turn, so their events go to no connection.
pub(super) const NO_CONNECTION: usize = usize::MAX;

/// The outgoing message streams of a node. Times are on the monotonic clock.
#[derive(Default)]
pub(in crate::event_loop) struct Bus {
    outlets: SortedMap<NodeId, Outlet>,
    warned_ms: Option<u64>,
    /// Messages are waiting for earlier writes to commit.
    pub(in crate::event_loop) is_waiting: bool,
}

struct Outlet {
    stream: Stream,
    backlog: VecDeque<u8>,
    unanswered_since_ms: Option<u64>,
}

impl Bus {
    pub(in crate::event_loop) fn send(
        &mut self,
        node: &Node,
        links: &mut Links,
        environment: &mut dyn Environment,
    ) {
        // Broken streams go first, so that new messages get new ones.
        self.flush(environment);
        self.is_waiting = !node.broadcasts.is_empty();
        if !self.is_waiting {
            return;
        }
        let is_gated = node.replica.is_gated() && node.replica.replication.is_leading();
        let committed = if is_gated { node.replica.released() } else { Lsn(u64::MAX) };
        let (mut commands, mut presence) = (Vec::new(), Vec::new());
        while let Some(posted) = node.broadcasts.take(committed) {
            let name = if posted.kind == Kind::Shard { "SPUBLISH" } else { "PUBLISH" };
            let start = commands.len();
            encode_command(&mut commands, &[name.as_bytes(), &posted.channel, &posted.payload]);
            if is_presence(&posted.channel) {
                presence.extend_from_slice(&commands[start..]);
            }
        }
        self.is_waiting = !node.broadcasts.is_empty();
        if commands.is_empty() {
            return;
        }
        let (purpose, targets) = targets(node);
        let (names, login) = (Names::Messages, &Login::default());
        let others = if presence.is_empty() { Vec::new() } else { node.presence_peers() };
        let others = others.into_iter().map(|to| (to, &presence));
        for (to, commands) in targets.into_iter().map(|to| (to, &commands)).chain(others) {
            let request = StreamRequest { to, purpose, names, login, token: NO_CONNECTION };
            let outlet = self.outlets.entry(to).or_insert_with(|| Outlet {
                stream: links.open(node, &request, environment),
                backlog: VecDeque::new(),
                unanswered_since_ms: None,
            });
            outlet.backlog.extend(commands);
            outlet.unanswered_since_ms.get_or_insert_with(|| environment.monotonic_ms());
        }
        self.flush(environment);
    }

    fn flush(&mut self, environment: &dyn Environment) {
        self.outlets.retain(|to, outlet| {
            let Err(error) = outlet.flush(environment) else { return true };
            let now_ms = environment.monotonic_ms();
            let is_due = self.warned_ms.is_none_or(|at| now_ms >= at + WARNING_INTERVAL_MS);
            if is_due && outlet.unanswered_since_ms.is_some() {
                self.warned_ms = Some(now_ms);
                tracing::warn!("Published messages may not have reached node {to}: {error}");
            }
            false
        });
    }
}

impl Outlet {
    fn flush(&mut self, environment: &dyn Environment) -> io::Result<()> {
        loop {
            match self.stream.take() {
                Ok(replies) if replies.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => self.unanswered_since_ms = None,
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
        let is_late = self
            .unanswered_since_ms
            .is_some_and(|at| environment.monotonic_ms() > at + REPLY_TIMEOUT_MS);
        if is_late || self.backlog.len() > BACKLOG_BYTES_MAX {
            return Err(io::Error::other("it is not keeping up"));
        }
        Ok(())
    }
}

fn targets(node: &Node) -> (Purpose, Vec<NodeId>) {
    if !node.replica.replication.is_leading() {
        let leader = node.replica.replication.leader().and_then(|leader| leader.node);
        return (Purpose::MessagesFromFollower, leader.into_iter().collect());
    }
    (Purpose::MessagesFromPeer, node.message_peers())
}
