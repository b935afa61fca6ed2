//! Limits how often a command is forwarded between regions or leaderless nodes.
//!
//! A region's leader or a leaderless node forwards a stream's commands only if the stream's header
//! grants it hops:
//! * With 3, it routes them like those of its own clients. A leaderless node's follower or proxy
//!   grants that, and so does a region's for conditional commands with quorums.
//! * With 2 or 1, it sends conditional commands on to the primary. A member grants one less than it
//!   has received when it has lost contact with the primary, or the session orders its commands
//!   across zones.
//! * With none, it runs them or answers NOTDONE. An unrecorded stream from its own follower counts
//!   as 3.
//!
//! Invariants:
//! * A stream between two members has fewer hops left than the session that opened it, so no
//!   command travels in a loop.
//! * A session changes its kind of stream only while it has nothing in flight or watched there.

use super::{Restrictions, Session};

/// The hops of a client's command: to two relays, and then to the primary. The step from a
/// follower or a proxy to its leader is not counted.
pub(crate) const CLIENT_HOPS: u8 = 3;

/// How often commands may be forwarded again by the node that receives them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hops {
    /// On the stream that this session serves.
    pub(crate) received: u8,
    /// On the session's stream to this node's leader.
    pub(crate) to_leader: u8,
    /// On its streams to other members.
    pub(crate) to_members: u8,
}

impl Session {
    pub(crate) fn hops(&self) -> Hops {
        self.routes.as_ref().map(|routes| routes.hops).unwrap_or_default()
    }

    /// How often the current command may still be forwarded.
    pub(crate) fn hops_left(&self) -> u8 {
        if self.is_peer() { self.hops().received } else { CLIENT_HOPS }
    }

    /// Whether another member has already chosen this node for the session's commands.
    pub(crate) fn is_from_member(&self) -> bool {
        self.hops_left() < CLIENT_HOPS
    }

    /// Lets this node forward the commands of an accepted stream.
    pub(crate) fn accept_hops(&mut self, hops: u8) {
        let routes = self.routes();
        routes.hops.received = hops.min(CLIENT_HOPS);
        // A pipeline that fans out is rerouted by a new session, which would have all hops again.
        routes.is_sequential = true;
    }

    /// Chooses whether the next member may relay the current command. Returns false if the command
    /// must first wait for those in flight.
    pub(crate) fn try_set_relayed(&mut self, is_relayed: bool) -> bool {
        let hops = if is_relayed { self.hops_left() - 1 } else { 0 };
        let is_enough = self.hops().to_members >= hops;
        if self.restrictions.has(Restrictions::IN_FLIGHT) {
            return is_enough;
        }
        if !is_enough {
            self.abandon_leader();
        }
        if !self.needs_leader() {
            self.routes().hops.to_members = hops;
        }
        true
    }

    /// Chooses whether the leader may forward the current command. Returns false if the command
    /// must first wait for those in flight.
    pub(crate) fn try_set_leader_forwards(&mut self, forwards: bool) -> bool {
        let hops = if forwards { CLIENT_HOPS } else { 0 };
        if self.hops().to_leader == hops || (self.needs_leader() && !forwards) {
            return true;
        }
        if self.restrictions.has(Restrictions::IN_FLIGHT) {
            return false;
        }
        self.abandon_leader();
        self.routes().hops.to_leader = hops;
        true
    }
}
