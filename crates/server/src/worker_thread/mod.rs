//! A worker thread: it drives an [`EventLoop`], and gives it the real clocks, sockets and log.
//!
//! All decisions about clients and forwarding are in `trefoil_node::event_loop`.

mod editors;
mod feeds;
mod links;
mod poller;

use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use trefoil_clock::NodeId;
use trefoil_node::auth::Trust;
use trefoil_node::event_loop::{
    Environment, Event, EventLoop, LinkId, LogWrite, Mailboxes, Message, Socket, Token,
};
use trefoil_node::node::Node;
use trefoil_node::session::Session;
use trefoil_node::worker::Worker;
use trefoil_replica::sync::lock;
use trefoil_replica::threads;
use trefoil_transport::Connector;

use crate::changes::Appenders;
use crate::combiner::Combiner;
use crate::peers::Loan;
use crate::redis_links;
use crate::stand_in::Loop;
use editors::Editors;
use feeds::Feeds;

pub(crate) use links::accept_links;
pub(crate) use poller::Poller;

/// How long a forced exit waits for earlier records to become durable.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The shared resources of a worker thread.
pub(crate) struct WorkerThread {
    pub(crate) node: Arc<Node>,
    pub(crate) index: usize,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) connector: Connector,
    /// `None` with `persistence no`.
    pub(crate) combiner: Option<Combiner>,
}

impl WorkerThread {
    /// Runs the event loop until it has stopped.
    pub(crate) fn run(self, poller: Poller) -> io::Result<()> {
        let worker = Worker::new(Arc::clone(&self.node), self.index, rand::random());
        let mailboxes = Arc::clone(&self.mailboxes);
        let (node, index, combiner) = (Arc::clone(&self.node), self.index, self.combiner.clone());
        let poller = Arc::new(Mutex::new(poller));
        let environment = SystemEnvironment {
            thread: self,
            poller: Arc::clone(&poller),
            started: Instant::now(),
            feeds: Feeds::default(),
            appenders: Appenders::default(),
        };
        let mut turns = Box::new(WorkerLoop {
            event_loop: EventLoop::new(worker, Arc::clone(&mailboxes), Box::new(environment)),
            editors: Editors::new(Arc::clone(&node), index, Arc::clone(&poller)),
            node: Arc::clone(&node),
            poller,
            events: Vec::new(),
            loan: None,
        });
        let log = combiner.map(|it| (it.stand_ins.add(move || mailboxes.of(index).wake()), it));
        while !turns.event_loop.is_stopped() {
            if let (Some(write), Some((stand_in, combiner))) =
                (turns.begin(log.as_ref().map(|it| &it.1))?, &log)
            {
                if !matches!(write, LogWrite::Write) {
                    turns.loan = combiner.links.borrow_poll();
                }
                turns = stand_in.during(turns, || match write {
                    LogWrite::Write => combiner.log.write(),
                    LogWrite::Ship => combiner.run(|| ()),
                    LogWrite::ShipWithBarrier => combiner.run(|| node.post.wake_peers()),
                });
                turns.loan.take_if(|_| combiner.links.is_woken());
            }
            turns.end();
        }
        turns.editors.stop();
        Ok(())
    }
}

/// Everything that a worker's turns use, so that another thread can take them.
struct WorkerLoop {
    event_loop: EventLoop,
    editors: Editors,
    node: Arc<Node>,
    /// Only the thread that has the loop takes this lock.
    poller: Arc<Mutex<Poller>>,
    events: Vec<Event>,
    /// Taken before the records are sent, because a follower may answer before this thread sleeps.
    loan: Option<Loan>,
}

