//! MULTI, EXEC, DISCARD, WATCH, UNWATCH.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{
    Access, AclExemption, Arg, ArgKind, Command, CommandError, Flags, Group, KeySpec, RouteClass,
    Spec, Traits,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[DISCARD, EXEC, MULTI, UNWATCH, WATCH];

const FLAGS: Flags = Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::FAST);

/// The flags of the commands that are allowed while a script is busy.
const ALWAYS: Flags = FLAGS.with(Flags::ALLOW_BUSY);

const MULTI: Command<NodeHandler> = Command::new(
    Spec {
        name: "multi",
        arity: 1,
        flags: ALWAYS.with(Flags::NO_MULTI),
        group: Group::Transactions,
        since: "1.2.0",
        summary: "Starts a transaction: commands are queued until EXEC.",
        traits: Traits::SETS_STREAM_CONTEXT,
        route: RouteClass::Multi,
        acl_exemption: AclExemption::Peer,
        ..Spec::BASE
    },
    multi,
);

fn multi(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.session.begin_transaction();
    call.reply().ok();
    Ok(Flow::Continue)
}

const EXEC: Command<NodeHandler> = Command::new(
    Spec {
        name: "exec",
        arity: 1,
        flags: Flags::NOSCRIPT
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::SKIP_SLOWLOG)
            .with(Flags::NOT_QUEUED),
        group: Group::Transactions,
        since: "1.2.0",
        summary: "Executes the commands of a transaction.",
        complexity: "Depends on the commands",
        route: RouteClass::Exec,
        ..Spec::BASE
    },
    exec,
);

fn exec(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.worker.exec(call.session, call.out)
}

const DISCARD: Command<NodeHandler> = Command::new(
    Spec {
        name: "discard",
        arity: 1,
        flags: ALWAYS.with(Flags::NOT_QUEUED),
        group: Group::Transactions,
        since: "2.0.0",
        summary: "Drops the queued commands of a transaction.",
        complexity: "O(N), when N is the number of queued commands",
        route: RouteClass::Discard,
        ..Spec::BASE
    },
    discard,
);

fn discard(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.session.queue().is_none() {
        return Err(CommandError::Other("ERR DISCARD without MULTI"));
    }
    call.session.reset_transaction();
    call.reply().ok();
    Ok(Flow::Continue)
}

const WATCH: Command<NodeHandler> = Command::new(
    Spec {
        name: "watch",
        arity: -2,
        flags: ALWAYS.with(Flags::NO_MULTI),
        keys: &[KeySpec::to_end(1, 1, Access::Inspect)],
        group: Group::Transactions,
        since: "2.2.0",
        summary: "Makes the next EXEC depend on these keys being unchanged.",
        complexity: "O(1) for every key",
        args: &[Arg::several("key", ArgKind::Key(0))],
        route: RouteClass::Watch,
        ..Spec::BASE
    },
    watch,
);

fn watch(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let role_generation = call.worker.replica.replication.role_generation();
    let Some(mut reader) = call.worker.executor.reader() else { return Ok(Flow::Retry) };
    let (db, transaction) = (call.session.db, call.session.transaction.get_or_insert_default());
    transaction.begin_watching(role_generation);
    for name in call.args.skip(1) {
        let key = reader.keyspace().key(name);
        transaction.watch(&mut reader.key(db, &key), db, name);
    }
    call.worker.note_keys("watch", call.args.skip(1).iter());
    call.session.record.watched.store(call.session.watched() as u32, Relaxed);
    call.reply().ok();
    Ok(Flow::Continue)
}

const UNWATCH: Command<NodeHandler> = Command::new(
    Spec {
        name: "unwatch",
        arity: 1,
        flags: ALWAYS,
        group: Group::Transactions,
        since: "2.2.0",
        summary: "Forgets the watched keys.",
        route: RouteClass::Unwatch,
        ..Spec::BASE
    },
    unwatch,
);

fn unwatch(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.session.unwatch();
    call.reply().ok();
    Ok(Flow::Continue)
}
