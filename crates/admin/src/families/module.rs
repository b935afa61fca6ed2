//! MODULE. No module can be loaded. Clients look for RedisJSON in the list of modules before they
//! use the JSON commands, so it is listed, as in Redis 8.

use trefoil_commands::{Availability, Command, Flags, Group, Spec};
use trefoil_node::worker::{Flow, NodeHandler};
use trefoil_wire::resp::Reply;

use super::help::{container, help, reply_help};

/// The name of RedisJSON, and the version whose commands are implemented.
pub(super) const JSON_NAME: &str = "ReJSON";
pub(super) const JSON_VERSION: i64 = 80_000;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[MODULE];

const MODULE: Command<NodeHandler> = Command {
    spec: Spec {
        name: "module",
        arity: -2,
        group: Group::Server,
        since: "4.0.0",
        summary: "Groups the commands about modules.",
        complexity: "Depends on subcommand.",
        on_proxy: Availability::Yes,
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        help(|call| {
            reply_help(
                call,
                &[
                    "MODULE <subcommand>. Subcommands are:",
                    "LIST",
                    "    List the Redis modules whose commands are built into this server.",
                    "HELP",
                    "    Show this help.",
                ],
            )
        }),
        Command::new(
            Spec {
                name: "list",
                arity: 2,
                flags: Flags::ADMIN.with(Flags::NOSCRIPT),
                group: Group::Server,
                since: "4.0.0",
                summary: "Lists the Redis modules whose commands are built in.",
                tips: &["nondeterministic_output_order"],
                ..Spec::BASE
            },
            |call| {
                reply_modules(&mut call.reply());
                Ok(Flow::Continue)
            },
        ),
    ],
};

/// The list of modules, which HELLO includes too.
pub(super) fn reply_modules(reply: &mut Reply<'_>) {
    reply.array(1);
    reply.map(4);
    reply.bulk(b"name");
    reply.bulk(JSON_NAME.as_bytes());
    reply.bulk(b"ver");
    reply.integer(JSON_VERSION);
    reply.bulk(b"path");
    reply.bulk(b"");
    reply.bulk(b"args");
    reply.empty_array();
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn json_is_listed() {
        let mut node = test_node(1);
        let mut client = node.client();
        let listed = "*1 *8 $4 name $6 ReJSON $3 ver :80000 $4 path $0  $4 args *0";
        node.check(&mut client, &[("MODULE LIST", listed)]);
        assert!(node.run(&mut client, "INFO modules").contains("module:name=ReJSON,ver=80000,"));
    }
}
