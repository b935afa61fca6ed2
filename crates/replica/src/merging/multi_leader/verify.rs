//! Runs REPLICATION VERIFY over the replication links.

use trefoil_clock::RegionId;
use trefoil_store::record::DecodeError;

use crate::merging::state::verify::Verify;
use crate::merging::state::{Merging, Verified};
use crate::replica::Replica;
use crate::sync::lock;

impl Merging {
    /// Starts a comparison unless one is running, and takes its results once they are complete.
    pub fn verify(&self, replica: &Replica, wall_ms: u64) -> Option<Vec<(RegionId, Verified)>> {
        let mut verify = lock(&self.verify);
        verify.take_if(|verify| verify.has_expired(wall_ms));
        let running = verify.get_or_insert_with(|| {
            let served = self.quorum.served();
            let shared = |peer| (peer, self.quorum.served_by(peer).among(served));
            Verify::new(&replica.keyspace, self.map().others().map(shared))
        });
        let ended = running.results(|peer| self.link(peer).is_up);
        verify.take_if(|_| ended.is_some());
        ended
    }

    /// Advances a running comparison with `peer`, and returns the next request to send.
    ///
    /// # Errors
    /// The peer sent a malformed digest.
    pub fn compare(
        &self,
        replica: &Replica,
        peer: RegionId,
        wall_ms: u64,
    ) -> Result<Option<Vec<u8>>, DecodeError> {
        let mut verify = lock(&self.verify);
        let Some(verify) = &mut *verify else { return Ok(None) };
        self.with_shared_gate(replica, || verify.compare(&replica.keyspace, peer)).transpose()?;
        if verify.poll_finished(|peer| self.link(peer).is_up, wall_ms) {
            replica.replication.note_change();
            replica.host.wake_waiting();
        }
        Ok(verify.request(peer))
    }
}
