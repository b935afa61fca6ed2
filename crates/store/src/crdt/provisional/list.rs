//! The list of provisional writes, as plain data. It decides nothing: the core in
//! `replication::leaderless::primary` says which writes are confirmed and which are tainted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Dot, Lsn, ShardId, Shards};

use super::{KeyName, ProvisionalWrite};

/// The provisional writes of a replica.
#[derive(Clone, Default)]
pub struct WriteList {
    /// Indexed by partition, up to the last one that was used.
    partitions: Vec<Partition>,
    /// The partitions that have a term.
    pub(super) led: Shards,
    unconfirmed: Shards,
    /// The partitions with tainted keys.
    known_tainted: Shards,
    /// The partitions with a write that may be tainted, and has not been judged since it was added.
    suspect: Shards,
    /// The partitions that may have a write without [`ProvisionalWrite::needs`].
    partial: Shards,
    /// The partitions whose first write has changed since [`super::Provisional`] published it.
    pub(super) moved: Shards,
    /// By stripe, the number of writes. Commands read it without the list's lock.
    pub(super) counts: Option<Arc<[AtomicU32]>>,
}

#[derive(Clone, Default)]
struct Partition {
    /// The term of the lineage by which its writes were last judged.
    term: Option<Dot>,
    /// Ascending by LSN.
    queue: VecDeque<ProvisionalWrite>,
    /// While keys are corrected, the writes are kept here instead, so that no correction has to
    /// search the queue.
    by_key: BTreeMap<KeyName, Vec<ProvisionalWrite>>,
    /// At most the lowest LSN in `by_key`; `None` only if that is empty.
    by_key_first: Option<Lsn>,
    /// The keys of the tainted writes.
    tainted: BTreeSet<KeyName>,
}

impl Partition {
    fn writes(&self) -> impl Iterator<Item = &ProvisionalWrite> {
        self.by_key.values().flatten().chain(&self.queue)
    }

    fn first(&self) -> Option<Lsn> {
        self.queue.front().map(|it| it.part.lsn).into_iter().chain(self.by_key_first).min()
    }

    fn keep_by_key(&mut self) -> &mut BTreeMap<KeyName, Vec<ProvisionalWrite>> {
        self.by_key_first = self.first();
        for write in self.queue.drain(..) {
            self.by_key.entry(write.key.clone()).or_default().push(write);
        }
        &mut self.by_key
    }

    fn keep_in_order(&mut self) -> &mut VecDeque<ProvisionalWrite> {
        if self.by_key_first.take().is_some() {
            self.queue.extend(std::mem::take(&mut self.by_key).into_values().flatten());
            self.queue.make_contiguous().sort_by_key(|it| it.part.lsn);
        }
        &mut self.queue
    }
}

fn count(counts: Option<&Arc<[AtomicU32]>>, write: &ProvisionalWrite, change: i32) {
    if let Some(counts) = counts {
        counts[usize::from(write.stripe)].fetch_add(change.cast_unsigned(), Relaxed);
    }
}

fn set_member(set: &mut Shards, id: ShardId, is_member: bool) {
    *set = if is_member { set.with(id.into()) } else { set.without(id.into()) };
}

impl WriteList {
    /// The partitions with listed writes.
    #[must_use]
    pub fn unconfirmed(&self) -> Shards {
        self.unconfirmed
    }

    /// The partitions in which a key is tainted, or may be.
    #[must_use]
    pub fn tainted(&self) -> Shards {
        self.known_tainted.with(self.suspect)
    }

    /// The partitions that have to be [judged](WriteList::judge) again.
    #[must_use]
    pub fn suspect(&self) -> Shards {
        self.suspect
    }

    /// The partitions that may have a write without [`ProvisionalWrite::needs`].
    #[must_use]
    pub fn partial(&self) -> Shards {
        self.partial
    }

    /// The term of a partition's new provisional writes, unless they are a primary's.
    #[must_use]
    pub fn term(&self, id: ShardId) -> Option<Dot> {
        self.get(id)?.term
    }

