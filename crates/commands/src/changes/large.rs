//! Describes stored values, large ones in parts that are encoded when the client can take them.
//!
//! Invariant: the operations are those that [`describe`] emits for the effect that puts the value.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use trefoil_store::Kind;
use trefoil_store::collection::{Content, split_positioned};
use trefoil_store::record::{Edit, Effect};
use trefoil_store::txn::{DetachedValue, Kept};

use super::collections::{element_words, emit, hex};
use super::describe;
use crate::feed::{EVENT_BYTES, Feed, LargeDetail, Operation, PART_BYTES, Streamed, WordsPart};
use crate::types::spec_of;

/// The approximate bytes that RESP adds to an element.
const FRAMING_BYTES: usize = 16;

/// Emits the operations for a key's whole value.
pub fn describe_value(value: &DetachedValue, is_merged: bool, out: &mut dyn FnMut(Operation<'_>)) {
    if let Some(other) = value.collection().and_then(Kept::other) {
        let (of, deadline) = (other.data_type(), value.deadline());
        let feed = &mut Feed { kind: Kind::Other(of), deadline, is_new: false, out };
        return spec_of(of).feed_value(other, feed);
    }
    let mut bytes = Vec::new();
    value.encode(0, b"", &mut bytes);
    describe(&Effect::decode(&mut &bytes[..]).expect("it was encoded here"), is_merged, out);
}

/// Like [`describe_value`], without copying the value. Returns `None` if it cannot be divided.
#[must_use]
pub fn describe_in_parts(
    value: &DetachedValue,
    key_len: usize,
    is_merged: bool,
) -> Option<Vec<Streamed>> {
    let whole = |op, kind, mut details: Vec<_>| {
        details.extend(value.deadline().map(|at| ("expires", LargeDetail::Number(at))));
        vec![Streamed::Large(op, kind, details)]
    };
    let Some(kept) = value.collection() else {
        let string = LargeDetail::Bytes(Arc::clone(value.shared_string()?));
        return Some(whole("set", Kind::String, vec![("value", string)]));
    };
    let (kind, event_bytes) = (kept.kind(), EVENT_BYTES + key_len);
    if let Kind::Other(of) = kind {
        let mut all = whole("replace", kind, vec![("elements", LargeDetail::List(Vec::new()))]);
        all.extend(spec_of(of).feed_parts(kept, event_bytes)?.into_iter().map(Streamed::Small));
        return Some(all);
    }
    let elements = list(kept, 0..kept.len(), move |edit, out| {
        element_words(edit, is_merged, |word| out(&word));
    });
    let mut details = vec![("elements", elements)];
    if kind == Kind::List && is_merged {
        let positions = list(kept, 0..kept.len(), |edit, out| {
            if let Edit::Append(element) = edit {
                out(&hex(split_positioned(element).0));
            }
        });
        details.push(("positions", positions));
    }
    let mut all = whole("replace", kind, details);
    if kind == Kind::Hash {
        expiring_fields(kept, event_bytes, &mut all);
    }
    Some(all)
}

/// Visits a range of elements with their indexes. The range is not empty.
fn for_each(kept: &Kept, range: &Range<u64>, mut visit: impl FnMut(u64, Content<'_>)) {
    let mut index = range.start;
    kept.walk(index, |element| {
        visit(index, element);
        index += 1;
        if index < range.end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
}

/// The array of what `words` emits for a range of elements.
fn list(
    kept: &Kept,
    range: Range<u64>,
    words: impl Fn(Edit<'_>, &mut dyn FnMut(&[u8])) + Copy + Send + 'static,
) -> LargeDetail {
    let (mut parts, mut start, mut bytes) = (Vec::<WordsPart>::new(), range.start, 0);
    for_each(kept, &range, |index, element| {
        bytes += element.elements().len() + FRAMING_BYTES;
        if bytes >= PART_BYTES || index + 1 == range.end {
            let (kept, part) = (kept.clone(), start..index + 1);
            (start, bytes) = (part.end, 0);
            parts.push(Box::new(move |out| {
                for_each(&kept, &part, |_, it| Edit::of_content(it).for_each(|it| words(it, out)));
            }));
        }
    });
    LargeDetail::List(parts)
}

/// The fields of one `hset`: those that expire at one time, up to the next that expires at another.
struct Run {
    start: u64,
    deadline: u64,
    /// Includes the fields without an expiry in between, which take time to skip.
    bytes: usize,
}

/// Appends the `hset` operations that follow the `replace` of a hash.
fn expiring_fields(kept: &Kept, event_bytes: usize, all: &mut Vec<Streamed>) {
    // The start and the size of the short runs that are in no part yet.
    let mut pending = None::<(u64, usize)>;
    let mut end_run = |Run { start, deadline, bytes }: Run, end: u64| {
        if bytes >= PART_BYTES {
            all.extend(pending.take().map(|(first, _)| short_runs(kept, first..start)));
            let fields = list(kept, start..end, |edit, out| {
                if matches!(edit, Edit::SetUntil(..)) {
                    element_words(edit, false, |word| out(&word));
                }
            });
            let details = vec![("elements", fields), ("expires", LargeDetail::Number(deadline))];
            return all.push(Streamed::Large("hset", Kind::Hash, details));
        }
        pending.get_or_insert((start, 0)).1 += bytes + event_bytes;
        let full = pending.take_if(|(_, bytes)| *bytes >= PART_BYTES || end == kept.len());
        all.extend(full.map(|(first, _)| short_runs(kept, first..end)));
    };
    let mut run = None::<Run>;
    for_each(kept, &(0..kept.len()), |index, element| {
        if let Some(Edit::SetUntil(.., deadline)) = Edit::of_content(element).next()
            && run.as_ref().is_none_or(|run| run.deadline != deadline)
            && let Some(ended) = run.replace(Run { start: index, deadline, bytes: 0 })
        {
            end_run(ended, index);
        }
        if let Some(run) = &mut run {
            run.bytes += element.elements().len() + FRAMING_BYTES;
        }
    });
    if let Some(last) = run {
        end_run(last, kept.len());
    }
}

fn short_runs(kept: &Kept, range: Range<u64>) -> Streamed {
    let kept = kept.clone();
    Streamed::Small(Box::new(move |out| {
        let mut fields = Vec::new();
        for_each(&kept, &range, |_, field| fields.extend_from_slice(field.elements()));
        let fields = Content::new(Kind::Hash, &fields).expect("the store has encoded them");
        let expiring = Edit::of_content(fields).filter(|edit| matches!(edit, Edit::SetUntil(..)));
        emit(expiring, false, &mut Feed { kind: Kind::Hash, deadline: None, is_new: false, out });
    }))
}
