//! Admission: decides whether a command may run now.
//!
//! These checks are off the fast path. They run only if the session has
//! [`crate::session::Restrictions`] or the node is in a special state.

use std::sync::Arc;

use trefoil_clock::FeatureLevel;
use trefoil_commands::{Flags, Group, Spec, Traits};
use trefoil_replica::{Held, multi_leader};
use trefoil_store::txn::Writer;
use trefoil_wire::Args;
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use super::{Prepared, Ran, Worker};
use crate::clients::Mark;
use crate::node::Node;
use crate::session::transaction::QueuedCall;
use crate::session::{Restrictions, Session, Silence};
use crate::table::Entry;
use crate::worker::Flow;

const NOAUTH: &str = "NOAUTH Authentication required.";
const REMOVED: &str = "MISCONF this node was removed from the cluster; use another node";

impl Worker {
    /// Returns the command's outcome if it was refused, queued, delayed or forwarded, or `None` if
    /// it should run normally.
    #[cold]
    pub(super) fn admit(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        prepared: &Prepared,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if !session.port_has(entry) {
            let text = format!("ERR unknown command '{}' on the Sentinel port", entry.full_name);
            return Some(self.reject(session, &text, out));
        }
        let restrictions = session.restrictions;
        if restrictions.has(Restrictions::SILENT) || restrictions.has(Restrictions::NO_TOUCH) {
            return Some(self.run_with_client_modes(session, entry, prepared, args, out));
        }
        if restrictions.has(Restrictions::WAITS)
            && let Some(ran) = self.resume(session, (entry, args), out)
        {
            return Some(ran);
        }
        if self.must_log_in(session) && !entry.spec.flags.has(Flags::NO_AUTH) {
            return Some(self.reject(session, NOAUTH, out));
        }
        if session.is_peer()
            && let Some(ran) = self.refuse_peer(session, out)
        {
            return Some(ran);
        }
        if let Some(ran) = self.admit_read_stream(session, (entry, args), out) {
            return Some(ran);
        }
        if let Some(ran) = self.authorize(session, entry, args, out) {
            return Some(ran);
        }
        if self.awaits_level(entry, args) {
            return Some(Ran::independent(Flow::Retry));
        }
        if let Some(text) = self.refusal_of_once(entry, args) {
            return Some(self.refuse_or_abort(session, entry, &text, out));
        }
        if let Some(ran) = self.refuse_if_busy(session, entry, out) {
            return Some(ran);
        }
        if let Some(held) = self.node.held(self.writer.now_ms)
            && is_paused(held, entry)
        {
            self.node.note_held(session.address.id);
            return Some(Ran::independent(Flow::Retry));
        }
        if restrictions.has(Restrictions::SUBSCRIBED)
            && session.protocol == Protocol::Resp2
            && !is_for_subscribers(entry)
        {
            return Some(self.reject(session, &not_for_subscribers(entry), out));
        }
        self.admit_to_data(session, entry, args, out)
    }

    /// The checks of [`Worker::admit`] that depend on this node's role and on the other replicas.
    pub(super) fn admit_to_data(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if let Some(text) =
            self.refusal_after_removal(entry).or_else(|| self.refusal_in_region(entry))
        {
            return Some(self.reject(session, text, out));
        }
        if let Some(ran) = self.admit_by_redis_source(session, entry, out) {
            return Some(ran);
        }
        let refused = self.admit_by_history(session, entry, out);
        if let Some(ran) = refused.or_else(|| self.admit_by_route(session, entry, args, out)) {
            return Some(ran);
        }
        if session.queues(entry) {
            return Some(self.queue(session, entry, args, out));
        }
        self.admit_by_quorum(session, entry, out)
            .or_else(|| self.admit_on_primary(session, entry, args, out))
    }

    /// Gives the writes of a conditional command their term, and reserves its ONCE ids.
    fn admit_on_primary(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let regions = self.node.regions.as_ref().filter(|_| !self.is_in_exec())?;
        let term = session.term().filter(|_| self.node.feature_level.allows(FeatureLevel::V0_4));
        self.writer.terms = term.map(|_| regions.quorum_core().primaries.won());
        match self.reserve_ids(session, term?, QueuedCall { entry, db: session.db, args }) {
            Ok(true) => None,
            Ok(false) => Some(Ran::independent(Flow::Retry)),
            Err(error) => Some(self.refuse_or_abort(session, entry, &error.text(), out)),
        }
    }

