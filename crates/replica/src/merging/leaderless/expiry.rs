//! Drives the expiry gate, and publishes its limits to the keyspace.

use trefoil_clock::Shards;
use trefoil_replication::leaderless::ExpiryInput;

use crate::merging::state::Merging;
use crate::replica::Replica;
use crate::sync::lock;

impl Merging {
    /// Polls the gate if that is due. `wall_ms` must have been read before this call.
    pub(crate) fn confirm_expiry(&self, replica: &Replica, wall_ms: u64) {
        let Some(limits) = replica.keyspace.expiry_limits() else { return };
        let steady_ms = replica.control_plane.lease.now_ms();
        let mut gate = lock(&self.expiry_gate);
        if !gate.is_due(steady_ms) {
            return;
        }
        let input = ExpiryInput {
            wall_ms,
            steady_ms,
            last: replica.keyspace.sequencer().last_lsn(),
            reads: replica.quorums().reads,
            is_wanted: limits.take_demand(),
        };
        let has_request = gate.poll(&self.quorum, input);
        Shards::ALL.iter().for_each(|partition| limits.set(partition, gate.limit(partition)));
        drop(gate);
        if has_request {
            replica.host.wake_peers();
        }
    }
}
