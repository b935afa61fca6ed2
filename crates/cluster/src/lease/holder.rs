//! The leader's side of the lease: it requests renewals and computes the expiry.
//!
//! Invariants:
//! * The expiry counts from when a request was sent, never from when a response arrived.
//! * Within an epoch the expiry only rises. The exception is the unlimited lease of a sole voter,
//!   which becomes finite when other voters are added.
//! * After resigning an epoch, this process never holds its lease again.

use std::collections::BTreeMap;

use trefoil_clock::{Epoch, NodeId, Position, ShardId};

use crate::message::{Renew, Renewed};
use crate::raft::Quorum;

/// One process's lease on its shard.
#[derive(Debug)]
pub(crate) struct Holder {
    own: NodeId,
    shard: ShardId,
    generation: u64,
    renew_ms: u64,
    lease_ms: u64,
    /// The newest epoch that this process has resigned. Older epochs count as resigned too.
    given_back: Option<Epoch>,
    held: Option<Held>,
    last_id: u64,
}

/// The lease of one epoch.
#[derive(Debug)]
struct Held {
    epoch: Epoch,
    voters: Quorum,
    /// The first request that named `voters`. Responses to earlier requests do not count.
    first_id: u64,
    /// For each voter, the send time of the newest request that it has granted.
    answered: BTreeMap<NodeId, u64>,
    until_ms: u64,
    next_ms: u64,
}

impl Holder {
    pub(crate) fn new(
        own: NodeId,
        shard: ShardId,
        generation: u64,
        renew_ms: u64,
        lease_ms: u64,
    ) -> Holder {
        let (given_back, held, last_id) = (None, None, 0);
        Holder { own, shard, generation, renew_ms, lease_ms, given_back, held, last_id }
    }

    /// The time until which the leader may reply to clients; 0 without a lease.
    pub(crate) fn until_ms(&self) -> u64 {
        self.held.as_ref().map_or(0, |held| held.until_ms)
    }

    pub(crate) fn has_given_back(&self, epoch: Epoch) -> bool {
        self.given_back.is_some_and(|given| given >= epoch)
    }

    /// Sets the epoch in which this node leads, if any, and the current voters.
    pub(crate) fn lead(&mut self, now_ms: u64, epoch: Option<Epoch>, voters: &Quorum) {
        let Some(epoch) = epoch.filter(|&epoch| !self.has_given_back(epoch)) else {
            self.held = None;
            return;
        };
        let alone = voters.is_met(|node| node == self.own);
        let first_id = self.last_id + 1;
        let held = match &mut self.held {
            Some(held) if held.epoch == epoch => held,
            held => held.insert(Held {
                epoch,
                voters: voters.clone(),
                first_id,
                answered: BTreeMap::new(),
                until_ms: 0,
                next_ms: now_ms,
            }),
        };
        if held.voters != *voters {
            held.voters.clone_from(voters);
            held.first_id = first_id;
            held.answered.clear();
            held.next_ms = now_ms;
        }
        match (alone, held.until_ms == u64::MAX) {
            (true, _) => held.until_ms = u64::MAX,
            // This node was the only voter until now, so no revocation can have committed.
            (false, true) => held.until_ms = now_ms.saturating_add(self.lease_ms),
            (false, false) => {}
        }
    }

    /// Permanently gives up the lease of `epoch` and of all earlier epochs.
    pub(crate) fn give_back(&mut self, epoch: Epoch) {
        self.given_back = self.given_back.max(Some(epoch));
        self.held.take_if(|held| held.epoch <= epoch);
    }

    /// The renewal request to send to all voters, if one is due.
    pub(crate) fn due(&mut self, now_ms: u64, end: Position) -> Option<Renew> {
        let held = self.held.as_mut().filter(|held| held.until_ms != u64::MAX)?;
        if now_ms < held.next_ms {
            return None;
        }
        held.next_ms = now_ms.saturating_add(self.renew_ms);
        self.last_id += 1;
        Some(Renew {
            shard: self.shard,
            epoch: held.epoch,
            generation: self.generation,
            id: self.last_id,
            sent_ms: now_ms,
            voters: held.voters.clone(),
            end,
        })
    }

    /// Counts a voter's renewal, and extends the lease from the newest send time that a majority
    /// has reached.
    pub(crate) fn on_renewed(&mut self, now_ms: u64, from: NodeId, renewed: &Renewed) {
        let Some(held) = &mut self.held else { return };
        let is_ours = renewed.shard == self.shard
            && renewed.epoch == held.epoch
            && renewed.generation == self.generation
            && (held.first_id..=self.last_id).contains(&renewed.id);
        if !is_ours || renewed.sent_ms > now_ms || !held.voters.contains(from) {
            return;
        }
        let newest = held.answered.entry(from).or_default();
        *newest = renewed.sent_ms.max(*newest);
        if let Some(sent_ms) = held.voters.reached(|node| held.answered.get(&node).copied()) {
            held.until_ms = held.until_ms.max(sent_ms.saturating_add(self.lease_ms));
        }
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.held.as_ref().filter(|held| held.until_ms != u64::MAX).map(|held| held.next_ms)
    }
}
