//! JSON.MERGE: a merge patch (RFC 7396) as edits of single members, so that concurrent patches of
//! different members all survive.

use trefoil_json::{Budget, Kind, Location, Packed, Span, Step, Text, Value};
use trefoil_store::types::json::{Change, Node};

use super::edit::{Edit, Edits, apply, innermost_first};
use super::set::{Condition, targets};
use super::work::{Outcome, Work, metered};
use super::{KEY, PATH, VALUE, writing};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::{Command, Spec};

pub(super) const MERGE: Command<DataHandler> = Command::new(
    Spec {
        arity: -4,
        summary: "Applies a JSON merge patch to values.",
        args: &[KEY, PATH, VALUE],
        ..writing("json.merge")
    },
    |call| metered(call, merge),
);

fn merge(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    if Condition::parse(call)? != Condition::Always {
        return Err(CommandError::Syntax);
    }
    let (key, path, text) = (call.key(1), work.path(call.arg(2))?, work.value(call.arg(3))?);
    let mut targets = targets(work.peek(call.txn, &key)?, &path, Condition::Always, work)?;
    if targets.is_empty() {
        call.out.null();
        return Ok(());
    }
    // Where matches are nested, the patch of the outer one wins.
    innermost_first(&mut targets);
    work.repeat(text.as_str().len(), targets.len())?;
    let patch = (text.value().kind() == Kind::Object).then(|| Packed::of(&text));
    let mut edits = Edits::new();
    for (mut location, target) in targets {
        match (target, &patch) {
            (Some(_), Some(patch)) => {
                patch_at(&mut location, target, patch.value(), &mut edits, &mut work.budget)?;
            }
            // RedisJSON stores a patch for a new key or member as it is, with its nulls.
            _ => add(&mut edits, &location, Edit::Change(Change::Set(&text)), &mut work.budget)?,
        }
    }
    apply(call, &edits, work)?;
    call.out.ok();
    Ok(())
}

/// Adds the edits that apply `patch` to the value at `location`.
fn patch_at(
    location: &mut Location,
    target: Option<Node<'_>>,
    patch: Span<'_>,
    edits: &mut Edits<'_>,
    budget: &mut Budget,
) -> Outcome {
    let is_object = |kind| kind == Kind::Object;
    let Some(target) = target.filter(|it| is_object(it.kind()) && is_object(patch.kind())) else {
        budget.allocate(patch.size())?;
        let mut text = String::with_capacity(patch.size());
        write_without_nulls(patch, &mut text, budget)?;
        return add(edits, location, Edit::Set(Text::of_canonical(text)), budget);
    };
    budget.look_into(patch)?;
    for (name, patch) in patch.members() {
        budget.look_into(target)?;
        let member = target.member(&name);
        location.push(Step::Member(name.into_owned()));
        if patch.kind() != Kind::Null {
            patch_at(location, member, patch, edits, budget)?;
        } else if member.is_some() {
            add(edits, location, Edit::Change(Change::Delete), budget)?;
        }
        location.pop();
    }
    Ok(())
}

fn add<'t>(
    edits: &mut Edits<'t>,
    location: &Location,
    edit: Edit<'t>,
    budget: &mut Budget,
) -> Outcome {
    budget.keep(size_of_val(&edit) + location.iter().map(Step::memory).sum::<usize>())?;
    edits.push((location.clone(), edit));
    Ok(())
}

/// Writes the result of applying `patch` to a value that is not an object.
fn write_without_nulls(patch: Span<'_>, out: &mut String, budget: &mut Budget) -> Outcome {
    if patch.kind() != Kind::Object {
        out.push_str(patch.as_str());
        return Ok(());
    }
    budget.look_into(patch)?;
    out.push('{');
    for (nth, (name, member)) in patch.members().filter(|it| it.1.kind() != Kind::Null).enumerate()
    {
        out.extend([if nth == 0 { "\"" } else { ",\"" }, name.escaped(), "\":"]);
        write_without_nulls(member, out, budget)?;
    }
    out.push('}');
    Ok(())
}
