//! Transactions: locked stripes, read views and mutators.
//!
//! A transaction is the only way to change data. Each mutator changes the value *and* encodes its
//! effect, so logging cannot be forgotten; replay calls the same mutators. The record's LSN and HLC
//! are assigned at the first mutation, under the stripe locks, and the record ends with the
//! transaction. Only [tentative](Txn::tentatively) writes get their LSN later, and can be rolled
//! back.
//!
//! The caller decides in advance which stripes to lock and whether the exclusive gate is needed. A
//! transaction never waits for anything but a stripe lock.
//!
//! Invariants:
//!
//! * A key is read or changed only while its stripe is locked. An exclusive transaction locks
//!   stripes on demand.
//! * Nothing fails after the first mutation.
//! * A panic inside a mutator aborts the process, because the value and the log may differ by then.

mod bits;
mod budget;
mod collections;
mod copy_value;
mod detached;
mod edit;
mod editors;
mod elements;
mod events;
mod flush;
mod import;
mod item;
mod json;
mod late_entries;
mod merged;
mod mutate;
mod read;
mod replay;
mod room;
mod sketch;
mod stream;
mod tentative;
#[cfg(test)]
pub(crate) mod tests;
pub mod walk;
mod watch;

use std::sync::Arc;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use trefoil_clock::{Dot, Hlc, Lsn, Origin, Shards};

use crate::arrivals::Arrival;
use crate::crdt::Terms;
use crate::hyperloglog::EstimateCache;
use crate::item::CasIssuer;
use crate::key::{Key, STRIPES};
use crate::keyspace::Keyspace;
use crate::read_reports::ReadReports;
use crate::record::{Completion, LogBuffer, Note, Stamp};
use crate::row_counter;
use crate::stripe::Held;
use crate::tally::Tally;

pub use crate::keyspace::release::INDEX_BYTES;
pub use budget::{Budget, EXEMPT_BYTES, OverBudget, PartBudget};
pub use collections::Kept;
pub use copy_value::DetachedValue;
pub use detached::DetachedKeys;
pub(crate) use edit::EXPIRED_PER_STEP;
pub use editors::{HashEditor, ListEditor, SetEditor, SortedSetEditor};
pub use elements::ElementEditor;
pub use events::ExpiryDeadlines;
pub use import::{import_effects, purge_step};
pub use item::{ItemView, SCHEDULED_FLUSH};
pub use merged::catalog::{change_catalog, change_catalog_with, merge_catalog_state};
pub use merged::{
    Admission, KeyRequest, KeyStates, ProvisionalStripe, WriteOrder, keep_tainted, log_confirmed,
    log_fence, log_lineages,
};
pub use merged::{
    Fit, Foreign, KeySample, MergeOptions, Merged, Received, ReceivedNotes, compacted_before,
    delete_unowned_keys, encode_stripe_state, hold, log_leadership_start, log_ownership, merge,
    merge_received, merge_state, set_handler, stand,
};
pub use merged::{IncomingValues, OutgoingSample, Piece};
pub use merged::{InspectedKey, SiblingGroup, StripeLocked, ValueHash};
pub use merged::{PURGE_VISITS_MAX, PurgeCursor, PurgeStep, purge_tombstones};
pub use mutate::{Deadline, NewString};
pub use read::{Meta, StringView, WrongType};
pub(crate) use replay::Touch;
pub use room::RecordTooLong;
pub use sketch::SketchError;
pub use stream::StreamEditor;
pub use watch::Watch;

/// Selects keys by their database and name.
pub type KeyFilter = Arc<dyn Fn(u8, &[u8]) -> bool + Send + Sync>;

