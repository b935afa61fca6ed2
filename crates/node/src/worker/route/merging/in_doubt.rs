//! Keeps a write without a majority from building on a document that may yet be voided (ADR 76).
//!
//! Such a write is acknowledged without the primary, so it must stand. But an edit of a document or
//! a JSON value has no effect without the earlier ones that it refers to. It therefore waits until
//! they are confirmed or undone.

use trefoil_commands::{CommandError, Flags, Group};
use trefoil_wire::refusal::Refusal;

use crate::node::Node;
use crate::session::Session;
use crate::session::transaction::QueuedCall;
use crate::worker::Router;
use crate::worker::route::Route;

const UNCONFIRMED: &str = "a majority has yet to confirm an earlier write to this document";
const CANNOT_WAIT: CommandError = CommandError::Other(
    "ERR a majority has yet to confirm an earlier write to this document; repeat this edit, or use \
     a majority quorum",
);

#[inline]
fn edits_document(call: &QueuedCall<'_>) -> bool {
    let spec = &call.entry.spec;
    matches!(spec.group, Group::Document | Group::Json) && spec.flags.has(Flags::WRITE)
}

/// Whether an edit would outlast a write that it builds on, if that is voided.
#[inline(never)]
fn builds_on_doubt(node: &Node, session: &Session, call: &QueuedCall<'_>) -> bool {
    let keyspace = &node.replica.keyspace;
    let Some(provisional) = keyspace.provisional() else { return false };
    let partitions = provisional.unconfirmed().with(provisional.tainted());
    // A primary's own record shares the fate of the earlier ones.
    if partitions.is_empty()
        || session.term().is_some()
        || !session.lacks_majority(node, call.entry)
    {
        return false;
    }
    let table = keyspace.table_of(call.db);
    call.entry.key_indexes(call.args).any(|at| {
        let key = (table, call.args.get(at));
        provisional.read(|list| list.writes(partitions).any(|it| (it.key.0, &*it.key.1) == key))
    })
}

/// Refuses such an edit under its locks, where it cannot wait: in a script, or because the other
/// write has come after the routing.
#[inline]
pub(in crate::worker) fn check_edit(
    node: &Node,
    session: &Session,
    call: &QueuedCall<'_>,
) -> Result<(), CommandError> {
    match edits_document(call) && builds_on_doubt(node, session, call) {
        true => Err(CANNOT_WAIT),
        false => Ok(()),
    }
}

impl Router<'_> {
    /// Delays a command or transaction that has such an edit.
    #[inline]
    pub(super) fn await_confirmation(
        &mut self,
        session: &mut Session,
        call: &QueuedCall<'_>,
    ) -> Option<Route> {
        let mut has_edit = false;
        let mut must_wait = |call: &QueuedCall<'_>| {
            let (entry, args) = call.entry.unwrapped(call.args);
            let call = QueuedCall { entry, db: call.db, args };
            has_edit |= edits_document(&call);
            edits_document(&call) && builds_on_doubt(self.node, session, &call)
        };
        let waits = match session.queue().filter(|_| call.entry.is_exec()) {
            Some(queue) => queue.calls().any(|it| must_wait(&it)),
            None => must_wait(call),
        };
        if !waits {
            let freshness = session.freshness.as_mut().filter(|_| has_edit);
            freshness.into_iter().for_each(|it| it.waits_since_ms = None);
            return None;
        }
        if !self.waits_for_others(session) {
            return Some(Route::refuse(Refusal::NoQuorum.with(&[&UNCONFIRMED])));
        }
        self.retry_later();
        Some(Route::Wait)
    }
}
