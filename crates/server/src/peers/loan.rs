//! The poll of the peer links, which a busy leader lends to a worker that waits for an
//! acknowledgement. That saves waking the peers thread only for it to wake the worker.
//!
//! A poll is itself a descriptor, which is readable while it has events. The peers thread then
//! sleeps on an outer poll that watches it. A worker takes it from there between sending its
//! records and the end of its next sleep, so the events never wait for a worker's commands.
//!
//! Invariant: the peers thread uses the outer poll only while it wakes every millisecond, so a
//! worker that stalls during a loan delays no link for longer.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use trefoil_replica::sync::lock;

const EVENTS_MAX: usize = 64;

/// The poll of the links' sockets and the peers thread's mailbox.
pub(super) struct LinkPoll {
    /// The peers thread holds this lock while it sleeps on the poll itself.
    inner: Mutex<(Poll, Events)>,
    descriptor: RawFd,
    outer: Registry,
    is_offered: AtomicBool,
    is_lent: AtomicBool,
    /// False once the system has refused to register the poll again. It is then no longer lent.
    is_watched: AtomicBool,
}

impl LinkPoll {
    /// Wraps the links' poll. Also returns the outer poll.
    pub(super) fn new(poll: Poll) -> io::Result<(LinkPoll, Poll)> {
        let (descriptor, outer) = (poll.as_raw_fd(), Poll::new()?);
        let this = LinkPoll {
            inner: Mutex::new((poll, Events::with_capacity(EVENTS_MAX))),
            descriptor,
            outer: outer.registry().try_clone()?,
            is_offered: AtomicBool::new(false),
            is_lent: AtomicBool::new(false),
            is_watched: AtomicBool::new(true),
        };
        this.watch()?;
        Ok((this, outer))
    }

    fn watch(&self) -> io::Result<()> {
        self.outer.register(&mut SourceFd(&self.descriptor), Token(0), Interest::READABLE)
    }

    /// Whether the outer poll reports the events, except during a loan.
    pub(super) fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::Relaxed)
    }

    pub(super) fn registry(&self) -> io::Result<Registry> {
        lock(&self.inner).0.registry().try_clone()
    }

    /// Says whether the peers thread sleeps on the outer poll.
    pub(super) fn set_offered(&self, is_offered: bool) {
        self.is_offered.store(is_offered, Ordering::Relaxed);
    }

    /// For the peers thread: waits for events, and passes them to `take`.
    pub(super) fn wait<T>(
        &self,
        timeout: Option<Duration>,
        take: impl FnOnce(&Events) -> T,
    ) -> io::Result<T> {
        let (poll, events) = &mut *lock(&self.inner);
        match poll.poll(events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => events.clear(),
            other => other?,
        }
        Ok(take(events))
    }

    /// For a worker: passes the events so far to `take`, unless the peers thread is polling.
    pub(super) fn try_take<T>(&self, take: impl FnOnce(&Events) -> T) -> Option<T> {
        let (poll, events) = &mut *self.inner.try_lock().ok()?;
        poll.poll(events, Some(Duration::ZERO)).ok()?;
        Some(take(events))
    }

    /// Keeps the poll's events from waking the peers thread. Returns `None` if the poll is not
    /// offered, or another worker has it.
    pub(super) fn lend(self: &Arc<Self>) -> Option<Loan> {
        if !self.is_offered.load(Ordering::Relaxed) || self.is_lent.swap(true, Ordering::Acquire) {
            return None;
        }
        // After a failure, the peers thread is merely woken too.
        _ = self.outer.deregister(&mut SourceFd(&self.descriptor));
        Some(Loan(Arc::clone(self)))
    }
}

/// A worker's right to wait for the links' events. It ends before the worker runs commands.
pub(crate) struct Loan(Arc<LinkPoll>);

impl Loan {
    /// It is readable while the links have events.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.0.descriptor
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        // This also reports the events that are left.
        match self.0.watch() {
            Ok(()) => self.0.is_lent.store(false, Ordering::Release),
            Err(_) => self.0.is_watched.store(false, Ordering::Relaxed),
        }
    }
}
