//! A worker runs the commands of its connections in order.
//!
//! It does no I/O. The server reads bytes, calls [`Worker::begin_turn`], then [`Worker::prepare`]
//! and [`Worker::run`] for each command, then [`Worker::end_turn`], and writes the replies. A
//! worker never blocks: a command that cannot run yet returns [`Flow::Retry`].
//!
//! The [`Router`] decides where a command runs, and the [`Executor`] gives it access to the data.
//! The other modules here are the execution paths, which use those two.

mod admin_writes;
mod authorize;
mod changes;
mod dispatch;
mod errors;
pub mod exec;
mod executor;
mod handler;
mod long;
mod memcached;
mod migrate;
mod once;
mod outage;
mod outcome;
mod overlong;
mod policy;
mod repeat;
mod route;
mod screen;
pub mod script;
mod stats;
mod tracked;
mod waits;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub use changes::{StartReader, install_change_readers};
pub use executor::{Executor, Permit, Ran, Reader, TICK};
pub use handler::{Flow, NodeCall, NodeHandler, install_commands};
pub(crate) use outcome::Absence;
pub(crate) use route::BarrierWait;
pub use route::{NOT_DONE, ReadRoute, Router, ZoneStep};
pub use script::{Supervision, Supervisor};
use trefoil_commands::Hold;
use trefoil_replica::Replica;
pub use trefoil_replica::exclusive::Wake;
use trefoil_store::KeyHash;
use trefoil_wire::resp::ReplyBuf;

use crate::node::Node;
use crate::session::Session;
use crate::table::Entry;

/// The state of one thread that executes commands.
pub struct Worker {
    /// The state shared with other workers.
    pub node: Arc<Node>,
    /// The node's replica.
    pub replica: Arc<Replica>,
    /// The worker's index.
    pub index: usize,
    /// Its access to the data.
    pub executor: Executor,
    routing: route::RoutingState,
    scripts: script::Scripts,
    /// How long a command that may be detached holds its keys.
    first_hold: Hold,
    pub(crate) stats: stats::Stats,
    /// While a reply may be dropped (CLIENT REPLY): copies of its pushes, which are still sent.
    pub kept_pushes: Option<ReplyBuf>,
}

/// The result of looking up a command before it runs.
#[derive(Clone, Copy, Default)]
pub struct Prepared {
    entry: Option<&'static Entry>,
    hash: Option<KeyHash>,
    db: u8,
}

impl Worker {
    /// Creates a worker. `seed` initializes its random sampling.
    #[must_use]
    pub fn new(node: Arc<Node>, index: usize, seed: u32) -> Worker {
        Worker {
            replica: Arc::clone(&node.replica),
            index,
            executor: Executor::new(Arc::clone(&node), index, seed),
            routing: route::RoutingState::default(),
            scripts: script::Scripts::default(),
            first_hold: node.long_calls.first_hold(),
            stats: stats::Stats::new(Arc::clone(&node), index),
            kept_pushes: None,
            node,
        }
    }

    /// Begins a turn, which is one batch of commands. `now_ms` is Unix time.
    pub fn begin_turn(&mut self, now_ms: u64) {
        // Read before the role, so that a command that waits for a change misses none.
        let changes = self.replica.replication.changes();
        self.router().note_probe_progress();
        self.stats.begin_turn(now_ms);
        if self.node.lacked_users() {
            self.node.note_user_sync(now_ms);
        }
        self.executor.begin_turn(now_ms);
        self.router().begin_turn(changes);
    }

    /// Ends the turn and queues its records; see [`Executor::take_queued`]. Returns the workers to
    /// wake.
    pub fn end_turn(&mut self) -> Wake {
        self.stats.show_monitored();
        self.executor.end_turn()
    }

    /// Begins or ends a batch of commands that have all arrived, and so share routing decisions.
    #[inline]
    pub(crate) fn set_in_batch(&mut self, is_in_batch: bool) {
        if self.routing.merges() {
            self.routing.clearance.set_open(is_in_batch);
            self.router().take_barrier_wait();
        }
    }

    /// The turn's time, in Unix milliseconds.
    #[inline]
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.executor.now_ms()
    }

    /// Advances the turn's time after a slow command.
    pub(crate) fn set_now_ms(&mut self, now_ms: u64) {
        self.executor.set_now_ms(now_ms);
        self.stats.set_now_ms(now_ms);
        self.routing.clearance.forget();
    }

    /// Whether the current command runs inside EXEC or a script.
    #[inline]
    #[must_use]
    pub fn is_in_exec(&self) -> bool {
        self.executor.is_nested()
    }

    /// Whether a command needs a timed retry, since no event will wake it.
    pub fn take_timed_retry(&mut self) -> bool {
        let by_executor = self.executor.take_timed_retry();
        self.router().take_timed_retry() || by_executor
    }

    /// Does the worker's periodic work. It is called about ten times a second.
    pub fn on_tick(&mut self) {
        self.router().reroute_blocked_clients();
        if self.index == 0 {
            self.sync_policies();
            self.warn_of_cross_slot_calls();
            // This ends a session whose DURATION is over.
            drop(self.node.activity.hotkeys(self.now_ms()));
            self.executor.limit_caches();
            self.executor.report_large_documents();
            self.replica.retain_for_slots();
            self.replica.prune_corrections(self.replica.control_plane.lease.now_ms());
            // A leader's receivers do this, because they also publish the conflicts.
            if !self.replica.replication.is_leading() {
                self.replica.keyspace.release_alerts();
            }
            self.node.slot_errors.on_tick(&self.replica.change_slots());
        }
        self.replica.applier.fit_to(self.replica.settings.maxmemory.load(Relaxed));
        self.executor.on_tick();
    }

    /// Releases all state of a session whose connection has closed.
    pub fn close(&mut self, session: &mut Session) {
        session.end_waiting(&self.node);
        self.replica.forget_held(session.address.id);
        session.unsubscribe_all(session.hub(&self.node));
        session.end_monitoring(&self.node);
        session.stop_tracking(&self.node);
        session.reset_transaction();
        self.executor.abandon_claim();
    }
}
