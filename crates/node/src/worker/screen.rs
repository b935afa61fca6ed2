//! Screening: decides whether this client may run a command here and now, before admission.
//!
//! These checks are off the fast path. They run only if the session has
//! [`crate::session::Restrictions`] or the node is in a special state.

use trefoil_commands::{Flags, Group, Spec, Traits};
use trefoil_replica::Held;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use super::dispatch::Command;
use super::{Prepared, Worker};
use crate::clients::Mark;

use crate::session::{Restrictions, Session, Silence};
use crate::table::Entry;
use crate::worker::Flow;

const NOAUTH: &str = "NOAUTH Authentication required.";

impl Worker {
    /// Returns the command's outcome if it was refused, queued, delayed or forwarded, or `None` if
    /// it should run normally.
    #[cold]
    pub(super) fn screen(
        &mut self,
        session: &mut Session,
        command @ Command { entry, args }: Command<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if !session.port_has(entry) {
            let text = format!("ERR unknown command '{}' on the Sentinel port", entry.full_name);
            return Some(self.reject(session, &text, out));
        }
        let restrictions = session.restrictions;
        if restrictions.has(Restrictions::SILENT) || restrictions.has(Restrictions::NO_TOUCH) {
            return Some(self.run_with_client_modes(session, command, prepared, out));
        }
        if restrictions.has(Restrictions::WAITS)
            && let Some(flow) = self.resume(session, command, out)
        {
            return Some(flow);
        }
        let is_handshake = session.login.is_follower && entry.has(Traits::FOLLOWER_HANDSHAKE);
        if self.must_log_in(session) && !entry.spec.flags.has(Flags::NO_AUTH) && !is_handshake {
            return Some(self.reject(session, NOAUTH, out));
        }
        if session.is_peer()
            && let Some(flow) = self.refuse_peer(session, out)
        {
            return Some(flow);
        }
        if let Some(flow) = self.screen_read_stream(session, entry, args, out) {
            return Some(flow);
        }
        if !is_handshake && let Some(flow) = self.authorize(session, entry, args, out) {
            return Some(flow);
        }
        if self.router().awaits_level(entry.spec.level) {
            return Some(Flow::Retry);
        }
        // The node that the command would be forwarded to may allow it.
        if self.refuses_debug(entry, session) {
            return Some(self.reject(session, super::handler::DEBUG_DISABLED, out));
        }
        if let Some(text) = self.refusal_of_once(entry, args) {
            return Some(self.refuse_or_abort(session, entry, text.into(), out));
        }
        if let Some(flow) = self.refuse_if_busy(session, entry, out) {
            return Some(flow);
        }
        if let Some(held) = self.replica.held(self.now_ms())
            && is_paused(held, entry)
        {
            self.replica.note_held(session.address.id);
            return Some(Flow::Retry);
        }
        // A subscribed RESP2 client could not tell other replies from messages.
        if restrictions.has(Restrictions::SUBSCRIBED)
            && session.protocol == Protocol::Resp2
            && !entry.has(Traits::WHILE_SUBSCRIBED)
        {
            return Some(self.reject(session, &not_for_subscribers(entry), out));
        }
        self.screen_for_data(session, command, out)
    }

    /// Like [`Worker::screen`], on a region's leader or a leaderless node on which nothing else is
    /// special, for a session that needs no screening by itself.
    #[inline(never)]
    pub(super) fn screen_for_merging(
        &mut self,
        session: &mut Session,
        command @ Command { entry, args }: Command<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        self.revalidate_clearance();
        if !prepared
            .hash
            .is_some_and(|key| self.router().try_route_plain(session, entry, args, key))
        {
            return self.screen(session, command, prepared, out);
        }
        session.recognize_celery(entry, args);
        self.await_quorum(session, entry, out)
            .or_else(|| self.prepare_on_primary(session, entry, args, out))
    }

    /// The checks of [`Worker::screen`] that depend on this node's role and on the other replicas.
    pub(super) fn screen_for_data(
        &mut self,
        session: &mut Session,
        command @ Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if let Some(flow) = self.begin_blocking(session, command, out) {
            return Some(flow);
        }
        session.recognize_celery(entry, args);
        if let Some(refusal) =
            self.refusal_after_removal(entry).or_else(|| self.refusal_in_region(entry))
        {
            let withheld = self.withhold(session, &refusal.into(), out);
            return Some(withheld.unwrap_or_else(|| self.reject(session, refusal.text(), out)));
        }
        self.revalidate_clearance();
        if let Some(flow) = self.route_command(session, entry, args, out) {
            return Some(flow);
        }
        if session.queues(entry) {
            return Some(self.queue(session, entry, args, out));
        }
        if !self.routing.merges() {
            return self.settle_doubt(session, command, out);
        }
        self.await_quorum(session, entry, out)
            .or_else(|| self.settle_doubt(session, command, out))
            .or_else(|| self.prepare_on_primary(session, entry, args, out))
    }

