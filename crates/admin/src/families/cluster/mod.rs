//! CLUSTER: discovery for Redis Cluster clients, and cluster administration.
//!
//! An unsharded cluster appears as one shard with all slots.

mod failover;
mod keys;
mod members;
mod nodes;
mod refused;
mod replace;
mod shards;
mod slots;
mod state;
pub(super) mod view;
mod voters;

use trefoil_clock::NodeId;
use trefoil_commands::{Command, CommandError, Flags, Group, Spec};
use trefoil_node::worker::{NodeCall, NodeHandler};

use super::help::{container, help, reply_help};
use super::merging::slot_layout;
use crate::topology::{Topology, parse_id};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "cluster",
        arity: -2,
        group: Group::Cluster,
        since: "3.0.0",
        summary: "Cluster topology and membership commands.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        shards::ADD_SHARD,
        refused::ADDSLOTS,
        refused::ADDSLOTSRANGE,
        refused::BUMPEPOCH,
        nodes::COUNT_FAILURE_REPORTS,
        keys::COUNTKEYSINSLOT,
        refused::DELSLOTS,
        refused::DELSLOTSRANGE,
        voters::DEMOTE_VOTER,
        failover::FAILOVER,
        refused::FLUSHSLOTS,
        voters::FORGET,
        keys::GETKEYSINSLOT,
        HELP,
        state::INFO,
        keys::KEYSLOT,
        nodes::LINKS,
        refused::MEET,
        members::MEMBERS,
        state::MYID,
        state::MYSHARDID,
        nodes::NODES,
        voters::PROMOTE_VOTER,
        shards::REBALANCE,
        shards::REMOVE_SHARD,
        replace::REPLACE_SHARD,
        nodes::REPLICAS,
        refused::REPLICATE,
        refused::RESET,
        state::SAVECONFIG,
        refused::SET_CONFIG_EPOCH,
        refused::SETSLOT,
        slots::SHARDS,
        nodes::SLAVES,
        slots::SLOTS,
        view::VIEW,
        voters::VOTERS,
    ],
}];

/// The defaults for read-only subcommands.
const READ_ONLY: Spec = Spec {
    arity: 2,
    flags: Flags::LOADING.with(Flags::STALE),
    group: Group::Cluster,
    since: "3.0.0",
    complexity: "O(N) in the number of nodes",
    tips: &["nondeterministic_output"],
    ..Spec::BASE
};

/// The defaults for subcommands that change the cluster, here or in Redis.
const CHANGES: Spec = Spec {
    arity: 3,
    flags: Flags::ADMIN.with(Flags::STALE).with(Flags::NO_ASYNC_LOADING),
    group: Group::Cluster,
    since: "3.0.0",
    ..Spec::BASE
};

/// The shards as the calling client should see them. There is at least one.
fn topologies(call: &NodeCall<'_>) -> Vec<Topology> {
    slot_layout::shards(call)
        .unwrap_or_else(|| Topology::of_all_shards(&call.worker.node, call.session.record.local))
}

/// Finds a node and its shard by the node's id, or returns Redis's error.
fn known(call: &NodeCall<'_>, text: &[u8]) -> Result<(NodeId, Topology), CommandError> {
    let shard_of = |node| topologies(call).into_iter().find(|it| it.instance(node).is_some());
    let node = parse_id(text).and_then(|node| Some((node, shard_of(node)?)));
    node.ok_or_else(|| {
        let text = String::from_utf8_lossy(&text[..text.len().min(128)]);
        CommandError::Detailed(format!("ERR Unknown node {text}"))
    })
}

const HELP: Command<NodeHandler> = {
    let command = help(|call| {
        reply_help(
            call,
            &[
                "CLUSTER <subcommand> [<arg> ...]. Subcommands are:",
                "INFO | MYID | MYSHARDID",
                "    The cluster's state, this node's ID and its shard's ID.",
                "SLOTS | SHARDS | NODES | REPLICAS <node> | LINKS",
                "    The topology in Redis Cluster format.",
                "KEYSLOT <key> | COUNTKEYSINSLOT <slot> | GETKEYSINSLOT <slot> <count>",
                "    The slot of a key, the keys of a slot.",
                "FAILOVER [FORCE]",
                "    Promote this node to leader.",
                "MEMBERS",
                "    The cluster's members and their states.",
                "VIEW",
                "    This node's view of the control plane state.",
                "VOTERS <1|3|5|7>",
                "    Set the target number of voters.",
                "PROMOTE-VOTER <node> | DEMOTE-VOTER <node>",
                "    Add a member to the voters, or remove it from them.",
                "FORGET <node>",
                "    Permanently remove a node from the cluster.",
                "ADD-SHARD [<nodes>] [CHECK] | REMOVE-SHARD <shard>",
                "    Create an empty shard, or move a shard's slots away and remove it.",
                "REPLACE-SHARD <shard> [WITH <heir> FORCE | OPEN <epoch>]",
                "    Show what a lost shard held, or give its slots to another without their keys.",
                "REBALANCE (START|CANCEL|STATUS|THROTTLE <bytes-per-second>|AUTO (YES|NO))",
                "    Even out the slots between the shards.",
                "HELP",
                "    Show this help.",
            ],
        )
    });
    Command { spec: Spec { group: Group::Cluster, ..command.spec }, ..command }
};

#[cfg(test)]
mod tests;
