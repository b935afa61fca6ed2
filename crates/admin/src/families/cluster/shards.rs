//! CLUSTER ADD-SHARD, REMOVE-SHARD and REBALANCE.

use trefoil_clock::{Lsn, ShardId};
use trefoil_cluster::control::Request;
use trefoil_cluster::sharding::{Move, plan, waiting_for};
use trefoil_cluster::state::{ControlState, SHARD_SIZE, ShardCommand, ShardRefusal, SlotSet};
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec, parse_u64};
use trefoil_node::session::Asked;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::CHANGES;
use crate::families::control_request;
use crate::families::fields::Fields;

const SHARD_SIZE_MAX: u64 = 64;
pub(super) const BASE: Spec =
    Spec { since: "7.2.0", flags: CHANGES.flags.with(Flags::NOSCRIPT), ..CHANGES };

pub(super) const ADD_SHARD: Command<NodeHandler> = Command::new(
    Spec {
        name: "add-shard",
        arity: -2,
        summary: "Creates an empty shard, which the next nodes to join fill. Returns its id. \
                  CHECK only returns OK or the refusal.",
        args: &[
            Arg::optional("nodes", "", ArgKind::Integer),
            Arg::optional("check", "CHECK", ArgKind::PureToken),
        ],
        ..BASE
    },
    add_shard,
);

fn add_shard(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    require_single_leader(call)?;
    let (view, node) = (control_request::view(call)?, &call.worker.node);
    let sharding = &view.state.sharding;
    let is_check = call.args.get(call.args.len() - 1).eq_ignore_ascii_case(b"check");
    let size = match call.args.len() - usize::from(is_check) {
        2 if sharding.is_enabled() => sharding.shard_size,
        2 => SHARD_SIZE,
        3 => parse_u64(call.args.get(2))
            .filter(|size| (1..=SHARD_SIZE_MAX).contains(size))
            .ok_or(CommandError::Other("ERR a shard has 1 to 64 nodes"))? as u8,
        _ => return Err(CommandError::Syntax),
    };
    let is_linked_by_hand = !node.topology().is_managed()
        && (!node.replica.replication.is_leading()
            || !node.replica.replication.members().is_empty());
    if node.replica.follows_redis() || is_linked_by_hand {
        return Err(CommandError::Other(
            "ERR a node that uses REPLICAOF cannot have shards; form the cluster with --join",
        ));
    }
    if is_check {
        let checked = view.state.check_new_shard(size);
        checked.map_err(|refusal| CommandError::Detailed(format!("ERR {refusal}")))?;
        call.reply().ok();
        return Ok(Flow::Continue);
    }
    let add = ShardCommand::Add { shard: ShardId(sharding.last_shard + 1), size };
    if !change(call, Request::Shards(add))? {
        return Ok(Flow::Retry);
    }
    let shard = control_request::view(call)?.state.sharding.last_shard;
    call.reply().integer(shard.into());
    Ok(Flow::Continue)
}

pub(super) const REMOVE_SHARD: Command<NodeHandler> = Command::new(
    Spec {
        name: "remove-shard",
        summary: "Starts to move a shard's slots away, and then removes it and its nodes.",
        args: &[Arg::required("shard", ArgKind::Integer)],
        ..BASE
    },
    |call| {
        let shard = parse_u64(call.args.get(2)).and_then(|shard| u32::try_from(shard).ok());
        let drain = ShardCommand::Drain(ShardId(shard.ok_or(CommandError::NotInteger)?));
        reply_when_done(call, Request::Shards(drain))
    },
);

pub(super) const REBALANCE: Command<NodeHandler> = Command::new(
    Spec {
        name: "rebalance",
        arity: -3,
        summary: "Starts, checks, cancels, configures or describes the move of slots between shards.",
        args: &[Arg::required(
            "action",
            ArgKind::OneOf(&[
                Arg::word("start", "START"),
                Arg::word("check", "CHECK"),
                Arg::word("cancel", "CANCEL"),
                Arg::word("status", "STATUS"),
                Arg::optional("bytes-per-second", "THROTTLE", ArgKind::Integer),
                Arg::optional("yes-or-no", "AUTO", ArgKind::String),
            ]),
        )],
        ..BASE
    },
    rebalance,
);

fn rebalance(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let words: Vec<Vec<u8>> =
        call.args.iter().skip(2).take(3).map(<[u8]>::to_ascii_lowercase).collect();
    let command = match words.iter().map(Vec::as_slice).collect::<Vec<_>>()[..] {
        [b"status"] => {
            describe(&control_request::view_for_client(call)?.state).write(&mut call.reply());
            return Ok(Flow::Continue);
        }
        [b"check"] => return check(call),
        [b"start"] => ShardCommand::StartRebalance,
        [b"cancel"] => ShardCommand::CancelRebalance,
        [b"auto", b"yes"] => ShardCommand::SetAutomatic(true),
        [b"auto", b"no"] => ShardCommand::SetAutomatic(false),
        [b"throttle", limit] => {
            ShardCommand::SetThrottle(parse_u64(limit).ok_or(CommandError::NotInteger)?)
        }
        _ => return Err(CommandError::Syntax),
    };
    reply_when_done(call, Request::Shards(command))
}

