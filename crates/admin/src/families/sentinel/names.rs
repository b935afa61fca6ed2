//! Resolves Sentinel service names to the cluster's topology.

use trefoil_commands::CommandError;
use trefoil_node::worker::NodeCall;

use crate::families::keyspace::DEFAULT;
use crate::topology::{Instance, Topology};

const UNKNOWN: CommandError = CommandError::Other("ERR No such master with that name");

/// Whether this is one of the cluster's Sentinel service names.
pub(super) fn is_known(call: &NodeCall<'_>, name: &[u8]) -> bool {
    let names = call.worker.replica.settings.replication.sentinel_names();
    name == DEFAULT.as_bytes() || names.iter().any(|known| known.as_bytes() == name)
}

/// The topology as the calling client should see it.
pub(super) fn topology(call: &NodeCall<'_>) -> Topology {
    Topology::of(&call.worker.node, call.session.record.local)
}

/// The requested service name and its topology.
pub(super) fn service(call: &NodeCall<'_>) -> Result<(String, Topology), CommandError> {
    let name = call.args.get(2);
    if !is_known(call, name) {
        return Err(UNKNOWN);
    }
    Ok((String::from_utf8_lossy(name).into_owned(), topology(call)))
}

/// The leader, or an error if this node has never known one.
pub(super) fn leader(topology: &Topology) -> Result<&Instance, CommandError> {
    topology.leader().ok_or(UNKNOWN)
}
