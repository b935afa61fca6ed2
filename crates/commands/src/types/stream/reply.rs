//! Ids and entries in replies.

use trefoil_store::stream::{FieldValue, StreamEntry, StreamId};
use trefoil_wire::resp::{Reply, ReplyTooLong};

pub(super) fn id(out: &mut Reply<'_>, id: StreamId) {
    // Two numbers of up to 20 digits and the dash between them.
    let (mut text, mut digits) = ([b'-'; 41], itoa::Buffer::new());
    let ms = digits.format(id.ms).as_bytes();
    text[..ms.len()].copy_from_slice(ms);
    let at = ms.len() + 1;
    let seq = digits.format(id.seq).as_bytes();
    text[at..at + seq.len()].copy_from_slice(seq);
    out.bulk(&text[..at + seq.len()]);
}

pub(super) fn entry(out: &mut Reply<'_>, entry: StreamEntry<'_>) {
    out.array(2);
    id_and_fields(out, entry);
}

/// An entry of XREADGROUP with CLAIM, with its idle time and delivery count before the call.
pub(super) fn entry_with_history(
    out: &mut Reply<'_>,
    entry: StreamEntry<'_>,
    idle_ms: u64,
    deliveries: u64,
) {
    out.array(4);
    id_and_fields(out, entry);
    out.integer(idle_ms as i64);
    out.integer(deliveries as i64);
}

#[inline]
fn id_and_fields(out: &mut Reply<'_>, entry: StreamEntry<'_>) {
    id(out, entry.id());
    let fields = entry.fields();
    out.array(2 * fields.len());
    for (name, value) in fields {
        out.bulk(name);
        match value {
            FieldValue::Bytes(bytes) => out.bulk(bytes),
            FieldValue::Integer(number) => out.bulk_integer(number),
        }
    }
}

/// An array with one element per item. Stops early if the reply outgrows the client's output limit.
pub(super) fn array<T>(
    out: &mut Reply<'_>,
    items: impl Iterator<Item = T>,
    mut element: impl FnMut(&mut Reply<'_>, T),
) -> Result<(), ReplyTooLong> {
    let (array, mut count) = (out.begin_aggregate(), 0);
    for item in items {
        out.buf.check_len()?;
        element(out, item);
        count += 1;
    }
    out.end_array(array, count);
    Ok(())
}
