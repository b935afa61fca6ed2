//! INSPECT CONSOLE: the address of this node's web console, with its access token.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::SUBCOMMAND;

pub(super) const CONSOLE: Command<NodeHandler> = Command::new(
    Spec {
        name: "console",
        arity: -2,
        flags: SUBCOMMAND.flags.with(Flags::LOADING),
        summary: "Returns the address of this node's web console, with its access token.",
        args: &[Arg { optional: true, ..Arg::required("host", ArgKind::String) }],
        // The console's own sessions have no use for it.
        traits: Spec::BASE.traits,
        acl_exemption: Spec::BASE.acl_exemption,
        ..SUBCOMMAND
    },
    console,
);

const NO_CONSOLE: CommandError = CommandError::Other(
    "ERR this node has no web console, because http is off or its port was in use; start it with \
     --http HOST:PORT",
);

fn console(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let local = call.session.record.local.ip().to_canonical();
    let host = match call.args.len() {
        2 if local.is_unspecified() => "127.0.0.1".into(),
        2 => local.to_string(),
        3 => String::from_utf8_lossy(call.args.get(2)).into_owned(),
        _ => return Err(CommandError::Syntax),
    };
    let url = call.worker.node.console_url(local, &host).ok_or(NO_CONSOLE)?;
    call.reply().bulk(url.as_bytes());
    Ok(Flow::Continue)
}
