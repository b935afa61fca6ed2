//! CONSISTENCY and SESSION: read guarantees, and moving a session between nodes. READONLY and
//! READWRITE matter only in a sharded cluster. ASKING has no effect, because slots move atomically.

mod level;
mod outcome;
mod reads;
mod token;

use trefoil_clock::{Hlc, NodeId, RegionId, Shards};
use trefoil_commands::{
    AclExemption, Arg, ArgKind, Availability, Command, CommandError, Flags, Group, RouteClass,
    Spec, Traits, parse_u64,
};
use trefoil_node::auth;
use trefoil_node::session::IdleMark;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler, ZoneStep};
use trefoil_replica::single_leader::replication::FollowerRow;

use super::help::{container, help, reply_help};
use crate::topology::client_ports;
use token::{RESUME, TOKEN};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[
    ASKING,
    level::CONSISTENCY,
    READONLY,
    READWRITE,
    Command {
        spec: Spec {
            name: "session",
            arity: -2,
            summary: "Commands that carry session guarantees across nodes.",
            complexity: "Depends on subcommand.",
            subcommand_traits: Traits::ABOUT_SESSION,
            on_proxy: Availability::No,
            ..BASE
        },
        run: container,
        subcommands: &[
            reads::AUTHOR,
            HELP,
            IDLE,
            outcome::OUTCOME,
            reads::READS,
            RESUME,
            ROUTE,
            ROUTING,
            SHARDS,
            SYNC,
            TOKEN,
            USER,
        ],
    },
];

const BASE: Spec = Spec {
    flags: Flags::NOSCRIPT
        .with(Flags::LOADING)
        .with(Flags::STALE)
        .with(Flags::FAST)
        .with(Flags::NO_MULTI),
    group: Group::Connection,
    since: "7.2.0",
    ..Spec::BASE
};

const ASKING: Command<NodeHandler> = Command::new(
    Spec {
        name: "asking",
        arity: 1,
        flags: Flags::FAST,
        since: "3.0.0",
        summary: "No effect; accepted for Redis Cluster clients.",
        ..BASE
    },
    ok,
);

const READONLY: Command<NodeHandler> = Command::new(
    Spec {
        name: "readonly",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        since: "3.0.0",
        summary: "Lets a follower serve reads that it would otherwise redirect.",
        ..BASE
    },
    |call| {
        call.session.routes().is_readonly = true;
        ok(call)
    },
);

const READWRITE: Command<NodeHandler> = Command::new(
    Spec {
        name: "readwrite",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        since: "3.0.0",
        summary: "Undoes READONLY.",
        ..BASE
    },
    |call| {
        call.session.routes().is_readonly = false;
        ok(call)
    },
);

const ROUTING: Command<NodeHandler> = Command::new(
    Spec {
        name: "routing",
        arity: 3,
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Chooses between -MOVED and forwarding for this connection, with shards or partitions.",
        args: &[Arg::required(
            "mode",
            ArgKind::OneOf(&[Arg::word("redirect", "REDIRECT"), Arg::word("forward", "FORWARD")]),
        )],
        traits: Traits::SETS_STREAM_CONTEXT.with(Traits::STREAM_PROTOCOL),
        acl_exemption: AclExemption::PeerOrDelegated,
        ..BASE
    },
    |call| {
        call.session.routes().forwards = Some(match &call.args.get(2).to_ascii_lowercase()[..] {
            b"forward" => true,
            b"redirect" => false,
            _ => return Err(CommandError::Syntax),
        });
        ok(call)
    },
);

fn ok(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.reply().ok();
    Ok(Flow::Continue)
}

const ROUTE: Command<NodeHandler> = Command::new(
    Spec {
        name: "route",
        arity: 3,
        summary: "Returns the nodes that a user should read from, in a stable order of preference.",
        args: &[Arg::required("user", ArgKind::String)],
        route: RouteClass::FindsReplicas,
        ..BASE
    },
    route,
);

/// Picks a node for a user, preferring followers to offload the leader.
fn route(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let user = call.args.get(2);
    let rows = client_ports(call).followers();
    let mut rows: Vec<&FollowerRow> =
        rows.iter().filter(|row| row.state.is_online() && !row.is_lagging).collect();
    rows.sort_by_key(|row| std::cmp::Reverse(weight(row.node, user)));
    let local = call.session.record.local;
    let nodes: Vec<(String, u16)> = rows
        .iter()
        .filter_map(|row| Some((call.worker.replica.follower_host(row)?, row.port)))
        .chain([(local.ip().to_string(), local.port())])
        .collect();
    let mut reply = call.reply();
    reply.array(nodes.len());
    for (host, port) in &nodes {
        reply.array(2);
        reply.bulk(host.as_bytes());
        reply.integer(i64::from(*port));
    }
    Ok(Flow::Continue)
}

