//! Snapshot requests and results, shared between the workers and the snapshot thread.
//!
//! Snapshots run one at a time and are numbered, so that SAVE can wait for its own. Invariant:
//! `finished <= begun <= finished + 1`.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_config::SavePoint;

/// The error for a request made while a snapshot is already in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Busy;

/// The requested, running and last completed snapshots.
#[derive(Default)]
pub struct SnapshotStatus {
    state: Mutex<State>,
    asked: Condvar,
    /// Publishes the result below: a client that sees the end of a snapshot sees its outcome.
    in_progress: AtomicBool,
    last_failed: AtomicBool,
    last_success_s: AtomicU64,
    last_attempt_ms: AtomicU64,
    last_duration_ms: AtomicU64,
    covered: AtomicU64,
    covered_log_bytes: AtomicU64,
    /// The keys that the running or last snapshot has written.
    pub keys_written: AtomicU64,
    /// The keys in the snapshot that was loaded last.
    pub keys_loaded: AtomicU64,
    /// The `save` option: when to snapshot automatically, in addition to the trigger on log size.
    pub save_points: RwLock<Vec<SavePoint>>,
}

#[derive(Default)]
struct State {
    wanted: bool,
    /// Another snapshot is scheduled after the running one.
    again: bool,
    stop: bool,
    /// The scrubber has new work.
    is_woken: bool,
    /// Snapshots are suspended because the data is about to be replaced.
    held: bool,
    begun: u64,
    finished: u64,
    last_ok: bool,
    /// Waiting sessions, each with the number of its snapshot.
    waiting: Vec<(u64, u64)>,
}

impl SnapshotStatus {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests a snapshot that starts now or later.
    pub fn ask(&self) -> Result<(), Busy> {
        self.ask_with(&mut self.lock()).map(|_| ())
    }

    /// Requests a snapshot. Returns true if it has to wait for a running one.
    pub fn ask_or_schedule(&self) -> bool {
        let mut state = self.lock();
        let busy = self.ask_with(&mut state).is_err();
        state.again |= busy;
        busy
    }

    fn ask_with(&self, state: &mut State) -> Result<u64, Busy> {
        if state.wanted || state.begun > state.finished {
            return Err(Busy);
        }
        state.wanted = true;
        self.in_progress.store(true, Release);
        self.asked.notify_one();
        Ok(state.begun + 1)
    }

    /// Polls a session's snapshot, and requests one on the first call. Returns whether it
    /// succeeded, or `None` while it is running.
    pub fn result_for(&self, session: u64) -> Result<Option<bool>, Busy> {
        let mut state = self.lock();
        match state.waiting.iter().position(|&(waiting, _)| waiting == session) {
            None => {
                let ticket = self.ask_with(&mut state)?;
                // Drop the entries of sessions that closed while waiting.
                let finished = state.finished;
                state.waiting.retain(|&(_, ticket)| ticket >= finished);
                state.waiting.push((session, ticket));
                Ok(None)
            }
            Some(at) if state.waiting[at].1 <= state.finished => {
                state.waiting.swap_remove(at);
                Ok(Some(state.last_ok))
            }
            Some(_) => Ok(None),
        }
    }

