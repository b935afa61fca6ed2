//! Decides up to which time a replica may delete expired keys in the background.
//!
//! Deleting an expired key is a conditional write: its condition is that nobody has renewed the
//! key. A read barrier that started after the deadline brings in every renewal that a majority has
//! acknowledged, so such a key is never deleted, however stale this replica was.
//!
//! A replica that is cut off keeps the expired keys that it had at that moment, and deletes only
//! those written later. If one of these was renewed elsewhere, its holder restores it.

use trefoil_clock::{Lsn, SHARDS, ShardId, Shards};
use trefoil_store::crdt::ExpiryLimit;

use super::{LOCAL, Quorums, Watermarks};

/// The minimum time between two polls, which limits the rate of barriers.
const POLL_MS: u64 = 40;
/// An unanswered barrier is requested again at this interval: a smaller quorum may have replaced
/// it.
const RETRY_MS: u64 = 250;
/// A replica whose barrier is unanswered for this long counts as cut off.
const CUT_OFF_MS: u64 = 2_000;

/// The local state at a poll.
#[derive(Clone, Copy, Debug)]
pub struct ExpiryInput {
    /// Unix milliseconds, read before the poll.
    pub wall_ms: u64,
    /// The monotonic clock.
    pub steady_ms: u64,
    /// The newest assigned LSN.
    pub last: Lsn,
    /// The size of the default read quorum.
    pub reads: u8,
    /// A worker has found an expired key since the last poll.
    pub is_wanted: bool,
}

/// One replica's confirmed times. It starts again with each epoch, like the barriers.
pub struct ExpiryGate {
    partitions: [PartitionGate; SHARDS as usize + 1],
    /// The replicas that must answer a barrier, including this one; 0 before the first poll.
    replicas: u8,
    /// The same among all zones. A lock is renewed with a majority even if reads are zone-local.
    across_zones: u8,
    polled_ms: u64,
    requested_ms: u64,
}

#[derive(Clone, Copy, Default)]
struct PartitionGate {
    confirmed_ms: u64,
    pending: Option<Pending>,
    cut_off_at: Option<Lsn>,
}

/// A barrier, and both clocks just before it was requested.
#[derive(Clone, Copy)]
struct Pending {
    barrier: u64,
    wall_ms: u64,
    steady_ms: u64,
}

impl Default for ExpiryGate {
    fn default() -> ExpiryGate {
        ExpiryGate {
            partitions: [PartitionGate::default(); _],
            replicas: 0,
            across_zones: 0,
            polled_ms: 0,
            requested_ms: 0,
        }
    }
}

impl ExpiryGate {
    /// Whether [`ExpiryGate::poll`] is due.
    #[must_use]
    pub fn is_due(&self, steady_ms: u64) -> bool {
        self.replicas == 0 || steady_ms.abs_diff(self.polled_ms) >= POLL_MS
    }

    /// Takes in the answered barriers and requests another if needed. Returns whether it did, in
    /// which case the sender must run.
    pub fn poll(&mut self, marks: &Watermarks, input: ExpiryInput) -> bool {
        let ExpiryInput { wall_ms, steady_ms, .. } = input;
        self.replicas = replicas_needed(marks.replicas(), input);
        self.across_zones = match self.replicas {
            LOCAL => replicas_needed(marks.replicas(), ExpiryInput { reads: 1, ..input }),
            replicas => replicas,
        };
        self.polled_ms = steady_ms;
        if self.replicas <= 1 {
            return false;
        }
        let quorums = Quorums { reads: self.replicas, writes: self.across_zones };
        let is_retry_due = steady_ms.abs_diff(self.requested_ms) >= RETRY_MS;
        let mut wanted = Shards::NONE;
        for partition in marks.served().iter() {
            let gate = &mut self.partitions[partition.0 as usize];
            let answered = |replicas: u8| marks.answered(replicas.into(), partition.into());
            let answered = answered(self.replicas).min(answered(self.across_zones));
            if let Some(done) = gate.pending.take_if(|it| it.barrier <= answered) {
                gate.confirmed_ms = done.wall_ms;
            }
            // The wall clock may have been set back.
            gate.confirmed_ms = gate.confirmed_ms.min(wall_ms);
            let is_available = marks.unavailable(quorums, partition.into()).is_none();
            let is_overdue =
                gate.pending.is_some_and(|it| steady_ms.abs_diff(it.steady_ms) >= CUT_OFF_MS);
            gate.cut_off_at =
                gate.cut_off_at.or(Some(input.last)).filter(|_| !is_available || is_overdue);
            if is_available && gate.pending.map_or(input.is_wanted, |_| is_retry_due) {
                wanted = wanted.with(partition.into());
            }
        }
        if wanted.is_empty() {
            return false;
        }
        // Unlike a command, expiry has no use for a read lease.
        marks.barriers.request(self.across_zones, wanted);
        let (barrier, _) = marks.barriers.request(self.replicas, wanted);
        for partition in wanted.iter() {
            self.partitions[partition.0 as usize].pending.get_or_insert(Pending {
                barrier,
                wall_ms,
                steady_ms,
            });
        }
        self.requested_ms = steady_ms;
        true
    }

