//! Keeps out a leader that has another history.
//!
//! An old copy of a disk on which a node was the only voter needs nobody's vote, so it leads beside
//! the real leader. The two logs then differ in committed entries, which openraft assumes to be
//! equal. Such a leader's requests are dropped: a refusal would only make it raise its term.

use trefoil_clock::NodeId;

use super::Raft;
use crate::entry::{Index, Term};
use crate::message::{Body, Message, Request, Response};

/// For how long after its last request a rival counts as running.
const RIVAL_MS: u64 = 3_000;
/// The election timeouts for which a leader of an earlier term may go on beside a sole voter.
const GRACE_TIMEOUTS: u64 = 10;

/// A leader whose requests are dropped, even those that do not show its other history.
#[derive(Clone, Copy)]
pub(super) struct Rival {
    node: NodeId,
    term: Term,
    seen_ms: u64,
    /// It is reported once it has been seen at or after this time.
    proven_ms: u64,
}

impl Rival {
    fn is_running(self, now_ms: u64) -> bool {
        now_ms < self.seen_ms.saturating_add(RIVAL_MS)
    }
}

impl Raft {
    /// A running leader whose history differs from this node's.
    #[must_use]
    pub fn rival(&self, now_ms: u64) -> Option<NodeId> {
        self.rival
            .filter(|it| it.is_running(now_ms) && it.seen_ms >= it.proven_ms)
            .map(|it| it.node)
    }

    /// Keeps out a leader that lacks the stored entries up to `index`. The caller knows that they
    /// are committed, which Raft forgets in a restart.
    pub fn protect_committed(&mut self, index: Index) {
        self.log.borrow_mut().protect(index);
    }

    /// Whether this node needs no other vote.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        self.quorum.is_met(|node| node == self.options.node)
    }

    /// Returns a message as the engine may see it, or `None` if it must be dropped.
    pub(super) fn admit(&mut self, from: NodeId, mut message: Message) -> Option<Message> {
        match (message.leader_term(), &mut message.body) {
            (Some(term), Body::Request(request)) => {
                return self.admit_leader(from, term, request).then_some(message);
            }
            // A copy can learn of a term of its own that it has forgotten, but openraft steps down
            // only for another node's vote.
            (_, Body::Response(Response::HigherVote(vote)))
                if vote.node == self.options.node && vote.term > self.term() =>
            {
                vote.node = from;
            }
            _ => {}
        }
        Some(message)
    }

    fn admit_leader(&mut self, node: NodeId, term: Term, request: &Request) -> bool {
        // A sole voter follows only the leader that is handing the vote over to it. That also holds
        // between its own terms, after a restart or a response with a higher term.
        let is_unwanted = self.is_sole_voter() && self.followed != Some((term, node));
        let is_second = is_unwanted && self.is_leader();
        let known = self.rival.filter(|it| it.is_running(self.now_ms));
        let known = known.filter(|it| (it.node, it.term) == (node, term));
        let log = self.log.borrow();
        let proven_ms = if term < log.hard.term {
            // A former leader lacks entries too, but it soon steps down for want of a majority.
            let grace_ms = GRACE_TIMEOUTS * self.stretched(self.options.election_max_ms);
            known.map(|it| it.proven_ms).or(is_second.then_some(self.now_ms + grace_ms))
        } else {
            // A known rival needs new proof, because it may have returned to its latest disk.
            let repeats_term = term == log.hard.term && log.elected().is_some_and(|it| it != node);
            (is_second || repeats_term || log.contradicts(request.positions()))
                .then_some(self.now_ms)
        };
        if let Some(proven_ms) = proven_ms {
            self.rival = Some(Rival { node, term, seen_ms: self.now_ms, proven_ms });
        }
        proven_ms.is_none() && known.is_none() && !is_unwanted
    }
}
