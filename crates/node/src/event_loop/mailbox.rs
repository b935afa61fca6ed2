//! The mailboxes through which other threads, and a loop's own commands, reach an event loop.
//!
//! A loop that is awake checks its mailbox at the end of each turn, so only a sleeping loop is
//! woken. This saves a system call per message, and mail to a turn's own connections leaves with
//! its replies.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam_utils::CachePadded;
use trefoil_replica::storage::wal::Progress;

use super::message::Message;
use crate::mail::transfer::Transfer;
use crate::mail::{Mail, NO_NETWORK, Post};

/// Causes an [`Event::Wake`](super::Event::Wake) and another turn, even if it is called during a
/// turn.
pub type Waker = Box<dyn Fn() + Send + Sync>;

/// The parts of the process, other than event loops, that a node wakes or starts.
pub trait ProcessHooks: Send + Sync {
    /// See [`Post::wake_peers`].
    fn wake_peers(&self) {}

    /// Tells the replication driver that more of the log is written, durable or applied.
    fn on_progress(&self) {}

    /// See [`Post::wake_control`].
    fn wake_control(&self) {}

    /// See [`Post::start_transfer`].
    fn start_transfer(&self, transfer: Box<Transfer>) {
        transfer.refuse(NO_NETWORK.into());
    }

    /// See [`Post::stop_process`].
    fn stop_process(&self) {}
}

/// The mailbox of one loop.
pub struct Mailbox {
    messages: Mutex<Vec<Message>>,
    waker: Waker,
    /// The loop won't check for messages until it is woken. It is set while `messages` is locked
    /// and empty.
    asleep: AtomicBool,
    /// The loop has replies that wait for more of the log to become durable.
    expects_durable: AtomicBool,
}

impl Mailbox {
    fn new(waker: Waker) -> Mailbox {
        Mailbox {
            messages: Mutex::default(),
            waker,
            asleep: AtomicBool::new(false),
            expects_durable: AtomicBool::new(false),
        }
    }

    /// Queues a message, and wakes the loop if it is asleep.
    pub fn send(&self, message: Message) {
        let mut messages = self.lock();
        messages.push(message);
        let was_asleep = self.asleep.swap(false, Ordering::Relaxed);
        drop(messages);
        if was_asleep {
            self.wake();
        }
    }

    /// Marks the loop as asleep, unless there is a message. Returns whether it may sleep.
    pub(super) fn fall_asleep(&self) -> bool {
        let messages = self.lock();
        let may_sleep = messages.is_empty();
        self.asleep.store(may_sleep, Ordering::Relaxed);
        may_sleep
    }

    /// Marks the loop as awake. It will check for messages before it sleeps again.
    pub(super) fn stay_awake(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Message>> {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the loop take a turn.
    pub fn wake(&self) {
        (self.waker)();
    }

    pub(super) fn take(&self) -> Vec<Message> {
        std::mem::take(&mut *self.lock())
    }

    /// Undoes [`Mailbox::expect_durable`] until the next flush.
    pub(super) fn expect_nothing(&self) {
        self.expects_durable.store(false, Ordering::Relaxed);
    }

    pub(super) fn expect_durable(&self) {
        self.expects_durable.store(true, Ordering::Relaxed);
        // Pairs with the fence in `wake_waiting`: either the loop sees the log's progress, or the
        // log sees this flag.
        fence(Ordering::SeqCst);
    }
}

/// The mailboxes of all loops.
pub struct Mailboxes {
    /// Padded, because each mailbox is written by its own loop in every turn.
    workers: Vec<CachePadded<Mailbox>>,
    hooks: Box<dyn ProcessHooks>,
}

impl Mailboxes {
    /// Creates one mailbox for each waker, in the order of the workers.
    #[must_use]
    pub fn new(wakers: Vec<Waker>, hooks: Box<dyn ProcessHooks>) -> Mailboxes {
        let workers = wakers.into_iter().map(Mailbox::new).map(CachePadded::new).collect();
        Mailboxes { workers, hooks }
    }

    /// The mailbox of the worker with this index.
    #[must_use]
    pub fn of(&self, worker: usize) -> &Mailbox {
        &self.workers[worker]
    }

    pub(super) fn wake_all_but(&self, worker: usize) {
        for (index, mailbox) in self.workers.iter().enumerate() {
            if index != worker {
                mailbox.wake();
            }
        }
    }

    /// Reports the log's progress. If replies wait for followers, a mere write wakes no worker,
    /// because the replication driver will when the followers have acknowledged it.
    pub fn on_log(&self, progress: Progress, waits_for_followers: bool) {
        if progress != Progress::Written || !waits_for_followers {
            self.wake_waiting();
        }
        if progress != Progress::Room {
            self.hooks.on_progress();
        }
    }

    /// Reports that the applier has made more records visible.
    pub fn on_applied(&self) {
        self.wake_waiting();
        self.hooks.on_progress();
    }

    /// Wakes the loops that wait for a record to be released or applied.
    fn wake_waiting(&self) {
        fence(Ordering::SeqCst);
        for mailbox in &self.workers {
            let expects = &mailbox.expects_durable;
            if expects.load(Ordering::Relaxed) && expects.swap(false, Ordering::Relaxed) {
                mailbox.wake();
            }
        }
    }

    /// Tells every loop to stop.
    pub fn stop_all(&self) {
        for mailbox in &self.workers {
            mailbox.send(Message::Stop);
        }
    }
}

impl Post for Mailboxes {
    fn post(&self, worker: u32, mail: Mail) {
        self.of(worker as usize).send(Message::Mail(mail));
    }

    fn wake_peers(&self) {
        self.hooks.wake_peers();
    }

    fn wake_waiting(&self) {
        Mailboxes::wake_waiting(self);
    }

    fn wake_control(&self) {
        self.hooks.wake_control();
    }

    fn start_transfer(&self, transfer: Box<Transfer>) {
        self.hooks.start_transfer(transfer);
    }

    fn stop_process(&self) {
        self.hooks.stop_process();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const SENDERS: usize = 2;
    const MESSAGES: usize = 20_000;

    #[test]
    fn a_loop_that_sleeps_is_woken_for_each_message() {
        let (wake, woken) = mpsc::channel();
        let mailbox = Mailbox::new(Box::new(move || wake.send(()).expect("the loop listens")));
        let mut received = 0;
        std::thread::scope(|scope| {
            for _ in 0..SENDERS {
                scope.spawn(|| (0..MESSAGES).for_each(|_| mailbox.send(Message::Mail(Mail::Wake))));
            }
            while received < SENDERS * MESSAGES {
                if mailbox.fall_asleep() {
                    let is_woken = woken.recv_timeout(Duration::from_secs(30)).is_ok();
                    assert!(is_woken, "no wake-up came after {received} messages");
                    woken.try_iter().for_each(drop);
                }
                mailbox.stay_awake();
                received += mailbox.take().len();
            }
        });
    }
}
