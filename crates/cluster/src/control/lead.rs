//! This node as a shard's leader: it renews its lease, and resigns.
//!
//! Invariants:
//! * A process requests a lease only after its generation is committed. `controller::elect` relies
//!   on that when it skips the lease wait.
//! * A process never takes a resigned lease again, and repeats its resignation until the epoch is
//!   revoked.

use trefoil_clock::{Epoch, NodeId, Position};

use super::{Action, Control};
use crate::message::{Message, Renewed, Resign};
use crate::raft::Index;
use crate::state::{Command, Granted, ResignReason};

/// The time that the replica has to start leading after a grant, under the default
/// `failover-timeout` and on a fast disk.
const BEGIN_MS: u64 = 2_000;
/// The number of syncs for which it gets more time.
const BEGIN_SYNCS: u64 = 10;

/// The state of this node's leadership, apart from the lease itself.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The epoch granted to this node, and when it learned of the grant.
    granted: Option<(Epoch, u64)>,
    /// The resignation that is repeated until the epoch is revoked.
    resignation: Option<Resignation>,
    /// In an unmanaged cluster: the epoch that this node has started, until that is committed.
    advance: Option<Epoch>,
    advancing: Option<Index>,
}

#[derive(Debug)]
struct Resignation {
    resign: Resign,
    next_ms: u64,
}

impl Leadership {
    pub(super) fn advance_to(&mut self, epoch: Epoch) {
        self.advance = self.advance.max(Some(epoch));
    }

    pub(super) fn is_advancing(&self) -> bool {
        self.advance.is_some()
    }

    /// Forgets the proposal in flight, which a change of term may have lost.
    pub(super) fn forget_proposals(&mut self) {
        self.advancing = None;
    }

    pub(super) fn resign_at_once(&mut self, now_ms: u64) {
        self.resignation.iter_mut().for_each(|resignation| resignation.next_ms = now_ms);
    }

    pub(super) fn resignation_ms(&self) -> Option<u64> {
        self.resignation.as_ref().map(|resignation| resignation.next_ms)
    }
}

impl Control {
    /// The current epoch, if it is granted to this node and not revoked.
    fn granted_epoch(&self) -> Option<Epoch> {
        let shard = self.own_shard()?;
        let is_ours = shard.granted == Granted::Yes && shard.leader == self.own.node;
        is_ours.then_some(shard.epoch)
    }

    /// Whether the replica leads in `epoch` or still has time to start. An unmanaged node need not
    /// report that it leads.
    fn may_lead(&self, now_ms: u64, epoch: Epoch) -> bool {
        !self.state.is_managed()
            || self.local.led == Some(epoch)
            || self.begin_until_ms(epoch).is_some_and(|until_ms| now_ms < until_ms)
    }

    fn begin_until_ms(&self, epoch: Epoch) -> Option<u64> {
        let (_, since_ms) = self.leadership.granted.filter(|(granted, _)| *granted == epoch)?;
        Some(since_ms + self.state.timers.scale(BEGIN_MS) + BEGIN_SYNCS * self.raft.sync_ms())
    }

    /// The next deadline: for the replica to start leading, for a renewal, or for repeating the
    /// resignation.
    pub(super) fn leadership_ms(&self) -> Option<u64> {
        let epoch = self.granted_epoch().filter(|&epoch| !self.holder.has_resigned(epoch));
        let waits = epoch.filter(|_| self.state.is_managed() && self.local.led != epoch);
        let begin_ms = waits.and_then(|epoch| self.begin_until_ms(epoch));
        [begin_ms, self.holder.deadline(), self.leadership.resignation_ms()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Updates the lease from the replicated state, and sends any renewal or resignation that is
    /// due.
    pub(super) fn maintain_lease(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let granted = self.granted_epoch();
        if !self.state.is_managed() {
            self.leadership.granted = None;
        } else if self.leadership.granted.map(|(epoch, _)| epoch) != granted && self.has_applied {
            self.leadership.granted = granted.map(|epoch| (epoch, now_ms));
        }
        let is_known = || {
            let known = self.state.members.get(&self.own.node);
            known.is_some_and(|known| known.generation == self.own.generation)
        };
        let leads = granted.filter(|&epoch| is_known() && self.may_lead(now_ms, epoch));
        self.holder.set_lease_ms(self.state.timers.scale(self.options.lease_ms));
        self.holder.lead(now_ms, leads, self.raft.quorum());
        assert!(granted.is_some() || self.holder.until_ms() == 0, "a lease needs a granted epoch");
        self.resign_if_not_leading(now_ms, granted);
        if let Some(renew) = self.holder.due_request(now_ms, self.local.end) {
            for node in renew.voters.nodes() {
                self.send(node, Message::Renew(renew.clone()), out);
            }
        }
        self.repeat_resignation(now_ms, granted, out);
    }

    /// Resigns an epoch in which the replica has not started to lead in time, because the process
    /// has restarted or is stuck.
    fn resign_if_not_leading(&mut self, now_ms: u64, granted: Option<Epoch>) {
        if let Some(epoch) = granted
            && !self.holder.has_resigned(epoch)
            && self.begin_until_ms(epoch).is_some_and(|until_ms| until_ms <= now_ms)
            && self.local.led != Some(epoch)
        {
            self.resign_epoch(now_ms, epoch, self.local.end, None, ResignReason::Unclean);
        }
    }

    pub(super) fn resign_epoch(
        &mut self,
        now_ms: u64,
        epoch: Epoch,
        end: Position,
        to: Option<NodeId>,
        reason: ResignReason,
    ) {
        self.holder.resign(epoch);
        self.handover = None;
        let (shard, generation) = (self.shard, self.own.generation);
        let resign = Resign { shard, epoch, generation, end, to, reason };
        self.leadership.resignation = Some(Resignation { resign, next_ms: now_ms });
    }

    fn repeat_resignation(&mut self, now_ms: u64, granted: Option<Epoch>, out: &mut Vec<Action>) {
        let repeat_ms = self.options.controller.repeat_ms;
        let Some(resignation) = &mut self.leadership.resignation else { return };
        if self.has_applied && granted != Some(resignation.resign.epoch) {
            self.leadership.resignation = None;
            return;
        }
        if resignation.next_ms > now_ms {
            return;
        }
        resignation.next_ms = now_ms.saturating_add(repeat_ms);
        let message = Message::Resign(resignation.resign);
        if let Some(leader) = self.raft.leader() {
            self.send(leader, message, out);
        }
    }

    /// Handles a voter's renewal.
    pub(super) fn on_renewed(&mut self, now_ms: u64, from: NodeId, renewed: &Renewed) {
        self.holder.on_renewed(now_ms, from, renewed);
    }

    /// Commits the epoch that an unmanaged node has started by itself. No node is admitted until
    /// that is done.
    pub(super) fn propose_advance(&mut self, now_ms: u64) {
        let Some(epoch) = self.leadership.advance else { return };
        let is_done = self
            .own_shard()
            .is_some_and(|it| it.epoch > epoch || it.epoch == epoch && it.granted == Granted::Yes);
        if self.state.is_managed() || is_done {
            (self.leadership.advance, self.leadership.advancing) = (None, None);
        } else if self.controller.is_some()
            && self.leadership.advancing.is_none_or(|index| index <= self.applied)
        {
            let command = Command::Advance { shard: self.shard, epoch }.encode();
            self.leadership.advancing =
                self.raft.propose(now_ms, command, &mut self.raft_actions).ok();
        }
    }
}
