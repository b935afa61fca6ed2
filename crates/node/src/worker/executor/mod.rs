//! The executor: the only part of a worker that can change data (ADR 61).
//!
//! Every path that runs a command takes the same steps:
//!
//! 1. [`Executor::admit`] and [`Executor::lock`] delay or refuse it, or return a [`Permit`].
//! 2. [`Executor::transact`] or [`crate::worker::Worker::transact_nested`] exchanges the permit for
//!    a transaction, in which the path [invokes](crate::invoke) handlers. Closing the transaction
//!    logs a forwarded reply, serves blocked clients and notes what the reply depends on.
//! 3. [`Executor::finish`] returns that dependency in a [`Ran`], which nothing else can create.
//!
//! Invariants: data is accessed only between `begin_turn` and `end_turn`, with shared or exclusive
//! access to the gate. A turn's records are in the log's queue before any of its replies is sent.

mod admit;
mod background;
mod eviction;
mod expiry;
mod fence;
mod home_cache;
mod locks;
mod memory;
mod nested;
mod publish;
mod reader;
mod remote_eviction;
mod serve;
mod slot_cache;
mod transact;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{FeatureLevel, Lsn, Shards};
use trefoil_replica::Replica;
use trefoil_replica::exclusive::{GateHandle, Wake};
use trefoil_store::record::LogBatch;
use trefoil_store::txn::WriteOrder;
use trefoil_store::txn::{DetachedKeys, ExpiryDeadlines, StripeId, Writer};
use trefoil_store::{Arrival, CasIssuer};
use trefoil_telemetry::timing::{Lap, Stopwatch};

pub(crate) use admit::{Admission, Denial, Intent, Memory, Obstacle, Writes};
pub use background::TICK;
pub(crate) use home_cache::HomePause;
pub use locks::Permit;
pub(crate) use locks::{Locks, STRIPES_MAX};
pub use reader::Reader;
pub(crate) use slot_cache::{SlotCache, slots};
pub(crate) use transact::{Progress, Scope};

use crate::node::Node;
use crate::table::Entry;
use crate::worker::Flow;

/// A reply under a lease depends on at least this record, so that it is held for the lease check.
const UNDER_LEASE: Lsn = Lsn(1);

/// A turn hands its records to the log early once they exceed this many bytes.
const UNPUBLISHED_MAX: usize = 1 << 20;

/// One worker's access to the keyspace and the log.
pub struct Executor {
    node: Arc<Node>,
    replica: Arc<Replica>,
    /// The worker's counters, clock and log buffer.
    writer: Writer,
    gate: GateHandle,
    /// The stripes that the next transaction with [`Locks::Stripes`] locks.
    stripes: Vec<StripeId>,
    slots: SlotCache,
    homes: home_cache::HomeCache,
    /// Counts the turns. An [`Admission`] is valid only in its own.
    turn: u32,
    /// Counts the times that it has entered the gate.
    gate_entries: u32,
    /// This turn's replies must wait for the log.
    is_gated: bool,
    /// The node serves under a lease, so replies wait until the lease has been checked.
    is_leased: bool,
    /// The newest record that the current command has read or written. Zero between commands.
    dependency: Lsn,
    /// A reply waits for a majority to acknowledge a local record after this one.
    fenced_after: Option<Lsn>,
    /// Set while a transaction with several commands is open.
    nested: Option<nested::Nested>,
    /// Blocked clients served in this turn. They are woken once the records are in the log queue.
    served: Vec<serve::Served>,
    spare: LogBatch,
    /// The records that it has queued, and that no thread has been told to write.
    queued: usize,
    /// The length of the unpublished records for which keyspace notifications were sent.
    notified_len: usize,
    /// A command of this turn must be retried after a short delay.
    needs_timed_retry: bool,
    eviction: eviction::Eviction,
    /// When it last passed on read reports, in Unix milliseconds.
    reads_reported_ms: u64,
    background: background::Background,
    stopwatch: Stopwatch,
    /// When it took the exclusive gate.
    exclusive_since: Lap,
    /// The version of the epoch table that [`Writer::cas_issuer`] was derived from.
    cas_issuer_version: u64,
    /// The level in force when the turn began, or when a command last waited for it.
    feature_level: FeatureLevel,
}

/// The outcome of running a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub struct Ran {
    /// What the connection does next.
    pub flow: Flow,
    depends_on: Lsn,
}

impl Ran {
    /// The reply may be sent once this record is committed. It matters only while
    /// [`Executor::is_gated`].
    #[inline]
    #[must_use]
    pub fn depends_on(self) -> Lsn {
        self.depends_on
    }
}

