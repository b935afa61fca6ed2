//! SCRIPT: manages this node's script cache.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::scripting::{Flavor, FlushedBy, Retention, parse_sha};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::{BASE, FLUSH_MODE, KILL, has_valid_flush_mode, help, kill, ok};
use crate::families::help::{container, reply_help};

pub(super) const SCRIPT: Command<NodeHandler> = Command {
    spec: Spec {
        name: "script",
        arity: -2,
        flags: Flags::NONE,
        summary: "Manages the script cache.",
        complexity: "Depends on subcommand.",
        ..SUBCOMMAND
    },
    run: container,
    subcommands: &[
        DEBUG,
        EXISTS,
        FLUSH,
        help(|call| reply_help(call, HELP)),
        Command::new(
            Spec {
                since: "2.6.0",
                summary: "Stops a running script that has not written.",
                ..KILL
            },
            |call| kill(call, Flavor::Script),
        ),
        LOAD,
        SHOW,
    ],
};

const HELP: &[&str] = &[
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "DEBUG NO",
    "    Accepted for compatibility. There is no Lua debugger.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Report which of these scripts this node has cached.",
    "FLUSH [ASYNC|SYNC]",
    "    Empty the script cache.",
    "KILL",
    "    Stop the running script, unless it has written.",
    "LOAD <script>",
    "    Cache a script and return its SHA-1 digest.",
    "SHOW <sha1>",
    "    Return the source of a cached script.",
    "HELP",
    "    Print this help.",
];

const SUBCOMMAND: Spec =
    Spec { arity: 3, flags: BASE.flags.with(Flags::STALE), since: "2.6.0", ..BASE };
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const DEBUG: Command<NodeHandler> = Command::new(
    Spec {
        name: "debug",
        arity: -3,
        since: "3.2.0",
        summary: "Accepts only NO: there is no Lua debugger.",
        args: &[Arg::word("no", "NO")],
        ..BASE
    },
    |call| match call.args.get(2).eq_ignore_ascii_case(b"no") {
        true => ok(call),
        false => Err(CommandError::Other("ERR the Lua debugger is not supported; use redis.log")),
    },
);

const EXISTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "exists",
        arity: -3,
        summary: "Reports which scripts are cached.",
        complexity: "O(N) where N is the number of digests",
        args: &[Arg::several("sha1", ArgKind::String)],
        tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
        ..SUBCOMMAND
    },
    |call| {
        let digests = call.args.skip(2);
        call.reply().array(digests.len());
        for digest in digests {
            let cached =
                parse_sha(digest).and_then(|sha| call.worker.node.scripting.cache.get(&sha));
            call.reply().integer(cached.is_some().into());
        }
        Ok(Flow::Continue)
    },
);

const FLUSH: Command<NodeHandler> = Command::new(
    Spec {
        name: "flush",
        arity: -2,
        summary: "Empties the script cache.",
        complexity: "O(N) where N is the number of cached scripts",
        args: &[FLUSH_MODE],
        tips: ALL_NODES,
        ..SUBCOMMAND
    },
    flush,
);

fn flush(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !has_valid_flush_mode(call) {
        return Err(CommandError::Other("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    let by = if call.session.is_peer() { FlushedBy::Peer } else { FlushedBy::Client };
    call.worker.node.scripting.flush(by);
    match call.worker.forward_to_script_runners(call.session, call.args, call.out) {
        Some(flow) => Ok(flow),
        None => ok(call),
    }
}

const LOAD: Command<NodeHandler> = Command::new(
    Spec {
        name: "load",
        summary: "Caches a script and returns its SHA-1 digest.",
        complexity: "O(N) where N is the length of the script",
        args: &[Arg::required("script", ArgKind::String)],
        tips: ALL_NODES,
        ..SUBCOMMAND
    },
    |call| {
        let source = call.args.get(2);
        let (sha, _) = call.worker.with_runtime(|worker, runtime| {
            runtime.add_script(&worker.node, source, Retention::UntilFlush)
        })?;
        call.reply().bulk(&sha);
        Ok(Flow::Continue)
    },
);

const SHOW: Command<NodeHandler> = Command::new(
    Spec {
        name: "show",
        since: "8.0.0",
        summary: "Returns the source of a cached script.",
        args: &[Arg::required("sha1", ArgKind::String)],
        ..SUBCOMMAND
    },
    |call| {
        let cached =
            parse_sha(call.args.get(2)).and_then(|sha| call.worker.node.scripting.cache.get(&sha));
        let cached = cached.ok_or(CommandError::Other("NOSCRIPT No matching script."))?;
        call.reply().bulk(&cached.script.source);
        Ok(Flow::Continue)
    },
);
