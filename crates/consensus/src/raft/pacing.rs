//! Stretches Raft's timeouts to fit the network and the disks.
//!
//! The stretch is the larger of two values. One is the caller's setting, doubled for each election
//! or proposal that failed although a majority answered. The other follows from this node's sync
//! times, because every vote waits for a sync.

use std::collections::VecDeque;

use trefoil_clock::{NodeId, SortedSet};

use crate::action::{Action, Ticket};
use crate::config::Quorum;

/// The most doublings.
const BACKOFF_MAX: u32 = 5;
/// A leader undoes one doubling after this long.
const DECAY_MS: u64 = 60_000;

pub(super) struct Pacing {
    /// The caller's setting.
    percent: u64,
    backoff: u32,
    backoff_at_ms: u64,
    /// The nodes that have granted a vote or pre-vote since the last election timeout.
    granted: SortedSet<NodeId>,
    /// The unsynced writes, oldest first.
    writes: VecDeque<Ticket>,
    /// When the disk started on the oldest of them.
    write_since_ms: u64,
    synced_at_ms: u64,
    /// The durations of the last two syncs.
    syncs_ms: [u64; 2],
}

impl Pacing {
    pub(super) fn new() -> Pacing {
        Pacing {
            percent: 100,
            backoff: 0,
            backoff_at_ms: 0,
            granted: SortedSet::new(),
            writes: VecDeque::new(),
            write_since_ms: 0,
            synced_at_ms: 0,
            syncs_ms: [0; 2],
        }
    }

    pub(super) fn set_percent(&mut self, percent: u64) {
        self.percent = percent.max(100);
    }

    /// The factor for all timeouts, in percent.
    pub(super) fn percent(&self, election_min_ms: u64) -> u64 {
        let for_disk = self.sync_ms().saturating_mul(200) / election_min_ms;
        (self.percent << self.backoff).max(for_disk.min(100 << BACKOFF_MAX))
    }

    /// The shorter of the last two syncs, so that one outlier does not count.
    pub(super) fn sync_ms(&self) -> u64 {
        self.syncs_ms[0].min(self.syncs_ms[1])
    }

    /// How long the oldest unsynced write has taken so far.
    pub(super) fn unsynced_ms(&self, now_ms: u64) -> u64 {
        self.writes.front().map_or(0, |_| now_ms.saturating_sub(self.write_since_ms))
    }

    pub(super) fn note_writes(&mut self, now_ms: u64, actions: &[Action]) {
        for action in actions {
            if let Action::Persist { ticket, .. } = action {
                if self.writes.is_empty() {
                    self.write_since_ms = now_ms;
                }
                self.writes.push_back(*ticket);
            }
        }
    }

    pub(super) fn on_persisted(&mut self, now_ms: u64, ticket: Ticket) {
        // Writes that share a sync are reported at the same time, and count once.
        if self.synced_at_ms != now_ms {
            self.syncs_ms = [self.unsynced_ms(now_ms), self.syncs_ms[0]];
        }
        self.writes.retain(|write| *write > ticket);
        (self.write_since_ms, self.synced_at_ms) = (now_ms, now_ms);
    }

    pub(super) fn on_granted(&mut self, from: NodeId) {
        self.granted.insert(from);
    }

    /// Backs off if a majority took part in the failed election. An isolated node keeps its pace,
    /// so that it is quick once the network is back.
    pub(super) fn on_election_timeout(&mut self, now_ms: u64, own: NodeId, quorum: &Quorum) {
        let granted = std::mem::take(&mut self.granted);
        if !granted.is_empty() && quorum.is_met(|node| node == own || granted.contains(&node)) {
            self.back_off(now_ms);
        }
    }

    pub(super) fn back_off(&mut self, now_ms: u64) {
        (self.backoff, self.backoff_at_ms) = ((self.backoff + 1).min(BACKOFF_MAX), now_ms);
    }

    /// Backs off, unless the last doubling is too recent to have had an effect.
    pub(super) fn back_off_unless_since(&mut self, now_ms: u64, since_ms: u64) {
        if self.backoff_at_ms <= since_ms {
            self.back_off(now_ms);
        }
    }

    pub(super) fn on_following(&mut self) {
        self.backoff = 0;
        self.granted.clear();
    }

    pub(super) fn on_leading(&mut self, now_ms: u64) {
        self.granted.clear();
        if now_ms.saturating_sub(self.backoff_at_ms) >= DECAY_MS {
            (self.backoff, self.backoff_at_ms) = (self.backoff.saturating_sub(1), now_ms);
        }
    }
}
