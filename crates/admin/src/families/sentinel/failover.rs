//! SENTINEL subcommands for quorum checks, leader liveness and failover.

use trefoil_cluster::control::Force;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, Traits, parse_i64};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_wire::refusal::Refusal;

use super::names::{service, topology};
use super::{ABOUT, OF_SERVICE};
use crate::families::failover;
use crate::topology::long_id;

pub(super) const CKQUORUM: Command<NodeHandler> = Command::new(
    Spec {
        name: "ckquorum",
        summary: "Checks whether enough voters are reachable for a failover.",
        ..OF_SERVICE
    },
    ckquorum,
);

/// Witnesses are not counted, so this can fail while the cluster still has a majority.
fn ckquorum(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (_, topology) = service(call)?;
    let usable = topology.instances.iter().filter(|instance| !instance.is_down).count();
    if usable < topology.quorum() {
        return Err(Refusal::TooFewSentinels.with(&[&usable]).into());
    }
    let text =
        format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
    call.reply().simple(&text);
    Ok(Flow::Continue)
}

pub(super) const FAILOVER: Command<NodeHandler> = Command::new(
    Spec {
        name: "failover",
        arity: -3,
        summary: "Transfers leadership to another node.",
        traits: Traits::NEEDS_PERSISTENCE,
        ..OF_SERVICE
    },
    |call| {
        if call.args.len() > 4 {
            return Err(CommandError::Syntax);
        }
        service(call)?;
        // Every failover is coordinated.
        if call.args.len() == 4 && !call.args.get(3).eq_ignore_ascii_case(b"COORDINATED") {
            return Err(CommandError::Syntax);
        }
        failover::begin(call, None, Force::No, None)
    },
);

pub(super) const IS_MASTER_DOWN_BY_ADDR: Command<NodeHandler> = Command::new(
    Spec {
        name: "is-master-down-by-addr",
        arity: 6,
        summary: "Checks whether the leader at an address is unreachable.",
        args: &[
            Arg::required("ip", ArgKind::String),
            Arg::required("port", ArgKind::Integer),
            Arg::required("current-epoch", ArgKind::Integer),
            Arg::required("runid", ArgKind::String),
        ],
        ..ABOUT
    },
    is_down,
);

pub(super) const IS_PRIMARY_DOWN_BY_ADDR: Command<NodeHandler> =
    Command::new(Spec { name: "is-primary-down-by-addr", ..IS_MASTER_DOWN_BY_ADDR.spec }, is_down);

/// Never grants a vote, because Redis Sentinels do not elect this cluster's leader.
fn is_down(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let port = parse_i64(call.args.get(3)).ok_or(CommandError::NotInteger)?;
    parse_i64(call.args.get(4)).ok_or(CommandError::NotInteger)?;
    let topology = topology(call);
    let leader = topology.leader().filter(|leader| {
        leader.host.as_bytes() == call.args.get(2) && i64::from(leader.port) == port
    });
    let is_down = leader.is_some_and(|leader| leader.is_down);
    let mut reply = call.reply();
    reply.array(3);
    reply.integer(i64::from(is_down));
    reply.bulk(b"*");
    reply.integer(0);
    Ok(Flow::Continue)
}

pub(super) const MYID: Command<NodeHandler> = Command::new(
    Spec {
        name: "myid",
        since: "6.2.0",
        summary: "Returns this node's ID.",
        complexity: "O(1)",
        ..ABOUT
    },
    |call| {
        let id = long_id(call.worker.replica.replication.identity().node);
        call.reply().bulk(id.as_bytes());
        Ok(Flow::Continue)
    },
);

pub(super) const PENDING_SCRIPTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "pending-scripts",
        summary: "Returns an empty list: Sentinel scripts are not supported.",
        complexity: "O(1)",
        ..ABOUT
    },
    |call| {
        call.reply().empty_array();
        Ok(Flow::Continue)
    },
);
