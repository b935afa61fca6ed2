//! Maintains the electable set: drops a member that stops acknowledging, and readmits it once it
//! has caught up.
//!
//! Under `acks sync`, an absent member blocks writes. Under any rule it counts as one of the
//! failures that an election tolerates, so it is also dropped when a newcomer takes its place, or
//! when the others can do without it.
//!
//! This module only chooses the desired members. `members.rs` decides when a change takes effect
//! (safety rule 10).
//!
//! Under `on-lost-acks block`, a member is dropped only if the others still satisfy `acks`. Under
//! `degrade`, members that hold up writes are dropped even if none remains. The leader is then the
//! only electable node, so no election can miss what it acknowledges alone.

use trefoil_clock::{Lsn, NodeId};

use super::progress::Progress;
use super::{Leader, LeaderAction};
use crate::single_leader::commit::Acked;
use crate::single_leader::{AckLevel, Acks, OnLost};

/// The maximum number of times that the readmission delay doubles for a node that is dropped
/// repeatedly.
const DOUBLINGS_MAX: u32 = 5;

/// Earlier drops are forgotten after the node has been a member for this many absence timeouts.
const FORGIVEN_AFTER: u64 = 60;

/// A member that does not block writes is dropped after this many absence timeouts.
const SPARE_AFTER: u64 = 3;

/// Tracks whether a follower keeps acknowledging, and its readmission backoff.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Presence {
    /// When it last acknowledged new records, or the end of the log, while in sync.
    logged_at_ms: u64,
    /// The same for its applied position, if the policy waits for that.
    shown_at_ms: u64,
    /// It was dropped, and will be readmitted as soon as it qualifies.
    pub(super) is_dropped: bool,
    /// Consecutive drops.
    drops: u32,
    /// The earliest time of readmission.
    held_until_ms: u64,
}

impl Presence {
    /// The state of a node last seen at `at_ms`.
    pub(super) fn since(at_ms: u64) -> Presence {
        Presence { logged_at_ms: at_ms, shown_at_ms: at_ms, ..Presence::default() }
    }

    /// Restarts the absence timeout.
    pub(super) fn on_caught_up(&mut self, now_ms: u64) {
        (self.logged_at_ms, self.shown_at_ms) = (now_ms, now_ms);
    }

    fn is_absent(&self, now_ms: u64, after_ms: u64) -> bool {
        now_ms.saturating_sub(self.logged_at_ms.min(self.shown_at_ms)) >= after_ms
    }

    fn on_dropped(&mut self, now_ms: u64, after_ms: u64) {
        let rested_ms = now_ms.saturating_sub(self.held_until_ms);
        if rested_ms >= after_ms.saturating_mul(FORGIVEN_AFTER) {
            self.drops = 0;
        }
        let hold_ms = if self.drops == 0 { 0 } else { after_ms << self.drops.min(DOUBLINGS_MAX) };
        self.drops += 1;
        self.held_until_ms = now_ms.saturating_add(hold_ms);
        self.is_dropped = true;
    }

    /// Whether the backoff allows it to become a member once it has caught up.
    pub(super) fn is_welcome(&self, now_ms: u64) -> bool {
        !self.is_dropped || now_ms >= self.held_until_ms
    }
}

impl Leader {
    /// Sets how long a member may be absent before it is dropped. `None` means never.
    pub fn set_absent_after(&mut self, after_ms: Option<u64>) {
        self.options.absent_after_ms = after_ms;
    }

    /// The absence timeout, if one is set and the policy is `sync`.
    fn sync_timeout_ms(&self) -> Option<u64> {
        self.options.absent_after_ms.filter(|_| self.policy.acks == Acks::Sync)
    }

    /// Records a follower's progress after an Ack. `before` holds its previous positions.
    pub(super) fn note_presence(&mut self, now_ms: u64, node: NodeId, before: Acked) {
        let (end, commit, level) = (self.log.end, self.marks.commit(), self.policy.level);
        let wants_flush = self.wants_flush();
        let Some(progress) = self.followers.get_mut(&node) else { return };
        if !progress.is_in_sync() {
            return;
        }
        let Acked { received, flushed, applied } = progress.acked;
        // Under `fsync no`, a follower syncs only on request.
        let has_logged = match wants_flush {
            true => flushed > before.flushed || flushed >= end,
            false => received > before.received || received >= end,
        };
        // A follower applies only committed records, and the commit may be waiting for another
        // member.
        let has_shown = applied > before.applied || applied >= commit;
        if has_logged {
            progress.presence.logged_at_ms = now_ms;
        }
        if has_shown || level != AckLevel::Applied {
            progress.presence.shown_at_ms = now_ms;
        }
    }

    /// Whether writes can continue, now or soon, by dropping the absent members.
    pub(super) fn can_drop_absent(&self) -> bool {
        let stays = |node: &NodeId| self.followers.get(node).is_some_and(Progress::is_in_sync);
        self.policy.on_lost == OnLost::Degrade
            || self.sync_timeout_ms().is_some() && self.rules.wanted().iter().any(stays)
    }

