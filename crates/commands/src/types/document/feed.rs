//! The operations of a document in the changes feed.

use std::collections::BTreeMap;

use trefoil_store::record::{Edit, Edits};
use trefoil_store::types::document::{Cursor, Document, Name};
use trefoil_store::types::{ElementEdit, Registered};

use super::open::state_of;
use crate::feed::{Described, Detail, Feed};

/// A Yjs update without content or deletions.
const EMPTY_UPDATE: &[u8] = &[0, 0];

/// Describes a whole document. If its updates cannot be combined, they follow one by one.
pub(super) fn value(document: &Document, out: &mut Feed<'_>) {
    let start = Cursor::default();
    let updates: Vec<_> = document.since(&start).map(|chunk| chunk.update).collect();
    if let Some(state) = (updates.len() > 1).then(|| state_of(document)).flatten() {
        return out.replace(&[("value", Detail::Bytes(&state))]);
    }
    let mut updates = updates.into_iter();
    out.replace(&[("value", Detail::Bytes(updates.next().unwrap_or(EMPTY_UPDATE)))]);
    updates.for_each(|update| apply(update, out));
}

/// Describes the edits of a document that exists.
pub(super) fn edits(edits: Edits<'_>, is_merged: bool, out: &mut Feed<'_>) -> Described {
    if is_merged {
        return merged_edits(edits, out);
    }
    for edit in edits.iter().filter_map(Edit::of_elements) {
        if let ElementEdit::Put(name, update) = edit
            && let Some(Name::Update(_)) = Name::decode(name)
        {
            apply(update, out);
        }
    }
    Described::Fully
}

/// A merge can put orphans and remove them again, and can remove content without a compaction.
fn merged_edits(edits: Edits<'_>, out: &mut Feed<'_>) -> Described {
    // Names sort in causal order.
    let (mut added, mut removes_content) = (BTreeMap::new(), false);
    for edit in edits.iter().filter_map(Edit::of_elements) {
        let (ElementEdit::Put(name, _) | ElementEdit::Remove(name)) = edit else { continue };
        match (edit, Name::decode(name)) {
            (ElementEdit::Remove(_), Some(Name::Generation(_))) => return Described::NeedsValue,
            (ElementEdit::Put(_, value), Some(Name::Base(_) | Name::Update(_))) => {
                added.insert(name, value);
            }
            (_, Some(Name::Base(_) | Name::Update(_))) => {
                removes_content |= added.remove(name).is_none();
            }
            _ => {}
        }
    }
    let compacts = added.keys().any(|name| matches!(Name::decode(name), Some(Name::Base(_))));
    if removes_content && !compacts {
        return Described::NeedsValue;
    }
    // Bases are included, because one from a state transfer has updates that were never logged
    // here.
    let updates =
        added.iter().filter_map(|(name, value)| Registered::Document.display(name, value));
    updates.for_each(|update| apply(&update, out));
    Described::Fully
}

fn apply(update: &[u8], out: &mut Feed<'_>) {
    out.emit("doc.apply", &[("value", Detail::Bytes(update))]);
}
