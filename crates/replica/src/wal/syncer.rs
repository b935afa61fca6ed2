//! Runs background syncs on their own thread, so that a slow disk does not stall replication.
//!
//! One sync runs at a time, and the writer gets its result before the next starts.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::Instant;

use trefoil_log::{Disk, SyncDone, SyncTicket};

use super::queue::LogQueue;

/// The log thread's handle to the sync thread.
pub struct Syncer<D: Disk> {
    tickets: Sender<SyncTicket<D>>,
    done: Receiver<SyncDone>,
    is_running: bool,
}

/// The sync thread's side of the channel.
pub struct SyncThread<D: Disk> {
    tickets: Receiver<SyncTicket<D>>,
    done: Sender<SyncDone>,
    queue: Arc<LogQueue>,
}

impl<D: Disk> Syncer<D> {
    /// Creates both sides. The log thread is woken whenever a sync completes.
    #[must_use]
    pub fn pair(queue: &Arc<LogQueue>) -> (Syncer<D>, SyncThread<D>) {
        let (tickets, to_run) = channel();
        let (outcomes, done) = channel();
        let thread = SyncThread { tickets: to_run, done: outcomes, queue: Arc::clone(queue) };
        (Syncer { tickets, done, is_running: false }, thread)
    }

    /// Whether a sync is running, or its result has not been collected.
    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Begins a sync.
    pub(super) fn begin(&mut self, ticket: SyncTicket<D>) {
        assert!(!self.is_running, "one sync runs at a time");
        self.tickets.send(ticket).expect("the thread for syncs lives as long as the log's");
        self.is_running = true;
    }

    /// The result of the sync, if it has completed.
    pub(super) fn ended(&mut self) -> Option<SyncDone> {
        if !self.is_running {
            return None;
        }
        let done = match self.done.try_recv() {
            Ok(done) => Some(done),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => panic!("the thread for syncs has died"),
        };
        self.is_running = done.is_none();
        done
    }

    /// Waits for the running sync, if there is one.
    pub(super) fn wait(&mut self) -> Option<SyncDone> {
        std::mem::take(&mut self.is_running)
            .then(|| self.done.recv().expect("the thread for syncs lives as long as the log's"))
    }
}

impl<D: Disk> SyncThread<D> {
    /// Runs syncs until the log thread exits.
    pub fn run(self) {
        for ticket in self.tickets {
            let begun = Instant::now();
            let done = ticket.run();
            self.queue.on_synced(begun.elapsed());
            if self.done.send(done).is_err() {
                return;
            }
            self.queue.ring();
        }
    }
}
