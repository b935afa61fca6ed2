//! A worker's part in replicating policies; see [`trefoil_replica::control::policy`].

use trefoil_replica::control::{policy, regional_policy};
use trefoil_store::catalog::Namespace;
use trefoil_store::txn::change_catalog;

use super::Worker;
use super::executor::{Intent, Locks, Memory, Writes};

impl Worker {
    /// Applies the catalog's policies, and publishes a founder's defaults and the feed's updates.
    pub(super) fn sync_policies(&mut self) {
        let (node, executor) = (&self.replica, &mut self.executor);
        policy::apply(node);
        // A founder has no followers yet, so this is admitted like a write to keys.
        let writes = if node.slots_hold_full_log() { Writes::Release } else { Writes::Keys };
        let intent = Intent { writes, memory: Memory::Ignored, client: None };
        let admission = executor.admit(intent);
        if let Ok(permit) = admission.and_then(|it| executor.lock(it, Locks::Stripes)) {
            let mut defaults = policy::unpublished_defaults(node);
            defaults.extend(node.unpublished_origin());
            defaults.extend(regional_policy::unpublished(node));
            executor.write(permit, |keyspace, writer| {
                change_catalog(keyspace, writer, Namespace::Policies, &defaults);
                change_catalog(keyspace, writer, Namespace::Changes, &node.take_feed_updates());
            });
            // No reply waits for this record.
            executor.take_dependency();
        }
    }
}
