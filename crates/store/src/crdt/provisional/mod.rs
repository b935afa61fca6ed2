//! Tracks the records that a change of primary can still void (ADR 76).
//!
//! A record is *provisional* if a primary wrote it for a conditional command, or if it builds on
//! such a record. It is listed here by key until a majority has confirmed it. A key is *tainted* if
//! this replica has applied a record that the partition's [`Lineage`] voids, or has skipped a valid
//! one. Only another replica's state of the key corrects that.
//!
//! Invariants: a write is listed before its stripe is unlocked, and stays listed while it is
//! tainted. The atomics change only under the lock, which is taken after all others.

#[cfg(test)]
mod tests;
mod undone;
mod write;

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use trefoil_clock::{Dot, Lsn, SHARDS, ShardId, Shards, VersionVector};

use super::{Fate, Lineage};
use crate::catalog::{Catalog, Namespace};
use crate::key::STRIPES;
use crate::record::codec::Table;
use crate::sync::{Mutex, MutexGuard, lock};
pub use undone::{Basis, KeyHistory, Undone, Validity};
use write::INCOMPLETE;
pub(crate) use write::{Part, ProvisionalWrite};

const SLOTS: usize = SHARDS as usize + 1;
/// Follows the partition's number in the name of its lineage in [`Namespace::Primaries`].
pub(crate) const LINEAGE: u8 = 1;

/// A key and its table.
pub type KeyName = (Table, Box<[u8]>);

#[derive(Default)]
struct Partition {
    /// The term of the newest claim.
    claimed: Option<Dot>,
    /// Its term never decreases.
    lineage: Option<Lineage>,
    /// The local log has the lineage by this record.
    lineage_lsn: Lsn,
    /// Ascending by LSN.
    writes: VecDeque<ProvisionalWrite>,
    /// The number of tainted `writes`. None is confirmed while there are any.
    tainted: usize,
}

impl Partition {
    fn term(&self) -> Option<Dot> {
        self.lineage.as_ref().map(|it| it.term)
    }

    /// The term in which records can be confirmed: no election is open, and no key is tainted.
    fn open_term(&self) -> Option<Dot> {
        self.term().filter(|term| self.claimed == Some(*term) && self.tainted == 0)
    }
}

/// The provisional records of a replica, and the lineages that decide about them.
pub struct Provisional {
    partitions: Mutex<Vec<Partition>>,
    /// The version of [`Namespace::Primaries`] that `partitions` reflects.
    version: AtomicU64,
    /// Sets of partitions: those with a lineage, with a later claim, with listed writes, and with
    /// tainted keys.
    led: AtomicU64,
    contested: AtomicU64,
    unconfirmed: AtomicU64,
    tainted: AtomicU64,
    /// The partitions in which this replica and a record's writer are a majority.
    paired: AtomicU64,
    /// Every member stores all partitions, so that one lineage decides about a record on several.
    is_shared: AtomicBool,
    /// By partition, the LSN of the first listed write.
    first: [AtomicU64; SLOTS],
    /// By stripe, the number of listed writes.
    listed: Box<[AtomicU32]>,
    /// The number of corrected keys, and by partition its value at the last correction.
    corrections: AtomicU64,
    corrected_at: [AtomicU64; SLOTS],
    /// The last local record that a replay would list.
    last: AtomicU64,
    voided: AtomicU64,
    undone: Undone,
}

impl Default for Provisional {
    fn default() -> Provisional {
        let [version, led, contested, unconfirmed, tainted, paired, corrections, last, voided] =
            Default::default();
        Provisional {
            partitions: Mutex::new((0..SLOTS).map(|_| Partition::default()).collect()),
            version,
            led,
            contested,
            unconfirmed,
            tainted,
            paired,
            is_shared: AtomicBool::new(true),
            first: [const { AtomicU64::new(u64::MAX) }; _],
            listed: (0..STRIPES).map(|_| AtomicU32::new(0)).collect(),
            corrections,
            corrected_at: [const { AtomicU64::new(0) }; _],
            last,
            voided,
            undone: Undone::default(),
        }
    }
}

fn partitions_in(set: &AtomicU64) -> Shards {
    Shards::of_bits(set.load(SeqCst))
}

fn set_member(set: &AtomicU64, partition: ShardId, is_member: bool) {
    if partitions_in(set).has(partition) != is_member {
        set.fetch_xor(Shards::from(partition).bits(), SeqCst);
    }
}