    /// Whether a snapshot has been requested and may begin.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        let state = self.lock();
        state.wanted && !state.held
    }

    /// Wakes the snapshot thread for the scrubber.
    pub(crate) fn wake(&self) {
        self.lock().is_woken = true;
        self.asked.notify_one();
    }

    /// Returns whether the snapshot thread was woken since the last call.
    pub fn take_wakeup(&self) -> bool {
        std::mem::take(&mut self.lock().is_woken)
    }

    /// Whether snapshots are suspended because the data is being replaced.
    pub(crate) fn is_held(&self) -> bool {
        self.lock().held
    }

    /// For the snapshot thread: waits up to `timeout` for a request. Returns false if the thread
    /// must exit.
    pub fn wait(&self, timeout: Duration) -> bool {
        let idle =
            |state: &mut State| (!state.wanted || state.held) && !state.stop && !state.is_woken;
        let waited = self.asked.wait_timeout_while(self.lock(), timeout, idle);
        !waited.unwrap_or_else(PoisonError::into_inner).0.stop
    }

    /// For the snapshot thread: records a start at `now_ms` (Unix milliseconds). Returns false if
    /// snapshots are suspended.
    #[must_use]
    pub fn on_begun(&self, now_ms: u64) -> bool {
        let mut state = self.lock();
        if state.held {
            return false;
        }
        assert_eq!(state.begun, state.finished, "one snapshot runs at a time");
        state.wanted = false;
        state.begun += 1;
        self.in_progress.store(true, Release);
        self.last_attempt_ms.store(now_ms, Relaxed);
        self.keys_written.store(0, Relaxed);
        true
    }

    /// Records the result. On success, `covered` is the start LSN and the log's byte count then.
    pub fn on_finished(&self, now_ms: u64, covered: Option<(Lsn, u64)>) {
        let mut state = self.lock();
        assert_eq!(state.begun, state.finished + 1, "only a running snapshot finishes");
        state.finished = state.begun;
        state.last_ok = covered.is_some();
        self.last_failed.store(covered.is_none() && !state.held, Relaxed);
        let took_ms = now_ms.saturating_sub(self.last_attempt_ms.load(Relaxed));
        self.last_duration_ms.store(took_ms, Relaxed);
        if let Some((lsn, log_bytes)) = covered {
            self.covered.store(lsn.0, Relaxed);
            self.covered_log_bytes.store(log_bytes, Relaxed);
            self.last_success_s.store(now_ms / 1_000, Relaxed);
        }
        state.wanted = std::mem::take(&mut state.again);
        self.in_progress.store(state.wanted, Release);
    }

    /// Records the recovered snapshot's start LSN, or 0. LASTSAVE is set to `now_ms`.
    pub fn on_start(&self, now_ms: u64, covered: Lsn) {
        self.covered.store(covered.0, Relaxed);
        self.last_success_s.store(now_ms / 1_000, Relaxed);
    }

    /// Records the number of keys in a snapshot that has been loaded.
    pub fn on_loaded(&self, keys: u64) {
        self.keys_loaded.store(keys, Relaxed);
    }

    /// Stops the snapshot thread, aborting a running snapshot unless a repair needs it.
    pub fn stop(&self) {
        self.lock().stop = true;
        self.asked.notify_all();
    }

    /// Blocks snapshots while the data is replaced. Returns false until a running one has aborted.
    #[must_use]
    pub fn hold(&self) -> bool {
        let mut state = self.lock();
        state.held = true;
        state.begun == state.finished
    }

    /// Allows snapshots again after `hold`.
    pub fn release(&self) {
        self.lock().held = false;
        self.asked.notify_all();
    }

    /// Whether the snapshot thread must exit.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.lock().stop
    }

    /// Whether a snapshot is being taken, or about to be.
    #[must_use]
    pub fn in_progress(&self) -> bool {
        self.in_progress.load(Acquire)
    }

    /// Whether the last snapshot failed. False before the first.
    #[must_use]
    pub fn last_failed(&self) -> bool {
        self.last_failed.load(Relaxed)
    }

    /// When the last snapshot succeeded, or else when the node started, in Unix seconds.
    #[must_use]
    pub fn last_success_s(&self) -> u64 {
        self.last_success_s.load(Relaxed)
    }

    /// When the last snapshot began, in Unix milliseconds. 0 means never.
    #[must_use]
    pub fn last_attempt_ms(&self) -> u64 {
        self.last_attempt_ms.load(Relaxed)
    }

    /// How many milliseconds the last one took, or `None` if there was none.
    #[must_use]
    pub fn last_duration_ms(&self) -> Option<u64> {
        (self.last_attempt_ms() > 0).then(|| self.last_duration_ms.load(Relaxed))
    }

    /// The start of the last valid snapshot. Later records count as changes since.
    #[must_use]
    pub fn covered(&self) -> Lsn {
        Lsn(self.covered.load(Relaxed))
    }

    /// The value of [`crate::storage::wal::LogQueue::bytes_logged`] at the last valid snapshot's
    /// start.
    #[must_use]
    pub fn covered_log_bytes(&self) -> u64 {
        self.covered_log_bytes.load(Relaxed)
    }

    /// The number of snapshots started since the process began.
    #[must_use]
    pub fn attempts(&self) -> u64 {
        self.lock().begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_client_gets_the_result_of_its_own_snapshot() {
        let status = SnapshotStatus::default();
        assert_eq!(status.result_for(7), Ok(None));
        assert_eq!(status.result_for(8), Err(Busy));
        assert!(status.is_requested());
        assert!(status.on_begun(5_000));
        assert_eq!(status.ask(), Err(Busy));
        assert_eq!(status.result_for(7), Ok(None));
        status.on_finished(6_500, Some((Lsn(3), 0)));
        assert_eq!(status.result_for(7), Ok(Some(true)));
        assert_eq!((status.last_success_s(), status.last_duration_ms()), (6, Some(1_500)));
        assert!(!status.is_requested());
    }

    #[test]
    fn a_scheduled_snapshot_follows_the_one_in_progress() {
        let status = SnapshotStatus::default();
        assert!(!status.ask_or_schedule());
        assert!(status.is_requested());
        assert!(status.on_begun(1));
        assert!(status.ask_or_schedule());
        status.on_finished(2, None);
        assert!(status.in_progress() && status.last_failed());
        assert!(status.is_requested());
    }
}
