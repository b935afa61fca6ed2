//! MIGRATION: the steps that `trefoil migrate` takes on a node (docs/formats/migration.md).
//!
//! Only ORIGIN is forwarded. The tool talks to each node, and sends changes to a leader.

mod catalog;
mod status;

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::{DataOrigin, Fence, Import, Replica, migration_mark};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_wire::refusal::Refusal;

use super::help::{container, help, reply_help};

const WORD_BYTES_MAX: usize = 64 << 10;
const HOLD_MS_MAX: u64 = 600_000;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "migration",
        arity: -2,
        group: Group::Server,
        since: "7.2.0",
        summary: "Internal commands of `trefoil migrate`.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        step(
            "claim",
            "Makes an empty cluster a target, or takes its migration over.",
            &[ID, TOKEN, word("sources"), word("previous-token")],
            claim,
        ),
        step(
            "export",
            "Returns the stored users, the functions and the scheduled flush.",
            &[],
            catalog::export,
        ),
        step(
            "fence",
            "Closes the source to clients.",
            &[ID, TOKEN, word("clients"), word("peers")],
            fence,
        ),
        HELP,
        step(
            "hold",
            "Makes the writes on this node wait for a time.",
            &[Arg::required("milliseconds", ArgKind::Integer)],
            hold,
        ),
        step(
            "import",
            "Stores an exported entry in the target.",
            &[TOKEN, word("kind"), word("name"), word("value")],
            catalog::import,
        ),
        step(
            "mark",
            "Logs a mark after all earlier writes of this leader.",
            &[Arg::required("leader", ArgKind::Integer), word("mark")],
            mark,
        ),
        step("open", "Opens the target to writes, permanently.", &[TOKEN], open),
        ORIGIN,
        step(
            "status",
            "Returns this node's state, and starts a sync of its log.",
            &[],
            status::status,
        ),
        step("unfence", "Opens the source again.", &[TOKEN], unfence),
    ],
}];

const ID: Arg = word("id");
const TOKEN: Arg = word("token");

const fn word(name: &'static str) -> Arg {
    Arg::required(name, ArgKind::String)
}

const fn step(
    name: &'static str,
    summary: &'static str,
    args: &'static [Arg],
    run: NodeHandler,
) -> Command<NodeHandler> {
    let spec = Spec {
        name,
        summary,
        args,
        arity: args.len() as i16 + 2,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE).with(Flags::NO_MULTI),
        group: Group::Server,
        since: "7.2.0",
        traits: Traits::NEEDS_PERSISTENCE,
        // The value of IMPORT can be a user.
        is_secret: |_, at| at == 5,
        ..Spec::BASE
    };
    Command::new(spec, run)
}

const ORIGIN: Command<NodeHandler> = {
    const ARGS: &[Arg] = &[word("origin")];
    let summary = "Sets the data's origin, which decides the answers to Cluster discovery.";
    let command = step("origin", summary, ARGS, set_origin);
    let flags = command.spec.flags.with(Flags::CATALOG);
    let (traits, on_proxy) = (Spec::BASE.traits, Availability::Yes);
    Command { spec: Spec { flags, traits, on_proxy, ..command.spec }, ..command }
};

const HELP: Command<NodeHandler> = help(|call| {
    let lines = [
        "MIGRATION <subcommand> [<arg> ...]. Use `trefoil migrate`, which sends these:",
        "STATUS | MARK <leader> <mark> | EXPORT",
        "    On both clusters.",
        "CLAIM <id> <token> <sources> <previous-token> | IMPORT <token> ... | OPEN <token>",
        "    On the target.",
        "HOLD <milliseconds> | FENCE <id> <token> <clients> <peers> | UNFENCE <token>",
        "    On the source.",
        "ORIGIN (NATIVE|STANDALONE|CLUSTER)",
        "    For operators and `trefoil import`: set the kind of server that the data came from.",
        "HELP",
        "    Print this help.",
    ];
    reply_help(call, &lines)
});

