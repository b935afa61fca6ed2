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
            self.renewed_ms = now_ms;
        }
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
        self.renewed_ms = now_ms;
        self.leader_end = self.leader_end.max(renew.end);
        Some(Renewed { shard, epoch, generation, id, sent_ms })
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn renewed_ms(&self) -> u64 {
        self.renewed_ms
    }

    pub(crate) fn leader_end(&self) -> Position {
        self.leader_end
    }
}