    /// Drops members that have been absent for too long, and readmits those that have caught up.
    pub(super) fn check_absences(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        let stood_still_ms = now_ms.saturating_sub(self.absences_checked_ms);
        self.absences_checked_ms = now_ms;
        let (sync_timeout_ms, absent_ms) = (self.sync_timeout_ms(), self.options.absent_after_ms);
        let (can_spare_leaving, is_needed) = (self.can_spare_leaving(), self.wants_members());
        for progress in self.followers.values_mut().filter(|it| it.presence.is_dropped) {
            let presence = &progress.presence;
            let keeps_up = absent_ms.is_none_or(|after_ms| !presence.is_absent(now_ms, after_ms));
            let stays = !(can_spare_leaving && self.departures.is_leaving(progress.node));
            let is_welcome = is_needed || presence.is_welcome(now_ms);
            if progress.is_in_sync() && keeps_up && stays && is_welcome {
                progress.presence.is_dropped = false;
                self.rules.want_member(progress.node);
            }
        }
        let Some(after_ms) = self.options.absent_after_ms else { return };
        if stood_still_ms >= after_ms / 2 {
            // The leader itself stalled, so don't blame the followers.
            let attached = self.followers.values_mut().filter(|it| it.attached().is_some());
            attached.for_each(|progress| progress.presence.on_caught_up(now_ms));
        }
        // Without `sync`, one more than the rule needs must remain, so that writes survive the next
        // failure.
        let (limit_ms, kept) = match sync_timeout_ms {
            Some(_) => (after_ms, 1),
            None => (SPARE_AFTER * after_ms, self.acks_needed() + 1),
        };
        self.drop_members(now_ms, kept, |progress| progress.presence.is_absent(now_ms, limit_ms));
        if self.policy.on_lost == OnLost::Degrade {
            self.drop_blocking(now_ms, after_ms, out);
        }
    }

    /// Whether the members are too few for `acks`. A follower then returns without backoff.
    pub(super) fn wants_members(&self) -> bool {
        self.rules.wanted_rule().is_degraded()
    }

    /// Drops the absent members if writes wait for them, however few remain.
    fn drop_blocking(&mut self, now_ms: u64, after_ms: u64, out: &mut Vec<LeaderAction>) {
        let is_present = |node: NodeId| {
            self.followers.get(&node).is_some_and(|it| !it.presence.is_absent(now_ms, after_ms))
        };
        if self.rules.wanted_rule().is_met_by(is_present) {
            return;
        }
        // The dropped members' copies stop counting, so a power failure here must not lose the
        // records that they have acknowledged, to this leader or to an earlier one.
        let first = self.epochs.last().expect("a leader has an epoch").first_lsn;
        if self.log.durable < self.marks.commit().max(Lsn(first.0.saturating_sub(1))) {
            return out.push(LeaderAction::SyncLog);
        }
        let absent = self.rules.wanted().iter().copied().filter(|node| !is_present(*node));
        self.drop_all(now_ms, absent.collect());
    }

    /// Admits a follower that has caught up. A newcomer replaces the absent members in the same
    /// change.
    pub(super) fn admit(&mut self, now_ms: u64, node: NodeId) {
        if self.upstream.is_some() || self.read_replicas.contains(&node) {
            return;
        }
        if self.departures.is_leaving(node) && self.can_spare_leaving() {
            return self.drop_leaving();
        }
        let is_new = !self.rules.wanted().contains(&node);
        self.rules.want_member(node);
        if let Some(after_ms) = self.options.absent_after_ms.filter(|_| is_new) {
            self.drop_members(now_ms, self.acks_needed().max(1), |progress| {
                progress.attached().is_none() || progress.presence.is_absent(now_ms, after_ms)
            });
        }
    }

    /// The acknowledgements that a write needs, however few members there are.
    pub(super) fn acks_needed(&self) -> usize {
        match self.policy.acks {
            Acks::Async => 0,
            Acks::SemiSync(count) => count as usize,
            Acks::Sync | Acks::CrossZone => 1,
        }
    }

    /// Drops the absent members, provided that `kept` others are in sync and one of them counts.
    fn drop_members(&mut self, now_ms: u64, kept: usize, is_absent: impl Fn(&Progress) -> bool) {
        let members = self.rules.wanted().iter().filter_map(|node| self.followers.get(node));
        let (absent, present): (Vec<&Progress>, Vec<_>) = members.partition(|it| is_absent(it));
        let in_sync = || present.iter().filter(|it| it.is_in_sync());
        if in_sync().count() < kept || !in_sync().any(|it| self.rules.would_count(it.node)) {
            return;
        }
        self.drop_all(now_ms, absent.iter().map(|it| it.node).collect());
    }

    fn drop_all(&mut self, now_ms: u64, nodes: Vec<NodeId>) {
        for node in nodes {
            self.rules.spare_member(node);
            if let Some(progress) = self.followers.get_mut(&node) {
                progress.presence.on_dropped(now_ms, self.options.absent_after_ms.unwrap_or(0));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_dropped_again_and_again_waits_longer_each_time() {
        let mut presence = Presence::since(0);
        let mut now_ms = 10_000;
        for hold_ms in [0, 2_000, 4_000, 8_000, 16_000, 32_000, 32_000] {
            presence.on_dropped(now_ms, 1_000);
            assert!(presence.is_welcome(now_ms + hold_ms));
            assert!(hold_ms == 0 || !presence.is_welcome(now_ms + hold_ms - 1));
            now_ms += hold_ms;
        }
        now_ms += 60_000;
        presence.on_dropped(now_ms, 1_000);
        assert!(presence.is_welcome(now_ms), "a quiet minute makes up for it");
    }
}