/// Replies with the refusal that START would get.
fn check(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !control_request::view(call)?.state.sharding.is_enabled() {
        return Err(CommandError::Detailed(format!("ERR {}", ShardRefusal::Unsharded)));
    }
    if control_request::submit_and_wait(call, || Request::CheckRebalance)?.is_none() {
        return Ok(Flow::Retry);
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

pub(super) fn reply_when_done(
    call: &mut NodeCall<'_>,
    request: Request,
) -> Result<Flow, CommandError> {
    if !change(call, request)? {
        return Ok(Flow::Retry);
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

fn require_single_leader(call: &NodeCall<'_>) -> Result<(), CommandError> {
    if !call.worker.replica.topology().merges() {
        return Ok(());
    }
    Err(CommandError::Other(
        "ERR only a single-leader cluster can have shards. A leaderless cluster divides its data \
         once it has more than n nodes, also across zones; `trefoil migrate` changes the mode",
    ))
}

/// Proposes a change. Returns true once it is committed and this node has applied a newer slot map.
fn change(call: &mut NodeCall<'_>, request: Request) -> Result<bool, CommandError> {
    require_single_leader(call)?;
    call.worker.router().expect_change();
    let version = Lsn(control_request::view(call)?.state.sharding.version);
    let waiting = call.session.waiting.as_ref().map(|it| (it.asked, it.target, it.until_ms));
    let before = waiting.map_or(version, |(_, before, _)| before);
    let is_committed = waiting.is_some_and(|(asked, ..)| asked == Asked::Nothing)
        || control_request::submit_and_wait(call, || request)?.is_some();
    let until_ms = waiting.map(|(.., until_ms)| until_ms);
    if is_committed && (version > before || until_ms <= Some(call.worker.now_ms())) {
        call.session.waiting = None;
        return Ok(true);
    }
    if is_committed {
        control_request::keep_waiting(call, until_ms);
    }
    call.session.waiting.iter_mut().for_each(|waiting| waiting.target = before);
    Ok(false)
}

/// The reply of CLUSTER REBALANCE STATUS.
pub(super) fn describe(state: &ControlState) -> Fields {
    let sharding = &state.sharding;
    let (moves, rebalance) = (plan(sharding), sharding.rebalance.as_ref());
    let slots = |it: &Move| it.groups.clone().collect::<SlotSet>();
    let mut fields = Fields::default();
    fields.flag("sharded", sharding.is_enabled());
    fields.number("version", sharding.version);
    fields.number("shard-size", sharding.shard_size.into());
    fields.flag("automatic", sharding.is_automatic);
    fields.number("throttle", sharding.bytes_per_second);
    fields.flag("running", rebalance.is_some());
    fields.number("slots-moved", rebalance.map_or(0, |it| it.moved_slots.into()));
    fields.number("slots-left", moves.iter().map(|it| u64::from(slots(it).slot_count())).sum());
    fields.text(
        "migration",
        sharding.migration.as_ref().map(ToString::to_string).unwrap_or_default(),
    );
    let obstacles: Option<Vec<String>> = moves.iter().map(|it| waiting_for(state, it)).collect();
    fields
        .text("waiting-for", obstacles.and_then(|all| all.into_iter().next()).unwrap_or_default());
    fields.number("failures", rebalance.map_or(0, |it| it.failures.into()));
    fields.text("last-error", rebalance.map_or("", |it| &it.last_error));
    fields.maps("shards", sharding.shards.keys().map(|id| describe_shard(state, *id)).collect());
    let of_move = |it: &Move| {
        let mut fields = Fields::default();
        fields.text("slots", slots(it).to_string());
        fields.number("slot-count", slots(it).slot_count().into());
        fields.number("from", it.source.0.into());
        fields.number("to", it.target.0.into());
        fields
    };
    fields.maps("plan", moves.iter().map(of_move).collect());
    let of_closed = |(lost, slots): (&ShardId, &SlotSet)| {
        let mut fields = Fields::default();
        fields.text("slots", slots.to_string());
        fields.number("slot-count", slots.slot_count().into());
        fields.number("from", lost.0.into());
        fields.optional("to", state.heir_of(*lost).map(|heir| heir.0.into()));
        fields
    };
    fields.maps("restoring", state.lost_shards.closed.iter().map(of_closed).collect());
    fields
}

pub(super) fn describe_shard(state: &ControlState, id: ShardId) -> Fields {
    let (slots, shard) = (state.sharding.slots_of(id), state.shards.get(&id));
    let leader = shard.and_then(|shard| state.members.get(&shard.leader));
    let mut fields = Fields::default();
    fields.number("shard", id.0.into());
    fields.text("slots", slots.to_string());
    fields.number("slot-count", slots.slot_count().into());
    fields.flag("draining", state.sharding.shards.get(&id).is_some_and(|it| it.is_draining));
    fields.text("leader", leader.map(|it| it.node.to_string()).unwrap_or_default());
    fields.text("leader-address", leader.map(crate::topology::client_address).unwrap_or_default());
    fields.flag("granted", state.granted_epoch(id).is_some());
    fields.list("nodes", state.nodes_of(id).map(|node| node.to_string()).collect());
    fields.number("electable", shard.map_or(0, |it| it.electable.len() as u64));
    fields
}
