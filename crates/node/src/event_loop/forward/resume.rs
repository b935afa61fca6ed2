//! A client's SESSION RESUME that a proxy forwards. Nothing else is in flight with it.
//!
//! The leader gets the tokens with a timestamp or a version vector (`t2`). Its refusal of such a
//! token leaves the stream open, unlike that of a node's own token.
//!
//! Invariant: the session forgets its lost positions only when the client is certain to get OK.

use trefoil_clock::Position;
use trefoil_replica::single_leader::follower_view::FollowerView;

use super::Upstream;
use crate::node::Node;
use crate::session::Session;
use crate::table::TABLE;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resume {
    /// The leader has not answered, or has refused the token.
    Sent,
    /// It has answered OK. That reply can be taken back until the leader's position has arrived.
    Accepted,
}

impl Resume {
    /// The state for the session's current command, which is being forwarded.
    pub(super) fn of(session: &Session) -> Option<Resume> {
        let entry = TABLE.by_id(session.command)?;
        (entry.full_name == "session|resume").then_some(Resume::Sent)
    }
}

impl Upstream {
    /// Advances the session to the leader's position, and releases the replies that it covers.
    pub(super) fn settle_at(&mut self, position: Position, session: &mut Session, node: &Node) {
        if self.resume == Some(Resume::Accepted) {
            let mut view = FollowerView::default();
            view.refresh(&node.replica);
            session.restart(node, &view);
        }
        session.on_leader_position(node, position);
        self.settle();
    }
}
