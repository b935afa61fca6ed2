//! The signs of life that threads leave for the watchdog, and the problems that it has found.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};

use trefoil_clock::RegionId;
use trefoil_cluster::state::Drain;

use super::{Cause, Problem, Readings};

/// More than the number of member ids.
const RECEIVERS_MAX: usize = 256;

/// Counts the turns of one thread's loop. It is 0 while the thread is not expected to turn.
#[derive(Default)]
pub(crate) struct Heartbeat(AtomicU64);

impl Heartbeat {
    /// Only the thread itself calls this.
    #[inline]
    fn beat(&self) {
        self.0.store(self.0.load(Relaxed) + 1, Relaxed);
    }

    pub(crate) fn count(&self) -> Option<u64> {
        Some(self.0.load(Relaxed)).filter(|&count| count > 0)
    }
}

/// Each worker has its own cache line.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WorkerVitals {
    pub(crate) heartbeat: Heartbeat,
    pub(crate) is_stuck: AtomicBool,
}

/// The state that a node's threads share with its watchdog.
pub struct Vitals {
    pub(crate) workers: Box<[WorkerVitals]>,
    pub(crate) peers: Heartbeat,
    receivers: [Heartbeat; RECEIVERS_MAX],
    pub(crate) refused_clients: Heartbeat,
    is_out_of_memory: AtomicBool,
    /// When a region last found only another home's keys to evict, in Unix milliseconds; 0 once a
    /// home makes room, or if there were none.
    pub starved_ms: AtomicU64,
    /// The id of that home.
    pub starved_by: AtomicU32,
    is_leader_silent: AtomicBool,
    is_forwarding_suspect: AtomicBool,
    forwarding_error: Mutex<Option<String>>,
    /// A thread or the disk is stalled.
    is_stalled: AtomicBool,
    /// [`Drain::as_priority`], or 0.
    drain: AtomicU64,
    has_removal_notice: AtomicBool,
    is_decommissioned: AtomicBool,
    problems: Mutex<Vec<Problem>>,
    limit_problems: Mutex<Vec<Problem>>,
    credential_problems: Mutex<Vec<Problem>>,
    /// While the log cannot be written: what holds the disk's space.
    pub(crate) disk_usage: Mutex<String>,
    pub(crate) capacity: Mutex<Readings>,
    /// Anonymous resident memory. It is measured only under a cgroup's memory limit.
    pub resident_bytes: AtomicU64,
    /// On a follower: REPLICAOF has named an address, and no sync with it has completed.
    pub awaits_first_sync: AtomicBool,
}

impl Vitals {
    pub(crate) fn new(workers: usize) -> Vitals {
        Vitals {
            workers: (0..workers).map(|_| WorkerVitals::default()).collect(),
            peers: Heartbeat::default(),
            receivers: std::array::from_fn(|_| Heartbeat::default()),
            refused_clients: Heartbeat::default(),
            is_out_of_memory: AtomicBool::new(false),
            starved_ms: AtomicU64::new(0),
            starved_by: AtomicU32::new(0),
            is_leader_silent: AtomicBool::new(false),
            is_forwarding_suspect: AtomicBool::new(false),
            forwarding_error: Mutex::default(),
            is_stalled: AtomicBool::new(false),
            drain: AtomicU64::new(0),
            has_removal_notice: AtomicBool::new(false),
            is_decommissioned: AtomicBool::new(false),
            problems: Mutex::default(),
            limit_problems: Mutex::default(),
            credential_problems: Mutex::default(),
            disk_usage: Mutex::default(),
            capacity: Mutex::default(),
            resident_bytes: AtomicU64::new(0),
            awaits_first_sync: AtomicBool::new(false),
        }
    }

    /// Counts a turn of a worker's event loop. Serving BUSY from within a script is not a turn.
    #[inline]
    pub fn on_worker_turn(&self, worker: usize) {
        self.workers[worker].heartbeat.beat();
    }

    /// Whether new connections should go to another worker.
    #[must_use]
    pub fn is_worker_stuck(&self, worker: usize) -> bool {
        self.workers[worker].is_stuck.load(Relaxed)
    }

    pub(crate) fn on_peers_turn(&self) {
        self.peers.beat();
    }

