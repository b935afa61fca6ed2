//! Publishes whether a leader withholds its region's homed keys, and notices a frozen process.
//!
//! Invariant: after the start of an epoch or a freeze, the table changes before a worker begins its
//! next turn. `multi_leader::home_confirmation` then asks the other regions. Only an epoch that
//! follows a recent [`Handover`] needs no pause.

use std::sync::atomic::Ordering::SeqCst;

use serde::{Deserialize, Serialize};
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_replication::multi_leader::SKEW_MS_MAX;
use trefoil_replication::multi_leader::homes::Confirmation;
use trefoil_store::catalog::Catalog;

use super::Homes;
use crate::sync::lock;

/// A process that has not run for this long was frozen. Other regions count it as down after 5 s.
const FROZEN_MS: u64 = 3_000;
/// A handover is valid for this long. With the tolerated skew of the two clocks, that is still less
/// than a freeze that goes unnoticed.
const HANDOVER_MS: u64 = FROZEN_MS - 2 * SKEW_MS_MAX;
/// Threads share the time at which the process last ran, so they rarely write it.
const RUNNING_RESOLUTION_MS: u64 = 100;

/// How far a leader has come with confirming its rules.
#[derive(Default)]
pub(crate) enum Stage {
    /// All regions have responded, or this node does not lead.
    #[default]
    Confirmed,
    /// The barrier has yet to be requested.
    Due,
    /// The same, but the previous leader was serving without all responses, and so does this one.
    Resumed,
    /// Some regions have not responded to this barrier.
    Asking(u64, Confirmation),
}

/// A leader's logged statement that it was serving its homed keys when a planned failover began.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// The time, in Unix milliseconds.
    pub(crate) wall_ms: u64,
    /// All other regions had responded to it.
    pub(crate) is_confirmed: bool,
}

impl Stage {
    /// The stage of a new leader, given its region's last handover. After a recent one the region
    /// has not been away, however that failover went on, so the leader continues at that stage.
    pub(crate) fn after(handover: Option<Handover>, wall_ms: u64) -> Stage {
        match handover.filter(|it| it.wall_ms.abs_diff(wall_ms) < HANDOVER_MS) {
            Some(Handover { is_confirmed: true, .. }) => Stage::Confirmed,
            Some(_) => Stage::Resumed,
            None => Stage::Due,
        }
    }

    /// What a successor may rely on. `None` while the keys are withheld.
    pub(crate) fn handover(&self, wall_ms: u64) -> Option<Handover> {
        let is_confirmed = matches!(self, Stage::Confirmed);
        (!self.withholds()).then_some(Handover { wall_ms, is_confirmed })
    }

    fn withholds(&self) -> bool {
        match self {
            Stage::Confirmed | Stage::Resumed => false,
            Stage::Due => true,
            Stage::Asking(_, confirmation) => confirmation.withholds(),
        }
    }
}

impl Homes {
    /// Whether some region has yet to respond. It takes no lock.
    #[inline]
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(SeqCst)
    }

    /// Reads or changes the stage, and has the table follow it.
    pub(crate) fn change_stage<T>(
        &self,
        catalog: &Catalog,
        change: impl FnOnce(&mut Stage) -> T,
    ) -> T {
        let mut stage = lock(&self.stage);
        let result = change(&mut stage);
        let withholds = stage.withholds() && !is_planted(Defect::HomeServesUnconfirmed);
        self.is_unconfirmed.store(!matches!(*stage, Stage::Confirmed), SeqCst);
        if self.is_withholding.swap(withholds, SeqCst) != withholds {
            self.invalidate(catalog);
        }
        result
    }

    /// Notes that the process runs at `steady_ms`. After a freeze, it first calls `on_thaw` with
    /// its length, on each thread that gets here before one of these calls has returned.
    #[inline]
    pub(crate) fn note_running(&self, steady_ms: u64, on_thaw: impl FnOnce(u64)) {
        let before_ms = self.running_ms.load(SeqCst);
        let gap_ms = steady_ms.saturating_sub(before_ms);
        if gap_ms >= FROZEN_MS && before_ms != 0 {
            on_thaw(gap_ms);
        }
        if gap_ms >= RUNNING_RESOLUTION_MS {
            self.running_ms.fetch_max(steady_ms, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_handover_of_a_serving_leader_spares_the_pause() {
        let after = |stage: Stage, wall_ms| Stage::after(stage.handover(10_000), wall_ms);
        assert!(matches!(after(Stage::Confirmed, 10_100), Stage::Confirmed));
        assert!(matches!(after(Stage::Resumed, 10_100), Stage::Resumed));
        assert!(matches!(after(Stage::Due, 10_100), Stage::Due));
        for wall_ms in [10_000 - HANDOVER_MS, 10_000 + HANDOVER_MS] {
            assert!(matches!(after(Stage::Confirmed, wall_ms), Stage::Due));
        }
    }
}
