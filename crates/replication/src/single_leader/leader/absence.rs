//! `sync` waits for all members, but not for ever for one that is gone: it stops being one after a while,
//! and is one again when it has caught up.
//!
//! Here is said only who is wanted; when that may count is `members.rs`'s to say (rule 10).
//!
//! Invariant: whoever is dropped leaves a member behind that is in sync. So `sync` never comes to mean
//! nobody, and what happens when the last one is gone is for `on-lost-acks` to say.

use trefoil_clock::NodeId;

use super::Leader;
use super::progress::Progress;
use crate::single_leader::commit::Acked;
use crate::single_leader::{AckLevel, Acks};

/// Doublings of the wait of a node that is dropped again and again.
const DOUBLINGS_MAX: u32 = 5;

/// A member for so long makes up for having been dropped before, as a multiple of the patience with it.
const FORGIVEN_AFTER: u64 = 60;

/// What a follower's presence comes to.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Presence {
    /// When it last had logged something new, or all there was, while it was in sync.
    logged_at_ms: u64,
    /// The same of what its readers see, if that is waited for.
    shown_at_ms: u64,
    /// It was a member, and is one again as soon as it may.
    pub(super) is_dropped: bool,
    /// So often in a row.
    drops: u32,
    /// It is not taken back before.
    held_until_ms: u64,
}

impl Presence {
    /// Of a node that was last known to be there at that time.
    pub(super) fn since(at_ms: u64) -> Presence {
        Presence { logged_at_ms: at_ms, shown_at_ms: at_ms, ..Presence::default() }
    }

    /// What it lacked until now does not count against it.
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

    /// Whether it may be a member, having caught up.
    pub(super) fn is_welcome(&self, now_ms: u64) -> bool {
        !self.is_dropped || now_ms >= self.held_until_ms
    }
}

impl Leader {
    /// How long a member may be gone before it is one no more; none: for ever. Where no others agree on
    /// who is electable, only a person can say that somebody is not.
    pub fn set_absent_after(&mut self, after_ms: Option<u64>) {
        self.options.absent_after_ms = after_ms;
    }

    /// How long a member that is gone is waited for, if it is waited for at all and not for ever.
    fn patience_ms(&self) -> Option<u64> {
        self.options.absent_after_ms.filter(|_| self.policy.acks == Acks::Sync)
    }

    /// A follower has acknowledged something; `before` is how far it was until then.
    pub(super) fn note_presence(&mut self, now_ms: u64, node: NodeId, before: Acked) {
        let (end, commit, level) = (self.log.end, self.marks.commit(), self.policy.level);
        let Some(progress) = self.followers.get_mut(&node) else { return };
        if !progress.is_in_sync() {
            return;
        }
        let Acked { received, flushed, applied } = progress.acked;
        let has_logged = match level {
            AckLevel::Received => received > before.received || received >= end,
            AckLevel::Flushed | AckLevel::Applied => flushed > before.flushed || flushed >= end,
        };
        // Nobody shows what is not committed, and that may wait for another one.
        let has_shown = applied > before.applied || applied >= commit;
        if has_logged {
            progress.presence.logged_at_ms = now_ms;
        }
        if has_shown || level != AckLevel::Applied {
            progress.presence.shown_at_ms = now_ms;
        }
    }

    /// Whether writes can go on without those who are gone, soon if not now.
    pub(super) fn can_drop_absent(&self) -> bool {
        let stays = |node: &NodeId| self.followers.get(node).is_some_and(Progress::is_in_sync);
        self.patience_ms().is_some() && self.rules.wanted().iter().any(stays)
    }

    /// Drops members that have been gone for too long, and takes back those that are there again.
    pub(super) fn judge_presence(&mut self, now_ms: u64) {
        let stood_still_ms = now_ms.saturating_sub(self.presence_judged_ms);
        self.presence_judged_ms = now_ms;
        let patience_ms = self.patience_ms();
        for progress in self.followers.values_mut().filter(|it| it.presence.is_dropped) {
            let presence = &progress.presence;
            let keeps_up = patience_ms.is_none_or(|after_ms| !presence.is_absent(now_ms, after_ms));
            if progress.is_in_sync() && keeps_up && presence.is_welcome(now_ms) {
                progress.presence.is_dropped = false;
                self.rules.want_member(progress.node);
            }
        }
        let Some(after_ms) = patience_ms else { return };
        if stood_still_ms >= after_ms / 2 {
            // It was this node that did not listen.
            let attached = self.followers.values_mut().filter(|it| it.attached().is_some());
            attached.for_each(|progress| progress.presence.on_caught_up(now_ms));
        }
        let is_absent = |node: &NodeId| {
            self.followers.get(node).is_some_and(|it| it.presence.is_absent(now_ms, after_ms))
        };
        let (absent, present): (Vec<NodeId>, Vec<NodeId>) =
            self.rules.wanted().iter().copied().partition(is_absent);
        if !present.iter().any(|node| self.followers.get(node).is_some_and(Progress::is_in_sync)) {
            return;
        }
        for node in absent {
            self.rules.want_no_member(node);
            if let Some(progress) = self.followers.get_mut(&node) {
                progress.presence.on_dropped(now_ms, after_ms);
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
