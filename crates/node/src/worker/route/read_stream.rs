//! A follower's side of a proxy's read stream.
//!
//! The follower serves a read once it has the session's position. In every other case it answers
//! NOTDONE, and the proxy asks the leader. So the stream never forwards or fails a client's
//! command. The web console uses the same kind of stream to ask any node about itself, and a
//! leader to read changes that its own log lacks.
//!
//! Besides reads, a proxy sends HELLO, SELECT, `SESSION TOKEN`, `SESSION RESUME` with the position
//! that later reads must reflect, and `CONSISTENCY SESSION`, after which the follower probes the
//! leader before the next read.
//!
//! The follower answers NOTDONE and closes the stream if it does not reach the position within
//! `session-wait`, has lost its leader or changed its role, or gets any other command. The
//! console's commands have [`Traits::DESCRIBES_NODE`], and run in any role.

use trefoil_commands::Traits;
use trefoil_replication::single_leader::Token;
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::{Kind, NOT_DONE};
use crate::session::Session;
use crate::table::{Entry, TABLE};
use crate::worker::ReadRoute;
use crate::worker::{Flow, Worker};

impl Worker {
    /// Returns `None` if the session is not a read stream, or the command can run now.
    pub(in crate::worker) fn screen_read_stream(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let generation = session.read_stream_generation()?;
        if entry.has(Traits::DESCRIBES_NODE) {
            // The console's user cannot supply a command's secret name.
            let refusal = || format!("NOPERM the '{}' command is disabled", entry.full_name);
            return TABLE
                .is_hidden(&entry.full_name)
                .then(|| self.refuse(session, &refusal(), out));
        }
        if !self.executor.may_touch_data() {
            return Some(Flow::Retry);
        }
        let replication = &self.replica.replication;
        let cluster = replication.cluster();
        let is_for_leader = entry.full_name == "changes|read" && args.get(2) == b"PART";
        if replication.role_generation() != generation
            || if is_for_leader {
                replication.is_leading()
            } else {
                !self.node.serves_proxy_reads() || self.replica.is_fenced()
            }
        {
            return Some(dismiss(session, out));
        }
        self.router().refresh_follower();
        let view = self.follower();
        match entry.full_name.as_str() {
            "hello" | "select" => return None,
            // The proxy has told a client of a write, whose position it does not know.
            "consistency" => {
                session.probe_again();
                return None;
            }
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
                return match self.router().route_read(session) {
                    ReadRoute::Serve => None,
                    ReadRoute::Wait => {
                        self.router().retry_later();
                        Some(Flow::Retry)
                    }
                    ReadRoute::Forward | ReadRoute::Lost => Some(dismiss(session, out)),
                };
            }
        }
        Some(Flow::Continue)
    }
}

fn dismiss(session: &Session, out: &mut ReplyBuf) -> Flow {
    Reply::new(out, session.protocol).error(&format!("{NOT_DONE} this node cannot serve the read"));
    Flow::Close
}
