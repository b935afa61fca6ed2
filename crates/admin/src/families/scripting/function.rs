//! FUNCTION and its subcommands that only read.

use trefoil_commands::{
    Arg, ArgKind, Command, CommandError, Flags, RouteClass, Spec, glob_match, rdb,
};
use trefoil_node::scripting::Flavor;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_script::LibraryFunction;
use trefoil_store::catalog::Namespace;
use trefoil_wire::resp::Reply;

use super::libraries::{DELETE, FLUSH, LOAD, RESTORE};
use super::{BASE, KILL, help, kill};
use crate::families::help::{container, reply_help};

pub(super) const FUNCTION: Command<NodeHandler> = Command {
    spec: Spec {
        name: "function",
        arity: -2,
        flags: Flags::NONE,
        summary: "Manages function libraries.",
        complexity: "Depends on subcommand.",
        ..BASE
    },
    run: container,
    subcommands: &[
        DELETE,
        DUMP,
        FLUSH,
        help(|call| reply_help(call, HELP)),
        Command::new(
            Spec { summary: "Stops a running function that has not written.", ..KILL },
            |call| kill(call, Flavor::Function),
        ),
        LIST,
        LOAD,
        RESTORE,
        STATS,
    ],
};

const HELP: &[&str] = &[
    "FUNCTION <subcommand> [<arg> ...]. Subcommands are:",
    "DELETE <library>",
    "    Delete a library.",
    "DUMP",
    "    Serialize all libraries for FUNCTION RESTORE.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all libraries.",
    "KILL",
    "    Stop the running function, unless it has written.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    List libraries and their functions.",
    "LOAD [REPLACE] <code>",
    "    Store and replicate a library. The code starts with: #!lua name=<library>",
    "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
    "    Load the libraries from FUNCTION DUMP. The default is APPEND.",
    "STATS",
    "    Show the running function and count the libraries.",
    "HELP",
    "    Print this help.",
];

const DUMP: Command<NodeHandler> = Command::new(
    Spec {
        name: "dump",
        arity: 2,
        summary: "Serializes all libraries.",
        complexity: "O(N) where N is the size of all libraries",
        route: RouteClass::Read,
        ..BASE
    },
    |call| {
        let keyspace = &call.worker.replica.keyspace;
        let libraries = keyspace.catalog().entries(Namespace::Functions);
        call.depend_on(keyspace.sequencer().last_lsn());
        call.reply().bulk(&rdb::encode_libraries(libraries.iter().map(|(_, source)| &**source)));
        Ok(Flow::Continue)
    },
);

const LIST: Command<NodeHandler> = Command::new(
    Spec {
        name: "list",
        arity: -2,
        summary: "Lists libraries and their functions.",
        complexity: "O(N) where N is the number of functions",
        args: &[
            Arg::optional("library-name-pattern", "LIBRARYNAME", ArgKind::String),
            Arg::optional("withcode", "WITHCODE", ArgKind::PureToken),
        ],
        tips: &["nondeterministic_output_order"],
        route: RouteClass::Read,
        ..BASE
    },
    list,
);

fn list(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (mut pattern, mut with_code) = (None, false);
    let mut options = call.args.skip(2).iter();
    while let Some(option) = options.next() {
        if !with_code && option.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
            let missing = CommandError::Other("ERR library name argument was not given");
            pattern = Some(options.next().ok_or(missing)?.to_ascii_lowercase());
        } else {
            return Err(CommandError::Detailed(format!(
                "ERR Unknown argument {}",
                String::from_utf8_lossy(option)
            )));
        }
    }
    let is_listed = |name: &[u8]| {
        pattern.as_ref().is_none_or(|pattern| glob_match(pattern, &name.to_ascii_lowercase()))
    };
    let mut reply = Reply::new(call.out, call.session.protocol);
    call.worker.with_runtime(|worker, runtime| {
        let libraries = runtime.libraries(&worker.node).iter().filter(|(name, _)| is_listed(name));
        reply.array(libraries.clone().count());
        for (name, library) in libraries {
            reply.map(3 + usize::from(with_code));
            for word in [&b"library_name"[..], name, b"engine", b"LUA", b"functions"] {
                reply.bulk(word);
            }
            reply.array(library.functions.len());
            library.functions.iter().for_each(|function| describe(function, &mut reply));
            if with_code {
                reply.bulk(b"library_code");
                reply.bulk(&library.source);
            }
        }
    });
    call.depend_on(call.worker.replica.keyspace.sequencer().last_lsn());
    Ok(Flow::Continue)
}

fn describe(function: &LibraryFunction, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk(b"name");
    reply.bulk(function.name.as_bytes());
    reply.bulk(b"description");
    match &function.description {
        Some(description) => reply.bulk(description),
        None => reply.null(),
    }
    reply.bulk(b"flags");
    reply.set(function.flags.names().count());
    function.flags.names().for_each(|name| reply.simple(name));
}

const STATS: Command<NodeHandler> = Command::new(
    Spec {
        name: "stats",
        summary: "Shows the running function and counts the libraries.",
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        ..KILL
    },
    stats,
);

fn stats(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let running =
        call.worker.node.scripting.slow.oldest().filter(|script| script.flavor == Flavor::Function);
    // A follower without a leader still counts its own libraries.
    let is_alone = call.worker.executor.is_following() && !call.worker.follower().is_linked;
    if running.is_none()
        && !is_alone
        && let Some(flow) = call.worker.forward_to_script_runners(call.session, call.args, call.out)
    {
        return Ok(flow);
    }
    let sizes: Vec<usize> = call.worker.with_runtime(|worker, runtime| {
        runtime.libraries(&worker.node).values().map(|library| library.functions.len()).collect()
    });
    let mut reply = call.reply();
    reply.map(2);
    reply.bulk(b"running_script");
    if let Some(script) = running {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(&script.command[1]);
        reply.bulk(b"command");
        reply.array(script.command.len());
        script.command.iter().for_each(|word| reply.bulk(word));
        reply.bulk(b"duration_ms");
        reply.integer(script.started.elapsed().as_millis() as i64);
    } else {
        reply.null();
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(sizes.len() as i64);
    reply.bulk(b"functions_count");
    reply.integer(sizes.iter().sum::<usize>() as i64);
    Ok(Flow::Continue)
}
