//! Stores the role and the acknowledgement policy with which the node restarts.

use trefoil_log::Disk;

use super::Peers;
use crate::storage::data_dir::{SavedRole, save_role};
use crate::storage::manifest::{ACK_POLICIES, store_policies};

impl<D: Disk> Peers<D> {
    /// Stores the role in which the node restarts. Returns false if that failed.
    pub(super) fn save_role(&mut self, role: SavedRole) -> bool {
        if let Err(error) = save_role(&self.disk, &role) {
            tracing::error!(
                "cannot save this node's role; a restart would restore the previous one: {error}"
            );
            return false;
        }
        self.role = role;
        true
    }

    /// Persists the acknowledgement policy, so that a KEYSPACE ALTER survives a restart.
    pub(super) fn keep_policy(&self) {
        if let Err(error) =
            store_policies(self.replica.manifest.get(), &self.replica.settings, &ACK_POLICIES)
        {
            tracing::error!(
                "cannot save the acknowledgement policy; a restart would restore the previous \
                 one: {error}"
            );
        }
    }
}
