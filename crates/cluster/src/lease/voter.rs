//! A voter's side of the lease: it grants renewals, and records the last one for failure detection.
//!
//! Invariant: it grants nothing for an epoch that is revoked in its log or superseded, or to a
//! leader with another Raft configuration.

use trefoil_clock::{Epoch, NodeId, Position};

use crate::message::{Renew, Renewed};
use crate::raft::Quorum;

/// The parts of a voter's Raft log and state that decide a renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoterView<'a> {
    /// This node.
    pub(crate) own: NodeId,
    /// The newest configuration in the log, committed or not.
    pub(crate) voters: &'a Quorum,
    /// The newest epoch that was granted.
    pub(crate) epoch: Epoch,
    /// The newest epoch whose revocation is in the log, committed or not.
    pub(crate) revoked: Option<Epoch>,
}

/// One voter's state for one shard's lease.
#[derive(Debug, Default)]
pub(crate) struct Voter {
    /// The epoch whose leader is monitored.
    epoch: Epoch,
    /// The configuration under which it is monitored.
    voters: Quorum,
    /// The time of the last renewal, or of the last change of epoch or configuration if that is
    /// later.
    renewed_ms: u64,
    /// The leader has closed its connection since then.
    is_disconnected: bool,
    /// The highest log end that a leader has reported.
    leader_end: Position,
}

impl Voter {
    /// Restarts the silence timer if the epoch is newer or the voters have changed, because the
    /// leader has had no time to reach this voter yet. The monitored epoch never decreases.
    pub(crate) fn watch(&mut self, now_ms: u64, epoch: Epoch, voters: &Quorum) {
        if self.epoch < epoch || self.voters != *voters {
            self.epoch = epoch.max(self.epoch);
            self.voters.clone_from(voters);
            (self.renewed_ms, self.is_disconnected) = (now_ms, false);
        }
    }

    pub(crate) fn on_disconnected(&mut self) {
        self.is_disconnected = true;
    }

    /// When the leader counts as failed, unless it asks for a renewal first.
    pub(crate) fn failed_at_ms(&self, timeout_ms: u64) -> u64 {
        self.renewed_ms.saturating_add(if self.is_disconnected { 0 } else { timeout_ms })
    }

    /// The silence to report. A closed connection counts as a full timeout.
    pub(crate) fn silent_ms(&self, now_ms: u64, timeout_ms: u64) -> u64 {
        let least_ms = if self.is_disconnected { timeout_ms } else { 0 };
        now_ms.saturating_sub(self.renewed_ms).max(least_ms)
    }

    /// Handles a renewal request. Returns `None` to refuse it.
    pub(crate) fn on_renew(
        &mut self,
        now_ms: u64,
        renew: &Renew,
        view: VoterView<'_>,
    ) -> Option<Renewed> {
        let Renew { shard, epoch, generation, id, sent_ms, .. } = *renew;
        if !view.voters.contains(view.own) || *view.voters != renew.voters {
            return None;
        }
        if view.revoked.is_some_and(|revoked| revoked >= epoch) || view.epoch > epoch {
            return None;
        }
        self.watch(now_ms, epoch, view.voters);
        (self.renewed_ms, self.is_disconnected) = (now_ms, false);
        self.leader_end = self.leader_end.max(renew.end);
        Some(Renewed { shard, epoch, generation, id, sent_ms })
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn leader_end(&self) -> Position {
        self.leader_end
    }
}
