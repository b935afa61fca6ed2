//! Commands that another node has forwarded. They run only while this node is the leader. Otherwise
//! the sender learns that nothing was executed, and can retry on the new leader.
//!
//! Invariant: no command runs after a refused one on the same stream, because the stream is closed.

use trefoil_clock::{Lsn, Position};
use trefoil_replication::single_leader::Token;
use trefoil_wire::refusal::{ErrorReply, Refusal};
use trefoil_wire::resp::{Reply, ReplyBuf};

use crate::session::{Restrictions, Session};
use crate::waiters::State;
use crate::worker::{Flow, Worker};

/// The error code that tells a forwarding node that neither this command nor any later one was
/// executed. An optional session token gives a committed position that covers all earlier replies.
///
/// A node sends it when it no longer leads, does not own the command's slot, or is not the home of
/// its keys. A node that `trefoil migrate` has fenced sends `-NOTDONE token error`, and so does a
/// leaderless node or a home that the migration has yet to open. The client gets that error if no
/// retry succeeds.
pub const NOT_DONE: &str = "NOTDONE";

/// How long forwarded commands wait while this node has no contact with a majority, in
/// milliseconds. After that, another node may become the leader.
const LEASE_EXPIRED_MS_MAX: u64 = 300;

impl Worker {
    /// Whether this node runs the commands that other nodes forward to it.
    pub fn serves_peers(&self) -> bool {
        let expired_ms = self.replica.control_plane.lease.expired_for_ms();
        self.replica.replication.is_leading()
            && expired_ms.is_none_or(|ms| ms < LEASE_EXPIRED_MS_MAX)
    }

    /// Refuses a forwarded command if this node is not the leader, or its role generation has
    /// changed since the stream opened. Returns `None` if the command may run.
    #[cold]
    pub(in crate::worker) fn refuse_peer(
        &mut self,
        session: &mut Session,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let role_generation =
            session.freshness.as_ref().and_then(|freshness| freshness.peer_generation)?;
        let replication = &self.replica.replication;
        if replication.role_generation() == role_generation && self.serves_peers() {
            return None;
        }
        Some(self.refuse_peer_commands(session, out))
    }

    /// Refuses all unanswered commands of a forwarding node, which then retries elsewhere.
    pub(super) fn refuse_peer_commands(
        &mut self,
        session: &mut Session,
        out: &mut ReplyBuf,
    ) -> Flow {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            // The refusal would be taken for the reply to a command that this node has passed on.
            return Flow::Retry;
        }
        session.break_transaction();
        self.dismiss_peer(session, out);
        Flow::Close
    }

    /// Like [`Worker::refuse_peer_commands`], for keys of another shard, region or cluster. If this
    /// node still leads, the refusal waits for the earlier replies to commit, and confirms that
    /// they have.
    pub(in crate::worker) fn send_peer_to_owner(
        &mut self,
        session: &mut Session,
        out: &mut ReplyBuf,
    ) -> Flow {
        if let Some(flow) = self.refuse_peer(session, out) {
            return flow;
        }
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Flow::Retry;
        }
        let last = self.replica.keyspace.sequencer().last_lsn();
        session.break_transaction();
        let cause = self.replica.fence().map(|fence| fence.error());
        let cause =
            cause.or_else(|| self.replica.is_importing().then(|| Refusal::Importing.into()));
        if cause.is_some() && self.replica.topology().merges() {
            // The earlier replies wait for their own quorums.
            session.waive_write_quorum();
        }
        self.reply_not_done(session, last, cause.as_ref(), out);
        self.executor.depend_on(last);
        Flow::Close
    }

    /// Tells a forwarding node that its unanswered commands will not run. Returns whether the
    /// session belongs to such a node; if so, it must be closed.
    pub fn dismiss_peer(&self, session: &mut Session, out: &mut ReplyBuf) -> bool {
        let Some(role_generation) = session.freshness.as_ref().and_then(|it| it.peer_generation)
        else {
            return false;
        };
        let committed = self.replica.replication.final_commit(role_generation);
        self.reply_not_done(session, committed, None, out);
        true
    }

    fn reply_not_done(
        &self,
        session: &mut Session,
        committed: Lsn,
        cause: Option<&ErrorReply>,
        out: &mut ReplyBuf,
    ) {
        if let Some(waiter) = session.end_waiting(&self.node)
            && waiter.state() == State::Served
        {
            // An element was popped for it, and that record may not be in the log yet.
            if session.journal.is_some() {
                // The forwarding node asks for the outcome once the stream has ended.
                return;
            }
            Reply::new(out, session.protocol).error(Refusal::ShuttingDown.text());
        }
        let replication = &self.replica.replication;
        let text = match committed {
            Lsn::ZERO => format!("{NOT_DONE} this node is no longer the leader"),
            last => {
                let position: Position = replication.position(last);
                let token = Token::new(replication.cluster(), position);
                let cause = cause.map(|cause| format!(" {cause}")).unwrap_or_default();
                format!("{NOT_DONE} {}{cause}", token.encode())
            }
        };
        Reply::new(out, session.protocol).error(&text);
    }
}
