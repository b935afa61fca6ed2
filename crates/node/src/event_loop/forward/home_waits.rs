//! Counts the replies from homes, and what waited for the default home.

use trefoil_replica::merging::homes::{Prefix, Waits};
use trefoil_wire::Args;

use crate::node::Node;
use crate::session::{ForwardedRequest, Session};
use crate::table::{Entry, TABLE};

/// The prefix of a write's first key, if the write goes to another region without a rule.
pub(super) fn waiting_prefix(
    session: &Session,
    args: Args<'_>,
    forwarded: &ForwardedRequest,
    node: &Node,
) -> Option<Prefix> {
    if forwarded.home.is_none() || !forwarded.writes {
        return None;
    }
    let table = node.replica.home_table()?;
    let prefix_of = |entry: &Entry, db: u8, args: Args<'_>| {
        let (entry, args) = entry.unwrapped(args);
        let key = args.get(entry.key_indexes(args).next()?);
        table.lookup(db, key).follows_default().then(|| Waits::prefix_of(db, key))
    };
    match &forwarded.queue {
        Some(queue) => queue.calls().find_map(|call| prefix_of(call.entry, call.db, call.args)),
        None => prefix_of(TABLE.by_id(session.command)?, session.db, args),
    }
}

/// Counts a reply, if it is from a home.
pub(super) fn on_reply(forwarded: &mut ForwardedRequest, latency_ms: Option<u64>, node: &Node) {
    let Some(home) = forwarded.home else { return };
    let latency_ms = if forwarded.is_timeout_exempt { None } else { latency_ms };
    node.replica.homes.forwarding.on_reply(home, latency_ms);
    if let Some(prefix) = forwarded.waiting_prefix.take() {
        node.replica.homes.waits.on_reply(home, *prefix, latency_ms.unwrap_or(0));
    }
}
