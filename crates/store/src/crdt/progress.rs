//! A replica's replication progress and partition ownership, as stored in its log and snapshots.

use trefoil_clock::{Origin, Shards, VersionVector};

use super::{clock_of_bytes, clock_to_bytes};
use crate::ownership::ShardOwnership;
use crate::record::{DecodeError, Note};

/// The version vectors that a region or leaderless node periodically logs and announces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionProgress {
    /// The origin in the dots of its writes.
    pub origin: Origin,
    /// The records that it has.
    pub clock: VersionVector,
    /// The part of `clock` that it has durably acknowledged. Peers compact based on this.
    pub acked: VersionVector,
    /// The records that all replicas are known to have.
    pub held: VersionVector,
    /// Stable frontier: every replica knows that all replicas have these records.
    pub stable: VersionVector,
    /// Its partitions. Empty if every replica stores all data.
    pub holdings: ShardOwnership,
}

impl RegionProgress {
    /// Sets the partition ownership and restricts the version vectors to those partitions.
    #[must_use]
    pub fn with_holdings(self, holdings: ShardOwnership) -> RegionProgress {
        let [clock, acked, held, stable] =
            [self.clock, self.acked, self.held, self.stable].map(|it| it.within(holdings.all()));
        RegionProgress { clock, acked, held, stable, holdings, ..self }
    }

    /// Whether `clock` covers the other three vectors in the common partition, which has all
    /// records unless `n` is set. The frontiers of a data partition can outlast its copy on this
    /// replica.
    pub(crate) fn has_its_frontiers(&self) -> bool {
        let frontiers = [&self.acked, &self.held, &self.stable];
        frontiers.into_iter().all(|it| self.clock.includes_within(it, Shards::COMMON))
    }

    /// Decodes a [`Note::Progress`].
    ///
    /// # Errors
    /// The note has another type, or a version vector is malformed.
    pub fn decode(note: &Note<'_>) -> Result<RegionProgress, DecodeError> {
        let &Note::Progress { origin, clock, acked, held, stable, holdings } = note else {
            return Err(DecodeError::NotAPut);
        };
        let (clock, acked) = (clock_of_bytes(clock)?, clock_of_bytes(acked)?);
        let (held, stable) = (clock_of_bytes(held)?, clock_of_bytes(stable)?);
        Ok(RegionProgress { origin, clock, acked, held, stable, holdings })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let clocks = [&self.clock, &self.acked, &self.held, &self.stable].map(clock_to_bytes);
        let [clock, acked, held, stable] = clocks.each_ref().map(|bytes| &bytes[..]);
        let (origin, holdings) = (self.origin, self.holdings);
        Note::Progress { origin, clock, acked, held, stable, holdings }.encode(out);
    }
}
