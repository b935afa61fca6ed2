//! What a keyspace remembers of what was written to it lately, by its own region and by others.
//!
//! Beside each stripe lie the keys of it that were written so lately that a record may yet come from a region that has
//! not seen it. Whoever changes a key holds its stripe, so the locks here are never waited for, but for a moment by
//! [`CrdtState::compact`].
//!
//! Most writes are settled before anybody asks who made them. They are put off: kept as the effects that they are, and
//! looked at when another region, or something that is added, comes to the same key.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use trefoil_clock::{Dot, Hlc, Lsn, Origin, SHARDS, ShardId, Shards, VersionVector};

use super::deferred::DeferredWrites;
use super::dot_store::DotStore;
use super::resume_points::ResumePoints;
use super::usage::{StripeMetaGuard, Usage};
use super::{Compile, Conflicts, DotMap, Handler, RegionProgress, ShardOwnership};
use crate::key::{STRIPES, shard_of_stripe};
use crate::prefetch::prefetch_all;
use crate::record::codec::{TABLES, Table};
use crate::record::{Effect, Note, Stamp};
use crate::sync::{Mutex, MutexGuard, OnceLock, lock, try_lock};

/// What has come as another region's state, as long as the rest is yet to come.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct PartialSync {
    /// What is held of it.
    pub(crate) clock: VersionVector,
    /// Who wrote this is forgotten in it. Of what came at another time that can't be said before all is here: a run of additions may go on there
    /// that was over here.
    pub(crate) stable: VersionVector,
}

impl PartialSync {
    pub(crate) fn join(&mut self, clock: &VersionVector, stable: &VersionVector) {
        self.clock.join(clock);
        self.stable.join(stable);
    }
}

/// The last records of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastWrites {
    /// Of each shard the last one that this region has made itself; before it makes any that is the one with which its reign began.
    pub(crate) own: [Lsn; SHARDS as usize + 1],
    /// The last one that there is.
    pub end: Lsn,
}

impl LastWrites {
    /// The last record that this region has made of every shard is `own`, the last one that there is `end`.
    #[must_use]
    pub fn new(own: Lsn, end: Lsn) -> LastWrites {
        LastWrites { own: [own; _], end }
    }

    /// The last one that this region has made of a shard, or of all.
    #[must_use]
    pub fn of(&self, shard: ShardId) -> Lsn {
        let own = self.own.get(shard.0 as usize).copied().unwrap_or_default();
        own.max(self.own[0])
    }

    /// The last one that this region has made.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.own.into_iter().max().unwrap_or_default()
    }
}

/// The keys of a stripe.
#[derive(Default)]
pub(crate) struct StripeMeta {
    pub(crate) known: DotStore,
    /// What was put off. Of a key that is known there is nothing.
    deferred: DeferredWrites,
    /// What is held of this stripe besides what the region holds.
    pub(crate) ahead: Option<Box<PartialSync>>,
}

impl StripeMeta {
    /// Keeps an effect for later, if nothing of its key is known and there is room. `is_narrow`: it speaks of the value
    /// only, not of the deadline.
    pub(crate) fn defer(&mut self, dot: Dot, effect: &Effect<'_>, is_narrow: bool) -> bool {
        let Some((_, key)) = effect.key() else { return false };
        let may_wait = !self.deferred.is_full() && !self.is_known(key);
        if may_wait {
            self.deferred.push(dot, key, effect, is_narrow);
        }
        may_wait
    }

    fn is_known(&self, key: &[u8]) -> bool {
        !self.known.is_empty() && self.known.contains_key(key)
    }

    /// Whether what somebody writes to a key who has seen this much can be put off: he has seen all that is recent of it.
    pub(crate) fn can_defer(&self, key: &[u8], seen: &VersionVector) -> bool {
        self.ahead.is_none()
            && !self.deferred.is_full()
            && !self.is_known(key)
            && self.deferred.is_seen(key, seen)
    }

