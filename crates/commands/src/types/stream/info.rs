//! XINFO: the state of a stream, its groups and their consumers.

use trefoil_store::stream::{ConsumerGroup, Stream, StreamId};
use trefoil_store::types::Elements as _;
use trefoil_wire::resp::Reply;

use super::{COUNT, GROUP, HELP, KEY, NONDETERMINISTIC, about, no_group, reply, subcommand_syntax};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::READS;
use crate::help::{reply_help, unknown_subcommand};
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const XINFO: Command<DataHandler> = Command {
    spec: Spec {
        name: "xinfo",
        arity: -2,
        summary: "Groups the commands that describe streams.",
        complexity: "Depends on subcommand.",
        ..about(&[])
    },
    run: |call| Err(unknown_subcommand(call, "XINFO")),
    subcommands: &[CONSUMERS, GROUPS, Command::new(HELP, help), STREAM],
};

const ABOUT_KEY: Spec = Spec { flags: READS, ..about(&[KeySpec::one(2, Access::Read)]) };

/// Writes the key of a map entry and returns the reply for its value.
fn field<'r, 'b>(out: &'r mut Reply<'b>, name: &str) -> &'r mut Reply<'b> {
    out.bulk(name.as_bytes());
    out
}

const CONSUMERS: Command<DataHandler> = Command::new(
    Spec {
        name: "consumers",
        arity: 4,
        summary: "Lists the consumers of a group.",
        complexity: "O(N) in the number of consumers",
        args: &[KEY, GROUP],
        tips: NONDETERMINISTIC,
        ..ABOUT_KEY
    },
    consumers,
);

fn consumers(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, name, now_ms) = (call.key(2), call.arg(3), call.txn.now_ms());
    let stream = call.txn.stream(&key)?.ok_or(CommandError::NoSuchKey)?;
    let group = stream.group(name).ok_or_else(|| no_group(key.bytes(), name))?;
    call.hold.reads(group.consumers().len() as u64)?;
    let since = |ms: u64| now_ms.saturating_sub(ms) as i64;
    reply::array(&mut call.out, group.consumers(), |out, (name, consumer)| {
        out.map(4);
        field(out, "name").bulk(name);
        field(out, "pending").integer(consumer.pending_len() as i64);
        field(out, "idle").integer(since(consumer.activity().seen_ms));
        field(out, "inactive").integer(consumer.activity().active_ms.map_or(-1, since));
    })?;
    Ok(())
}

const GROUPS: Command<DataHandler> = Command::new(
    Spec {
        name: "groups",
        arity: 3,
        summary: "Lists the consumer groups of a stream with their lag.",
        complexity: "O(N) in the number of groups",
        args: &[KEY],
        ..ABOUT_KEY
    },
    groups,
);

fn groups(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(2);
    let stream = call.txn.stream(&key)?.ok_or(CommandError::NoSuchKey)?;
    reply::array(&mut call.out, stream.groups(), |out, (name, group)| {
        out.map(6);
        field(out, "name").bulk(name);
        field(out, "consumers").integer(group.consumers().len() as i64);
        field(out, "pending").integer(group.pending_len() as i64);
        reply_progress(out, stream, group);
    })?;
    Ok(())
}

/// Writes three map entries.
fn reply_progress(out: &mut Reply<'_>, stream: &Stream, group: &ConsumerGroup) {
    reply::id(field(out, "last-delivered-id"), group.last_delivered_id());
    let read = stream.entries_read(group).map(u64::cast_signed);
    for (name, number) in [("entries-read", read), ("lag", stream.lag(group))] {
        match number {
            Some(number) => field(out, name).integer(number),
            None => field(out, name).null(),
        }
    }
}

const STREAM: Command<DataHandler> = Command::new(
    Spec {
        name: "stream",
        arity: -3,
        summary: "Describes a stream, with FULL including its entries and groups.",
        complexity: "O(1), with FULL O(N) in the size of the reply",
        args: &[
            KEY,
            Arg::optional("full-block", "", ArgKind::Block(&[Arg::word("full", "FULL"), COUNT])),
        ],
        ..ABOUT_KEY
    },
    stream,
);

