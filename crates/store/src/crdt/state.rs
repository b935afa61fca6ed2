//! The CRDT state of a keyspace: one causal context, and the metadata of each stripe.
//!
//! A key has metadata while a write concurrent with its own may still arrive. Writers already hold
//! the key's stripe, so the metadata locks are contended only by [`CrdtState::compact`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::{Dot, Hlc, Lsn, Origin, ShardId, Shards, VersionVector};

use super::claims::RecentClaims;
use super::own_writes::{LastWrites, OwnWrites};
use super::resume_points::ResumePoints;
use super::string_history::StringHistory;
use super::stripe_meta::{PartialSync, StripeMeta};
use super::usage::{StripeMetaGuard, Usage};
use super::{
    Compile, Conflicts, DotMap, ExpiryLimits, Handler, Provisional, RegionProgress, ShardOwnership,
};
use crate::key::{STRIPES, shard_of_stripe};
use crate::prefetch::prefetch_all;
use crate::record::codec::{TABLES, Table};
use crate::record::{Note, Stamp};
use crate::sequencer::Sequencer;
use crate::sync::{Mutex, MutexGuard, OnceLock, lock, try_lock};

/// All CRDT metadata of a keyspace, with its conflict handler and conflict log.
pub(crate) struct CrdtState {
    /// Partial replication: each replica stores some partitions, and each partition has its own
    /// dots.
    is_divided: bool,
    known: Mutex<CausalContext>,
    pub(crate) own: Arc<OwnWrites>,
    tables: [OnceLock<Box<[Mutex<StripeMeta>]>>; TABLES as usize],
    handler: Mutex<Handler>,
    pub(crate) compile: OnceLock<Compile>,
    conflicts: Mutex<Conflicts>,
    claims: Mutex<RecentClaims>,
    /// Bit set of partitions being handed off. Their new owners decide on expiry and eviction.
    leaving: AtomicU64,
    /// See [`crate::Keyspace::torn`].
    pub(crate) torn: AtomicU64,
    /// Lets log replay skip records that the loaded snapshot already reflects.
    recalled: Mutex<SnapshotLsns>,
    pub(crate) usage: Usage,
    pub(crate) expiry: ExpiryLimits,
    pub(crate) strings: StringHistory,
    pub(crate) provisional: Provisional,
}

/// For keys whose metadata came from a snapshot, the last record that it reflects.
#[derive(Default)]
struct SnapshotLsns {
    keys: BTreeMap<(Table, Box<[u8]>), Lsn>,
    /// At least the greatest LSN in `keys`. Once the log has passed it, the map is obsolete.
    last: Lsn,
}

/// The records that this replica has seen, and its knowledge of the other replicas' progress.
///
/// Invariant: in a partition that stays here, its version vector, `acked`, `held` and `stable` only
/// grow. `stable` can be ahead of `held`, because a replica adopts it with a peer's state.
pub(crate) struct CausalContext {
    /// It advances without this context's lock.
    own: Arc<OwnWrites>,
    /// The records of all other origins that have been merged.
    pub(crate) merged: VersionVector,
    /// The last record that this process has merged into keys.
    pub(crate) last_merged: Lsn,
    /// The records that this replica has durably acknowledged.
    pub(crate) acked: VersionVector,
    /// The records that all replicas are known to have.
    pub(crate) held: VersionVector,
    /// Stable frontier: every replica knows that all replicas have these records.
    pub(crate) stable: VersionVector,
    /// The stable frontier at the last compaction.
    compacted: VersionVector,
    /// The last records with which this process restored a key. They are not logged as such.
    pub(crate) restored: VersionVector,
    /// The join of all stripes' partial state transfers.
    pub(crate) ahead: PartialSync,
    /// The positions of progress records in the log.
    pub(crate) resume_points: ResumePoints,
    /// This replica's partitions under partial replication.
    pub(crate) holdings: ShardOwnership,
}

impl CausalContext {
    fn new(own: Arc<OwnWrites>, holdings: ShardOwnership) -> CausalContext {
        let (merged, held, stable, compacted, restored, ahead) = Default::default();
        let (acked, resume_points) = Default::default();
        CausalContext {
            own,
            merged,
            last_merged: Lsn::ZERO,
            acked,
            held,
            stable,
            compacted,
            restored,
            ahead,
            resume_points,
            holdings,
        }
    }

