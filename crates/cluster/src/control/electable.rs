//! The leader's side of a change of the electable set or the `acks` rule (rule 10).
//!
//! As in joint consensus, the replica satisfies both the old and the new quorum from the proposal
//! until [`Action::Electable`]. An election uses whichever is committed, so it intersects every
//! commit in between.
//!
//! Each proposal carries the shard's next version, and only the first proposal with a given version
//! takes effect. The driver is notified only when the committed version and values are those of the
//! pending proposal. An abandoned proposal has that version or a lower one, so it cannot take
//! effect after the notification.

use trefoil_clock::{Epoch, NodeId, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{Action, Control, Request, Requester};
use crate::state::Granted;

/// The electable set and rule that the leader wants committed.
#[derive(Debug)]
pub(super) struct ElectableProposal {
    epoch: Epoch,
    electable: SortedSet<NodeId>,
    acks: Acks,
    /// The version under which it was last requested.
    version: Option<u64>,
    /// The sequence number of the request in flight.
    request_seq: Option<u64>,
    next_ms: u64,
}

impl ElectableProposal {
    pub(super) fn new(
        now_ms: u64,
        epoch: Epoch,
        electable: SortedSet<NodeId>,
        acks: Acks,
    ) -> ElectableProposal {
        ElectableProposal {
            epoch,
            electable,
            acks,
            version: None,
            request_seq: None,
            next_ms: now_ms,
        }
    }
}

impl Control {
    pub(super) fn set_proposal(&mut self, proposal: ElectableProposal) {
        if let Some(mut before) = self.proposal.replace(proposal) {
            self.withdraw(&mut before);
        }
    }

    /// When the proposal is next sent.
    pub(super) fn proposal_ms(&self) -> Option<u64> {
        self.proposal.as_ref().filter(|it| it.request_seq.is_none()).map(|it| it.next_ms)
    }

    /// Notifies the driver if the proposal is committed, and otherwise sends it when it is due.
    pub(super) fn advance_proposal(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let Some(mut proposal) = self.proposal.take() else { return };
        let Some(shard) = self.state.shards.get(&self.shard) else { return };
        let in_force = shard.epoch == proposal.epoch
            && shard.granted == Granted::Yes
            && shard.leader == self.own.node;
        // A proposal for an epoch that this node has not applied yet stays pending.
        if !in_force && shard.epoch >= proposal.epoch {
            self.withdraw(&mut proposal);
            return;
        }
        if proposal.version.is_some_and(|version| version <= shard.version) {
            if proposal.version == Some(shard.version)
                && proposal.electable == shard.electable
                && proposal.acks == shard.acks
            {
                self.withdraw(&mut proposal);
                let ElectableProposal { epoch, electable, acks, .. } = proposal;
                out.push(Action::Electable { epoch, electable, acks });
                return;
            }
            // An earlier proposal has taken this version.
            self.withdraw(&mut proposal);
            proposal.next_ms = now_ms;
        }
        if proposal.request_seq.is_none() && proposal.next_ms <= now_ms && in_force {
            let version = self.own_shard().map_or(0, |shard| shard.version) + 1;
            let request = Request::Electable {
                epoch: proposal.epoch,
                version,
                electable: proposal.electable.clone(),
                acks: proposal.acks,
            };
            let id = self.send_request(now_ms, request, Requester::Proposal);
            (proposal.version, proposal.request_seq) = (Some(version), Some(id.seq));
        } else if proposal.request_seq.is_none() && proposal.next_ms <= now_ms {
            proposal.next_ms = now_ms.saturating_add(self.options.ask_ms);
        }
        self.proposal = Some(proposal);
    }

    fn withdraw(&mut self, proposal: &mut ElectableProposal) {
        proposal.version = None;
        if let Some(seq) = proposal.request_seq.take() {
            self.requests.withdraw(seq);
        }
    }

    /// Schedules a retry of a refused proposal. A successful one is noticed when this node applies
    /// it.
    pub(super) fn on_proposal_answered(&mut self, now_ms: u64, seq: u64, agreed: bool) {
        let again_ms = now_ms.saturating_add(self.options.ask_ms);
        if let Some(proposal) =
            self.proposal.as_mut().filter(|it| it.request_seq == Some(seq) && !agreed)
        {
            proposal.request_seq = None;
            proposal.next_ms = again_ms;
        }
    }
}
