//! Read leases (Moraru, Andersen and Kaminsky, "Paxos Quorum Leases", 2014).
//!
//! A peer grants a lease with its response to a read barrier. Until the lease expires, the
//! grantor's quorum replies also wait for the holder. A node with leases from all replicas of a
//! partition thus has everything that any client has seen, and skips read barriers. A node that is
//! writing to a partition grants no leases on it, so that its writes wait only for the fastest
//! peers.
//!
//! Invariants:
//! * A grant is published before the grantor reads the log position that its response must cover.
//! * A grant outlasts its use if monotonic clock rates differ by less than a sixth.
//! * A new epoch starts as if all leases were granted, because the previous one may have done so.
//! * A node announces a partition to all peers before serving it, so no holder overlooks a replica.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, RegionId, SHARDS, ShardId, Shards, SortedMap};
use trefoil_store::crdt::LastWrites;

use super::level::numbers;
use super::watermarks::{AtomicPartitions, PeerMarks, Watermarks};

/// How long a grant binds the grantor, from the request's arrival.
const GRANT_MS: u64 = 120;
/// How long the holder uses a lease, from sending the request.
const HOLD_MS: u64 = 100;
const _: () = assert!(6 * HOLD_MS <= 5 * GRANT_MS, "a grant outlasts its use");
/// A lease is renewed when less than this remains.
const RENEW_MS: u64 = 50;
/// How long a writer refuses leases, and a refused node stops requesting them.
const REFUSED_MS: u64 = 1_000;
/// The limit of the exponential backoff when a peer responds too slowly.
const BACKOFF_MS_MAX: u64 = 64_000;
/// The number of requests remembered.
const SENT_MAX: usize = 1_024;

/// One shared number per partition.
pub(super) struct ByPartition([AtomicU64; SHARDS as usize + 1]);

impl Default for ByPartition {
    fn default() -> ByPartition {
        ByPartition([const { AtomicU64::new(0) }; _])
    }
}

impl ByPartition {
    fn of(&self, partitions: Shards) -> impl Iterator<Item = &AtomicU64> {
        partitions.iter().map(|partition| &self.0[partition.0 as usize])
    }

    fn least(&self, partitions: Shards) -> Option<u64> {
        self.of(partitions).map(|number| number.load(Ordering::SeqCst)).min()
    }

    fn raise(&self, partitions: Shards, to: u64) {
        self.of(partitions).for_each(|number| _ = number.fetch_max(to, Ordering::SeqCst));
    }
}

/// The leases between this node and one peer. Times are on the monotonic clock.
#[derive(Default)]
pub(super) struct PeerLeases {
    /// Local replies wait for the peer until then.
    granted_until: ByPartition,
    /// The partitions whose grants have not been ended. Only the quorum core changes the two.
    granted: AtomicPartitions,
    /// The peer's replies wait for this node until then.
    held_until: ByPartition,
    /// The local LSN of the peer's newest write; `u64::MAX` while one is being merged.
    authored: ByPartition,
    /// The same for all partitions together.
    last_authored: AtomicU64,
}

impl PeerLeases {
    fn grant(&self, partitions: Shards, steady_ms: u64) {
        self.granted_until.raise(partitions, steady_ms.saturating_add(GRANT_MS));
        self.granted.add(partitions);
    }
}

/// A barrier that was sent, and the leases requested with it.
#[derive(Clone, Copy)]
struct Request {
    barrier: u64,
    at_ms: u64,
    wants: Shards,
}

/// The workers' recent activity.
#[derive(Default)]
pub(super) struct LeaseDemand {
    /// Partitions read in the current window.
    pub(super) read: AtomicPartitions,
    /// No lease is granted before this time, because of local writes.
    grants_from: ByPartition,
}

/// Decides which leases to request.
#[derive(Default)]
pub(super) struct LeaseRequests {
    /// In barrier order.
    sent: VecDeque<Request>,
    backoff: SortedMap<ShardId, Backoff>,
    /// Partitions read in the previous window.
    read_before: Shards,
    window_start_ms: u64,
}

