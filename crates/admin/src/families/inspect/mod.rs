//! INSPECT: this node's own copy of keys, for `trefoil key` and the web console.
//!
//! Invariants: no subcommand is forwarded, waits for a quorum, or counts as a use of a key. The
//! work and the reply of a call are bounded. It shows only what the user could read with the usual
//! commands, which is why the console's streams need no rule for INSPECT itself.

mod console;
mod key;
mod preview;
mod scan;

use trefoil_commands::{
    AclExemption, Arg, ArgKind, Command, CommandError, Flags, Group, Spec, Traits, parse_u64,
};
use trefoil_node::auth::require_call;
use trefoil_node::worker::{NodeCall, NodeHandler};
use trefoil_replica::single_leader::replication::Role;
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
    subcommands: &[console::CONSOLE, HELP, key::KEY, scan::SCAN],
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

/// The database in the first argument, if the user may select it and this node has loaded it.
fn database(call: &NodeCall<'_>) -> Result<u8, CommandError> {
    let number = parse_u64(call.args.get(2)).and_then(|db| u8::try_from(db).ok());
    let db = number.filter(|db| *db < TABLES).ok_or(OUT_OF_RANGE)?;
    if db != 0 {
        require_call(call, &[b"select", call.args.get(2)])?;
    }
    match call.worker.replica.replication.role() {
        _ if call.worker.node.topology().is_witness() => Err(Refusal::Witness.into()),
        Role::Loading => Err(Refusal::Loading.into()),
        _ => Ok(db),
    }
}

const OUT_OF_RANGE: CommandError = CommandError::Other("ERR DB index is out of range");

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "INSPECT <subcommand> [<arg> ...]. Subcommands are:",
            "CONSOLE [<host>]",
            "    Return the web console's address, with its access token.",
            "KEY <db> <key>",
            "    Describe this node's copy of a key, which may be stale or uncommitted.",
            "SCAN <db> <cursor> <prefix>",
            "    List some of this node's keys that have a prefix.",
            "HELP",
            "    Show this help.",
        ],
    )
});
