//! Translates log effects into the operations of the changes feed (docs/changes.md).
//!
//! The result depends only on the effect and the replication mode, so it is equal on all nodes
//! that have the record.

mod collections;
mod large;
pub mod model;
#[cfg(test)]
mod tests;

use trefoil_store::Kind;
use trefoil_store::record::{Edit, Effect};
use trefoil_store::types::{ElementEdit, Registered};

pub use crate::feed::{
    Described, Detail, Feed, LargeDetail, Operation, OperationsPart, Streamed, WordsPart,
};
use crate::feed::{expires, slices};
use crate::types::spec_of;
pub use large::{describe_in_parts, describe_value};

/// Emits the operations for an effect on one key. Other effects emit nothing.
///
/// `is_merged` is true in multi-leader and leaderless modes.
pub fn describe(
    effect: &Effect<'_>,
    is_merged: bool,
    out: &mut dyn FnMut(Operation<'_>),
) -> Described {
    let string = |out| Feed { kind: Kind::String, deadline: None, is_new: false, out };
    match *effect {
        Effect::PutString { value, deadline, .. } => {
            let value = ("value", Detail::Bytes(value));
            match deadline {
                Some(at) => string(out).emit("set", &[value, expires(at)]),
                None => string(out).emit("set", &[value]),
            }
        }
        Effect::Append { suffix, .. } => {
            string(out).emit("append", &[("value", Detail::Bytes(suffix))]);
        }
        Effect::SetRange { offset, bytes, .. } => {
            let details = [("index", Detail::Number(offset)), ("value", Detail::Bytes(bytes))];
            string(out).emit("setrange", &details);
        }
        Effect::RaiseRegisters { updates, .. } => {
            let elements: Vec<_> = updates.iter().map(|update| update.element()).collect();
            if !elements.is_empty() {
                string(out).emit("pfadd", &[("elements", Detail::List(&slices(&elements)))]);
            }
        }
        Effect::Delete { .. } => out(Operation { op: "del", type_name: None, details: &[] }),
        Effect::SetDeadline { deadline: Some(at), .. } => {
            out(Operation { op: "expire", type_name: None, details: &[expires(at)] });
        }
        Effect::SetDeadline { deadline: None, .. } => {
            out(Operation { op: "persist", type_name: None, details: &[] });
        }
        Effect::PutCollection { content, deadline, .. } => {
            let feed = &mut Feed { kind: content.kind(), deadline, is_new: false, out };
            match content.kind() {
                Kind::Other(other) => whole_value(other, Edit::of_content(content), feed),
                _ => collections::value(content, is_merged, feed),
            }
        }
        Effect::Edit { edits, creates, .. } => {
            let feed = &mut Feed { kind: edits.kind(), deadline: None, is_new: creates, out };
            match edits.kind() {
                Kind::Other(other) if creates => whole_value(other, edits.iter(), feed),
                Kind::Other(other) => return spec_of(other).feed_edits(edits, is_merged, feed),
                _ => collections::edits(edits, is_merged, feed),
            }
        }
        Effect::Extend { .. } | Effect::Flush { .. } | Effect::Swap { .. } | Effect::Note(_) => {}
    }
    Described::Fully
}

/// Describes the value of a registered type that `edits` build from nothing.
fn whole_value<'e>(of: Registered, edits: impl Iterator<Item = Edit<'e>>, feed: &mut Feed<'_>) {
    let mut whole = of.create();
    for edit in edits.filter_map(Edit::of_elements) {
        match edit {
            ElementEdit::Put(name, value) => whole.put_element(name, value),
            ElementEdit::Remove(name) => _ = whole.remove_element(name),
            ElementEdit::RemoveOldest(count) => whole.remove_oldest(count),
            ElementEdit::Announce(_) => {}
        }
    }
    spec_of(of).feed_value(&*whole, feed);
}
