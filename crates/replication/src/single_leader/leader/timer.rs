//! The leader's timers: heartbeats, link and transfer timeouts, and lag alerts.

use trefoil_clock::NodeId;

use super::progress::{Place, Progress, Stage};
use super::{CloseReason, Leader, LeaderAction};
use crate::single_leader::LinkId;

impl Leader {
    /// When to call [`Leader::on_timeout`] next, or `None` if no timer is pending.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        let beat = (!self.followers.is_empty()).then_some(self.next_beat_ms);
        let forget = self.followers.values().filter_map(|progress| self.forgotten_at_ms(progress));
        if self.deposed_by.is_some() {
            return None;
        }
        beat.into_iter().chain(forget).min()
    }

    /// Runs the timers that are due.
    pub fn on_timeout(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        if self.deposed_by.is_some() {
            return;
        }
        self.end_what_stands_still(now_ms, out);
        self.forget_absent(now_ms, out);
        if now_ms >= self.next_beat_ms && !self.followers.is_empty() {
            // In step with the node's other timers, so that they share a wake-up.
            self.next_beat_ms = (now_ms + 1).next_multiple_of(self.options.heartbeat_ms);
            self.beat(now_ms, out);
        }
        self.check_absences(now_ms, out);
        self.advance(out);
    }

    /// Sends a heartbeat to every node that has asked to follow. Heartbeats also measure the lag of
    /// detached followers.
    fn beat(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        let id = self.beats.beat(now_ms, self.log.end);
        let links: Vec<LinkId> = self.links.keys().copied().collect();
        for link in links {
            let Some(attached) = self.attached_by(link) else { continue };
            if let Some(flow) = attached.stage.flow_mut() {
                flow.retry();
            }
            if !matches!(attached.stage, Stage::Connecting) {
                attached.estimator.on_heartbeat(now_ms, id);
                self.send_heartbeat(link, id, out);
            }
            self.pump(link, out);
        }
    }

    fn end_what_stands_still(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        let links: Vec<(LinkId, NodeId)> =
            self.links.iter().map(|(&link, &node)| (link, node)).collect();
        for (link, node) in links {
            let Some(attached) = self.attached(node) else { continue };
            let since = |then_ms: u64| now_ms.saturating_sub(then_ms);
            if since(attached.heard_at_ms) >= self.options.link_timeout_ms {
                self.close(now_ms, link, CloseReason::Silent, out);
                continue;
            }
            let Stage::Transfer(transfer) = &attached.stage else { continue };
            let timeout_ms = if transfer.is_complete() {
                self.options.install_timeout_ms
            } else {
                self.options.transfer_timeout_ms
            };
            if since(transfer.moved_at_ms()) >= timeout_ms {
                self.give_up(now_ms, link, CloseReason::TransferStalled, out);
            }
        }
    }

    /// When to abort a detached node's full sync, or to forget the node altogether.
    fn forgotten_at_ms(&self, progress: &Progress) -> Option<u64> {
        let Place::Away { since_ms } = progress.place else { return None };
        let seeding = progress.is_seeding.then_some(self.options.transfer_timeout_ms);
        let stranger =
            (!self.rules.is_member(progress.node)).then_some(self.options.forget_after_ms);
        let timeout_ms = seeding.into_iter().chain(stranger).min()?;
        Some(since_ms.saturating_add(timeout_ms))
    }

    fn forget_absent(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        let due = |progress: &&Progress| {
            self.forgotten_at_ms(progress).is_some_and(|at_ms| now_ms >= at_ms)
        };
        let due: Vec<NodeId> =
            self.followers.values().filter(due).map(|progress| progress.node).collect();
        for node in due {
            let progress = self.followers.get_mut(&node).expect("the follower was listed above");
            if progress.is_seeding {
                progress.end_seeding();
            } else {
                self.followers.remove(&node);
            }
        }
        self.find_lost(out);
        self.release_unused_snapshot(out);
    }
}
