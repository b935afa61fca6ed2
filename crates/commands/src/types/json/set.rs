//! JSON.SET and JSON.MSET.

use std::collections::BTreeMap;

use trefoil_json::{Kind, Location, Packed, Path, Step, Text, Value};
use trefoil_store::Key;
use trefoil_store::txn::Txn;
use trefoil_store::types::json::{Change, JsonEdit};

use super::draft::Draft;
use super::edit::{Edit, Edits, apply, borrowed, outermost, plan};
use super::work::{Outcome, PARSED_PER_UNIT, Work, metered, refusal};
use super::{KEY, PATH, VALUE, writing};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const SET: Command<DataHandler> = Command::new(
    Spec {
        arity: -4,
        summary: "Replaces values, adds a member, or creates a document.",
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::optional(
                "condition",
                "",
                ArgKind::OneOf(&[Arg::word("nx", "NX"), Arg::word("xx", "XX")]),
            ),
        ],
        conditional: Conditional::WithOptions { first: 4, options: &["nx", "xx"] },
        ..writing("json.set")
    },
    |call| metered(call, set),
);

/// The options NX and XX.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    Absent,
    Present,
}

impl Condition {
    /// Reads the options after the value.
    pub(super) fn parse(call: &Call<'_, '_>) -> Outcome<Condition> {
        let (mut condition, mut rest) = (Condition::Always, 4..call.len());
        while let Some(at) = rest.next() {
            match condition {
                Condition::Always if call.is(at, "NX") => condition = Condition::Absent,
                Condition::Always if call.is(at, "XX") => condition = Condition::Present,
                _ if call.is(at, "FORMAT") => {
                    let at = rest.next().ok_or(CommandError::Syntax)?;
                    if !call.is(at, "JSON") && !call.is(at, "STRING") {
                        return Err(CommandError::Other(
                            "ERR wrong format; only JSON is supported",
                        ));
                    }
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(condition)
    }
}

/// The places that a write to `path` changes, with their present values. A static path without a
/// match adds a member, if its parent is an object.
pub(super) fn targets<'a, V: Value<'a>>(
    root: Option<V>,
    path: &Path<'_>,
    condition: Condition,
    work: &mut Work,
) -> Outcome<Vec<(Location, Option<V>)>> {
    let matches = root.map(|root| path.locate(root, &mut work.budget)).transpose()?;
    let matches = matches.unwrap_or_default();
    let exists = !matches.is_empty();
    if condition == Condition::Present || (condition == Condition::Always && exists) {
        return Ok(matches.into_iter().map(|(location, value)| (location, Some(value))).collect());
    }
    match (root, path.last_name()) {
        (None, _) if path.is_root() => Ok(vec![(Location::new(), None)]),
        (None, _) => Err(CommandError::Other("ERR new objects must be created at the root")),
        _ if !path.is_static() => Err(CommandError::Other("ERR wrong static path")),
        _ if exists => Ok(Vec::new()),
        (_, None) => Err(CommandError::Other("ERR array index out of range")),
        (Some(root), Some(name)) => {
            let parents = path.locate_parents(root, &mut work.budget)?.into_iter();
            let objects = parents.filter(|(_, parent)| parent.kind() == Kind::Object);
            let added = objects.map(|(mut location, _)| {
                location.push(Step::Member(name.clone().into_owned()));
                (location, None)
            });
            Ok(added.collect())
        }
    }
}

/// The edits that write `value` to `path`.
fn writes<'a, 't>(
    root: Option<impl Value<'a>>,
    (path, value): (&Path<'_>, &'t Text),
    condition: Condition,
    work: &mut Work,
) -> Outcome<Edits<'t>> {
    let mut targets = targets(root, path, condition, work)?;
    outermost(&mut targets);
    work.repeat(value.as_str().len(), targets.len())?;
    Ok(targets.into_iter().map(|(at, _)| (at, Edit::Change(Change::Set(value)))).collect())
}

fn set(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path, condition) = (call.key(1), work.path(call.arg(2))?, Condition::parse(call)?);
    if path.is_root() && condition == Condition::Always {
        return set_document(call, work);
    }
    let value = work.value(call.arg(3))?;
    let edits = writes(work.peek(call.txn, &key)?, (&path, &value), condition, work)?;
    apply(call, &edits, work)?;
    match edits[..] {
        [] => call.out.null(),
        _ => call.out.ok(),
    }
    Ok(())
}

/// The most common write. Its cost is known, and it needs no lists of matches and edits.
fn set_document(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, json) = (call.key(1), call.arg(3));
    work.admit(json)?;
    call.hold.reads((json.len() / PARSED_PER_UNIT) as u64)?;
    let value = work.parse(json)?;
    let edits = [JsonEdit { path: &[], change: Change::Set(&value) }];
    let plan = work.plan(call.txn, &key, &edits)?;
    call.hold.reads((plan.work() / PARSED_PER_UNIT) as u64)?;
    call.txn.edit_json(&key, &edits, plan);
    call.out.ok();
    Ok(())
}

