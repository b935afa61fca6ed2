//! CLUSTER SLOTS and SHARDS.

use std::ops::RangeInclusive;

use trefoil_clock::NodeId;
use trefoil_commands::{Availability, Command, CommandError, Spec, Traits};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_wire::resp::Reply;

use super::{READ_ONLY, topologies};
use crate::topology::{Instance, long_id};

pub(super) const SLOTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "slots",
        summary: "Lists slot ranges and their nodes.",
        traits: Traits::CLUSTER_EMULATION,
        on_proxy: Availability::Yes,
        ..READ_ONLY
    },
    slots,
);

/// Omits unreachable followers. An unreachable leader is listed until it is replaced.
fn slots(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let shards = topologies(call);
    let mut ranges = Vec::new();
    for shard in &shards {
        let Some(leader) = shard.leader() else { continue };
        let replicas = shard.followers().filter(|instance| !instance.is_down);
        let instances: Vec<&Instance> = std::iter::once(leader).chain(replicas).collect();
        ranges.extend(shard.slots.ranges().into_iter().map(|slots| (slots, instances.clone())));
    }
    ranges.sort_by_key(|(slots, _)| *slots.start());
    let mut reply = call.reply();
    reply.array(ranges.len());
    ranges.iter().for_each(|(slots, instances)| slot_range(&mut reply, slots, instances));
    Ok(Flow::Continue)
}

fn slot_range(reply: &mut Reply<'_>, slots: &RangeInclusive<u16>, instances: &[&Instance]) {
    reply.array(2 + instances.len());
    reply.integer(i64::from(*slots.start()));
    reply.integer(i64::from(*slots.end()));
    for instance in instances {
        reply.array(4);
        reply.bulk(instance.host.as_bytes());
        reply.integer(i64::from(instance.port));
        reply.bulk(long_id(instance.node).as_bytes());
        reply.map(usize::from(!instance.zone.is_empty()));
        zone_field(reply, instance);
    }
}

/// Writes one more pair of a map, if the node has a zone.
fn zone_field(reply: &mut Reply<'_>, instance: &Instance) {
    if !instance.zone.is_empty() {
        reply.bulk(b"availability-zone");
        reply.bulk(instance.zone.as_bytes());
    }
}

pub(super) const SHARDS: Command<NodeHandler> = Command::new(
    Spec {
        name: "shards",
        since: "7.0.0",
        summary: "Lists shards with their slots, nodes and health.",
        traits: Traits::CLUSTER_EMULATION,
        on_proxy: Availability::Yes,
        ..READ_ONLY
    },
    |call| {
        let is_tls = call.worker.replica.is_tls_client(call.session.record.local);
        let shards = topologies(call);
        let mut reply = call.reply();
        reply.array(shards.len());
        for shard in &shards {
            let ranges = shard.leader().map(|_| shard.slots.ranges()).unwrap_or_default();
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2 * ranges.len());
            for slots in ranges {
                reply.integer(i64::from(*slots.start()));
                reply.integer(i64::from(*slots.end()));
            }
            reply.bulk(b"nodes");
            reply.array(shard.instances.len());
            for instance in &shard.instances {
                shard_node(&mut reply, shard.leader, instance, is_tls.then_some(instance.port));
            }
        }
        Ok(Flow::Continue)
    },
);

fn shard_node(
    reply: &mut Reply<'_>,
    master: Option<NodeId>,
    instance: &Instance,
    tls_port: Option<u16>,
) {
    let leads = master == Some(instance.node);
    reply.map(7 + usize::from(tls_port.is_some()) + usize::from(!instance.zone.is_empty()));
    reply.bulk(b"id");
    reply.bulk(long_id(instance.node).as_bytes());
    reply.bulk(b"port");
    reply.integer(i64::from(instance.port));
    if let Some(port) = tls_port {
        reply.bulk(b"tls-port");
        reply.integer(i64::from(port));
    }
    reply.bulk(b"ip");
    reply.bulk(instance.host.as_bytes());
    reply.bulk(b"endpoint");
    reply.bulk(instance.host.as_bytes());
    reply.bulk(b"role");
    reply.bulk(if leads { b"master" } else { b"replica" });
    reply.bulk(b"replication-offset");
    reply.integer(instance.offset.0.cast_signed());
    reply.bulk(b"health");
    reply.bulk(if instance.is_down { b"fail" } else { b"online" });
    zone_field(reply, instance);
}
