//! The commands that add and remove items of arrays.

use std::ops::Range;

use trefoil_json::{Kind, Packed, Path, Style, Text, Value};
use trefoil_store::types::json::Change;

use super::edit::{Edit, update};
use super::inspect::{length, nearest_index};
use super::reply::{self, Format, no_path};
use super::work::{Outcome, Work, metered};
use super::{KEY, PATH, VALUE, writing};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const VALUES: Arg = Arg { multiple: true, ..VALUE };
const INDEX: Arg = Arg::required("index", ArgKind::Integer);
const OR_NO_ARRAY: &str = " or not an array";
/// The work units for adding or removing one item.
const UNITS_PER_ITEM: usize = 4;

pub(super) const ARRAPPEND: Command<DataHandler> = Command::new(
    Spec {
        arity: -4,
        summary: "Appends values to arrays, and returns their new lengths.",
        args: &[KEY, PATH, VALUES],
        ..writing("json.arrappend")
    },
    |call| metered(call, |call, work| insert(call, None, work)),
);

pub(super) const ARRINSERT: Command<DataHandler> = Command::new(
    Spec {
        arity: -5,
        summary: "Inserts values before an index of arrays, and returns their new lengths.",
        args: &[KEY, PATH, INDEX, VALUES],
        ..writing("json.arrinsert")
    },
    |call| metered(call, |call, work| insert(call, Some(call.integer(3)?), work)),
);

/// Inserts the remaining arguments, at the end unless there is an index.
fn insert(call: &mut Call<'_, '_>, index: Option<i64>, work: &mut Work) -> Outcome {
    let path = work.path(call.arg(2))?;
    let values =
        (if index.is_some() { 4 } else { 3 }..call.len()).map(|at| work.value(call.arg(at)));
    let values = values.collect::<Outcome<Vec<Text>>>()?;
    let bytes = values.iter().map(|value| value.as_str().len()).sum();
    let no_match = || match index {
        Some(_) => Some(no_path(&path, OR_NO_ARRAY)),
        None => Some(no_path(path.as_str(), OR_NO_ARRAY)),
    };
    let lengths = update(call, (&path, Kind::Array), work, no_match, |_, array, work| {
        work.budget.scan(bytes)?;
        work.budget.spend(values.len() * UNITS_PER_ITEM)?;
        let len = length(array, work)?;
        let at = index.map_or(len as i64, |it| if it < 0 { it + len as i64 } else { it });
        let at = usize::try_from(at).ok().filter(|&at| at <= len);
        let at = at.ok_or(CommandError::Other("ERR index out of bounds"))?;
        Ok((len + values.len(), vec![Edit::Change(Change::Insert(at, &values))]))
    })?;
    reply::counts(&mut call.out, &path, lengths)
}

pub(super) const ARRPOP: Command<DataHandler> = Command::new(
    Spec {
        flags: WRITES,
        keys: &[KeySpec::one(1, Access::ReadDelete)],
        summary: "Removes one item from arrays, by default the last, and returns it.",
        args: &[
            KEY,
            Arg::optional("item", "", ArgKind::Block(&[PATH, Arg { optional: true, ..INDEX }])),
        ],
        conditional: Conditional::Always,
        ..writing("json.arrpop")
    },
    |call| metered(call, pop),
);

fn pop_arguments<'c>(call: &Call<'c, '_>, work: &mut Work) -> Outcome<(Format, Path<'c>, i64)> {
    let (format, at) = match call.len() > 3 && call.is(2, "FORMAT") {
        true => (Format::parse(call, 3, "STRINGS")?, 4),
        false => (Format::Text, 2),
    };
    let (path, index) = match call.len() - at {
        0 | 1 => (work.last_path(call, at)?, -1),
        2 => (work.path(call.arg(at))?, call.integer(at + 1)?),
        _ => return Err(CommandError::WrongArity("json.arrpop")),
    };
    if path.is_legacy() && format != Format::Text {
        return Err(CommandError::Other("ERR Legacy paths are supported only with FORMAT STRINGS"));
    }
    Ok((format, path, index))
}

fn pop(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (format, path, index) = pop_arguments(call, work)?;
    let no_match = || Some(no_path(&path, OR_NO_ARRAY));
    let items = update(call, (&path, Kind::Array), work, no_match, |_, array, work| {
        let at = nearest_index(index, length(array, work)?);
        let Some(item) = array.item(at) else { return Ok((None, Vec::new())) };
        match format {
            Format::Text => work.reply(item.size())?,
            _ => work.expand(item)?,
        }
        work.budget.allocate(item.size())?;
        Ok((Some(Text::of_value(item)), vec![Edit::Change(Change::RemoveItems(at..at + 1))]))
    })?;
    reply::each(&mut call.out, &path, items, |out, item| {
        match (item, format) {
            (None, _) => out.null(),
            (Some(item), Format::Text) => out.bulk(item.as_str().as_bytes()),
            (Some(item), _) => {
                format.write(out, Packed::of(&item).value(), Style::default())?;
            }
        }
        Ok(())
    })
}

pub(super) const ARRTRIM: Command<DataHandler> = Command::new(
    Spec {
        arity: 5,
        flags: WRITES,
        keys: &[KeySpec::one(1, Access::ReadDelete)],
        summary: "Keeps only an inclusive range of arrays, and returns their new lengths.",
        args: &[
            KEY,
            PATH,
            Arg::required("start", ArgKind::Integer),
            Arg::required("stop", ArgKind::Integer),
        ],
        ..writing("json.arrtrim")
    },
    |call| metered(call, trim),
);

fn trim(call: &mut Call<'_, '_>, work: &mut Work) -> Outcome {
    let (path, start, stop) = (work.path(call.arg(2))?, call.integer(3)?, call.integer(4)?);
    let no_match = || Some(no_path(&path, OR_NO_ARRAY));
    let lengths = update(call, (&path, Kind::Array), work, no_match, |_, array, work| {
        let len = length(array, work)?;
        let kept = kept_range(start, stop, len);
        work.declare((len - kept.len()) * UNITS_PER_ITEM)?;
        let removed = [kept.end..len, 0..kept.start].into_iter().filter(|it| !it.is_empty());
        Ok((kept.len(), removed.map(|it| Edit::Change(Change::RemoveItems(it))).collect()))
    })?;
    reply::counts(&mut call.out, &path, lengths)
}

/// Unlike in LTRIM, a `stop` before the first item keeps that item.
fn kept_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let (first, last) = (nearest_index(start, len), nearest_index(stop, len));
    if len == 0 || start >= len as i64 || first > last { 0..0 } else { first..last + 1 }
}
