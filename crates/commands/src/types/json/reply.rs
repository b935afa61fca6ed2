//! The reply shapes and error texts that the JSON commands share.

use std::fmt::Display;

use trefoil_json::{Kind, Number, Path, Style, Value};
use trefoil_wire::resp::{Protocol, Reply};

use super::work::Outcome;
use crate::call::Call;
use crate::error::CommandError;

/// The characters of an argument that an error repeats.
const SHOWN_MAX: usize = 256;

/// Replies with an array of results, or with the last one for a legacy path. A match of the wrong
/// type has no result.
pub(super) fn each<T>(
    out: &mut Reply<'_>,
    path: &Path<'_>,
    mut results: Vec<Option<T>>,
    mut write: impl FnMut(&mut Reply<'_>, T) -> Outcome,
) -> Outcome {
    if path.is_legacy() {
        results = vec![results.into_iter().flatten().next_back()];
    } else {
        out.array(results.len());
    }
    for result in results {
        match result {
            Some(result) => write(out, result)?,
            None => out.null(),
        }
        out.buf.check_len()?;
    }
    Ok(())
}

/// [`each`] for lengths and counts.
pub(super) fn counts(out: &mut Reply<'_>, path: &Path<'_>, counts: Vec<Option<usize>>) -> Outcome {
    each(out, path, counts, |out, count| {
        out.integer(count as i64);
        Ok(())
    })
}

/// Replies with one string of `len` bytes, which `write` produces piece by piece.
pub(super) fn in_pieces(
    out: &mut Reply<'_>,
    len: usize,
    write: impl FnOnce(&mut dyn FnMut(&[u8])),
) -> Outcome {
    for piece in ["$", itoa::Buffer::new().format(len), "\r\n"] {
        out.buf.extend(piece.as_bytes());
    }
    out.buf.reserve(len + 2);
    write(&mut |piece| {
        if out.buf.check_len().is_ok() {
            out.buf.extend(piece);
        }
    });
    out.buf.extend(b"\r\n");
    Ok(out.buf.check_len()?)
}

/// Replies with formatted JSON text.
pub(super) fn styled(out: &mut Reply<'_>, text: &str, style: Style<'_>) -> Outcome {
    if style.is_compact() {
        out.bulk(text.as_bytes());
        return Ok(out.buf.check_len()?);
    }
    in_pieces(out, style.len_of(text), |write| style.write(text, write))
}

pub(super) fn number(out: &mut Reply<'_>, number: Option<Number>) {
    match number {
        Some(Number::Integer(integer)) => out.integer(integer),
        Some(Number::Float(float)) => out.double(float),
        None => out.null(),
    }
}

/// How a reply represents values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// As JSON text.
    Text,
    /// EXPAND1: strings and containers as JSON text, other values as RESP3 values.
    Scalars,
    /// EXPAND: as RESP3 values.
    Expanded,
    /// As JSON.RESP does: a container is an array that starts with its bracket.
    Bracketed,
}

impl Format {
    /// The argument of the option FORMAT, in which `text` is the name of [`Format::Text`].
    pub(super) fn parse(call: &Call<'_, '_>, at: usize, text: &str) -> Outcome<Format> {
        if call.out.protocol == Protocol::Resp2 {
            return Err(CommandError::Other("ERR FORMAT argument is not supported on RESP2"));
        }
        let formats =
            [(text, Format::Text), ("EXPAND1", Format::Scalars), ("EXPAND", Format::Expanded)];
        let format = formats.into_iter().find(|(name, _)| call.is(at, name));
        format.map(|(_, format)| format).ok_or(CommandError::Other("ERR wrong reply format"))
    }

    /// Replies with a value. The style applies to JSON text.
    pub(super) fn write<'a>(
        self,
        out: &mut Reply<'_>,
        value: impl Value<'a>,
        style: Style<'_>,
    ) -> Outcome {
        match (value.kind(), self) {
            (_, Format::Text) | (Kind::String | Kind::Array | Kind::Object, Format::Scalars) => {
                styled(out, &value.text(), style)?;
            }
            (Kind::Boolean, Format::Bracketed) => out.simple(&value.text()),
            (Kind::Boolean, _) => out.boolean(value.boolean() == Some(true)),
            (Kind::Null | Kind::Number, _) => number(out, value.number()),
            (Kind::String, _) => out.bulk(value.string().unwrap_or_default().as_bytes()),
            (kind, _) => {
                self.open(out, kind, value.child_count());
                for (name, member) in value.members() {
                    out.bulk(name.plain().as_bytes());
                    self.write(out, member, style)?;
                }
                value.items().try_for_each(|item| self.write(out, item, style))?;
            }
        }
        Ok(out.buf.check_len()?)
    }

    fn open(self, out: &mut Reply<'_>, kind: Kind, children: usize) {
        match (self, kind) {
            (Format::Bracketed, Kind::Array) => {
                out.array(1 + children);
                out.simple("[");
            }
            (Format::Bracketed, _) => {
                out.array(1 + 2 * children);
                out.simple("{");
            }
            (_, Kind::Array) => out.array(children),
            _ => out.map(children),
        }
    }
}

/// The name that JSON.TYPE gives a value.
pub(super) fn type_name<'a>(value: impl Value<'a>) -> &'static str {
    match value.kind() {
        Kind::Null => "null",
        Kind::Boolean => "boolean",
        Kind::Number if value.text().contains(['.', 'e']) => "number",
        Kind::Number => "integer",
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    }
}

fn shown(text: impl Display) -> String {
    text.to_string().chars().take(SHOWN_MAX).collect()
}

/// `or` continues the sentence with another possible cause, or is empty.
pub(super) fn no_path(path: impl Display, or: &str) -> CommandError {
    CommandError::Detailed(format!("ERR Path '{}' does not exist{or}", shown(path)))
}

pub(super) fn wrong_value(expected: &str, found: &str) -> CommandError {
    CommandError::Detailed(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {}",
        shown(found)
    ))
}
