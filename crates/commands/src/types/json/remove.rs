//! JSON.DEL, JSON.FORGET and JSON.CLEAR.

use trefoil_json::{Number, Value};
use trefoil_store::types::json::Change;

use super::edit::{Edit, Edits, apply, outermost};
use super::work::{NO_KEY, Outcome, Work, metered};
use super::writing;
use crate::call::{Call, DataHandler};
use crate::flag_sets::WRITES;
use crate::spec::{Access, Command, KeySpec, Spec};

const REMOVING: Spec =
    Spec { flags: WRITES, keys: &[KeySpec::one(1, Access::ReadDelete)], ..writing("json.del") };

pub(super) const DEL: Command<DataHandler> = Command::new(
    Spec { summary: "Deletes values, and returns their number.", ..REMOVING },
    |call| metered(call, delete),
);

pub(super) const FORGET: Command<DataHandler> = Command::new(
    Spec { name: "json.forget", summary: "The same as JSON.DEL.", ..REMOVING },
    DEL.run,
);

fn delete(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(1), work.last_path(call, 2)?);
    // Redis 8 deletes the key with the last child of the root. In the merging modes that would
    // discard the children that other replicas add concurrently, so the empty root stays.
    let deletes_emptied = !call.txn.keyspace().is_merged() || call.txn.replays_redis();
    let Some(root) = work.peek(call.txn, &key)? else {
        call.out.integer(0);
        return Ok(());
    };
    let mut targets = path.locate(root, &mut work.budget)?;
    outermost(&mut targets);
    let count = targets.len();
    let has_root = targets.iter().any(|(location, _)| location.is_empty());
    let children = targets.iter().filter(|(location, _)| location.len() == 1).count();
    if has_root || (children > 0 && deletes_emptied && !root.has_more_children(children)) {
        call.txn.delete(&key);
    } else {
        let edits = targets.into_iter().map(|(at, _)| (at, Edit::Change(Change::Delete)));
        let edits = edits.collect();
        apply(call, &edits, work)?;
    }
    call.out.integer(count as i64);
    Ok(())
}

pub(super) const CLEAR: Command<DataHandler> = Command::new(
    Spec {
        name: "json.clear",
        event: "json.clear",
        summary: "Empties containers and sets numbers to 0, and returns how many changed.",
        ..REMOVING
    },
    |call| metered(call, clear),
);

fn clear(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(1), work.last_path(call, 2)?);
    let root = work.peek(call.txn, &key)?.ok_or(NO_KEY)?;
    let mut edits = Edits::new();
    for (location, value) in path.locate(root, &mut work.budget)? {
        work.budget.look_into(value)?;
        if value.has_more_children(0) {
            edits.push((location, Edit::Change(Change::Clear)));
        } else if value.number().is_some_and(|number| number.to_float() != 0.0) {
            edits.push((location, Edit::Set(Number::Integer(0).into())));
        }
    }
    outermost(&mut edits);
    apply(call, &edits, work)?;
    call.out.integer(edits.len() as i64);
    Ok(())
}
