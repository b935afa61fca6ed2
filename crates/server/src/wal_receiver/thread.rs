//! One receiver thread's loop. The first thread also decides which receivers there are.
//!
//! Invariants: a receiver takes a bounded number of steps before the others get their turn; the
//! records of a pass are written, or handed to the log thread, before the thread sleeps.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use trefoil_clock::{RegionId, SortedMap};
use trefoil_replica::Replica;
use trefoil_replica::merging::multi_leader::{ReceiverHost, ReceiverSet, WalReceiver};
use trefoil_replica::peers::link::{Dial, Disconnect, LinkDriver};
use trefoil_replica::sync::lock;
use trefoil_transport::socket::Transport;
use trefoil_transport::{Connector, Ends};
use trefoil_wire::peer::Credentials;

use super::connection::{Connection, dial};
use super::mailbox::{Mail, Mailbox};
use crate::carrier::now;
use crate::combiner::Combiner;
use crate::polling::detach;
use crate::stand_in::Loop;

const EVENTS_MAX: usize = 128;
/// The most steps of one receiver in a sweep. Each merges a slice of records at most.
const STEPS_MAX: usize = 8;
/// The most sweeps in a pass. A further one serves links whose records waited for another link's.
const SWEEPS_MAX: usize = 3;

/// What the receiver threads share.
pub(super) struct Context {
    pub(super) replica: Arc<Replica>,
    pub(super) combiner: Combiner,
    pub(super) connector: Connector,
    pub(super) client_port: u16,
    pub(super) mailboxes: Arc<[Arc<Mailbox>]>,
}

pub(super) struct ReceiverThread {
    context: Context,
    mailbox: Arc<Mailbox>,
    poll: Poll,
    events: Events,
    /// Only the first thread has it.
    set: Option<ReceiverSet>,
    /// The number of receivers that the set has asked for.
    started: usize,
    receivers: SortedMap<RegionId, Receiver>,
    is_stopped: bool,
}

struct Receiver {
    driver: WalReceiver<Host>,
    connection: Option<Connection>,
    ends: Arc<Mutex<Option<Ends>>>,
    /// It has had an event since its last turn, or has more to do.
    is_due: bool,
}

struct Host {
    connector: Connector,
    /// The addresses of the last plaintext connection.
    ends: Arc<Mutex<Option<Ends>>>,
}

impl ReceiverThread {
    pub(super) fn new(context: Context, index: usize, poll: Poll) -> ReceiverThread {
        ReceiverThread {
            mailbox: Arc::clone(&context.mailboxes[index]),
            context,
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            set: (index == 0).then(ReceiverSet::default),
            started: 0,
            receivers: SortedMap::new(),
            is_stopped: false,
        }
    }

    /// Runs until it is told to stop.
    pub(super) fn run(self) -> io::Result<()> {
        let (combiner, mailbox) = (self.context.combiner.clone(), Arc::clone(&self.mailbox));
        let stand_in = combiner.stand_ins.add(move || mailbox.wake());
        let mut this = Box::new(self);
        while !this.is_stopped {
            this.sleep()?;
            this = combiner.links.run_and_ship(|| {
                this.pass();
                stand_in.during(this, || combiner.log.write())
            });
        }
        combiner.run(|| this.receivers.values_mut().for_each(|it| it.driver.stop(now())));
        Ok(())
    }

    /// Waits for mail, input or a deadline.
    fn sleep(&mut self) -> io::Result<()> {
        let timeout = self.timeout();
        let poll = |may_sleep| {
            self.poll.poll(&mut self.events, if may_sleep { timeout } else { Some(Duration::ZERO) })
        };
        match self.mailbox.sleep(poll) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        for event in &self.events {
            let peer = u32::try_from(event.token().0).map(RegionId);
            if let Some(receiver) = peer.ok().and_then(|it| self.receivers.get_mut(&it)) {
                receiver.is_due = true;
                receiver.connection.iter_mut().for_each(|it| it.on_event(event));
            }
        }
        Ok(())
    }

    fn timeout(&self) -> Option<Duration> {
        let deadline = |it: &Receiver| if it.is_due { 0 } else { it.driver.deadline_us() };
        let set = self.set.as_ref().and_then(ReceiverSet::deadline_us);
        let deadline_us = self.receivers.values().map(deadline).chain(set).min()?;
        Some(Duration::from_micros(deadline_us.saturating_sub(now().uptime_us)))
    }

