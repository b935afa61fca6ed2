//! CLIENT: inspects and controls connections.

mod filter;
mod identity;
mod kill;
mod list;
mod modes;
mod pause;
mod tracking;

use trefoil_commands::{Availability, Command, CommandError, Flags, Group, Spec, Traits};
use trefoil_node::clients::Mark;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::help::{container, reply_help};

pub(super) use identity::{check_label, set_name};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[CLIENT];

const CLIENT: Command<NodeHandler> = Command {
    spec: Spec {
        name: "client",
        arity: -2,
        group: Group::Connection,
        since: "2.4.0",
        summary: "Commands that manage client connections.",
        complexity: "Depends on subcommand.",
        subcommand_traits: Traits::KEEPS_CACHING,
        on_sentinel_port: Availability::Yes,
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        tracking::CACHING,
        modes::CAPA,
        identity::GETNAME,
        tracking::GETREDIR,
        HELP,
        identity::ID,
        list::INFO,
        kill::KILL,
        list::LIST,
        modes::NO_EVICT,
        modes::NO_TOUCH,
        pause::PAUSE,
        modes::REPLY,
        identity::SETINFO,
        identity::SETNAME,
        tracking::TRACKING,
        tracking::TRACKINGINFO,
        pause::UNBLOCK,
        pause::UNPAUSE,
    ],
};

/// The defaults for subcommands.
const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE),
    group: Group::Connection,
    ..Spec::BASE
};

/// The defaults for subcommands that are allowed while a script is busy.
const AT_ANY_TIME: Spec = Spec { flags: SUBCOMMAND.flags.with(Flags::ALLOW_BUSY), ..SUBCOMMAND };

/// The flags of subcommands that affect other connections.
const ADMIN: Flags = SUBCOMMAND.flags.with(Flags::ADMIN);

/// The type of a connection, for the TYPE filter of CLIENT LIST and CLIENT KILL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Normal,
    Pubsub,
    /// Has sent SYNC or PSYNC.
    Replica,
    /// Matches nothing: peer links are not client connections.
    Peer,
}

impl Kind {
    fn parse(word: &[u8]) -> Result<Kind, CommandError> {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        match () {
            () if is("normal") => Ok(Kind::Normal),
            () if is("pubsub") => Ok(Kind::Pubsub),
            () if is("replica") || is("slave") => Ok(Kind::Replica),
            () if is("master") || is("primary") => Ok(Kind::Peer),
            () => Err(CommandError::Detailed(format!(
                "ERR Unknown client type '{}'",
                String::from_utf8_lossy(word)
            ))),
        }
    }

    fn of(record: &trefoil_node::clients::ClientRecord) -> Kind {
        match () {
            () if record.is_marked(Mark::REPLICA) => Kind::Replica,
            () if record.is_marked(Mark::PUBSUB) => Kind::Pubsub,
            () => Kind::Normal,
        }
    }
}

/// Parses an argument that must be one of two words. Returns true for the first.
fn either(call: &NodeCall<'_>, at: usize, words: [&str; 2]) -> Result<bool, CommandError> {
    let [yes, no] = words.map(|word| call.args.get(at).eq_ignore_ascii_case(word.as_bytes()));
    if yes || no { Ok(yes) } else { Err(CommandError::Syntax) }
}

const HELP: Command<NodeHandler> = Command::new(
    Spec {
        name: "help",
        flags: Flags::LOADING.with(Flags::STALE),
        since: "5.0.0",
        summary: "Explains the subcommands.",
        on_proxy: Availability::Yes,
        ..SUBCOMMAND
    },
    help,
);

fn help(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    reply_help(
        call,
        &[
            "CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "CACHING (YES|NO)",
            "    Track the next command's keys (OPTIN mode), or don't (OPTOUT mode).",
            "CAPA REDIRECT",
            "    This client follows -REDIRECT errors from a read-only follower to the leader.",
            "GETNAME",
            "    The name of this connection.",
            "GETREDIR",
            "    The client that receives invalidations; 0: this one, -1: tracking is off.",
            "ID",
            "    The unique ID of this connection.",
            "INFO",
            "    The CLIENT LIST entry of this connection.",
            "KILL <ip:port>",
            "    Close the connection from this address.",
            "KILL <option> <value> [<option> <value> [...]]",
            "    Close and count the connections that match all of these filters:",
            "    * ADDR <ip:port>, IP <ip>: client address. LADDR <ip:port>: server address.",
            "    * ID <client-id> [<client-id> ...]",
            "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB), FLAGS <letters>, CAPA r",
            "    * NAME <name>, LIB-NAME <name>, LIB-VER <version>, USER <username>, DB <number>",
            "    Prefix any filter above with NOT- to negate it. Other filters:",
            "    * MAXAGE <seconds>, IDLE <seconds>: connected, or idle, for at least this long.",
            "    * SKIPME (YES|NO): skip this connection (default: yes for KILL, no for LIST).",
            "LIST [<option> <value> [<option> <value> [...]]]",
            "    List all connections, or those that match the filters.",
            "NO-EVICT (ON|OFF)",
            "    With ON, this connection is not closed to free memory or admit others.",
            "NO-TOUCH (ON|OFF)",
            "    With ON, this connection's reads do not update LRU or LFU data.",
            "PAUSE <milliseconds> [WRITE|ALL]",
            "    Pause all commands, or only writes.",
            "REPLY (ON|OFF|SKIP)",
            "    Turn replies on or off, or skip the next one.",
            "SETINFO (LIB-NAME|LIB-VER) <value>",
            "    Record the client library's name or version.",
            "SETNAME <name>",
            "    Name this connection.",
            "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN|OPTOUT] [NOLOOP]",
            "    Send invalidation messages for client-side caching.",
            "TRACKINGINFO",
            "    The tracking mode, redirection and prefixes of this connection.",
            "UNBLOCK <client-id> [TIMEOUT|ERROR]",
            "    End the wait of a blocking command.",
            "UNPAUSE",
            "    End a pause.",
            "HELP",
            "    Show this help.",
        ],
    )
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn subcommands_are_looked_up_and_counted_like_commands() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("CLIENT", "-ERR wrong number of arguments for 'client' command"),
                ("client foo", "-ERR unknown subcommand 'foo'. Try CLIENT HELP."),
                ("client id x", "-ERR wrong number of arguments for 'client|id' command"),
                ("client setname", "-ERR wrong number of arguments for 'client|setname' command"),
            ],
        );
        assert!(node.run(&mut client, "CLIENT HELP").contains("+CACHING (YES|NO) "));
    }
}