    /// Restricts all version vectors to the new partitions. Returns whether any partition's data
    /// must go.
    fn set_ownership(&mut self, holdings: ShardOwnership) -> bool {
        let before = std::mem::replace(&mut self.holdings, holdings);
        if before == holdings {
            return false;
        }
        let partitions = holdings.all();
        let clocks = [&mut self.merged, &mut self.acked, &mut self.held, &mut self.stable];
        clocks.into_iter().for_each(|clock| *clock = clock.within(partitions));
        let PartialSync { clock, stable } = &mut self.ahead;
        *clock = clock.within(partitions);
        *stable = stable.within(partitions);
        self.own.forget(Shards::ALL.without(partitions));
        !holdings.merges().includes(before.merges())
    }

    /// The stable frontier, including that of a state transfer which `clock` shows to be complete.
    pub(crate) fn stable(&self, clock: &VersionVector) -> VersionVector {
        let mut stable = self.stable.clone();
        if clock.includes(&self.ahead.clock) {
            stable.join(&self.ahead.stable);
        }
        stable
    }

    /// The version vector, `acked`, `held` and `stable`.
    fn frontiers(&self) -> [VersionVector; 4] {
        [self.clock(), self.acked.clone(), self.held.clone(), self.stable.clone()]
    }

    /// Records that this replica has everything that `clock` covers.
    pub(crate) fn hold(&mut self, clock: &VersionVector) {
        for end in clock.ends() {
            match self.is_own(end) {
                false => self.merged.advance(end),
                // The partition has moved back here. Partition 0 never moves, so a gap there is
                // data loss.
                true if end.origin.shard() != ShardId(0) => self.advance(end),
                true => {}
            }
        }
    }

    /// Adds a remote record, in all its partitions at once.
    #[inline]
    pub(crate) fn add_merged(&mut self, dot: Dot, others: Shards) {
        dot.and_in(others).for_each(|dot| self.merged.advance(dot));
    }

    fn is_own(&self, dot: Dot) -> bool {
        dot.origin.in_shard(ShardId(0)) == self.own.origin()
    }

    /// Records a local write.
    fn advance(&self, dot: Dot) {
        self.own.advance(dot.origin.shard(), dot.stamp);
    }

    pub(crate) fn clock(&self) -> VersionVector {
        let mut clock = self.merged.clone();
        self.own.add_ends(Shards::ALL, &mut clock);
        clock
    }

    /// The timestamp of the last record seen from `origin`.
    pub(crate) fn end(&self, origin: Origin) -> Hlc {
        let is_own = origin.in_shard(ShardId(0)) == self.own.origin();
        self.merged.end(origin).max(if is_own { self.own.end(origin.shard()) } else { Hlc(0) })
    }

    /// The replica's version vector, restricted to `partitions`.
    pub(crate) fn clock_within(&self, partitions: Shards) -> VersionVector {
        let mut clock = self.merged.within(partitions);
        self.own.add_ends(partitions, &mut clock);
        clock
    }
}

impl CrdtState {
    /// `holdings` is `None` if every replica stores all data.
    pub(crate) fn new(origin: Origin, holdings: Option<ShardOwnership>) -> CrdtState {
        let (is_divided, holdings) = (holdings.is_some(), holdings.unwrap_or_default());
        let own = Arc::new(OwnWrites::new(origin));
        let known = Mutex::new(CausalContext::new(Arc::clone(&own), holdings));
        let (tables, handler, compile, conflicts, recalled) = Default::default();
        let (claims, leaving, usage, expiry, strings) = Default::default();
        CrdtState {
            is_divided,
            known,
            own,
            tables,
            handler,
            compile,
            conflicts,
            claims,
            leaving,
            torn: AtomicU64::new(0),
            recalled,
            usage,
            expiry,
            strings,
            provisional: Provisional::default(),
        }
    }

    /// This replica's partitions, or `None` if every replica stores all data.
    pub(crate) fn holdings(&self) -> Option<ShardOwnership> {
        self.is_divided.then(|| self.known().holdings)
    }

    pub(crate) fn is_divided(&self) -> bool {
        self.is_divided
    }

    /// The partition whose dots identify writes to `stripe`.
    #[inline]
    pub(crate) fn partition_of(&self, stripe: usize) -> ShardId {
        if self.is_divided { shard_of_stripe(stripe) } else { ShardId(0) }
    }

