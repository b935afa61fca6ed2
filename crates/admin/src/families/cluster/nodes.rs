//! CLUSTER NODES and related subcommands: one line per node, in Redis Cluster's format.

use std::fmt::Write as _;

use trefoil_commands::{Arg, ArgKind, Availability, Command, CommandError, Flags, Spec, Traits};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::{READ_ONLY, known, topologies};
use crate::topology::{Instance, Topology, long_id};

pub(super) const NODES: Command<NodeHandler> = Command::new(
    Spec {
        name: "nodes",
        summary: "Describes all nodes, a line for each.",
        traits: Traits::CLUSTER_EMULATION,
        on_proxy: Availability::Yes,
        ..READ_ONLY
    },
    |call| {
        let (mut text, now_ms) = (String::new(), call.worker.now_ms());
        for shard in &topologies(call) {
            for instance in &shard.instances {
                text.push_str(&line(shard, instance, now_ms));
                text.push('\n');
            }
        }
        call.reply().verbatim(*b"txt", text.as_bytes());
        Ok(Flow::Continue)
    },
);

const OF_NODE: Spec = Spec {
    arity: 3,
    flags: Flags::ADMIN.with(Flags::STALE),
    args: &[Arg::required("node-id", ArgKind::String)],
    ..READ_ONLY
};

pub(super) const REPLICAS: Command<NodeHandler> = Command::new(
    Spec {
        name: "replicas",
        since: "5.0.0",
        summary: "Lists a leader's followers.",
        traits: Traits::CLUSTER_EMULATION,
        ..OF_NODE
    },
    replicas,
);

pub(super) const SLAVES: Command<NodeHandler> = Command::new(
    Spec {
        name: "slaves",
        summary: "Older name of CLUSTER REPLICAS.",
        traits: Traits::CLUSTER_EMULATION,
        ..OF_NODE
    },
    replicas,
);

fn replicas(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let ((node, topology), now_ms) = (known(call, call.args.get(2))?, call.worker.now_ms());
    if topology.leader != Some(node) {
        return Err(CommandError::Other("ERR The specified node is not a master"));
    }
    let lines: Vec<String> =
        topology.followers().map(|instance| line(&topology, instance, now_ms)).collect();
    let mut reply = call.reply();
    if lines.is_empty() {
        reply.empty_array();
        return Ok(Flow::Continue);
    }
    reply.array(lines.len());
    for line in &lines {
        reply.bulk(line.as_bytes());
    }
    Ok(Flow::Continue)
}

pub(super) const COUNT_FAILURE_REPORTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "count-failure-reports",
        summary: "Returns 1 if this node considers the given node unreachable.",
        ..OF_NODE
    },
    |call| {
        let (node, topology) = known(call, call.args.get(2))?;
        let is_down = topology.instance(node).is_some_and(|instance| instance.is_down);
        call.reply().integer(i64::from(is_down));
        Ok(Flow::Continue)
    },
);

pub(super) const LINKS: Command<NodeHandler> = Command::new(
    Spec {
        name: "links",
        flags: Flags::STALE,
        since: "7.0.0",
        summary: "Returns an empty list: there is no Redis cluster bus.",
        traits: Traits::CLUSTER_EMULATION,
        ..READ_ONLY
    },
    |call| {
        call.reply().empty_array();
        Ok(Flow::Continue)
    },
);

fn line(topology: &Topology, instance: &Instance, now_ms: u64) -> String {
    let leads = topology.leader == Some(instance.node);
    let is_own = instance.node == topology.own;
    let flags = format!(
        "{}{}{}",
        if is_own { "myself," } else { "" },
        if leads { "master" } else { "slave" },
        if instance.is_down { ",fail" } else { "" },
    );
    let leader = topology.leader.filter(|_| !leads).map_or("-".into(), long_id);
    let heard_ms = if is_own { 0 } else { now_ms.saturating_sub(instance.silent_ms) };
    let link = if instance.is_down { "disconnected" } else { "connected" };
    // Clients split the address at its last colon, and take brackets as a part of an IPv6 host.
    let mut line = format!(
        "{} {}:{}@{} {flags} {leader} 0 {heard_ms} {} {link}",
        long_id(instance.node),
        instance.host,
        instance.port,
        instance.peer_port,
        topology.epoch.0,
    );
    if leads {
        for slots in topology.slots.ranges() {
            let _infallible = write!(line, " {}-{}", slots.start(), slots.end());
        }
    }
    line
}
