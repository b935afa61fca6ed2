//! The commands that describe the matches of a path. RedisJSON gives each of them its own replies
//! for a missing key and a missing path.

use trefoil_json::{Kind, Numbers, Packed, Path, Style, Value, is_equal};
use trefoil_store::types::json::Node;
use trefoil_wire::resp::Protocol;

use super::reply::{self, Format, no_path, type_name, wrong_value};
use super::work::{COPIED_PER_UNIT, NO_KEY, Outcome, Work, metered};
use super::{KEY, PATH, READING, VALUE};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::{Arg, ArgKind, Command, Spec};

/// Why a command has no value to describe.
pub(super) enum Missing {
    Key,
    /// A legacy path has no match.
    Path,
    /// The first match of a legacy path has this other type.
    Type(&'static str),
}

/// A result for each match, or none for a match of the wrong type.
type Results<T> = Vec<Option<T>>;

/// Describes each match that has the type `kind`, if one is given. A legacy path has only its first
/// match. `on_missing` returns the error for a missing value, or `None` to go without results.
pub(super) fn describe<'a, T>(
    (root, path): (Option<Node<'a>>, &Path<'_>),
    kind: Option<Kind>,
    work: &mut Work,
    on_missing: impl FnOnce(Missing) -> Option<CommandError>,
    mut describe: impl FnMut(Node<'a>, &mut Work) -> Outcome<T>,
) -> Outcome<Results<T>> {
    let limit = if path.is_legacy() { 1 } else { usize::MAX };
    let values = root.map(|root| path.values(root, limit, &mut work.budget)).transpose()?;
    let fits = |value: &Node<'_>| kind.is_none_or(|kind| value.kind() == kind);
    let missing = match values.as_deref() {
        None => Missing::Key,
        Some([]) if path.is_legacy() => Missing::Path,
        Some([value]) if path.is_legacy() && !fits(value) => Missing::Type(type_name(*value)),
        Some(values) => {
            let result = |value: &Node<'a>| fits(value).then(|| describe(*value, work)).transpose();
            return values.iter().map(result).collect();
        }
    };
    on_missing(missing).map_or(Ok(Vec::new()), Err)
}

/// Runs a command that replies with the length of each match of one type.
fn lengths(
    call: &mut Call<'_, '_>,
    kind: Kind,
    on_missing: fn(&Path<'_>, Missing) -> Option<CommandError>,
) -> Outcome {
    metered(call, |call, work| {
        let (key, path) = (call.key(1), work.last_path(call, 2)?);
        let root = work.read(call.txn, &key)?;
        let on_missing = |missing| on_missing(&path, missing);
        let lengths = describe((root, &path), Some(kind), work, on_missing, length)?;
        reply::counts(&mut call.out, &path, lengths)
    })
}

/// The bytes of a string, or the children of a container.
pub(super) fn length(value: Node<'_>, work: &mut Work) -> Outcome<usize> {
    work.budget.look_into(value)?;
    // A string is searched for escapes, and an edited object has no stored count.
    if value.kind() != Kind::Array {
        work.budget.spend(value.size() / COPIED_PER_UNIT)?;
    }
    Ok(value.string().map_or_else(|| value.child_count(), |string| string.len()))
}

pub(super) const STRLEN: Command<DataHandler> = Command::new(
    Spec { name: "json.strlen", summary: "Returns the length of strings, in bytes.", ..READING },
    |call| {
        lengths(call, Kind::String, |path, missing| match missing {
            Missing::Key => (!path.is_legacy()).then_some(NO_KEY),
            Missing::Path => Some(no_path(path, "")),
            Missing::Type(found) => Some(wrong_value("string", found)),
        })
    },
);

pub(super) const ARRLEN: Command<DataHandler> = Command::new(
    Spec { name: "json.arrlen", summary: "Returns the number of items in arrays.", ..READING },
    |call| {
        lengths(call, Kind::Array, |path, missing| match missing {
            Missing::Key => (!path.is_legacy()).then_some(NO_KEY),
            Missing::Path => Some(no_path(path.as_str(), "")),
            Missing::Type(_) => Some(no_path(path.as_str(), " or not an array")),
        })
    },
);

pub(super) const OBJLEN: Command<DataHandler> = Command::new(
    Spec { name: "json.objlen", summary: "Returns the number of members in objects.", ..READING },
    |call| {
        lengths(call, Kind::Object, |path, missing| match missing {
            Missing::Key if !path.is_legacy() => Some(no_path(path, " or not an object")),
            Missing::Key | Missing::Path => None,
            Missing::Type(found) => Some(wrong_value("object", found)),
        })
    },
);

pub(super) const OBJKEYS: Command<DataHandler> = Command::new(
    Spec { name: "json.objkeys", summary: "Returns the member names of objects.", ..READING },
    |call| metered(call, object_keys),
);

fn object_keys(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(1), work.last_path(call, 2)?);
    let root = work.read(call.txn, &key)?;
    let on_missing = |missing| match missing {
        Missing::Key if !path.is_legacy() => Some(NO_KEY),
        Missing::Key | Missing::Path => None,
        Missing::Type(_) => Some(no_path(&path, " or not an object")),
    };
    let objects = describe((root, &path), Some(Kind::Object), work, on_missing, |object, work| {
        work.budget.look_into(object)?;
        let mut count = 0;
        for (name, _) in object.members() {
            work.budget.spend(1)?;
            work.reply(name.escaped().len())?;
            count += 1;
        }
        Ok((object, count))
    })?;
    reply::each(&mut call.out, &path, objects, |out, (object, count)| {
        out.array(count);
        object.members().for_each(|(name, _)| out.bulk(name.plain().as_bytes()));
        Ok(())
    })
}

pub(super) const TYPE: Command<DataHandler> = Command::new(
    Spec { name: "json.type", summary: "Returns the types of values.", ..READING },
    |call| metered(call, types),
);

fn types(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(1), work.last_path(call, 2)?);
    let root = work.read(call.txn, &key)?;
    let names = describe((root, &path), None, work, |_| None, |value, _| Ok(type_name(value)))?;
    if call.out.protocol == Protocol::Resp3 {
        call.out.array(1);
    }
    if root.is_none() {
        call.out.null();
        return Ok(());
    }
    reply::each(&mut call.out, &path, names, |out, name| {
        out.bulk(name.as_bytes());
        Ok(())
    })
}

