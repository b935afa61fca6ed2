//! SAVE, BGSAVE, LASTSAVE, BGREWRITEAOF and SHUTDOWN.
//!
//! Every kind of save takes a snapshot and then trims the log. SAVE blocks only its own connection.
//! With `save-rdb`, all but BGREWRITEAOF also write an RDB file.

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::storage::snapshot::state::Busy;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] =
    &[SAVE, BGSAVE, LASTSAVE, BGREWRITEAOF, SHUTDOWN];

pub(super) const IN_PROGRESS: CommandError =
    CommandError::Other("ERR Background save already in progress");

const NO_CANCEL: CommandError = CommandError::Other(
    "ERR BGSAVE CANCEL is not supported, because log trimming and full syncs share the snapshot; \
     INFO persistence shows when it has ended",
);

/// The flags of commands that take a snapshot.
const SNAPSHOTS: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_ASYNC_LOADING);

const SAVE: Command<NodeHandler> = Command::new(
    Spec {
        name: "save",
        arity: 1,
        flags: SNAPSHOTS.with(Flags::NO_MULTI),
        group: Group::Server,
        summary: "Takes a snapshot and answers when it is durable.",
        traits: Traits::NEEDS_PERSISTENCE,
        ..Spec::BASE
    },
    save,
);

const BGSAVE: Command<NodeHandler> = Command::new(
    Spec {
        name: "bgsave",
        arity: -1,
        flags: SNAPSHOTS,
        group: Group::Server,
        summary: "Begins a snapshot, or schedules one after the one in progress.",
        args: &[Arg::optional("schedule", "SCHEDULE", ArgKind::PureToken)],
        traits: Traits::NEEDS_PERSISTENCE,
        ..Spec::BASE
    },
    bgsave,
);

const LASTSAVE: Command<NodeHandler> = Command::new(
    Spec {
        name: "lastsave",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST).with(Flags::REVEALS),
        group: Group::Server,
        summary: "Returns the Unix time of the last successful snapshot, or of startup.",
        traits: Traits::PROXY_ASKS_LEADER,
        on_proxy: Availability::Yes,
        tips: &["nondeterministic_output"],
        ..Spec::BASE
    },
    lastsave,
);

const BGREWRITEAOF: Command<NodeHandler> = Command::new(
    Spec {
        name: "bgrewriteaof",
        arity: 1,
        flags: SNAPSHOTS,
        group: Group::Server,
        summary: "Starts a snapshot, after which older log segments are deleted.",
        traits: Traits::NEEDS_PERSISTENCE,
        ..Spec::BASE
    },
    bgrewriteaof,
);

const SHUTDOWN: Command<NodeHandler> = Command::new(
    Spec {
        name: "shutdown",
        arity: -1,
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::NO_MULTI)
            .with(Flags::ALLOW_BUSY),
        group: Group::Server,
        summary: "Stops the server cleanly. Acknowledged writes are kept with or without SAVE.",
        args: &[
            Arg::optional(
                "save-selector",
                "",
                ArgKind::OneOf(&[Arg::word("nosave", "NOSAVE"), Arg::word("save", "SAVE")]),
            ),
            Arg::optional("now", "NOW", ArgKind::PureToken),
            Arg::optional("force", "FORCE", ArgKind::PureToken),
            Arg::optional("abort", "ABORT", ArgKind::PureToken),
        ],
        on_proxy: Availability::Yes,
        ..Spec::BASE
    },
    shutdown,
);

pub(super) fn save(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    match call.worker.replica.saves().result_for(call.session.address.id) {
        Err(Busy) => return Err(IN_PROGRESS),
        Ok(None) => return Ok(Flow::Retry),
        Ok(Some(true)) => call.reply().simple("OK"),
        Ok(Some(false)) => {
            return Err(CommandError::Other("ERR the snapshot failed; see the server log"));
        }
    }
    Ok(Flow::Continue)
}

fn bgsave(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let schedule = match call.args.len() {
        1 => false,
        2 if call.args.get(1).eq_ignore_ascii_case(b"schedule") => true,
        2 if call.args.get(1).eq_ignore_ascii_case(b"cancel") => return Err(NO_CANCEL),
        _ => return Err(CommandError::Syntax),
    };
    let snapshots = call.worker.replica.saves();
    let text = if schedule {
        if snapshots.ask_or_schedule() { "Background saving scheduled" } else { STARTED }
    } else {
        snapshots.ask().map_err(|Busy| IN_PROGRESS)?;
        STARTED
    };
    call.reply().simple(text);
    Ok(Flow::Continue)
}

const STARTED: &str = "Background saving started";

fn lastsave(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let at = call.worker.replica.saves().last_success_s();
    call.reply().integer(i64::try_from(at).unwrap_or(i64::MAX));
    Ok(Flow::Continue)
}

fn bgrewriteaof(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let scheduled = call.worker.replica.snapshots.ask_or_schedule();
    call.reply().simple(if scheduled {
        "Background append only file rewriting scheduled"
    } else {
        "Background append only file rewriting started"
    });
    Ok(Flow::Continue)
}

/// The options of SHUTDOWN.
#[derive(Default)]
struct ShutdownOptions {
    save: bool,
    nosave: bool,
    now: bool,
    force: bool,
    abort: bool,
}

impl ShutdownOptions {
    fn parse(call: &NodeCall<'_>) -> Result<ShutdownOptions, CommandError> {
        let mut options = ShutdownOptions::default();
        for word in call.args.skip(1).iter() {
            let words = [
                ("save", &mut options.save),
                ("nosave", &mut options.nosave),
                ("now", &mut options.now),
                ("force", &mut options.force),
                ("abort", &mut options.abort),
            ];
            let found =
                words.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
            *found.ok_or(CommandError::Syntax)?.1 = true;
        }
        let abort_and_more = options.abort && call.args.len() > 2;
        if abort_and_more || (options.save && options.nosave) {
            return Err(CommandError::Syntax);
        }
        Ok(options)
    }
}

/// Stops at once, or after a snapshot with SAVE. It never waits for followers, so NOW has no
/// effect, and ABORT can only end the wait for SAVE.
fn shutdown(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let options = ShutdownOptions::parse(call)?;
    let snapshots = call.worker.replica.saves();
    if options.abort {
        return Err(CommandError::Other("ERR No shutdown in progress."));
    }
    if !options.nosave
        && let Some(error) = call.worker.node.scripting.slow.busy_error()
    {
        return Err(CommandError::Other(error));
    }
    if options.save {
        match snapshots.result_for(call.session.address.id) {
            // A snapshot that is already running may lack recent writes, so wait and take another.
            Err(Busy) | Ok(None) => return Ok(Flow::Retry),
            Ok(Some(false)) if !options.force => {
                let text = "ERR Errors trying to SHUTDOWN. Check logs.";
                return Err(CommandError::Other(text));
            }
            Ok(Some(_)) => {}
        }
    }
    call.worker.node.post.stop_process();
    Ok(Flow::Close)
}
