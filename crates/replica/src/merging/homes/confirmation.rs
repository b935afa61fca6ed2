//! Publishes whether a leader withholds its region's homed keys, and notices a frozen process.
//!
//! Invariant: after the start of an epoch or a freeze, the table changes before a worker begins its
//! next turn. `multi_leader::home_confirmation` then asks the other regions.

use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_replication::multi_leader::homes::Confirmation;
use trefoil_store::catalog::Catalog;

use super::Homes;
use crate::sync::lock;

/// A process that has not run for this long was frozen. Other regions count it as down after 5 s.
const FROZEN_MS: u64 = 3_000;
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
    /// Some regions have not responded to this barrier.
    Asking(u64, Confirmation),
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
        let withholds = match &*stage {
            _ if is_planted(Defect::HomeServesUnconfirmed) => false,
            Stage::Confirmed => false,
            Stage::Due => true,
            Stage::Asking(_, confirmation) => confirmation.withholds(),
        };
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
