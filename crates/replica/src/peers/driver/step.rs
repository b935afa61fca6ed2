//! The order of the work in one step of the driver, and when the next step is due.

use trefoil_log::Disk;

use super::lookups::Pass;
use super::{CHANGE_POLL_MS, HANDSHAKE_TIMEOUT_MS, Part, Peers};

impl<D: Disk> Peers<D> {
    /// Processes pending events and timeouts. `now_ms` must be on the lease's monotonic clock,
    /// because workers compare the times of probes with that.
    pub fn step(&mut self, now_ms: u64) {
        self.receive(now_ms);
        self.respond(false);
    }

    /// The first half of a [step](Peers::step). Returns whether the leader has sent so few records
    /// that the caller should write them to the log, and so have them acknowledged in this step.
    pub fn receive(&mut self, now_ms: u64) -> bool {
        self.now_ms = self.now_ms.max(now_ms);
        self.replica.vitals.on_peers_turn();
        self.advance_transition();
        if self.change.is_none() {
            self.take_orders();
        }
        self.read_links(&|_| true);
        self.has_few_records_to_log()
    }

    /// The second half of a step. With `applies_inline`, a follower applies small messages itself.
    pub fn respond(&mut self, applies_inline: bool) {
        self.pass_on_received(applies_inline);
        self.probe_if_due();
        self.report_log_progress_when_due();
        self.publish_durable();
        self.ship_log();
        self.answer_inspections();
        Pass::step(&mut self.lookups, &self.replica, &self.disk);
        self.on_timeouts();
        self.advance_handover();
        self.advance_transition();
        self.report_resignation();
        self.choose_source();
        self.update_relay();
        self.update_log_integrity();
        self.keep_max_loss();
        self.stand();
        self.send_backlog();
        self.compare_followers();
        self.pass_on_received(false);
        self.report();
        self.release_batches();
        self.wake_waiting();
    }

    /// Wakes the commands that wait for a change, if there was one.
    pub(super) fn wake_waiting(&mut self) {
        let changes = self.replica.replication.changes();
        let changed = std::mem::replace(&mut self.changes, changes) != changes;
        let has_probe_result = std::mem::take(&mut self.has_probe_result);
        if changed && self.replica.replication.is_change_expected() || has_probe_result {
            self.replica.host.wake_waiting();
        }
    }

    /// The latest time at which to call [`Peers::step`] again.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.change.is_some() {
            // Timers that wait for the end of a role change would stay due.
            return Some(self.now_ms + CHANGE_POLL_MS);
        }
        let core = match &self.part {
            Part::Idle => None,
            Part::Leading(leading) => leading.deadline(),
            Part::Recovering(gathering) => gathering.deadline(),
            Part::Following(following) => following.deadline(self.may_dial()),
        };
        let change = self.is_handing_over().then_some(self.now_ms + CHANGE_POLL_MS);
        let change = self.lookups.as_ref().map(|_| self.now_ms + 1).or(change);
        let handshakes = self.inbound.values().filter(|link| link.handshake.is_some());
        let handshake = handshakes.map(|link| link.since_ms + HANDSHAKE_TIMEOUT_MS).min();
        let paced = self.pacing.deadline(self.now_ms, self.log_ends());
        let paced = paced.filter(|_| !self.inbound.is_empty());
        [core, change, handshake, paced, self.shipping_deadline(), Some(self.report_at_ms)]
            .into_iter()
            .flatten()
            .chain(self.comparison.due_ms)
            .chain(self.backlog_deadline())
            .chain(self.batching.deadline())
            .min()
    }
}
