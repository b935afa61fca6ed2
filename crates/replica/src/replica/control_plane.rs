//! The control-plane thread's calls into the replica: lease changes and answers.

use trefoil_cluster::memory::Memory;

use crate::replica::Replica;

impl Replica {
    /// The size of this node's data and its limit, for the plans that move data.
    #[must_use]
    pub fn memory(&self) -> Memory {
        Memory { data: self.keyspace.memory(), limit: self.settings.hard_memory_limit() }
    }

    /// Like [`Replica::memory`], with the limit that a join request states.
    #[must_use]
    pub fn joining_memory(&self) -> Memory {
        Memory { limit: self.settings.join_memory_limit(), ..self.memory() }
    }

    /// Extends the leader lease and releases the replies that waited for it.
    pub fn renew_lease(&self, until_ms: u64) {
        if self.control_plane.lease.renew(until_ms) {
            tracing::info!("leader lease acquired: a majority of the cluster is reachable");
            self.update_write_admission();
            self.replication.note_change();
            self.host.wake_waiting();
        }
    }

    /// Wakes connections that wait for a request's result or a change in cluster state.
    pub fn note_answer(&self) {
        self.replication.note_change();
        self.host.wake_waiting();
    }

    /// Stops serving if the lease has expired. Returns true the first time that it notices.
    pub fn check_lease_expiry(&self) -> bool {
        let is_expired = self.control_plane.lease.mark_expired();
        if is_expired {
            self.update_write_admission();
        }
        is_expired
    }
}
