//! Writes the stream formats of Redis 7.0 and 7.2.

use trefoil_store::stream::{ConsumerGroup, FieldValue, Stream, StreamEntry, StreamId};

use super::{SAME_FIELDS, UNKNOWN};
use crate::rdb_format::form;
use crate::rdb_format::listpack::Builder;
use crate::rdb_format::string::{put_count, put_string};

/// Redis's default limits for a node. It keeps restored nodes as they are, and trims by whole
/// nodes.
const NODE_ENTRIES_MAX: i64 = 100;
const NODE_BYTES_MAX: usize = 4096;

pub(in crate::types::stream) fn write(out: &mut Vec<u8>, stream: &Stream, form: u8) {
    let (mut nodes, mut count) = (Vec::new(), 0);
    let mut entries = stream.ascending(StreamId::MIN);
    while let Some(first) = entries.next() {
        put_string(&mut nodes, &first.id().to_bytes());
        put_string(&mut nodes, &node(first, &mut entries));
        count += 1;
    }
    out.push(form);
    put_count(out, count);
    out.append(&mut nodes);
    let counters = stream.counters();
    put_count(out, stream.len() as usize);
    for id in [counters.last_id, stream.first_id(), counters.max_deleted_id] {
        put_id(out, id);
    }
    put_count(out, counters.added as usize);
    put_count(out, stream.groups().count());
    for (name, group) in stream.groups() {
        let position = stream.portable_position(group);
        put_string(out, name);
        put_id(out, position.last_id);
        put_count(out, position.entries_read.unwrap_or(UNKNOWN) as usize);
        put_pending(out, group, form);
    }
}

/// The listpack of `first` and as many of the following entries as fit.
fn node<'s>(first: StreamEntry<'s>, rest: &mut impl Iterator<Item = StreamEntry<'s>>) -> Vec<u8> {
    let (mut entries, mut count) = (Builder::default(), 0);
    for entry in std::iter::once(first).chain(rest) {
        put_entry(&mut entries, first, entry);
        count += 1;
        if count == NODE_ENTRIES_MAX || entries.bytes_len() >= NODE_BYTES_MAX {
            break;
        }
    }
    let mut node = Builder::default();
    for number in [count, 0, first.fields().len() as i64] {
        node.integer(number);
    }
    first.fields().for_each(|(name, _)| node.string(name));
    node.integer(0);
    node.extend(&entries);
    node.finish()
}

fn put_entry(node: &mut Builder, first: StreamEntry<'_>, entry: StreamEntry<'_>) {
    let same_fields = entry.fields().map(|(name, _)| name).eq(first.fields().map(|(name, _)| name));
    let fields = entry.fields().len() as i64;
    node.integer(if same_fields { SAME_FIELDS } else { 0 });
    node.integer(entry.id().ms.wrapping_sub(first.id().ms).cast_signed());
    node.integer(entry.id().seq.wrapping_sub(first.id().seq).cast_signed());
    if !same_fields {
        node.integer(fields);
    }
    for (name, value) in entry.fields() {
        if !same_fields {
            node.string(name);
        }
        match value {
            FieldValue::Bytes(bytes) => node.string(bytes),
            FieldValue::Integer(number) => node.integer(number),
        }
    }
    node.integer(if same_fields { fields + 3 } else { 2 * fields + 4 });
}

fn put_pending(out: &mut Vec<u8>, group: &ConsumerGroup, form: u8) {
    put_count(out, group.pending_len() as usize);
    for pending in group.pending_from(StreamId::MIN) {
        out.extend_from_slice(&pending.id.to_bytes());
        out.extend_from_slice(&pending.delivered_ms.to_le_bytes());
        put_count(out, pending.deliveries as usize);
    }
    put_count(out, group.consumers().len());
    for (name, consumer) in group.consumers() {
        put_string(out, name);
        out.extend_from_slice(&consumer.activity().seen_ms.to_le_bytes());
        if form >= form::STREAM_ACTIVE {
            out.extend_from_slice(&consumer.activity().active_ms.unwrap_or(UNKNOWN).to_le_bytes());
        }
        put_count(out, consumer.pending_len() as usize);
        consumer.pending_ids(StreamId::MIN).for_each(|id| out.extend_from_slice(&id.to_bytes()));
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_count(out, id.ms as usize);
    put_count(out, id.seq as usize);
}
