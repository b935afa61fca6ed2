//! CONSISTENCY: sets a connection's read consistency and quorums.

use trefoil_commands::{
    AclExemption, Arg, ArgKind, Command, CommandError, Spec, Traits, parse_i64,
};
use trefoil_config::settings::QUORUMS;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replication::leaderless::{LOCAL, quorum};
use trefoil_replication::single_leader::Consistency;
use trefoil_wire::Args;

use super::BASE;
use crate::families::fields::Fields;

const QUORUM_OR_COUNT: ArgKind = ArgKind::String;

pub(super) const CONSISTENCY: Command<NodeHandler> = Command::new(
    Spec {
        name: "consistency",
        summary: "Sets or returns the connection's read consistency and quorums.",
        args: &[
            Arg {
                optional: true,
                ..Arg::required(
                    "level",
                    ArgKind::OneOf(&[
                        Arg::word("eventual", "EVENTUAL"),
                        Arg::word("session", "SESSION"),
                        Arg::with_token("milliseconds", "BOUNDED", ArgKind::Integer),
                        Arg::word("linearizable", "LINEARIZABLE"),
                        Arg::word("quorum", "QUORUM"),
                        Arg::word("all", "ALL"),
                        Arg::word("local-quorum", "LOCAL_QUORUM"),
                        Arg::word("default", "DEFAULT"),
                    ]),
                )
            },
            Arg { optional: true, ..Arg::with_token("reads", "R", QUORUM_OR_COUNT) },
            Arg { optional: true, ..Arg::with_token("writes", "W", QUORUM_OR_COUNT) },
        ],
        traits: Traits::ABOUT_SESSION
            .with(Traits::SETS_STREAM_CONTEXT)
            .with(Traits::STREAM_PROTOCOL),
        acl_exemption: AclExemption::Delegated,
        ..BASE
    },
    consistency,
);

/// The options of one call, each given at most once.
#[derive(Default)]
struct Options {
    level: Option<Consistency>,
    reads: Option<u8>,
    writes: Option<u8>,
}

fn consistency(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.args.len() == 1 {
        reply_with_levels(call);
        return Ok(Flow::Continue);
    }
    let node = &call.worker.node;
    let is_default = call.args.len() == 2 && call.args.get(1).eq_ignore_ascii_case(b"default");
    let options = if is_default { None } else { Some(read(node, call.args)?) };
    if let Some(writes) = options.as_ref().and_then(|options| options.writes) {
        node.replica.merging.require_acks(writes);
    }
    // The previous read barrier may not satisfy the new quorum.
    call.session.on_received();
    let freshness = call.session.freshness.get_or_insert_default();
    match options {
        None => (freshness.consistency, freshness.quorums) = (None, [None; 2]),
        Some(Options { level, reads, writes }) => {
            freshness.consistency = level.or(freshness.consistency);
            let [r, w] = freshness.quorums;
            freshness.quorums = [reads.or(r), writes.or(w)];
        }
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

fn read(node: &Node, args: Args<'_>) -> Result<Options, CommandError> {
    const LEADERLESS: CommandError = CommandError::Other(
        "ERR this level needs a leader; in leaderless mode use CONSISTENCY QUORUM to read all \
         acknowledged writes",
    );
    let mut options = Options::default();
    let mut words = args.skip(1).iter();
    while let Some(word) = words.next() {
        let mut next = || words.next().ok_or(CommandError::Syntax);
        let level = match word.to_ascii_lowercase().as_slice() {
            b"eventual" => Consistency::Eventual,
            b"session" => Consistency::Session,
            b"linearizable" if node.topology().is_leaderless() => {
                return Err(LEADERLESS);
            }
            b"linearizable" => Consistency::Linearizable,
            b"bounded" => {
                let millis = parse_i64(next()?).and_then(|millis| u64::try_from(millis).ok());
                Consistency::Bounded(millis.ok_or(CommandError::NotInteger)?)
            }
            b"r" => {
                once(&mut options.reads, count(node, next()?)?)?;
                continue;
            }
            b"w" => {
                once(&mut options.writes, count(node, next()?)?)?;
                continue;
            }
            b"quorum" | b"all" | b"local_quorum" => {
                let count = count(node, word)?;
                once(&mut options.reads, count)?;
                once(&mut options.writes, count)?;
                continue;
            }
            _ => return Err(CommandError::Syntax),
        };
        once(&mut options.level, level)?;
    }
    Ok(options)
}

fn once<T>(place: &mut Option<T>, new: T) -> Result<(), CommandError> {
    if place.replace(new).is_some() { Err(CommandError::Syntax) } else { Ok(()) }
}

/// Parses a quorum size: one of [`QUORUMS`].
fn count(node: &Node, word: &[u8]) -> Result<u8, CommandError> {
    let Some(replicas) = node.replica_count() else {
        return Err(CommandError::Other(
            "ERR R and W apply to multi-leader and leaderless modes, but 'default' has a \
             single leader; see docs/leaderless.md",
        ));
    };
    let known = QUORUMS.iter().position(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    let is_there = |word: &u8| quorum_size(node, *word, replicas) <= Some(replicas);
    let known = known.map(|at| at as u8).filter(is_there);
    known.ok_or_else(|| {
        CommandError::Detailed(format!(
            "ERR R and W are 1 to {replicas}, quorum, all or local_quorum: there are {replicas} replicas"
        ))
    })
}

/// The number of replicas that a level needs. A proxy does not know it for `local_quorum`.
fn quorum_size(node: &Node, level: u8, replicas: usize) -> Option<usize> {
    match quorum(level, replicas) {
        LOCAL => node.topology().merges().then(|| node.replica.merging.replicas_needed(LOCAL)),
        size => Some(size.into()),
    }
}

fn reply_with_levels(call: &mut NodeCall<'_>) {
    let node = &call.worker.node;
    let freshness = call.session.freshness.as_ref();
    let chosen = freshness.is_some_and(|it| it.consistency.is_some() || it.quorums != [None; 2]);
    let (name, bound_ms) = match call.session.consistency(&node.replica.settings) {
        _ if call.session.is_linearizable(node) => ("linearizable", None),
        Consistency::Eventual => ("eventual", None),
        Consistency::Session | Consistency::Linearizable => ("session", None),
        Consistency::Bounded(millis) => ("bounded", Some(millis)),
    };
    let mut fields = Fields::default();
    fields.text("consistency", name);
    fields.optional("bound-ms", bound_ms);
    fields.text("said-by", if chosen { "connection" } else { "configuration" });
    fields.text("role", node.replica.replication.role().name());
    if let Some(replicas) = node.replica_count() {
        let [reads, writes] = call.session.quorum_levels(node);
        let count = |level| quorum_size(node, level, replicas).map(|size| size as u64);
        fields.optional("r", count(reads));
        fields.optional("w", count(writes));
    }
    fields.write(&mut call.reply());
}