impl Executor {
    /// `seed` initializes its random sampling.
    pub(super) fn new(node: Arc<Node>, index: usize, seed: u32) -> Executor {
        let mut writer = Writer::new(index, seed);
        writer.stopwatch = trefoil_replica::control::clock::thread_cpu_ms;
        if node.topology().merges() {
            // In the merging modes a record also carries the resulting effects.
            writer.record_len_max /= 3;
            writer.expiry_deadlines = Some(ExpiryDeadlines::default());
        }
        Executor {
            replica: Arc::clone(&node.replica),
            node,
            writer,
            gate: GateHandle::new(index),
            stripes: Vec::new(),
            slots: SlotCache::default(),
            homes: home_cache::HomeCache::default(),
            turn: 0,
            gate_entries: 0,
            is_gated: false,
            is_leased: false,
            dependency: Lsn::ZERO,
            fenced_after: None,
            nested: None,
            served: Vec::new(),
            spare: LogBatch::default(),
            queued: 0,
            notified_len: 0,
            needs_timed_retry: false,
            eviction: eviction::Eviction::default(),
            reads_reported_ms: 0,
            background: background::Background::default(),
            stopwatch: Stopwatch::default(),
            exclusive_since: Lap::default(),
            cas_issuer_version: 0,
            feature_level: FeatureLevel::PREVIOUS,
        }
    }

    /// Enters the gate if it is open, and reads the node's state. `now_ms` is Unix time.
    pub(super) fn begin_turn(&mut self, now_ms: u64) {
        self.turn = self.turn.wrapping_add(1);
        self.writer.now_ms = now_ms;
        self.writer.confirmed_ms = u64::MAX;
        self.set_order(WriteOrder::default());
        self.refresh_feature_level();
        self.eviction.others_bytes = None;
        self.gate.begin(&self.replica.exclusive);
        self.background.is_outside_gate = false;
        self.writer.doubts_time = self.replica.holds_expiry();
        // Read inside the gate, where no pause can start and the role cannot change. A read that
        // deleted an expired key would wait for a log that is failing or stalled.
        self.writer.hides_expired = self.replica.held(now_ms).is_some()
            || self.writer.doubts_time
            || self.check_log().is_err()
            || self.replica.log.is_stalled();
        self.is_leased = self.replica.control_plane.lease.is_required();
        self.is_gated = false;
        self.refresh_role();
    }

    /// Queues the turn's records and leaves the gate. Returns the workers to wake.
    pub(super) fn end_turn(&mut self) -> Wake {
        assert!(self.nested.is_none(), "a transaction ends within its turn");
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
        self.log_fence();
        self.queue_records();
        self.deliver_served_replies();
        self.gate.end(&self.replica.exclusive)
    }

    /// Makes the current command's reply wait for a record, and for the lease if there is one.
    #[inline]
    pub(crate) fn depend_on(&mut self, record: Lsn) {
        let lease = if self.is_leased { UNDER_LEASE } else { Lsn::ZERO };
        self.dependency = self.dependency.max(record).max(lease);
    }

    /// Takes the current command's dependency, because it will reply later or start again.
    #[inline]
    pub(crate) fn take_dependency(&mut self) -> Lsn {
        std::mem::take(&mut self.dependency)
    }

    /// Ends the current command.
    #[inline]
    pub(super) fn finish(&mut self, flow: Flow) -> Ran {
        debug_assert!(self.nested.is_none(), "a command within a transaction has no own reply");
        Ran { flow, depends_on: self.take_dependency() }
    }

    /// Rereads the role, which may have changed while the worker was outside the gate.
    fn refresh_role(&mut self) {
        self.gate_entries = self.gate_entries.wrapping_add(1);
        self.writer.following_ms = self.replica.following_ms();
        self.replica.notice_redis_source();
        self.replica.notice_migration(self.writer.now_ms);
        self.writer.hides_expired |= self.replica.follows_redis();
        self.refresh_commit_policy();
        self.refresh_cas_issuer();
        self.refresh_slots();
        self.replica.notice_freeze();
        self.refresh_homes();
    }

    /// Rereads the commit policy. A stricter one applies to the turn's later replies too.
    pub(crate) fn refresh_commit_policy(&mut self) {
        self.is_gated |= self.replica.is_gated();
    }

    /// Changes whenever another thread may have held the exclusive gate.
    #[inline]
    pub(crate) fn gate_entries(&self) -> u32 {
        self.gate_entries
    }

    pub(crate) fn refresh_feature_level(&mut self) {
        self.feature_level = self.replica.feature_level.agreed();
    }

