//! A stream as the log, snapshots and merging see it: a map from names to values
//! (docs/formats/record.md).
//!
//! Concurrent writes of any element but an entry resolve to the bytewise largest value. The values
//! are laid out so that this picks the furthest cursor, the latest delivery, and an acknowledgement
//! over any delivery.

use super::bytes::{
    put_framed, put_varint, take_array, take_bytes, take_id, take_u64, take_varint,
};
use super::{Source, StreamEntry, StreamId};

const COUNTERS: u8 = 0;
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const CURSOR: u8 = 3;
const CONSUMER: u8 = 4;
const PENDING: u8 = 5;

/// The first byte of a pending entry's value.
const DELIVERED: u8 = 0;
const ACKNOWLEDGED: u8 = 1;

/// Whether this encoded name belongs to an entry.
pub(super) fn is_entry(name: &[u8]) -> bool {
    name.first() == Some(&ENTRY)
}

/// The history of a stream, or one source's share of it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counters {
    /// The largest id generated. New entries need a larger one.
    pub last_id: StreamId,
    /// Entries ever added.
    pub added: u64,
    /// The largest id removed by XDEL.
    pub max_deleted_id: StreamId,
    /// How often a group was repositioned or destroyed; see [`Cursor::generation`].
    pub resets: u64,
}

/// The position of a consumer group.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Position {
    /// No entry up to this id is delivered as new.
    pub last_id: StreamId,
    /// How many of the entries ever added the group has passed, if that is known.
    pub entries_read: Option<u64>,
}

/// A group's progress through the entries of one source, in multi-leader and leaderless modes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Cursor {
    /// [`Counters::resets`] when the group was positioned. It lets a rewind win over a concurrent
    /// read.
    pub generation: u64,
    /// The source's entries up to this id were delivered.
    pub last_id: StreamId,
}

/// A consumer's last activity, in Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Activity {
    /// Its last attempt to read or claim.
    pub seen_ms: u64,
    /// Its last successful attempt.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and not yet acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pending<'a> {
    /// The entry's id. The entry itself may have been deleted.
    pub id: StreamId,
    /// The consumer that owns it.
    pub consumer: &'a [u8],
    /// The time of the last delivery, in Unix milliseconds.
    pub delivered_ms: u64,
    /// The number of deliveries.
    pub deliveries: u64,
}

