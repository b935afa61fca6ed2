//! Asks the other regions whether this region's homes were moved while its leader was away, and
//! reports the outcome (ADR 78).

use trefoil_replication::multi_leader::homes::{Confirmation, RegionView};
use trefoil_store::catalog::Namespace;
use trefoil_store::txn::change_catalog;

use super::merge::are_writes_paused;
use crate::health::{Cause, Problem};
use crate::merging::homes::{Stage, handover_change};
use crate::merging::state::Merging;
use crate::replica::Replica;

impl Merging {
    /// Advances the confirmation on a leader, if one is open.
    pub(super) fn confirm_homes(&self, replica: &Replica, wall_ms: u64) {
        replica.notice_freeze();
        if !replica.homes.is_unconfirmed() {
            return;
        }
        let is_paused = are_writes_paused(replica, wall_ms) || replica.log.is_behind();
        // The merge lock must not be awaited under the stage's, which workers take.
        let mut views = Vec::from_iter(self.map().others().map(|id| {
            let link = self.link(id);
            RegionView {
                id,
                has_responded: false,
                is_tried: link.is_tried(self.map().nodes(id).len()),
                merged: link.records + link.states,
                newest_ms: link.last_ms,
                is_excused: link.is_up && (is_paused || self.is_transferring(id)),
            }
        }));
        let is_home = self.is_home(replica);
        replica.homes.change_stage(replica.keyspace.catalog(), |stage| {
            let steady_ms = replica.control_plane.lease.now_ms();
            if matches!(stage, Stage::Due | Stage::Resumed) {
                let mut confirmation = Confirmation::new(self.map().others(), steady_ms, wall_ms);
                if matches!(stage, Stage::Resumed) {
                    confirmation.stop_withholding();
                }
                *stage = Stage::Asking(self.quorum_core().ask_all(), confirmation);
                replica.host.wake_peers();
            }
            let Stage::Asking(barrier, confirmation) = stage else { return };
            for view in &mut views {
                view.has_responded = self.quorum.answered_by(view.id) >= *barrier;
            }
            let withheld = confirmation.withholds();
            confirmation.poll(&views, steady_ms);
            if confirmation.awaited().next().is_none() {
                *stage = Stage::Confirmed;
                if is_home {
                    tracing::info!("all other regions have responded, so the homes are current");
                }
            } else if is_home && withheld && !confirmation.withholds() {
                tracing::warn!("{}", self.describe(confirmation));
            }
        });
    }

    /// At the start of a planned failover, logs that this leader is serving its homes, if it is.
    /// The caller holds the exclusive gate.
    pub(crate) fn hand_over_homes(&self, replica: &Replica, wall_ms: u64) {
        if !self.is_home(replica) {
            return;
        }
        replica.notice_freeze();
        let catalog = replica.keyspace.catalog();
        let handover = replica.homes.change_stage(catalog, |stage| stage.handover(wall_ms));
        let Some(handover) = handover else { return };
        let (mut merger, changes) = (self.merger(), [handover_change(self.map().own(), handover)]);
        merger.writer.now_ms = wall_ms;
        change_catalog(&replica.keyspace, &mut merger.writer, Namespace::Homes, &changes);
        merger.publish(replica);
        replica.log.pass_on();
    }

    /// The problem of a home that some region has not responded to.
    pub(crate) fn confirmation_problem(&self, replica: &Replica) -> Option<Problem> {
        if !replica.homes.is_unconfirmed() || !self.is_home(replica) {
            return None;
        }
        replica.homes.change_stage(replica.keyspace.catalog(), |stage| {
            let Stage::Asking(_, confirmation) = stage else { return None };
            let is_late = confirmation.is_late(replica.control_plane.lease.now_ms());
            is_late.then(|| Cause::HomesUnconfirmed.because(self.describe(confirmation)))
        })
    }

    fn is_home(&self, replica: &Replica) -> bool {
        replica.home_table().is_some_and(|table| table.is_fixed_home(self.map().own()))
    }

    fn describe(&self, confirmation: &Confirmation) -> String {
        let names = confirmation.awaited().map(|id| format!("\"{}\"", self.map().name(id)));
        let names = Vec::from_iter(names).join(", ");
        if confirmation.withholds() {
            return format!(
                "commands that have their home in this region wait for a response from {names}, in \
                 case the home was moved by force while this leader was away"
            );
        }
        format!(
            "this region acts as a home without a response from {names}, because a home stays \
             available in a partition; if the home was moved by force while this leader was away, \
             a lock can have two holders and a job can run twice"
        )
    }
}