    /// Takes out what was put off: of a key, or, if it is much, all. `visit` is given each with what is known of its key.
    pub(crate) fn catch_up(
        &mut self,
        key: Option<&[u8]>,
        mut visit: impl FnMut(&mut DotMap, Dot, &Effect<'_>, bool),
    ) {
        let key = key.filter(|_| !self.deferred.is_full());
        self.deferred.take(key, |of, dot, effect, is_narrow| {
            self.known.update(of, |dots| visit(dots, dot, effect, is_narrow));
        });
    }

    fn compact(&mut self, stable: &VersionVector) {
        self.known.compact(stable);
        self.deferred.compact(stable);
    }

    /// What is held of this stripe, if the region holds this.
    pub(crate) fn clock(&self, held: &VersionVector) -> VersionVector {
        let mut clock = held.clone();
        self.ahead.iter().for_each(|ahead| clock.join(&ahead.clock));
        clock
    }

    /// What may be forgotten of this stripe, if the region knows this to be settled.
    pub(crate) fn stable(&self, known: &VersionVector) -> VersionVector {
        let mut stable = known.clone();
        self.ahead.iter().for_each(|ahead| stable.join(&ahead.stable));
        stable
    }

    /// Estimated heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.known.memory() + self.deferred.memory()
    }

    /// The part of [`StripeMeta::memory`] that is deferred writes.
    pub(crate) fn deferred_memory(&self) -> usize {
        self.deferred.memory()
    }

    /// Whether it was looked at, or may have to be.
    pub(crate) fn len(&self) -> usize {
        self.known.len() + self.deferred.len()
    }
}

/// See the module.
pub(crate) struct CrdtState {
    /// Each region has some shards only, and records of each are numbered by themselves.
    is_divided: bool,
    known: Mutex<CausalContext>,
    tables: [OnceLock<Box<[Mutex<StripeMeta>]>>; TABLES as usize],
    handler: Mutex<Handler>,
    pub(crate) compile: OnceLock<Compile>,
    conflicts: Mutex<Conflicts>,
    /// Shards that are about to go: others decide by now what of them has expired or is evicted.
    leaving: AtomicU64,
    /// While the log is replayed behind a snapshot: keys whose state there has all records up to this one.
    recalled: Mutex<SnapshotLsns>,
    pub(crate) usage: Usage,
}

/// For keys whose metadata came from a snapshot, the last record that it reflects.
#[derive(Default)]
struct SnapshotLsns {
    keys: BTreeMap<(Table, Box<[u8]>), Lsn>,
    /// At least the greatest LSN in `keys`. Once the log has passed it, the map is obsolete.
    last: Lsn,
}

/// What is known of who holds what.
pub(crate) struct CausalContext {
    /// Who numbers this region's records.
    pub(crate) origin: Origin,
    /// When the last one was made, of each shard.
    last: [Hlc; SHARDS as usize + 1],
    /// Their numbers in the log, or that of the record with which this one began to number them.
    last_lsns: [Lsn; SHARDS as usize + 1],
    /// Records of all others that are held here.
    pub(crate) merged: VersionVector,
    /// What this region has vouched for.
    pub(crate) acked: VersionVector,
    /// What everybody is known to hold.
    pub(crate) held: VersionVector,
    /// What everybody is known to know that of.
    pub(crate) stable: VersionVector,
    /// As much of that is forgotten.
    compacted: VersionVector,
    /// The same of all stripes that are ahead.
    pub(crate) ahead: PartialSync,
    /// Where the log says how the region stands.
    pub(crate) resume_points: ResumePoints,
    /// What lies here, where data is divided.
    pub(crate) holdings: ShardOwnership,
}

impl CausalContext {
    fn new(origin: Origin, holdings: ShardOwnership) -> CausalContext {
        let (merged, held, stable, compacted, ahead) = Default::default();
        let (last, acked, resume_points) =
            ([Hlc(0); _], VersionVector::default(), ResumePoints::default());
        let last_lsns = [Lsn::ZERO; _];
        CausalContext {
            origin,
            last,
            last_lsns,
            merged,
            acked,
            held,
            stable,
            compacted,
            ahead,
            resume_points,
            holdings,
        }
    }

