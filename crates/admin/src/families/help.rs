//! Shared handlers for HELP subcommands and container commands.

use trefoil_commands::{Availability, Command, CommandError, Flags, Group, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

/// Replies with the help text as an array of simple strings.
pub(super) fn reply_help(call: &mut NodeCall<'_>, lines: &[&str]) -> Result<Flow, CommandError> {
    let mut reply = call.reply();
    reply.array(lines.len());
    for line in lines {
        reply.simple(line);
    }
    Ok(Flow::Continue)
}

/// Declares a HELP subcommand.
pub(super) const fn help(run: NodeHandler) -> Command<NodeHandler> {
    let spec = Spec {
        name: "help",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        group: Group::Server,
        since: "5.0.0",
        summary: "Explains the subcommands.",
        on_proxy: Availability::Yes,
        ..Spec::BASE
    };
    Command::new(spec, run)
}

/// The handler of a container command. It never runs, because the arity requires a subcommand.
pub(super) fn container(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Syntax)
}
