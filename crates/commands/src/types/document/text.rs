//! Reads and edits a Y.Text of a document. Offsets count Unicode code points.

use trefoil_document::{Error, Splice};

use super::open::with_document;
use super::view::{AS_JSON, AS_TEXT, View};
use super::{KEY, READING, ROOT, WRITING, content, root, utf8};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES;
use crate::spec::{Arg, ArgKind, Command, Spec};

const OFFSET: Arg = Arg::required("offset", ArgKind::Integer);
const TEXT: Arg = Arg::required("text", ArgKind::String);

pub(super) const GET: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.get",
        arity: -2,
        summary: "Returns a document as plain text or as JSON.",
        args: &[KEY, Arg::optional("form", "", ArgKind::OneOf(&[AS_TEXT, AS_JSON]))],
        ..READING
    },
    |call| {
        let view = View::parse(call, 2)?;
        match show(call, view)? {
            Some(text) => call.out.bulk(text.as_bytes()),
            None => call.out.null(),
        }
        Ok(())
    },
);

pub(super) const LEN: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.len",
        arity: -2,
        summary: "Returns the number of code points in the text of a document.",
        args: &[KEY, ROOT],
        ..READING
    },
    |call| {
        let view @ View::Text(_) = View::parse(call, 2)? else { return Err(CommandError::Syntax) };
        let text = show(call, view)?.unwrap_or_default();
        call.out.integer(text.chars().count() as i64);
        Ok(())
    },
);

fn show(call: &mut Call<'_, '_>, view: View<'_>) -> Result<Option<String>, CommandError> {
    with_document(call, 1, |open| {
        if matches!(view, View::Json(_)) {
            open.admit_copies(1)?;
        }
        open.exists.then(|| open.run(|live| view.show(live))).transpose()
    })
}

pub(super) const INSERT: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.insert",
        arity: -4,
        summary: "Inserts text into a document, and returns the new length.",
        args: &[KEY, OFFSET, TEXT, ROOT],
        ..WRITING
    },
    |call| insert(call, Some(call.unsigned(2)?), 3),
);

pub(super) const APPEND: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.append",
        arity: -3,
        summary: "Appends text to a document, and returns the new length.",
        args: &[KEY, TEXT, ROOT],
        ..WRITING
    },
    |call| insert(call, None, 2),
);

/// Inserts the argument at `at`, at the end unless there is an offset.
fn insert(call: &mut Call<'_, '_>, offset: Option<u64>, at: usize) -> Result<(), CommandError> {
    let (root, text, mut len) = (root(call, at + 1)?, utf8(content(call, at)?)?, 0);
    with_document(call, 1, |open| {
        if !open.may_grow {
            return Err(Error::Full.into());
        }
        open.admit_text(text)?;
        open.edit(|live| {
            live.edit(root, |old| {
                len = old.chars().count() + text.chars().count();
                let start = offset.map_or(Some(old.len()), |offset| byte_offset(old, offset));
                let start = start.ok_or(Error::OutOfRange)?;
                Ok(vec![Splice { range: start..start, text }])
            })
        })?;
        open.write(|_, _| ())
    })?;
    call.out.integer(len as i64);
    Ok(())
}

pub(super) const DELETE: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.delete",
        arity: -4,
        flags: WRITES,
        summary: "Deletes code points from the text of a document, and returns their number.",
        args: &[KEY, OFFSET, Arg::required("count", ArgKind::Integer), ROOT],
        ..WRITING
    },
    delete,
);

fn delete(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (offset, count, root) = (call.unsigned(2)?, call.unsigned(3)?, root(call, 4)?);
    let mut deleted = 0;
    with_document(call, 1, |open| {
        open.edit(|live| {
            live.edit(root, |old| {
                let start = byte_offset(old, offset).unwrap_or(old.len());
                let end = byte_offset(&old[start..], count).map_or(old.len(), |len| start + len);
                deleted = old[start..end].chars().count();
                Ok(vec![Splice { range: start..end, text: "" }])
            })
        })
    })?;
    call.out.integer(deleted as i64);
    Ok(())
}

pub(super) const SET: Command<DataHandler> = Command::new(
    Spec {
        name: "doc.set",
        arity: -3,
        summary: "Sets the text of a document by editing only the words that differ.",
        args: &[KEY, TEXT, ROOT],
        ..WRITING
    },
    set,
);

fn set(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (root, text) = (root(call, 3)?, utf8(content(call, 2)?)?);
    with_document(call, 1, |open| {
        if !open.may_grow && !text.is_empty() {
            return Err(Error::Full.into());
        }
        open.admit_text(text)?;
        open.edit(|live| live.set_text(root, text))?;
        open.write(|_, _| ())
    })?;
    call.out.ok();
    Ok(())
}

/// The bytes of the first `count` code points, or `None` if there are fewer.
fn byte_offset(text: &str, count: u64) -> Option<usize> {
    let count = usize::try_from(count).ok()?;
    if text.is_ascii() {
        return (count <= text.len()).then_some(count);
    }
    text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(count)
}