    fn pass(&mut self) {
        for sweep in 0..SWEEPS_MAX {
            let mail = self.mailbox.take();
            let is_woken = mail.is_some();
            if sweep > 0 && !is_woken {
                return;
            }
            mail.into_iter().flatten().for_each(|mail| self.on_mail(mail));
            self.step_set(is_woken);
            let now_us = now().uptime_us;
            for (&peer, receiver) in &mut self.receivers {
                if is_woken || receiver.is_due || receiver.driver.deadline_us() <= now_us {
                    receiver.turn(&self.context, (peer, &self.mailbox));
                }
            }
            self.receivers.retain(|_, receiver| !receiver.driver.is_finished());
        }
    }

    /// Deals new receivers out to the threads in turn.
    fn step_set(&mut self, is_woken: bool) {
        let (Context { replica, mailboxes, .. }, now) = (&self.context, now());
        let is_due = |set: &&mut ReceiverSet| {
            (is_woken && set.lacks_receiver(replica)) || set.deadline_us() <= Some(now.uptime_us)
        };
        for peer in
            self.set.as_mut().filter(is_due).into_iter().flat_map(|it| it.step(replica, now))
        {
            mailboxes[self.started % mailboxes.len()].send(Mail::Start(peer));
            self.started += 1;
        }
    }

    fn on_mail(&mut self, mail: Mail) {
        match mail {
            Mail::Start(peer) => {
                let Context { replica, connector, client_port, .. } = &self.context;
                let ends = Arc::default();
                let host = Host { connector: connector.clone(), ends: Arc::clone(&ends) };
                let driver = WalReceiver::new(Arc::clone(replica), peer, *client_port, host);
                self.receivers
                    .insert(peer, Receiver { driver, connection: None, ends, is_due: true });
            }
            Mail::Dialed(peer, dialed) => {
                let registered = dialed.and_then(|mut transport| {
                    let (token, interest) =
                        (Token(peer.0 as usize), Interest::READABLE | Interest::WRITABLE);
                    self.poll.registry().register(transport.stream_mut(), token, interest)?;
                    Ok(transport)
                });
                if let Some(receiver) = self.receivers.get_mut(&peer) {
                    receiver.on_dialed(registered);
                }
            }
            Mail::Stop => self.is_stopped = true,
        }
    }
}

impl Loop for Box<ReceiverThread> {
    fn stand_in(mut self, is_blocked: &dyn Fn() -> bool) -> io::Result<Self> {
        // The blocked thread may have deferred this.
        self.context.replica.host.wake_peers();
        while is_blocked() {
            self.sleep()?;
            self.pass();
            self.context.replica.log.pass_on();
        }
        Ok(self)
    }
}

impl Receiver {
    fn turn(&mut self, context: &Context, (peer, mailbox): (RegionId, &Arc<Mailbox>)) {
        let counts = &context.replica.traffic.replication;
        let mut exchange = |driver: &mut WalReceiver<Host>| {
            self.connection.take_if(|_| !driver.link().is_open());
            self.connection.as_mut().is_some_and(|it| it.exchange(driver.link(), counts))
        };
        // Input comes first, so that the driver does not take a delay of this thread for silence.
        exchange(&mut self.driver);
        self.is_due = (0..STEPS_MAX).all(|_| {
            let now = now();
            self.driver.step(now);
            exchange(&mut self.driver) || self.driver.deadline_us() <= now.uptime_us
        });
        if let Some(target) = self.driver.link().take_dial()
            && !start_dial(&context.connector, target, (peer, mailbox))
        {
            self.on_dialed(Err(io::Error::other("cannot start a thread to connect")));
        }
    }

    fn on_dialed(&mut self, dialed: io::Result<Transport>) {
        self.is_due = true;
        match dialed {
            Ok(mut transport) => {
                let is_plain = matches!(transport, Transport::Plain(_));
                *lock(&self.ends) = Ends::of(transport.stream_mut()).filter(|_| is_plain);
                self.connection = Some(Connection::new(transport));
                self.driver.link().on_connected();
            }
            Err(error) => self.driver.link().on_closed(Disconnect::Failed(error.to_string())),
        }
    }
}

/// Dials on a thread of its own. Returns whether that could be started.
fn start_dial(
    connector: &Connector,
    target: Dial,
    (peer, mailbox): (RegionId, &Arc<Mailbox>),
) -> bool {
    let (connector, mailbox) = (connector.clone(), Arc::clone(mailbox));
    detach("receiver-dial", move || mailbox.send(Mail::Dialed(peer, dial(&connector, target))))
}

impl ReceiverHost for Host {
    fn nonce(&mut self) -> [u8; 32] {
        rand::random()
    }

    fn credentials(&mut self) -> Credentials {
        self.connector.credentials(*lock(&self.ends))
    }
}
