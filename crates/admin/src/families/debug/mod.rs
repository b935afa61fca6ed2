//! DEBUG: the subcommands that server and client test suites need.

pub(super) mod digest;
mod types;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use trefoil_commands::{
    Access, Arg, ArgKind, Command, CommandError, Flags, Group, KeySpec, RouteClass, Spec, Traits,
    dumped, encoding_of, parse_f64,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_wire::resp::Protocol;

use self::digest::Digest;
use super::help::{container, help, reply_help};
use super::persistence;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[DEBUG];

const DEBUG: Command<NodeHandler> = Command {
    spec: Spec {
        name: "debug",
        arity: -2,
        flags: TESTS_ONLY.flags,
        group: Group::Server,
        summary: "Commands for testing and debugging.",
        complexity: "Depends on subcommand.",
        subcommand_traits: Traits::DEBUG_ONLY,
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        DIGEST,
        DIGEST_VALUE,
        ERROR,
        HELP,
        LOADAOF,
        OBJECT,
        PROTOCOL,
        QUICKLIST_PACKED_THRESHOLD,
        RELOAD,
        SET_ACTIVE_EXPIRE,
        SLEEP,
        types::TYPE_SAMPLE,
        types::TYPES,
    ],
};

const TESTS_ONLY: Spec = Spec {
    arity: 3,
    flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    ..Spec::BASE
};

const SET_ACTIVE_EXPIRE: Command<NodeHandler> = Command::new(
    Spec {
        name: "set-active-expire",
        summary: "Turns background expiry off (0) or on (1).",
        args: &[Arg::required("switch", ArgKind::Integer)],
        ..TESTS_ONLY
    },
    set_active_expire,
);

fn set_active_expire(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let is_active = match call.args.get(2) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::OutOfRange),
    };
    call.worker.replica.settings.active_expire.store(is_active, Relaxed);
    call.reply().ok();
    Ok(Flow::Continue)
}

const DIGEST: Command<NodeHandler> = Command::new(
    Spec {
        name: "digest",
        arity: 2,
        summary: "Returns a digest of all data, by the same rules as Valkey.",
        complexity: "O(N) in the number of elements of all keys",
        ..TESTS_ONLY
    },
    |call| {
        let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
        let digest = Digest::of_all(&mut reader);
        call.reply().simple(&digest.to_string());
        Ok(Flow::Continue)
    },
);

const DIGEST_VALUE: Command<NodeHandler> = Command::new(
    Spec {
        name: "digest-value",
        arity: -2,
        summary: "Returns digests of values.",
        complexity: "O(N) in the number of elements",
        args: &[Arg::several("key", ArgKind::String)],
        ..TESTS_ONLY
    },
    digest_value,
);

fn digest_value(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let keys: Vec<&[u8]> = call.args.skip(2).iter().collect();
    let db = call.session.db;
    let digests: Vec<Digest> =
        keys.iter().map(|key| Digest::of_value(&mut reader, db, key)).collect();
    let mut reply = call.reply();
    reply.array(digests.len());
    digests.iter().for_each(|digest| reply.simple(&digest.to_string()));
    Ok(Flow::Continue)
}

const ERROR: Command<NodeHandler> = Command::new(
    Spec {
        name: "error",
        summary: "Replies with the given error, for testing clients.",
        args: &[Arg::required("message", ArgKind::String)],
        ..TESTS_ONLY
    },
    |call| {
        let message = String::from_utf8_lossy(call.args.get(2)).into_owned();
        Err(CommandError::Detailed(message))
    },
);

const OBJECT: Command<NodeHandler> = Command::new(
    Spec {
        name: "object",
        keys: &[KeySpec::one(2, Access::Read)],
        route: RouteClass::Read,
        summary: "Returns storage details of a value.",
        args: &[Arg::required("key", ArgKind::String)],
        ..TESTS_ONLY
    },
    object,
);

fn object(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let (db, keyspace) = (call.session.db, reader.keyspace());
    let key = keyspace.key(call.args.get(2));
    let mut txn = reader.key(db, &key);
    let (meta, encoding) = (txn.peek(&key), encoding_of(&mut txn, &key));
    let (Some(meta), Some(encoding)) = (meta, encoding) else {
        return Err(CommandError::Other("ERR no such key"));
    };
    let bytes = dumped(&mut txn, &key)?.map_or(0, |payload| payload.len());
    let idle_s = keyspace.access_mode().idle_ms(meta.access, txn.now_ms()) / 1_000;
    let access = meta.access;
    txn.commit();
    let text = format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{bytes} lru:{access} lru_seconds_idle:{idle_s}"
    );
    call.reply().simple(&text);
    Ok(Flow::Continue)
}

const PROTOCOL: Command<NodeHandler> = Command::new(
    Spec {
        name: "protocol",
        summary: "Replies with the given RESP type, for testing clients.",
        args: &[Arg::required("type", ArgKind::String)],
        ..TESTS_ONLY
    },
    protocol,
);