    /// A decommissioned node receives no more writes or messages. One that has left with its shard
    /// holds no slots, so it can still redirect or forward commands.
    fn refusal_after_removal(&self, entry: &Entry) -> Option<Refusal> {
        if !self.replica.vitals.is_decommissioned() {
            return None;
        }
        let has_no_slots = self.replica.control_plane.view().is_some_and(|view| {
            view.state.sharding.is_enabled()
                && !view.state.sharding.shards.contains_key(&view.shard)
        });
        let flags = entry.spec.flags;
        let uses_data = entry.runs_script() || flags.has_any(Flags::WRITE | Flags::READONLY);
        (flags.has(Flags::PUBSUB) || (uses_data && !has_no_slots)).then_some(Refusal::Removed)
    }

    /// Why this region or leaderless node cannot run a command. A script counts as a read, because
    /// each of its calls is checked again.
    #[inline]
    pub(super) fn refusal_in_region(&self, entry: &Entry) -> Option<Refusal> {
        if !self.replica.topology().merges() {
            return None;
        }
        let flags = if entry.runs_script() { Flags::READONLY } else { entry.spec.flags };
        self.replica.merging.refusal(&self.replica, &Spec { flags, ..entry.spec })
    }

    /// Whether the session has yet to authenticate. It no longer has to once the password is
    /// removed.
    fn must_log_in(&self, session: &mut Session) -> bool {
        if session.restrictions.has(Restrictions::UNAUTHENTICATED) && !self.node.requires_auth() {
            session.restrictions.clear(Restrictions::UNAUTHENTICATED);
            session.record.unmark(Mark::UNAUTHENTICATED);
        }
        session.restrictions.has(Restrictions::UNAUTHENTICATED)
    }

    /// Refuses an unknown command or a wrong number of arguments.
    #[cold]
    pub(super) fn reject(&mut self, session: &mut Session, text: &str, out: &mut ReplyBuf) -> Flow {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            // The error must not overtake the replies to forwarded commands.
            return Flow::Retry;
        }
        self.node.counters.on_error(text);
        session.break_transaction();
        match session.silence {
            Silence::Always => {}
            Silence::Next => {
                session.silence = Silence::None;
                session.restrictions.clear(Restrictions::SILENT);
            }
            Silence::None | Silence::This => Reply::new(out, session.protocol).error(text),
        }
        Flow::Continue
    }

    /// Runs a command under CLIENT REPLY OFF or SKIP, or CLIENT NO-TOUCH. The command may change
    /// those modes.
    fn run_with_client_modes(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Flow {
        let (start, before) = (out.position(), session.silence);
        if before == Silence::Next {
            session.silence = Silence::This;
        }
        // TOUCH updates access times even under NO-TOUCH.
        let touches = entry.has(Traits::ALWAYS_TOUCHES);
        self.executor.set_no_touch(session.restrictions.has(Restrictions::NO_TOUCH) && !touches);
        session.restrictions.clear(Restrictions::SILENT);
        session.restrictions.clear(Restrictions::NO_TOUCH);
        self.kept_pushes = Some(ReplyBuf::new());
        let flow = self.dispatch(session, args, prepared, out);
        let pushes = self.kept_pushes.take().map(ReplyBuf::into_bytes).unwrap_or_default();
        self.executor.set_no_touch(false);
        if matches!(flow, Flow::Retry | Flow::Wait) {
            session.silence = before;
        }
        if flow == Flow::Forward
            && matches!(session.silence, Silence::Always | Silence::This)
            && let Some(forwarded) =
                session.freshness.as_mut().and_then(|freshness| freshness.forwarded.as_mut())
        {
            forwarded.heard = false;
        }
        if matches!(session.silence, Silence::Always | Silence::This) {
            out.truncate_to(start);
            out.extend(&pushes);
        }
        if session.silence == Silence::This {
            session.silence = Silence::None;
        }
        if session.silence != Silence::None {
            session.restrictions.set(Restrictions::SILENT);
        }
        if session.record.is_marked(Mark::NO_TOUCH) {
            session.restrictions.set(Restrictions::NO_TOUCH);
        }
        flow
    }
}

fn not_for_subscribers(entry: &Entry) -> String {
    format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context",
        entry.full_name
    )
}

/// Whether a pause holds this command back. Under `All`, connection commands that scripts may not
/// use (CLIENT, AUTH, HELLO, RESET, QUIT) still run, so that a client can end the pause. Another
/// CLIENT PAUSE waits.
fn is_paused(held: Held, entry: &Entry) -> bool {
    let (flags, group) = (entry.spec.flags, entry.spec.group);
    match held {
        Held::Writes => flags.has_any(Flags::WRITE | Flags::MAY_REPLICATE),
        Held::All => {
            let is_about_connection = group == Group::Connection && flags.has(Flags::NOSCRIPT);
            !is_about_connection || entry.has(Traits::STARTS_PAUSE)
        }
    }
}