#[derive(Default)]
struct Backoff {
    /// No lease is requested before this time.
    from_ms: u64,
    /// Since when requests have failed to get leases from all replicas.
    incomplete_since: Option<u64>,
    delay_ms: u64,
}

impl Backoff {
    /// Backs off if the set of leases stays incomplete, since it slows its grantors for nothing.
    fn has_failed(&mut self, leased_until: u64, steady_ms: u64) -> bool {
        if steady_ms < leased_until {
            self.incomplete_since = None;
            return false;
        }
        let has_failed = steady_ms > *self.incomplete_since.get_or_insert(steady_ms) + RENEW_MS;
        if has_failed {
            self.back_off(steady_ms);
        }
        has_failed
    }

    fn back_off(&mut self, steady_ms: u64) {
        if steady_ms >= self.from_ms {
            self.delay_ms = (2 * self.delay_ms).clamp(REFUSED_MS, BACKOFF_MS_MAX);
            self.from_ms = steady_ms.saturating_add(self.delay_ms);
            self.incomplete_since = None;
        }
    }
}

impl LeaseRequests {
    /// Returns the partitions for which `barrier` requests leases. Called before it is sent.
    pub(super) fn on_send(&mut self, steady_ms: u64, all: &Watermarks, barrier: u64) -> Shards {
        if let Some(last) = self.sent.back().filter(|last| last.barrier >= barrier) {
            return last.wants;
        }
        // One barrier renews all leases in use.
        let read = all.lease_demand.read.get();
        let in_use = read.with(self.read_before).among(all.served());
        if steady_ms >= self.window_start_ms + HOLD_MS {
            self.read_before = read;
            self.window_start_ms = steady_ms;
            all.lease_demand.read.remove(read);
        }
        let mut wants = |partition: &ShardId| {
            let backoff = self.backoff.entry(*partition).or_default();
            steady_ms >= backoff.from_ms
                && all.may_lease(*partition)
                && !backoff.has_failed(all.leased_until((*partition).into()), steady_ms)
        };
        let wants = in_use.iter().filter(|partition| wants(partition)).collect();
        if self.sent.len() >= SENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back(Request { barrier, at_ms: steady_ms, wants });
        wants
    }

    /// A peer's response, which grants `leases`, has been merged with all its dependencies.
    pub(super) fn on_response(
        &mut self,
        steady_ms: u64,
        all: &Watermarks,
        marks: &PeerMarks,
        barrier: u64,
        leases: Shards,
    ) {
        debug_assert!(marks.answered() >= barrier, "a lease begins once its response is merged");
        let Ok(at) = self.sent.binary_search_by_key(&barrier, |sent| sent.barrier) else {
            return;
        };
        let Request { at_ms, wants, .. } = self.sent[at];
        let wants = marks.servable(wants);
        let leases = if is_planted(Defect::LeaseNotGranted) { wants } else { leases };
        marks.leases.held_until.raise(wants.among(leases), at_ms.saturating_add(HOLD_MS));
        for partition in wants.iter() {
            let backoff = self.backoff.entry(partition).or_default();
            if !leases.has(partition) {
                backoff.from_ms = backoff.from_ms.max(steady_ms.saturating_add(REFUSED_MS));
                backoff.incomplete_since = None;
            } else if steady_ms > at_ms + RENEW_MS {
                backoff.back_off(steady_ms);
            } else if steady_ms < all.leased_until(partition.into()) {
                backoff.incomplete_since = None;
                backoff.delay_ms = 0;
            }
        }
    }

    /// Gives up all held leases, including those whose grants are still in flight.
    pub(super) fn void(&mut self, all: &Watermarks) {
        self.sent.iter_mut().for_each(|request| request.wants = Shards::NONE);
        let held = all.peers().flat_map(|marks| marks.leases.held_until.of(Shards::ALL));
        held.for_each(|held| held.store(0, Ordering::Release));
    }
}

impl PeerMarks {
    pub(super) fn servable(&self, partitions: Shards) -> Shards {
        partitions.among(self.may_serve.get())
    }

