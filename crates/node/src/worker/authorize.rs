//! Applies ACL permissions to commands: on arrival, at EXEC, and while they block.

use trefoil_commands::{AclExemption, CommandError, Flags, Traits};
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::Worker;
use crate::mail::Mail;
use crate::node::Node;
use crate::session::{Caller, Restrictions, Session};
use crate::table::Entry;
use crate::waiters::State;
use crate::worker::Flow;

impl Worker {
    /// Returns `None` if the session's user may run the command now.
    pub(super) fn authorize(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let is_in_flight = session.restrictions.has(Restrictions::IN_FLIGHT);
        let is_in_multi = session.restrictions.has(Restrictions::IN_MULTI);
        if self.executor.is_following() {
            // A change made through this follower is in force here once it is acknowledged.
            if self.node.awaits_users() {
                self.router().retry_later();
                return Some(Flow::Retry);
            }
            session.login.changes_users &= is_in_flight || is_in_multi;
        }
        if !session.login.refresh(&self.node) {
            return Some(Flow::Close);
        }
        if session.login.admits(&self.node, entry, args) || is_forwarding_protocol(session, entry) {
            self.note_user_change(session, entry);
            return None;
        }
        if is_in_flight {
            // The error must not overtake the replies to forwarded commands.
            return Some(Flow::Retry);
        }
        let now_ms = self.now_ms();
        session.publish(now_ms);
        let context = if is_in_multi { "multi" } else { "toplevel" };
        let check = |caller: Caller| caller.check(&self.node, entry, args, context, now_ms).err();
        let Some(denial) = session.restricted_caller().and_then(check) else {
            self.note_user_change(session, entry);
            return None;
        };
        let text = denial.error(session.login.name(), entry);
        if entry.is_exec() {
            session.abandon_leader();
        }
        Some(self.refuse_or_abort(session, entry, text.into(), out))
    }

    /// Notes a permitted command after which this node must catch up with the leader's catalog.
    /// That delays all its clients. A proxy has only the users.
    fn note_user_change(&self, session: &mut Session, entry: &Entry) {
        session.login.changes_users |= self.executor.is_following()
            && entry.spec.flags.has(Flags::CATALOG)
            && (!self.node.topology().is_proxy() || entry.has(Traits::ABOUT_USERS));
    }

    /// Checks a queued command again, since the rules may have changed after it was queued.
    pub(super) fn authorize_queued(
        &self,
        session: &mut Session,
        entry: &Entry,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        if session.login.admits(&self.node, entry, args) {
            return Ok(());
        }
        if !session.login.refresh(&self.node) {
            return Err(CommandError::Other("NOPERM the user of this connection has been deleted"));
        }
        let Some(caller) = session.restricted_caller() else { return Ok(()) };
        let checked = caller.check(&self.node, entry, args, "multi", self.now_ms());
        checked.map_err(|denial| CommandError::Detailed(denial.error_at_exec()))
    }
}

/// Returns whether a forwarding node sends this command by itself, so that users need no rule for
/// it. See [`AclExemption`] for what an exemption may allow.
fn is_forwarding_protocol(session: &Session, entry: &Entry) -> bool {
    match entry.spec.acl_exemption {
        AclExemption::Never => false,
        AclExemption::Peer => session.is_peer(),
        AclExemption::Stream => session.names.is_stream(),
        AclExemption::Delegated => session.login.is_delegated,
        AclExemption::PeerOrDelegated => session.is_peer() || session.login.is_delegated,
        AclExemption::Relay => session.login.is_delegated && session.relay().is_some(),
        AclExemption::SlotAppender => session.appending_slot().is_some(),
    }
}

impl Session {
    /// Wakes a blocked command that the user may no longer run. It is then denied like a new one.
    pub(crate) fn recheck_blocked_command(&self, node: &Node) {
        if let Some(waiter) = self.waiting.as_ref().and_then(|waiting| waiting.waiter.as_ref())
            && !self.login.allows(waiter.request.entry, waiter.request.args())
            && waiter.claim(State::Withdrawn)
        {
            node.post.post(self.address.worker, Mail::Resume(self.address));
        }
    }
}