/// A node's rendezvous hash for a user, so that losing a node moves only its own users. It is
/// FNV-1a with a final mix, and must be the same on every node and in every release.
fn weight(node: NodeId, user: &[u8]) -> u64 {
    let bytes = node.0.to_le_bytes().into_iter().chain(user.iter().copied());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^ (hash >> 29)
}

const USER: Command<NodeHandler> = Command::new(
    Spec {
        name: "user",
        arity: 4,
        flags: BASE.flags.with(Flags::SKIP_MONITOR).with(Flags::NO_AUTH).with(Flags::ALLOW_BUSY),
        summary: "Internal: lets a follower ask for the peer port.",
        args: &[
            Arg::required("username", ArgKind::String),
            Arg::required("proof", ArgKind::String),
        ],
        is_secret: |_, at| at > 1,
        traits: Traits::FOLLOWER_HANDSHAKE,
        ..BASE
    },
    |call| {
        auth::authenticate_node(call, call.args.get(2), call.args.get(3))?;
        ok(call)
    },
);

const SHARDS: Command<NodeHandler> = Command::new(
    Spec {
        name: "shards",
        arity: 3,
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Internal: restricts keyspace scans to the given shards.",
        args: &[Arg::required("bits", ArgKind::Integer)],
        traits: Traits::SETS_STREAM_CONTEXT.with(Traits::STREAM_PROTOCOL),
        acl_exemption: AclExemption::Peer,
        ..BASE
    },
    shards,
);

fn shards(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let within = Shards::of_bits(parse_u64(call.args.get(2)).ok_or(CommandError::NotInteger)?);
    let within = (!within.is_empty()).then_some(within);
    call.session.freshness.get_or_insert_default().within = within;
    call.reply().ok();
    Ok(Flow::Continue)
}

const IDLE: Command<NodeHandler> = Command::new(
    Spec {
        name: "idle",
        arity: 5,
        summary: "Internal: states that the next blocking pop was idle on a lost primary.",
        args: &[
            Arg::required("member", ArgKind::Integer),
            Arg::required("time", ArgKind::Integer),
            Arg::required("pop", ArgKind::Integer),
        ],
        ..SHARDS.spec
    },
    |call| {
        let number = |at| parse_u64(call.args.get(at)).ok_or(CommandError::NotInteger);
        let member = u32::try_from(number(2)?).map_err(|_| CommandError::NotInteger)?;
        let mark = IdleMark { member: RegionId(member), until: Hlc(number(3)?), pop: number(4)? };
        call.session.announce_doubt(mark);
        ok(call)
    },
);

const SYNC: Command<NodeHandler> = Command::new(
    Spec {
        name: "sync",
        arity: 3,
        summary: "Internal: exchanges this replica's writes with a majority of all zones.",
        args: &[Arg::required(
            "step",
            ArgKind::OneOf(&[Arg::word("send", "SEND"), Arg::word("receive", "RECEIVE")]),
        )],
        traits: Traits::STREAM_PROTOCOL,
        ..SHARDS.spec
    },
    sync,
);

fn sync(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let step = match &call.args.get(2).to_ascii_lowercase()[..] {
        b"send" => ZoneStep::Send,
        b"receive" => ZoneStep::Receive,
        _ => return Err(CommandError::Syntax),
    };
    if !call.session.is_peer() || !call.worker.replica.topology().merges() {
        return Err(CommandError::Other("ERR SESSION SYNC is internal to leaderless nodes"));
    }
    if !call.worker.executor.may_touch_data()
        || !call.worker.router().sync_zone(call.session, step)?
    {
        return Ok(Flow::Retry);
    }
    call.depend_on(call.worker.replica.keyspace.sequencer().last_lsn());
    ok(call)
}

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "SESSION <subcommand> [<arg> ...]. Subcommands are:",
            "TOKEN",
            "    Return the session's position as a token.",
            "RESUME <token>",
            "    Resume a session from a token, on any node in any region.",
            "ROUTE <user>",
            "    Hosts and ports of the nodes that this user should read from, the best one first.",
            "ROUTING (REDIRECT|FORWARD)",
            "    Choose what happens to this connection's commands for other shards.",
            "AUTHOR <id>",
            "    Internal: attribute forwarded writes to a client that tracks with NOLOOP.",
            "IDLE <member> <time> <pop>",
            "    Internal: state that the next blocking pop was idle on a lost primary.",
            "READS (START|STOP)",
            "    Internal: record the keys read by forwarded scripts and transactions.",
            "SHARDS <bits>",
            "    Internal: restrict keyspace scans to these shards.",
            "SYNC (SEND|RECEIVE)",
            "    Internal: exchange this replica's writes with a majority of all zones.",
            "USER <username> <proof>",
            "    Internal: log a follower in as a stored ACL user.",
            "HELP",
            "    Show this help.",
        ],
    )
});