/// What workers and the replication layer read without the lock.
impl Provisional {
    /// The partitions that have a lineage, and so can have provisional records.
    #[inline]
    #[must_use]
    pub fn led(&self) -> Shards {
        partitions_in(&self.led)
    }

    /// The partitions with a claim that is later than their lineage.
    #[inline]
    #[must_use]
    pub fn contested(&self) -> Shards {
        partitions_in(&self.contested)
    }

    /// The partitions with provisional records.
    #[inline]
    #[must_use]
    pub fn unconfirmed(&self) -> Shards {
        partitions_in(&self.unconfirmed)
    }

    /// The partitions with tainted keys.
    #[inline]
    #[must_use]
    pub fn tainted(&self) -> Shards {
        partitions_in(&self.tainted)
    }

    /// The last local record before which none in `partitions` is provisional.
    #[inline]
    #[must_use]
    pub fn confirmed(&self, partitions: Shards) -> Lsn {
        let first =
            |partition: ShardId| self.first[partition.0 as usize].load(SeqCst).saturating_sub(1);
        Lsn(self.unconfirmed().among(partitions).iter().map(first).min().unwrap_or(u64::MAX))
    }

    /// The number of keys that were corrected. It rises before [`Provisional::confirmed`] passes
    /// their void records.
    #[inline]
    #[must_use]
    pub fn corrections(&self) -> u64 {
        self.corrections.load(SeqCst)
    }

    /// The partitions with a correction since there were `before` of them.
    #[must_use]
    pub fn corrected_since(&self, before: u64) -> Shards {
        let is_later =
            |partition: &ShardId| self.corrected_at[partition.0 as usize].load(SeqCst) > before;
        Shards::ALL.iter().filter(is_later).collect()
    }

    /// The number of remote records that this process has skipped as void, counted per partition.
    #[must_use]
    pub fn voided(&self) -> u64 {
        self.voided.load(Relaxed)
    }

    /// Names the partitions in which a record is confirmed once this replica and its writer have
    /// it, and says whether every member stores all partitions.
    pub fn set_placement(&self, paired: Shards, is_shared: bool) {
        self.paired.store(paired.bits(), Relaxed);
        self.is_shared.store(is_shared, Relaxed);
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared.load(Relaxed)
    }

    /// Whether a key of a locked stripe has a provisional write.
    #[inline]
    pub(crate) fn is_listed(&self, stripe: u16) -> bool {
        self.listed[usize::from(stripe)].load(Relaxed) > 0
    }

    /// The last local record that a replay would list.
    pub(crate) fn last(&self) -> Lsn {
        Lsn(self.last.load(Relaxed))
    }
}

/// Lineages.
impl Provisional {
    /// Adopts the catalog's claims and lineages. `end` is the last record in the local log.
    pub(crate) fn follow(&self, catalog: &Catalog, end: Lsn) {
        let version = catalog.version(Namespace::Primaries);
        if self.version.load(SeqCst) == version || self.version.swap(version, SeqCst) == version {
            return;
        }
        let (mut claims, mut lineages) = ([None; SLOTS], vec![None; SLOTS]);
        catalog.visit(Namespace::Primaries, |name, dot, value| match *name {
            [at] if usize::from(at) < SLOTS => claims[usize::from(at)] = Some(dot),
            [at, LINEAGE] if usize::from(at) < SLOTS => {
                lineages[usize::from(at)] = Lineage::of_bytes(dot, value).ok();
            }
            _ => {}
        });
        let mut partitions = self.lock();
        for (id, (claimed, lineage)) in Shards::ALL.iter().zip(claims.into_iter().zip(lineages)) {
            let partition = &mut partitions[id.0 as usize];
            partition.claimed = claimed;
            if partition.lineage != lineage {
                debug_assert!(
                    lineage.as_ref().is_none_or(|it| partition.term() <= Some(it.term)),
                    "a replica follows the lineage of the highest term"
                );
                for write in &mut partition.writes {
                    write.follow(lineage.as_ref());
                }
                partition.tainted = partition.writes.iter().filter(|it| it.is_tainted).count();
                partition.lineage = lineage;
                partition.lineage_lsn = end;
            }
            self.publish(id, partition);
        }
    }

