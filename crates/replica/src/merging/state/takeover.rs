//! Delays a former primary's records while its successor is being elected (ADR 76).
//!
//! A record that reaches this replica and not the successor will be void. Applying it would taint
//! its keys, and only the successor might have them untainted. Safety does not depend on the delay.

use trefoil_clock::{Dot, RegionId, SortedMap, VersionVector};

/// An election that takes longer is repeated under a new claim.
const DELAY_MS: u64 = 2_000;

/// The state of the delay, under the merge lock.
#[derive(Default)]
pub(crate) struct Takeover {
    /// The records that each peer is known to have.
    clocks: SortedMap<RegionId, VersionVector>,
    /// For each open claim, when it first delayed a record.
    since_ms: SortedMap<Dot, u64>,
}

impl Takeover {
    /// Takes a link's clock while an election is open.
    pub(crate) fn on_peer_clock(&mut self, peer: RegionId, clock: &VersionVector) {
        self.clocks.entry(peer).or_default().join(clock);
    }

    /// Whether the provisional record `dot` has to wait for the lineage of another node's `claim`.
    pub(crate) fn delays(&mut self, claim: Dot, dot: Dot, now_ms: u64) -> bool {
        let is_included = self.clocks.get(&claim.origin.region()).is_some_and(|it| it.covers(dot));
        !is_included
            && now_ms.saturating_sub(*self.since_ms.entry(claim).or_insert(now_ms)) < DELAY_MS
    }
}
