//! The control thread and the thread that writes the control log.
//!
//! They move messages and wait for the disk. `trefoil_node::control` makes the decisions.

mod mailbox;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use anyhow::Result;
use mio::{Events, Poll, Token};
use trefoil_log::FsDisk;
use trefoil_node::control::{ControlDriver, ControlInput, ControlSetup};
use trefoil_node::node::Node;
use trefoil_replica::control::storage::{ControlStorage, Outcome, RETRY_MS, StorageJob};
use trefoil_transport::{Connector, LinkKind, Network};

use crate::clock::uptime_ms;
use crate::spawn::{or_exit, spawn};
use crate::stand_in::StandIns;
pub(crate) use mailbox::ControlMailbox;

const MAILBOX: Token = Token(1);
const EVENTS_MAX: usize = 256;

/// Runs a [`ControlDriver`] on the node's TCP connections.
pub(crate) struct ControlThread {
    driver: ControlDriver<Network>,
    poll: Poll,
    mailbox: Arc<ControlMailbox>,
    /// The queue to the control log's thread. The driver waits for its writes, which bounds it.
    jobs: Sender<Vec<StorageJob>>,
}

impl ControlThread {
    /// Creates the thread's poll and the mailbox that wakes it.
    pub(crate) fn poll() -> io::Result<(Poll, ControlMailbox)> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), MAILBOX)?;
        Ok((poll, ControlMailbox::new(waker)))
    }

    /// Starts the control thread and the thread that writes its log.
    pub(crate) fn start(
        node: &Arc<Node>,
        setup: ControlSetup,
        storage: ControlStorage<FsDisk>,
        connector: &Connector,
        (poll, mailbox): (Poll, &Arc<ControlMailbox>),
        stand_ins: Arc<StandIns>,
    ) -> Result<[JoinHandle<()>; 2]> {
        let (jobs, queued) = channel();
        let writer = {
            let mailbox = Arc::clone(mailbox);
            spawn("control-log".into(), move || write_log(storage, &queued, &mailbox))?
        };
        let (node, connector, mailbox) = (Arc::clone(node), connector.clone(), Arc::clone(mailbox));
        let (report, started) = sync_channel(1);
        // The driver is built on the thread that runs it, so it need not be `Send`.
        let control = spawn("control".into(), move || {
            match ControlThread::new(node, setup, connector, poll, mailbox, jobs) {
                Ok(thread) => {
                    if report.send(Ok(())).is_ok() {
                        or_exit(thread.run(&stand_ins));
                    }
                }
                Err(error) => drop(report.send(Err(error))),
            }
        })?;
        started.recv()??;
        Ok([control, writer])
    }

    fn new(
        node: Arc<Node>,
        setup: ControlSetup,
        connector: Connector,
        poll: Poll,
        mailbox: Arc<ControlMailbox>,
        jobs: Sender<Vec<StorageJob>>,
    ) -> Result<ControlThread> {
        let (registry, waker) = (poll.registry().try_clone()?, Arc::clone(&mailbox));
        let wake = Arc::new(move || waker.wake());
        let mut network =
            Network::new(connector, LinkKind::Control, setup.introduction(), registry, wake);
        network.set_seeds(setup.seeds.clone());
        let driver = ControlDriver::new(node, setup, network, rand::random(), uptime_ms())?;
        Ok(ControlThread { driver, poll, mailbox, jobs })
    }

    /// Runs until it is told to stop.
    fn run(mut self, stand_ins: &StandIns) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            self.submit_jobs()?;
            let timeout_ms = self.driver.deadline().saturating_sub(uptime_ms());
            match self.poll.poll(&mut events, Some(Duration::from_millis(timeout_ms))) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            if self.mailbox.listen() {
                self.driver.stop(uptime_ms());
                return self.submit_jobs();
            }
            let network = self.driver.network_mut();
            network.on_events(&events);
            let input = ControlInput {
                messages: network.turn(),
                disconnected: network.take_disconnected(),
                rejection: network.take_rejection(),
                persisted: self.mailbox.take_persisted(),
            };
            // Leases are safe only if the clock is read after the input has been collected.
            self.driver.step(uptime_ms(), input).map_err(io::Error::other)?;
            stand_ins.check(uptime_ms());
        }
    }

    fn submit_jobs(&mut self) -> io::Result<()> {
        let jobs = self.driver.take_jobs();
        if jobs.is_empty() {
            return Ok(());
        }
        self.jobs.send(jobs).map_err(|_| io::Error::other("the control log thread has exited"))
    }
}

/// Executes jobs until the control thread ends. A fatal error ends the process.
fn write_log(
    mut storage: ControlStorage<FsDisk>,
    queued: &Receiver<Vec<StorageJob>>,
    mailbox: &ControlMailbox,
) {
    while let Ok(mut jobs) = queued.recv() {
        jobs.extend(queued.try_iter().flatten());
        loop {
            match storage.execute(std::mem::take(&mut jobs)) {
                Ok(Outcome::Persisted(tickets)) => break mailbox.on_persisted(tickets),
                Ok(Outcome::RetryLater) => sleep(Duration::from_millis(RETRY_MS)),
                Err(error) => {
                    tracing::error!("stopping because {error}");
                    crate::spawn::exit(1);
                }
            }
        }
    }
}
