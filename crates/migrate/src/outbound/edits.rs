//! The Redis commands for edits of a collection.
//!
//! The log addresses lists and trims streams by position. Where no Redis command does that, the
//! replica runs a short script that looks up the missing length or neighbor.

use std::fmt::Display;

use trefoil_store::Kind;
use trefoil_store::record::{Edit, Edits};
use trefoil_store::stream::{Element, Name, Pending};
use trefoil_wire::resp::client::encode_command;
use trefoil_wire::resp::format_double;

/// Inserts `ARGV[2]` before index `ARGV[1]`, using a marker that the list does not contain as the pivot.
const LIST_INSERT: &[u8] = b"local r,k,i,m=redis.call,KEYS[1],ARGV[1]+0,'\\0trefoil' \
    while r('LPOS',k,m) do m=m..'.' end \
    local old=r('LINDEX',k,i) r('LSET',k,i,m) r('LINSERT',k,'AFTER',m,old) r('LSET',k,i,ARGV[2])";
/// Removes ranges, each given as a start above 0 and a count, in descending order.
const LIST_REMOVE: &[u8] = b"local r,k,m=redis.call,KEYS[1],'\\0trefoil' local n=r('LLEN',k) \
    if #ARGV==2 and ARGV[1]+ARGV[2]>=n then return r('LTRIM',k,0,ARGV[1]-1) end \
    while r('LPOS',k,m) do m=m..'.' end \
    for a=1,#ARGV,2 do for i=ARGV[a],math.min(n,ARGV[a]+ARGV[a+1])-1 do r('LSET',k,i,m) end end \
    r('LREM',k,0,m)";
/// Removes the `ARGV[1]` oldest entries.
const STREAM_TRIM: &[u8] =
    b"redis.call('XTRIM',KEYS[1],'MAXLEN',redis.call('XLEN',KEYS[1])-ARGV[1])";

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
pub(super) fn collection(out: &mut Commands, key: &[u8], edits: Edits<'_>) {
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

/// Translates edits of a stream that exists.
pub(super) fn stream(out: &mut Commands, key: &[u8], edits: Edits<'_>) {
    let (mut destroyed, mut follows_entry) = (None, false);
    for edit in edits.iter() {
        let counters_are_implied = std::mem::take(&mut follows_entry);
        match edit {
            Edit::Set(name, value) => match Element::decode(name, value) {
                Some(Element::Counters(..)) if counters_are_implied => {}
                Some(element) => {
                    follows_entry = matches!(element, Element::Entry(_));
                    put_element(out, key, element);
                }
                None => {}
            },
            Edit::Add(name) => match Name::decode(name) {
                Some(Name::Group(group)) => out.push(&[b"XGROUP", b"CREATE", key, group, b"0"]),
                Some(Name::Consumer(group, consumer)) => {
                    out.push(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer]);
                }
                _ => {}
            },
            Edit::Remove(name) => match Name::decode(name) {
                Some(Name::Entry(id)) => {
                    follows_entry = true;
                    out.push(&[b"XDEL", key, &text(id)]);
                }
                Some(Name::Group(group)) => {
                    destroyed = Some(group);
                    out.push(&[b"XGROUP", b"DESTROY", key, group]);
                }
                Some(Name::Consumer(group, consumer)) if destroyed != Some(group) => {
                    out.push(&[b"XGROUP", b"DELCONSUMER", key, group, consumer]);
                }
                Some(Name::Pending(group, id)) if destroyed != Some(group) => {
                    out.push(&[b"XACK", key, group, &text(id)]);
                }
                _ => {}
            },
            Edit::RemoveRange(_, count) => {
                out.push(&[b"EVAL", STREAM_TRIM, b"1", key, &text(count)]);
            }
            _ => {}
        }
    }
}

fn put_element(out: &mut Commands, key: &[u8], element: Element<'_>) {
    match element {
        Element::Entry(entry) => {
            let fields: Vec<_> =
                entry.fields().flat_map(|(name, value)| [name.into(), value.to_bytes()]).collect();
            out.push_with(&[b"XADD", key, &text(entry.id())], &fields);
        }
        Element::Counters(_, counters) => {
            let (last, added) = (text(counters.last_id), text(counters.added));
            let deleted = text(counters.max_deleted_id);
            out.push(&[b"XSETID", key, &last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted]);
        }
        Element::Group(group, position) => {
            let (last, read) =
                (text(position.last_id), position.entries_read.map_or(text(-1), text));
            out.push(&[b"XGROUP", b"SETID", key, group, &last, b"ENTRIESREAD", &read]);
        }
        Element::Pending(group, Pending { id, consumer, delivered_ms, deliveries }) => out
            .push_with(
                &[b"XCLAIM", key, group, consumer, b"0", &text(id), b"FORCE", b"JUSTID"],
                &[text("TIME"), text(delivered_ms), text("RETRYCOUNT"), text(deliveries)],
            ),
        Element::Acknowledged(group, id) => out.push(&[b"XACK", key, group, &text(id)]),
        // Redis does not replicate a consumer's activity, and single-leader mode has no cursors.
        Element::Consumer(..) | Element::Cursor(..) => {}
    }
}
