//! Commands about connections and the node, with one module per family of commands.

mod acl;
mod changes;
mod client;
mod cluster;
mod command;
mod commandlog;
mod config;
mod connection;
mod consistency;
mod control_request;
mod debug;
mod document_token;
mod failover;
mod fields;
mod handshake;
mod help;
mod hotkeys;
pub(crate) mod info;
mod inspect;
pub(crate) mod keyspace;
mod latency;
mod memcached;
mod memory;
mod merging;
mod migration;
mod module;
mod monitor;
mod once;
mod ordered;
mod persistence;
mod psync;
mod pubsub;
mod redis_sentinel;
mod redis_source;
mod removal;
pub(crate) mod replication;
mod role;
mod scripting;
mod sentinel;
mod server;
mod slowlog;
mod transactions;
mod wait;

use trefoil_commands::Command;
use trefoil_node::worker::NodeHandler;

/// Subcommands that need the node although their container is a data command, with that container's
/// name.
pub(crate) const DATA_SUBCOMMANDS: &[(&str, Command<NodeHandler>)] = &[
    ("memory", info::MEMORY_STATS),
    ("memory", memory::DOCTOR),
    ("memory", memory::MALLOC_STATS),
    ("memory", memory::PURGE),
];

/// Every command that works on the connection or the node.
pub(crate) fn all() -> impl Iterator<Item = &'static Command<NodeHandler>> {
    [
        acl::COMMANDS,
        changes::COMMANDS,
        client::COMMANDS,
        cluster::COMMANDS,
        merging::conflict::COMMANDS,
        merging::hints::COMMANDS,
        merging::home::COMMANDS,
        connection::COMMANDS,
        consistency::COMMANDS,
        debug::COMMANDS,
        document_token::COMMANDS,
        failover::COMMANDS,
        handshake::COMMANDS,
        persistence::COMMANDS,
        psync::COMMANDS,
        pubsub::COMMANDS,
        transactions::COMMANDS,
        config::COMMANDS,
        command::COMMANDS,
        info::COMMANDS,
        inspect::COMMANDS,
        keyspace::COMMANDS,
        merging::member::COMMANDS,
        replication::COMMANDS,
        role::COMMANDS,
        memcached::COMMANDS,
        migration::COMMANDS,
        module::COMMANDS,
        once::COMMANDS,
        scripting::COMMANDS,
        sentinel::COMMANDS,
        server::COMMANDS,
        slowlog::COMMANDS,
        commandlog::COMMANDS,
        hotkeys::COMMANDS,
        latency::COMMANDS,
        monitor::COMMANDS,
        wait::COMMANDS,
    ]
    .into_iter()
    .flatten()
}
