//! Lists the records that a change of primary can still void (ADR 76), for commands to consult.
//!
//! A record is *provisional* if a primary wrote it for a conditional command, or if it builds on
//! such a record. It is listed here by key until a majority has confirmed it. A key is *tainted* if
//! this replica has applied a void record to it, or has skipped a valid one. The core in
//! `replication::leaderless::primary` decides both.
//!
//! Invariants: a write is listed before its stripe is unlocked, and stays listed while it is
//! tainted. The atomics change only under the lock, which is taken after all others.

mod list;
mod undone;
mod write;

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use trefoil_clock::{Dot, Lsn, SHARDS, ShardId, Shards};

use crate::key::STRIPES;
use crate::record::codec::Table;
use crate::sync::{Mutex, lock};
pub use list::WriteList;
pub use undone::{Basis, KeyHistory, Undone, Validity};
pub use write::{Part, ProvisionalWrite};

const SLOTS: usize = SHARDS as usize + 1;

/// A key and its table.
pub type KeyName = (Table, Box<[u8]>);

/// The provisional writes of a replica, and the summaries that are read without their lock.
pub struct Provisional {
    list: Mutex<WriteList>,
    /// Sets of partitions; see the methods of the same names.
    led: AtomicU64,
    unconfirmed: AtomicU64,
    tainted: AtomicU64,
    unsettled: AtomicU64,
    /// Every member stores all partitions, so that one lineage decides about a record on several.
    is_shared: AtomicBool,
    /// By partition, the LSN of the first listed write.
    first: [AtomicU64; SLOTS],
    /// By stripe, the number of listed writes.
    listed: Arc<[AtomicU32]>,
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
        let [led, unconfirmed, tainted, unsettled, corrections, last, voided] = Default::default();
        let listed: Arc<[AtomicU32]> = (0..STRIPES).map(|_| AtomicU32::new(0)).collect();
        let mut list = WriteList::default();
        list.counts = Some(Arc::clone(&listed));
        Provisional {
            list: Mutex::new(list),
            led,
            unconfirmed,
            tainted,
            unsettled,
            is_shared: AtomicBool::new(true),
            first: [const { AtomicU64::new(u64::MAX) }; _],
            listed,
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

/// What workers and the replication layer read without the lock.
impl Provisional {
    /// The partitions that have had a primary, and so can have provisional records.
    #[inline]
    #[must_use]
    pub fn led(&self) -> Shards {
        partitions_in(&self.led)
    }

    /// The partitions with provisional records.
    #[inline]
    #[must_use]
    pub fn unconfirmed(&self) -> Shards {
        partitions_in(&self.unconfirmed)
    }

    /// See [`WriteList::tainted`].
    #[inline]
    #[must_use]
    pub fn tainted(&self) -> Shards {
        partitions_in(&self.tainted)
    }

    /// Whether a partition is [suspect](WriteList::suspect) or [partial](WriteList::partial).
    #[inline]
    #[must_use]
    pub fn needs_review(&self) -> bool {
        !partitions_in(&self.unsettled).is_empty()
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

    /// The number of remote records that this process has skipped as void.
    #[must_use]
    pub fn voided(&self) -> u64 {
        self.voided.load(Relaxed)
    }

    /// Says whether every member stores all partitions.
    pub fn set_shared(&self, is_shared: bool) {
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

    /// The local record `lsn` has provisional writes, even if none is listed here.
    pub(crate) fn on_logged(&self, lsn: Lsn) {
        self.last.fetch_max(lsn.0, Relaxed);
    }

    pub(crate) fn on_voided(&self) {
        self.voided.fetch_add(1, Relaxed);
    }
}

/// The list.
impl Provisional {
    /// Reads the list. `read` must take no lock.
    pub fn read<T>(&self, read: impl FnOnce(&WriteList) -> T) -> T {
        read(&lock(&self.list))
    }

    /// Changes the list, and publishes only the result. `edit` must take no lock.
    pub fn edit<T>(&self, edit: impl FnOnce(&mut WriteList) -> T) -> T {
        let list = &mut *lock(&self.list);
        let result = edit(list);
        let publish = |set: &AtomicU64, partitions: Shards| {
            if partitions_in(set) != partitions {
                set.store(partitions.bits(), SeqCst);
            }
        };
        for id in std::mem::take(&mut list.moved).iter() {
            self.first[id.0 as usize].store(list.first(id).map_or(u64::MAX, |it| it.0), SeqCst);
        }
        publish(&self.unconfirmed, list.unconfirmed());
        publish(&self.tainted, list.tainted());
        publish(&self.unsettled, list.suspect().with(list.partial()));
        publish(&self.led, list.led);
        result
    }

    /// See [`WriteList::add`].
    pub(crate) fn add(&self, writes: impl IntoIterator<Item = ProvisionalWrite>) {
        self.edit(|list| {
            for write in writes {
                self.on_logged(write.part.lsn);
                list.add(write);
            }
        });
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
        let list = lock(&self.list);
        let is_tainted = !list.tainted().among(spans).is_empty();
        for id in spans.iter() {
            let Some(current) = list.term(id) else { continue };
            let term = if is_tainted { Dot::STABLE } else { own(id).unwrap_or(current) };
            match out.iter_mut().find(|(other, _)| *other == term) {
                Some((_, group)) => *group = group.with(id.into()),
                None => out.push((term, id.into())),
            }
        }
    }

    /// Forgets everything but the counters.
    pub(crate) fn reset(&self) {
        self.edit(|list| {
            list.forget(|_| true);
            list.led.iter().for_each(|id| list.judge(id, None, |_| {}));
        });
        self.undone.clear();
        self.last.store(0, SeqCst);
    }

    /// Copies the writes of `partitions` that `is_wanted` accepts.
    pub(crate) fn writes(
        &self,
        partitions: Shards,
        is_wanted: impl Fn(&ProvisionalWrite) -> bool,
    ) -> Vec<ProvisionalWrite> {
        self.read(|list| list.writes(partitions).filter(|it| is_wanted(it)).cloned().collect())
    }

    pub(crate) fn has_key(&self, id: ShardId, key: (Table, &[u8])) -> bool {
        self.read(|list| list.writes(id.into()).any(|it| it.name() == key))
    }

    /// The last listed record of the origin of `dot` that writes a stripe.
    pub(crate) fn last_of(&self, dot: Dot, stripe: u16) -> Option<Dot> {
        self.read(|list| {
            let writes = list.writes(dot.origin.shard().into()).filter(|it| it.stripe == stripe);
            writes.map(|it| it.part.dot).filter(|it| it.origin == dot.origin).max()
        })
    }

    /// Whether a key of the partition `id` is tainted.
    #[must_use]
    pub fn is_tainted(&self, id: ShardId, (table, key): (Table, &[u8])) -> bool {
        self.tainted().has(id) && self.read(|list| list.is_tainted(id, &(table, key.into())))
    }

    /// See [`WriteList::tainted_after`].
    #[must_use]
    pub fn tainted_after(
        &self,
        partitions: Shards,
        after: Option<&KeyName>,
        max: usize,
    ) -> Vec<KeyName> {
        self.read(|list| list.tainted_after(partitions, after, max))
    }

    /// See [`WriteList::corrected`].
    pub(crate) fn corrected(&self, id: ShardId, key: (Table, &[u8])) -> Vec<ProvisionalWrite> {
        self.edit(|list| list.corrected(id, &(key.0, key.1.into())))
    }

    /// The local record `at` has given a key the state that `writes` describes.
    pub(crate) fn replace(
        &self,
        id: ShardId,
        key: (Table, &[u8]),
        at: Lsn,
        writes: Vec<ProvisionalWrite>,
    ) {
        self.edit(|list| {
            self.corrected_at[id.0 as usize].store(self.corrections() + 1, SeqCst);
            self.corrections.fetch_add(1, SeqCst);
            let old = list.replace(id, (key.0, key.1.into()), writes.clone());
            self.undone.on_corrected(id, key, at, old.iter(), &writes);
        });
    }
}
