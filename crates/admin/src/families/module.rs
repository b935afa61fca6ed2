//! MODULE. Modules are not supported, but tools list them when they connect.

use trefoil_commands::{Command, Flags, Group, Spec};
use trefoil_node::worker::{Flow, NodeHandler};

use super::help::{container, help, reply_help};

/// The family's commands.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[MODULE];

const MODULE: Command<NodeHandler> = Command {
    spec: Spec {
        name: "module",
        arity: -2,
        group: Group::Server,
        since: "4.0.0",
        summary: "Groups the commands about modules, of which there are none.",
        complexity: "Depends on subcommand.",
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
                    "    List modules: none, nothing is loaded into this server.",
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
                summary: "Lists modules: there are none.",
                tips: &["nondeterministic_output_order"],
                ..Spec::BASE
            },
            |call| {
                call.reply().array(0);
                Ok(Flow::Continue)
            },
        ),
    ],
};

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn no_modules_are_listed() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("MODULE LIST", "*0")]);
    }
}
