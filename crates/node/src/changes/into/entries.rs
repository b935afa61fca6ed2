//! Turns events into the entry arguments of CHANGES.APPEND.

use trefoil_store::stream::StreamId;
use trefoil_wire::resp::client::{Value, decode};

/// Generated ids name their writer in the last six digits. These ids have zeros there.
const SEQ_STEP: u64 = 1_000_000;

/// A batch begins up to this many steps after the first free id.
const OFFSET_MAX: u64 = 1 << 24;

/// The first id for a batch that is staged now. CHANGES.APPEND recognizes a repeated batch by its
/// ids, so a random offset keeps them apart from those of the stream's other writers.
pub(super) fn first_id(last: StreamId, now_ms: u64, random: u64) -> StreamId {
    let free = if now_ms > last.ms { StreamId { ms: now_ms, seq: 0 } } else { last };
    let offset = random % OFFSET_MAX * SEQ_STEP;
    id_after(StreamId { seq: free.seq.saturating_add(offset), ..free })
}

fn id_after(id: StreamId) -> StreamId {
    match (id.seq / SEQ_STEP + 1).checked_mul(SEQ_STEP) {
        Some(seq) => StreamId { seq, ..id },
        None => StreamId { ms: id.ms.saturating_add(1), seq: 0 },
    }
}

/// Returns the arguments for events in RESP2, or `None` if they are malformed. Without `id`, the
/// stream generates the ids.
pub(super) fn arguments(mut events: &[u8], mut id: Option<StreamId>) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    while !events.is_empty() {
        let (Value::Array(event), len) = decode(events).ok()?? else { return None };
        let fields = flatten(event)?;
        words.push(id.unwrap_or(StreamId::MIN).to_string().into_bytes());
        words.push((fields.len() / 2).to_string().into_bytes());
        words.extend(fields);
        (events, id) = (&events[len..], id.map(id_after));
    }
    Some(words)
}

/// An array `name` becomes its length, followed by the fields `name.0`, `name.1` and so on.
fn flatten(event: Vec<Value>) -> Option<Vec<Vec<u8>>> {
    let (mut fields, mut event) = (Vec::with_capacity(event.len()), event.into_iter());
    while let Some(name) = event.next() {
        let name = text(name)?;
        match event.next()? {
            Value::Array(items) => {
                fields.extend([name.clone(), items.len().to_string().into_bytes()]);
                for (at, item) in items.into_iter().enumerate() {
                    fields.extend([[&name, format!(".{at}").as_bytes()].concat(), text(item)?]);
                }
            }
            value => fields.extend([name, text(value)?]),
        }
    }
    Some(fields)
}

fn text(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::Bulk(bytes) => Some(bytes),
        Value::Integer(number) => Some(number.to_string().into_bytes()),
        _ => None,
    }
}
