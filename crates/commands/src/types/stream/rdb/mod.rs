//! Streams in DUMP payloads.
//!
//! ```text
//! stream    count, nodes; length; last id; [first id; largest deleted id; entries added];
//!           count, groups
//! node      its base id as a string of 16 bytes; a listpack:
//!           live entries, deleted entries, count, the shared field names, 0, then the entries
//! entry     flags, ms and seq relative to the base, (values | count, names and values),
//!           words in this entry
//! group     name; last id; [entries read]; count, pending entries; count, consumers
//! pending   16 bytes id, u64 delivery time, deliveries
//! consumer  name, u64 seen time, {u64 active time}, count, ids of 16 bytes
//! ```
//! Fields in brackets exist since Redis 7.0, the one in braces since 7.2.

mod read;
#[cfg(test)]
mod tests;
mod write;

pub(super) use read::read;
pub(super) use write::write;

/// Flags of an entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Stands for a time or a count that is not known.
const UNKNOWN: u64 = u64::MAX;
