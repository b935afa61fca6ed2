//! XREAD and XREADGROUP, and the checks that the node needs to block and wake them.

use std::ops::Range;

use trefoil_store::Kind;
use trefoil_store::stream::{Pending, Stream, StreamId};
use trefoil_store::txn::{StreamEditor, Txn};
use trefoil_wire::Args;
use trefoil_wire::resp::{Protocol, Reply};

use super::{CONSUMER, COUNT, GROUP, IDS, about, clamped, ids, no_key_or_group, reply};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{READS, WRITES};
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};
use crate::wait::Wait;
use crate::words::Words;

const BLOCK: Arg = Arg::optional("milliseconds", "BLOCK", ArgKind::Integer);
const STREAMS: Arg = Arg::with_token(
    "streams",
    "STREAMS",
    ArgKind::Block(&[Arg::several("key", ArgKind::Key(0)), IDS]),
);

const fn stream_keys(search_from: i8) -> KeySpec {
    KeySpec { last: -1, ..KeySpec::after_keyword("STREAMS", search_from, Access::Read, key_range) }
}

pub(super) const XREAD: Command<DataHandler> = Command::new(
    Spec {
        name: "xread",
        arity: -4,
        flags: READS.with(Flags::BLOCKING).with(Flags::MOVABLE_KEYS),
        summary: "Returns the entries after an id from one or more streams, or waits for them.",
        complexity: "O(log(N)+M) for each stream, for M entries returned",
        args: &[COUNT, BLOCK, STREAMS],
        ..about(&[stream_keys(1)])
    },
    |call| read(call, Reader::Plain),
);

pub(super) const XREADGROUP: Command<DataHandler> = Command::new(
    Spec {
        name: "xreadgroup",
        arity: -7,
        flags: WRITES.with(Flags::BLOCKING).with(Flags::MOVABLE_KEYS),
        keys: &[stream_keys(4)],
        summary: "Delivers new or pending entries to a consumer of a group, or waits for new ones.",
        args: &[
            Arg::with_token("group-block", "GROUP", ArgKind::Block(&[GROUP, CONSUMER])),
            COUNT,
            BLOCK,
            Arg::optional("noack", "NOACK", ArgKind::PureToken),
            STREAMS,
        ],
        conditional: Conditional::Always,
        ..XREAD.spec
    },
    |call| read(call, Reader::Group),
);

#[derive(Clone, Copy, PartialEq)]
enum Reader {
    Plain,
    Group,
}

#[derive(Clone, Copy, PartialEq)]
enum Keyword {
    Block,
    Count,
    Group,
    NoAck,
    Streams,
}

/// The options of a call with their indexes, up to STREAMS or to the first malformed one.
fn keywords(args: Args<'_>) -> impl Iterator<Item = (Keyword, usize)> {
    let mut next = 1;
    std::iter::from_fn(move || {
        let at = next;
        let is = |word: &str, values: usize| {
            at + values < args.len() && args.get(at).eq_ignore_ascii_case(word.as_bytes())
        };
        let keyword;
        (keyword, next) = match () {
            () if is("STREAMS", 1) => (Keyword::Streams, args.len()),
            () if is("GROUP", 2) => (Keyword::Group, at + 3),
            () if is("COUNT", 1) => (Keyword::Count, at + 2),
            () if is("BLOCK", 1) => (Keyword::Block, at + 2),
            () if is("NOACK", 0) => (Keyword::NoAck, at + 1),
            () => return None,
        };
        Some((keyword, at))
    })
}

/// The indexes of a call's keys; empty if the call is malformed. The id of each key is `len()`
/// arguments further on.
fn key_range(args: Args<'_>) -> Range<usize> {
    let streams = keywords(args).find(|(keyword, _)| *keyword == Keyword::Streams);
    streams.and_then(|(_, at)| keys_after(args, at)).unwrap_or_default()
}

fn keys_after(args: Args<'_>, at: usize) -> Option<Range<usize>> {
    let words = args.len() - at - 1;
    words.is_multiple_of(2).then_some(at + 1..at + 1 + words / 2)
}

#[derive(Clone, Copy)]
struct Member<'c> {
    group: &'c [u8],
    consumer: &'c [u8],
}

#[derive(Default)]
struct Options<'c> {
    member: Option<Member<'c>>,
    /// The most entries to return from each stream.
    count: u64,
    no_ack: bool,
    wait: Option<Wait>,
    keys: Range<usize>,
}

