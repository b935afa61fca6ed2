//! A worker thread's poll and periodic timer.

use std::any::Any;
use std::io::{self, ErrorKind};
use std::os::fd::RawFd;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll};
use trefoil_node::event_loop::{Event, Readiness, Socket, TICK, Token, Waker};
use trefoil_platform::Timer;
use trefoil_transport::socket::Transport;

const MAILBOX: mio::Token = mio::Token(usize::MAX);
const TICKER: mio::Token = mio::Token(usize::MAX - 1);
const BORROWED: mio::Token = mio::Token(usize::MAX - 2);
/// Marks the tokens of WebSocket clients. An event loop's own tokens never have this bit.
pub(super) const EDITOR: usize = 1 << (usize::BITS - 1);
const EVENTS_MAX: usize = 1_024;

/// The source of one event loop's events.
pub(crate) struct Poller {
    poll: Poll,
    events: Events,
    /// Expires once per tick.
    ticker: Timer,
    /// The events of WebSocket clients, until their hub takes them.
    pub(super) editor_events: Vec<(usize, Readiness)>,
    /// New in-memory sockets. Each is reported readable once, and must then never block.
    in_memory: Vec<Token>,
}

impl Poller {
    /// Returns a poller, and the waker that makes it report [`Event::Wake`].
    pub(crate) fn new() -> io::Result<(Poller, Waker)> {
        let poll = Poll::new()?;
        let mut ticker = Timer::register(poll.registry(), TICKER)?;
        ticker.set(TICK, Some(TICK))?;
        let waker = mio::Waker::new(poll.registry(), MAILBOX)?;
        // A loop that can't be woken would hang its clients, so the process is better restarted.
        let wake = move || waker.wake().expect("a worker's loop can be woken");
        let (events, editor_events) = (Events::with_capacity(EVENTS_MAX), Vec::new());
        Ok((Poller { poll, events, ticker, editor_events, in_memory: Vec::new() }, Box::new(wake)))
    }

    /// Starts reporting the events of a socket.
    pub(super) fn register(&mut self, token: usize, socket: &mut dyn Socket) -> io::Result<()> {
        let Some(transport) = (socket as &mut dyn Any).downcast_mut::<Transport>() else {
            self.in_memory.push(Token(token));
            return Ok(());
        };
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(transport.stream_mut(), mio::Token(token), interest)
    }

    /// Stops reporting them. Returns `None` for an in-memory socket.
    pub(super) fn deregister(&self, socket: Box<dyn Socket>) -> Option<Transport> {
        let mut transport: Transport = *(socket as Box<dyn Any>).downcast().ok()?;
        let _ = self.poll.registry().deregister(transport.stream_mut());
        Some(transport)
    }

    /// Like [`Poller::wait`], but also ends when `descriptor` is readable. Returns whether it is.
    pub(super) fn wait_with(
        &mut self,
        descriptor: RawFd,
        timeout: Option<Duration>,
        out: &mut Vec<Event>,
    ) -> io::Result<bool> {
        let source = &mut SourceFd(&descriptor);
        if self.poll.registry().register(source, BORROWED, Interest::READABLE).is_err() {
            // The system is out of watches. The descriptor's owner reads it at its next timeout.
            return self.wait(timeout, out).map(|()| false);
        }
        self.wait(timeout, out)?;
        self.poll.registry().deregister(source)?;
        Ok(self.events.iter().any(|event| event.token() == BORROWED))
    }

    /// Waits for events and appends them to `out`. A signal ends the wait early.
    pub(super) fn wait(
        &mut self,
        timeout: Option<Duration>,
        out: &mut Vec<Event>,
    ) -> io::Result<()> {
        match self.poll.poll(&mut self.events, self.ticker.limit(timeout)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        let readable = Readiness { readable: true, ..Readiness::default() };
        out.extend(self.in_memory.drain(..).map(|token| Event::Ready(token, readable)));
        out.extend(self.events.iter().filter_map(|event| match event.token() {
            MAILBOX => Some(Event::Wake),
            BORROWED => None,
            TICKER => self.ticker.on_event().then_some(Event::Tick),
            mio::Token(token) => {
                let readiness = Readiness {
                    readable: event.is_readable(),
                    writable: event.is_writable(),
                    closed: event.is_read_closed() || event.is_error(),
                };
                if token & EDITOR != 0 {
                    self.editor_events.push((token ^ EDITOR, readiness));
                    return None;
                }
                Some(Event::Ready(Token(token), readiness))
            }
        }));
        out.extend(self.ticker.after_poll().then_some(Event::Tick));
        Ok(())
    }
}