    /// Whether a barrier has yet to be answered.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.partitions.iter().any(|gate| gate.pending.is_some())
    }

    /// The current limit in a partition.
    #[must_use]
    pub fn limit(&self, partition: ShardId) -> ExpiryLimit {
        let PartitionGate { confirmed_ms, cut_off_at, .. } = self.partitions[partition.0 as usize];
        if self.replicas == 1 {
            ExpiryLimit::NONE
        } else {
            ExpiryLimit { confirmed_ms, cut_off_at }
        }
    }
}

/// The size of the quorum that confirms an expiry, among `replicas`.
fn replicas_needed(replicas: usize, input: ExpiryInput) -> u8 {
    let all = replicas as u8;
    match input.reads {
        LOCAL => LOCAL,
        // Half of the replicas intersect every majority.
        reads => reads.max(all.div_ceil(2)).min(all),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use trefoil_clock::RegionId;

    use super::*;

    const PARTITION: ShardId = ShardId(0);

    /// Replica 0 of `count`, all connected.
    fn marks(count: usize) -> Watermarks {
        let marks = Watermarks::new(RegionId(0));
        marks.assigned.store(count, Relaxed);
        marks.counted.store(count - 1, Relaxed);
        for peer in &marks.slots[1..count] {
            peer.is_active.store(true, Relaxed);
            peer.is_up.store(true, Relaxed);
            peer.stores.set(Shards::ALL);
        }
        marks
    }

    fn at(ms: u64) -> ExpiryInput {
        ExpiryInput { wall_ms: ms, steady_ms: ms, last: Lsn(ms), reads: 1, is_wanted: true }
    }

    fn answer(marks: &Watermarks, peer: usize) {
        let barrier = marks.barriers.next(|_, _| u64::MAX);
        marks.slots[peer].answered.store(barrier, Relaxed);
    }

    #[test]
    fn an_answer_confirms_the_time_of_the_request() {
        let (marks, mut gate) = (marks(3), ExpiryGate::default());
        assert!(
            !gate.poll(&marks, ExpiryInput { is_wanted: false, ..at(50) }),
            "nothing has expired"
        );
        assert!(gate.poll(&marks, at(100)));
        assert!(!gate.poll(&marks, at(200)), "one barrier at a time");
        assert_eq!(gate.limit(PARTITION), ExpiryLimit { confirmed_ms: 0, cut_off_at: None });
        answer(&marks, 2);
        // The process was paused, with the answer in its socket.
        assert!(gate.poll(&marks, at(9_000)));
        assert_eq!(gate.limit(PARTITION), ExpiryLimit { confirmed_ms: 100, cut_off_at: None });
    }

    #[test]
    fn a_replica_without_answers_is_cut_off_until_one_arrives() {
        let (marks, mut gate) = (marks(3), ExpiryGate::default());
        gate.poll(&marks, at(100));
        assert!(gate.poll(&marks, at(100 + RETRY_MS)));
        for ms in [2_100, 3_000] {
            gate.poll(&marks, at(ms));
            assert_eq!(gate.limit(PARTITION).cut_off_at, Some(Lsn(2_100)));
        }
        answer(&marks, 1);
        gate.poll(&marks, at(3_100));
        assert_eq!(gate.limit(PARTITION), ExpiryLimit { confirmed_ms: 100, cut_off_at: None });
        marks.peers().for_each(|peer| peer.is_up.store(false, Relaxed));
        assert!(!gate.poll(&marks, at(4_000)), "no peer is reachable");
        assert_eq!(gate.limit(PARTITION).cut_off_at, Some(Lsn(4_000)));
    }

    #[test]
    fn a_zone_alone_confirms_no_expiry() {
        let (marks, mut gate) = (marks(3), ExpiryGate::default());
        let local = |ms| ExpiryInput { reads: LOCAL, ..at(ms) };
        gate.poll(&marks, local(100));
        gate.poll(&marks, local(200));
        assert_eq!(gate.limit(PARTITION).confirmed_ms, 0);
        answer(&marks, 2);
        gate.poll(&marks, local(300));
        assert_eq!(gate.limit(PARTITION).confirmed_ms, 100);
    }

    #[test]
    fn the_quorum_intersects_every_majority_and_the_default_write_quorum() {
        let needed = |replicas, reads| replicas_needed(replicas, ExpiryInput { reads, ..at(0) });
        assert_eq!([1, 2, 3, 4, 5].map(|replicas| needed(replicas, 1)), [1, 1, 2, 2, 3]);
        assert_eq!([needed(3, 3), needed(2, 3), needed(6, LOCAL)], [3, 2, LOCAL]);
        let mut gate = ExpiryGate::default();
        assert!(!gate.poll(&marks(2), at(100)));
        assert_eq!(gate.limit(PARTITION), ExpiryLimit::NONE);
    }
}
