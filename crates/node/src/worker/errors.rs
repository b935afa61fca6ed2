//! Error replies for rejected and failed commands, and the counters that track them.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::CommandError;
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::{Ran, Worker};
use crate::session::Session;
use crate::table::{Entry, Names, TABLE};
use crate::worker::Flow;

pub(super) const MISCONF: &str = "MISCONF Errors writing to the log: the disk is full or failing. Writes are refused until \
     it recovers; reads still work";

pub(super) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

const HTTP_WARNING_INTERVAL_MS: u64 = 60_000;

/// Whether an unknown command is a line of an HTTP request. A web page can make a browser send one
/// here, and its body would run as commands. One of these lines always comes before the body.
pub(super) fn is_http(args: Args<'_>) -> bool {
    ["post", "host:"].iter().any(|word| args.name().eq_ignore_ascii_case(word.as_bytes()))
}

impl Worker {
    pub(super) fn warn_of_http(&self, session: &Session) {
        let interval = self.writer.now_ms / HTTP_WARNING_INTERVAL_MS;
        if self.node.clients.http_warned_in.swap(interval, Relaxed) != interval {
            tracing::warn!(
                "closed the connection of {}, which sent HTTP to the Redis port: a web page may be \
                 attacking this node, or a client should use the `http` port",
                session.record.peer
            );
        }
    }

    pub(super) fn refuse(&mut self, session: &Session, text: &str, out: &mut ReplyBuf) -> Ran {
        self.node.counters.on_error(text);
        Reply::new(out, session.protocol).error(text);
        Ran::independent(Flow::Continue)
    }

    /// Refuses a command without running it.
    #[cold]
    pub(super) fn deny(
        &mut self,
        entry: &Entry,
        session: &Session,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Ran {
        self.calls[usize::from(entry.id)].rejected.add(1);
        self.refuse(session, text, out)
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
        self.calls[usize::from(entry.id)].failed.add(1);
        out.truncate_to(start);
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
