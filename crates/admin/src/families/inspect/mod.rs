//! INSPECT: this node's own copy of keys, for `trefoil key`, `trefoil top` and the web console.
//!
//! Invariants: no subcommand is forwarded, waits for a quorum, or counts as a use of a key. The
//! work and the reply of a call are bounded. It shows only what the user could read with the usual
//! commands, which is why the console's streams need no rule for INSPECT itself.

mod activity;
mod conflicts;
mod console;
mod key;
mod memory;
mod preview;
mod scan;
mod value;

use trefoil_commands::{
    AclExemption, Arg, ArgKind, Command, CommandError, Flags, Group, Spec, Traits, parse_u64,
};
use trefoil_node::auth::{check_call, require_call};
use trefoil_node::worker::{NodeCall, NodeHandler};
use trefoil_replica::single_leader::replication::Role;
use trefoil_status::top::NAME_BYTES_MAX;
use trefoil_store::record::codec::TABLES;
use trefoil_wire::refusal::Refusal;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "inspect",
        arity: -2,
        group: Group::Server,
        since: "7.2.0",
        summary: "Commands that show this node's own copy of keys.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        HELP,
        activity::ACTIVITY,
        conflicts::CONFLICTS,
        console::CONSOLE,
        key::KEY,
        memory::MEMORY,
        scan::NAME,
        scan::SCAN,
        value::VALUE,
    ],
}];

const SUBCOMMAND: Spec = Spec {
    flags: Flags::REVEALS.with(Flags::NOSCRIPT).with(Flags::STALE).with(Flags::NO_MULTI),
    group: Group::Server,
    since: "7.2.0",
    complexity: "O(1)",
    tips: &["nondeterministic_output"],
    traits: Traits::DESCRIBES_NODE,
    acl_exemption: AclExemption::Stream,
    ..Spec::BASE
};

const DB: Arg = Arg::required("db", ArgKind::Integer);
const KEY_NAME: Arg = Arg::required("key", ArgKind::String);
const PREFIX: Arg = Arg::required("prefix", ArgKind::String);

/// The longest that a call takes if it runs over several turns.
const CALL_MS_MAX: u64 = 1_000;

/// The database in the first argument, if the user may select it and this node has loaded it.
fn database(call: &NodeCall<'_>) -> Result<u8, CommandError> {
    let number = parse_u64(call.args.get(2)).and_then(|db| u8::try_from(db).ok());
    let db = number.filter(|db| *db < TABLES).ok_or(OUT_OF_RANGE)?;
    if db != 0 {
        require_call(call, &[b"select", call.args.get(2)])?;
    }
    require_data(call).map(|()| db)
}

/// Has the bit of each database set that the user may select.
fn databases(call: &NodeCall<'_>) -> u16 {
    let may_select = |db: &u8| check_call(call, &[b"select", db.to_string().as_bytes()]).is_ok();
    (1..TABLES).filter(may_select).fold(1, |bits, db| bits | 1 << db)
}

/// The prefix in the second argument.
fn prefix<'c>(call: &NodeCall<'c>) -> Result<&'c [u8], CommandError> {
    let too_long = || format!("ERR a prefix may have at most {NAME_BYTES_MAX} bytes");
    let prefix = Some(call.args.get(3)).filter(|it| it.len() <= NAME_BYTES_MAX);
    prefix.ok_or_else(|| CommandError::Detailed(too_long()))
}

/// Whether a call's deadline has come, or the time has been set back.
fn has_ended(until_ms: u64, now_ms: u64) -> bool {
    now_ms >= until_ms || now_ms + 2 * CALL_MS_MAX < until_ms
}

fn require_data(call: &NodeCall<'_>) -> Result<(), CommandError> {
    match call.worker.replica.replication.role() {
        _ if call.worker.node.topology().is_witness() => Err(Refusal::Witness.into()),
        Role::Loading => Err(Refusal::Loading.into()),
        _ => Ok(()),
    }
}

const INVALID_CURSOR: CommandError = CommandError::Other("ERR invalid cursor");
const OUT_OF_RANGE: CommandError = CommandError::Other("ERR DB index is out of range");

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "INSPECT <subcommand> [<arg> ...]. Subcommands are:",
            "ACTIVITY <milliseconds> <prefix>",
            "    Count this node's commands by key and by client for a moment.",
            "CONFLICTS <cursor>",
            "    List a page of this node's conflict log, without values. The first cursor is 0.",
            "CONSOLE [<host>]",
            "    Return the web console's address, with its access token.",
            "KEY <db> <key>",
            "    Describe this node's copy of a key, which may be stale or uncommitted.",
            "MEMORY <cursor> <prefix> [<partition> ...]",
            "    Return this node's largest keys that have a prefix, and a sample of them all.",
            "NAME <db> <ref>",
            "    Return the whole name of a key that SCAN or CONFLICTS has cut.",
            "SCAN <db> <cursor> <prefix>",
            "    List some of this node's keys that have a prefix.",
            "VALUE <db> <key> <cursor>",
            "    Return a part of this node's copy of a value. The first cursor is 0.",
            "HELP",
            "    Show this help.",
        ],
    )
});
