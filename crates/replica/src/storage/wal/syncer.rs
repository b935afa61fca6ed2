//! Runs background syncs and file maintenance on their own thread, so that a slow disk does not
//! stall log writes.
//!
//! At most one sync and one maintenance step are outstanding. They run in the order in which they
//! began.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::Instant;

use trefoil_log::{Disk, SyncDone, SyncTicket, Upkeep, UpkeepDone};

use super::queue::LogQueue;

const OUTLIVES: &str = "the sync thread lives as long as the log thread";

enum Job<D: Disk> {
    Sync(SyncTicket<D>),
    Upkeep(Upkeep<D>),
}

/// The log thread's handle to the sync thread.
pub struct Syncer<D: Disk> {
    jobs: Sender<Job<D>>,
    pub(super) sync: Pending<SyncDone>,
    pub(super) upkeep: Pending<UpkeepDone<D>>,
    before_wait: Box<dyn Fn() + Send>,
}

/// Receives the results of one kind of job.
pub(super) struct Pending<T> {
    done: Receiver<T>,
    is_running: bool,
}

/// The sync thread's side of the channels.
pub struct SyncThread<D: Disk> {
    jobs: Receiver<Job<D>>,
    synced: Sender<SyncDone>,
    maintained: Sender<UpkeepDone<D>>,
    queue: Arc<LogQueue>,
}

impl<D: Disk> Syncer<D> {
    /// Creates both sides. The log thread is woken whenever a job completes.
    #[must_use]
    pub fn pair(queue: &Arc<LogQueue>) -> (Syncer<D>, SyncThread<D>) {
        let (jobs, to_run) = channel();
        let ((synced, sync), (maintained, upkeep)) = (Pending::new(), Pending::new());
        let thread = SyncThread { jobs: to_run, synced, maintained, queue: Arc::clone(queue) };
        (Syncer { jobs, sync, upkeep, before_wait: Box::new(|| {}) }, thread)
    }

    /// For a caller without a sync thread: `run_jobs` is called before the log waits for a job.
    #[must_use]
    pub fn before_waiting(self, run_jobs: Box<dyn Fn() + Send>) -> Syncer<D> {
        Syncer { before_wait: run_jobs, ..self }
    }

    /// Waits for the running sync, if there is one.
    pub(super) fn wait_for_sync(&mut self) -> Option<SyncDone> {
        self.sync.wait(&*self.before_wait)
    }

    /// Waits for the running maintenance step, if there is one.
    pub(super) fn wait_for_upkeep(&mut self) -> Option<UpkeepDone<D>> {
        self.upkeep.wait(&*self.before_wait)
    }

    pub(super) fn begin_sync(&mut self, ticket: SyncTicket<D>) {
        self.sync.expect_result();
        self.jobs.send(Job::Sync(ticket)).expect(OUTLIVES);
    }

    pub(super) fn begin_upkeep(&mut self, upkeep: Upkeep<D>) {
        self.upkeep.expect_result();
        self.jobs.send(Job::Upkeep(upkeep)).expect(OUTLIVES);
    }
}

impl<T> Pending<T> {
    fn new() -> (Sender<T>, Pending<T>) {
        let (sender, done) = channel();
        (sender, Pending { done, is_running: false })
    }

    fn expect_result(&mut self) {
        assert!(!self.is_running, "one job of a kind runs at a time");
        self.is_running = true;
    }

    /// Whether a job is running, or its result has not been collected.
    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// The result of the job, if it has completed.
    pub(super) fn ended(&mut self) -> Option<T> {
        if !self.is_running {
            return None;
        }
        let done = match self.done.try_recv() {
            Ok(done) => Some(done),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => panic!("{OUTLIVES}"),
        };
        self.is_running = done.is_none();
        done
    }

    fn wait(&mut self, before_wait: &dyn Fn()) -> Option<T> {
        std::mem::take(&mut self.is_running).then(|| {
            before_wait();
            self.done.recv().expect(OUTLIVES)
        })
    }
}

impl<D: Disk> SyncThread<D> {
    /// Runs jobs until the log thread exits.
    pub fn run(self) {
        while let Ok(job) = self.jobs.recv() {
            self.run_job(job);
        }
    }

    /// Runs the jobs that have begun so far.
    pub fn run_pending(&self) {
        self.jobs.try_iter().for_each(|job| self.run_job(job));
    }

    /// A result is dropped if the log thread has exited.
    fn run_job(&self, job: Job<D>) {
        match job {
            Job::Sync(ticket) => {
                let begun = Instant::now();
                let done = ticket.run();
                self.queue.syncs.on_synced(begun.elapsed());
                _ = self.synced.send(done);
            }
            Job::Upkeep(upkeep) => _ = self.maintained.send(upkeep.run()),
        }
        self.queue.ring();
    }
}
