//! The commands that repeat edits of a stream on a Redis replica.

use std::borrow::Cow;
use std::fmt::Display;

use trefoil_store::record::{Edit, Edits};
use trefoil_store::stream::{Element, Name, Pending, StreamEntry};

use crate::types::RedisCommands;

/// A script that removes the `ARGV[1]` oldest entries. The importer recognizes its exact text.
pub const STREAM_TRIM: &[u8] =
    b"redis.call('XTRIM',KEYS[1],'MAXLEN',redis.call('XLEN',KEYS[1])-ARGV[1])";

/// Translates edits of a stream that exists.
pub(super) fn edits(out: RedisCommands<'_>, key: &[u8], edits: Edits<'_>) {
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
                Some(Name::Group(group)) => out(&[b"XGROUP", b"CREATE", key, group, b"0"]),
                Some(Name::Consumer(group, consumer)) => {
                    out(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer]);
                }
                _ => {}
            },
            Edit::Remove(name) => match Name::decode(name) {
                Some(Name::Entry(id)) => {
                    follows_entry = true;
                    out(&[b"XDEL", key, &text(id)]);
                }
                Some(Name::Group(group)) => {
                    destroyed = Some(group);
                    out(&[b"XGROUP", b"DESTROY", key, group]);
                }
                Some(Name::Consumer(group, consumer)) if destroyed != Some(group) => {
                    out(&[b"XGROUP", b"DELCONSUMER", key, group, consumer]);
                }
                Some(Name::Pending(group, id)) if destroyed != Some(group) => {
                    out(&[b"XACK", key, group, &text(id)]);
                }
                _ => {}
            },
            Edit::RemoveRange(_, count) => {
                out(&[b"EVAL", STREAM_TRIM, b"1", key, &text(count)]);
            }
            _ => {}
        }
    }
}

fn put_element(out: RedisCommands<'_>, key: &[u8], element: Element<'_>) {
    match element {
        Element::Entry(entry) => {
            emit(out, &[b"XADD", key, &text(entry.id())], &fields_of(entry));
        }
        Element::Counters(_, counters) => {
            let (last, added) = (text(counters.last_id), text(counters.added));
            let deleted = text(counters.max_deleted_id);
            out(&[b"XSETID", key, &last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted]);
        }
        Element::Group(group, position) => {
            let (last, read) =
                (text(position.last_id), position.entries_read.map_or(text(-1), text));
            out(&[b"XGROUP", b"SETID", key, group, &last, b"ENTRIESREAD", &read]);
        }
        Element::Pending(group, Pending { id, consumer, delivered_ms, deliveries }) => emit(
            out,
            &[b"XCLAIM", key, group, consumer, b"0", &text(id), b"FORCE", b"JUSTID"],
            &[text("TIME"), text(delivered_ms), text("RETRYCOUNT"), text(deliveries)],
        ),
        Element::Acknowledged(group, id) => out(&[b"XACK", key, group, &text(id)]),
        // Redis does not replicate a consumer's activity, and single-leader mode has no cursors.
        Element::Consumer(..) | Element::Cursor(..) => {}
    }
}

/// The fields and values of an entry, as XADD takes them.
pub(super) fn fields_of(entry: StreamEntry<'_>) -> Vec<Cow<'_, [u8]>> {
    entry.fields().flat_map(|(name, value)| [name.into(), value.to_bytes()]).collect()
}

fn emit(out: RedisCommands<'_>, words: &[&[u8]], more: &[impl AsRef<[u8]>]) {
    out(&words.iter().copied().chain(more.iter().map(AsRef::as_ref)).collect::<Vec<_>>());
}

fn text(value: impl Display) -> Vec<u8> {
    value.to_string().into_bytes()
}