pub(super) const RESP: Command<DataHandler> = Command::new(
    Spec { name: "json.resp", summary: "Returns values as nested RESP arrays.", ..READING },
    |call| metered(call, resp),
);

fn resp(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (key, path) = (call.key(1), work.last_path(call, 2)?);
    let Some(root) = work.read(call.txn, &key)? else {
        call.out.null();
        return Ok(());
    };
    let on_missing = |_| Some(no_path(&path, ""));
    let declared = |value, work: &mut Work| work.expand(value).map(|()| value);
    let values = describe((Some(root), &path), None, work, on_missing, declared)?;
    reply::each(&mut call.out, &path, values, |out, value| {
        Format::Bracketed.write(out, value, Style::default())
    })
}

pub(super) const ARRINDEX: Command<DataHandler> = Command::new(
    Spec {
        name: "json.arrindex",
        arity: -4,
        summary: "Returns the first index of a value in arrays.",
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::optional(
                "range",
                "",
                ArgKind::Block(&[
                    Arg::required("start", ArgKind::Integer),
                    Arg::optional("stop", "", ArgKind::Integer),
                ]),
            ),
        ],
        ..READING
    },
    |call| metered(call, array_index),
);

fn array_index(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    if call.len() > 6 {
        return Err(CommandError::WrongArity("json.arrindex"));
    }
    let (key, path) = (call.key(1), work.path(call.arg(2))?);
    let wanted = Packed::of(&work.value(call.arg(3))?);
    let bound = |at| if at < call.len() { call.integer(at) } else { Ok(0) };
    let (start, stop) = (bound(4)?, bound(5)?);
    let root = work.read(call.txn, &key)?;
    let on_missing = |missing| match missing {
        Missing::Key => Some(no_path(path.as_str(), "")),
        Missing::Path => Some(no_path(&path, "")),
        Missing::Type(found) => Some(wrong_value("array", found)),
    };
    let indexes = describe((root, &path), Some(Kind::Array), work, on_missing, |array, work| {
        let len = length(array, work)?;
        let stop = match stop {
            ..0 => len.saturating_sub(stop.unsigned_abs() as usize),
            0 => len,
            _ => stop as usize,
        };
        let start = nearest_index(start, len);
        work.budget.spend(start)?;
        for (index, item) in array.items().enumerate().take(stop).skip(start) {
            if is_equal(item, wanted.value(), Numbers::ByType, &mut work.budget)? {
                return Ok(index as i64);
            }
        }
        Ok(-1)
    })?;
    reply::each(&mut call.out, &path, indexes, |out, index| {
        out.integer(index);
        Ok(())
    })
}

/// The item nearest to `index`, which counts from the end if it is negative. It is 0 if `len` is.
pub(super) fn nearest_index(index: i64, len: usize) -> usize {
    let distance = index.unsigned_abs() as usize;
    if index < 0 { len.saturating_sub(distance) } else { distance.min(len.saturating_sub(1)) }
}
