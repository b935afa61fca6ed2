//! Translates the patches that a single leader announces, for Redis replicas and the changes feed.

use trefoil_store::record::{Edit, Edits};
use trefoil_store::types::json::Patch;
use trefoil_store::types::{ElementEdit, Registered};

use crate::feed::{Detail, Feed, slices};
use crate::types::RedisCommands;

/// Emits the commands that repeat edits on a Redis replica.
pub(super) fn replicate(key: &[u8], edits: Edits<'_>, out: RedisCommands<'_>) {
    for_each(edits, |patch, values| match patch {
        Patch::Delete(path) => out(&[b"JSON.DEL", key, path.as_bytes()]),
        Patch::Set(path) => {
            values.iter().for_each(|value| out(&[b"JSON.SET", key, path.as_bytes(), value]));
        }
        Patch::Append(path) => {
            values.iter().for_each(|value| out(&[b"JSON.STRAPPEND", key, path.as_bytes(), value]));
        }
        Patch::Insert(path, index) => {
            for (offset, value) in (0..).zip(values) {
                let at = index.saturating_add(offset).to_string();
                out(&[b"JSON.ARRINSERT", key, path.as_bytes(), at.as_bytes(), value]);
            }
        }
    });
}

/// Emits the feed operations of edits.
pub(super) fn feed(edits: Edits<'_>, out: &mut Feed<'_>) {
    for_each(edits, |patch, values| {
        let (Patch::Delete(path) | Patch::Set(path) | Patch::Append(path) | Patch::Insert(path, _)) =
            patch;
        let path = ("path", Detail::Bytes(path.as_bytes()));
        let mut for_values = |op| {
            values.iter().for_each(|value| out.emit(op, &[path, ("value", Detail::Bytes(value))]));
        };
        match patch {
            Patch::Set(_) => for_values("json.set"),
            Patch::Append(_) => for_values("json.strappend"),
            Patch::Delete(_) => out.emit("json.del", &[path]),
            Patch::Insert(_, index) => {
                let index = ("index", Detail::Number(index));
                out.emit("json.arrinsert", &[path, index, ("elements", Detail::List(values))]);
            }
        }
    });
}

/// Visits each patch with its values. Elements before the first patch are covered by a later one.
fn for_each(edits: Edits<'_>, mut visit: impl FnMut(Patch<'_>, &[&[u8]])) {
    let mut edits = edits.iter().filter_map(Edit::of_elements).peekable();
    while let Some(edit) = edits.next() {
        let ElementEdit::Announce(patch) = edit else { continue };
        let mut values = Vec::new();
        while let Some(edit) = edits.next_if(|it| !matches!(it, ElementEdit::Announce(_))) {
            if let ElementEdit::Put(name, value) = edit {
                values.extend(Registered::Json.display(name, value));
            }
        }
        if let Some(patch) = Patch::decode(patch) {
            visit(patch, &slices(&values));
        }
    }
}
