//! CONSISTENCY and SESSION: read guarantees, and moving a session between nodes. READONLY and
//! READWRITE matter only in a sharded cluster. ASKING has no effect, because slots move atomically.

mod level;
mod reads;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId, Position, RegionId, Shards};
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Group, Spec, parse_u64};
use trefoil_node::auth;
use trefoil_node::node::Node;
use trefoil_node::session::Session;
use trefoil_node::worker::follower_read::ReadRoute;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler, Worker};
use trefoil_replica::replication::FollowerRow;
use trefoil_replication::single_leader::{Token, TokenError};

use super::help::{container, help, reply_help};

/// The family's commands.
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
            ..BASE
        },
        run: container,
        subcommands: &[HELP, LEADER, reads::READS, RESUME, ROUTE, ROUTING, SHARDS, TOKEN, USER],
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

const LOST: CommandError = CommandError::Other(trefoil_node::worker::LOST);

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
        summary: "Lets a follower in a sharded cluster serve reads instead of redirecting them.",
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
        summary: "Overrides shard-routing for this connection.",
        args: &[Arg::required(
            "mode",
            ArgKind::OneOf(&[Arg::word("redirect", "REDIRECT"), Arg::word("forward", "FORWARD")]),
        )],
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

const TOKEN: Command<NodeHandler> = Command::new(
    Spec {
        name: "token",
        arity: 2,
        // Followers send it after every forwarded write.
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Returns the session's position as a token for SESSION RESUME.",
        ..BASE
    },
    token,
);

fn token(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !call.worker.may_touch_data() {
        return Ok(Flow::Retry);
    }
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    let node = Arc::clone(&worker.node);
    let replication = &node.replication;
    let position = if replication.is_leading() {
        let last = node.keyspace.sequencer().last_lsn();
        call.depends_on = last;
        replication.epochs().position(last)
    } else if let Some(flow) = worker.route_token(session, call.out) {
        return Ok(flow);
    } else {
        let view = &worker.follower;
        let seen = session.seen(&worker.node, view);
        if view.has_lost(seen) {
            return Err(LOST);
        }
        let shown = if view.is_ready { view.applied } else { replication.shown() };
        let is_behind = seen.lsn > shown;
        let seen = seen.max(view.epochs.position(shown));
        // A token for other regions is built from this node's data, which must include the session's writes.
        if node.regions.is_some() && is_behind {
            return wait(worker, session);
        }
        seen
    };
    // The current version vector covers everything that the session has read.
    let (region, clock) = (own_region(&node), node.keyspace.clock());
    let shard = node.sharding.shard();
    let token = Token { shard, region, clock, ..Token::new(replication.cluster(), position) };
    let token = token.encode();
    call.reply().bulk(token.as_bytes());
    Ok(Flow::Continue)
}

const RESUME: Command<NodeHandler> = Command::new(
    Spec {
        name: "resume",
        arity: 3,
        summary: "Resumes a session from a token.",
        args: &[Arg::required("token", ArgKind::String)],
        ..BASE
    },
    resume,
);

