//! CONFLICT: inspects concurrent writes and manages the conflict handler.

use std::sync::Arc;

use trefoil_clock::Dot;
use trefoil_commands::{
    Access, Arg, ArgKind, Command, CommandError, Flags, Group, KeySpec, RouteClass, Spec, Traits,
};
use trefoil_config::region_map::RegionMap;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::merging::state::check_handler;
use trefoil_status::key::KeyRef;
use trefoil_store::Kind;
use trefoil_store::collection::Field;
use trefoil_store::crdt::{Conflict, DuplicatedKey, Write};
use trefoil_store::txn::{Deadline, WrongType, set_handler};
use trefoil_store::types::Registered;

use crate::families::fields::{Fields, write_all};
use crate::families::help::{container, help, reply_help};
use crate::families::slowlog::shown;

/// The commands that this module adds to the command table.
pub(crate) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "conflict",
        arity: -2,
        group: Group::Server,
        since: "7.2.0",
        summary: "Commands that inspect and resolve conflicts between concurrent writes.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[HANDLER, HELP, LIST, LOG, RESET, RESOLVE, SIBLINGS],
}];

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    since: "7.2.0",
    ..Spec::BASE
};

const WRITES: Flags = Flags::ADMIN.with(Flags::WRITE).with(Flags::NO_MULTI);

const ONE_REGION: CommandError =
    CommandError::Other("ERR conflicts only occur in multi-leader and leaderless modes");

const NOT_RESOLVED: CommandError = CommandError::Other(
    "ERR the value must be JSON, and the path must name one group of siblings as CONFLICT SIBLINGS \
     shows it; otherwise use JSON.SET",
);

/// The status report cuts longer keys and fields.
const NAME_BYTES_MAX: usize = 256;

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const FIELD: Arg = Arg { optional: true, ..Arg::required("field", ArgKind::String) };

const LIST: Command<NodeHandler> = Command::new(
    Spec {
        name: "list",
        arity: -2,
        summary: "Lists keys with unresolved concurrent values (siblings).",
        complexity: "O(N) where N is the number of keys with CRDT metadata",
        args: &[Arg { optional: true, ..Arg::required("count", ArgKind::Integer) }],
        ..SUBCOMMAND
    },
    |call| {
        let count = shown(call)?;
        let node = Arc::clone(&call.worker.node);
        members(&node)?;
        let mut keys = Vec::new();
        if count > 0 {
            let reader = call.session.login.reader();
            node.replica.keyspace.contested(|db, key| {
                keys.extend(reader.sees_key(db, key).then(|| (db, key.to_vec())));
                keys.len() < count
            });
        }
        let mut reply = call.reply();
        reply.array(keys.len());
        for (db, key) in keys {
            reply.array(2);
            reply.integer(db.into());
            reply.bulk(&key);
        }
        Ok(Flow::Continue)
    },
);

const SIBLINGS: Command<NodeHandler> = Command::new(
    Spec {
        name: "siblings",
        arity: 3,
        flags: Flags::ADMIN,
        keys: &[KeySpec::one(2, Access::Read)],
        summary: "Returns a key's concurrent values with their regions and timestamps.",
        complexity: "O(N) where N is the number of values",
        args: &[KEY],
        route: RouteClass::Read,
        ..SUBCOMMAND
    },
    |call| {
        let node = Arc::clone(&call.worker.node);
        let map = members(&node)?;
        let (key, db) = (node.replica.keyspace.key(call.args.get(2)), call.session.db);
        let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
        let mut txn = reader.key(db, &key);
        let siblings = txn.siblings(&key);
        let depends_on = txn.commit().depends_on;
        call.depend_on(depends_on);
        let of_place = |(name, writes): &(Box<[u8]>, Vec<Write>)| -> Vec<Fields> {
            let row = |Write { dot, value, .. }: &Write| {
                let mut fields = Fields::default();
                fields.text("name", &**name);
                fields.text("value", &**value);
                add_origin(&mut fields, map, *dot, ["region", "ms"]);
                fields
            };
            writes.iter().map(row).collect()
        };
        let rows: Vec<Fields> = siblings.iter().flat_map(of_place).collect();
        write_all(&mut call.reply(), &rows);
        Ok(Flow::Continue)
    },
);

const RESOLVE: Command<NodeHandler> = Command::new(
    Spec {
        name: "resolve",
        arity: -4,
        flags: WRITES,
        keys: &[KeySpec::one(2, Access::Update)],
        summary: "Replaces the siblings of a key or field with one value.",
        complexity: "O(1)",
        args: &[KEY, FIELD, Arg::required("value", ArgKind::String)],
        traits: Traits::LOGS_REPLY,
        route: RouteClass::Write,
        ..SUBCOMMAND
    },
    resolve,
);

/// The regions or leaderless nodes whose writes can conflict.
fn members(node: &Node) -> Result<&RegionMap, CommandError> {
    node.topology().merges().then(|| node.replica.members()).ok_or(ONE_REGION)
}

