//! The mailbox through which a receiver thread is woken. Receivers wake each other often, so only a
//! sleeping thread costs a system call.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use mio::{Poll, Token, Waker};
use trefoil_clock::RegionId;
use trefoil_replica::sync::lock;
use trefoil_transport::socket::Transport;

/// No receiver has this token.
const MAILBOX: Token = Token(usize::MAX);

pub(super) enum Mail {
    /// Receive this peer's log.
    Start(RegionId),
    /// The result of dialing it.
    Dialed(RegionId, io::Result<Transport>),
    Stop,
}

pub(super) struct Mailbox {
    waker: Waker,
    mail: Mutex<Vec<Mail>>,
    is_woken: AtomicBool,
    is_asleep: AtomicBool,
}

impl Mailbox {
    /// Creates a mailbox and the poll that it wakes.
    pub(super) fn new() -> io::Result<(Poll, Arc<Mailbox>)> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), MAILBOX)?;
        let (mail, is_woken, is_asleep) = Default::default();
        Ok((poll, Arc::new(Mailbox { waker, mail, is_woken, is_asleep })))
    }

    pub(super) fn send(&self, mail: Mail) {
        lock(&self.mail).push(mail);
        self.wake();
    }

    /// Has the thread step all its receivers.
    pub(super) fn wake(&self) {
        if !self.is_woken.swap(true, SeqCst) && self.is_asleep.load(SeqCst) {
            self.waker.wake().expect("a receiver thread can be woken");
        }
    }

    /// Runs `poll`, and tells it whether it may sleep.
    pub(super) fn sleep<T>(&self, poll: impl FnOnce(bool) -> T) -> T {
        self.is_asleep.store(true, SeqCst);
        let polled = poll(!self.is_woken.load(SeqCst));
        self.is_asleep.store(false, SeqCst);
        polled
    }

    /// Takes the mail, if the thread has been woken.
    pub(super) fn take(&self) -> Option<Vec<Mail>> {
        self.is_woken.swap(false, SeqCst).then(|| std::mem::take(&mut *lock(&self.mail)))
    }
}
