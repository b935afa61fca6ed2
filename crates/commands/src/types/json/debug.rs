//! JSON.DEBUG. The subcommands FIELDS and DEPTH are those of valkey-json.

use trefoil_json::{Budget, Value};
use trefoil_store::types::Elements;
use trefoil_store::types::json::{Json, Node};

use super::inspect::{Missing, describe};
use super::reply::{self, no_path};
use super::work::{Outcome, Work, metered};
use super::{KEY, READING};
use crate::call::{Call, DataHandler};
use crate::help::{reply_help, unknown_subcommand};
use crate::spec::{Access, Command, Flags, KeySpec, Spec};

const OF_KEY: Spec = Spec { arity: -3, keys: &[KeySpec::one(2, Access::Read)], ..READING };
const KEYLESS: Spec = Spec { flags: Flags::NONE, keys: &[], args: &[], ..READING };

pub(super) const DEBUG: Command<DataHandler> = Command {
    spec: Spec {
        name: "json.debug",
        summary: "Groups the commands that measure JSON values.",
        complexity: "Depends on subcommand.",
        ..KEYLESS
    },
    run: |call| Err(unknown_subcommand(call, "JSON.DEBUG")),
    subcommands: &[
        Command::new(
            Spec { name: "memory", summary: "Returns the size of values, in bytes.", ..OF_KEY },
            |call| metered(call, memory),
        ),
        Command::new(
            Spec {
                name: "fields",
                summary: "Returns the number of values inside containers, at any depth.",
                ..OF_KEY
            },
            |call| metered(call, |call, work| measure(call, work, fields)),
        ),
        Command::new(
            Spec {
                name: "depth",
                arity: 3,
                summary: "Returns the number of steps in the longest path of a document.",
                args: &[KEY],
                ..OF_KEY
            },
            |call| {
                metered(call, |call, work| {
                    measure(call, work, |it, budget| Ok(shape(it, budget)?.1))
                })
            },
        ),
        Command::new(
            Spec { name: "help", arity: 2, summary: "Shows help.", complexity: "O(1)", ..KEYLESS },
            |call| {
                reply_help(call, HELP);
                Ok(())
            },
        ),
    ],
};

const HELP: &[&str] = &[
    "MEMORY <key> [path] - Return the memory of a document, or the length of a value's text.",
    "FIELDS <key> [path] - Return the number of values inside a container, at any depth.",
    "DEPTH <key>         - Return the number of steps in the longest path of a document.",
    "HELP                - Show this help.",
];

fn memory(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(2), work.last_path(call, 3)?);
    let whole = call.txn.peek_elements::<Json>(&key).unwrap_or(None).map_or(0, Elements::memory);
    let root = work.read(call.txn, &key)?;
    if root.is_none() && path.is_legacy() {
        call.out.integer(0);
        return Ok(());
    }
    let on_missing = |missing| matches!(missing, Missing::Path).then(|| no_path(&path, ""));
    let size =
        |value: Node<'_>, _: &mut Work| Ok(if path.is_root() { whole } else { value.size() });
    let sizes = describe((root, &path), None, work, on_missing, size)?;
    reply::counts(&mut call.out, &path, sizes)
}

fn measure(
    call: &mut Call<'_, '_>,
    work: &mut Work,
    measure: fn(Node<'_>, &mut Budget) -> Outcome<usize>,
) -> Outcome {
    let (key, path) = (call.key(2), work.last_path(call, 3)?);
    let root = work.read(call.txn, &key)?;
    let on_missing = |missing| matches!(missing, Missing::Path).then(|| no_path(&path, ""));
    let measure = |value, work: &mut Work| measure(value, &mut work.budget);
    let counts = describe((root, &path), None, work, on_missing, measure)?;
    reply::counts(&mut call.out, &path, counts)
}

fn fields(value: Node<'_>, budget: &mut Budget) -> Outcome<usize> {
    Ok(if value.kind().is_container() { shape(value, budget)?.0 } else { 1 })
}

/// The number of descendants, and the steps to the deepest one.
fn shape(value: Node<'_>, budget: &mut Budget) -> Outcome<(usize, usize)> {
    budget.look_into(value)?;
    let mut children = value.members().map(|(_, member)| member).chain(value.items());
    children.try_fold((0, 0), |(count, depth), child| {
        let (inside, below) = shape(child, budget)?;
        Ok((count + inside + 1, depth.max(below + 1)))
    })
}
