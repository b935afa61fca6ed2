//! Delivers a peer's answer to a request for tainted keys: the pieces of large values, and then the
//! sample that makes them take effect (ADR 76).

use trefoil_clock::{RegionId, Shards, VersionVector};
use trefoil_store::record::{DecodeError, Note};
use trefoil_store::txn::{KeyStates, Piece};

use super::Delivery;
use crate::merging::state::Merger;
use crate::replica::Replica;

impl Merger {
    /// Takes a [`Note::Piece`] or a [`Note::Sample`]. Returns [`Delivery::More`] if it is consumed.
    pub(super) fn deliver_sample(
        &mut self,
        replica: &Replica,
        peer: RegionId,
        note: &Note<'_>,
    ) -> Result<Delivery, DecodeError> {
        let Replica { keyspace, merging, .. } = replica;
        let now_ms = replica.control_plane.lease.now_ms();
        if self.incoming.get_mut(&peer).is_some_and(|it| it.advance(keyspace)) {
            merging.drive_correction(replica, |it| it.on_progress(peer, now_ms));
            return Ok(Delivery::Paused);
        }
        if let Note::Sample { clock, stable, effects } = *note {
            let states = KeyStates::decode(clock, stable, effects)?;
            if !has_records_of(replica, peer, &states.clock) {
                return Ok(Delivery::Blocked);
            }
            replica.merging.on_key_states(replica, self, peer, states);
            return Ok(Delivery::More);
        }
        let piece = Piece::decode(note)?;
        if !has_records_of(replica, peer, &piece.clock) {
            return Ok(Delivery::Blocked);
        }
        if self.incoming.entry(peer).or_default().add(keyspace, &mut self.writer, &piece) {
            // One huge element can take longer than the timeout.
            let now_ms = replica.control_plane.lease.now_ms();
            merging.drive_correction(replica, |it| it.on_progress(peer, now_ms));
        } else {
            merging.drive_correction(replica, |it| it.on_unfit_piece(peer, &piece.clock, now_ms));
        }
        Ok(Delivery::More)
    }
}

/// Whether all records in the clock of a sample are here. If not, it lets them in.
fn has_records_of(replica: &Replica, peer: RegionId, clock: &VersionVector) -> bool {
    let keyspace = &replica.keyspace;
    replica.merging.quorum_core().primaries.on_peer_clock(peer, clock);
    let stored = keyspace.holdings().map_or(Shards::ALL, |it| it.merges());
    keyspace.clock().includes_within(clock, stored.with(Shards::COMMON))
}