impl<'c> Options<'c> {
    fn parse(call: &Call<'c, '_>, reader: Reader) -> Result<Options<'c>, CommandError> {
        let mut options = Options::default();
        for (keyword, at) in keywords(call.args) {
            match keyword {
                Keyword::Group | Keyword::NoAck if reader == Reader::Plain => {
                    let name = if keyword == Keyword::Group { "GROUP" } else { "NOACK" };
                    return Err(CommandError::Detailed(format!(
                        "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
                    )));
                }
                Keyword::Group => {
                    options.member =
                        Some(Member { group: call.arg(at + 1), consumer: call.arg(at + 2) });
                }
                Keyword::NoAck => options.no_ack = true,
                Keyword::Count => options.count = clamped(call.integer(at + 1)?),
                Keyword::Block => {
                    options.wait =
                        Some(Wait::parse_ms(call.arg(at + 1), call.txn.now_ms(), Kind::STREAM)?);
                }
                Keyword::Streams => {
                    options.keys = keys_after(call.args, at).ok_or_else(|| unbalanced(reader))?;
                }
            }
        }
        if options.keys.is_empty() {
            return Err(CommandError::Syntax);
        }
        if reader == Reader::Group && options.member.is_none() {
            return Err(CommandError::Other("ERR Missing GROUP option for XREADGROUP"));
        }
        if options.count == 0 {
            options.count = u64::MAX;
        }
        Ok(options)
    }
}

fn unbalanced(reader: Reader) -> CommandError {
    let (name, symbol) = if reader == Reader::Plain { ("xread", '$') } else { ("xreadgroup", '>') };
    CommandError::Detailed(format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be specified."
    ))
}

