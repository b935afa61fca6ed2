//! XGROUP: managing consumer groups and their consumers.

use trefoil_store::stream::{ConsumerGroup, Position, Stream};

use super::{CONSUMER, GROUP, HELP, KEY, about, ids, no_group, subcommand_syntax};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::{STORES, WRITES};
use crate::help::{reply_help, unknown_subcommand};
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

const NO_KEY: CommandError = CommandError::Other(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
     create an empty stream automatically.",
);

const POSITION: Arg = Arg::required(
    "id-selector",
    ArgKind::OneOf(&[Arg::required("id", ArgKind::String), Arg::word("new-id", "$")]),
);
const ENTRIES_READ: Arg = Arg::optional("entries-read", "ENTRIESREAD", ArgKind::Integer);

pub(super) const XGROUP: Command<DataHandler> = Command {
    spec: Spec {
        name: "xgroup",
        arity: -2,
        summary: "Groups the commands that manage consumer groups.",
        complexity: "Depends on subcommand.",
        ..about(&[])
    },
    run: |call| Err(unknown_subcommand(call, "XGROUP")),
    subcommands: &[CREATE, CREATECONSUMER, DELCONSUMER, DESTROY, Command::new(HELP, help), SETID],
};

/// The options of CREATE and SETID.
#[derive(Default)]
struct Options {
    makes_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(call: &Call<'_, '_>) -> Result<Options, CommandError> {
        let (mut options, mut at) = (Options::default(), 5);
        while at < call.len() {
            if call.is(at, "MKSTREAM") && call.is(1, "CREATE") {
                options.makes_stream = true;
            } else if call.is(at, "ENTRIESREAD") && at + 1 < call.len() {
                at += 1;
                let read = call.integer(at)?;
                if read < -1 {
                    return Err(CommandError::Other(
                        "ERR value for ENTRIESREAD must be positive or -1",
                    ));
                }
                options.entries_read = u64::try_from(read).ok();
            } else {
                return Err(subcommand_syntax(call, "XGROUP"));
            }
            at += 1;
        }
        Ok(options)
    }
}

/// The stream and the group that a subcommand names.
fn existing<'t>(
    call: &'t mut Call<'_, '_>,
) -> Result<(&'t Stream, &'t ConsumerGroup), CommandError> {
    let (key, group) = (call.key(2), call.arg(3));
    let stream = call.txn.peek_stream(&key)?.ok_or(NO_KEY)?;
    Ok((stream, stream.group(group).ok_or_else(|| no_group(key.bytes(), group))?))
}

/// Checks that the record has room to rewrite the group that a subcommand names.
fn check_room(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, group) = (call.key(2), call.arg(3));
    Ok(call.txn.edit_stream(&key)?.check_group_room(group)?)
}

const CREATE: Command<DataHandler> = Command::new(
    Spec {
        name: "create",
        event: "xgroup-create",
        arity: -5,
        flags: STORES,
        summary: "Creates a consumer group.",
        args: &[
            KEY,
            GROUP,
            POSITION,
            Arg::optional("mkstream", "MKSTREAM", ArgKind::PureToken),
            ENTRIES_READ,
        ],
        ..about(&[KeySpec::one(2, Access::Extend)])
    },
    create,
);

fn create(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let Options { makes_stream, entries_read } = Options::parse(call)?;
    let (key, group, id) = (call.key(2), call.arg(3), call.arg(4));
    check_room(call)?;
    let mut stream = call.txn.edit_stream(&key)?;
    if !stream.exists() && !makes_stream {
        return Err(NO_KEY);
    }
    let last_id = if id == b"$" { stream.view().counters().last_id } else { ids::exact(id)? };
    if stream.view().group(group).is_some() {
        return Err(CommandError::Other("BUSYGROUP Consumer Group name already exists"));
    }
    stream.create_group(group, Position { last_id, entries_read });
    call.out.ok();
    Ok(())
}

