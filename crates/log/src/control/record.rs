//! The records in a batch, and their encoding.

use crate::cursor::Cursor;

/// One change to the store. Only the caller interprets the payloads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ControlRecord {
    /// Replaces the hard state.
    Hard(Vec<u8>),
    /// Removes the entries from an index on.
    Truncate {
        /// The first index to remove.
        from: u64,
    },
    /// Appends an entry.
    Entry {
        /// The last entry's index plus one. Without entries, the snapshot's index plus one, or 1 if
        /// there is no snapshot either.
        index: u64,
        /// The entry's payload.
        bytes: Vec<u8>,
    },
    /// Replaces the snapshot. If the entries end before its index, all of them are dropped, since
    /// no entry could follow them.
    Snapshot {
        /// The last entry that the snapshot covers. It never decreases.
        index: u64,
        /// Entries below this index are dropped, even those after the snapshot. Any that remain
        /// must start at or before `index + 1`. `u64::MAX` keeps none.
        keep_from: u64,
        /// The snapshot's payload.
        bytes: Vec<u8>,
    },
    /// Discards all earlier state, because the node joins another cluster.
    Reset,
}

const HARD: u8 = 1;
const TRUNCATE: u8 = 2;
const ENTRY: u8 = 3;
const SNAPSHOT: u8 = 4;
const RESET: u8 = 5;

/// Appends the encoded records, which form a batch's body, to `out`.
pub fn encode_records(records: &[ControlRecord], out: &mut Vec<u8>) {
    for record in records {
        match record {
            ControlRecord::Hard(bytes) => put_hard(out, bytes),
            ControlRecord::Truncate { from } => {
                out.push(TRUNCATE);
                out.extend_from_slice(&from.to_le_bytes());
            }
            ControlRecord::Entry { index, bytes } => put_entry(out, *index, bytes),
            ControlRecord::Snapshot { index, keep_from, bytes } => {
                put_snapshot(out, *index, *keep_from, bytes);
            }
            ControlRecord::Reset => out.push(RESET),
        }
    }
}

/// Decodes a batch's body. Returns `None` if it is malformed.
#[must_use]
pub fn decode_records(body: &[u8]) -> Option<Vec<ControlRecord>> {
    let mut cursor = Cursor::new(body);
    let mut records = Vec::new();
    while !cursor.is_empty() {
        records.push(decode_record(&mut cursor)?);
    }
    Some(records)
}

fn decode_record(cursor: &mut Cursor<'_>) -> Option<ControlRecord> {
    Some(match cursor.u8()? {
        HARD => ControlRecord::Hard(take_bytes(cursor)?),
        TRUNCATE => ControlRecord::Truncate { from: cursor.u64()? },
        ENTRY => ControlRecord::Entry { index: cursor.u64()?, bytes: take_bytes(cursor)? },
        SNAPSHOT => ControlRecord::Snapshot {
            index: cursor.u64()?,
            keep_from: cursor.u64()?,
            bytes: take_bytes(cursor)?,
        },
        RESET => ControlRecord::Reset,
        _ => return None,
    })
}

pub(super) fn put_hard(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(HARD);
    put_bytes(out, bytes);
}

pub(super) fn put_entry(out: &mut Vec<u8>, index: u64, bytes: &[u8]) {
    out.push(ENTRY);
    out.extend_from_slice(&index.to_le_bytes());
    put_bytes(out, bytes);
}

pub(super) fn put_snapshot(out: &mut Vec<u8>, index: u64, keep_from: u64, bytes: &[u8]) {
    out.push(SNAPSHOT);
    out.extend_from_slice(&index.to_le_bytes());
    out.extend_from_slice(&keep_from.to_le_bytes());
    put_bytes(out, bytes);
}

/// If the length overflows `u32`, the batch is too large as well, and is rejected before it is
/// written.
fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

fn take_bytes(cursor: &mut Cursor<'_>) -> Option<Vec<u8>> {
    let len = cursor.u32()?;
    cursor.take(len as usize).map(<[u8]>::to_vec)
}