/// The id after which XREAD starts.
fn plain_start(stream: Option<&Stream>, text: &[u8]) -> Result<StreamId, CommandError> {
    let last_id = || stream.map_or(StreamId::MIN, |stream| stream.counters().last_id);
    match text {
        b"$" => Ok(last_id()),
        b"+" => Ok(stream.and_then(|it| it.last_entry_id()?.predecessor()).unwrap_or_else(last_id)),
        b">" => Err(CommandError::Other(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => ids::exact(text),
    }
}

/// The id after which XREADGROUP repeats pending entries, or `None` for new entries.
fn history_start(text: &[u8]) -> Result<Option<StreamId>, CommandError> {
    match *text {
        [b'>'] => Ok(None),
        [symbol @ (b'$' | b'+')] => Err(CommandError::Detailed(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set.",
            char::from(symbol)
        ))),
        // In Redis the largest id is another spelling of `>`.
        _ => Ok(Some(ids::exact(text)?).filter(|&id| id != StreamId::MAX)),
    }
}

fn read(call: &mut Call<'_, '_>, reader: Reader) -> Result<(), CommandError> {
    let options = Options::parse(call, reader)?;
    let mut entries = 0;
    for at in options.keys.clone() {
        entries += validate(call, &options, at)?;
    }
    call.hold.reads(entries)?;
    if let Some(Member { group, consumer }) = options.member {
        let edits = 2 * (entries + options.keys.len() as u64);
        call.txn.check_stream_room(edits, group.len() + consumer.len())?;
    }
    let start = call.out.buf.position();
    let (streams, mut count) = (call.out.begin_aggregate(), 0);
    for at in options.keys.clone() {
        call.out.buf.check_len()?;
        count += usize::from(match options.member {
            Some(member) => read_as_member(call, &options, member, at)?,
            None => read_plain(call, &options, at)?,
        });
    }
    match call.out.protocol {
        _ if count == 0 => {
            call.out.buf.truncate_to(start);
            call.out.null_array();
            call.wait = options.wait;
        }
        Protocol::Resp2 => call.out.end_array(streams, count),
        Protocol::Resp3 => call.out.end_map(streams, count),
    }
    Ok(())
}

/// Checks the key at `at` and its id. Returns an upper bound for the number of entries that it
/// yields.
fn validate(
    call: &mut Call<'_, '_>,
    options: &Options<'_>,
    at: usize,
) -> Result<u64, CommandError> {
    /// Up to this COUNT, counting the available entries is not worth its cost.
    const SMALL_COUNT: u64 = 100;
    let (key, id, count) = (call.key(at), call.arg(at + options.keys.len()), options.count);
    let bound = |all: &dyn Fn() -> u64| if count <= SMALL_COUNT { count } else { count.min(all()) };
    let stream = call.txn.stream(&key)?;
    let Some(member) = options.member else {
        let after = plain_start(stream, id)?;
        let unread = stream.filter(|stream| stream.last_entry_id() > Some(after));
        return Ok(unread.map_or(0, |stream| bound(&|| stream.count_above(after))));
    };
    let Some((stream, group)) = stream.and_then(|it| Some((it, it.group(member.group)?))) else {
        let error = no_key_or_group(key.bytes(), member.group);
        return Err(CommandError::Detailed(format!(
            "{} in XREADGROUP with GROUP option",
            error.text()
        )));
    };
    Ok(match history_start(id)? {
        // The same call may have delivered new entries of this key just before.
        Some(_) if options.keys.len() > 1 => {
            bound(&|| group.pending_len() + stream.undelivered_len(group))
        }
        Some(_) => bound(&|| group.consumer(member.consumer).map_or(0, |it| it.pending_len())),
        None if stream.has_undelivered(group) => bound(&|| stream.undelivered_len(group)),
        None => 0,
    })
}

/// Starts the part of the reply for one stream. An array of entries follows.
fn reply_key(out: &mut Reply<'_>, key: &[u8]) {
    if out.protocol == Protocol::Resp2 {
        out.array(2);
    }
    out.bulk(key);
}

/// Returns whether the key at `at` is part of the reply.
fn read_plain(
    call: &mut Call<'_, '_>,
    options: &Options<'_>,
    at: usize,
) -> Result<bool, CommandError> {
    let (key, id) = (call.key(at), call.arg(at + options.keys.len()));
    let Some(stream) = call.txn.peek_stream(&key)? else { return Ok(false) };
    let mut last = plain_start(Some(stream), id)?;
    let start = last.successor().filter(|start| Some(*start) <= stream.last_entry_id());
    if let Some(start) = start {
        reply_key(&mut call.out, key.bytes());
        let entries = stream.ascending(start).take(options.count as usize);
        reply::array(&mut call.out, entries.inspect(|entry| last = entry.id()), reply::entry)?;
    }
    stream.note_reader(last);
    Ok(start.is_some())
}

/// Returns whether the key at `at` is part of the reply.
fn read_as_member(
    call: &mut Call<'_, '_>,
    options: &Options<'_>,
    member @ Member { group, consumer }: Member<'_>,
    at: usize,
) -> Result<bool, CommandError> {
    let (key, history) = (call.key(at), history_start(call.arg(at + options.keys.len()))?);
    let (now_ms, count, out) = (call.txn.now_ms(), options.count as usize, &mut call.out);
    let mut stream = call.txn.edit_stream(&key)?;
    let view = stream.view();
    let has_new = history.is_none() && view.group(group).is_some_and(|it| view.has_undelivered(it));
    let owner = (has_new && !options.no_ack).then_some(consumer);
    match owner {
        Some(_) => stream.mark_active(group, consumer),
        None => stream.mark_seen(group, consumer),
    }
    if let Some(after) = history {
        reply_key(out, key.bytes());
        let ids = own_pending(stream.view(), member, after, count);
        reply::array(out, ids.into_iter(), |out, id| {
            redeliver(&mut stream, out, member, id, now_ms);
        })?;
    } else if has_new {
        reply_key(out, key.bytes());
        let array = out.begin_aggregate();
        let delivered = stream.deliver(group, owner, count, |entry| reply::entry(out, entry));
        out.end_array(array, delivered);
    }
    Ok(has_new || history.is_some())
}

fn own_pending(
    stream: &Stream,
    member: Member<'_>,
    after: StreamId,
    count: usize,
) -> Vec<StreamId> {
    let consumer = stream.group(member.group).and_then(|group| group.consumer(member.consumer));
    let ids = consumer.into_iter().flat_map(|consumer| consumer.pending_ids(after));
    ids.filter(|&id| id > after).take(count).collect()
}

fn redeliver(
    stream: &mut StreamEditor<'_, '_>,
    out: &mut Reply<'_>,
    Member { group, consumer }: Member<'_>,
    id: StreamId,
    delivered_ms: u64,
) {
    let Some(entry) = stream.view().entry(id) else {
        out.array(2);
        reply::id(out, id);
        return out.null_array();
    };
    reply::entry(out, entry);
    let pending = stream.view().group(group).and_then(|group| group.pending(id));
    let deliveries = pending.map_or(1, |pending| pending.deliveries.min(i64::MAX as u64 - 1) + 1);
    stream.put_pending(group, Pending { id, consumer, delivered_ms, deliveries });
}

/// The index of the value of XREAD's or XREADGROUP's BLOCK option.
#[must_use]
pub(super) fn stream_read_timeout_at(args: Args<'_>) -> Option<usize> {
    keywords(args).filter(|(keyword, _)| *keyword == Keyword::Block).last().map(|(_, at)| at + 1)
}

/// The arguments of a read that is about to block, with `$` and `+` replaced by the ids that they
/// mean now.
pub(super) fn pin_stream_read(txn: &mut Txn<'_>, args: Args<'_>) -> Words {
    let keys = key_range(args);
    let mut pinned: Words = args.iter().take(keys.end).collect();
    for (key, id) in args.skip(keys.start).iter().zip(args.skip(keys.end)) {
        let key = txn.key(key);
        match plain_start(txn.peek_stream(&key).unwrap_or_default(), id) {
            Ok(id) => pinned.push(id.to_string().as_bytes()),
            Err(_) => pinned.push(id),
        }
    }
    pinned
}

/// Whether a blocked read would now get entries or an error because of `key`, whose stripe the
/// transaction holds.
pub(super) fn is_stream_read_ready(txn: &mut Txn<'_>, pinned: Args<'_>, key: &[u8]) -> bool {
    let stream = txn.peek_stream(&txn.key(key)).unwrap_or_default();
    if let Some((_, at)) = keywords(pinned).filter(|(keyword, _)| *keyword == Keyword::Group).last()
    {
        let has_new = stream.and_then(|it| Some(it.has_undelivered(it.group(pinned.get(at + 1))?)));
        return has_new != Some(false);
    }
    let (keys, last) = (key_range(pinned), stream.and_then(Stream::last_entry_id));
    let is_passed =
        |at: usize| ids::exact(pinned.get(at + keys.len())).is_ok_and(|id| last > Some(id));
    keys.clone().any(|at| pinned.get(at) == key && is_passed(at))
}