    /// The part of `partitions` on which the peer has a lease from this node.
    fn granted(&self, partitions: Shards) -> Shards {
        self.servable(partitions).among(self.leases.granted.get())
    }
}

impl Watermarks {
    /// Whether a read with a quorum of `replicas` may skip its barrier.
    #[must_use]
    pub fn is_leased(&self, replicas: usize, partitions: Shards, steady_ms: u64) -> bool {
        steady_ms < self.leased_until(partitions) && self.may_use_lease(replicas)
    }

    /// Whether no peer is writing, as leases from all peers on all data show. Partitioned data is
    /// leased only where it is in use. A node that stores all of it sees any write to the rest, and
    /// has last done so at `merged_ms`.
    pub(super) fn is_sole_writer(&self, merged_ms: u64, steady_ms: u64) -> bool {
        let is_leased = |partition: ShardId| steady_ms < self.leased_until(partition.into());
        match self.replication_factor() {
            None => is_leased(ShardId(0)),
            Some(_) => {
                self.served().includes(Shards::DATA)
                    && steady_ms.saturating_sub(merged_ms) >= REFUSED_MS
                    && Shards::DATA.iter().any(is_leased)
            }
        }
    }

    /// A read from all replicas must also see writes with `w=1`, which ignore leases.
    fn may_use_lease(&self, replicas: usize) -> bool {
        (2..self.replicas_max()).contains(&replicas)
    }

    /// Whether a barrier should be requested now to renew the leases.
    pub fn is_lease_expiring(&self, partitions: Shards, steady_ms: u64) -> bool {
        steady_ms + RENEW_MS > self.leased_until(partitions)
    }

    fn leased_until(&self, partitions: Shards) -> u64 {
        let until = |marks: &PeerMarks| marks.leases.held_until.least(marks.servable(partitions));
        self.peers().filter_map(until).min().unwrap_or(0)
    }

    /// Whether leases on `partition` are both useful and obtainable.
    fn may_lease(&self, partition: ShardId) -> bool {
        let mut others = self.peers().filter(|marks| marks.may_serve.get().has(partition));
        self.waits_for_acks()
            && numbers(self.barriers.sizes()).any(|replicas| self.may_use_lease(replicas))
            && others.all(PeerMarks::is_up)
    }

    /// Grants the requested leases on partitions without recent local writes, and returns them.
    pub(super) fn grant(&self, marks: &PeerMarks, wants: Shards, steady_ms: u64) -> Shards {
        let from = |partition: &ShardId| self.lease_demand.grants_from.least((*partition).into());
        let may_grant = |partition: &ShardId| {
            steady_ms < u64::MAX - GRANT_MS && from(partition) <= Some(steady_ms)
        };
        let granted: Shards = marks.servable(wants).iter().filter(may_grant).collect();
        marks.leases.grant(granted, steady_ms);
        fence(Ordering::SeqCst);
        granted
    }

    /// Honours any lease that an earlier epoch, or a peer unaware of this node, may have granted.
    pub(super) fn grant_all(&self, steady_ms: u64) {
        self.peers().for_each(|marks| marks.leases.grant(Shards::ALL, steady_ms));
    }

    /// Runs `merge` and records its LSN, `last()`, as a write by the given peer, or by any peer.
    pub fn track_merge<T>(
        &self,
        (by, partitions): (Option<RegionId>, Shards),
        last: impl Fn() -> Lsn,
        merge: impl FnOnce() -> T,
    ) -> T {
        // This node's own writes, returned after a crash, may be missing on every other peer.
        let writer = by.and_then(|by| self.peer(by)).map(std::slice::from_ref);
        let writers =
            writer.unwrap_or_else(|| &self.slots[..self.assigned.load(Ordering::Acquire)]);
        // A reader that has seen the record has taken one of the locks that `merge` released.
        let set = |authored: u64| {
            for PeerMarks { leases, .. } in writers {
                leases.last_authored.store(authored, Ordering::Release);
                for partition in partitions.iter() {
                    leases.authored.0[partition.0 as usize].store(authored, Ordering::Release);
                }
            }
        };
        set(u64::MAX);
        let merged = merge();
        set(last().0);
        merged
    }

