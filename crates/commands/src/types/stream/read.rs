//! XREAD and XREADGROUP, and the checks that the node needs to block and wake them.

use std::ops::Range;

use trefoil_store::Kind;
use trefoil_store::stream::{Pending, Stream, StreamId};
use trefoil_store::txn::{StreamEditor, Txn};
use trefoil_wire::Args;
use trefoil_wire::resp::{Protocol, Reply};

use super::{CONSUMER, COUNT, GROUP, IDS, about, clamped, ids, integer_or, no_key_or_group, reply};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{READS, WRITES};
use crate::numbers::parse_i64;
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
            Arg::optional("min-idle-time", "CLAIM", ArgKind::Integer),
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
    Claim,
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
            () if is("CLAIM", 1) => (Keyword::Claim, at + 2),
            () if is("NOACK", 0) => (Keyword::NoAck, at + 1),
            () => return None,
        };
        Some((keyword, at))
    })
}

/// The index of the first value of an option. Its last occurrence counts.
fn value_at(args: Args<'_>, option: Keyword) -> Option<usize> {
    keywords(args).filter(|(keyword, _)| *keyword == option).last().map(|(_, at)| at + 1)
}

/// The indexes of a call's keys; empty if the call is malformed. The id of each key is `len()`
/// arguments further on.
fn key_range(args: Args<'_>) -> Range<usize> {
    let streams = keywords(args).find(|(keyword, _)| *keyword == Keyword::Streams);
    streams.and_then(|(_, at)| keys_after(args, at)).unwrap_or_default()
}

/// The indexes of a call's ids.
pub(super) fn id_range(args: Args<'_>) -> Range<usize> {
    let keys = key_range(args);
    keys.end..keys.end + keys.len()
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
    /// CLAIM: pending entries that have been idle for this long come before new ones.
    idle_min_ms: Option<u64>,
    wait: Option<Wait>,
    keys: Range<usize>,
}

