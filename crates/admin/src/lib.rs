//! Commands about connections, the server and the cluster, including INFO, Sentinel and the
//! metrics.

#![forbid(unsafe_code)]

mod families;
pub mod metrics;
mod names;
mod topology;

use trefoil_commands::Command;
use trefoil_node::worker::NodeHandler;

pub use families::info::sections_for_proxy;

pub use families::replication::status::status_report;

/// Builds the command table. Call it before creating a node or parsing ACL rules.
pub fn install_commands() {
    install_commands_with(&[]);
}

/// Like [`install_commands`], with further commands for a test. Only a process's first call counts.
pub fn install_commands_with(extra: &'static [Command<NodeHandler>]) {
    let commands = families::all().chain(extra);
    trefoil_node::worker::install_commands(commands, families::DATA_SUBCOMMANDS);
}

/// Creates a node for tests that knows every command.
#[must_use]
pub fn test_node(workers: usize) -> trefoil_node::testing::TestNode {
    install_commands();
    trefoil_node::testing::TestNode::with_workers(workers)
}