    /// The LSN of the newest write by a peer other than `except`.
    pub(super) fn last_merged(&self, except: RegionId) -> u64 {
        let others = self.peers().filter(|marks| marks.id != except);
        others.map(|marks| marks.leases.last_authored.load(Ordering::SeqCst)).max().unwrap_or(0)
    }

    /// The part of `partitions` on which a peer has a lease, unless it is owed nothing in any
    /// partition.
    fn granted_and_lagging(
        &self,
        to: &PeerMarks,
        partitions: Shards,
        written: &LastWrites,
    ) -> Shards {
        let granted = to.granted(partitions);
        let owed = || written.last().0.max(self.last_merged(to.id));
        let has_all = granted.len() > 1 && to.acknowledged().throughout(granted) >= Some(owed());
        if has_all { Shards::NONE } else { granted }
    }

    /// The LSN of the newest write to `partition` that the leaseholder did not make itself.
    fn owed(&self, to: &PeerMarks, partition: ShardId, written: &LastWrites) -> u64 {
        if is_planted(Defect::LeaseIgnoresMerged) {
            return written.of(partition).0;
        }
        let others = self.peers().filter(|marks| marks.id != to.id);
        let about = Shards::COMMON.with(partition.into());
        let authored = others.flat_map(|marks| marks.leases.authored.of(about));
        authored.fold(written.of(partition).0, |owed, authored| {
            owed.max(authored.load(Ordering::SeqCst))
        })
    }

    /// The LSN that `peer` must still acknowledge because it holds a lease.
    pub(super) fn owed_to(&self, peer: RegionId, written: &LastWrites) -> Option<Lsn> {
        let marks = self.peer(peer).filter(|_| self.waits_for_acks())?;
        let granted = self.granted_and_lagging(marks, Shards::ALL, written);
        let owed = granted.iter().map(|partition| self.owed(marks, partition, written)).max()?;
        (marks.match_lsn.load(Ordering::Acquire) < owed).then_some(Lsn(owed))
    }

    /// The LSN up to which granted leases allow replies. `written` is read before `authored`.
    pub(super) fn lease_bound(
        &self,
        partitions: Shards,
        written: impl FnOnce() -> LastWrites,
    ) -> Lsn {
        fence(Ordering::SeqCst);
        if !self.has_granted(partitions) {
            return Lsn(u64::MAX);
        }
        let written = written();
        let bounds = self.peers().flat_map(|marks| {
            let written = &written;
            self.granted_and_lagging(marks, partitions, written).iter().filter_map(
                move |partition| {
                    let holds = marks.held(partition).unwrap_or(0);
                    (holds < self.owed(marks, partition, written)).then_some(holds)
                },
            )
        });
        Lsn(bounds.fold(written.end.0, u64::min))
    }

    pub(super) fn has_granted(&self, partitions: Shards) -> bool {
        self.peers().any(|marks| !marks.granted(partitions).is_empty())
    }

    /// Ends expired grants, and returns whether there were any.
    pub(super) fn expire_grants(&self, steady_ms: u64) -> bool {
        let mut ended = false;
        for PeerMarks { leases, .. } in self.peers() {
            for partition in leases.granted.get().iter().map(Shards::from) {
                if leases.granted_until.least(partition) <= Some(steady_ms) {
                    leases.granted.remove(partition);
                    ended = true;
                }
            }
        }
        if ended {
            self.releases.fetch_add(1, Ordering::SeqCst);
        }
        ended
    }

    /// A client is writing to `partitions`, so no leases are granted on them for a while.
    pub fn on_write(&self, partitions: Shards, steady_ms: u64) {
        let grants_from = &self.lease_demand.grants_from;
        if grants_from.least(partitions) < Some(steady_ms.saturating_add(REFUSED_MS / 2)) {
            grants_from.raise(partitions, steady_ms.saturating_add(REFUSED_MS));
        }
    }
}