    pub(crate) fn lineage(&self, partition: ShardId) -> Option<Lineage> {
        self.lock()[partition.0 as usize].lineage.clone()
    }

    /// The term of the newest claim on a partition.
    #[must_use]
    pub fn claimed(&self, partition: ShardId) -> Option<Dot> {
        self.lock()[partition.0 as usize].claimed
    }

    pub(crate) fn is_void(&self, dot: Dot, term: Dot) -> bool {
        let lineage = &self.lock()[dot.origin.shard().0 as usize].lineage;
        lineage.as_ref().is_some_and(|it| it.fate(dot, term) == Fate::Void)
    }

    /// Groups `spans` by the term of a new record, given this node's own term in each partition. In
    /// a tainted partition, the record may build on a void one, and gets a term that no lineage
    /// has.
    pub(crate) fn terms_for(
        &self,
        spans: Shards,
        own: impl Fn(ShardId) -> Option<Dot>,
        out: &mut Vec<(Dot, Shards)>,
    ) {
        let partitions = self.lock();
        let is_tainted = !self.tainted().among(spans).is_empty();
        for id in spans.iter() {
            let Some(current) = partitions[id.0 as usize].term() else { continue };
            let term = if is_tainted { Dot::STABLE } else { own(id).unwrap_or(current) };
            match out.iter_mut().find(|(other, _)| *other == term) {
                Some((_, group)) => *group = group.with(id.into()),
                None => out.push((term, id.into())),
            }
        }
    }

    /// The partitions that need a new term before their records can be confirmed: an election was
    /// not finished, or a record that arrived by `before` lacks a part.
    #[must_use]
    pub fn undecided(&self, before: Lsn) -> Shards {
        let is_incomplete =
            |id: &ShardId| self.confirmed((*id).into()) < before && self.may_be_incomplete(*id);
        self.contested().with(self.unconfirmed().iter().filter(is_incomplete).collect())
    }

    /// Whether a key is tainted, or a record was skipped under a lineage that is not confirmed. No
    /// record may then become causally stable.
    #[must_use]
    pub fn has_open_void(&self) -> bool {
        let is_open = |it: &ProvisionalWrite| it.is_tainted || !it.is_applied;
        self.lock().iter().any(|partition| partition.writes.iter().any(is_open))
    }
}

/// The list of writes.
impl Provisional {
    pub(crate) fn add(&self, writes: impl IntoIterator<Item = ProvisionalWrite>) {
        let mut partitions = self.lock();
        writes.into_iter().for_each(|write| self.insert(&mut partitions, write));
    }

    /// Lists the keys of a remote record, unless it is confirmed by being here.
    pub(crate) fn add_remote<'k>(
        &self,
        part: Part,
        is_complete: bool,
        keys: impl Iterator<Item = (Table, &'k [u8])>,
    ) {
        let (mut partitions, id) = (self.lock(), part.dot.origin.shard());
        self.last.fetch_max(part.lsn.0, Relaxed);
        // The record's causal context shows that its writer knew no later claim either.
        let is_confirmed = is_complete
            && partitions_in(&self.paired).has(id)
            && partitions[id.0 as usize].open_term() == Some(part.term);
        if !is_confirmed {
            keys.for_each(|key| self.insert(&mut partitions, part.write(key, is_complete)));
        }
        let others = part.spans.among(self.unconfirmed()).without(id.into());
        for id in others.iter().filter(|_| is_complete) {
            let dot = Dot { origin: part.dot.origin.in_shard(id), ..part.dot };
            let partition = &mut partitions[id.0 as usize];
            if is_confirmed {
                self.remove(id, partition, |it| it.dot == dot && !it.is_tainted);
            } else {
                partition
                    .writes
                    .iter_mut()
                    .filter(|it| it.dot == dot)
                    .for_each(|it| it.needs = part.lsn);
            }
        }
    }

    pub(crate) fn on_voided(&self) {
        self.voided.fetch_add(1, Relaxed);
    }

