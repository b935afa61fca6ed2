//! CLUSTER INFO, MYID, MYSHARDID and SAVECONFIG: the cluster's overall state and this node's ids.

use std::fmt::Write as _;

use trefoil_commands::{Availability, Command, CommandError, Spec, Traits};
use trefoil_node::session::ClusterEmulation;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_store::slot::SLOTS;

use super::{CHANGES, READ_ONLY, topologies};
use crate::topology::{Topology, long_id};

pub(super) const INFO: Command<NodeHandler> = Command::new(
    Spec {
        name: "info",
        summary: "Summarizes the cluster's state.",
        complexity: "O(N) in the number of nodes",
        traits: Traits::CLUSTER_EMULATION,
        on_proxy: Availability::Yes,
        ..READ_ONLY
    },
    info,
);

fn info(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.session.presentation(&call.worker.node).cluster == ClusterEmulation::SlotMap {
        // An error would fail the ready check of some Cluster clients.
        call.reply().verbatim(*b"txt", b"cluster_enabled:0\r\n");
        return Ok(Flow::Continue);
    }
    let shards = topologies(call);
    let is_master = |it: &&Topology| it.leader().is_some() && !it.slots.is_empty();
    let masters = shards.iter().filter(is_master).count();
    let led = || shards.iter().filter(is_master);
    let assigned: u32 = led().map(|it| it.slots.slot_count()).sum();
    let well: u32 =
        led().filter(|it| it.has_working_leader()).map(|it| it.slots.slot_count()).sum();
    let instances = || shards.iter().flat_map(|shard| &shard.instances);
    let down = instances().filter(|instance| instance.is_down).count();
    let leaders_down = led().filter_map(Topology::leader).filter(|leader| leader.is_down).count();
    let epoch = shards.iter().map(|shard| shard.epoch).max().unwrap_or_default();
    let own = shards.iter().find(|shard| shard.instance(shard.own).is_some());
    let mut text = String::new();
    let mut line = |name: &str, value: u64| {
        let _infallible = write!(text, "{name}:{value}\r\n");
    };
    line("cluster_slots_assigned", assigned.into());
    line("cluster_slots_ok", well.into());
    line("cluster_slots_pfail", 0);
    line("cluster_slots_fail", (assigned - well).into());
    line("cluster_nodes_pfail", 0);
    line("cluster_nodes_fail", down as u64);
    line("cluster_voting_nodes_pfail", 0);
    line("cluster_voting_nodes_fail", leaders_down as u64);
    line("cluster_known_nodes", instances().count() as u64);
    line("cluster_size", masters as u64);
    line("cluster_current_epoch", epoch.0);
    line("cluster_my_epoch", own.map_or(epoch, |shard| shard.epoch).0);
    // There is no cluster bus.
    for traffic in ["messages", "bytes", "pubsub_bytes", "module_bytes"] {
        line(&format!("cluster_stats_{traffic}_sent"), 0);
        line(&format!("cluster_stats_{traffic}_received"), 0);
    }
    line("total_cluster_links_buffer_limit_exceeded", 0);
    let state = if well == u32::from(SLOTS) { "ok" } else { "fail" };
    let text = format!("cluster_state:{state}\r\n{text}");
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Continue)
}

pub(super) const MYID: Command<NodeHandler> = Command::new(
    Spec {
        name: "myid",
        summary: "Returns this node's ID.",
        complexity: "O(1)",
        tips: &[],
        traits: Traits::CLUSTER_EMULATION,
        ..READ_ONLY
    },
    |call| {
        let id = long_id(call.worker.replica.replication.identity().node);
        call.reply().bulk(id.as_bytes());
        Ok(Flow::Continue)
    },
);

pub(super) const MYSHARDID: Command<NodeHandler> = Command::new(
    Spec {
        name: "myshardid",
        since: "7.2.0",
        summary: "Returns the ID of this node's shard.",
        complexity: "O(1)",
        traits: Traits::CLUSTER_EMULATION,
        ..READ_ONLY
    },
    |call| {
        let node = &call.worker.node;
        let id = format!(
            "{}{:08x}",
            node.replica.replication.cluster(),
            node.replica.sharding.shard().0
        );
        call.reply().bulk(id.as_bytes());
        Ok(Flow::Continue)
    },
);

pub(super) const SAVECONFIG: Command<NodeHandler> = Command::new(
    Spec {
        name: "saveconfig",
        arity: 2,
        summary: "No effect: the cluster state is always saved.",
        ..CHANGES
    },
    |call| {
        call.reply().ok();
        Ok(Flow::Continue)
    },
);