/// Per-worker settings and buffers that all transactions of the worker use.
pub struct Writer {
    /// The index of this worker's counters in the keyspace.
    pub worker: usize,
    /// Unix milliseconds; set once per batch of commands.
    pub now_ms: u64,
    /// Reads do not update a key's LRU or LFU data (CLIENT NO-TOUCH); set per command.
    pub no_touch: bool,
    /// With partial replication, restricts key iteration to these shards; set per command.
    pub within: Option<Shards>,
    /// In a sharded cluster: a bit for each stripe that belongs to another shard. Key iteration,
    /// expiry and eviction skip those stripes. Set per batch.
    pub hidden: Option<[u64; STRIPES / 64]>,
    /// The stripes whose keys are being handed to another shard, which would miss their expiry or
    /// eviction. Set per batch.
    pub frozen: std::ops::Range<u16>,
    /// The keys that another region may be serving as their home. They are hidden once they have
    /// expired, and never deleted or evicted here. Set per batch.
    pub foreign_keys: Option<KeyFilter>,
    /// SCAN stops at a hidden stripe, with a cursor that the stripe's owner continues; set per
    /// command.
    pub scans_all_shards: bool,
    /// Expired keys are hidden on access instead of being deleted (CLIENT PAUSE); set per batch.
    pub hides_expired: bool,
    /// Nothing counts as expired. Set to replay a Redis server's commands, which include its
    /// deletions.
    pub ignores_expiry: bool,
    /// The time may be fast, so a new deadline is stored even if it seems to have passed; set per
    /// batch.
    pub doubts_time: bool,
    /// Stored deadlines after this time have not passed, because a renewal on another replica may
    /// be unknown here. Unix milliseconds; set per command.
    pub confirmed_ms: u64,
    /// This node's term in each shard, if it runs the command as the primary; set per command.
    pub terms: Option<Terms>,
    /// With `terms`, the shards whose terms the command's reply waits for; set per command.
    pub led: Shards,
    /// Writes may be acknowledged without a majority, so no change of primary may void them. It is
    /// the default, and is cleared per command and for expiry.
    pub lacks_majority: bool,
    /// The command runs in the default home or on a primary, so its writes are
    /// [ordered](crate::crdt::Order); set per command.
    pub is_ordered: bool,
    /// See [`Txn::granting`].
    is_granting: bool,
    /// On a follower, the leader's last known time in Unix milliseconds; `None` on a leader. A
    /// follower judges expiry by this time and hides expired keys without deleting them, and its
    /// mutators panic. Set per batch.
    pub following_ms: Option<u64>,
    /// The maximum size of a record in bytes; see [`Txn::check_room`].
    pub record_len_max: u64,
    /// The thread's processor time in milliseconds, for commands that limit their own work. The
    /// default stands still.
    pub stopwatch: fn() -> u64,
    /// Buffers this worker's records until they are published.
    pub log: LogBuffer,
    /// Changes that may wake blocked clients, collected since this list was last drained.
    pub arrivals: Vec<Arrival>,
    /// Collects the keys that clients read, for the other nodes that evict them.
    pub read_reports: ReadReports,
    /// Collects deadlines for keyspace notifications, if set. The owner of the writer clears it.
    pub expiry_deadlines: Option<ExpiryDeadlines>,
    /// Part of the CAS value of every memcached item that it writes.
    pub cas_issuer: CasIssuer,
    /// See [`Txn::set_author`].
    author: u64,
    scheduled_flush: item::CachedFlush,
    /// Scratch buffer for encoding the edits of a collection.
    edits: Vec<u8>,
    /// Scratch buffer for encoding the fields of a note.
    scratch: Vec<u8>,
    /// The terms of the open record, if it is provisional, and the shards of each.
    record_terms: Vec<(Dot, Shards)>,
    /// Set if it writes to detached keys in a merging mode.
    staged: Option<Box<merged::Staged>>,
    /// The large elements of the record that is being merged.
    prepared: merged::Prepared,
    estimates: EstimateCache,
    random: SplitMix64,
}

