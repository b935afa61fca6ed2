//! Edits as a path with array indexes, which is what readers of the log need.
//!
//! Elements name items by position, so a single leader announces each edit before its elements.

use std::fmt::Write;

use trefoil_json::Step;

use crate::varint;

/// An edit at a JSONPath. Its values are the elements that are put until the next patch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Patch<'p> {
    /// Sets the value at the path.
    Set(&'p str),
    /// Deletes the value or the slice at the path. It has no values.
    Delete(&'p str),
    /// Inserts items into the array at the path, before this index.
    Insert(&'p str, u64),
    /// Appends to the string at the path.
    Append(&'p str),
}

impl<'p> Patch<'p> {
    /// Reads an [`crate::types::ElementEdit::Announce`].
    #[must_use]
    pub fn decode(bytes: &'p [u8]) -> Option<Patch<'p>> {
        let (tag, mut rest) = bytes.split_first()?;
        let index = if *tag == b'i' { varint::take(&mut rest).ok()? } else { 0 };
        let path = str::from_utf8(rest).ok()?;
        match tag {
            b's' => Some(Patch::Set(path)),
            b'd' => Some(Patch::Delete(path)),
            b'i' => Some(Patch::Insert(path, index)),
            b'a' => Some(Patch::Append(path)),
            _ => None,
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let (tag, path) = match self {
            Patch::Set(path) => (b's', path),
            Patch::Delete(path) => (b'd', path),
            Patch::Insert(path, _) => (b'i', path),
            Patch::Append(path) => (b'a', path),
        };
        let mut bytes = Vec::with_capacity(path.len() + 8);
        bytes.push(tag);
        if let Patch::Insert(_, index) = self {
            varint::put(&mut bytes, index);
        }
        bytes.extend_from_slice(path.as_bytes());
        bytes
    }
}

/// Names need no escapes: see `addressable_ancestor`.
pub(super) fn path_of(steps: &[Step<'_>]) -> String {
    let mut path = String::from("$");
    for step in steps {
        let _ = match step {
            Step::Member(name) => write!(path, "[\"{}\"]", name.plain()),
            Step::Index(index) => write!(path, "[{index}]"),
        };
    }
    path
}