impl<'c> Options<'c> {
    fn parse(call: &Call<'c, '_>, reader: Reader) -> Result<Options<'c>, CommandError> {
        let mut options = Options::default();
        for (keyword, at) in keywords(call.args) {
            match keyword {
                Keyword::Group | Keyword::NoAck | Keyword::Claim if reader == Reader::Plain => {
                    let name = String::from_utf8_lossy(call.arg(at)).to_ascii_uppercase();
                    return Err(CommandError::Detailed(format!(
                        "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
                    )));
                }
                Keyword::Group => {
                    options.member =
                        Some(Member { group: call.arg(at + 1), consumer: call.arg(at + 2) });
                }
                Keyword::NoAck => options.no_ack = true,
                Keyword::Claim => options.idle_min_ms = Some(idle_min_ms(call, at + 1)?),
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

fn idle_min_ms(call: &Call<'_, '_>, at: usize) -> Result<u64, CommandError> {
    let millis = integer_or(call, at, "ERR min-idle-time is not an integer or out of range")?;
    u64::try_from(millis)
        .map_err(|_| CommandError::Other("ERR min-idle-time must be a positive integer"))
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
        let count = validate(call, &options, at)?;
        // A group's read is a write, which cannot be refused once it replies.
        if options.member.is_some() && count > 1 {
            let key = call.key(at);
            let len = call.txn.peek_collection(&key).map_or(0, |stream| stream.len());
            call.txn.part_budget(&key).check(count, len)?;
        }
        entries += count;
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
    let (now_ms, hold) = (call.txn.now_ms(), call.hold);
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
    let mut claimed = 0;
    if let Some(idle_min_ms) = options.idle_min_ms {
        // The ids of deleted entries cost time too, whatever the COUNT.
        for (examined, (due_ms, id)) in (0..).zip(claim_times(stream, member.group, idle_min_ms)) {
            if due_ms > now_ms || claimed == count {
                break;
            }
            hold.reads(examined)?;
            claimed += u64::from(stream.entry(id).is_some());
        }
    }
    Ok(match history_start(id)? {
        // The same call may have delivered new entries of this key just before.
        start if options.keys.len() > 1 && (start.is_some() || options.idle_min_ms == Some(0)) => {
            bound(&|| group.pending_len() + stream.undelivered_len(group))
        }
        Some(_) => bound(&|| group.consumer(member.consumer).map_or(0, |it| it.pending_len())),
        None if claimed > 0 => bound(&|| claimed + stream.undelivered_len(group)),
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
    let idle: Vec<_> = match options.idle_min_ms.filter(|_| history.is_none()) {
        Some(idle_min_ms) => claimable(view, group, idle_min_ms, now_ms).take(count).collect(),
        None => Vec::new(),
    };
    let has_entries = has_new || !idle.is_empty();
    if owner.is_some() || !idle.is_empty() {
        stream.mark_active(group, consumer);
    } else {
        stream.mark_seen(group, consumer);
    }
    if let Some(after) = history {
        reply_key(out, key.bytes());
        let ids = own_pending(stream.view(), member, after, count);
        reply::array(out, ids.into_iter(), |out, id| {
            redeliver(&mut stream, out, member, id, now_ms);
        })?;
    } else if has_entries {
        reply_key(out, key.bytes());
        let array = out.begin_aggregate();
        idle.iter().for_each(|&id| claim(&mut stream, out, member, id, now_ms));
        let new =
            stream.deliver(group, owner, count - idle.len(), |entry| match options.idle_min_ms {
                Some(_) => reply::entry_with_history(out, entry, 0, 0),
                None => reply::entry(out, entry),
            });
        out.end_array(array, idle.len() + new);
    }
    Ok(has_entries || history.is_some())
}

/// A group's pending ids, longest idle first, each with the time from which it can be claimed.
/// Those before the stream's first entry are left out.
fn claim_times(
    stream: &Stream,
    group: &[u8],
    idle_min_ms: u64,
) -> impl Iterator<Item = (u64, StreamId)> {
    let group = stream.group(group).filter(|_| stream.last_entry_id().is_some());
    let pending = group.into_iter().flat_map(|group| group.pending_by_time(stream.first_id()));
    // A delivery time can lie ahead if another clock has set it, which counts as idle for 0 ms.
    pending.map(move |(ms, id)| {
        (if idle_min_ms == 0 { 0 } else { ms.saturating_add(idle_min_ms) }, id)
    })
}

/// The entries that CLAIM takes. As in Redis, the ids of deleted entries stay with their owners.
fn claimable(
    stream: &Stream,
    group: &[u8],
    idle_min_ms: u64,
    now_ms: u64,
) -> impl Iterator<Item = StreamId> {
    let idle = claim_times(stream, group, idle_min_ms).take_while(move |(ms, _)| *ms <= now_ms);
    idle.map(|(_, id)| id).filter(|&id| stream.entry(id).is_some())
}

fn claim(
    stream: &mut StreamEditor<'_, '_>,
    out: &mut Reply<'_>,
    Member { group, consumer }: Member<'_>,
    id: StreamId,
    now_ms: u64,
) {
    let view = stream.view();
    let found = view.entry(id).zip(view.group(group).and_then(|group| group.pending(id)));
    let (entry, old) = found.expect("a claimable entry exists and is pending");
    reply::entry_with_history(out, entry, now_ms.saturating_sub(old.delivered_ms), old.deliveries);
    let deliveries = next_delivery_count(old);
    stream.put_pending(group, Pending { id, consumer, delivered_ms: now_ms, deliveries });
    stream.note_delivery(group, id);
}

fn next_delivery_count(pending: Pending<'_>) -> u64 {
    pending.deliveries.min(i64::MAX as u64 - 1) + 1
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
    let deliveries = pending.map_or(1, next_delivery_count);
    stream.put_pending(group, Pending { id, consumer, delivered_ms, deliveries });
}

/// The index of the value of XREAD's or XREADGROUP's BLOCK option.
#[must_use]
pub(super) fn stream_read_timeout_at(args: Args<'_>) -> Option<usize> {
    value_at(args, Keyword::Block)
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

/// When a blocked XREADGROUP with CLAIM can take a pending entry of `key`.
pub(super) fn stream_read_due_ms(txn: &mut Txn<'_>, args: Args<'_>, key: &[u8]) -> Option<u64> {
    /// After this many ids of deleted entries, the command looks for itself once a second.
    const EXAMINED_MAX: usize = 1_000;
    let retry_ms = txn.now_ms() + 1_000;
    let idle_min_ms = clamped(parse_i64(args.get(value_at(args, Keyword::Claim)?))?);
    let group = args.get(value_at(args, Keyword::Group)?);
    let stream = txn.peek_stream(&txn.key(key)).ok()??;
    let mut pending = claim_times(stream, group, idle_min_ms);
    let first = pending.by_ref().take(EXAMINED_MAX).find(|(_, id)| stream.entry(*id).is_some());
    first.map(|(due_ms, _)| due_ms).or_else(|| Some(pending.next()?.0.max(retry_ms)))
}

/// Whether a blocked read would now get entries or an error because of `key`, whose stripe the
/// transaction holds.
pub(super) fn is_stream_read_ready(txn: &mut Txn<'_>, pinned: Args<'_>, key: &[u8]) -> bool {
    let stream = txn.peek_stream(&txn.key(key)).unwrap_or_default();
    if let Some(at) = value_at(pinned, Keyword::Group) {
        let has_new = stream.and_then(|it| Some(it.has_undelivered(it.group(pinned.get(at))?)));
        return has_new != Some(false);
    }
    let (keys, last) = (key_range(pinned), stream.and_then(Stream::last_entry_id));
    let is_passed =
        |at: usize| ids::exact(pinned.get(at + keys.len())).is_ok_and(|id| last > Some(id));
    keys.clone().any(|at| pinned.get(at) == key && is_passed(at))
}
