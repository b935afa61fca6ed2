//! Runs the commands of a connection that has CLIENT TRACKING on.

use trefoil_commands::{Flags, Traits};
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::{Prepared, Ran, Worker};
use crate::session::{Restrictions, Session};
use crate::table::Entry;
use crate::worker::Flow;

impl Worker {
    /// Like [`Worker::run`], and tracks the keys that the command reads.
    #[inline(never)]
    pub fn run_tracked(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Ran {
        let entry = prepared.entry.filter(|entry| entry.spec.takes(args.len()));
        let was_waiting = session.restrictions.has(Restrictions::WAITS);
        session.login.refresh(&self.node);
        let denied = entry.filter(|entry| !session.login.allows(entry, args));
        if let (Some(entry), None) = (entry, denied) {
            self.before_tracked(session, entry, args);
        }
        let ran = self.run(session, args, prepared, out);
        if denied.is_some_and(|entry| session.login.allows(entry, args)) {
            // The permission was granted in between, so the command ran untracked.
            session.on_untracked_read(None);
        }
        let is_waiting = session.restrictions.has(Restrictions::WAITS);
        if was_waiting && !is_waiting {
            session.on_outstanding_answered();
        }
        let Some(tracking) = &mut session.tracking else { return ran };
        match entry {
            Some(entry) if ran.flow == Flow::Forward => {
                let forwarded = session.freshness.as_ref().and_then(|it| it.forwarded.as_ref());
                let calls = match forwarded.and_then(|forwarded| forwarded.queue.as_ref()) {
                    Some(queue) => {
                        queue.calls().map(|call| call.entry.unwrapped(call.args)).collect()
                    }
                    None => vec![entry.unwrapped(args)],
                };
                tracking.declared_reads = tracking.on_forwarded(&self.node, &calls);
            }
            Some(entry) if is_waiting && !was_waiting => tracking.on_waiting(entry, args),
            _ => {}
        }
        let keeps_caching = matches!(ran.flow, Flow::Retry | Flow::Wait)
            || session.restrictions.has(Restrictions::IN_MULTI)
            || prepared.entry.is_some_and(|entry| entry.has(Traits::KEEPS_CACHING));
        if !keeps_caching {
            tracking.end_command();
        }
        ran
    }

    fn before_tracked(&self, session: &mut Session, entry: &'static Entry, args: Args<'_>) {
        if !entry.spec.flags.has(Flags::READONLY) {
            return;
        }
        session.before_tracked_read(&self.node);
        if !session.restrictions.has(Restrictions::IN_MULTI)
            && let Some(reads) = session.read_tracker()
        {
            reads.on_command(&self.node, entry, args);
        }
    }
}
