//! SLOWLOG: the most recent slow commands. It is one of the logs of COMMANDLOG.

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_node::worker::{NodeCall, NodeHandler};
use trefoil_telemetry::timing::LogKind;

use super::commandlog;
use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "slowlog",
        arity: -2,
        group: Group::Server,
        since: "2.2.12",
        summary: "Slow log commands.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[GET, HELP, LEN, RESET],
}];

const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    since: "2.2.12",
    traits: Traits::PROXY_ASKS_LEADER,
    on_proxy: Availability::Yes,
    ..Spec::BASE
};

/// The default number of entries.
const SHOWN: usize = 10;

const GET: Command<NodeHandler> = Command::new(
    Spec {
        name: "get",
        arity: -2,
        summary: "Returns the most recent slow commands and their durations.",
        complexity: "O(N) where N is the number of entries returned",
        args: &[Arg { optional: true, ..Arg::required("count", ArgKind::Integer) }],
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        traits: SUBCOMMAND.traits.with(Traits::DESCRIBES_NODE),
        ..SUBCOMMAND
    },
    |call| commandlog::get(call, LogKind::Slow, shown(call)?),
);

/// The number of entries that `GET [<count>]` requests. A count of -1 means all.
pub(super) fn shown(call: &NodeCall<'_>) -> Result<usize, CommandError> {
    match call.args.len() {
        2 => Ok(SHOWN),
        3 => commandlog::count(call.args.get(2)),
        _ => Err(CommandError::Syntax),
    }
}

const LEN: Command<NodeHandler> = Command::new(
    Spec {
        name: "len",
        summary: "Counts the slow log entries.",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        ..SUBCOMMAND
    },
    |call| commandlog::len(call, LogKind::Slow),
);

const RESET: Command<NodeHandler> = Command::new(
    Spec {
        name: "reset",
        summary: "Clears the slow log.",
        complexity: "O(N) where N is the number of entries in the slowlog",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SUBCOMMAND
    },
    |call| commandlog::reset(call, LogKind::Slow),
);

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "GET [<count>]",
            "    The most recent slow commands, newest first (default: 10, -1: all). Each \
             entry has:",
            "    id, Unix time, microseconds, arguments, address and name of the client.",
            "LEN",
            "    Count the entries.",
            "RESET",
            "    Clear the slow log.",
            "HELP",
            "    Show this help.",
        ],
    )
});

#[cfg(test)]
mod tests {

    use crate::test_node;

    /// Replaces each entry's duration with `T`.
    fn without_time(reply: &str) -> String {
        let mut words: Vec<&str> = reply.split(' ').collect();
        let entries: Vec<usize> =
            words.iter().enumerate().filter(|(_, word)| **word == "*6").map(|(at, _)| at).collect();
        for at in entries {
            words[at + 3] = "T";
        }
        words.join(" ")
    }

    #[test]
    fn commands_are_logged_with_their_clients() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("SLOWLOG LEN", ":0"),
                ("CLIENT SETNAME me", "+OK"),
                ("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3", "+OK"),
                (
                    "AUTH secret",
                    "-ERR AUTH <password> called without any password configured for \
                    the default user. Are you sure your configuration is correct?",
                ),
                ("MULTI", "+OK"),
                ("GET k", "+QUEUED"),
                ("EXEC", "*1 $-1"),
                ("GET", "-ERR wrong number of arguments for 'get' command"),
                ("CONFIG SET slowlog-log-slower-than -1", "+OK"),
                ("SLOWLOG LEN", ":3"),
            ],
        );
        let end = "$15 127.0.0.1:40000 $2 me";
        assert_eq!(
            without_time(&node.run(&mut client, "SLOWLOG GET")),
            format!(
                "*3 *6 :3 :1700000000 T *2 $3 GET $1 k {end} *6 :2 :1700000000 T *1 $5 MULTI {end} \
                 *6 :1 :1700000000 T *2 $4 AUTH $10 (redacted) {end}"
            )
        );
        assert!(node.run(&mut client, "SLOWLOG GET 1").starts_with("*1 *6 :3 "));
        assert!(node.run(&mut client, "SLOWLOG GET -1").starts_with("*3 *6 :3 "));
        let wrong = "-ERR count should be greater than or equal to -1";
        node.check(
            &mut client,
            &[
                ("SLOWLOG GET 0", "*0"),
                ("SLOWLOG GET -2", wrong),
                ("SLOWLOG GET x", wrong),
                ("SLOWLOG RESET", "+OK"),
                ("SLOWLOG GET", "*0"),
            ],
        );
    }
}