impl Writer {
    /// Creates a writer that uses the counters of `worker`. `seed` seeds its random sampling.
    #[must_use]
    pub fn new(worker: usize, seed: u32) -> Writer {
        Writer {
            worker,
            now_ms: 0,
            no_touch: false,
            author: 0,
            within: None,
            hidden: None,
            frozen: 0..0,
            foreign_keys: None,
            scans_all_shards: false,
            hides_expired: false,
            ignores_expiry: false,
            doubts_time: false,
            confirmed_ms: u64::MAX,
            terms: None,
            is_ordered: false,
            is_granting: false,
            led: Shards::NONE,
            lacks_majority: true,
            following_ms: None,
            record_len_max: room::RECORD_LEN_MAX,
            stopwatch: || 0,
            log: LogBuffer::default(),
            arrivals: Vec::new(),
            read_reports: ReadReports::default(),
            expiry_deadlines: None,
            cas_issuer: CasIssuer::default(),
            scheduled_flush: item::CachedFlush::default(),
            edits: Vec::new(),
            scratch: Vec::new(),
            record_terms: Vec::new(),
            staged: None,
            prepared: merged::Prepared::default(),
            estimates: EstimateCache::default(),
            random: SplitMix64::seed_from_u64(seed.into()),
        }
    }

    /// Creates a temporary writer that runs work on behalf of this one. It has the same time,
    /// expiry and visibility settings, and an empty log buffer.
    #[must_use]
    pub fn stand_in(&mut self) -> Writer {
        let Writer { worker, now_ms, no_touch, hides_expired, following_ms, .. } = *self;
        Writer {
            now_ms,
            no_touch,
            hides_expired,
            following_ms,
            doubts_time: self.doubts_time,
            hidden: self.hidden,
            foreign_keys: self.foreign_keys.clone(),
            record_len_max: self.record_len_max,
            confirmed_ms: self.confirmed_ms,
            stopwatch: self.stopwatch,
            ..Writer::new(worker, self.random())
        }
    }

    /// Whether a stripe belongs to another shard.
    #[inline]
    #[must_use]
    pub fn hides(&self, stripe: u16) -> bool {
        self.hidden
            .as_ref()
            .is_some_and(|bits| bits[usize::from(stripe / 64)] >> (stripe % 64) & 1 != 0)
    }

    /// The time used for expiry and access tracking, in Unix milliseconds. On a follower, this is
    /// the leader's time.
    #[inline]
    #[must_use]
    pub fn data_ms(&self) -> u64 {
        self.following_ms.unwrap_or(self.now_ms)
    }

    /// Stored keys and fields whose deadline is at most this have expired.
    #[inline]
    pub(crate) fn stored_expiry_ms(&self) -> u64 {
        if self.ignores_expiry { 0 } else { self.data_ms().min(self.confirmed_ms) }
    }

    /// A random number for sampling, not for secrets.
    #[inline]
    pub fn random(&mut self) -> u32 {
        self.random.next_u32()
    }

    #[inline]
    fn random_u64(&mut self) -> u64 {
        self.random.next_u64()
    }

    /// Whether a key is one of the [`Writer::foreign_keys`].
    pub(crate) fn is_foreign(&self, keyspace: &Keyspace, table: u8, key: &[u8]) -> bool {
        self.foreign_keys.as_ref().is_some_and(|has| has(keyspace.db_of(table), key))
    }

    /// Whether this writer may expire or evict the keys of a stripe.
    pub(crate) fn may_reclaim(&self, keyspace: &Keyspace, stripe: u16) -> bool {
        keyspace.decides(stripe) && !self.hides(stripe) && !self.frozen.contains(&stripe)
    }
}

/// Identifies a stripe to lock, by table and stripe number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StripeId {
    table: u8,
    stripe: u16,
}

impl StripeId {
    /// The stripe that holds `key` in database `db`.
    #[inline]
    #[must_use]
    pub fn of(keyspace: &Keyspace, db: u8, key: &Key<'_>) -> StripeId {
        StripeId { table: keyspace.table_of(db), stripe: key.stripe() as u16 }
    }

