//! Decides when a region's leader that has been away may serve its homed keys again (ADR 78).
//!
//! An operator may have forced a move meanwhile. So the leader sends a read barrier to every other
//! region. A response follows all rules that its sender had, and the catalog does the rest.
//!
//! Invariant: the leader withholds its homed keys until each region has responded or is overdue.

use trefoil_clock::{RegionId, SortedMap};

/// A region is overdue after this long without progress. That is below the default `leader-wait`,
/// but trying addresses that do not answer can take longer.
const OVERDUE_MS: u64 = 4_000;

/// Until then, a round is only the usual round trip after a start or failover.
const LATE_MS: u64 = 1_000;

/// What the leader knows about another region at a poll.
#[derive(Clone, Copy, Debug)]
pub struct RegionView {
    /// Its id.
    pub id: RegionId,
    /// Its response to the barrier has been merged.
    pub has_responded: bool,
    /// The link has been up, or has failed at each of the region's addresses.
    pub is_tried: bool,
    /// The number of its records and state transfers that have been merged.
    pub merged: u64,
    /// The timestamp of the newest of those records, in Unix milliseconds.
    pub newest_ms: u64,
    /// The link is up, and a state transfer is arriving or this node cannot merge now.
    pub is_excused: bool,
}

/// One round of asking the other regions.
#[derive(Debug)]
pub struct Confirmation {
    /// The regions that have not responded.
    awaited: SortedMap<RegionId, Awaited>,
    /// The Unix time at which it began. Only older records count as progress, because a region that
    /// never receives the barrier can keep sending new ones.
    began_wall_ms: u64,
    /// The same time on the monotonic clock.
    began_ms: u64,
}

#[derive(Default, Debug)]
struct Awaited {
    merged: u64,
    /// The time of its last progress, on the monotonic clock.
    since_ms: u64,
    /// It stays set, so that a link that comes and goes does not pause the keys each time.
    is_overdue: bool,
}

impl Confirmation {
    /// The barrier has been requested from these regions.
    #[must_use]
    pub fn new(regions: impl Iterator<Item = RegionId>, now_ms: u64, wall_ms: u64) -> Confirmation {
        let awaited = regions.map(|id| (id, Awaited { since_ms: now_ms, ..Awaited::default() }));
        Confirmation { awaited: awaited.collect(), began_wall_ms: wall_ms, began_ms: now_ms }
    }

    /// Goes on asking without a pause, because the previous leader had already waited.
    pub fn stop_withholding(&mut self) {
        self.awaited.values_mut().for_each(|it| it.is_overdue = true);
    }

    /// Takes in the state of all other regions. A region that is not listed has been removed.
    pub fn poll(&mut self, regions: &[RegionView], now_ms: u64) {
        let has_withheld = self.withholds();
        self.awaited.retain(|id, _| regions.iter().any(|it| it.id == *id && !it.has_responded));
        for region in regions {
            let Some(awaited) = self.awaited.get_mut(&region.id) else { continue };
            let has_merged = std::mem::replace(&mut awaited.merged, region.merged) != region.merged;
            if (has_merged && region.newest_ms < self.began_wall_ms) || region.is_excused {
                awaited.since_ms = now_ms;
            }
            awaited.is_overdue |=
                region.is_tried && now_ms.saturating_sub(awaited.since_ms) >= OVERDUE_MS;
        }
        debug_assert!(has_withheld || !self.withholds(), "a round pauses the keys only once");
    }

    /// Whether commands on this region's homed keys have to wait.
    #[must_use]
    pub fn withholds(&self) -> bool {
        self.awaited.values().any(|it| !it.is_overdue)
    }

    /// Whether the round has lasted long enough for an operator to be told.
    #[must_use]
    pub fn is_late(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.began_ms) >= LATE_MS
    }

    /// The regions that have not responded.
    pub fn awaited(&self) -> impl Iterator<Item = RegionId> {
        self.awaited.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGAN_WALL_MS: u64 = 1_000_000;
    const SILENT: RegionView = RegionView {
        id: RegionId(1),
        has_responded: false,
        is_tried: true,
        merged: 0,
        newest_ms: 0,
        is_excused: false,
    };

    fn asking(regions: u32) -> Confirmation {
        Confirmation::new((1..=regions).map(RegionId), 0, BEGAN_WALL_MS)
    }

    #[test]
    fn every_region_must_respond_unless_it_is_removed() {
        let (mut round, other) = (asking(2), RegionView { id: RegionId(2), ..SILENT });
        round.poll(&[RegionView { has_responded: true, ..SILENT }, other], 1);
        assert!(round.withholds() && round.awaited().eq([other.id]));
        round.poll(&[SILENT], 2);
        assert!(!round.withholds() && round.awaited().eq([]));
    }

    #[test]
    fn a_region_that_only_sends_new_writes_becomes_overdue() {
        let mut round = asking(1);
        for now_ms in (1_000..=OVERDUE_MS).step_by(1_000) {
            assert!(round.withholds());
            let newest_ms = BEGAN_WALL_MS + now_ms;
            round.poll(&[RegionView { merged: now_ms, newest_ms, ..SILENT }], now_ms);
        }
        assert!(!round.withholds());
    }

    #[test]
    fn a_region_is_overdue_only_once_it_has_been_tried_and_makes_no_progress() {
        let waited_for = [
            RegionView { is_tried: false, ..SILENT },
            RegionView { merged: 1, ..SILENT },
            RegionView { is_excused: true, ..SILENT },
        ];
        for region in waited_for {
            let mut round = asking(1);
            round.poll(&[region], OVERDUE_MS);
            assert!(round.withholds(), "{region:?}");
            round.poll(&[RegionView { merged: region.merged, ..SILENT }], 2 * OVERDUE_MS);
            assert!(!round.withholds(), "{region:?}");
            round.poll(&[RegionView { merged: 9, ..SILENT }], 2 * OVERDUE_MS + 1);
            assert!(!round.withholds() && round.awaited().eq([SILENT.id]));
        }
    }
}
