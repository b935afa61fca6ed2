//! This node's name, as its cluster records it.

use trefoil_cluster::state::NodeName;
use trefoil_config::settings::Settings;

/// `node-name`, or else the host name. `None` if neither is usable.
#[must_use]
pub fn own_name(settings: &Settings) -> Option<NodeName> {
    let is_configured = settings.network.configured_name().is_some();
    Some(NodeName { text: settings.network.node_name()?, is_configured })
}