    /// This lies here from now on. What was held of anything else counts no more. Whether anything has gone.
    fn set_ownership(&mut self, holdings: ShardOwnership) -> bool {
        let before = std::mem::replace(&mut self.holdings, holdings);
        if before == holdings {
            return false;
        }
        let shards = holdings.all();
        let clocks = [&mut self.merged, &mut self.acked, &mut self.held, &mut self.stable];
        clocks.into_iter().for_each(|clock| *clock = clock.within(shards));
        let PartialSync { clock, stable } = &mut self.ahead;
        (*clock, *stable) = (clock.within(shards), stable.within(shards));
        let last = (0..).zip(&mut self.last);
        let others = last.filter(|(shard, _)| !shards.has(ShardId(*shard)));
        others.for_each(|(_, last)| *last = Hlc(0));
        !holdings.merges().includes(before.merges())
    }

    /// What is settled, with what others have said of that whose state is here by now; `clock` is what is held.
    pub(crate) fn stable(&self, clock: &VersionVector) -> VersionVector {
        let mut stable = self.stable.clone();
        if clock.includes(&self.ahead.clock) {
            stable.join(&self.ahead.stable);
        }
        stable
    }

    /// All that this covers is here.
    pub(crate) fn hold(&mut self, clock: &VersionVector) {
        for end in clock.ends() {
            match self.is_own(end) {
                false => self.merged.advance(end),
                // Of a shard that has come back. What is common to all never leaves: who lacks records of that has lost them.
                true if end.origin.shard() != ShardId(0) => self.advance(end),
                true => {}
            }
        }
    }

    fn is_own(&self, dot: Dot) -> bool {
        dot.origin.in_shard(ShardId(0)) == self.origin
    }

    /// The last record that this region has made of each shard, ascending.
    fn own_ends(&self) -> impl Iterator<Item = Dot> {
        let ends = (0..).zip(self.last).filter(|(_, stamp)| *stamp > Hlc(0));
        ends.map(|(shard, stamp)| Dot { stamp, origin: self.origin.in_shard(ShardId(shard)) })
    }

    /// This region has made a record.
    fn advance(&mut self, dot: Dot) {
        if let Some(last) = self.last.get_mut(dot.origin.shard().0 as usize) {
            *last = dot.stamp.max(*last);
        }
    }

    pub(crate) fn clock(&self) -> VersionVector {
        let mut clock = self.merged.clone();
        self.own_ends().for_each(|end| clock.advance(end));
        clock
    }

    /// The last record that is held of an origin.
    pub(crate) fn end(&self, origin: Origin) -> Hlc {
        let is_own = origin.in_shard(ShardId(0)) == self.origin;
        let own = self.last.get(origin.shard().0 as usize).filter(|_| is_own);
        self.merged.end(origin).max(own.copied().unwrap_or_default())
    }

    /// What is held of some shards.
    pub(crate) fn clock_within(&self, shards: Shards) -> VersionVector {
        let mut clock = self.merged.within(shards);
        let own = self.own_ends().filter(|end| shards.has(end.origin.shard()));
        own.for_each(|end| clock.advance(end));
        clock
    }
}

impl CrdtState {
    /// Data is divided if there are `holdings`.
    pub(crate) fn new(origin: Origin, holdings: Option<ShardOwnership>) -> CrdtState {
        let (is_divided, holdings) = (holdings.is_some(), holdings.unwrap_or_default());
        let known = Mutex::new(CausalContext::new(origin, holdings));
        let (tables, handler, compile, conflicts, recalled) = Default::default();
        let (leaving, usage) = Default::default();
        CrdtState {
            is_divided,
            known,
            tables,
            handler,
            compile,
            conflicts,
            leaving,
            recalled,
            usage,
        }
    }

    /// What lies here. None: data is not divided.
    pub(crate) fn holdings(&self) -> Option<ShardOwnership> {
        self.is_divided.then(|| self.known().holdings)
    }

    pub(crate) fn is_divided(&self) -> bool {
        self.is_divided
    }

    /// The shard that records of a stripe are numbered in.
    #[inline]
    pub(crate) fn shard_of(&self, stripe: usize) -> ShardId {
        if self.is_divided { shard_of_stripe(stripe) } else { ShardId(0) }
    }

    /// What clocks have to say of a stripe.
    pub(crate) fn about(&self, stripe: usize) -> Shards {
        Shards::COMMON.with(self.shard_of(stripe).into())
    }

