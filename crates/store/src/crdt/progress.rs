//! How a region stands among others, as its log and its snapshots have it.

use trefoil_clock::{Origin, Shards, VersionVector};

use super::{clock_of_bytes, clock_to_bytes};
use crate::record::{DecodeError, Note};

/// What lies with a region, where not each has everything.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardOwnership {
    /// Its clients read and write these shards there.
    pub serves: Shards,
    /// It takes these over, and merges what comes of them.
    pub takes: Shards,
    /// It keeps records of these in its log, for others that are away.
    pub keeps: Shards,
}

impl ShardOwnership {
    /// Shards that records change data of.
    #[must_use]
    pub fn merges(self) -> Shards {
        self.serves.with(self.takes)
    }

    /// All that it has to do with, what is common to all included.
    #[must_use]
    pub fn all(self) -> Shards {
        self.merges().with(self.keeps).with(Shards::COMMON)
    }
}

/// How a region stands among others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionProgress {
    /// Who numbers the region's records.
    pub origin: Origin,
    /// What it holds.
    pub clock: VersionVector,
    /// What it vouches for: others may forget by it. Part of what it holds.
    pub acked: VersionVector,
    /// What everybody is known to hold.
    pub held: VersionVector,
    /// What everybody is known to know that of.
    pub stable: VersionVector,
    /// What lies there; nothing, where each has everything.
    pub holdings: ShardOwnership,
}

impl RegionProgress {
    /// The same where this lies here: of anything else nothing counts.
    #[must_use]
    pub fn with_holdings(self, holdings: ShardOwnership) -> RegionProgress {
        let [clock, acked, held, stable] =
            [self.clock, self.acked, self.held, self.stable].map(|it| it.within(holdings.all()));
        RegionProgress { clock, acked, held, stable, holdings, ..self }
    }

    /// Of a [`Note::Progress`].
    ///
    /// # Errors
    /// It is another note, or these are no clocks.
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