    /// A decommissioned node receives no more writes or messages. One that has left with its shard
    /// holds no slots, so it can still redirect or forward commands.
    fn refusal_after_removal(&self, entry: &Entry) -> Option<&'static str> {
        if !self.node.vitals.is_decommissioned() {
            return None;
        }
        let has_no_slots = self.node.control_plane.view().is_some_and(|view| {
            view.state.sharding.is_enabled()
                && !view.state.sharding.shards.contains_key(&view.shard)
        });
        let flags = entry.spec.flags;
        let uses_data = entry.runs_script() || flags.has_any(Flags::WRITE | Flags::READONLY);
        (flags.has(Flags::PUBSUB) || (uses_data && !has_no_slots)).then_some(REMOVED)
    }

    /// Why this region or leaderless node cannot run a command. A script counts as a read, because
    /// each of its calls is checked again.
    pub(super) fn refusal_in_region(&self, entry: &Entry) -> Option<&'static str> {
        let regions = self.node.regions.as_ref()?;
        let flags = if entry.runs_script() { Flags::READONLY } else { entry.spec.flags };
        multi_leader::refusal(&self.node, regions, &Spec { flags, ..entry.spec })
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

    /// Starts a pause. Returns false if an earlier command may still be running on another worker;
    /// retry when woken.
    pub fn pause(&mut self, held: Held, until_ms: u64) -> bool {
        // EXEC already holds the exclusive gate.
        let is_in_exec = self.is_in_exec();
        if !is_in_exec && !self.try_exclusive() {
            return false;
        }
        self.node.pause(held, until_ms);
        self.writer.hides_expired = true;
        if !is_in_exec {
            self.leave_exclusive();
        }
        true
    }

    /// Runs a write under the exclusive gate. Returns `None` if the gate is not available yet;
    /// retry when woken.
    pub fn run_alone<T>(&mut self, run: impl FnOnce(&Node, &mut Writer) -> T) -> Option<T> {
        if !self.try_exclusive() {
            return None;
        }
        self.notice_role();
        let node = Arc::clone(&self.node);
        let may_write = self.writer.following_ms.is_none();
        let done = may_write.then(|| run(&node, &mut self.writer));
        self.leave_exclusive();
        done
    }

    /// Refuses an unknown command or a wrong number of arguments.
    #[cold]
    pub(super) fn reject(&mut self, session: &mut Session, text: &str, out: &mut ReplyBuf) -> Ran {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            // The error must not overtake the replies to forwarded commands.
            return Ran::independent(Flow::Retry);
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
        Ran::independent(Flow::Continue)
    }

    /// Runs a command under CLIENT REPLY OFF or SKIP, or CLIENT NO-TOUCH. The command may change
    /// those modes.
    fn run_with_client_modes(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        prepared: &Prepared,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Ran {
        let (start, before) = (out.position(), session.silence);
        if before == Silence::Next {
            session.silence = Silence::This;
        }
        // TOUCH updates access times even under NO-TOUCH.
        let touches = entry.has(Traits::ALWAYS_TOUCHES);
        self.writer.no_touch = session.restrictions.has(Restrictions::NO_TOUCH) && !touches;
        session.restrictions.clear(Restrictions::SILENT);
        session.restrictions.clear(Restrictions::NO_TOUCH);
        self.kept_pushes = Some(ReplyBuf::new());
        let ran = self.run(session, args, prepared, out);
        let pushes = self.kept_pushes.take().map(ReplyBuf::into_bytes).unwrap_or_default();
        self.writer.no_touch = false;
        if matches!(ran.flow, Flow::Retry | Flow::Wait) {
            session.silence = before;
        }
        if ran.flow == Flow::Forward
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
        ran
    }
}

/// Whether a subscribed RESP2 session may run the command. It could not tell other replies from
/// messages.
fn is_for_subscribers(entry: &Entry) -> bool {
    entry.has(Traits::WHILE_SUBSCRIBED)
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
pub(super) fn is_paused(held: Held, entry: &Entry) -> bool {
    let (flags, group) = (entry.spec.flags, entry.spec.group);
    match held {
        Held::Writes => flags.has_any(Flags::WRITE | Flags::MAY_REPLICATE),
        Held::All => {
            let is_about_connection = group == Group::Connection && flags.has(Flags::NOSCRIPT);
            !is_about_connection || entry.has(Traits::STARTS_PAUSE)
        }
    }
}