    /// The partitions whose version vector entries apply to `stripe`.
    pub(crate) fn about(&self, stripe: usize) -> Shards {
        Shards::COMMON.with(self.partition_of(stripe).into())
    }

    /// Clears everything except the origin and the partition ownership.
    pub(crate) fn reset(&self) {
        let mut known = self.known();
        self.own.restart(self.own.origin(), Lsn::ZERO);
        *known = CausalContext::new(Arc::clone(&self.own), known.holdings);
        drop(known);
        for keys in self.tables.iter().filter_map(OnceLock::get).flatten() {
            *self.usage.lock(keys) = StripeMeta::default();
        }
        *lock(&self.recalled) = SnapshotLsns::default();
        self.strings.shrink_to(0);
        self.provisional.reset();
        *self.handler() = Handler::default();
        *self.conflicts() = Conflicts::default();
        *self.claims() = RecentClaims::default();
    }

    pub(crate) fn handler(&self) -> MutexGuard<'_, Handler> {
        lock(&self.handler)
    }

    pub(crate) fn conflicts(&self) -> MutexGuard<'_, Conflicts> {
        lock(&self.conflicts)
    }

    /// No other lock may be taken while this one is held.
    pub(crate) fn claims(&self) -> MutexGuard<'_, RecentClaims> {
        lock(&self.claims)
    }

    /// Applies a [`Note::Handler`] by last-writer-wins. Returns whether it won.
    pub(crate) fn install_handler(&self, note: &Note<'_>) -> bool {
        let new = Handler::new(note, self.compile.get());
        let mut handler = self.handler();
        let is_new = new.as_ref().is_some_and(|new| new.set_by > handler.set_by);
        new.into_iter().filter(|_| is_new).for_each(|new| *handler = new);
        is_new
    }

    /// Restores a key's dot map from a snapshot, where it reflects the log up to `lsn`.
    pub(crate) fn recall(&self, table: Table, stripe: usize, key: &[u8], dots: DotMap, lsn: Lsn) {
        if !dots.is_empty() {
            self.keys(table, stripe).known.update(key, |stored| *stored = dots);
        }
        let mut recalled = lock(&self.recalled);
        recalled.keys.insert((table, key.into()), lsn);
        recalled.last = recalled.last.max(lsn);
    }

    /// Whether the loaded snapshot already reflects record `lsn` in this key's metadata.
    pub(crate) fn is_recalled(&self, table: Table, key: &[u8], lsn: Lsn) -> bool {
        let recalled = &mut lock(&self.recalled).keys;
        if recalled.is_empty() {
            return false;
        }
        let place = (table, key.into());
        let is_known = recalled.get(&place).is_some_and(|&known| lsn <= known);
        if !is_known {
            recalled.remove(&place);
        }
        is_known
    }

    pub(crate) fn known(&self) -> MutexGuard<'_, CausalContext> {
        lock(&self.known)
    }

    /// Prefetches a stripe's metadata.
    pub(crate) fn prefetch(&self, table: Table, stripe: usize) {
        let keys = self.tables[usize::from(table)].get().and_then(|table| table.get(stripe));
        keys.iter().for_each(|keys| prefetch_all(std::slice::from_ref(*keys)));
    }

    /// Prefetches the slot for the next deferred write. Call it after [`Self::prefetch`].
    pub(crate) fn prefetch_deferred(&self, table: Table, stripe: usize) {
        let keys = self.tables[usize::from(table)].get().and_then(|table| table.get(stripe));
        keys.and_then(try_lock).iter().for_each(|keys| keys.prefetch_deferred());
    }

    pub(crate) fn keys(&self, table: Table, stripe: usize) -> StripeMetaGuard<'_> {
        let table = self.tables[usize::from(table)]
            .get_or_init(|| (0..STRIPES).map(|_| Mutex::default()).collect());
        self.usage.lock(&table[stripe])
    }

    /// Returns the dot of a local write and adds it to the version vector.
    pub(crate) fn name(&self, stamp: Hlc, partition: ShardId) -> Dot {
        self.own.advance(partition, stamp);
        Dot { stamp, origin: self.own.origin().in_shard(partition) }
    }

    /// See [`crate::Keyspace::set_leaving`].
    pub(crate) fn leaving(&self) -> &AtomicU64 {
        &self.leaving
    }

    /// The timestamp of the current origin's last write to the data common to all partitions.
    pub(crate) fn last_common(&self) -> Hlc {
        self.known().end(self.own.origin())
    }

    /// Assigns a local write its LSN and adds it to the version vector, atomically.
    #[inline]
    pub(crate) fn number(&self, sequencer: &Sequencer, partitions: Shards, wall_ms: u64) -> Stamp {
        sequencer.next_noting(wall_ms, |stamp| self.own.add(partitions, stamp)).0
    }

    /// The same for a remote record. Later local writes get a higher timestamp.
    #[inline]
    pub(crate) fn number_merged(
        &self,
        sequencer: &Sequencer,
        dot: Dot,
        others: Shards,
        wall_ms: u64,
    ) -> Stamp {
        let mut known = self.known();
        known.add_merged(dot, others);
        let stamp = sequencer.next_after(dot.stamp, wall_ms);
        known.last_merged = stamp.lsn;
        stamp
    }

    /// The last local writes. `end` is the end of the log, and must have been read before.
    pub(crate) fn written(&self, end: Lsn) -> LastWrites {
        self.own.up_to(end)
    }

    /// Assigns an LSN to a record without a dot, and returns the version vector just before it.
    pub(crate) fn number_behind(
        &self,
        sequencer: &Sequencer,
        wall_ms: u64,
    ) -> (Stamp, VersionVector) {
        let known = self.known();
        sequencer.next_noting(wall_ms, |_| known.clock())
    }

    /// The replica's version vector.
    pub(crate) fn clock(&self) -> VersionVector {
        self.known().clock()
    }

    /// The replica's version vector, restricted to `partitions`.
    pub(crate) fn clock_within(&self, partitions: Shards) -> VersionVector {
        self.known().clock_within(partitions)
    }

    /// An upper bound on what reads of `partitions` have observed, including partial state
    /// transfers.
    pub(crate) fn seen(&self, partitions: Shards) -> VersionVector {
        let known = self.known();
        let mut seen = known.clock_within(partitions);
        seen.join(&known.ahead.clock.within(partitions));
        seen
    }

    /// The records that only some stripes reflect, because a state transfer is incomplete.
    pub(crate) fn ahead(&self) -> VersionVector {
        self.known().ahead.clock.clone()
    }

    /// Applies a progress record. `lsn` is `None` if it comes from a snapshot.
    pub(crate) fn record_progress(&self, lsn: Option<Lsn>, progress: &RegionProgress) {
        let RegionProgress { origin, clock, acked, held, stable, holdings } = progress;
        let (mut known, origin) = (self.known(), *origin);
        let before = cfg!(debug_assertions).then(|| known.frontiers());
        if self.own.origin() != origin {
            self.own.add_ends(Shards::ALL, &mut known.merged);
            self.own.restart(origin, lsn.unwrap_or_default());
        }
        for end in clock.ends() {
            if known.is_own(end) { known.advance(end) } else { known.merged.advance(end) }
        }
        known.acked.join(acked);
        known.held.join(held);
        known.stable.join(stable);
        let has_unowned = self.is_divided && known.set_ownership(*holdings);
        self.own.set_held(&known.held);
        for (before, after) in
            before.into_iter().flat_map(|it| it.into_iter().zip(known.frontiers()))
        {
            debug_assert!(after.includes_within(&before, holdings.all()), "no frontier moves back");
        }
        if let Some(lsn) = lsn {
            // A peer can resume here only if it also has the partially transferred state.
            let mut held = clock.clone();
            held.join(&known.ahead.clock);
            known.resume_points.add(lsn, held);
        }
        let (held, stable) = (known.held.clone(), known.stable.clone());
        drop(known);
        let partitions = if self.is_divided { holdings.merges() } else { Shards::ALL };
        self.claims().on_progress(&held, &stable, partitions);
        let mut recalled = lock(&self.recalled);
        if lsn > Some(recalled.last) {
            *recalled = SnapshotLsns::default();
        }
        if has_unowned {
            // Metadata is dropped here, not with the keys, so that log replay drops it too.
            let is_unowned = |stripe: &usize| !holdings.merges().has(shard_of_stripe(*stripe));
            let recalled = &recalled.keys;
            for (table, stripes) in (0..TABLES).zip(&self.tables) {
                let Some(stripes) = stripes.get() else { continue };
                for stripe in (0..STRIPES).filter(is_unowned) {
                    let mut keys = self.usage.lock(&stripes[stripe]);
                    let mut known = std::mem::take(&mut *keys).known;
                    // The partition may have moved back before the loaded snapshot was taken.
                    let is_later = |key: &[u8]| {
                        recalled.get(&(table, key.into())).is_some_and(|known| lsn <= Some(*known))
                    };
                    known.retain(|key, _| is_later(key));
                    keys.known = known;
                }
            }
        }
    }

    /// Drops causally stable metadata, if the stable frontier has advanced since the last call.
    pub(crate) fn compact(&self) {
        let mut known = self.known();
        let clock = known.clock();
        let ahead = known.ahead.clock.ends().filter(|end| !clock.covers(*end));
        self.torn.store(ahead.map(|end| end.origin.shard()).collect::<Shards>().bits(), SeqCst);
        // A transfer ends only once its stable frontier is in the local log too.
        let is_known = |it: &PartialSync, stable: &VersionVector| {
            clock.includes(&it.clock) && stable.includes(&it.stable)
        };
        let has_caught_up =
            known.ahead != PartialSync::default() && is_known(&known.ahead, &known.stable);
        if known.compacted == known.stable && !has_caught_up {
            return;
        }
        if has_caught_up {
            known.ahead = PartialSync::default();
        }
        let stable = known.stable.clone();
        known.compacted.clone_from(&stable);
        let partitions = if self.is_divided { known.holdings.merges() } else { Shards::ALL };
        let stable_lsn = known.resume_points.reached_by(&stable, partitions);
        drop(known);
        self.strings.drop_before(stable_lsn.unwrap_or_default());
        for keys in self.tables.iter().filter_map(OnceLock::get).flatten() {
            if lock(keys).is_empty() {
                continue;
            }
            let mut keys = self.usage.lock(keys);
            keys.compact(&stable);
            keys.ahead.take_if(|ahead| is_known(ahead, &stable));
        }
    }

    /// The approximate number of keys with metadata.
    pub(crate) fn len(&self) -> usize {
        let tables = self.tables.iter().filter_map(OnceLock::get);
        tables.flat_map(|table| table.iter().map(|keys| lock(keys).len())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_senders_stable_frontier_applies_once_its_state_transfer_completes() {
        let up_to = |stamp| {
            let mut clock = VersionVector::default();
            clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(2) });
            clock
        };
        let crdt = CrdtState::new(Origin(1), None);
        let mut known = crdt.known();
        known.ahead.join(&up_to(7), &up_to(5));
        assert_eq!(known.stable(&known.clock()), VersionVector::default());
        known.hold(&up_to(7));
        assert_eq!(known.stable(&known.clock()), up_to(5));
    }

    #[test]
    fn a_resume_point_requires_the_partially_transferred_state() {
        let dot = |origin, stamp| Dot { stamp: Hlc(stamp), origin: Origin(origin) };
        let mut held = VersionVector::default();
        held.advance(dot(1, 5));
        let crdt = CrdtState::new(Origin(1), None);
        crdt.known().ahead.clock.advance(dot(2, 7));
        let [acked, held_by_all, stable] = Default::default();
        let clock = held.clone();
        let (origin, holdings) = (Origin(1), ShardOwnership::default());
        let progress = RegionProgress { origin, clock, acked, held: held_by_all, stable, holdings };
        crdt.record_progress(Some(Lsn(9)), &progress);
        assert_eq!(crdt.written(Lsn(9)).last(), Lsn::ZERO, "the same one goes on");
        crdt.record_progress(Some(Lsn(9)), &RegionProgress { origin: Origin(3), ..progress });
        assert_eq!(crdt.written(Lsn(9)).of(ShardId(2)), Lsn(9), "another reign has begun");
        assert_eq!(crdt.known().resume_points.reached_by(&held, Shards::ALL), None);
        held.advance(dot(2, 7));
        assert_eq!(crdt.known().resume_points.reached_by(&held, Shards::ALL), Some(Lsn(9)));
    }

    #[test]
    #[should_panic(expected = "an origin's timestamps strictly increase")]
    fn a_dot_that_is_issued_twice_is_noticed() {
        let crdt = CrdtState::new(Origin(1), None);
        for lsn in [Lsn(1), Lsn(2)] {
            crdt.own.add(Shards::COMMON, Stamp { lsn, hlc: Hlc(7) });
        }
    }
}