fn resolve(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    members(&node)?;
    let (name, value) = match call.args.len() {
        4 => (None, call.args.get(3)),
        5 => (Some(call.args.get(3)), call.args.get(4)),
        _ => return Err(CommandError::Syntax),
    };
    let key = node.replica.keyspace.key(call.args.get(2));
    call.write_key(&key, |txn, reply| {
        let is_json = txn.peek(&key).is_some_and(|it| it.kind == Kind::Other(Registered::Json));
        match name {
            _ if is_json => {
                if !txn.resolve_element(&key, name.unwrap_or(b"$"), value) {
                    return Err(NOT_RESOLVED);
                }
            }
            None => drop(txn.put(&key, value.into(), Deadline::Keep)),
            Some(name) => {
                let mut hash = txn.edit_hash(&key).map_err(|WrongType| CommandError::WrongType)?;
                let deadline = hash.view().get(name).and_then(|field| field.deadline);
                hash.put(Field { name, value, deadline });
            }
        }
        reply.ok();
        Ok(())
    })
}

const HANDLER: Command<NodeHandler> = Command::new(
    Spec {
        name: "handler",
        arity: -4,
        flags: WRITES,
        summary: "Sets, returns or removes the Lua conflict handler for all regions.",
        complexity: "O(N) where N is the number of keys with siblings",
        args: &[
            Arg::required(
                "what",
                ArgKind::OneOf(&[
                    Arg::word("set", "SET"),
                    Arg::word("get", "GET"),
                    Arg::word("del", "DEL"),
                ]),
            ),
            Arg::required("keyspace", ArgKind::String),
            Arg { optional: true, ..Arg::required("name", ArgKind::String) },
            Arg { optional: true, ..Arg::required("source", ArgKind::String) },
        ],
        ..SUBCOMMAND
    },
    handler,
);

fn handler(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let map = members(&node)?;
    if call.args.get(3) != b"default" {
        return Err(CommandError::Other("ERR the only keyspace is 'default'"));
    }
    let is = |what: &str| call.args.get(2).eq_ignore_ascii_case(what.as_bytes());
    let (name, source) = match call.args.len() {
        4 if is("get") => {
            reply_handler(call, &node, map);
            return Ok(Flow::Continue);
        }
        4 if is("del") => (&b""[..], &b""[..]),
        6 if is("set") => (call.args.get(4), call.args.get(5)),
        _ => return Err(CommandError::Syntax),
    };
    if let Err(why) = check_handler(source) {
        call.reply().error(&format!("ERR the handler can't be used: {why}"));
        return Ok(Flow::Continue);
    }
    let Some(permit) = call.admit_exclusive_write()? else { return Ok(Flow::Retry) };
    call.write(permit, |keyspace, writer| set_handler(keyspace, writer, (name, source), None));
    call.reply().ok();
    Ok(Flow::Continue)
}

fn reply_handler(call: &mut NodeCall<'_>, node: &Node, map: &RegionMap) {
    let handler = node.replica.keyspace.handler().filter(|handler| !handler.source.is_empty());
    let mut reply = call.reply();
    let Some((handler, dot)) = handler.and_then(|it| Some((it.clone(), it.set_by?))) else {
        return reply.null();
    };
    let mut fields = Fields::default();
    fields.text("name", handler.name);
    fields.text("source", handler.source);
    add_origin(&mut fields, map, dot, ["region", "ms"]);
    fields.write(&mut reply);
}