fn resume(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !call.worker.may_touch_data() {
        return Ok(Flow::Retry);
    }
    let token = Token::decode(call.args.get(2)).map_err(|error| {
        CommandError::Other(match error {
            TokenError::NotAToken => "ERR invalid session token",
            TokenError::UnknownVersion => "ERR unsupported session token version",
            TokenError::Damaged => "ERR the session token is damaged",
        })
    })?;
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    let replication = &worker.node.replication;
    if (token.cluster, token.region) != (replication.cluster(), own_region(&worker.node)) {
        if worker.node.regions.is_some() && token.clock.ends().len() > 0 {
            return resume_from_elsewhere(call, &token);
        }
        return Err(CommandError::Other("LOSTBRANCH the session token is from another cluster"));
    }
    if token.shard != worker.node.sharding.shard() {
        // The position is in another shard's log.
    } else if replication.is_leading() {
        let last = worker.node.keyspace.sequencer().last_lsn();
        check_branch(token.position, last, &replication.epochs())?;
    } else if worker.follower.has_lost(token.position) {
        return Err(LOST);
    } else {
        session.resume(&worker.node, &worker.follower, token.position);
    }
    if worker.node.sharding.is_enabled() {
        // The session may have written to this shard through any other. A probe covers those writes.
        session.probe_again();
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

fn own_region(node: &Node) -> RegionId {
    node.regions.as_ref().map_or(RegionId(0), |regions| regions.map().own())
}

/// Resumes from another region's token, once the writes that it covers have been replicated here.
fn resume_from_elsewhere(call: &mut NodeCall<'_>, token: &Token) -> Result<Flow, CommandError> {
    let (worker, session) = (&mut *call.worker, &mut *call.session);
    let node = Arc::clone(&worker.node);
    // Shards that this node does not store are read on their replicas.
    let here = node.regions.as_ref().map_or(Shards::ALL, |regions| regions.shards());
    if !node.keyspace.clock_within(here).includes(&token.clock.within(here)) {
        return wait(worker, session);
    }
    if !node.replication.is_leading() {
        let position = worker.follower.epochs.position(node.keyspace.sequencer().last_lsn());
        session.resume(&node, &worker.follower, position);
    }
    if let Some(freshness) = &mut session.freshness {
        freshness.waits_since_ms = None;
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Waits a limited time for the writes that the session has observed.
fn wait(worker: &mut Worker, session: &mut Session) -> Result<Flow, CommandError> {
    const BEHIND: CommandError = CommandError::Other(
        "TRYAGAIN this node has not caught up with the session yet; see REPLICATION LAG",
    );
    let patience_ms = worker.node.settings.freshness.region_wait_ms.load(Relaxed);
    match worker.wait_or_forward(session, patience_ms) {
        ReadRoute::Wait => {
            worker.expect_change();
            Ok(Flow::Retry)
        }
        _ => Err(BEHIND),
    }
}

/// Checks that the leader's history contains the token's position.
fn check_branch(
    seen: Position,
    end: Lsn,
    epochs: &trefoil_clock::EpochTable,
) -> Result<(), CommandError> {
    if epochs.last().is_some_and(|last| seen.epoch > last.epoch) {
        return Err(CommandError::Other(
            "MASTERDOWN the session token is from an epoch that this node does not know yet",
        ));
    }
    if epochs.holds(seen, end) { Ok(()) } else { Err(LOST) }
}

const ROUTE: Command<NodeHandler> = Command::new(
    Spec {
        name: "route",
        arity: 3,
        summary: "Returns the nodes that a user should read from, in a stable order of preference.",
        args: &[Arg::required("user", ArgKind::String)],
        ..BASE
    },
    route,
);

/// Picks a node for a user, preferring followers to offload the leader.
fn route(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let user = call.args.get(2);
    let rows = call.worker.node.replication.followers();
    let mut rows: Vec<&FollowerRow> =
        rows.iter().filter(|row| row.state.is_online() && !row.is_lagging).collect();
    rows.sort_by_key(|row| std::cmp::Reverse(weight(row.node, user)));
    let local = call.session.record.local;
    let nodes: Vec<(String, u16)> = rows
        .iter()
        .filter_map(|row| Some((row.ip?.to_string(), row.port)))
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

/// A node's rendezvous hash for a user, so that losing a node moves only its own users. It is FNV-1a with a final mix,
/// and must be the same on every node and in every release.
fn weight(node: NodeId, user: &[u8]) -> u64 {
    let bytes = node.0.to_le_bytes().into_iter().chain(user.iter().copied());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^ (hash >> 29)
}

const LEADER: Command<NodeHandler> = Command::new(
    Spec {
        name: "leader",
        arity: 3,
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Internal: binds a forwarding connection to a specific leader.",
        args: &[Arg::required("node-id", ArgKind::String)],
        ..BASE
    },
    leader,
);

const USER: Command<NodeHandler> = Command::new(
    Spec {
        name: "user",
        arity: 4,
        flags: BASE.flags.with(Flags::SKIP_MONITOR).with(Flags::NO_AUTH).with(Flags::ALLOW_BUSY),
        summary: "Internal: logs a follower in as a stored ACL user.",
        args: &[
            Arg::required("username", ArgKind::String),
            Arg::required("proof", ArgKind::String),
        ],
        is_secret: |_, at| at > 1,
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

fn leader(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let replication = &call.worker.node.replication;
    let own = replication.identity().node.to_string();
    if !call.args.get(2).eq_ignore_ascii_case(own.as_bytes()) {
        return Err(CommandError::Other("MASTERDOWN this node has a different ID"));
    }
    if !call.worker.serves_peers() {
        return Err(CommandError::Other("MASTERDOWN this node is not the leader"));
    }
    let role_generation = replication.role_generation();
    call.session.freshness.get_or_insert_default().peer_generation = Some(role_generation);
    call.reply().ok();
    Ok(Flow::Continue)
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
            "LEADER <node-id>",
            "    Internal: bind a forwarding connection to the leader with this ID.",
            "READS (START|STOP)",
            "    Internal: record the keys read by forwarded scripts and transactions.",
            "SHARDS <bits>",
            "    Internal: restrict keyspace scans to these shards.",
            "USER <username> <proof>",
            "    Internal: log a follower in as a stored ACL user.",
            "HELP",
            "    Show this help.",
        ],
    )
});
