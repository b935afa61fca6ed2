//! The control-plane thread's calls into the replica: lease changes and answers.

use crate::replica::Replica;

impl Replica {
    /// Told by the control thread: the lease is held until then. What waited for it goes on.
    pub fn renew_lease(&self, until_ms: u64) {
        if self.control_plane.lease.renew(until_ms) {
            tracing::info!("leader lease acquired: a majority of the cluster is reachable");
            self.restrain();
            self.replication.note_change();
            self.host.wake_waiting();
        }
    }

    /// Told by the control thread: somebody may have waited for an answer or for what is agreed upon.
    pub fn note_answer(&self) {
        self.replication.note_change();
        self.host.wake_waiting();
    }

    /// Asked by the control thread: if the lease has lapsed, nothing is served any more. Whether that is
    /// news.
    pub fn check_lease_expiry(&self) -> bool {
        let lapsed = self.control_plane.lease.mark_expired();
        if lapsed {
            self.restrain();
        }
        lapsed
    }
}