/// The length at which FULL cuts each list, or `None` without FULL.
fn parse_full(call: &Call<'_, '_>) -> Result<Option<usize>, CommandError> {
    const DEFAULT_COUNT: usize = 10;
    match call.len() {
        3 => Ok(None),
        4 if call.is(3, "FULL") => Ok(Some(DEFAULT_COUNT)),
        6 if call.is(3, "FULL") && call.is(4, "COUNT") => Ok(Some(match call.integer(5)? {
            0 => usize::MAX,
            count => usize::try_from(count).unwrap_or(DEFAULT_COUNT),
        })),
        _ => Err(subcommand_syntax(call, "XINFO")),
    }
}

fn stream(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, full) = (call.key(2), parse_full(call));
    let stream = call.txn.stream(&key)?.ok_or(CommandError::NoSuchKey)?;
    let (full, out) = (full?, &mut call.out);
    call.hold.reads(stream.element_count().min(full.unwrap_or(0) as u64))?;
    let (counters, (blocks, pages)) = (stream.counters(), stream.blocks_and_pages());
    out.map(if full.is_some() { 9 } else { 10 });
    field(out, "length").integer(stream.len() as i64);
    field(out, "radix-tree-keys").integer(blocks as i64);
    field(out, "radix-tree-nodes").integer(pages as i64 + 1);
    reply::id(field(out, "last-generated-id"), counters.last_id);
    reply::id(field(out, "max-deleted-entry-id"), counters.max_deleted_id);
    field(out, "entries-added").integer(counters.added as i64);
    reply::id(field(out, "recorded-first-entry-id"), stream.first_id());
    let mut entries = stream.ascending(StreamId::MIN);
    if let Some(count) = full {
        reply::array(field(out, "entries"), entries.take(count), reply::entry)?;
        field(out, "groups").array(stream.groups().count());
        for (name, group) in stream.groups() {
            out.map(7);
            field(out, "name").bulk(name);
            reply_progress(out, stream, group);
            reply_pending(out, group, count)?;
        }
        return Ok(());
    }
    field(out, "groups").integer(stream.groups().count() as i64);
    let last = stream.last_entry_id().and_then(|id| stream.entry(id));
    for (name, entry) in [("first-entry", entries.next()), ("last-entry", last)] {
        match entry {
            Some(entry) => reply::entry(field(out, name), entry),
            None => field(out, name).null(),
        }
    }
    Ok(())
}

/// Writes three map entries: the group's pending entries, in total and by consumer.
fn reply_pending(
    out: &mut Reply<'_>,
    group: &ConsumerGroup,
    count: usize,
) -> Result<(), CommandError> {
    field(out, "pel-count").integer(group.pending_len() as i64);
    let all = group.pending_from(StreamId::MIN).take(count);
    reply::array(field(out, "pending"), all, |out, pending| {
        out.array(4);
        reply::id(out, pending.id);
        out.bulk(pending.consumer);
        out.integer(pending.delivered_ms as i64);
        out.integer(pending.deliveries as i64);
    })?;
    field(out, "consumers").array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        out.map(5);
        field(out, "name").bulk(name);
        field(out, "seen-time").integer(consumer.activity().seen_ms as i64);
        field(out, "active-time")
            .integer(consumer.activity().active_ms.map_or(-1, u64::cast_signed));
        field(out, "pel-count").integer(consumer.pending_len() as i64);
        let own = group.pending_of(name, StreamId::MIN).take(count);
        reply::array(field(out, "pending"), own, |out, pending| {
            out.array(3);
            reply::id(out, pending.id);
            out.integer(pending.delivered_ms as i64);
            out.integer(pending.deliveries as i64);
        })?;
    }
    Ok(())
}

fn help(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    reply_help(
        call,
        &[
            "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CONSUMERS <key> <group>",
            "    List the consumers of the group.",
            "GROUPS <key>",
            "    List the consumer groups with their positions and lag.",
            "STREAM <key> [FULL [COUNT <count>]]",
            "    Describe the stream. FULL adds entries, groups and pending entries.",
            "HELP",
            "    Show this text.",
        ],
    );
    Ok(())
}