const SETID: Command<DataHandler> = Command::new(
    Spec {
        name: "setid",
        event: "xgroup-setid",
        arity: -5,
        flags: WRITES,
        summary: "Sets the id after which a consumer group reads.",
        args: &[KEY, GROUP, POSITION, ENTRIES_READ],
        ..about(&[KeySpec::one(2, Access::Update)])
    },
    set_id,
);

fn set_id(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let entries_read = Options::parse(call)?.entries_read;
    let (key, group, id) = (call.key(2), call.arg(3), call.arg(4));
    let (stream, _) = existing(call)?;
    let last_id = if id == b"$" { stream.counters().last_id } else { ids::bound(id, 0)? };
    check_room(call)?;
    call.txn.edit_stream(&key)?.set_position(group, Position { last_id, entries_read });
    call.out.ok();
    Ok(())
}

const DESTROY: Command<DataHandler> = Command::new(
    Spec {
        name: "destroy",
        event: "xgroup-destroy",
        arity: 4,
        flags: WRITES,
        summary: "Destroys a consumer group with its consumers and pending entries.",
        complexity: "O(N) in the number of pending entries",
        args: &[KEY, GROUP],
        ..about(&[KeySpec::one(2, Access::Remove)])
    },
    destroy,
);

fn destroy(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, group) = (call.key(2), call.arg(3));
    let stream = call.txn.peek_stream(&key)?.ok_or(NO_KEY)?;
    let pending = stream.group(group).map(ConsumerGroup::pending_len);
    if let Some(pending) = pending {
        call.hold.reads(pending)?;
        check_room(call)?;
        call.txn.edit_stream(&key)?.destroy_group(group);
    }
    call.out.integer(pending.is_some().into());
    Ok(())
}

const CREATECONSUMER: Command<DataHandler> = Command::new(
    Spec {
        name: "createconsumer",
        arity: 5,
        flags: STORES,
        since: "6.2.0",
        summary: "Adds a consumer to a group.",
        args: &[KEY, GROUP, CONSUMER],
        ..about(&[KeySpec::one(2, Access::Extend)])
    },
    create_consumer,
);

fn create_consumer(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, group, consumer) = (call.key(2), call.arg(3), call.arg(4));
    let is_new = existing(call)?.1.consumer(consumer).is_none();
    if is_new {
        call.txn.check_stream_room(2, group.len() + consumer.len())?;
        call.txn.edit_stream(&key)?.mark_seen(group, consumer);
    }
    call.out.integer(is_new.into());
    Ok(())
}

const DELCONSUMER: Command<DataHandler> = Command::new(
    Spec {
        name: "delconsumer",
        event: "xgroup-delconsumer",
        arity: 5,
        summary: "Removes a consumer and its pending entries from a group.",
        args: &[KEY, GROUP, CONSUMER],
        ..DESTROY.spec
    },
    delete_consumer,
);

fn delete_consumer(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, group, consumer) = (call.key(2), call.arg(3), call.arg(4));
    let pending = existing(call)?.1.consumer(consumer).map_or(0, |it| it.pending_len());
    call.hold.reads(pending)?;
    call.txn.check_stream_room(pending, group.len())?;
    call.out.integer(call.txn.edit_stream(&key)?.delete_consumer(group, consumer) as i64);
    Ok(())
}

fn help(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    reply_help(
        call,
        &[
            "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
            "    Create a group that reads after this id. MKSTREAM creates a missing stream.",
            "CREATECONSUMER <key> <group> <consumer>",
            "    Add a consumer to the group.",
            "DELCONSUMER <key> <group> <consumer>",
            "    Remove a consumer and its pending entries.",
            "DESTROY <key> <group>",
            "    Remove the group with its consumers and pending entries.",
            "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
            "    Make the group continue after this id.",
            "HELP",
            "    Show this text.",
        ],
    );
    Ok(())
}