    /// Counts a turn of a WAL receiver. One that is not streaming may block while it connects.
    pub(crate) fn on_receiver_turn(&self, peer: RegionId, is_streaming: bool) {
        let heartbeat = self.receiver(peer);
        if is_streaming { heartbeat.beat() } else { heartbeat.0.store(0, Relaxed) }
    }

    pub(crate) fn receiver(&self, peer: RegionId) -> &Heartbeat {
        &self.receivers[peer.0 as usize % RECEIVERS_MAX]
    }

    /// Counts a connection that found no room. Only the accepting thread calls this.
    pub fn on_client_refused(&self) {
        self.refused_clients.beat();
    }

    /// Records whether the latest attempt to make room for a write has failed.
    #[inline]
    pub fn set_out_of_memory(&self, is_out: bool) {
        if self.is_out_of_memory() != is_out {
            self.is_out_of_memory.store(is_out, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory.load(Relaxed)
    }

    pub(crate) fn set_leader_silent(&self, is_silent: bool) {
        self.is_leader_silent.store(is_silent, Relaxed);
    }

    /// Whether this node, when it last followed, had waited for a message from its leader for
    /// `failover-timeout`.
    #[must_use]
    pub fn is_leader_silent(&self) -> bool {
        self.is_leader_silent.load(Relaxed)
    }

    /// Notes that a forwarded command or a probe has failed, which a probe must confirm.
    pub fn suspect_forwarding(&self) {
        self.is_forwarding_suspect.store(true, Relaxed);
    }

    /// Whether forwarding has been suspected since the last call.
    pub fn take_forwarding_suspicion(&self) -> bool {
        self.is_forwarding_suspect.swap(false, Relaxed)
    }

    /// Records why forwarding keeps failing, or that it does not.
    pub fn set_forwarding_error(&self, error: Option<String>) {
        *self.forwarding_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }

    pub(crate) fn forwarding_error(&self) -> Option<String> {
        self.forwarding_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records the problems with the limits of the process's cgroup.
    pub fn set_limit_problems(&self, problems: Vec<Problem>) {
        *self.limit_problems.lock().unwrap_or_else(PoisonError::into_inner) = problems;
    }

    pub(crate) fn limit_problems(&self) -> Vec<Problem> {
        self.limit_problems.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records the problems with certificates and secret files.
    pub fn set_credential_problems(&self, problems: Vec<Problem>) {
        *self.credential_problems.lock().unwrap_or_else(PoisonError::into_inner) = problems;
    }

    pub(crate) fn credential_problems(&self) -> impl Iterator<Item = Problem> {
        self.credential_problems.lock().unwrap_or_else(PoisonError::into_inner).clone().into_iter()
    }

    /// Whether a thread or the disk is stalled, so that other nodes should take over.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }

    /// Why an operator has drained this process, if one has.
    #[must_use]
    pub fn drain(&self) -> Option<Drain> {
        Drain::from_priority(self.drain.load(Relaxed))
    }

    /// Starts or ends a drain.
    pub fn set_drain(&self, drain: Option<Drain>) {
        self.drain.store(drain.map_or(0, Drain::as_priority), Relaxed);
    }

    /// Whether this node is unready because it is about to be removed. Unlike a drain, that changes
    /// none of its roles.
    #[must_use]
    pub fn has_removal_notice(&self) -> bool {
        self.has_removal_notice.load(Relaxed)
    }

    /// Announces this node's removal, or withdraws that.
    pub fn set_removal_notice(&self, has_notice: bool) {
        self.has_removal_notice.store(has_notice, Relaxed);
    }

    /// Whether this process was prepared for removal, and has then been removed.
    #[must_use]
    pub fn is_decommissioned(&self) -> bool {
        self.is_decommissioned.load(Relaxed)
    }

    /// Records the end of a prepared removal. This cannot be undone.
    pub fn set_decommissioned(&self) {
        self.is_decommissioned.store(true, Relaxed);
    }

    /// The problems that the watchdog has found.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.lock().clone()
    }

    /// Returns the previous problems.
    pub(crate) fn set_problems(&self, problems: Vec<Problem>) -> Vec<Problem> {
        let stalls = [Cause::DiskStalled, Cause::ThreadStalled, Cause::ScriptBusy];
        self.is_stalled.store(problems.iter().any(|it| stalls.contains(&it.cause)), Relaxed);
        std::mem::replace(&mut self.lock(), problems)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Problem>> {
        self.problems.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
