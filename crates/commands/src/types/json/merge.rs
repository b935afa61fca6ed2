//! JSON.MERGE: a merge patch (RFC 7396) as edits of single members, so that concurrent patches of
//! different members all survive.
//!
//! In the merging modes, a new object is written as `{}` and then member by member. Replicas that
//! create it concurrently thus write equal values, which share their edits.

use trefoil_json::{Budget, Kind, Location, Packed, Span, Step, Text, Value};
use trefoil_store::types::json::{Change, Node};

use super::edit::{Edit, Edits, apply, innermost_first};
use super::set::{Condition, targets};
use super::work::{Outcome, Work, metered};
use super::{KEY, PATH, VALUE, writing};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::{Command, Spec};

/// Bounds the paths of the members that one command writes into new objects. An object whose
/// members do not fit is written whole.
const SPLIT_BYTES_MAX: usize = 4 << 20;
/// The bytes that a member counts in addition to the path of its object.
const MEMBER_BYTES: usize = 128;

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
    let splits = call.txn.keyspace().is_merged();
    let mut targets = targets(work.peek(call.txn, &key)?, &path, Condition::Always, work)?;
    if targets.is_empty() {
        call.out.null();
        return Ok(());
    }
    // Where matches are nested, the patch of the outer one wins.
    innermost_first(&mut targets);
    work.repeat(text.as_str().len(), targets.len())?;
    let patch = (text.value().kind() == Kind::Object).then(|| Packed::of(&text));
    let split_bytes = splits.then_some(SPLIT_BYTES_MAX);
    let mut patcher = Patcher { edits: Edits::new(), budget: &mut work.budget, split_bytes };
    for (mut location, target) in targets {
        match (target, patch.as_ref().map(Packed::value)) {
            (Some(_), Some(patch)) => patcher.patch(&mut location, target, patch, Nulls::Delete)?,
            (None, Some(patch)) if patcher.splits(&location, patch)? => {
                patcher.patch_members(&mut location, None, patch, Nulls::Keep)?;
            }
            _ => patcher.add(&location, Edit::Change(Change::Set(&text)))?,
        }
    }
    let edits = patcher.edits;
    apply(call, &edits, work)?;
    call.out.ok();
    Ok(())
}

/// The meaning of a null member in a patch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nulls {
    Delete,
    /// RedisJSON stores a patch for a new key or member as it is.
    Keep,
}

/// Collects the edits of a patch.
struct Patcher<'t, 'b> {
    edits: Edits<'t>,
    budget: &'b mut Budget,
    /// The rest of [`SPLIT_BYTES_MAX`], or `None` if all new objects are written whole.
    split_bytes: Option<usize>,
}

impl<'t> Patcher<'t, '_> {
    /// Applies `patch` to the value at `location`.
    fn patch(
        &mut self,
        location: &mut Location,
        target: Option<Node<'_>>,
        patch: Span<'_>,
        nulls: Nulls,
    ) -> Outcome {
        let object = target.filter(|it| it.kind() == Kind::Object);
        if patch.kind() == Kind::Object && (object.is_some() || self.splits(location, patch)?) {
            return self.patch_members(location, object, patch, nulls);
        }
        self.budget.allocate(patch.size())?;
        let mut text = String::with_capacity(patch.size());
        match nulls {
            Nulls::Delete => write_without_nulls(patch, &mut text, self.budget)?,
            Nulls::Keep => text.push_str(patch.as_str()),
        }
        self.add(location, Edit::Set(Text::of_canonical(text)))
    }

    /// Applies the members of `patch` to `object`, or else to a new empty object.
    fn patch_members(
        &mut self,
        location: &mut Location,
        object: Option<Node<'_>>,
        patch: Span<'_>,
        nulls: Nulls,
    ) -> Outcome {
        if object.is_none() {
            self.add(location, Edit::Set(Text::of_canonical("{}".into())))?;
        }
        self.budget.look_into(patch)?;
        for (name, patch) in patch.members() {
            object.map_or(Ok(()), |it| self.budget.look_into(it))?;
            let member = object.and_then(|it| it.member(&name));
            location.push(Step::Member(name.into_owned()));
            if patch.kind() != Kind::Null || nulls == Nulls::Keep {
                self.patch(location, member, patch, nulls)?;
            } else if member.is_some() {
                self.add(location, Edit::Change(Change::Delete))?;
            }
            location.pop();
        }
        Ok(())
    }

    /// Decides whether to write a new object member by member, and reserves the bytes for that.
    fn splits(&mut self, location: &Location, object: Span<'_>) -> Outcome<bool> {
        let Some(left) = &mut self.split_bytes else { return Ok(false) };
        self.budget.look_into(object)?;
        let bytes = object.child_count() * (MEMBER_BYTES + memory(location));
        let fits = bytes <= *left;
        *left -= if fits { bytes } else { 0 };
        Ok(fits)
    }

    fn add(&mut self, location: &Location, edit: Edit<'t>) -> Outcome {
        self.budget.keep(size_of_val(&edit) + memory(location))?;
        self.edits.push((location.clone(), edit));
        Ok(())
    }
}

fn memory(location: &Location) -> usize {
    location.iter().map(Step::memory).sum()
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
