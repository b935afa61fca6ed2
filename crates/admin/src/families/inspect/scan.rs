//! INSPECT SCAN: one bounded step through this node's keys.

use std::sync::Arc;

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_u64};
use trefoil_node::auth::require_call;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::walk::VisitedKey;

use super::preview::cut;
use super::{DB, PREFIX, SUBCOMMAND, database};
use crate::families::fields::Fields;

/// A call ends once it has found this many keys, or has taken this many steps.
const FOUND_MIN: usize = 50;
const STEPS_MAX: usize = 100;
/// The keys that one step examines, as in the COUNT of SCAN.
const STEP_KEYS: usize = 25;

pub(super) const SCAN: Command<NodeHandler> = Command::new(
    Spec {
        name: "scan",
        arity: 5,
        summary: "Returns some of this node's keys that have a prefix, for the web console.",
        args: &[DB, Arg::required("cursor", ArgKind::Integer), PREFIX],
        ..SUBCOMMAND
    },
    scan,
);

fn scan(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    require_call(call, &[b"scan", b"0"])?;
    let (node, db, prefix) = (Arc::clone(&call.worker.node), database(call)?, call.args.get(4));
    let mut cursor =
        parse_u64(call.args.get(3)).ok_or(CommandError::Other("ERR invalid cursor"))?;
    // Unlike SCAN, this leaves out the keys that the user may not read.
    let caller = call.session.restricted_caller();
    let mut keys = Vec::new();
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let mut examined = 0;
    for _ in 0..STEPS_MAX {
        let mut txn = reader.unlocked(db);
        let next = txn.scan(cursor, STEP_KEYS, |VisitedKey { key, kind, .. }| {
            examined += 1;
            if key.starts_with(prefix) && caller.as_ref().is_none_or(|it| it.may_read(key)) {
                let mut fields = Fields::default();
                fields.map("name", Some(cut(key)));
                fields.text("type", kind.name());
                keys.push(fields);
            }
        });
        txn.commit();
        // The cursor stays where it is in a partition that this node does not store.
        let has_ended = next == 0 || (next == cursor && node.topology().has_partitions());
        cursor = next;
        if has_ended || keys.len() >= FOUND_MIN || examined >= STEPS_MAX * STEP_KEYS {
            break;
        }
    }
    let mut fields = Fields::default();
    fields.number("cursor", cursor);
    fields.maps("keys", keys);
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}
