//! The queue of records that a follower has received but not yet applied.
//!
//! The peer thread pushes messages and advances the commit position. The applier takes batches of
//! committed records, and sleeps here until there are more or the exclusive gate wakes it.
//!
//! Invariants: only committed records are applied, in order and once; `bytes` counts messages not
//! fully applied; a paused applier neither holds nor claims the gate.

pub(crate) mod batch;
pub(crate) mod sampling;

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};

use trefoil_clock::Lsn;

use crate::single_leader::apply_queue::batch::{ApplyBatch, Cursor};
use crate::storage::wal::Received;
use crate::sync::{AtomicU64, AtomicUsize, Condvar, Mutex, MutexGuard, Ordering};

/// Queued bytes above which the follower stops receiving.
const BYTES_MAX: usize = 64 << 20;
/// The lowest limit that a small `maxmemory` leads to.
const BYTES_MAX_FLOOR: u64 = 4 << 20;

/// Received records, with the commit and applied positions.
pub struct ApplyQueue {
    state: Mutex<State>,
    /// Wakes the applier.
    wakeup: Condvar,
    /// Threads that pause the applier wait here.
    idle: Condvar,
    bytes: AtomicUsize,
    /// The queue is full above this. At most [`BYTES_MAX`].
    bytes_max: AtomicUsize,
    applied: AtomicU64,
}

struct State {
    waiting: VecDeque<Waiting>,
    /// Records up to this one may be applied.
    commit: Lsn,
    /// A wakeup arrived since the applier last woke.
    is_woken: bool,
    paused: bool,
    /// The applier has a batch, or claims the gate.
    engaged: bool,
    stopped: bool,
    sampling: sampling::Sampling,
}

/// A queued message and the range of it that remains to be applied.
struct Waiting {
    received: Arc<Received>,
    cursor: Cursor,
    /// The last record to apply. Any later ones were truncated.
    last: Lsn,
}

/// The condition that an idle applier waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IdleWait {
    /// Waiting for committed records.
    Ready,
    /// Waiting for the exclusive gate.
    Blocked,
}

impl State {
    fn has_work(&self, idle_wait: IdleWait) -> bool {
        let must_release_gate = self.engaged && !self.has_batch();
        must_release_gate || (idle_wait == IdleWait::Ready && self.has_batch())
    }

    /// Whether the applier has work and is not paused.
    fn has_batch(&self) -> bool {
        !self.paused && self.is_committed()
    }

    /// Whether the next queued record is committed.
    fn is_committed(&self) -> bool {
        self.waiting.front().is_some_and(|next| next.cursor.lsn <= self.commit)
    }
}