    /// A majority has the local log up to `agreed`, and knows no later claim than this replica.
    /// `is_complete` checks a record's parts, and `end` is the last local record. Returns whether
    /// any write was confirmed.
    pub(crate) fn confirm(
        &self,
        id: ShardId,
        agreed: Lsn,
        end: Lsn,
        is_complete: impl Fn(Part) -> bool,
    ) -> bool {
        let partition = &mut self.lock()[id.0 as usize];
        if partition.writes.front().is_some_and(|it| it.needs == INCOMPLETE) {
            let waiting = partition.writes.iter_mut().filter(|it| it.needs == INCOMPLETE);
            waiting.filter(|it| is_complete(it.part())).for_each(|it| it.needs = end);
        }
        if partition.open_term().is_none() || agreed < partition.lineage_lsn {
            return false;
        }
        let before = partition.writes.len();
        while let Some(write) = partition.writes.pop_front_if(|it| it.needs <= agreed.min(end)) {
            debug_assert!(!write.is_tainted, "a tainted write is never confirmed");
            self.listed[usize::from(write.stripe)].fetch_sub(1, Relaxed);
        }
        self.publish(id, partition);
        partition.writes.len() < before
    }

    /// Whether a listed record of `id` may lack a part.
    pub(crate) fn may_be_incomplete(&self, id: ShardId) -> bool {
        self.lock()[id.0 as usize].writes.front().is_some_and(|it| it.needs == INCOMPLETE)
    }

    /// The position that a majority must acknowledge to confirm all writes of each partition.
    #[must_use]
    pub fn awaited(&self) -> Vec<(ShardId, Lsn)> {
        let partitions = self.lock();
        let awaited = |id: ShardId| {
            let partition = &partitions[id.0 as usize];
            let ends = [partition.writes.front()?, partition.writes.back()?];
            let needs = ends.map(|it| if it.needs == INCOMPLETE { it.lsn } else { it.needs });
            Some((id, needs[0].max(needs[1]).max(partition.lineage_lsn)))
        };
        self.unconfirmed().iter().filter_map(awaited).collect()
    }

    /// Forgets the writes that are causally stable, or not in the `stored` partitions.
    pub(crate) fn forget_stable(&self, stable: &VersionVector, stored: Shards) {
        self.forget(|it| {
            !stored.has(it.dot.origin.shard()) || (!it.is_tainted && stable.covers(it.dot))
        });
    }

    /// Forgets the writes that `is_over` accepts.
    pub(crate) fn forget(&self, is_over: impl Fn(&ProvisionalWrite) -> bool) {
        let mut partitions = self.lock();
        for id in self.unconfirmed().iter() {
            self.remove(id, &mut partitions[id.0 as usize], &is_over);
        }
    }

    /// Forgets everything but the counters.
    pub(crate) fn reset(&self) {
        self.forget(|_| true);
        self.undone.clear();
        self.lock().fill_with(Partition::default);
        [&self.version, &self.led, &self.contested, &self.last]
            .into_iter()
            .for_each(|it| it.store(0, SeqCst));
    }

    /// Copies the writes of `partitions` that `is_wanted` accepts.
    pub(crate) fn writes(
        &self,
        partitions: Shards,
        is_wanted: impl Fn(&ProvisionalWrite) -> bool,
    ) -> Vec<ProvisionalWrite> {
        let all = self.lock();
        let writes = partitions.iter().flat_map(|id| &all[id.0 as usize].writes);
        writes.filter(|it| is_wanted(it)).cloned().collect()
    }

    pub(crate) fn has_key(&self, id: ShardId, key: (Table, &[u8])) -> bool {
        self.lock()[id.0 as usize].writes.iter().any(|it| it.name() == key)
    }

    /// The last listed record of the origin of `dot` that writes a stripe.
    pub(crate) fn last_of(&self, dot: Dot, stripe: u16) -> Option<Dot> {
        let writes = &self.lock()[dot.origin.shard().0 as usize].writes;
        let is_its = |it: &&ProvisionalWrite| it.stripe == stripe && it.dot.origin == dot.origin;
        writes.iter().rfind(is_its).map(|it| it.dot)
    }

    /// The tainted keys of `partitions`.
    #[must_use]
    pub fn tainted_keys(&self, partitions: Shards) -> BTreeSet<KeyName> {
        let writes = self.writes(partitions.among(self.tainted()), |it| it.is_tainted);
        writes.into_iter().map(|it| (it.table, it.key)).collect()
    }

    /// Whether a key of the partition `id` is tainted.
    #[must_use]
    pub fn is_tainted(&self, id: ShardId, key: (Table, &[u8])) -> bool {
        self.tainted().has(id)
            && self.lock()[id.0 as usize].writes.iter().any(|it| it.is_tainted && it.name() == key)
    }