    /// Identifies a stripe directly. `stripe` must be below [`crate::key::STRIPES`].
    #[must_use]
    pub fn new(table: u8, stripe: u16) -> StripeId {
        StripeId { table, stripe }
    }
}

/// The log positions that decide when a finished transaction's reply may be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    /// The LSN of the transaction's record, if it wrote one.
    pub written: Option<Lsn>,
    /// The reply may be sent once this LSN is committed. It is the transaction's own record, or
    /// else the newest version that it read.
    pub depends_on: Lsn,
}

enum Mode {
    /// Runs client commands. Mutators log their effects, and expired keys are deleted on access.
    Serving,
    /// Replays a record that is already in the log. Mutators only change values; nothing expires.
    Replaying,
    /// Merges a remote record. The resulting effects are logged; nothing expires.
    Merging,
}

/// An atomic sequence of reads and writes on locked stripes. Its writes form one log record.
pub struct Txn<'a> {
    keyspace: &'a Keyspace,
    writer: &'a mut Writer,
    tally: &'a Tally,
    table: u8,
    first: Option<Held<'a>>,
    /// The other locked stripes, in ascending order of table and stripe number.
    rest: Vec<Held<'a>>,
    exclusive: bool,
    mode: Mode,
    stamp: Option<Stamp>,
    /// Set while its writes are tentative.
    undo: Option<Box<tentative::UndoLog>>,
    /// In multi-leader and leaderless modes: the shards that its record belongs to.
    spans: Shards,
    /// The origin of its record, once a local one has begun in a merging mode.
    origin: Option<Origin>,
    /// The record has the next effect already.
    is_logged: bool,
    /// The part of `spans` in which its record is provisional.
    provisional: Shards,
    /// Its record changes data that is common to all shards.
    is_common: bool,
    /// In multi-leader and leaderless modes: the number of list elements that its record has
    /// inserted.
    inserted: u32,
    /// In multi-leader and leaderless modes: how many more pops and lock grants it may log.
    claims_left: u16,
    reserved: budget::Reserved,
    /// The newest version that the transaction has read.
    seen: u64,
    /// This thread's count of touched rows when the transaction began.
    rows_before: u64,
}

