//! Error replies for rejected and failed commands, and the counters that track them.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::CommandError;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::Worker;
use super::executor::{Denial, Obstacle};
use crate::session::Session;
use crate::table::{Entry, Names, TABLE};
use crate::worker::Flow;

/// A larger buffer is freed at once if its reply was discarded for lack of memory.
const DISCARDED_BYTES_KEPT: usize = 1 << 20;

const HTTP_WARNING_INTERVAL_MS: u64 = 60_000;

/// Whether an unknown command is a line of an HTTP request. A web page can make a browser send one
/// here, and its body would run as commands. One of these lines always comes before the body.
pub(super) fn is_http(args: Args<'_>) -> bool {
    ["post", "host:"].iter().any(|word| args.name().eq_ignore_ascii_case(word.as_bytes()))
}

impl Worker {
    pub(super) fn warn_of_http(&self, session: &Session) {
        let interval = self.now_ms() / HTTP_WARNING_INTERVAL_MS;
        if self.node.clients.http_warned_in.swap(interval, Relaxed) != interval {
            tracing::warn!(
                "closed the connection of {}, which sent HTTP to the Redis port: a web page may be \
                 attacking this node, or a client should use the `http` port",
                session.record.peer
            );
        }
    }

    pub(super) fn refuse(&mut self, session: &Session, text: &str, out: &mut ReplyBuf) -> Flow {
        self.node.counters.on_error(text);
        Reply::new(out, session.protocol).error(text);
        Flow::Continue
    }

    /// Delays or refuses a command that was not admitted.
    #[cold]
    pub(super) fn deny(
        &mut self,
        entry: &Entry,
        session: &mut Session,
        denial: Denial,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Denial::Refused(refusal) = denial else { return Flow::Retry };
        if refusal == Obstacle::LogStalled
            && let Some(flow) = self.withhold(session, &Refusal::LogStalled.into(), out)
        {
            return flow;
        }
        self.stats.on_rejected(entry);
        self.refuse(session, &self.executor.error(refusal).text(), out)
    }

    /// Replies with the error of a command that ran, and returns what the connection does next.
    #[cold]
    pub(super) fn fail(
        &mut self,
        entry: &Entry,
        session: &Session,
        error: &CommandError,
        start: u64,
        out: &mut ReplyBuf,
    ) -> Flow {
        self.stats.on_failed(entry);
        out.truncate_to(start);
        if out.memory() > DISCARDED_BYTES_KEPT.max(2 * out.len()) && error.is_out_of_memory() {
            out.shrink();
        }
        self.refuse(session, &error.text(), out);
        self.flow_after(session, error)
    }
}

#[cold]
pub(super) fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

/// Redis's error text, with at most 128 bytes each of name and arguments.
#[cold]
pub(super) fn unknown_command(names: Names, args: Args<'_>) -> String {
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).into_owned();
    if TABLE.find_for(names, args).is_some() && args.len() > 1 {
        let (container, name) = (shown(args.name()).to_ascii_uppercase(), shown(args.get(1)));
        return format!("ERR unknown subcommand '{name}'. Try {container} HELP.");
    }
    let mut text =
        format!("ERR unknown command '{}', with args beginning with: ", shown(args.name()));
    let names = text.len();
    for arg in args.skip(1).iter() {
        if text.len() - names >= 128 {
            break;
        }
        let left = 128 - (text.len() - names);
        text.push_str(&format!("'{}' ", String::from_utf8_lossy(&arg[..arg.len().min(left)])));
    }
    text
}
