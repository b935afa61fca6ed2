//! Keeps a write without a majority from building on a document that may yet be voided (ADR 76).
//!
//! Such a write is acknowledged without the primary, so it must stand. But an edit of a document or
//! a JSON value has no effect without the earlier ones that it refers to. It therefore waits until
//! they are confirmed or undone. It is checked again under its locks, where it can only fail.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{CommandError, Flags, Group};
use trefoil_wire::refusal::{ErrorReply, Refusal};

use crate::node::Node;
use crate::session::Session;
use crate::session::transaction::QueuedCall;
use crate::worker::Router;
use crate::worker::route::Route;

/// A command that waits is retried far more often. After this long, the wait is a new command's.
const RETRY_GAP_MS_MAX: u64 = 2_000;

/// The script may have written already, so this does not say that nothing was done.
const IN_SCRIPT: CommandError = CommandError::Other(
    "ERR a majority has yet to confirm an earlier write to this document; run the script with a \
     majority quorum",
);

fn refusal() -> ErrorReply {
    Refusal::NoQuorum.with(&[&"a majority has yet to confirm an earlier write to this document"])
}

/// Whether a call is an edit that would outlast a write that it builds on, if that is voided.
#[inline]
fn builds_on_doubt(node: &Node, session: &Session, call: &QueuedCall<'_>) -> bool {
    let (entry, args) = call.entry.unwrapped(call.args);
    let is_in_doubt = |at| node.replica.keyspace.has_provisional_write(call.db, args.get(at));
    matches!(entry.spec.group, Group::Document | Group::Json)
        && entry.spec.flags.has(Flags::WRITE)
        && entry.key_indexes(args).any(is_in_doubt)
        // A primary's own record shares the fate of the earlier ones.
        && session.term().is_none()
        && session.lacks_majority(node, entry)
}

/// Refuses such an edit under its locks: in a script, or because the other write has come after
/// the routing.
#[inline]
pub(in crate::worker) fn check_edit(
    node: &Node,
    session: &Session,
    call: &QueuedCall<'_>,
    is_in_script: bool,
) -> Result<(), CommandError> {
    match builds_on_doubt(node, session, call) {
        false => Ok(()),
        true if is_in_script => Err(IN_SCRIPT),
        true => Err(refusal().into()),
    }
}

impl Router<'_> {
    /// Delays a command or transaction that has such an edit, for up to `ack-timeout`.
    #[inline]
    pub(super) fn await_confirmation(
        &mut self,
        session: &mut Session,
        call: &QueuedCall<'_>,
    ) -> Option<Route> {
        let waits = match session.queue().filter(|_| call.entry.is_exec()) {
            Some(queue) => queue.calls().any(|it| builds_on_doubt(self.node, session, &it)),
            None => builds_on_doubt(self.node, session, call),
        };
        // The quorums' timer would not do, because each answered read barrier resets it.
        let last = session.freshness.as_mut().and_then(|it| it.doubt_wait_ms.take());
        if !waits {
            return None;
        }
        let now_ms = self.executor.now_ms();
        let last = last.filter(|(_, tried_ms)| now_ms.abs_diff(*tried_ms) < RETRY_GAP_MS_MAX);
        let since_ms = last.map_or(now_ms, |(since_ms, _)| since_ms);
        let timeout_ms = self.replica.settings.freshness.ack_timeout_ms.load(Relaxed);
        if timeout_ms != 0 && now_ms.abs_diff(since_ms) >= timeout_ms {
            return Some(Route::refuse(refusal()));
        }
        session.freshness.get_or_insert_default().doubt_wait_ms = Some((since_ms, now_ms));
        self.retry_later();
        Some(Route::Wait)
    }
}