/// The replies match Redis's, because client test suites expect them.
fn protocol(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let kind = call.args.get(2).to_ascii_lowercase();
    let is_resp3 = call.session.protocol == Protocol::Resp3;
    let mut reply = call.reply();
    match &kind[..] {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12_345),
        b"double" => reply.double(3_141.0 / 1_000.0),
        b"bignum" => reply.big_number("1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|i| reply.integer(i));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|i| reply.integer(i));
        }
        b"map" => {
            reply.map(3);
            for i in 0..3 {
                reply.integer(i);
                reply.boolean(i == 1);
            }
        }
        b"attrib" => {
            if is_resp3 {
                reply.attributes(1);
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if !is_resp3 => {
            return Err(CommandError::Other("ERR RESP2 is not supported by this command"));
        }
        b"push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"verbatim" => reply.verbatim(*b"txt", b"This is a verbatim\nstring"),
        _ => {
            return Err(CommandError::Other(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(Flow::Continue)
}

const RELOAD: Command<NodeHandler> = Command::new(
    Spec {
        name: "reload",
        arity: -2,
        flags: TESTS_ONLY.flags.with(Flags::NO_MULTI),
        summary: "Same as SAVE; the data is not reloaded.",
        traits: Traits::NEEDS_PERSISTENCE,
        ..TESTS_ONLY
    },
    reload,
);

/// Like SAVE, but waits for a running snapshot first.
fn reload(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    match persistence::save(call) {
        Err(persistence::IN_PROGRESS) => Ok(Flow::Retry),
        other => other,
    }
}

const LOADAOF: Command<NodeHandler> = Command::new(
    Spec { name: "loadaof", arity: 2, traits: Traits::NEEDS_PERSISTENCE, ..RELOAD.spec },
    reload,
);

const QUICKLIST_PACKED_THRESHOLD: Command<NodeHandler> = Command::new(
    Spec {
        name: "quicklist-packed-threshold",
        summary: "No effect; accepted for compatibility.",
        args: &[Arg::required("size", ArgKind::String)],
        ..TESTS_ONLY
    },
    |call| {
        call.reply().ok();
        Ok(Flow::Continue)
    },
);

const SLEEP: Command<NodeHandler> = Command::new(
    Spec {
        name: "sleep",
        summary: "Stops the worker of this connection for some seconds.",
        args: &[Arg::required("seconds", ArgKind::Double)],
        ..TESTS_ONLY
    },
    sleep,
);

/// Blocks the server, as tests of unresponsive servers expect.
fn sleep(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let seconds = parse_f64(call.args.get(2)).ok_or(CommandError::NotFloat)?;
    let time = Duration::try_from_secs_f64(seconds).map_err(|_| CommandError::OutOfRange)?;
    std::thread::sleep(time);
    call.reply().ok();
    Ok(Flow::Continue)
}

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "DIGEST",
            "    A 40-digit hexadecimal digest of all data, comparable with Valkey's.",
            "DIGEST-VALUE <key> [<key> ...]",
            "    The same for single values.",
            "ERROR <message>",
            "    Answer with this error, code first.",
            "LOADAOF | RELOAD [<option> ...]",
            "    Take a snapshot and answer when it is durable.",
            "OBJECT <key>",
            "    Storage details of a value.",
            "PROTOCOL <type>",
            "    Answer with a reply of this type: string, integer, double, bignum, null, array, set, map,",
            "    attrib, push, verbatim, true or false.",
            "QUICKLIST-PACKED-THRESHOLD <size>",
            "    No effect; accepted for compatibility.",
            "SET-ACTIVE-EXPIRE <0|1>",
            "    Switch the search for expired keys off or on.",
            "SLEEP <seconds>",
            "    Stop the worker of this connection for a while. Decimals allowed.",
            "TYPE-SAMPLE <type> <key> <seed> <count>",
            "    Random write commands for a registered data type. They are not run.",
            "TYPES",
            "    The registered data types, each with the class of its keyspace events.",
            "HELP",
            "    Show this help.",
        ],
    )
});

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn the_subcommands_that_test_suites_use_exist() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"),
                ("DEBUG SET-ACTIVE-EXPIRE 2", "-ERR value is out of range"),
                ("DEBUG QUICKLIST-PACKED-THRESHOLD 10b", "+OK"),
                ("DEBUG SLEEP 0", "+OK"),
                ("DEBUG SLEEP -1", "-ERR value is out of range"),
                ("DEBUG SLEEP x", "-ERR value is not a valid float"),
                ("DEBUG PROTOCOL map", "*6 :0 :0 :1 :1 :2 :0"),
                ("DEBUG PROTOCOL push", "-ERR RESP2 is not supported by this command"),
                ("DEBUG OBJECT none", "-ERR no such key"),
                ("DEBUG ERROR LOADING", "-LOADING"),
                ("MULTI", "+OK"),
                ("DEBUG OBJECT none", "+QUEUED"),
                ("DEBUG DIGEST-VALUE none", "+QUEUED"),
                ("EXEC", "*2 -ERR no such key *1 +0000000000000000000000000000000000000000"),
                ("DEBUG nix", "-ERR unknown subcommand 'nix'. Try DEBUG HELP."),
            ],
        );
        node.check(&mut client, &[("RPUSH list a", ":1")]);
        let object = node.run(&mut client, "DEBUG OBJECT list");
        assert!(object.contains(" encoding:listpack serializedlength:"), "{object}");
    }
}