    /// The LSN of a partition's first write.
    #[must_use]
    pub fn first(&self, id: ShardId) -> Option<Lsn> {
        self.get(id)?.first()
    }

    /// The oldest and the newest write of a partition, unless its keys are being corrected.
    #[must_use]
    pub fn ends(&self, id: ShardId) -> Option<[&ProvisionalWrite; 2]> {
        let queue = &self.get(id)?.queue;
        Some([queue.front()?, queue.back()?])
    }

    /// The writes of `partitions`, in no particular order.
    pub fn writes(&self, partitions: Shards) -> impl Iterator<Item = &ProvisionalWrite> {
        let listed = partitions.among(self.unconfirmed).iter();
        listed.flat_map(|id| self.partitions[id.0 as usize].writes())
    }

    /// Whether a key has a tainted write.
    #[must_use]
    pub fn is_tainted(&self, id: ShardId, key: &KeyName) -> bool {
        self.get(id).is_some_and(|it| it.tainted.contains(key))
    }

    /// The first `max` tainted keys of `partitions` that follow `after`, in order.
    #[must_use]
    pub fn tainted_after(
        &self,
        partitions: Shards,
        after: Option<&KeyName>,
        max: usize,
    ) -> Vec<KeyName> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let of = |id: ShardId| self.partitions[id.0 as usize].tainted.range(range).take(max);
        let mut keys = Vec::from_iter(partitions.among(self.known_tainted).iter().flat_map(of));
        keys.sort();
        keys.into_iter().take(max).cloned().collect()
    }

    /// The number of tainted keys.
    #[must_use]
    pub fn tainted_len(&self) -> usize {
        self.partitions.iter().map(|it| it.tainted.len()).sum()
    }

    /// Lists a write that no lineage has judged.
    ///
    /// Every lineage accepts the writes of its own term. Any other write makes its partition
    /// suspect, which counts as tainted: a command could otherwise build on a void write, such as
    /// that of a script which ends just after its primary has learnt of a successor.
    pub fn add(&mut self, write: ProvisionalWrite) {
        let id = write.part.dot.origin.shard();
        if self.term(id).is_some_and(|term| write.part.term < term || !write.part.is_applied) {
            self.suspect = self.suspect.with(id.into());
        }
        self.add_judged(write);
    }

    /// Lists a write that was applied or skipped as the current lineage says.
    pub fn add_judged(&mut self, write: ProvisionalWrite) {
        let id = write.part.dot.origin.shard();
        self.on_added(id, &write);
        let queue = &mut self.get_mut(id).queue;
        let lsn = write.part.lsn;
        let mut at = queue.len();
        if queue.back().is_some_and(|last| lsn < last.part.lsn) {
            at = queue.partition_point(|it| it.part.lsn <= lsn);
        }
        queue.insert(at, write);
        if at == 0 {
            self.on_changed(id);
        }
    }

    /// Sets a partition's term, and has `judge` update the flags of each of its writes.
    pub fn judge(
        &mut self,
        id: ShardId,
        term: Option<Dot>,
        judge: impl FnMut(&mut ProvisionalWrite),
    ) {
        let partition = self.get_mut(id);
        partition.term = term;
        partition.keep_in_order().iter_mut().for_each(judge);
        let tainted = partition.queue.iter().filter(|it| it.is_tainted);
        partition.tainted = tainted.map(|it| it.key.clone()).collect();
        let is_partial = partition.queue.iter().any(|it| it.needs.is_none());
        set_member(&mut self.partial, id, is_partial);
        set_member(&mut self.led, id, term.is_some());
        set_member(&mut self.suspect, id, false);
        self.on_changed(id);
    }

    /// Removes a partition's oldest writes, as long as they need no more than `confirmed`. Returns
    /// whether there were any.
    pub fn confirm(&mut self, id: ShardId, confirmed: Lsn) -> bool {
        assert!(!self.tainted().has(id), "a tainted write is never confirmed");
        let Some(partition) = self.partitions.get_mut(id.0 as usize) else { return false };
        let queue = partition.keep_in_order();
        let before = queue.len();
        while let Some(write) = queue.pop_front_if(|it| it.needs.is_some_and(|it| it <= confirmed))
        {
            count(self.counts.as_ref(), &write, -1);
        }
        let has_confirmed = queue.len() < before;
        self.on_changed(id);
        has_confirmed
    }

    /// Removes the writes that `is_over` accepts.
    pub fn forget(&mut self, is_over: impl Fn(&ProvisionalWrite) -> bool) {
        for id in self.unconfirmed.iter() {
            let partition = &mut self.partitions[id.0 as usize];
            let mut was_tainted = false;
            let mut keeps = |write: &ProvisionalWrite| {
                let is_over = is_over(write);
                if is_over {
                    was_tainted |= write.is_tainted;
                    count(self.counts.as_ref(), write, -1);
                }
                !is_over
            };
            partition.queue.retain(&mut keeps);
            partition.by_key.retain(|_, writes| {
                writes.retain(&mut keeps);
                !writes.is_empty()
            });
            partition.by_key_first =
                partition.by_key.values().flatten().map(|it| it.part.lsn).min();
            if was_tainted {
                let tainted = partition.writes().filter(|it| it.is_tainted);
                partition.tainted = tainted.map(|it| it.key.clone()).collect();
            }
            self.on_changed(id);
        }
    }

    /// A key's writes as they are once its state agrees with the lineage.
    pub fn corrected(&mut self, id: ShardId, key: &KeyName) -> Vec<ProvisionalWrite> {
        let mut writes = self.get_mut(id).keep_by_key().get(key).cloned().unwrap_or_default();
        for write in &mut writes {
            write.part.is_applied ^= std::mem::take(&mut write.is_tainted);
            write.needs = write.needs.or((!write.part.is_applied).then_some(write.part.lsn));
        }
        writes
    }

    /// A key has got the state that `writes` describes. Returns the writes that it had.
    pub fn replace(
        &mut self,
        id: ShardId,
        key: KeyName,
        writes: Vec<ProvisionalWrite>,
    ) -> Vec<ProvisionalWrite> {
        writes.iter().for_each(|write| self.on_added(id, write));
        let partition = self.get_mut(id);
        partition.tainted.remove(&key);
        let old = partition.keep_by_key().remove(&key).unwrap_or_default();
        partition.by_key_first = writes.iter().map(|it| it.part.lsn).chain(partition.first()).min();
        if !writes.is_empty() {
            partition.by_key.insert(key, writes);
        }
        old.iter().for_each(|write| count(self.counts.as_ref(), write, -1));
        self.on_changed(id);
        old
    }

    fn on_added(&mut self, id: ShardId, write: &ProvisionalWrite) {
        assert!(!write.is_tainted, "only judging taints a write");
        count(self.counts.as_ref(), write, 1);
        if write.needs.is_none() {
            self.partial = self.partial.with(id.into());
        }
    }

    fn on_changed(&mut self, id: ShardId) {
        let partition = &mut self.partitions[id.0 as usize];
        let is_empty = partition.queue.is_empty() && partition.by_key.is_empty();
        if is_empty {
            partition.by_key_first = None;
            partition.queue.shrink_to(1_024);
            set_member(&mut self.suspect, id, false);
            set_member(&mut self.partial, id, false);
        }
        set_member(&mut self.unconfirmed, id, !is_empty);
        set_member(&mut self.known_tainted, id, !partition.tainted.is_empty());
        self.moved = self.moved.with(id.into());
    }

    fn get(&self, id: ShardId) -> Option<&Partition> {
        self.partitions.get(id.0 as usize)
    }

    fn get_mut(&mut self, id: ShardId) -> &mut Partition {
        let at = id.0 as usize;
        if self.partitions.len() <= at {
            self.partitions.resize_with(at + 1, Partition::default);
        }
        &mut self.partitions[at]
    }
}
