//! ACL LOG.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_i64};
use trefoil_node::acl::log::LogEntry;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_wire::resp::Reply;

use super::{ADMIN, optional_argument};

pub(super) const LOG: Command<NodeHandler> = Command::new(
    Spec {
        name: "log",
        arity: -2,
        summary: "Returns or clears this node's recent denials and failed logins.",
        complexity: "O(N) where N is the number of entries returned",
        args: &[Arg::optional(
            "operation",
            "",
            ArgKind::OneOf(&[
                Arg::required("count", ArgKind::Integer),
                Arg::word("reset", "RESET"),
            ]),
        )],
        ..ADMIN
    },
    log,
);

fn log(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let argument = optional_argument(call)?;
    let mut entries = call.worker.node.acl.log.entries();
    let mut reply = Reply::new(call.out, call.session.protocol);
    if argument.is_some_and(|word| word.eq_ignore_ascii_case(b"RESET")) {
        entries.clear();
        reply.ok();
        return Ok(Flow::Continue);
    }
    let count = argument.map_or(Some(10), parse_i64).ok_or(CommandError::NotInteger)?;
    let shown = entries.iter().take(usize::try_from(count).unwrap_or(0));
    reply.array(shown.len());
    shown.for_each(|entry| reply_entry(&mut reply, entry, call.worker.now_ms()));
    Ok(Flow::Continue)
}

fn reply_entry(reply: &mut Reply<'_>, entry: &LogEntry, now_ms: u64) {
    reply.map(10);
    reply.bulk(b"count");
    reply.integer(entry.count as i64);
    reply.bulk(b"reason");
    reply.bulk(entry.event.cause.name().as_bytes());
    reply.bulk(b"context");
    reply.bulk(entry.event.context.as_bytes());
    reply.bulk(b"object");
    reply.bulk(&entry.event.object);
    reply.bulk(b"username");
    reply.bulk(&entry.event.username);
    reply.bulk(b"age-seconds");
    reply.double(now_ms.saturating_sub(entry.updated_ms) as f64 / 1_000.0);
    reply.bulk(b"client-info");
    reply.bulk(&entry.client_info);
    reply.bulk(b"entry-id");
    reply.integer(entry.id as i64);
    reply.bulk(b"timestamp-created");
    reply.integer(entry.created_ms as i64);
    reply.bulk(b"timestamp-last-updated");
    reply.integer(entry.updated_ms as i64);
}