impl WorkerLoop {
    /// Sleeps, and takes a turn up to the write to the log.
    fn begin(&mut self, combiner: Option<&Combiner>) -> io::Result<Option<LogWrite>> {
        let WorkerLoop { event_loop, editors, poller, events, loan, .. } = self;
        let timeout = event_loop.prepare_to_sleep().into_iter().chain(editors.timeout()).min();
        let awaits_ack = event_loop.has_held_replies() && timeout != Some(Duration::ZERO);
        let links = combiner.filter(|_| awaits_ack).map(|it| &it.links);
        let loan = loan.take().filter(|_| links.is_some()).or_else(|| links?.borrow_poll());
        if let Some((links, loan)) = links.zip(loan) {
            if lock(poller).wait_with(loan.descriptor(), timeout, events)? {
                links.read_acks(loan);
                // The acknowledgements have woken this loop's mailbox.
                lock(poller).wait(Some(Duration::ZERO), events)?;
            }
        } else {
            lock(poller).wait(timeout, events)?;
        }
        events.drain(..).for_each(|event| event_loop.on_event(event));
        editors.run(event_loop);
        Ok(event_loop.begin_step(combiner.is_some()))
    }

    fn end(&mut self) {
        self.event_loop.end_step();
        self.editors.run(&mut self.event_loop);
    }
}

impl Loop for Box<WorkerLoop> {
    fn stand_in(mut self, is_blocked: &dyn Fn() -> bool) -> io::Result<Self> {
        // The blocked thread may have deferred this.
        self.node.post.wake_peers();
        while is_blocked() {
            self.end();
            if self.event_loop.is_stopped() {
                break;
            }
            self.begin(None)?;
        }
        Ok(self)
    }
}

struct SystemEnvironment {
    thread: WorkerThread,
    poller: Arc<Mutex<Poller>>,
    /// The origin of the monotonic clock.
    started: Instant,
    /// Used by the first worker only.
    feeds: Feeds,
    /// Used by the first worker only.
    appenders: Appenders,
}

impl Environment for SystemEnvironment {
    fn wall_ms(&self) -> u64 {
        crate::clock::wall_ms()
    }

    fn monotonic_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn register(&mut self, token: Token, socket: &mut dyn Socket) -> io::Result<()> {
        lock(&self.poller).register(token.0, socket)
    }

    fn dial(&mut self, to: NodeId, link: LinkId) {
        let (node, connector) = (Arc::clone(&self.thread.node), self.thread.connector.clone());
        let (mailboxes, index) = (Arc::clone(&self.thread.mailboxes), self.thread.index);
        let run = move || {
            mailboxes.of(index).send(Message::Dialed(link, links::dial(&connector, &node, to)));
        };
        if let Err(error) = threads::spawn("forward-dial", run) {
            self.thread.mailboxes.of(index).send(Message::Dialed(link, Err(error.to_string())));
        }
    }

    fn trust(&self) -> Trust {
        self.thread.connector.trust()
    }

    fn try_send_probe(&mut self) -> bool {
        self.thread.combiner.as_ref().is_some_and(|combiner| combiner.links.try_send_probe())
    }

    fn on_close(&mut self, socket: Box<dyn Socket>, replica: Option<Session>) {
        let Some(mut transport) = lock(&self.poller).deregister(socket) else { return };
        let Some(session) = replica else { return transport.send_tls_close() };
        if let Err(error) = redis_links::serve(&self.thread.node, session, transport) {
            tracing::warn!("cannot serve a Redis replica: {error}");
        }
    }

    fn on_tick(&mut self) {
        if self.thread.index == 0 {
            self.feeds.on_tick(&self.thread.node);
            self.appenders.on_tick(&self.thread.node);
            redis_links::on_tick();
        }
        crate::allocator::flush_thread_cache();
    }

    fn poll(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        // A persistent error recurs in the thread's own wait, which reports it.
        let _ = lock(&self.poller).wait(Some(Duration::ZERO), &mut events);
        events
    }

    fn exit(&mut self) -> ! {
        let (log, started) = (&self.thread.node.replica.log, Instant::now());
        while log.durable() < log.appended() && started.elapsed() < SYNC_TIMEOUT {
            log.want_sync();
            thread::sleep(Duration::from_millis(1));
        }
        crate::spawn::exit(0)
    }
}