/// The arguments. They appear in errors and logs, and are stored with spaces between them.
fn words<const N: usize>(call: &NodeCall<'_>) -> Result<[String; N], CommandError> {
    let is_word = |it: &[u8]| it.len() <= WORD_BYTES_MAX && it.iter().all(u8::is_ascii_graphic);
    if call.args.get(2).is_empty() || !call.args.skip(2).iter().all(is_word) {
        return Err(CommandError::Other(
            "ERR each argument must be up to 64 KiB of printable ASCII without spaces",
        ));
    }
    Ok(std::array::from_fn(|at| String::from_utf8_lossy(call.args.get(at + 2)).into_owned()))
}

/// Logs one change of the state while no other command runs.
fn store(
    call: &mut NodeCall<'_>,
    plan: impl FnOnce(&Replica) -> Result<Change, CommandError>,
) -> Result<Flow, CommandError> {
    call.change_catalog_and_reply(
        Namespace::Policies,
        |node| Ok(vec![plan(&node.replica)?]),
        |_, reply| reply.ok(),
    )
}

fn owned_import(replica: &Replica, token: &[u8]) -> Result<Import, CommandError> {
    let import = replica.pending_import().filter(|it| it.token.as_bytes() == token);
    import.ok_or(CommandError::Refused(Refusal::ImportSuperseded))
}

fn claim(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let [id, token, sources, previous] = words(call)?;
    let plan = |Node { replica, .. }: &Node| {
        if replica.import().is_some() || !previous.is_empty() {
            owned_import(replica, previous.as_bytes())?;
        } else if status::key_count(replica) > 0 || replica.is_fenced() || replica.follows_redis() {
            return Err(CommandError::Other("ERR the target must be a new, empty cluster"));
        }
        let mut changes = vec![Import { id, token, sources }.to_change()];
        // A source of an earlier release exports no origin, and its tool supplies none.
        changes.extend(replica.import().is_none().then(|| DataOrigin::Cluster.to_change()));
        Ok(changes)
    };
    call.change_catalog_and_reply(Namespace::Policies, plan, |_, reply| reply.ok())
}

fn open(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let [token] = words(call)?;
    store(call, |replica| {
        let import = owned_import(replica, token.as_bytes())?;
        tracing::info!("migration {}: opening this cluster to writes", import.id);
        Ok(import.opening())
    })
}

fn fence(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let [id, token, clients, peers] = words(call)?;
    store(call, |replica| {
        // A stalled attempt must not replace a fence, because it may then lift its own.
        if let Some(other) = replica.fence().filter(|it| it.token != token) {
            return Err(other.error().into());
        }
        tracing::warn!("migration {id}: fencing this cluster; its data moves to {clients}");
        Ok(Fence { id, token, clients, peers }.to_change())
    })
}

fn unfence(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let [token] = words(call)?;
    store(call, |replica| {
        let fence = replica.fence().filter(|it| it.token == token);
        let fence = fence.ok_or(CommandError::Refused(Refusal::NoSuchFence))?;
        tracing::warn!("migration {}: lifting the fence", fence.id);
        Ok(Fence::removal())
    })
}

fn mark(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let [leader, mark] = words(call)?;
    let leader = leader.parse().ok().filter(|leader| *leader < 1_024);
    let leader = leader.ok_or(CommandError::Other("ERR the leader must be from 0 to 1023"))?;
    store(call, |_| Ok(migration_mark(leader, &mark)))
}

fn set_origin(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let origin = DataOrigin::parse(call.args.get(2))
        .ok_or(CommandError::Other("ERR the origin must be native, standalone or cluster"))?;
    store(call, |_| Ok(origin.to_change()))
}

fn hold(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let [ms] = words(call)?;
    let ms = ms.parse().ok().filter(|ms| *ms <= HOLD_MS_MAX);
    let ms = ms.ok_or(CommandError::Other("ERR a hold lasts from 0 to 600000 milliseconds"))?;
    call.worker.replica.hold_for_cutover(call.worker.now_ms(), ms);
    call.reply().ok();
    Ok(Flow::Continue)
}
