//! EVAL, EVALSHA, FCALL and their read-only forms, and the parts that SCRIPT and FUNCTION share.

mod function;
mod libraries;
mod script;

use trefoil_commands::{
    Access, Arg, ArgKind, Command, CommandError, Conditional, Flags, Form, Group, KeySpec, Spec,
};
use trefoil_node::scripting::Flavor;
use trefoil_node::table::TABLE;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[
    Command::new(
        Spec {
            name: "eval",
            since: "2.6.0",
            summary: "Runs a Lua script atomically.",
            args: &arguments("script"),
            ..READ_WRITE
        },
        run,
    ),
    Command::new(
        Spec {
            name: "eval_ro",
            summary: "Runs a Lua script that may only read.",
            args: &arguments("script"),
            ..READ_ONLY
        },
        run,
    ),
    Command::new(
        Spec {
            name: "evalsha",
            since: "2.6.0",
            summary: "Runs a cached script, given its SHA-1 digest.",
            args: &arguments("sha1"),
            ..READ_WRITE
        },
        run,
    ),
    Command::new(
        Spec {
            name: "evalsha_ro",
            summary: "Runs a cached script that may only read.",
            args: &arguments("sha1"),
            ..READ_ONLY
        },
        run,
    ),
    Command::new(
        Spec {
            name: "fcall",
            summary: "Runs a library function atomically.",
            args: &arguments("function"),
            ..READ_WRITE
        },
        run,
    ),
    Command::new(
        Spec {
            name: "fcall_ro",
            summary: "Runs a library function that has the no-writes flag.",
            args: &arguments("function"),
            ..READ_ONLY
        },
        run,
    ),
    function::FUNCTION,
    script::SCRIPT,
];

const BASE: Spec =
    Spec { flags: Flags::NOSCRIPT, group: Group::Scripting, since: "7.0.0", ..Spec::BASE };

const RUNS: Flags = Flags::NOSCRIPT
    .with(Flags::STALE)
    .with(Flags::SKIP_MONITOR)
    .with(Flags::NO_MANDATORY_KEYS)
    .with(Flags::MOVABLE_KEYS);

const READ_WRITE: Spec = Spec {
    arity: -3,
    flags: RUNS,
    keys: &[KeySpec::counted(2, Access::ReadUpdate)],
    complexity: "Depends on the Lua code.",
    // Every call is routed and admitted as a write, but COMMAND INFO and ACLs do not list it as
    // one.
    forms: &[Form { without: &[], flags: RUNS.with(Flags::WRITE) }],
    conditional: Conditional::Always,
    ..BASE
};

const READ_ONLY: Spec = Spec {
    flags: RUNS.with(Flags::READONLY),
    keys: &[KeySpec::counted(2, Access::Read)],
    forms: &[],
    conditional: Conditional::Never,
    ..READ_WRITE
};

const fn arguments(first: &'static str) -> [Arg; 4] {
    [
        Arg::required(first, ArgKind::String),
        Arg::required("numkeys", ArgKind::Integer),
        Arg { optional: true, ..Arg::several("key", ArgKind::Key(0)) },
        Arg { optional: true, ..Arg::several("arg", ArgKind::String) },
    ]
}

fn run(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let entry = TABLE.by_id(call.session.command).expect("the command has just been dispatched");
    call.worker.run_script(call.session, entry, call.args, None, call.out)
}

const fn help(run: NodeHandler) -> Command<NodeHandler> {
    let help = super::help::help(run);
    Command { spec: Spec { group: Group::Scripting, ..help.spec }, ..help }
}

const FLUSH_MODE: Arg = Arg::optional(
    "flush-type",
    "",
    ArgKind::OneOf(&[Arg::word("async", "ASYNC"), Arg::word("sync", "SYNC")]),
);

fn has_valid_flush_mode(call: &NodeCall<'_>) -> bool {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    call.args.len() <= 3 && call.args.skip(2).iter().all(is_mode)
}

const KILL: Spec = Spec {
    name: "kill",
    arity: 2,
    flags: BASE.flags.with(Flags::ALLOW_BUSY),
    tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
    ..BASE
};

fn kill(call: &mut NodeCall<'_>, flavor: Flavor) -> Result<Flow, CommandError> {
    if call.worker.node.scripting.slow.oldest().is_none()
        && let Some(flow) = call.worker.forward_to_script_runners(call.session, call.args, call.out)
    {
        return Ok(flow);
    }
    call.worker.node.scripting.slow.kill(flavor).map_err(CommandError::Other)?;
    ok(call)
}

fn ok(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.reply().ok();
    Ok(Flow::Continue)
}
