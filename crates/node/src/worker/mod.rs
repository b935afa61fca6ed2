//! A worker runs the commands of its connections in order.
//!
//! It does no I/O. The server reads bytes, calls [`Worker::begin_turn`], then [`Worker::prepare`]
//! and [`Worker::run`] for each command, then [`Worker::end_turn`], and writes the replies. A
//! worker never blocks: a command that cannot run yet returns [`Flow::Retry`].
//!
//! Invariants: data is accessed only between `begin_turn` and `end_turn`, with shared or exclusive
//! access to the gate. A turn's records are in the log's queue before any of its replies is sent.

mod admission;
mod authorize;
mod catalog;
mod changes;
mod dispatch;
mod errors;
mod eviction;
pub mod exec;
mod expiry;
mod feature_level;
pub mod follower_read;
mod handler;
mod history;
mod locks;
mod long;
mod memcached;
mod memory;
mod migrate;
mod notice;
mod once;
mod outcome;
mod overlong;
mod policy;
mod publish;
mod quorum;
mod redis_source;
mod route;
pub mod script;
mod serve;
mod tick;
mod tracked;
mod waits;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub use changes::{StartReader, install_change_readers};
pub use tick::TICK;
use trefoil_clock::Lsn;
use trefoil_config::event_classes;
use trefoil_replica::exclusive::GateHandle;
pub use trefoil_replica::exclusive::Wake;
use trefoil_replica::follower_view::FollowerView;
use trefoil_replica::wal::LogHealth;
use trefoil_store::KeyHash;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::{StripeId, Writer};
use trefoil_telemetry::counters::Calls;
use trefoil_telemetry::timing::{Event, Lap, Stopwatch};

use crate::node::Node;
use crate::table::Entry;
use dispatch::serve_arrived;
use errors::MISCONF;
pub use handler::{Flow, NodeCall, NodeHandler, install_commands};
pub use history::{BEYOND_LOG, LOST, UNDECIDED};
use publish::Publication;
pub use route::{NOT_DONE, UNBLOCKED};
pub use script::{Supervision, Supervisor};
use serve::Served;
pub use waits::UNBLOCKED_BY_CLIENT;

/// The state of one thread that executes commands.
pub struct Worker {
    /// The state shared with other workers.
    pub node: Arc<Node>,
    /// The worker's index.
    pub index: usize,
    /// Its counters, clock and log buffer.
    pub writer: Writer,
    /// The call statistics of each command, indexed by [`Entry::id`].
    calls: Arc<[Calls]>,
    /// This turn's replies must wait for the log.
    pub gated: bool,
    /// Its handle on the exclusive gate.
    pass: GateHandle,
    /// During EXEC: the published messages, held until the record that they depend on is known.
    publications: Option<Vec<Publication>>,
    stripes: Vec<StripeId>,
    /// The current command keeps its locks however long it takes.
    keeps_locks: bool,
    /// The current command's reply will be delivered after those of the forwarded commands in
    /// flight.
    queues_reply: bool,
    /// Blocked clients served in this turn. They are woken once the records are in the log queue.
    served: Vec<Served>,
    scripts: script::Scripts,
    spare: LogBatch,
    /// It has queued records, and no thread has been told to write them.
    has_queued: bool,
    /// The progress of background work.
    pub chores: tick::Chores,
    /// See [`Worker::make_deterministic`].
    is_deterministic: bool,
    /// The node serves under a lease, so replies wait until the lease has been checked.
    leased: bool,
    /// The low bits of the role generation at the start of this turn.
    role_generation: u16,
    /// Since when commands have found no leader, in Unix milliseconds.
    unled_since_ms: Option<u64>,
    /// The value of [`trefoil_replica::replication::Replication::changes`] before a command decided
    /// to wait for a change.
    changes_seen: Option<u64>,
    /// The same counter, read before this turn checked the role.
    changes_before: u64,
    /// A command of this turn must be retried after a short delay.
    needs_timed_retry: bool,
    /// The step-downs as shard primary for which blocked clients have been rerouted.
    step_downs: u64,
    /// The other workers' bytes of data, cached for this turn.
    others_bytes: Option<i64>,
    /// The length of the unpublished records for which keyspace notifications were sent.
    notified_len: usize,
    eviction: eviction::Eviction,
    /// Measures how long commands take.
    stopwatch: Stopwatch,
    /// Whether each command's latency is recorded.
    tracks_latency: bool,
    /// When it took the exclusive gate.
    alone_since: Lap,
    /// This turn's output for monitors.
    monitored: Vec<u8>,
    /// While a reply may be dropped (CLIENT REPLY): copies of its pushes, which are still sent.
    pub kept_pushes: Option<trefoil_wire::resp::ReplyBuf>,
    /// When rates and peaks are sampled next, in Unix milliseconds.
    next_sample_ms: u64,
    /// The version of the epoch table that [`Writer::cas_issuer`] was derived from.
    cas_issuer_version: u64,
    /// On a follower: the replication state against which this turn's reads are checked.
    pub follower: FollowerView,
    /// Its applied position at the start of the turn. A command may refresh the view later.
    applied_at_start: Lsn,
    /// The routing table of a sharded cluster.
    slots: route::SlotCache,
}

