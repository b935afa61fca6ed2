//! Work that a thread does itself, because waking the thread that owns it would take longer
//! (ADR 30): another thread ships the log, reads acknowledgements or sends a probe, and a
//! follower's peer thread logs and applies records.

use trefoil_log::Disk;
use trefoil_replication::single_leader::Leader;
use trefoil_wire::peer::Kind;

use super::Peers;
use crate::single_leader::applier::apply_inline;

/// A follower's peer thread logs and applies no larger backlog.
const INLINE_BYTES_MAX: usize = 16 << 10;

impl<D: Disk> Peers<D> {
    /// Whether the only work is to send the newest records, and a client may be waiting for that.
    #[must_use]
    pub fn only_ships_log(&self) -> bool {
        let replica = &self.replica;
        let Some(leader) = self.leader() else { return false };
        self.change.is_none()
            && !self.is_handing_over()
            && replica.log.is_urgent()
            && replica.replication.orders.is_empty()
            && replica.outbox.is_empty()
            && self.outbound.values().all(|out| out.unsent().is_empty())
            && self.subscribers.caught_up() + leader.followers_sent_all() == self.inbound.len()
    }

    /// The part of a [step](Peers::step) that is needed while [`Peers::only_ships_log`] holds.
    pub fn ship_log_inline(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.report_log_progress_when_due();
        self.publish_durable();
        self.ship_log();
        self.wake_waiting();
    }

    /// Whether a worker that waits for an acknowledgement should read it. Commit notices are then
    /// held, so sending them does not delay its reply.
    ///
    /// The worker must not wait for the disk, as an acknowledgement could make it do on a new
    /// leader, or on one that saves its own electable set.
    #[must_use]
    pub fn lends_links(&self) -> bool {
        self.batching.is_on() && self.is_managed() && self.leader().is_some_and(Leader::is_settled)
    }

    /// Handles the acknowledgements and probes of this epoch, while [`Peers::lends_links`] and
    /// [`Peers::only_ships_log`] hold. Returns whether no message is left for a
    /// [step](Peers::step).
    pub fn receive_acks_inline(&mut self, now_ms: u64) -> bool {
        self.now_ms = self.now_ms.max(now_ms);
        let epoch = self.leader().map(Leader::epoch);
        self.read_links(&|reader| {
            matches!(reader.peek(), Some((Kind::Ack | Kind::Probe, it)) if Some(it.epoch) == epoch)
        });
        if self.leader().is_none() || self.change.is_some() {
            return false;
        }
        self.report_followers();
        self.ship_log_inline(now_ms);
        self.inbound.values().all(|it| it.reader.unread().is_empty())
    }

    /// Sends the probe that reads wait for.
    pub fn probe_inline(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.probe_if_due();
    }

    pub(super) fn has_few_records_to_log(&self) -> bool {
        self.has_received && self.change.is_none() && self.replica.log.bytes() <= INLINE_BYTES_MAX
    }

    /// Has the leader's new records logged and applied.
    pub(super) fn pass_on_received(&mut self, applies_inline: bool) {
        if !std::mem::take(&mut self.has_received) {
            return;
        }
        let replica = &*self.replica;
        if applies_inline && self.change.is_none() && replica.applier.bytes() <= INLINE_BYTES_MAX {
            apply_inline(replica, &mut self.pass);
        }
        replica.log.pass_on();
        replica.applier.pass_on();
    }
}
