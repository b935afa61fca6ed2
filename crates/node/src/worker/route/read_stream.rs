//! A follower's side of a proxy's read stream.
//!
//! The follower serves a read once it has the session's position. In every other case it answers
//! NOTDONE, and the proxy asks the leader. So the stream never forwards or fails a client's
//! command.

use trefoil_replication::single_leader::Token;
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::{Kind, NOT_DONE};
use crate::session::Session;
use crate::table::Entry;
use crate::worker::follower_read::ReadRoute;
use crate::worker::{Flow, Ran, Worker};

impl Worker {
    /// Returns `None` if the session is not a read stream, or the command can run now.
    pub(in crate::worker) fn admit_read_stream(
        &mut self,
        session: &mut Session,
        (entry, args): (&Entry, Args<'_>),
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let generation = session.read_stream_generation()?;
        if !self.may_touch_data() {
            return Some(Ran::independent(Flow::Retry));
        }
        let replication = &self.node.replication;
        let cluster = replication.cluster();
        if replication.role_generation() != generation || !self.node.serves_proxy_reads() {
            return Some(dismiss(session, out));
        }
        self.follower.refresh(&self.node);
        let view = &self.follower;
        match entry.full_name.as_str() {
            "hello" | "select" => return None,
            "session|token" => {
                let token = Token::new(cluster, view.epochs.position(view.applied));
                Reply::new(out, session.protocol).bulk(token.encode().as_bytes());
            }
            "session|resume" => match Token::decode(args.get(2)) {
                Ok(token) if token.cluster == cluster => {
                    session.resume(&self.node, view, token.position);
                    Reply::new(out, session.protocol).ok();
                }
                _ => return Some(dismiss(session, out)),
            },
            _ if Kind::of(entry) != Kind::Read => return Some(dismiss(session, out)),
            _ => {
                return match self.route_read(session) {
                    ReadRoute::Serve => None,
                    ReadRoute::Wait => {
                        self.retry_later();
                        Some(Ran::independent(Flow::Retry))
                    }
                    ReadRoute::Forward | ReadRoute::Lost => Some(dismiss(session, out)),
                };
            }
        }
        Some(Ran::independent(Flow::Continue))
    }
}

fn dismiss(session: &Session, out: &mut ReplyBuf) -> Ran {
    Reply::new(out, session.protocol).error(&format!("{NOT_DONE} this node cannot serve the read"));
    Ran::independent(Flow::Close)
}
