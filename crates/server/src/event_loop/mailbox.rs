//! How a worker's loop is reached: by other threads, and by what it runs itself.
//!
//! A loop that is awake looks into its mailbox at the end of each turn, so only one that sleeps is woken: a
//! system call less for each message, and what a turn brings to its own connections leaves with its replies.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mio::Waker;
use trefoil_node::mail::transfer::Transfer;
use trefoil_node::mail::{Mail, Post};
use trefoil_replica::wal::Progress;

use super::Transport;
use crate::control::ControlMailbox;
use crate::peers::PeersMailbox;
use crate::transport::{Connector, LinkKind, PeerStream};

/// What a loop is told.
pub(crate) enum Message {
    /// A new connection is yours; it is counted already.
    Accepted(Transport, Box<crate::front::Endpoints>),
    /// From another worker.
    Mail(Mail),
    /// The outcome of dialing the forwarding link with this id.
    Dialed(usize, Result<Box<PeerStream>, String>),
    /// Another node has opened a forwarding link. `client_port` is this node's.
    Linked { stream: Box<PeerStream>, client_port: u16 },
    /// Stop.
    Stop,
}

/// The mailbox of one loop.
pub(crate) struct Mailbox {
    messages: Mutex<Vec<Message>>,
    waker: Waker,
    /// The loop does not look before it is woken. Set while `messages` are locked, and there are none.
    asleep: AtomicBool,
    /// Replies wait until more of the log is durable.
    expects_durable: AtomicBool,
}

impl Mailbox {
    pub(crate) fn new(waker: Waker) -> Mailbox {
        Mailbox {
            messages: Mutex::default(),
            waker,
            asleep: AtomicBool::new(false),
            expects_durable: AtomicBool::new(false),
        }
    }

    /// Puts a message in, and wakes the loop if it sleeps.
    pub(crate) fn send(&self, message: Message) {
        let mut messages = self.lock();
        messages.push(message);
        let was_asleep = self.asleep.swap(false, Ordering::Relaxed);
        drop(messages);
        if was_asleep {
            self.wake();
        }
    }

    /// The loop is about to wait for events. Whether it may: there is no message.
    pub(super) fn fall_asleep(&self) -> bool {
        let messages = self.lock();
        let may_sleep = messages.is_empty();
        self.asleep.store(may_sleep, Ordering::Relaxed);
        may_sleep
    }

    /// The loop is awake, whatever woke it, and will look for messages before it sleeps.
    pub(super) fn stay_awake(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Message>> {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the loop take a turn.
    pub(crate) fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            // A loop that can't be woken would hang its clients: better to be restarted.
            panic!("a worker's loop can't be woken: {error}");
        }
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
        // Before it is looked at the log once more: one of the two sees the other.
        fence(Ordering::SeqCst);
    }
}

/// The mailboxes of all loops.
pub(crate) struct Mailboxes {
    workers: Vec<Arc<Mailbox>>,
    peers: Arc<PeersMailbox>,
    control: Arc<ControlMailbox>,
}

impl Mailboxes {
    pub(crate) fn new(
        workers: Vec<Arc<Mailbox>>,
        peers: Arc<PeersMailbox>,
        control: Arc<ControlMailbox>,
    ) -> Mailboxes {
        Mailboxes { workers, peers, control }
    }

    pub(crate) fn of(&self, worker: usize) -> &Arc<Mailbox> {
        &self.workers[worker]
    }

    /// Distributes incoming forwarding links over the workers.
    pub(crate) fn accept_links(&self, connector: &Connector, client_port: u16) {
        let (workers, accepted) = (self.workers.clone(), AtomicUsize::new(0));
        connector.on_accept(LinkKind::Forward, move |stream| {
            let worker = accepted.fetch_add(1, Ordering::Relaxed) % workers.len();
            workers[worker].send(Message::Linked { stream: Box::new(stream), client_port });
        });
    }

    pub(crate) fn wake_all_but(&self, worker: usize) {
        for (index, mailbox) in self.workers.iter().enumerate() {
            if index != worker {
                mailbox.wake();
            }
        }
    }

    /// The log has come further. While replies wait for followers, the peers thread says when they may
    /// leave: nobody else is woken for what is only written.
    pub(crate) fn on_log(&self, progress: Progress, waits_for_followers: bool) {
        if progress != Progress::Written || !waits_for_followers {
            self.wake_waiting();
        }
        if progress != Progress::Room {
            self.peers.on_progress();
        }
    }

    /// More is applied.
    pub(crate) fn on_applied(&self) {
        self.wake_waiting();
        self.peers.on_progress();
    }

    /// Replies may leave, or records are visible, that somebody waits for.
    fn wake_waiting(&self) {
        fence(Ordering::SeqCst);
        for mailbox in &self.workers {
            let expects = &mailbox.expects_durable;
            if expects.load(Ordering::Relaxed) && expects.swap(false, Ordering::Relaxed) {
                mailbox.wake();
            }
        }
    }

    pub(crate) fn stop_all(&self) {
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
        self.peers.wake();
    }

    fn wake_waiting(&self) {
        Mailboxes::wake_waiting(self);
    }

    fn wake_control(&self) {
        self.control.wake();
    }

    fn start_transfer(&self, transfer: Box<Transfer>) {
        crate::migration::start(transfer);
    }

    fn stop_process(&self) {
        let this = rustix::process::getpid();
        if let Err(error) = rustix::process::kill_process(this, rustix::process::Signal::TERM) {
            tracing::error!("SHUTDOWN cannot signal the process: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mio::{Events, Poll, Token};

    use super::*;

    const SENDERS: usize = 2;
    const MESSAGES: usize = 20_000;

    #[test]
    fn a_loop_that_sleeps_is_woken_for_each_message() {
        let mut poll = Poll::new().expect("a poll");
        let waker = Waker::new(poll.registry(), Token(0)).expect("a waker");
        let mailbox = Mailbox::new(waker);
        let mut events = Events::with_capacity(8);
        let mut received = 0;
        std::thread::scope(|scope| {
            for _ in 0..SENDERS {
                scope.spawn(|| (0..MESSAGES).for_each(|_| mailbox.send(Message::Mail(Mail::Wake))));
            }
            while received < SENDERS * MESSAGES {
                if mailbox.fall_asleep() {
                    poll.poll(&mut events, Some(Duration::from_secs(30))).expect("it polls");
                    assert!(!events.is_empty(), "it slept beside {received} messages");
                }
                mailbox.stay_awake();
                received += mailbox.take().len();
            }
        });
    }
}