/// The result of looking up a command before it runs.
#[derive(Clone, Copy, Default)]
pub struct Prepared {
    entry: Option<&'static Entry>,
    hash: Option<KeyHash>,
    db: u8,
}

/// The outcome of running a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ran {
    /// What the connection does next.
    pub flow: Flow,
    /// The reply may be sent once this record is committed. It matters only while
    /// [`Worker::gated`].
    pub depends_on: Lsn,
}

impl Ran {
    const fn independent(flow: Flow) -> Ran {
        Ran { flow, depends_on: Lsn::ZERO }
    }
}

impl Worker {
    /// Creates a worker. `seed` initializes its random sampling.
    #[must_use]
    pub fn new(node: Arc<Node>, index: usize, seed: u32) -> Worker {
        let mut writer = Writer::new(index, seed);
        writer.stopwatch = tick::stopwatch_ms;
        if node.regions.is_some() {
            // In the merging modes a record also carries the resulting effects.
            writer.record_len_max /= 3;
        }
        Worker {
            calls: node.counters.calls(index),
            node,
            index,
            writer,
            gated: false,
            pass: GateHandle::new(index),
            publications: None,
            stripes: Vec::new(),
            keeps_locks: false,
            queues_reply: false,
            served: Vec::new(),
            scripts: script::Scripts::default(),
            spare: LogBatch::default(),
            has_queued: false,
            chores: tick::Chores::default(),
            is_deterministic: false,
            leased: false,
            role_generation: 0,
            unled_since_ms: None,
            changes_seen: None,
            changes_before: 0,
            needs_timed_retry: false,
            step_downs: 0,
            others_bytes: None,
            notified_len: 0,
            eviction: eviction::Eviction::default(),
            stopwatch: Stopwatch::default(),
            tracks_latency: true,
            alone_since: Lap::default(),
            monitored: Vec::new(),
            kept_pushes: None,
            next_sample_ms: 0,
            cas_issuer_version: 0,
            follower: FollowerView::default(),
            applied_at_start: Lsn::ZERO,
            slots: route::SlotCache::default(),
        }
    }

    /// Begins a turn, which is one batch of commands. `now_ms` is Unix time.
    pub fn begin_turn(&mut self, now_ms: u64) {
        self.changes_before = self.node.replication.changes();
        (self.writer.now_ms, self.writer.confirmed_ms) = (now_ms, u64::MAX);
        self.writer.terms = None;
        self.writer.feature_level = self.node.feature_level.agreed();
        self.others_bytes = None;
        self.tracks_latency = self.node.settings.timing.tracks_latency.load(Relaxed);
        // The second case is a time that has moved back.
        if now_ms >= self.next_sample_ms || now_ms + SAMPLE_EVERY_MS < self.next_sample_ms {
            self.sample(now_ms);
        }
        self.pass.begin(&self.node.exclusive);
        self.chores.is_outside_gate = false;
        // Read inside the gate, where no pause can start and the role cannot change.
        self.writer.hides_expired = self.node.held(now_ms).is_some() || self.node.holds_expiry();
        // A read that deleted an expired key would wait for the log.
        self.writer.hides_expired |= self.node.log.health() != LogHealth::Writing;
        self.notice_redis_source();
        self.leased = self.node.control_plane.lease.is_required();
        self.gated = self.node.is_gated();
        self.writer.following_ms = self.node.following_ms();
        self.role_generation = self.node.replication.role_generation() as u16;
        if self.writer.following_ms.is_some() {
            self.follower.refresh(&self.node);
            self.applied_at_start = self.follower.applied;
        }
        self.refresh_cas_issuer();
        self.refresh_slots();
        if self.unled_since_ms.is_some() {
            self.notice_leader();
        }
    }

