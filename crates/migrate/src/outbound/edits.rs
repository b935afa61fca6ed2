//! The Redis commands for edits of a collection.
//!
//! The log addresses lists and trims streams by position. Where no Redis command does that, the
//! replica runs a short script that looks up the missing length or neighbor.

use std::fmt::Display;

use trefoil_commands::rdb::{FIELD_DEADLINE_MAX, Flavor};
use trefoil_store::Kind;
use trefoil_store::record::{Edit, Edits};
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::format_double;

use crate::stand_ins::{LIST_INSERT, LIST_REMOVE};

/// Encoded commands.
#[derive(Default)]
pub(super) struct Commands {
    pub(super) bytes: Vec<u8>,
    pub(super) count: usize,
}

impl Commands {
    pub(super) fn push(&mut self, words: &[&[u8]]) {
        encode_command(&mut self.bytes, words);
        self.count += 1;
    }

    fn push_with(&mut self, words: &[&[u8]], more: &[impl AsRef<[u8]>]) {
        self.push(&words.iter().copied().chain(more.iter().map(AsRef::as_ref)).collect::<Vec<_>>());
    }
}

pub(super) fn text(value: impl Display) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// Translates edits of a list, a set, a hash or a sorted set.
pub(super) fn collection(out: &mut Commands, key: &[u8], edits: Edits<'_>, flavor: Flavor) {
    let (kind, mut edits) = (edits.kind(), edits.iter().peekable());
    while let Some(edit) = edits.next() {
        match edit {
            Edit::Append(value) => out.push(&[b"RPUSH", key, value]),
            Edit::Insert(0, value) => out.push(&[b"LPUSH", key, value]),
            Edit::Insert(index, value) => {
                out.push(&[b"EVAL", LIST_INSERT, b"1", key, &text(index), value]);
            }
            Edit::Replace(index, value) => out.push(&[b"LSET", key, &text(index), value]),
            Edit::RemoveRange(0, count) => out.push(&[b"LTRIM", key, &text(count), b"-1"]),
            Edit::RemoveRange(mut lowest, count) => {
                // One script for a whole LREM, so that the replica scans the list once.
                let mut ranges = vec![text(lowest), text(count)];
                while let Some(&Edit::RemoveRange(start @ 1.., count)) = edits.peek()
                    && start.saturating_add(count) <= lowest
                {
                    ranges.extend([text(start), text(count)]);
                    lowest = start;
                    edits.next();
                }
                out.push_with(&[b"EVAL", LIST_REMOVE, b"1", key], &ranges);
            }
            Edit::Add(member) => out.push(&[b"SADD", key, member]),
            Edit::Set(field, value) => out.push(&[b"HSET", key, field, value]),
            Edit::SetUntil(field, value, at) => {
                out.push(&[b"HSET", key, field, value]);
                let at = if flavor == Flavor::Redis { at.min(FIELD_DEADLINE_MAX) } else { at };
                out.push(&[b"HPEXPIREAT", key, &text(at), b"FIELDS", b"1", field]);
            }
            Edit::Score(member, score) => {
                let mut digits = Vec::new();
                format_double(score.value(), &mut digits);
                out.push(&[b"ZADD", key, &digits, member]);
            }
            Edit::Remove(name) if kind == Kind::Set => out.push(&[b"SREM", key, name]),
            Edit::Remove(name) if kind == Kind::Hash => out.push(&[b"HDEL", key, name]),
            Edit::Remove(name) => out.push(&[b"ZREM", key, name]),
        }
    }
}
