//! Work that a thread does itself, because waking the thread that owns it would take longer
//! (ADR 30): another thread ships the log, and a follower's peer thread logs and applies records.

use trefoil_log::Disk;

use super::Peers;
use crate::single_leader::applier::apply_inline;

/// A follower's peer thread logs and applies no larger backlog.
const INLINE_BYTES_MAX: usize = 8 << 10;

/// Writes the queued records on the calling thread, or makes sure that another thread will.
pub type WriteLog<'w> = &'w mut dyn FnMut();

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

    /// Has the leader's new records logged and applied. With `write_log`, this thread does that
    /// itself if they are few, so that their acknowledgement leaves in the same step.
    pub(super) fn pass_on_received(&mut self, write_log: Option<WriteLog<'_>>) {
        if !std::mem::take(&mut self.has_received) {
            return;
        }
        let replica = &*self.replica;
        if let Some(write_log) = write_log.filter(|_| self.change.is_none()) {
            if replica.log.bytes() <= INLINE_BYTES_MAX {
                write_log();
            }
            if replica.applier.bytes() <= INLINE_BYTES_MAX {
                apply_inline(replica, &mut self.pass);
            }
        }
        replica.log.pass_on();
        replica.applier.pass_on();
    }
}