    /// The first `max` tainted keys of `partitions` that follow `after`, in order.
    #[must_use]
    pub fn tainted_after(
        &self,
        partitions: Shards,
        after: Option<&KeyName>,
        max: usize,
    ) -> Vec<KeyName> {
        self.tainted_keys(partitions).into_iter().filter(|it| Some(it) > after).take(max).collect()
    }

    /// A key's writes as they are once its state agrees with the lineage.
    pub(crate) fn corrected(&self, id: ShardId, key: (Table, &[u8])) -> Vec<ProvisionalWrite> {
        let writes = self.writes(id.into(), |it| it.name() == key).into_iter();
        let correct = |it: ProvisionalWrite| {
            Part { is_applied: it.is_applied != it.is_tainted, ..it.part() }.write(key, false)
        };
        writes.map(correct).collect()
    }

    /// The local record `at` has given a key the state that `writes` describes.
    pub(crate) fn replace(
        &self,
        id: ShardId,
        key: (Table, &[u8]),
        at: Lsn,
        writes: Vec<ProvisionalWrite>,
    ) {
        let mut partitions = self.lock();
        self.corrected_at[id.0 as usize].store(self.corrections() + 1, SeqCst);
        self.corrections.fetch_add(1, SeqCst);
        let partition = &mut partitions[id.0 as usize];
        let is_old = |it: &ProvisionalWrite| it.name() == key;
        let old = partition.writes.iter().filter(|it| is_old(it));
        self.undone.on_corrected(id, key, at, old, &writes);
        // Nothing is published in between, so no reply passes the new writes.
        self.unlist(partition, is_old);
        writes.into_iter().for_each(|write| self.list(partition, write));
        self.publish(id, partition);
    }

    fn insert(&self, partitions: &mut [Partition], write: ProvisionalWrite) {
        let id = write.dot.origin.shard();
        let partition = &mut partitions[id.0 as usize];
        let is_first = partition.writes.front().is_none_or(|first| write.lsn < first.lsn);
        self.list(partition, write);
        if is_first || partition.tainted > 0 {
            self.publish(id, partition);
        }
    }

    fn remove(
        &self,
        id: ShardId,
        partition: &mut Partition,
        is_over: impl Fn(&ProvisionalWrite) -> bool,
    ) {
        self.unlist(partition, is_over);
        self.publish(id, partition);
    }

    fn list(&self, partition: &mut Partition, mut write: ProvisionalWrite) {
        write.follow(partition.lineage.as_ref());
        partition.tainted += usize::from(write.is_tainted);
        self.listed[usize::from(write.stripe)].fetch_add(1, Relaxed);
        self.last.fetch_max(write.lsn.0, Relaxed);
        if partition.writes.back().is_none_or(|last| last.lsn <= write.lsn) {
            return partition.writes.push_back(write);
        }
        let at = partition.writes.partition_point(|it| it.lsn <= write.lsn);
        partition.writes.insert(at, write);
    }

    fn unlist(&self, partition: &mut Partition, is_over: impl Fn(&ProvisionalWrite) -> bool) {
        partition.writes.retain(|write| {
            let is_over = is_over(write);
            if is_over {
                partition.tainted -= usize::from(write.is_tainted);
                self.listed[usize::from(write.stripe)].fetch_sub(1, Relaxed);
            }
            !is_over
        });
        debug_assert_eq!(
            partition.tainted,
            partition.writes.iter().filter(|it| it.is_tainted).count(),
            "all tainted writes are counted"
        );
        if partition.writes.is_empty() {
            partition.writes.shrink_to(1_024);
        }
    }

    fn publish(&self, id: ShardId, partition: &Partition) {
        let first = partition.writes.front().map_or(u64::MAX, |it| it.lsn.0);
        self.first[id.0 as usize].store(first, SeqCst);
        set_member(&self.unconfirmed, id, !partition.writes.is_empty());
        set_member(&self.tainted, id, partition.tainted > 0);
        set_member(&self.led, id, partition.lineage.is_some());
        set_member(
            &self.contested,
            id,
            partition.term().is_some_and(|it| partition.claimed != Some(it)),
        );
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Partition>> {
        lock(&self.partitions)
    }
}