/// Identifies an element within a stream. A leading byte string is the name of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Name<'a> {
    /// The counters of a source.
    Counters(Source),
    /// An entry.
    Entry(StreamId),
    /// A consumer group.
    Group(&'a [u8]),
    /// A group's cursor for a source.
    Cursor(&'a [u8], Source),
    /// A consumer of a group.
    Consumer(&'a [u8], &'a [u8]),
    /// A pending entry of a group.
    Pending(&'a [u8], StreamId),
}

/// A [`Name`] with its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Element<'a> {
    /// The counters of a source.
    Counters(Source, Counters),
    /// An entry.
    Entry(StreamEntry<'a>),
    /// A consumer group.
    Group(&'a [u8], Position),
    /// A group's cursor for a source.
    Cursor(&'a [u8], Source, Cursor),
    /// A consumer of a group.
    Consumer(&'a [u8], &'a [u8], Activity),
    /// A pending entry of a group.
    Pending(&'a [u8], Pending<'a>),
    /// The tombstone of a pending entry. A stream never stores it: it lives in the CRDT metadata
    /// until it is causally stable, and overrules concurrent deliveries and claims there.
    Acknowledged(&'a [u8], StreamId),
}

impl<'a> Name<'a> {
    /// Returns `None` if the bytes are not a name.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Name<'a>> {
        let (&tag, mut rest) = bytes.split_first()?;
        Some(match tag {
            COUNTERS => Name::Counters(Source(u32::from_be_bytes(rest.try_into().ok()?))),
            ENTRY => Name::Entry(StreamId::from_bytes(rest.try_into().ok()?)),
            GROUP => Name::Group(rest),
            CURSOR => {
                let (group, source) = rest.split_last_chunk()?;
                Name::Cursor(group, Source(u32::from_be_bytes(*source)))
            }
            CONSUMER => Name::Consumer(take_bytes(&mut rest)?, rest),
            PENDING => {
                let (group, id) = rest.split_last_chunk()?;
                Name::Pending(group, StreamId::from_bytes(*id))
            }
            _ => return None,
        })
    }

    /// Appends the name, preceded by its length.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_framed(out, |out| self.encode_unframed(out));
    }

    #[inline]
    pub(super) fn encode_unframed(self, out: &mut Vec<u8>) {
        #[inline(always)]
        fn put(out: &mut Vec<u8>, tag: u8, group: &[u8], rest: &[u8]) {
            out.push(tag);
            out.extend_from_slice(group);
            out.extend_from_slice(rest);
        }
        match self {
            Name::Counters(source) => put(out, COUNTERS, &[], &source.0.to_be_bytes()),
            Name::Entry(id) => put(out, ENTRY, &[], &id.to_bytes()),
            Name::Group(group) => put(out, GROUP, group, &[]),
            Name::Cursor(group, source) => put(out, CURSOR, group, &source.0.to_be_bytes()),
            Name::Consumer(group, consumer) => {
                out.push(CONSUMER);
                super::bytes::put_bytes(out, group);
                out.extend_from_slice(consumer);
            }
            Name::Pending(group, id) => put(out, PENDING, group, &id.to_bytes()),
        }
    }
}

impl<'a> Element<'a> {
    /// The name under which it is stored.
    #[must_use]
    pub fn name(&self) -> Name<'a> {
        match *self {
            Element::Counters(source, _) => Name::Counters(source),
            Element::Entry(entry) => Name::Entry(entry.id()),
            Element::Group(group, _) => Name::Group(group),
            Element::Cursor(group, source, _) => Name::Cursor(group, source),
            Element::Consumer(group, consumer, _) => Name::Consumer(group, consumer),
            Element::Pending(group, Pending { id, .. }) | Element::Acknowledged(group, id) => {
                Name::Pending(group, id)
            }
        }
    }

    /// Returns `None` if the name or the value is malformed.
    #[must_use]
    pub fn decode(name: &'a [u8], mut value: &'a [u8]) -> Option<Element<'a>> {
        let rest = &mut value;
        let element = match Name::decode(name)? {
            Name::Counters(source) => {
                let (last_id, added) = (take_id(rest)?, take_varint(rest)?);
                let max_deleted_id = StreamId { ms: take_varint(rest)?, seq: take_varint(rest)? };
                let resets = take_varint(rest)?;
                Element::Counters(source, Counters { last_id, added, max_deleted_id, resets })
            }
            Name::Entry(id) => Element::Entry(StreamEntry::decode(id, std::mem::take(rest))?),
            Name::Group(group) => {
                let (last_id, entries_read) = (take_id(rest)?, take_varint(rest)?.checked_sub(1));
                Element::Group(group, Position { last_id, entries_read })
            }
            Name::Cursor(group, source) => {
                let cursor = Cursor { generation: take_u64(rest)?, last_id: take_id(rest)? };
                Element::Cursor(group, source, cursor)
            }
            Name::Consumer(group, consumer) => {
                let (seen_ms, active_ms) = (take_u64(rest)?, take_u64(rest)?.checked_sub(1));
                Element::Consumer(group, consumer, Activity { seen_ms, active_ms })
            }
            Name::Pending(group, id) => match take_array(rest)? {
                [ACKNOWLEDGED] => Element::Acknowledged(group, id),
                [DELIVERED] => {
                    let (delivered_ms, deliveries) = (take_u64(rest)?, take_varint(rest)?);
                    let consumer = std::mem::take(rest);
                    Element::Pending(group, Pending { id, consumer, delivered_ms, deliveries })
                }
                _ => return None,
            },
        };
        rest.is_empty().then_some(element)
    }

    /// Appends the name and the value, each preceded by its length.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.name().encode(out);
        put_framed(out, |out| self.encode_value(out));
    }

    pub(crate) fn encode_value(&self, out: &mut Vec<u8>) {
        let optional = |number: Option<u64>| number.map_or(0, |number| number.saturating_add(1));
        match *self {
            Element::Counters(_, Counters { last_id, added, max_deleted_id, resets }) => {
                out.extend_from_slice(&last_id.to_bytes());
                for number in [added, max_deleted_id.ms, max_deleted_id.seq, resets] {
                    put_varint(out, number);
                }
            }
            Element::Entry(StreamEntry(item)) => {
                out.extend_from_slice(item.header);
                out.extend_from_slice(item.body);
            }
            Element::Group(_, position) => {
                out.extend_from_slice(&position.last_id.to_bytes());
                put_varint(out, optional(position.entries_read));
            }
            Element::Cursor(_, _, cursor) => {
                out.extend_from_slice(&cursor.generation.to_be_bytes());
                out.extend_from_slice(&cursor.last_id.to_bytes());
            }
            Element::Consumer(_, _, activity) => {
                out.extend_from_slice(&activity.seen_ms.to_be_bytes());
                out.extend_from_slice(&optional(activity.active_ms).to_be_bytes());
            }
            Element::Pending(_, pending) => {
                out.push(DELIVERED);
                out.extend_from_slice(&pending.delivered_ms.to_be_bytes());
                put_varint(out, pending.deliveries);
                out.extend_from_slice(pending.consumer);
            }
            Element::Acknowledged(..) => out.push(ACKNOWLEDGED),
        }
    }
}