impl<'a> Txn<'a> {
    #[inline]
    fn new(keyspace: &'a Keyspace, writer: &'a mut Writer, db: u8) -> Txn<'a> {
        Txn::holding(keyspace, writer, keyspace.table_of(db), None)
    }

    /// Takes the lock as an argument, so that the transaction is built in place and not copied.
    #[inline(always)]
    fn holding(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        table: u8,
        first: Option<Held<'a>>,
    ) -> Txn<'a> {
        Txn {
            keyspace,
            tally: keyspace.tally(writer.worker),
            table,
            writer,
            first,
            rest: Vec::new(),
            exclusive: false,
            mode: Mode::Serving,
            stamp: None,
            undo: None,
            spans: Shards::COMMON,
            origin: None,
            is_logged: false,
            provisional: Shards::NONE,
            is_common: false,
            inserted: 0,
            claims_left: merged::RECORD_CLAIMS_MAX,
            reserved: budget::Reserved::NOTHING,
            seen: 0,
            rows_before: row_counter::rows(),
        }
    }

    /// Opens a transaction that locks only the stripe of `key`.
    #[inline(always)]
    pub fn single(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        db: u8,
        key: &Key<'_>,
    ) -> Txn<'a> {
        Txn::single_in_table(keyspace, writer, keyspace.table_of(db), key)
    }

    /// Like [`Txn::single`], but takes a table instead of a database number.
    #[inline(always)]
    pub(crate) fn single_in_table(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        table: u8,
        key: &Key<'_>,
    ) -> Txn<'a> {
        Txn::holding(keyspace, writer, table, Some(keyspace.hold(table, key.stripe() as u16)))
    }

    /// Opens a transaction that locks several stripes. Sorts and deduplicates `stripes` first.
    pub fn several(
        keyspace: &'a Keyspace,
        writer: &'a mut Writer,
        db: u8,
        stripes: &mut Vec<StripeId>,
    ) -> Txn<'a> {
        stripes.sort_unstable();
        stripes.dedup();
        let mut txn = Txn::new(keyspace, writer, db);
        txn.rest = stripes.iter().map(|id| keyspace.hold(id.table, id.stripe)).collect();
        txn
    }

    /// Opens a transaction that may access any key, and locks stripes on demand. The caller must
    /// hold the exclusive gate.
    pub fn exclusive(keyspace: &'a Keyspace, writer: &'a mut Writer, db: u8) -> Txn<'a> {
        let mut txn = Txn::new(keyspace, writer, db);
        txn.exclusive = true;
        txn
    }

    /// Selects the database for the following operations.
    pub fn select(&mut self, db: u8) {
        self.table = self.keyspace.table_of(db);
    }

    pub(crate) fn select_table(&mut self, table: u8) {
        self.table = table;
    }

    /// The time of this transaction's batch, in Unix milliseconds. On a follower, this is the
    /// leader's time.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.writer.data_ms()
    }

    /// A new deadline up to this time has already passed. It is [`Txn::now_ms`], unless the writer
    /// ignores expiry or doubts the time.
    #[inline]
    #[must_use]
    pub fn expiry_ms(&self) -> u64 {
        if self.writer.ignores_expiry || self.writer.doubts_time {
            0
        } else {
            self.writer.data_ms()
        }
    }

    /// A random number for sampling, not for secrets.
    pub fn random(&mut self) -> u32 {
        self.writer.random()
    }

    /// The keyspace of this transaction.
    #[must_use]
    pub fn keyspace(&self) -> &'a Keyspace {
        self.keyspace
    }

    /// Hashes a key name for use with the index.
    #[inline]
    #[must_use]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        self.keyspace.key(bytes)
    }

    /// Records that the reply depends on data with this version.
    #[inline]
    fn saw(&mut self, version: u64) {
        self.seen = self.seen.max(version);
    }

    /// The changes that may wake blocked clients, from this and earlier transactions of the writer.
    #[inline]
    #[must_use]
    pub fn arrivals(&mut self) -> &mut Vec<Arrival> {
        &mut self.writer.arrivals
    }

    /// Tries to lock the stripe of an additional key. Returns whether the transaction may now
    /// change the key.
    ///
    /// It fails if another transaction holds the stripe, because waiting out of lock order could
    /// deadlock. It also fails if the key was changed after this transaction's record got its LSN,
    /// because replay would apply the two changes in the opposite order.
    pub fn try_reach(&mut self, db: u8, key: &Key<'_>) -> bool {
        let id = StripeId::of(self.keyspace, db, key);
        if self.exclusive {
            return true;
        }
        if !self.try_hold(id) {
            return false;
        }
        if self.is_tentative() {
            return true;
        }
        let table = std::mem::replace(&mut self.table, id.table);
        let changed = match self.look_up(key) {
            Some((_, entry)) => entry.version(),
            None => self.held(id.stripe).state().last_delete,
        };
        self.table = table;
        let crdt = self.keyspace.crdt();
        let may_be_of_record =
            crdt.is_none_or(|crdt| self.spans.has(crdt.partition_of(key.stripe())));
        self.stamp.is_none_or(|stamp| changed <= stamp.lsn.0 && may_be_of_record)
    }

    /// The LSN of the last delete in a key's stripe. A key that is missing has not changed since.
    pub fn last_delete_near(&mut self, key: &Key<'_>) -> Lsn {
        Lsn(self.held(key.stripe() as u16).state().last_delete)
    }

    fn try_hold(&mut self, id: StripeId) -> bool {
        let is_it = |held: &Held<'a>| (held.table, held.number) == (id.table, id.stripe);
        if self.first.as_ref().is_some_and(is_it) {
            return true;
        }
        let place = (id.table, id.stripe);
        let Err(at) = self.rest.binary_search_by_key(&place, |held| (held.table, held.number))
        else {
            return true;
        };
        let Some(held) = self.keyspace.try_hold(id.table, id.stripe) else { return false };
        // A sample of the stripe may already count this record as applied.
        let sampled_at = self.keyspace.sampled_at.load(std::sync::atomic::Ordering::Relaxed);
        if self.stamp.is_some_and(|stamp| stamp.lsn.0 <= sampled_at) {
            return false;
        }
        self.rest.insert(at, held);
        true
    }

    /// Unlocks the stripes that an exclusive transaction has locked so far, so that iterating over
    /// many stripes does not hold them all.
    fn release_exclusive_locks(&mut self) {
        if self.exclusive {
            self.first = None;
            self.rest.clear();
        }
    }

    /// Unlocks the stripes of an exclusive transaction, so that the caller can run code that locks
    /// stripes itself. A transaction that was opened on specific stripes keeps them.
    pub fn let_go(&mut self) {
        self.release_exclusive_locks();
    }

    /// Returns a locked stripe of the selected table. An exclusive transaction locks it if needed.
    #[inline(always)]
    fn held(&mut self, stripe: u16) -> &mut Held<'a> {
        let table = self.table;
        let is_it = |held: &Held<'a>| held.number == stripe && held.table == table;
        if self.first.as_ref().is_some_and(is_it) {
            return self.first.as_mut().expect("checked above");
        }
        self.held_among_several(stripe)
    }

    fn held_among_several(&mut self, stripe: u16) -> &mut Held<'a> {
        let wanted = (self.table, stripe);
        let at = match self.rest.binary_search_by_key(&wanted, |held| (held.table, held.number)) {
            Ok(at) => at,
            Err(at) => {
                assert!(self.exclusive, "a command touches keys that it did not declare");
                let held = self.keyspace.hold(self.table, stripe);
                if self.first.is_none() {
                    return self.first.insert(held);
                }
                self.rest.insert(at, held);
                at
            }
        };
        &mut self.rest[at]
    }

    /// Ends the transaction. Its record, if any, is complete and waits to be published.
    #[inline]
    pub fn commit(self) -> Outcome {
        self.outcome()
    }

    /// The result of [`Txn::commit`]. A caller can drop the transaction in place instead, which
    /// spares a copy of it.
    #[inline]
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let written = if self.logs() { self.stamp.map(|stamp| stamp.lsn) } else { None };
        Outcome { written, depends_on: written.unwrap_or(Lsn(self.seen)) }
    }

    /// Notes in this transaction's record that a forwarded command has run. It starts a record if
    /// there is none.
    pub fn complete(&mut self, completion: Completion<'_>) {
        self.begin(completion.replies.len());
        Note::Completed(completion).encode(self.writer.log.effects());
    }

    /// The stamp of this transaction's record, taken at the first mutation.
    pub fn stamp(&self) -> Option<(Lsn, Hlc)> {
        self.stamp.map(|stamp| (stamp.lsn, stamp.hlc))
    }

    /// The encoded effects that were logged since [`Txn::record_len`] returned `len`.
    #[must_use]
    pub fn effects_since(&self, len: usize) -> &[u8] {
        self.writer.log.effects_since(len)
    }

    /// Bytes of this transaction's record so far.
    #[must_use]
    pub fn record_len(&self) -> usize {
        self.writer.log.open_len()
    }

    /// Whether mutators log their effects, which they do except during replay.
    #[inline(always)]
    fn logs(&self) -> bool {
        !matches!(self.mode, Mode::Replaying)
    }

    #[inline]
    fn finish_record(&mut self) {
        if self.logs() {
            self.writer.log.finish();
        }
    }
}

impl Drop for Txn<'_> {
    /// If a command handler panics between mutations, its changes so far form a complete record.
    #[inline]
    fn drop(&mut self) {
        self.finish_record();
        self.keyspace.on_rows(row_counter::rows() - self.rows_before);
    }
}
