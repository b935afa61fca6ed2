//! Parses and validates the stream formats of Redis 5.0 to 8.8.
//!
//! A payload stores field, group and consumer names once, but the log repeats them for each entry.
//! Every repetition is charged to [`Input::room`], so a small payload cannot expand without limit.

use std::collections::BTreeMap;

use trefoil_store::stream::{
    Activity, Counters, Element, Pending, Position, Source, Stream, StreamEntry, StreamId,
};

use super::{DELETED, SAME_FIELDS, UNKNOWN};
use crate::numbers::parse_i64;
use crate::rdb_format::input::Input;
use crate::rdb_format::{form, listpack, skip};
use crate::words::Words;

/// Returns `None` if the input is not a consistent stream in this form.
pub(in crate::types::stream) fn read(form: u8, input: &mut Input<'_>) -> Option<Stream> {
    let mut stream = Stream::default();
    for _ in 0..input.count()? {
        read_node(input, &mut stream)?;
    }
    let (len, last_id) = (number(input)?, id(input)?);
    let mut counters = Counters { last_id, added: len, ..Counters::default() };
    if form >= form::STREAM_COUNTED {
        let _first_id = id(input)?;
        counters.max_deleted_id = id(input)?;
        counters.added = number(input)?;
    }
    require(len == stream.len() && stream.last_entry_id() <= Some(last_id))?;
    stream.put(Element::Counters(Source::LEADER, counters));
    for _ in 0..input.count()? {
        read_group(form, input, &mut stream)?;
    }
    if form >= form::STREAM_PRODUCERS {
        skip::producers(input)?;
    }
    Some(stream)
}

fn read_node(input: &mut Input<'_>, stream: &mut Stream) -> Option<()> {
    let base = StreamId::from_bytes(input.string()?[..].try_into().ok()?);
    let mut words = Words::default();
    listpack::read(&input.string()?, &mut words)?;
    let words = &mut words.iter();
    let (live, deleted) = (count(words)?, count(words)?);
    let shared: Vec<&[u8]> = (0..count(words)?).map(|_| words.next()).collect::<Option<_>>()?;
    require(count(words)? == 0)?;
    let (len_before, mut fields, mut buffer) = (stream.len(), Vec::new(), Vec::new());
    for _ in 0..live.checked_add(deleted)? {
        let flags = integer(words)?;
        let ms = base.ms.wrapping_add_signed(integer(words)?);
        let id = StreamId { ms, seq: base.seq.wrapping_add_signed(integer(words)?) };
        fields.clear();
        if flags & SAME_FIELDS == 0 {
            for _ in 0..count(words)? {
                fields.push((words.next()?, words.next()?));
            }
        } else {
            for &name in &shared {
                input.room = input.room.checked_sub(name.len())?;
                fields.push((name, words.next()?));
            }
        }
        let _words_in_entry = count(words)?;
        if flags & DELETED == 0 {
            require(!fields.is_empty() && id > stream.last_entry_id().unwrap_or_default())?;
            let entry =
                StreamEntry::encode(&mut buffer, Source::LEADER, id, fields.iter().copied());
            stream.put(Element::Entry(entry));
        }
    }
    require(words.next().is_none() && stream.len() - len_before == live)
}

fn read_group(form: u8, input: &mut Input<'_>, stream: &mut Stream) -> Option<()> {
    let (group, last_id) = (input.string()?, id(input)?);
    let entries_read = if form >= form::STREAM_COUNTED { known(number(input)?) } else { None };
    require(stream.group(&group).is_none())?;
    stream.put(Element::Group(&group, Position { last_id, entries_read }));
    let mut unowned = BTreeMap::new();
    for _ in 0..input.count()? {
        let id = StreamId::from_bytes(input.array()?);
        let pending =
            Pending { id, consumer: &[], delivered_ms: time(input)?, deliveries: number(input)? };
        require(unowned.insert(id, pending).is_none())?;
    }
    for _ in 0..input.count()? {
        let (consumer, seen_ms) = (input.string()?, time(input)?);
        let active_ms = known(if form >= form::STREAM_ACTIVE { time(input)? } else { seen_ms });
        let owned = input.count()?;
        let repeated = owned.checked_add(1)?.checked_mul(group.len() + consumer.len())?;
        input.room = input.room.checked_sub(repeated)?;
        require(stream.group(&group)?.consumer(&consumer).is_none())?;
        stream.put(Element::Consumer(&group, &consumer, Activity { seen_ms, active_ms }));
        for _ in 0..owned {
            let pending = unowned.remove(&StreamId::from_bytes(input.array()?))?;
            stream.put(Element::Pending(&group, Pending { consumer: &consumer, ..pending }));
        }
    }
    // Released entries stay claimable: they go to the consumer with the empty name.
    let released = if form >= form::STREAM_RELEASED { input.count()? } else { 0 };
    input.room = input.room.checked_sub(released.checked_mul(group.len())?)?;
    for _ in 0..released {
        let pending = unowned.remove(&StreamId::from_bytes(input.array()?))?;
        stream.put(Element::Consumer(&group, b"", Activity::default()));
        stream.put(Element::Pending(&group, pending));
    }
    require(unowned.is_empty())
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn known(number: u64) -> Option<u64> {
    (number != UNKNOWN).then_some(number)
}

fn number(input: &mut Input<'_>) -> Option<u64> {
    input.count().map(|number| number as u64)
}

fn time(input: &mut Input<'_>) -> Option<u64> {
    input.array().map(u64::from_le_bytes)
}

fn id(input: &mut Input<'_>) -> Option<StreamId> {
    Some(StreamId { ms: number(input)?, seq: number(input)? })
}

fn integer<'w>(words: &mut impl Iterator<Item = &'w [u8]>) -> Option<i64> {
    parse_i64(words.next()?)
}

fn count<'w>(words: &mut impl Iterator<Item = &'w [u8]>) -> Option<u64> {
    u64::try_from(integer(words)?).ok()
}