    /// Keeps the epoch in new CAS values current, so that a new leader never repeats the value of
    /// a write that was lost in the failover, whatever its clock says.
    #[inline]
    fn refresh_cas_issuer(&mut self) {
        let replication = &self.replica.replication;
        let version = replication.version();
        if std::mem::replace(&mut self.cas_issuer_version, version) != version {
            let replica = self.replica.members().own().0.into();
            self.writer.cas_issuer = CasIssuer { replica, epoch: replication.epoch().0 };
        }
    }
}

/// The state that the turn began with.
impl Executor {
    /// The turn's time, in Unix milliseconds.
    #[inline]
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.writer.now_ms
    }

    /// Whether this node does not lead, and so changes no data by itself.
    #[inline]
    #[must_use]
    pub fn is_following(&self) -> bool {
        self.writer.following_ms.is_some()
    }

    /// Whether this turn's replies must wait for the log.
    #[inline]
    #[must_use]
    pub fn is_gated(&self) -> bool {
        self.is_gated
    }

    /// Whether replies to data commands wait for a lease check, whatever record they depend on.
    #[inline]
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.is_leased
    }

    /// Whether a command needs more than the feature level that this worker last read.
    #[inline]
    pub(crate) fn lacks_level_of(&self, entry: &Entry) -> bool {
        self.lacks_level(entry.spec.level)
    }

    #[inline]
    pub(crate) fn lacks_level(&self, level: FeatureLevel) -> bool {
        self.feature_level < level
    }

    /// Advances the turn's time after a slow command.
    pub(crate) fn set_now_ms(&mut self, now_ms: u64) {
        self.writer.now_ms = now_ms;
    }

    /// A random number for sampling, not for secrets.
    pub(crate) fn random(&mut self) -> u32 {
        self.writer.random()
    }

    /// Whether a command needs a timed retry, since no event will wake it.
    pub(super) fn take_timed_retry(&mut self) -> bool {
        std::mem::take(&mut self.needs_timed_retry)
    }
}

/// Settings for the current command; see the fields of [`Writer`].
impl Executor {
    pub(crate) fn set_no_touch(&mut self, no_touch: bool) {
        self.writer.no_touch = no_touch;
    }

    pub(crate) fn set_within(&mut self, within: Option<Shards>) {
        self.writer.within = within;
    }

    pub(crate) fn set_scans_all_shards(&mut self, scans_all_shards: bool) {
        self.writer.scans_all_shards = scans_all_shards;
    }

    pub(crate) fn set_confirmed_ms(&mut self, confirmed_ms: u64) {
        self.writer.confirmed_ms = confirmed_ms;
    }

    pub(crate) fn set_order(&mut self, order: WriteOrder) {
        self.writer.set_order(order);
    }

    /// A writer with these settings that can change only the detached keys.
    pub(crate) fn writer_for(&mut self, keys: &DetachedKeys) -> Writer {
        keys.writer(&mut self.writer)
    }
}

/// Handing records to the log.
impl Executor {
    /// The number of records that were queued since the last call. The caller must write them or
    /// wake the log thread.
    pub fn take_queued(&mut self) -> usize {
        std::mem::take(&mut self.queued)
    }

    /// Whether there are records that the log's queue does not have yet.
    #[must_use]
    pub fn has_unpublished_records(&self) -> bool {
        !self.writer.log.is_empty()
    }

    /// Requests an fsync of all records that this worker has written so far.
    pub fn sync_soon(&mut self) {
        self.publish();
        self.replica.log.want_sync();
    }

    /// Has the clients that are blocked on these keys served at the end of the next turn.
    pub(crate) fn add_arrivals(&mut self, mut arrivals: Vec<Arrival>) {
        self.writer.arrivals.append(&mut arrivals);
    }

    /// Hands the records so far to the log thread, because the end of the turn may be far off.
    /// Later records of other workers cannot be written before them.
    pub(crate) fn publish(&mut self) {
        self.queue_records();
        if self.take_queued() > 0 {
            self.replica.log.pass_on();
        }
    }

    fn queue_records(&mut self) {
        if !self.writer.log.is_empty() {
            let classes = self.replica.notifier.classes();
            if classes != 0 {
                self.notify_of_records(classes);
            }
            self.notified_len = 0;
            self.writer.expiry_deadlines.iter_mut().for_each(ExpiryDeadlines::clear);
            let batch = self.writer.log.take(std::mem::take(&mut self.spare));
            if self.replica.settings.memcache.persistence.load(Relaxed) {
                self.queued += batch.records();
                self.spare = self.replica.log.put(batch);
            } else if batch.bytes.capacity() <= UNPUBLISHED_MAX {
                self.spare = batch;
            }
        }
    }
}
