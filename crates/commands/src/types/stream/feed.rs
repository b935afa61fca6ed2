//! The operations of a stream in the changes feed. Groups and counters have none.

use trefoil_store::record::{Edit, Edits};
use trefoil_store::stream::{Element, Name, Stream, StreamEntry, StreamId};
use trefoil_store::txn::Kept;
use trefoil_store::types::ElementEdit;

use super::replicate::fields_of;
use crate::feed::{Detail, Feed, OperationsPart, PART_BYTES, slices};

/// Describes a whole stream.
pub(super) fn value(stream: &Stream, out: &mut Feed<'_>) {
    let mut entries = stream.ascending(StreamId::MIN).peekable();
    if !out.is_new || entries.peek().is_none() {
        out.replace(&[("elements", Detail::List(&[]))]);
    }
    entries.for_each(|entry| with_details(entry, |details| out.emit("xadd", details)));
}

/// Divides the `xadd` operations of [`value`] into parts.
pub(super) fn parts(kept: &Kept, event_bytes: usize) -> Vec<OperationsPart> {
    fn entries(kept: &Kept, start: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let stream: Option<&Stream> = kept.other().and_then(|value| value.downcast());
        stream.expect("the registry passes a stream").ascending(start)
    }
    let (mut parts, mut rest) =
        (Vec::<OperationsPart>::new(), entries(kept, StreamId::MIN).peekable());
    while let Some(start) = rest.peek().map(|entry| entry.id()) {
        let (kept, mut count, mut bytes) = (kept.clone(), 0, 0);
        while let Some(entry) = rest.next_if(|_| bytes < PART_BYTES) {
            bytes += fields_of(entry).iter().fold(event_bytes, |sum, word| sum + word.len());
            count += 1;
        }
        parts.push(Box::new(move |out| {
            let mut feed = Feed { kind: kept.kind(), deadline: None, is_new: false, out };
            for entry in entries(&kept, start).take(count) {
                with_details(entry, |details| feed.emit("xadd", details));
            }
        }));
    }
    parts
}

/// Describes the edits of a stream that exists.
pub(super) fn edits(edits: Edits<'_>, out: &mut Feed<'_>) {
    let mut batch = out.batch();
    for edit in edits.iter().filter_map(Edit::of_elements) {
        match edit {
            ElementEdit::Put(name, value) => {
                if let Some(Element::Entry(entry)) = Element::decode(name, value) {
                    with_details(entry, |details| batch.emit("xadd", details));
                }
            }
            ElementEdit::Remove(name) => {
                if let Some(Name::Entry(id)) = Name::decode(name) {
                    batch.add("xdel", [id.to_string().into_bytes()]);
                }
            }
            ElementEdit::RemoveOldest(count) => {
                batch.emit("xtrim", &[("count", Detail::Number(count))]);
            }
            ElementEdit::Announce(_) => {}
        }
    }
    batch.flush();
}

/// Calls `emit` with the fields of an entry's `xadd`.
fn with_details(entry: StreamEntry<'_>, emit: impl FnOnce(&[(&'static str, Detail<'_>)])) {
    let (id, fields) = (entry.id().to_string(), fields_of(entry));
    emit(&[("id", Detail::Bytes(id.as_bytes())), ("elements", Detail::List(&slices(&fields)))]);
}
