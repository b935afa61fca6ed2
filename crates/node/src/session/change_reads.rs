//! Passes CHANGES commands between a connection and the thread that reads the log for it.
//!
//! The thread starts with the connection's first read, and ends with the connection or when idle.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use trefoil_replica::feed::change_slots::{Cursor, Target};
use trefoil_replica::feed::changes::feed::{Batch, Start};
use trefoil_replica::feed::changes::{FeedError, Fetched, Query, Request};
use trefoil_replica::sync::lock;

use super::Login;

/// What a command needs of the feed.
pub enum Work {
    /// The next events.
    Read {
        /// A cursor, or the start of a new one.
        from: Result<Cursor, Start>,
        /// The filter and the size of the batch.
        query: Query,
        /// How long to wait for an event.
        block: Option<Duration>,
    },
    /// A new cursor.
    Start(Start),
    /// The same for a slot with INTO, whose key must be a stream or not exist.
    StartInto(Start, Target),
    /// A part of another node's read.
    Fetch(Box<Request>),
    /// The same for a leader whose log lacks the changes. No further node is asked.
    FetchForLeader(Box<Request>),
}

/// The result of [`Work`].
pub enum Done {
    /// A cursor, and the events before it.
    Read(Cursor, Batch),
    /// The answer for another node.
    Fetched(Box<Fetched>),
}

/// One command's work, with the permissions of its user.
pub struct Job {
    /// The work.
    pub work: Work,
    /// The user.
    pub login: Login,
    has_cursor: AtomicBool,
    is_cancelled: AtomicBool,
    result: Mutex<Option<Result<Done, FeedError>>>,
}

/// The jobs of one connection, which has one at a time.
#[derive(Default)]
pub struct JobQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    next: Option<Arc<Job>>,
    is_closed: bool,
}

/// A connection's side of its thread.
#[derive(Default)]
pub(crate) struct ChangeReads {
    pub(crate) queue: Option<Arc<JobQueue>>,
    pub(crate) pending: Option<Arc<Job>>,
    /// The cursor of a CHANGES SLOT CREATE that waits for the exclusive gate, and since when.
    pub(crate) kept: Option<(Cursor, u64)>,
    /// The id of the slot whose thread uses this connection.
    pub(crate) appending_slot: Option<u64>,
}

impl Job {
    /// Creates a job for a user.
    #[must_use]
    pub fn new(work: Work, login: Login) -> Job {
        let has_cursor = matches!(work, Work::Read { from: Ok(_), .. }).into();
        let (is_cancelled, result) = Default::default();
        Job { work, login, has_cursor, is_cancelled, result }
    }

    /// Notes that a read has found where it starts.
    pub fn on_cursor(&self) {
        self.has_cursor.store(true, SeqCst);
    }

    /// Whether its client counts as blocked. It then gets every later write.
    pub(crate) fn is_blocked(&self) -> bool {
        matches!(self.work, Work::Read { block: Some(_), .. }) && self.has_cursor.load(SeqCst)
    }

    /// Whether it should stop waiting for events.
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(SeqCst)
    }

    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
    }

    /// Stores the result. The caller then wakes the connection's worker.
    pub fn finish(&self, result: Result<Done, FeedError>) {
        *lock(&self.result) = Some(result);
    }

    pub(crate) fn take_result(&self) -> Option<Result<Done, FeedError>> {
        lock(&self.result).take()
    }
}

impl JobQueue {
    /// Returns false if the thread has ended.
    pub(crate) fn push(&self, job: &Arc<Job>) -> bool {
        let mut state = lock(&self.state);
        state.next = (!state.is_closed).then(|| Arc::clone(job));
        self.changed.notify_one();
        !state.is_closed
    }

    /// Waits for the next job. After `None` the queue takes no more.
    pub fn next(&self, timeout: Duration) -> Option<Arc<Job>> {
        let is_idle = |state: &mut QueueState| state.next.is_none() && !state.is_closed;
        let waited = self.changed.wait_timeout_while(lock(&self.state), timeout, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_closed |= state.next.is_none();
        state.next.take()
    }
}

impl Drop for ChangeReads {
    fn drop(&mut self) {
        self.pending.iter().for_each(|job| job.cancel());
        if let Some(queue) = &self.queue {
            lock(&queue.state).is_closed = true;
            queue.changed.notify_one();
        }
    }
}