    /// Ends the turn and queues its records; see [`Worker::take_queued`]. Returns the workers to
    /// wake.
    pub fn end_turn(&mut self) -> Wake {
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
        self.queue_records();
        self.show_monitored();
        self.deliver_served_replies();
        self.pass.end(&self.node.exclusive)
    }

    /// Whether records were queued since the last call. The caller must then write them or wake the
    /// log thread.
    pub fn take_queued(&mut self) -> bool {
        std::mem::take(&mut self.has_queued)
    }

    /// Samples rates and peaks.
    #[cold]
    fn sample(&mut self, now_ms: u64) {
        self.next_sample_ms = now_ms + SAMPLE_EVERY_MS;
        self.node.counters.sample(now_ms, self.node.keyspace.used_memory());
        self.node.timing.on_event(Event::Fsync, self.node.log.syncs.take_longest());
    }

    /// Requests an fsync of all records that this worker has written so far.
    pub fn sync_soon(&mut self) {
        self.publish();
        self.node.log.want_sync();
    }

    /// Hands records to the log in mid-turn once the buffer is large.
    #[inline]
    fn publish_much(&mut self) {
        if self.writer.log.len() > UNPUBLISHED_MAX {
            self.publish();
        }
    }

    /// Hands the records so far to the log thread, because the end of the turn may be far off.
    /// Later records of other workers cannot be written before them.
    fn publish(&mut self) {
        self.queue_records();
        if self.take_queued() {
            self.node.log.pass_on();
        }
    }

    fn queue_records(&mut self) {
        if !self.writer.log.is_empty() {
            let classes = self.node.settings.notify.load(Relaxed);
            if event_classes::is_on(classes) {
                self.notify_of_records(classes, None);
            }
            self.notified_len = 0;
            let batch = self.writer.log.take(std::mem::take(&mut self.spare));
            if self.node.settings.memcache.persistence.load(Relaxed) {
                self.spare = self.node.log.put(batch);
                self.has_queued = true;
            } else if batch.bytes.capacity() <= UNPUBLISHED_MAX {
                self.spare = batch;
            }
        }
    }

    /// Whether replies to data commands wait for a lease check, whatever record they depend on.
    #[inline]
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.leased
    }

    /// Whether the follower has applied more since this turn's reads were checked.
    #[must_use]
    pub fn has_seen_less_than_applied(&self) -> bool {
        self.writer.following_ms.is_some()
            && self.node.keyspace.sequencer().last_lsn() > self.applied_at_start
    }

    /// Registers a command as waiting for a replication change after the start of this turn.
    pub fn expect_change(&mut self) {
        self.expect_change_since(self.changes_before);
    }

    /// Registers a command as waiting until [`trefoil_replica::replication::Replication::changes`]
    /// exceeds `seen`.
    pub fn expect_change_since(&mut self, seen: u64) {
        let others = self.changes_seen.unwrap_or(u64::MAX);
        self.changes_seen = Some(seen.min(others));
        self.node.replication.expect_change();
    }

    /// Whether an awaited change happened after a command decided to wait.
    pub fn has_missed_a_change(&mut self) -> bool {
        self.changes_seen.take().is_some_and(|seen| seen != self.node.replication.changes())
    }

    /// Whether a command needs a timed retry, since no event will wake it.
    pub fn take_timed_retry(&mut self) -> bool {
        std::mem::take(&mut self.needs_timed_retry)
    }
}

/// A reply under a lease depends on at least this record, so that it is held for the lease check.
const UNDER_LEASE: Lsn = Lsn(1);

/// A turn hands its records to the log early once they exceed this many bytes.
const UNPUBLISHED_MAX: usize = 1 << 20;

/// How often rates and peaks are sampled.
const SAMPLE_EVERY_MS: u64 = 100;
