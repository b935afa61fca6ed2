//! The ACL command. The rules and their enforcement are in [`trefoil_node::acl`].

mod change;
mod inspect;
mod log;

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "acl",
        arity: -2,
        group: Group::Server,
        since: "6.0.0",
        summary: "Groups the commands about users.",
        complexity: "Depends on subcommand.",
        subcommand_traits: Traits::ABOUT_USERS,
        on_proxy: Availability::Yes,
        on_sentinel_port: Availability::Yes,
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        inspect::CAT,
        change::DELUSER,
        inspect::DRYRUN,
        inspect::GENPASS,
        inspect::GETUSER,
        help(explain),
        inspect::LIST,
        change::LOAD,
        log::LOG,
        change::REVOKE_TOKENS,
        change::SAVE,
        change::SETUSER,
        inspect::USERS,
        inspect::WHOAMI,
    ],
}];

const PUBLIC: Spec = Spec {
    arity: 2,
    flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    since: "6.0.0",
    ..Spec::BASE
};

const ADMIN: Spec = Spec {
    flags: PUBLIC.flags.with(Flags::ADMIN),
    complexity: "O(N) where N is the number of users",
    ..PUBLIC
};

const USERNAME: Arg = Arg::required("username", ArgKind::String);

fn error(text: impl std::fmt::Display) -> CommandError {
    CommandError::Detailed(format!("ERR {text}"))
}

/// Returns the argument of a subcommand that takes one at most.
fn optional_argument<'c>(call: &NodeCall<'c>) -> Result<Option<&'c [u8]>, CommandError> {
    if call.args.len() > 3 {
        let name = String::from_utf8_lossy(call.args.get(1));
        return Err(error(format_args!(
            "unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
        )));
    }
    Ok(call.args.iter().nth(2))
}

fn explain(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    reply_help(
        call,
        &[
            "ACL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CAT [<category>]",
            "    List the categories, or the commands in one category.",
            "DELUSER <username> [<username> ...]",
            "    Delete users on all nodes and close their connections.",
            "DRYRUN <username> <command> [<arg> ...]",
            "    Check a command against a user's rules without running it.",
            "GENPASS [<bits>]",
            "    Generate a random password (256 bits by default).",
            "GETUSER <username>",
            "    Show a user's flags, password hashes and permissions.",
            "LIST",
            "    Show all users in the format of the ACL file.",
            "LOAD",
            "    Replace the users on all nodes with those in the ACL file.",
            "LOG [<count> | RESET]",
            "    Show or clear this node's recent denials and failed logins.",
            "REVOKE-TOKENS <username>",
            "    Revoke a user's document tokens on all nodes and close their editors.",
            "SAVE",
            "    Write all users to this node's ACL file.",
            "SETUSER <username> [<rule> ...]",
            "    Create or change a user on all nodes.",
            "USERS",
            "    List the user names.",
            "WHOAMI",
            "    Show the user of this connection.",
            "HELP",
            "    Show this help.",
        ],
    )
}