/// Adds the region and time of a write.
fn add_origin(fields: &mut Fields, map: &RegionMap, dot: Dot, [region, ms]: [&'static str; 2]) {
    // A delete that hides an edit of a JSON document may leave no dot.
    fields.text(region, if dot == Dot::STABLE { "" } else { map.name(dot.origin.region()) });
    fields.number(ms, dot.stamp.millis());
}

const LOG: Command<NodeHandler> = Command::new(
    Spec {
        name: "log",
        arity: -2,
        summary: "Lists lost values, and elements or locks that were given out twice.",
        complexity: "O(N) where N is the number of entries returned",
        args: &[Arg { optional: true, ..Arg::required("count", ArgKind::Integer) }],
        ..SUBCOMMAND
    },
    log,
);

fn log(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let count = shown(call)?;
    let node = Arc::clone(&call.worker.node);
    let map = members(&node)?;
    let conflicts = node.replica.keyspace.conflicts().ok_or(ONE_REGION)?;
    let row = |conflict| of_conflict(&node, map, conflict);
    let reader = call.session.login.reader();
    let is_seen = |it: &&Conflict| reader.sees_key(node.replica.keyspace.db_of(it.table), &it.key);
    let rows: Vec<Fields> = conflicts.newest().filter(is_seen).take(count).map(row).collect();
    write_all(&mut call.reply(), &rows);
    Ok(Flow::Continue)
}

fn of_conflict(node: &Node, map: &RegionMap, conflict: &Conflict) -> Fields {
    let Conflict { table, key, name, kept, lost, types, .. } = conflict;
    let mut fields = Fields::default();
    fields.number("db", node.replica.keyspace.db_of(*table).into());
    fields.text("key", &**key);
    fields.text("name", &**name);
    for ([what, region, ms], Write { dot, value, .. }) in
        [(["kept", "kept-region", "kept-ms"], kept), (["lost", "lost-region", "lost-ms"], lost)]
    {
        fields.text(what, &**value);
        add_origin(&mut fields, map, *dot, [region, ms]);
    }
    let [kept_type, lost_type] = types.clone().unwrap_or_default();
    fields.text("kept-type", kept_type);
    fields.text("lost-type", lost_type);
    fields.text("kind", conflict.kind());
    fields
}

/// The newest entries of the conflict log, without their values and with long names cut.
pub(crate) fn recent(node: &Node, count: usize) -> Vec<Fields> {
    let Some(conflicts) = node.replica.keyspace.conflicts() else { return Vec::new() };
    let newest = Vec::from_iter(conflicts.newest().take(count).map(Conflict::without_values));
    drop(conflicts);
    newest.iter().map(|conflict| outline(node, conflict)).collect()
}

/// An entry as the status shows it. The caller must have released the conflict log.
pub(crate) fn outline(node: &Node, conflict: &Conflict) -> Fields {
    let (Conflict { table, key, kept, lost, types, .. }, name) = (conflict, conflict.public_name());
    let (keyspace, map) = (&node.replica.keyspace, node.replica.members());
    let mut fields = Fields::default();
    fields.text("kind", conflict.kind());
    fields.number("db", keyspace.db_of(*table).into());
    fields.text("key", &key[..key.len().min(NAME_BYTES_MAX)]);
    fields.flag("key-cut", key.len() > NAME_BYTES_MAX);
    fields.text("key-ref", key_ref(key).map(|it| it.to_string()).unwrap_or_default());
    fields.text("name", &name[..name.len().min(NAME_BYTES_MAX)]);
    add_origin(&mut fields, map, kept.dot, ["kept-region", "kept-ms"]);
    add_origin(&mut fields, map, lost.dot, ["lost-region", "lost-ms"]);
    let [kept_type, lost_type] = types.clone().unwrap_or_default();
    fields.text("kept-type", kept_type);
    fields.text("lost-type", lost_type);
    let state = keyspace.is_open(conflict).map(|is_open| if is_open { "open" } else { "resolved" });
    fields.text("state", state.unwrap_or_default());
    fields
}

/// The reference to a key whose name the status cannot show exactly.
pub(crate) fn key_ref(key: &[u8]) -> Option<KeyRef> {
    let is_exact = key.len() <= NAME_BYTES_MAX && str::from_utf8(key).is_ok();
    if is_exact { None } else { KeyRef::new(key, 0) }
}

/// The keys that had a duplicate or a late stream entry recently, with long names cut.
pub(crate) fn duplicates(node: &Node, now_ms: u64) -> Vec<Fields> {
    let Some(conflicts) = node.replica.keyspace.conflicts() else { return Vec::new() };
    let row = |DuplicatedKey { table, key, count, kind, found_ms }: &DuplicatedKey| {
        let mut fields = Fields::default();
        fields.text("kind", *kind);
        fields.number("db", node.replica.keyspace.db_of(*table).into());
        fields.text("key", &key[..key.len().min(NAME_BYTES_MAX)]);
        fields.number("count", *count);
        fields.number("age-ms", now_ms.saturating_sub(*found_ms));
        fields
    };
    conflicts.duplicates().recent(now_ms).map(row).collect()
}

const RESET: Command<NodeHandler> = Command::new(
    Spec {
        name: "reset",
        summary: "Clears the conflict log.",
        complexity: "O(N) where N is the number of entries",
        ..SUBCOMMAND
    },
    |call| {
        call.worker.replica.keyspace.conflicts().ok_or(ONE_REGION)?.clear();
        call.reply().ok();
        Ok(Flow::Continue)
    },
);

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "CONFLICT <subcommand> [<arg> ...]. Subcommands are:",
            "HANDLER SET <keyspace> <name> <source> | GET <keyspace> | DEL <keyspace>",
            "    Manage the Lua conflict handler for all regions. It reads `siblings` (oldest \
             first,",
            "    each with `value`, `region` and `time`) and returns the value that readers see.",
            "LIST [<count>]",
            "    List databases and keys that have siblings (default: 10, -1: all).",
            "LOG [<count>]",
            "    List values that lost to a concurrent write, newest first (default: 10, -1: \
             all).",
            "    Each entry has both values with their regions and times; `kept` hides `lost`.",
            "    If their types differ, `kept-type` and `lost-type` name them.",
            "    The kinds `duplicate-pop` and `duplicate-lock` have no values: two replicas gave",
            "    the same element or lock to their clients.",
            "SIBLINGS <key>",
            "    Return a key's concurrent values with their regions and timestamps.",
            "RESOLVE <key> [<field>] <value>",
            "    Replace the siblings with this value.",
            "RESET",
            "    Clear this node's conflict log, and its alert about duplicates.",
            "HELP",
            "    Show this help.",
        ],
    )
});
