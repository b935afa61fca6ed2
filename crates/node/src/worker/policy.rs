//! A worker's part in replicating policies; see [`trefoil_replica::policy`].

use trefoil_replica::policy;
use trefoil_replica::wal::LogHealth;
use trefoil_store::catalog::Namespace;
use trefoil_store::txn::change_catalog;
use trefoil_wire::Args;

use super::Worker;
use crate::table::Entry;

impl Worker {
    /// Whether this is a KEYSPACE ALTER that writes to the catalog, and so needs the leader. Other
    /// forms stay local: they have to work while there is no leader.
    pub(super) fn alters_shared_policy(&self, entry: &Entry, args: Args<'_>) -> bool {
        entry.full_name == "keyspace|alter"
            && policy::is_shared(&self.node)
            && args.iter().skip(3).step_by(2).any(|name| policy::replicated(name).is_some())
    }

    /// Applies the catalog's policies, and publishes a founder's defaults.
    pub(super) fn sync_policies(&mut self) {
        let node = &self.node;
        if let Err(error) = policy::apply(node) {
            tracing::error!("cannot store the cluster's policies in the manifest: {error}");
        }
        let may_write = self.pass.is_inside()
            && node.replication.is_leading()
            && self.writer.following_ms.is_none()
            && node.held(self.writer.now_ms).is_none()
            && node.log.health() == LogHealth::Writing;
        if may_write {
            let defaults = policy::unpublished_defaults(node);
            change_catalog(&node.keyspace, &mut self.writer, Namespace::Policies, &defaults);
        }
    }
}
