//! The cluster name that a node presents in its handshakes, and whether it is still joining.

use trefoil_config::settings::Settings;
use trefoil_replica::storage::manifest::ManifestFile;
use trefoil_wire::peer::ClusterName;

use crate::auth::read;
use crate::node::Node;

/// For a node that has not loaded its data. `is_member` comes from its manifest.
#[must_use]
pub fn starting(settings: &Settings, is_member: bool) -> ClusterName {
    let is_joining = !is_member && !read(&settings.replication.join).is_empty();
    ClusterName { name: settings.network.cluster_name(), is_joining }
}

/// For a running node or proxy.
#[must_use]
pub fn of(node: &Node) -> ClusterName {
    let is_member = node.replica.manifest.get().is_some_and(ManifestFile::is_member);
    let mut own = starting(&node.replica.settings, is_member);
    // The first report binds a proxy to that node's cluster. One without a name must keep working
    // when an upgrade of the chart names its cluster.
    let is_unbound = node.topology().is_proxy() && node.proxy.view().addresses.is_empty();
    own.is_joining |= is_unbound && !own.name.is_empty();
    own
}
