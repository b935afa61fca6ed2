//! Runs the commands that were put back after a change of leader, and keeps their errors honest.

use trefoil_wire::Args;
use trefoil_wire::refusal::ErrorReply;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::{Flow, Prepared, Worker};
use crate::session::{Restrictions, Session, unknown_instead_of};

impl Worker {
    /// Runs a command under [`Restrictions::REPEATS`].
    #[cold]
    pub(super) fn repeat(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Flow {
        let start = out.position();
        // The commands inside a transaction are dispatched too, and have no flags of their own.
        session.restrictions.clear(Restrictions::REPEATS);
        let flow = self.dispatch(session, args, prepared, out);
        session.restrictions.set(Restrictions::REPEATS);
        if matches!(flow, Flow::Retry | Flow::Wait) || !session.take_repeat() {
            return flow;
        }
        if let Some(forwarded) = session.freshness.as_mut().and_then(|it| it.forwarded.as_mut()) {
            forwarded.may_have_run = true;
        }
        let mut reply = Vec::new();
        out.copy_from(start, &mut reply);
        let Some(end) = reply.iter().position(|it| *it == b'\r').filter(|_| reply[0] == b'-')
        else {
            return flow;
        };
        let error = unknown_instead_of(ErrorReply::parse(&reply[1..end]), &self.node);
        out.truncate_to(start);
        if session.closes_on(&self.node, &error) {
            return self.close_instead(session, &error);
        }
        Reply::new(out, session.protocol).error(error.text());
        out.extend(&reply[end + "\r\n".len()..]);
        flow
    }
}
