//! The peers thread's loop. While the thread sleeps, other threads can take turns in its place; see
//! [`crate::combiner`].
//!
//! Invariant: the thread never sleeps past the links' next deadline, whichever thread took the last
//! turn.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mio::{Events, Poll};
use trefoil_transport::Connector;

use super::loan::{LinkPoll, Loan};
use super::mailbox::without_waking;
use super::{Links, MAILBOX, PeersMailbox, PeersParts};
use crate::clock::uptime_ms;
use crate::shared_log::SharedLog;
use crate::stand_in::{Loop, StandIns};

/// The poll and the main loop of the peers thread.
pub(crate) struct PeersThread {
    /// Watches [`SharedLinks::poll`] while that can be lent.
    outer: (Poll, Events),
    shared: SharedLinks,
}

/// A handle through which other threads use the links while the peers thread sleeps.
#[derive(Clone)]
pub(crate) struct SharedLinks {
    /// `None` while the peers thread is awake and owns the links, and after it has ended.
    asleep: Arc<Mutex<Option<Asleep>>>,
    mailbox: Arc<PeersMailbox>,
    poll: Arc<LinkPoll>,
}

struct Asleep {
    links: Box<Links>,
    /// When the peers thread's poll times out, on the links' clock.
    until_ms: u64,
}

impl PeersThread {
    /// Creates the thread's poll and the mailbox that wakes it.
    pub(crate) fn poll() -> io::Result<(Poll, PeersMailbox)> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), MAILBOX)?;
        Ok((poll, PeersMailbox::new(waker)))
    }

    pub(crate) fn new(poll: Poll, mailbox: Arc<PeersMailbox>) -> io::Result<PeersThread> {
        let (poll, outer) = LinkPoll::new(poll)?;
        let shared = SharedLinks { asleep: Arc::default(), mailbox, poll: Arc::new(poll) };
        Ok(PeersThread { outer: (outer, Events::with_capacity(1)), shared })
    }

    pub(crate) fn shared(&self) -> SharedLinks {
        self.shared.clone()
    }

    /// Creates the links that this thread will serve. This also gives the node its role.
    pub(crate) fn open(&self, parts: PeersParts, connector: Connector) -> io::Result<Box<Links>> {
        let (registry, mailbox) = (self.shared.poll.registry()?, &self.shared.mailbox);
        Ok(Box::new(parts.links(registry, connector, Arc::clone(mailbox))))
    }

    /// Runs until it is told to stop.
    pub(crate) fn run(
        mut self,
        mut links: Box<Links>,
        log: &SharedLog,
        stand_ins: &StandIns,
    ) -> io::Result<()> {
        let mailbox = Arc::clone(&self.shared.mailbox);
        let stand_in = stand_ins.add(move || mailbox.wake());
        loop {
            links = self.sleep(links)?;
            if self.shared.mailbox.rearm() {
                links.peers.end_batching();
                links.write();
                return Ok(());
            }
            if links.receive() {
                // The rest of the turn sees the log's progress, so that needs no wake-up.
                let write = || _ = without_waking(|| log.write());
                (self, links) = stand_in.during((self, links), write);
            }
            links.respond(true);
        }
    }

    /// Shares the links until there is an event or their deadline has passed.
    fn sleep(&mut self, mut links: Box<Links>) -> io::Result<Box<Links>> {
        let (now_ms, lends) =
            (uptime_ms(), links.peers.lends_links() && self.shared.poll.is_watched());
        let mut timeout = links.poll_timeout(now_ms);
        let PeersThread { outer: (outer, events), shared } = self;
        *shared.lock() = Some(Asleep { links, until_ms: after(now_ms, timeout) });
        if lends {
            shared.poll.set_offered(true);
            let polled = outer.poll(events, timeout.replace(Duration::ZERO));
            shared.poll.set_offered(false);
            match polled {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                other => other?,
            }
        }
        shared.poll.wait(timeout, |events| {
            let mut links = shared.lock().take().expect("only this thread takes the links").links;
            links.take_events(events);
            links
        })
    }
}

impl Loop for (PeersThread, Box<Links>) {
    fn stand_in(self, is_blocked: &dyn Fn() -> bool) -> io::Result<Self> {
        let (mut thread, mut links) = self;
        while is_blocked() {
            links.respond(false);
            links = thread.sleep(links)?;
            links.mailbox.rearm();
            links.receive();
        }
        // This repeats an order to stop, whose wake-up the loop above may have taken.
        links.mailbox.wake();
        Ok((thread, links))
    }
}

impl SharedLinks {
    /// Runs `work`, which must be short. If the work would wake the peers thread, the caller takes
    /// that thread's turn instead where possible.
    pub(crate) fn run_and_ship<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, has_woken) = without_waking(work);
        if has_woken && !self.try_take_turn(Links::try_ship_log) {
            self.mailbox.wake();
        }
        result
    }

    /// Sends a follower's probe. Returns whether the peers thread can stay asleep.
    pub(crate) fn try_send_probe(&self) -> bool {
        self.try_take_turn(Links::send_probe)
    }

    /// Lets a worker wait for acknowledgements itself, if the leader is busy.
    pub(crate) fn borrow_poll(&self) -> Option<Loan> {
        self.poll.lend()
    }

    /// Whether the peers thread has been called. It does not notice that during a loan.
    pub(crate) fn is_woken(&self) -> bool {
        self.mailbox.is_wake_pending()
    }

    /// Handles the acknowledgements that have arrived during a loan, and ends it.
    pub(crate) fn read_acks(&self, loan: Loan) {
        let mut has_events = false;
        let is_done = self.try_take_turn(|links| {
            let is_ready = links.peers.lends_links() && links.peers.only_ships_log();
            let take = |events: &Events| {
                links.take_events(events);
                has_events = true;
                events.iter().all(|event| event.token() != MAILBOX)
            };
            is_ready && self.poll.try_take(take) == Some(true) && links.receive_acks()
        });
        if !is_done {
            // Another loan would take the events from the peers thread again.
            self.poll.set_offered(false);
        }
        drop(loan);
        if has_events && !is_done {
            self.mailbox.raise_event();
        }
    }

    /// Takes `turn` if the peers thread is asleep. Returns whether the turn has done all the work,
    /// so that the peers thread can stay asleep.
    fn try_take_turn(&self, turn: impl FnOnce(&mut Links) -> bool) -> bool {
        let Ok(mut asleep) = self.asleep.try_lock() else { return false };
        let Some(Asleep { links, until_ms }) = &mut *asleep else { return false };
        if !turn(links) {
            return false;
        }
        let now_ms = uptime_ms();
        *until_ms <= after(now_ms, links.poll_timeout(now_ms))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Asleep>> {
        self.asleep.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn after(now_ms: u64, poll_timeout: Option<Duration>) -> u64 {
    poll_timeout.map_or(u64::MAX, |poll_timeout| now_ms + poll_timeout.as_millis() as u64)
}