    /// Forgets everything, as if new.
    pub(crate) fn reset(&self) {
        let mut known = self.known();
        *known = CausalContext::new(known.origin, known.holdings);
        drop(known);
        for keys in self.tables.iter().filter_map(OnceLock::get).flatten() {
            *self.usage.lock(keys) = StripeMeta::default();
        }
        *lock(&self.recalled) = SnapshotLsns::default();
        *self.handler() = Handler::default();
        *self.conflicts() = Conflicts::default();
    }

    pub(crate) fn handler(&self) -> MutexGuard<'_, Handler> {
        lock(&self.handler)
    }

    pub(crate) fn conflicts(&self) -> MutexGuard<'_, Conflicts> {
        lock(&self.conflicts)
    }

    /// A [`Note::Handler`] says who decides, unless a later record has. Whether that is new.
    pub(crate) fn install_handler(&self, note: &Note<'_>) -> bool {
        let new = Handler::new(note, self.compile.get());
        let mut handler = self.handler();
        let is_new = new.as_ref().is_some_and(|new| new.set_by > handler.set_by);
        new.into_iter().filter(|_| is_new).for_each(|new| *handler = new);
        is_new
    }

    /// What a snapshot has of a key, with all records up to this one.
    pub(crate) fn recall(&self, table: Table, stripe: usize, key: &[u8], dots: DotMap, lsn: Lsn) {
        if !dots.is_empty() {
            self.keys(table, stripe).known.update(key, |stored| *stored = dots);
        }
        let mut recalled = lock(&self.recalled);
        recalled.keys.insert((table, key.into()), lsn);
        recalled.last = recalled.last.max(lsn);
    }

    /// Whether a snapshot that was loaded has what this record did to a key.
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

    /// Starts to bring the keys of a stripe into the cache.
    pub(crate) fn prefetch(&self, table: Table, stripe: usize) {
        let keys = self.tables[usize::from(table)].get().and_then(|table| table.get(stripe));
        keys.iter().for_each(|keys| prefetch_all(std::slice::from_ref(*keys)));
    }

    /// The same for where the next write to it is put off, once these are there.
    pub(crate) fn prefetch_deferred(&self, table: Table, stripe: usize) {
        let keys = self.tables[usize::from(table)].get().and_then(|table| table.get(stripe));
        keys.and_then(try_lock).iter().for_each(|keys| keys.deferred.prefetch());
    }

    pub(crate) fn keys(&self, table: Table, stripe: usize) -> StripeMetaGuard<'_> {
        let table = self.tables[usize::from(table)]
            .get_or_init(|| (0..STRIPES).map(|_| Mutex::default()).collect());
        self.usage.lock(&table[stripe])
    }

    /// The name of the record that this region has made at this time in a shard.
    pub(crate) fn name(&self, stamp: Hlc, shard: ShardId) -> Dot {
        let mut known = self.known();
        let dot = Dot { stamp, origin: known.origin.in_shard(shard) };
        known.advance(dot);
        dot
    }

    /// See [`Keyspace::set_leaving`].
    ///
    /// [`Keyspace::set_leaving`]: crate::Keyspace::set_leaving
    pub(crate) fn leaving(&self) -> &AtomicU64 {
        &self.leaving
    }

    /// The last record of this reign's epoch that is common to all shards.
    pub(crate) fn last_common(&self) -> Hlc {
        let known = self.known();
        known.clock().end(known.origin)
    }

    /// Numbers a record of this region, of these shards: whoever sees the number sees the record in the region's clock.
    pub(crate) fn number(&self, shards: Shards, number: impl FnOnce() -> Stamp) -> Stamp {
        let mut known = self.known();
        let stamp = number();
        for shard in shards.iter() {
            known.last[shard.0 as usize] = stamp.hlc;
            known.last_lsns[shard.0 as usize] = stamp.lsn;
        }
        stamp
    }

    /// The last records that this region has made, and what `end` says behind that.
    pub(crate) fn written(&self, end: impl FnOnce() -> Lsn) -> LastWrites {
        let known = self.known();
        LastWrites { own: known.last_lsns, end: end() }
    }

    /// Numbers something else, and says what is held with all records that are numbered before it.
    pub(crate) fn number_behind(&self, number: impl FnOnce() -> Stamp) -> (VersionVector, Stamp) {
        let known = self.known();
        (known.clock(), number())
    }

    /// What this region holds.
    pub(crate) fn clock(&self) -> VersionVector {
        self.known().clock()
    }

    /// What is held here of some shards.
    pub(crate) fn clock_within(&self, shards: Shards) -> VersionVector {
        self.known().clock_within(shards)
    }

    /// What may have been seen here of any key of some shards.
    pub(crate) fn seen(&self, shards: Shards) -> VersionVector {
        let known = self.known();
        let mut seen = known.clock_within(shards);
        seen.join(&known.ahead.clock.within(shards));
        seen
    }

    /// What is held of some stripes, and not of others.
    pub(crate) fn ahead(&self) -> VersionVector {
        self.known().ahead.clock.clone()
    }

    /// This is how the region stands from here on; `lsn` is the record that says so, if it is in the log.
    pub(crate) fn record_progress(&self, lsn: Option<Lsn>, progress: &RegionProgress) {
        let RegionProgress { origin, clock, acked, held, stable, holdings } = progress;
        let (mut known, origin) = (self.known(), *origin);
        if known.origin != origin {
            let own: Vec<Dot> = known.own_ends().collect();
            own.into_iter().for_each(|end| known.merged.advance(end));
            (known.origin, known.last) = (origin, [Hlc(0); _]);
            known.last_lsns = [lsn.unwrap_or_default(); _];
        }
        for end in clock.ends() {
            if known.is_own(end) { known.advance(end) } else { known.merged.advance(end) }
        }
        known.acked.join(acked);
        known.held.join(held);
        known.stable.join(stable);
        let has_strays = self.is_divided && known.set_ownership(*holdings);
        if let Some(lsn) = lsn {
            // Stripes that are ahead have changes behind them that nobody has who holds only the rest.
            let mut held = clock.clone();
            held.join(&known.ahead.clock);
            known.resume_points.add(lsn, held);
        }
        drop(known);
        let mut recalled = lock(&self.recalled);
        if lsn > Some(recalled.last) {
            *recalled = SnapshotLsns::default();
        }
        if has_strays {
            // Here, not where the keys are deleted: whoever plays the log back does the same.
            let is_stray = |stripe: &usize| !holdings.merges().has(shard_of_stripe(*stripe));
            let recalled = &recalled.keys;
            for (table, stripes) in (0..TABLES).zip(&self.tables) {
                let Some(stripes) = stripes.get() else { continue };
                for stripe in (0..STRIPES).filter(is_stray) {
                    let mut keys = self.usage.lock(&stripes[stripe]);
                    let mut known = std::mem::take(&mut *keys).known;
                    // It may have come back before the snapshot that was loaded.
                    let is_later = |key: &[u8]| {
                        recalled.get(&(table, key.into())).is_some_and(|known| lsn <= Some(*known))
                    };
                    known.retain(|key, _| is_later(key));
                    keys.known = known;
                }
            }
        }
    }

    /// Forgets what everybody knows to be held by everybody, if that is more than when this was done last.
    pub(crate) fn compact(&self) {
        let mut known = self.known();
        let clock = known.clock();
        // What it says to be settled is in the log by then.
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
        drop(known);
        for keys in self.tables.iter().filter_map(OnceLock::get).flatten() {
            let mut keys = self.usage.lock(keys);
            keys.compact(&stable);
            keys.ahead.take_if(|ahead| is_known(ahead, &stable));
        }
    }

    /// About how many keys something is remembered of.
    pub(crate) fn len(&self) -> usize {
        let tables = self.tables.iter().filter_map(OnceLock::get);
        tables.flat_map(|table| table.iter().map(|keys| lock(keys).len())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_others_call_settled_counts_once_all_of_their_state_is_here() {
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
    fn what_came_as_state_stands_before_no_record_until_it_is_held() {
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
        assert_eq!(crdt.written(|| Lsn(9)).last(), Lsn::ZERO, "the same one goes on");
        crdt.record_progress(Some(Lsn(9)), &RegionProgress { origin: Origin(3), ..progress });
        assert_eq!(crdt.written(|| Lsn(9)).of(ShardId(2)), Lsn(9), "another reign has begun");
        assert_eq!(crdt.known().resume_points.reached_by(&held, Shards::ALL), None);
        held.advance(dot(2, 7));
        assert_eq!(crdt.known().resume_points.reached_by(&held, Shards::ALL), Some(Lsn(9)));
    }
}
