//! INSPECT SCAN, one bounded step through this node's keys, and INSPECT NAME for the names it cuts.

use std::sync::Arc;

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_u64};
use trefoil_node::auth::require_call;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::key::KeyRef;
use trefoil_store::walk::VisitedKey;

use super::preview::{TEXT_BYTES_MAX, cut};
use super::{DB, INVALID_CURSOR, PREFIX, SUBCOMMAND, database};
use crate::families::fields::Fields;
use crate::families::merging::conflict::key_ref;

/// A call ends once it has found this many keys, or has taken this many steps.
const FOUND_MIN: usize = 50;
const STEPS_MAX: usize = 100;
/// The keys that one step examines, as in the COUNT of SCAN.
const STEP_KEYS: usize = 25;
/// A key is sought for this many steps from where it was listed, as others may have come between.
const SEARCH_STEPS: usize = 8;
/// The last bytes of a cut name, which often tell it apart.
const END_BYTES: usize = 40;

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
    let mut cursor = parse_u64(call.args.get(3)).ok_or(INVALID_CURSOR)?;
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
                let mut fields = describe_name(key, cursor);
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

/// `cursor` is that of the step which has found the key.
fn describe_name(key: &[u8], cursor: u64) -> Fields {
    let mut fields = Fields::default();
    fields.map("name", Some(cut(key)));
    if key.len() > TEXT_BYTES_MAX {
        fields.number("length", key.len() as u64);
        fields.text("end", &key[key.len() - END_BYTES..]);
        fields.text("ref", KeyRef::new(key, cursor).map(|it| it.to_string()).unwrap_or_default());
    }
    fields
}

pub(super) const NAME: Command<NodeHandler> = Command::new(
    Spec {
        name: "name",
        arity: 4,
        summary: "Returns the whole name of a key that a list has cut, for the web console.",
        complexity: "O(N) where N is the number of entries in the conflict log",
        args: &[DB, Arg::required("ref", ArgKind::String)],
        ..SUBCOMMAND
    },
    name,
);

/// It needs no permission to list keys: only a list or the name itself gives a valid reference.
fn name(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (node, db) = (Arc::clone(&call.worker.node), database(call)?);
    let wanted = str::from_utf8(call.args.get(3)).ok().and_then(KeyRef::parse);
    let wanted = wanted.ok_or(CommandError::Other("ERR invalid reference"))?;
    let mut found = node.replica.keyspace.conflicts().and_then(|log| {
        Some(log.newest().find(|it| key_ref(&it.key) == Some(wanted))?.key.to_vec())
    });
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let (mut txn, mut cursor) = (reader.unlocked(db), wanted.cursor);
    for _ in 0..SEARCH_STEPS {
        cursor = txn.scan(cursor, STEP_KEYS, |VisitedKey { key, .. }| {
            if key.len() > TEXT_BYTES_MAX && KeyRef::new(key, wanted.cursor) == Some(wanted) {
                found = Some(key.to_vec());
            }
        });
        if cursor == 0 || found.is_some() {
            break;
        }
    }
    txn.commit();
    match found.filter(|key| call.session.login.reader().sees_key(db, key)) {
        Some(key) => call.reply().bulk(&key),
        None => call.reply().null(),
    }
    Ok(Flow::Continue)
}
