//! The two waits of a graceful shutdown, as drivers without I/O.
//!
//! A leader first runs [`Handover`] while it still serves clients. After its workers have stopped,
//! it runs [`FollowerDrain`]. Each gives up after a timeout, so a node always stops.

use trefoil_clock::Lsn;
use trefoil_cluster::control::{Force, Request};

use crate::node::Node;

const HANDOVER_TIMEOUT_MS: u64 = 3_000;
const DRAIN_TIMEOUT_MS: u64 = 3_000;
const POLL_INTERVAL_MS: u64 = 5;

/// Transfers leadership to a follower, so that clients wait briefly and lose no write.
pub struct Handover {
    /// The id of the failover request. `None` if none was made, or the request queue was full.
    request: Option<u64>,
    give_up_at_ms: u64,
    poll_at_ms: u64,
}

impl Handover {
    /// Requests a failover if this node leads a cluster. Otherwise the first step reports
    /// completion.
    #[must_use]
    pub fn new(node: &Node, now_ms: u64) -> Handover {
        if !node.topology().is_managed() || !node.replica.replication.is_leading() {
            return Handover { request: None, give_up_at_ms: now_ms, poll_at_ms: now_ms };
        }
        Handover {
            request: request_failover(node),
            give_up_at_ms: now_ms + HANDOVER_TIMEOUT_MS,
            poll_at_ms: now_ms + POLL_INTERVAL_MS,
        }
    }

    /// Returns true once the shutdown may continue.
    pub fn step(&mut self, node: &Node, now_ms: u64) -> bool {
        if now_ms >= self.give_up_at_ms
            || !(node.replica.replication.is_leading() || is_needed_to_vote(node))
        {
            return true;
        }
        if now_ms < self.poll_at_ms {
            return false;
        }
        self.poll_at_ms = now_ms + POLL_INTERVAL_MS;
        if let Some(Err(error)) =
            self.request.and_then(|id| node.replica.control_plane.requests.fetch(id))
        {
            if !node.replica.replication.followers().iter().any(|row| row.state.is_online()) {
                tracing::warn!("shutting down without handing over leadership: {error}");
                return true;
            }
            // A newly elected controller may not have had the followers' reports yet.
            self.request = request_failover(node);
        }
        false
    }

    /// The time for the next step.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.poll_at_ms
    }
}

/// Whether this node has a vote in a pair, where the vote follows the leadership.
fn is_needed_to_vote(node: &Node) -> bool {
    node.replica.control_plane.view().is_some_and(|view| {
        view.voters.len() <= 2 && view.voters.contains(&view.own) && view.state.is_pair()
    })
}

fn request_failover(node: &Node) -> Option<u64> {
    let request = Request::Failover { to: None, force: Force::No, within_ms: None };
    let id = node.replica.control_plane.requests.ask(request);
    node.post.wake_control();
    id
}

/// Waits until the connected followers have received the leader's whole log, because one of them
/// may lead next.
pub struct FollowerDrain {
    end: Lsn,
    give_up_at_ms: u64,
    poll_at_ms: u64,
}

impl FollowerDrain {
    /// Starts the wait. The node must accept no more writes.
    #[must_use]
    pub fn new(node: &Node, now_ms: u64) -> FollowerDrain {
        FollowerDrain {
            end: node.replica.keyspace.sequencer().last_lsn(),
            give_up_at_ms: now_ms + DRAIN_TIMEOUT_MS,
            poll_at_ms: now_ms,
        }
    }

    /// Returns true once the shutdown may continue.
    pub fn step(&mut self, node: &Node, now_ms: u64) -> bool {
        self.poll_at_ms = now_ms + POLL_INTERVAL_MS;
        now_ms >= self.give_up_at_ms || !node.replica.is_awaited_by_followers(self.end)
    }

    /// The time for the next step.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.poll_at_ms
    }
}
