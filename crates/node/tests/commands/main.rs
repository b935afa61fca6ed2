//! Workers and sessions, driven by commands. These tests need the command table of `trefoil-admin`.

mod acl;
mod admission;
mod applier;
mod batches;
mod blocking;
mod event_loop;
mod eviction;
mod expiry;
mod feature_level;
mod long_calls;
mod output_limits;
mod paths;
mod properties;
mod pubsub;
mod roles;
mod scripts;
mod sessions;
mod transactions;

use trefoil_node::testing::TestNode;

/// All tests share one command table, so they must all install the same commands.
fn install_commands() {
    trefoil_admin::install_commands_with(feature_level::COMMANDS);
}

fn test_node(workers: usize) -> TestNode {
    install_commands();
    TestNode::with_workers(workers)
}
