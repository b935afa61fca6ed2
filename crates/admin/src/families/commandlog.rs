//! COMMANDLOG: the last commands that were slow, or had a large request or reply.

use std::sync::Arc;

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits, parse_i64,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_telemetry::timing::LogKind;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "commandlog",
        flags: Flags::NONE,
        arity: -2,
        summary: "Commands that show slow commands, large requests and large replies.",
        complexity: "Depends on subcommand.",
        args: &[],
        traits: Traits::NONE,
        on_proxy: Availability::Default,
        ..SUBCOMMAND
    },
    run: container,
    subcommands: &[GET, HELP, LEN, RESET],
}];

const KIND: Arg = Arg::required(
    "type",
    ArgKind::OneOf(&[
        Arg::word("slow", "SLOW"),
        Arg::word("large-request", "LARGE-REQUEST"),
        Arg::word("large-reply", "LARGE-REPLY"),
    ]),
);

const SUBCOMMAND: Spec = Spec {
    arity: 3,
    flags: Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    since: "8.1.0",
    args: &[KIND],
    traits: Traits::PROXY_ASKS_LEADER,
    on_proxy: Availability::Yes,
    ..Spec::BASE
};

const GET: Command<NodeHandler> = Command::new(
    Spec {
        name: "get",
        arity: 4,
        summary: "Returns the most recent entries of a command log.",
        complexity: "O(N) where N is the number of entries returned",
        args: &[Arg::required("count", ArgKind::Integer), KIND],
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        ..SUBCOMMAND
    },
    |call| {
        let count = count(call.args.get(2))?;
        get(call, kind(call.args.get(3))?, count)
    },
);

const LEN: Command<NodeHandler> = Command::new(
    Spec {
        name: "len",
        summary: "Counts the entries of a command log.",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        ..SUBCOMMAND
    },
    |call| len(call, kind(call.args.get(2))?),
);

const RESET: Command<NodeHandler> = Command::new(
    Spec {
        name: "reset",
        summary: "Clears a command log.",
        complexity: "O(N) where N is the number of entries in the log",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SUBCOMMAND
    },
    |call| reset(call, kind(call.args.get(2))?),
);

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "COMMANDLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)",
            "    The most recent entries, newest first (-1: all). Each entry has:",
            "    id, Unix time, microseconds or bytes, arguments, address and name of the client.",
            "LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)",
            "    Count the entries.",
            "RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)",
            "    Clear the log.",
            "HELP",
            "    Show this help.",
        ],
    )
});

fn kind(word: &[u8]) -> Result<LogKind, CommandError> {
    match &word.to_ascii_lowercase()[..] {
        b"slow" => Ok(LogKind::Slow),
        b"large-request" => Ok(LogKind::LargeRequest),
        b"large-reply" => Ok(LogKind::LargeReply),
        _ => Err(CommandError::Other(
            "ERR type should be one of the following: slow, large-request, large-reply",
        )),
    }
}

/// Parses a number of entries, where -1 means all.
pub(super) fn count(word: &[u8]) -> Result<usize, CommandError> {
    match parse_i64(word) {
        Some(-1) => Ok(usize::MAX),
        count => count
            .and_then(|count| usize::try_from(count).ok())
            .ok_or(CommandError::Other("ERR count should be greater than or equal to -1")),
    }
}

pub(super) fn get(
    call: &mut NodeCall<'_>,
    kind: LogKind,
    count: usize,
) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let log = node.replica.timing.command_log(kind);
    let mut reply = call.reply();
    reply.array(count.min(log.len()));
    for (id, command) in log.newest().take(count) {
        reply.array(6);
        reply.integer(id as i64);
        reply.integer(command.ended_s as i64);
        reply.integer(command.cost as i64);
        reply.array(command.args.len());
        for arg in &command.args {
            reply.bulk(arg);
        }
        reply.bulk(command.peer.to_string().as_bytes());
        reply.bulk(&command.name);
    }
    Ok(Flow::Continue)
}

pub(super) fn len(call: &mut NodeCall<'_>, kind: LogKind) -> Result<Flow, CommandError> {
    let len = call.worker.replica.timing.command_log(kind).len();
    call.reply().integer(len as i64);
    Ok(Flow::Continue)
}

pub(super) fn reset(call: &mut NodeCall<'_>, kind: LogKind) -> Result<Flow, CommandError> {
    call.worker.replica.timing.command_log(kind).clear();
    call.reply().ok();
    Ok(Flow::Continue)
}