impl ApplyQueue {
    /// Creates an empty queue for a keyspace that reflects the log up to `applied`.
    #[must_use]
    pub fn new(applied: Lsn) -> ApplyQueue {
        ApplyQueue {
            state: Mutex::new(State {
                waiting: VecDeque::new(),
                commit: applied,
                is_woken: false,
                paused: false,
                engaged: false,
                stopped: false,
                sampling: sampling::Sampling::default(),
            }),
            wakeup: Condvar::new(),
            idle: Condvar::new(),
            bytes: AtomicUsize::new(0),
            bytes_max: AtomicUsize::new(BYTES_MAX),
            applied: AtomicU64::new(applied.0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last record visible to readers. All earlier ones are visible too.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> Lsn {
        Lsn(self.applied.load(Ordering::Acquire))
    }

    /// Bytes of queued messages, including the one being applied.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether to stop receiving. Never true while nothing queued is committed, because the commit
    /// position arrives on the same link.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() > self.bytes_max.load(Ordering::Relaxed) && self.lock().is_committed()
    }

    /// Whether committed records wait for the applier.
    pub(crate) fn has_work(&self) -> bool {
        self.lock().has_batch()
    }

    /// Limits the queue to an eighth of `maxmemory`, so that a follower that applies slowly stays
    /// close to it. The backlog waits in the leader's log instead.
    pub fn fit_to(&self, maxmemory: u64) {
        let bytes = match maxmemory {
            0 => BYTES_MAX,
            _ => (maxmemory / 8).clamp(BYTES_MAX_FLOOR, BYTES_MAX as u64) as usize,
        };
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Queues a message whose records continue those pushed before.
    pub fn push(&self, received: Arc<Received>) {
        self.put(received);
        self.pass_on();
    }

    /// Pushes without a wakeup. The caller must call [`ApplyQueue::pass_on`].
    pub(crate) fn put(&self, received: Arc<Received>) {
        let Some(cursor) = Cursor::first_of(&received) else { return };
        self.bytes.fetch_add(received.bytes.len(), Ordering::Relaxed);
        let mut state = self.lock();
        let last = received.last();
        state.waiting.push_back(Waiting { received, cursor, last });
    }

    /// Advances the commit position. A lower value is ignored.
    pub fn set_commit(&self, commit: Lsn) {
        self.put_commit(commit);
        self.pass_on();
    }

    /// The same without a wakeup. The caller must call [`ApplyQueue::pass_on`].
    pub(crate) fn put_commit(&self, commit: Lsn) {
        let mut state = self.lock();
        state.commit = state.commit.max(commit);
    }

    /// Wakes the applier if committed records wait for it.
    pub(crate) fn pass_on(&self) {
        if self.lock().has_batch() {
            self.wakeup.notify_one();
        }
    }

    /// Wakes the applier to retry the exclusive gate.
    pub fn wake(&self) {
        self.lock().is_woken = true;
        self.wakeup.notify_one();
    }

    /// Stops the applier's thread without draining the queue.
    pub fn stop(&self) {
        self.lock().stopped = true;
        self.wakeup.notify_one();
    }

    /// Pauses the applier, and blocks until it has finished its batch and released the gate.
    pub fn pause(&self) {
        let mut state = self.request_pause();
        while state.engaged {
            state = self.idle.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Requests a pause without blocking. Returns whether the applier has paused yet.
    #[must_use]
    pub fn try_pause(&self) -> bool {
        !self.request_pause().engaged
    }

    fn request_pause(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.paused = true;
        self.wakeup.notify_one();
        state
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.lock().paused = false;
        self.wakeup.notify_one();
    }

    /// Empties the paused queue and resets both positions to `applied`, for a reload of the data.
    pub fn clear(&self, applied: Lsn) {
        let mut state = self.lock();
        assert!(state.paused && !state.engaged, "the applier is paused before a clear");
        let waiting = std::mem::take(&mut state.waiting);
        let bytes: usize = waiting.iter().map(|one| one.received.bytes.len()).sum();
        self.release_bytes(bytes);
        state.commit = applied;
        self.applied.store(applied.0, Ordering::Release);
    }

    /// Drops the unapplied records after `to`, following a log truncation. Only while paused.
    pub fn cut(&self, to: Lsn) {
        let mut state = self.lock();
        assert!(state.paused && !state.engaged, "the applier is paused before a truncation");
        assert!(self.applied() <= to, "applied records are never truncated");
        while let Some(last) = state.waiting.back_mut() {
            last.last = last.last.min(to);
            if last.cursor.lsn <= last.last {
                break;
            }
            self.release_bytes(last.received.bytes.len());
            state.waiting.pop_back();
        }
        state.commit = state.commit.min(to);
    }

    /// Accounts for messages that have left the queue.
    fn release_bytes(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(bytes <= before, "only queued bytes are released");
    }

    /// Blocks until there is work. Returns false if the applier must stop.
    pub(crate) fn wait(&self, idle_wait: IdleWait) -> bool {
        let mut state = self.lock();
        loop {
            if state.stopped {
                return false;
            }
            if state.has_work(idle_wait) || std::mem::take(&mut state.is_woken) {
                return true;
            }
            state = self.wakeup.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Like [`ApplyQueue::wait`], but returns false instead of blocking.
    pub(crate) fn try_wait(&self, idle_wait: IdleWait) -> bool {
        let mut state = self.lock();
        state.has_work(idle_wait) || std::mem::take(&mut state.is_woken)
    }

    /// The next batch of committed records, if any.
    pub(crate) fn next_batch(&self) -> Option<ApplyBatch> {
        let mut state = self.lock();
        let batch = self.first_batch(&state)?;
        state.engaged = true;
        Some(batch)
    }

    fn first_batch(&self, state: &State) -> Option<ApplyBatch> {
        let (next, commit) = (state.waiting.front().filter(|_| state.has_batch())?, state.commit);
        assert!(self.applied() <= commit, "all applied records are committed");
        Some(ApplyBatch {
            received: Arc::clone(&next.received),
            cursor: next.cursor,
            until: next.last.min(commit).min(state.sampling.limit()),
            applied: self.applied(),
        })
    }

    /// Calls `apply` in the idle applier's place, for as long as it advances its batch. It runs
    /// under this queue's lock, which keeps the applier out. Returns whether it has applied
    /// records.
    pub(crate) fn stand_in(&self, mut apply: impl FnMut(&mut ApplyBatch)) -> bool {
        let (mut state, before) = (self.lock(), self.applied());
        // Only the applier samples the data.
        let is_idle = !state.engaged && state.sampling.limit() == Lsn(u64::MAX);
        while let Some(mut batch) = self.first_batch(&state).filter(|_| is_idle) {
            apply(&mut batch);
            if batch.applied == self.applied() {
                break;
            }
            self.record_progress(&mut state, &batch);
        }
        self.applied() > before
    }

    /// Records progress through a batch. Returns whether all committed records are applied.
    pub(crate) fn advance(&self, batch: &ApplyBatch) -> bool {
        let mut state = self.lock();
        // `clear` and `cut` cannot run while the applier is engaged, and `applied` changes only
        // under the lock.
        assert!(state.engaged, "the applier is engaged while it has a batch");
        self.record_progress(&mut state, batch);
        !state.has_batch()
    }

    fn record_progress(&self, state: &mut State, batch: &ApplyBatch) {
        assert!(self.applied() <= batch.applied, "records are applied in LSN order");
        assert!(batch.applied <= state.commit, "only committed records are applied");
        if let Some(next) = state.waiting.front_mut() {
            assert!(Arc::ptr_eq(&next.received, &batch.received), "messages are applied in order");
            next.cursor = batch.cursor;
            if next.cursor.lsn > next.last {
                self.release_bytes(next.received.bytes.len());
                state.waiting.pop_front();
            }
        }
        self.applied.store(batch.applied.0, Ordering::Release);
    }

    /// Records that the applier has no batch and neither holds nor claims the gate.
    pub(crate) fn disengage(&self) {
        let mut state = self.lock();
        state.engaged = false;
        if state.paused {
            self.idle.notify_all();
        }
    }
}
