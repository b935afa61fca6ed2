//! The leader's side of the lease: it requests renewals and computes the expiry.
//!
//! Invariants:
//! * The expiry counts from when a request was sent, never from when a response arrived.
//! * Within an epoch the expiry only rises. The exception is the unlimited lease of a sole voter,
//!   which becomes finite when other voters are added.
//! * After resigning an epoch, this process never holds its lease again.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Epoch, NodeId, Position, ShardId, SortedMap};

use crate::message::{Renew, Renewed};
use crate::raft::Quorum;

/// One process's lease on its shard.
#[derive(Debug)]
pub(crate) struct LeaseHolder {
    own: NodeId,
    shard: ShardId,
    generation: u64,
    renew_ms: u64,
    lease_ms: u64,
    /// The newest epoch that this process has resigned. Older epochs count as resigned too.
    resigned: Option<Epoch>,
    lease: Option<Lease>,
    last_id: u64,
}

/// The lease of one epoch.
#[derive(Debug)]
struct Lease {
    epoch: Epoch,
    voters: Quorum,
    /// The first request that named `voters`. Responses to earlier requests do not count.
    first_id: u64,
    /// For each voter, the send time of the newest request that it has granted.
    renewed_at: SortedMap<NodeId, u64>,
    /// For each voter, the smoothed round trip of a request.
    round_trips_ms: SortedMap<NodeId, u64>,
    until_ms: u64,
    next_ms: u64,
}

impl LeaseHolder {
    pub(crate) fn new(
        own: NodeId,
        shard: ShardId,
        generation: u64,
        renew_ms: u64,
        lease_ms: u64,
    ) -> LeaseHolder {
        let (resigned, lease, last_id) = (None, None, 0);
        LeaseHolder { own, shard, generation, renew_ms, lease_ms, resigned, lease, last_id }
    }

    /// The time until which the leader may reply to clients; 0 without a lease.
    pub(crate) fn until_ms(&self) -> u64 {
        let Some(lease) = &self.lease else { return 0 };
        assert!(!self.has_resigned(lease.epoch), "a resigned lease is never held");
        lease.until_ms
    }

    /// Sets the length of the leases that follow.
    pub(crate) fn set_lease_ms(&mut self, lease_ms: u64) {
        self.lease_ms = lease_ms;
    }

    /// The time in which a majority of the voters answers; 0 if it is not known.
    pub(crate) fn round_trip_ms(&self) -> u64 {
        let Some(Lease { voters, round_trips_ms, .. }) = &self.lease else { return 0 };
        // `reached` finds the highest value that a majority has, so the order is reversed.
        let reversed = voters.reached(|node| Some(u64::MAX - round_trips_ms.get(&node)?));
        reversed.map_or(0, |ms| u64::MAX - ms)
    }

    pub(crate) fn has_resigned(&self, epoch: Epoch) -> bool {
        self.resigned.is_some_and(|given| given >= epoch)
    }

    /// Sets the epoch in which this node leads, if any, and the current voters.
    pub(crate) fn lead(&mut self, now_ms: u64, epoch: Option<Epoch>, voters: &Quorum) {
        let Some(epoch) = epoch.filter(|&epoch| !self.has_resigned(epoch)) else {
            self.lease = None;
            return;
        };
        let alone = voters.is_met(|node| node == self.own);
        let first_id = self.last_id + 1;
        let lease = match &mut self.lease {
            Some(lease) if lease.epoch == epoch => lease,
            lease => lease.insert(Lease {
                epoch,
                voters: voters.clone(),
                first_id,
                renewed_at: SortedMap::new(),
                round_trips_ms: SortedMap::new(),
                until_ms: 0,
                next_ms: now_ms,
            }),
        };
        if lease.voters != *voters {
            lease.voters.clone_from(voters);
            lease.first_id = first_id;
            lease.renewed_at.clear();
            lease.next_ms = now_ms;
        }
        match (alone, lease.until_ms == u64::MAX) {
            (true, _) => lease.until_ms = u64::MAX,
            // This node was the only voter until now, so no revocation can have committed.
            (false, true) => lease.until_ms = now_ms.saturating_add(self.lease_ms),
            (false, false) => {}
        }
    }

    /// Permanently gives up the lease of `epoch` and of all earlier epochs.
    pub(crate) fn resign(&mut self, epoch: Epoch) {
        self.resigned = self.resigned.max(Some(epoch));
        self.lease.take_if(|lease| lease.epoch <= epoch);
    }

    /// The renewal request to send to all voters, if one is due.
    pub(crate) fn due_request(&mut self, now_ms: u64, end: Position) -> Option<Renew> {
        let lease = self.lease.as_mut().filter(|lease| lease.until_ms != u64::MAX)?;
        if now_ms < lease.next_ms {
            return None;
        }
        // In step with Raft's heartbeats, so that both share a wake-up here and on each voter.
        lease.next_ms = (now_ms - now_ms % self.renew_ms).saturating_add(self.renew_ms);
        self.last_id += 1;
        Some(Renew {
            shard: self.shard,
            epoch: lease.epoch,
            generation: self.generation,
            id: self.last_id,
            sent_ms: now_ms,
            voters: lease.voters.clone(),
            end,
        })
    }

    /// Counts a voter's renewal, and extends the lease from the newest send time that a majority
    /// has reached.
    pub(crate) fn on_renewed(&mut self, now_ms: u64, from: NodeId, renewed: &Renewed) {
        let Some(lease) = &mut self.lease else { return };
        let is_ours = renewed.shard == self.shard
            && renewed.epoch == lease.epoch
            && renewed.generation == self.generation
            && (lease.first_id..=self.last_id).contains(&renewed.id);
        if !is_ours || renewed.sent_ms > now_ms || !lease.voters.contains(from) {
            return;
        }
        // The estimate falls at once and rises slowly, so that a stall does not count as distance.
        let sample_ms = now_ms - renewed.sent_ms;
        let round_trip_ms = lease.round_trips_ms.entry(from).or_default();
        *round_trip_ms = sample_ms.min(*round_trip_ms + sample_ms.div_ceil(16));
        let newest = lease.renewed_at.entry(from).or_default();
        let sent_ms = if is_planted(Defect::LeaseFromAnswer) { now_ms } else { renewed.sent_ms };
        *newest = sent_ms.max(*newest);
        if let Some(sent_ms) = lease.voters.reached(|node| lease.renewed_at.get(&node).copied()) {
            lease.until_ms = lease.until_ms.max(sent_ms.saturating_add(self.lease_ms));
        }
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        self.lease.as_ref().filter(|lease| lease.until_ms != u64::MAX).map(|lease| lease.next_ms)
    }
}