pub(super) const MSET: Command<DataHandler> = Command::new(
    Spec {
        arity: -4,
        keys: &[KeySpec::to_end(1, 3, Access::ReadUpdate)],
        summary: "Sets values in several keys atomically.",
        args: &[Arg::several("triplet", ArgKind::Block(&[KEY, PATH, VALUE]))],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        ..writing("json.mset")
    },
    |call| metered(call, mset),
);

/// The paths and values for one key, in the order of the arguments.
type Triplets<'c> = Vec<(Path<'c>, Text)>;

fn mset(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    if call.len() % 3 != 1 {
        return Err(CommandError::WrongArity("json.mset"));
    }
    let (mut keys, mut places) = (Vec::<(Key<'_>, Triplets<'_>)>::new(), BTreeMap::new());
    for at in (1..call.len()).step_by(3) {
        let place = *places.entry(call.arg(at)).or_insert(keys.len());
        if place == keys.len() {
            keys.push((call.key(at), Vec::new()));
        }
        keys[place].1.push((work.path(call.arg(at + 1))?, work.value(call.arg(at + 2))?));
    }
    let edits = keys.iter().map(|(key, triplets)| writes_in_order(call.txn, key, triplets, work));
    let edits = edits.collect::<Outcome<Vec<_>>>()?;
    let mut planned = Vec::new();
    for ((key, _), edits) in keys.iter().zip(&edits).filter(|(_, edits)| !edits.is_empty()) {
        let edits = borrowed(edits);
        planned.push((key, plan(call.txn, key, &edits, work)?, edits));
    }
    call.txn.check_room(planned.iter().map(|(_, plan, _)| plan.work()))?;
    for (key, plan, edits) in planned {
        call.txn.edit_json(key, &edits, plan);
    }
    call.out.ok();
    Ok(())
}

/// Evaluates each path on the result of the triplets before it, without changing the key.
fn writes_in_order<'t>(
    txn: &mut Txn<'_>,
    key: &Key<'_>,
    triplets: &'t Triplets<'_>,
    work: &mut Work,
) -> Outcome<Edits<'t>> {
    // Redis skips a triplet without a place, and replicates the command with it.
    let may_skip = txn.replays_redis();
    let (stored, mut draft, mut all) = (work.peek(txn, key)?, Draft::default(), Edits::new());
    for (nth, (path, value)) in triplets.iter().enumerate() {
        let edits = writes(draft.over(stored), (path, value), Condition::Always, work)?;
        if edits.is_empty() && !may_skip {
            let (path, key) = (path.as_str(), String::from_utf8_lossy(key.bytes()));
            return Err(refusal(format_args!(
                "Path '{path:.128}' has no parent object in key '{key:.128}'; create it first"
            )));
        }
        if nth + 1 < triplets.len() {
            let value = Packed::of(value);
            edits.iter().for_each(|(location, _)| draft.set(location, value.clone()));
        }
        all.extend(edits);
    }
    Ok(all)
}
