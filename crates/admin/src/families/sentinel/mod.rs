//! SENTINEL: every node acts as a Sentinel for its own cluster, so that Sentinel clients can find
//! the leader. The service names are those in `sentinel-name`, and the keyspace's name.

mod discovery;
mod failover;
mod names;
mod refused;
mod rows;

use trefoil_commands::{Arg, ArgKind, Availability, Command, Flags, Group, Spec, Traits};
use trefoil_node::worker::NodeHandler;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "sentinel",
        arity: -2,
        group: Group::Sentinel,
        since: "2.8.4",
        summary: "Commands for Sentinel clients.",
        complexity: "Depends on subcommand.",
        subcommand_traits: Traits::SENTINEL_EMULATION,
        on_proxy: Availability::Yes,
        on_sentinel_port: Availability::Yes,
        ..ABOUT
    },
    run: container,
    subcommands: &[
        failover::CKQUORUM,
        refused::CONFIG,
        refused::DEBUG,
        failover::FAILOVER,
        refused::FLUSHCONFIG,
        discovery::GET_MASTER_ADDR_BY_NAME,
        discovery::GET_PRIMARY_ADDR_BY_NAME,
        HELP,
        failover::IS_MASTER_DOWN_BY_ADDR,
        failover::IS_PRIMARY_DOWN_BY_ADDR,
        discovery::MASTER,
        discovery::MASTERS,
        refused::MONITOR,
        failover::MYID,
        failover::PENDING_SCRIPTS,
        discovery::PRIMARIES,
        discovery::PRIMARY,
        refused::REMOVE,
        discovery::REPLICAS,
        refused::RESET,
        discovery::SENTINELS,
        refused::SET,
        refused::SIMULATE_FAILURE,
        discovery::SLAVES,
    ],
}];

const ABOUT: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE),
    group: Group::Sentinel,
    since: "2.8.4",
    complexity: "O(N) in the number of nodes",
    ..Spec::BASE
};

/// The defaults for subcommands that take a service name.
const OF_SERVICE: Spec =
    Spec { arity: 3, args: &[Arg::required("master-name", ArgKind::String)], ..ABOUT };

const HELP: Command<NodeHandler> = {
    let command = help(|call| {
        reply_help(
            call,
            &[
                "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
                "GET-MASTER-ADDR-BY-NAME <master-name>",
                "    The leader's client address.",
                "MASTERS | MASTER <master-name>",
                "    The leader, under each name of `sentinel-name`, or under this one.",
                "REPLICAS <master-name> | SENTINELS <master-name>",
                "    The followers, or all other nodes.",
                "CKQUORUM <master-name>",
                "    Check whether enough voters are reachable for a failover.",
                "FAILOVER <master-name>",
                "    Transfer leadership to another node.",
                "IS-MASTER-DOWN-BY-ADDR <ip> <port> <current-epoch> <runid>",
                "    Check whether that leader is unreachable.",
                "MYID | PENDING-SCRIPTS",
                "    This node's ID; an empty list.",
                "HELP",
                "    Show this help.",
            ],
        )
    });
    Command { spec: Spec { group: Group::Sentinel, ..command.spec }, ..command }
};

#[cfg(test)]
mod tests;
