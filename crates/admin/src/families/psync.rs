//! REPLCONF, SYNC and PSYNC. They record the request; the `migrate` crate then takes the connection
//! over.

use trefoil_cluster::state::SlotSet;
use trefoil_commands::{
    Arg, ArgKind, Command, CommandError, Flags, Group, Spec, Traits, parse_u64,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::Replica;
use trefoil_replica::export::redis_links::SyncRequest;
use trefoil_replica::export::source::{Incomplete, complete_slots};
use trefoil_replica::health::readiness::replication_readiness;
use trefoil_wire::refusal::Refusal;

pub(super) const COMMANDS: &[Command<NodeHandler>] = &[REPLCONF, SYNC, PSYNC];

const ADMIN: Flags = Flags::ADMIN.with(Flags::NOSCRIPT);

const SYNC: Command<NodeHandler> = Command::new(
    Spec {
        name: "sync",
        arity: 1,
        flags: ADMIN.with(Flags::NO_ASYNC_LOADING).with(Flags::NO_MULTI),
        group: Group::Server,
        since: "1.0.0",
        summary: "Sends a point-in-time RDB, and then all writes as Redis commands.",
        complexity: "O(N) in the size of the data",
        traits: Traits::NEEDS_PERSISTENCE,
        ..Spec::BASE
    },
    |call| hand_over(call, SyncRequest::Sync),
);

const PSYNC: Command<NodeHandler> = Command::new(
    Spec {
        name: "psync",
        arity: -3,
        since: "2.8.0",
        summary: "Starts or resumes replication to a Redis or Valkey replica.",
        args: &[
            Arg::required("replicationid", ArgKind::String),
            Arg::required("offset", ArgKind::Integer),
        ],
        traits: Traits::NEEDS_PERSISTENCE,
        ..SYNC.spec
    },
    |call| {
        if call.args.len() > 3 {
            return Err(CommandError::Other(
                "ERR PSYNC FAILOVER is not supported; cut over with REPLICAOF NO ONE",
            ));
        }
        let offset = parse_u64(call.args.get(2)).and_then(|next| next.checked_sub(1));
        hand_over(call, SyncRequest::Psync { id: call.args.get(1).into(), offset })
    },
);

fn hand_over(call: &mut NodeCall<'_>, request: SyncRequest) -> Result<Flow, CommandError> {
    let replica = &*call.worker.node.replica;
    if replica.topology().is_witness() {
        return Err(CommandError::Refused(Refusal::Witness));
    }
    let forwards = call.session.forwards_to_shards(&replica.settings);
    let handshake = call.session.redis_handshake.get_or_insert_default();
    let stream = check_stream(replica);
    // Before 6.2, `redis-cli --rdb` sends a bare SYNC. A replica announces its port first.
    let is_old_tool = matches!(request, SyncRequest::Sync) && handshake.port == 0;
    let is_rdb_only =
        handshake.is_rdb_only || handshake.is_functions_only || (is_old_tool && stream.is_err());
    if is_rdb_only {
        check_current(replica)?;
    } else {
        stream?;
    }
    if replica.is_loading_from_redis() {
        return Err(CommandError::Refused(Refusal::Loading));
    }
    if is_rdb_only && !handshake.is_functions_only {
        let slots = complete_slots(replica).map_err(refusal)?;
        if forwards && slots.is_some_and(|slots| slots != SlotSet::ALL) {
            return Err(CommandError::Other(
                "ERR this node presents all shards as one server, but its RDB would have only its \
                 own shard's keys; use trefoil backup or trefoil export",
            ));
        }
    }
    (handshake.is_rdb_only, handshake.request) = (is_rdb_only, Some(request));
    Ok(Flow::Close)
}

/// Only a leader streams commands. It could not tell that a server which it is told to follow is a
/// replica of one of its followers, and the circle would erase the data.
fn check_stream(replica: &Replica) -> Result<(), CommandError> {
    if replica.topology().has_other_logs() {
        return Err(CommandError::Other(
            "ERR a Redis replica needs single-leader mode without shards; use trefoil export",
        ));
    }
    if !replica.replication.is_leading() {
        return Err(CommandError::Other(
            "NOMASTERLINK only the leader serves a Redis replica; see ROLE",
        ));
    }
    Ok(())
}

/// As in Redis, a node that is cut off refuses, so that a backup job does not keep saving old data.
fn check_current(replica: &Replica) -> Result<(), CommandError> {
    replication_readiness(replica).map(drop).map_err(|problem| {
        let problem = problem.to_string().replace(['\r', '\n'], " ");
        CommandError::Detailed(format!(
            "NOMASTERLINK this node's data may be outdated or incomplete ({problem}); use another node"
        ))
    })
}

fn refusal(reason: Incomplete) -> CommandError {
    CommandError::Detailed(format!("ERR cannot write the RDB: {reason}"))
}

const REPLCONF: Command<NodeHandler> = Command::new(
    Spec {
        name: "replconf",
        arity: -1,
        flags: ADMIN.with(Flags::LOADING).with(Flags::STALE).with(Flags::ALLOW_BUSY),
        group: Group::Server,
        since: "3.0.0",
        summary: "Sets a Redis replica's options before SYNC or PSYNC.",
        ..Spec::BASE
    },
    replconf,
);

fn replconf(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let handshake = call.session.redis_handshake.get_or_insert_default();
    for at in (1..call.args.len()).step_by(2) {
        let value = call.args.get(at + 1);
        match &call.args.get(at).to_ascii_lowercase()[..] {
            b"listening-port" => {
                handshake.port = parse_u64(value)
                    .and_then(|port| port.try_into().ok())
                    .ok_or(CommandError::NotInteger)?;
            }
            b"capa" => handshake.changes_id |= value.eq_ignore_ascii_case(b"psync2"),
            b"version" => handshake.is_valkey = true,
            b"rdb-only" => handshake.is_rdb_only = value == b"1",
            b"rdb-filter-only" if value.eq_ignore_ascii_case(b"functions") => {
                handshake.is_functions_only = true;
            }
            b"ip-address" => {}
            option => {
                let option = option[..option.len().min(128)].escape_ascii();
                return Err(CommandError::Detailed(format!(
                    "ERR Unrecognized REPLCONF option: {option}"
                )));
            }
        }
    }
    call.reply().ok();
    Ok(Flow::Continue)
}
