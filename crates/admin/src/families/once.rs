//! ONCE: runs a write at most once for each id. `trefoil_node::worker::once` does the work.

use std::ops::Range;

use trefoil_commands::{
    Access, Arg, ArgKind, Command, CommandError, Conditional, Flags, Group, KeySpec, RouteClass,
    Spec,
};
use trefoil_node::table::{Entry, TABLE, WRAPPED_AT};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_wire::Args;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command::new(
    Spec {
        name: "once",
        arity: -3,
        flags: Flags::WRITE
            .with(Flags::DENYOOM)
            .with(Flags::NOSCRIPT)
            .with(Flags::MOVABLE_KEYS)
            .with(Flags::WRAPS),
        group: Group::Transactions,
        keys: &[KeySpec { locate: Some(first_key), ..KeySpec::one(0, Access::ReadUpdate) }],
        unknown_keys: &[Access::ReadUpdate],
        since: "7.2.0",
        summary: "Runs a write, or returns its first reply if the id has been used before.",
        complexity: "That of the command.",
        args: &[
            Arg::required("id", ArgKind::String),
            Arg::required("command", ArgKind::String),
            Arg::several("arg", ArgKind::String),
        ],
        is_secret,
        route: RouteClass::Write,
        conditional: Conditional::Always,
        ..Spec::BASE
    },
    run,
)];

/// ONCE is routed by the first key of its command, whose slot holds the reply.
fn first_key(args: Args<'_>) -> Range<usize> {
    let at = TABLE.wrapped(args).and_then(|(entry, inner)| entry.key_indexes(inner).next());
    at.map_or(0..0, |at| WRAPPED_AT + at..WRAPPED_AT + at + 1)
}

/// The arguments of an invalid command are hidden, because they could be a password.
fn is_secret(args: Args<'_>, at: usize) -> bool {
    let is_secret_inside =
        |(entry, inner): (&Entry, _)| (entry.spec.is_secret)(inner, at - WRAPPED_AT);
    at > WRAPPED_AT && TABLE.wrapped(args).is_none_or(is_secret_inside)
}

fn run(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.worker.run_once(call.session, call.args, call.out)
}
