//! The threads of a node: workers, peers, control, applier, snapshots, long commands, log writer
//! and log sync.
//!
//! A thread is stopped before the threads that it gives work to, so that all work in progress is
//! completed.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use mio::Poll;
use trefoil_log::{FsDisk, Writer};
use trefoil_node::event_loop::{Mailboxes, ProcessHooks};
use trefoil_node::mail::transfer::Transfer;
use trefoil_node::node::Node;
use trefoil_node::shutdown::FollowerDrain;
use trefoil_node::startup::Started;
use trefoil_replica::single_leader::applier::Applier;
use trefoil_replica::storage::recovery::{Loaded, Report};
use trefoil_replica::storage::snapshot::Snapshotter;
use trefoil_replica::storage::wal::Syncer;
use trefoil_replica::storage::wal_tasks::LogTasks;
use trefoil_transport::Connector;

use crate::background::lower_thread_priority;
use crate::clock::{uptime_ms, wall_ms};
use crate::combiner::Combiner;
use crate::control::{ControlMailbox, ControlThread};
use crate::peers::{PeersMailbox, PeersParts, PeersThread};
use crate::shared_log::{SharedDriver, SharedLog};
use crate::spawn::{give_up, join, or_exit, spawn};
use crate::stand_in::StandIns;
use crate::wal_receiver::WalReceivers;
use crate::worker_thread::{Poller, WorkerThread, accept_links};

/// The threads' polls and mailboxes. They are created before the node, which needs them to wake the
/// threads.
pub(crate) struct Wiring {
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) polls: Vec<Poller>,
    peers: (Poll, Arc<PeersMailbox>),
    control: (Poll, Arc<ControlMailbox>),
}

impl Wiring {
    /// Creates the polls and mailboxes for a node with this many workers.
    pub(crate) fn new(workers: usize) -> Result<Wiring> {
        let (peers_poll, peers_mailbox) = PeersThread::poll()?;
        let peers_mailbox = Arc::new(peers_mailbox);
        let (control_poll, control_mailbox) = ControlThread::poll()?;
        let control_mailbox = Arc::new(control_mailbox);
        let (polls, wakers) = (0..workers).map(|_| Poller::new()).collect::<Result<_, _>>()?;
        let hooks =
            Hooks { peers: Arc::clone(&peers_mailbox), control: Arc::clone(&control_mailbox) };
        let mailboxes = Arc::new(Mailboxes::new(wakers, Box::new(hooks)));
        let peers = (peers_poll, peers_mailbox);
        Ok(Wiring { mailboxes, polls, peers, control: (control_poll, control_mailbox) })
    }
}

/// Lets the node reach the threads that are not workers.
struct Hooks {
    peers: Arc<PeersMailbox>,
    control: Arc<ControlMailbox>,
}

impl ProcessHooks for Hooks {
    fn wake_peers(&self) {
        self.peers.wake();
    }

    fn on_progress(&self) {
        self.peers.on_progress();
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

/// The running threads of a node, and the mailboxes through which they are stopped.
pub(crate) struct Threads {
    mailboxes: Arc<Mailboxes>,
    peers_mailbox: Arc<PeersMailbox>,
    control_mailbox: Arc<ControlMailbox>,
    workers: Vec<JoinHandle<()>>,
    wal_receivers: WalReceivers,
    peers: JoinHandle<()>,
    control: [JoinHandle<()>; 2],
    applier: JoinHandle<()>,
    snapshots: JoinHandle<()>,
    long_calls: JoinHandle<()>,
    log: JoinHandle<()>,
    sync: JoinHandle<()>,
}

impl Threads {
    /// Starts all threads.
    pub(crate) fn start(
        started: Started<FsDisk>,
        wiring: Wiring,
        connector: &Connector,
    ) -> Result<Threads> {
        let Wiring { mailboxes, polls, peers: (peers_poll, peers_mailbox), control } = wiring;
        let Started { loaded: Loaded { writer, report }, options, disk, .. } = started;
        let (node, client_port) = (&started.node, started.peers.client_port);
        let (control_poll, control_mailbox) = control;
        let stand_ins = Arc::new(StandIns::default());
        let control = ControlThread::start(
            node,
            started.control,
            started.control_storage,
            connector,
            (control_poll, &control_mailbox),
            Arc::clone(&stand_ins),
        )?;
        let tasks = LogTasks { replica: Arc::clone(&node.replica), disk: disk.clone(), options };
        let (driver, sync) = log_driver(&tasks, writer, &report, &mailboxes)?;
        let thread = PeersThread::new(peers_poll, Arc::clone(&peers_mailbox))?;
        let log = SharedLog { queue: Arc::clone(&node.replica.log), driver };
        let combiner = Combiner { log, links: thread.shared(), stand_ins };
        let snapshots = {
            let replica = Arc::clone(&node.replica);
            let driver =
                Snapshotter::new(Arc::clone(&replica), disk.clone(), report.snapshot_lsn, wall_ms);
            spawn("snapshots".into(), move || crate::snapshots::run(&replica, driver))?
        };
        let caller = Arc::clone(node);
        let long_calls = spawn("long-calls".into(), move || run_long_calls(&caller))?;
        let log = {
            let combiner = combiner.clone();
            spawn("log".into(), move || run_log(tasks, &combiner))?
        };
        let applier = {
            let mut applier = new_applier(node, &mailboxes);
            spawn("applier".into(), move || or_exit(applier.run().map_err(std::io::Error::other)))?
        };
        let peers = {
            let peers = PeersParts {
                node: Arc::clone(node),
                disk,
                options: started.peers,
                role: started.role,
                members: started.members,
            };
            let links = thread.open(peers, connector.clone())?;
            let Combiner { log, stand_ins, .. } = combiner.clone();
            spawn("peers".into(), move || or_exit(thread.run(links, &log, &stand_ins)))?
        };
        let wal_receivers = WalReceivers::start(node, &combiner, connector, client_port)?;
        accept_links(node, connector, &mailboxes, client_port);
        let workers = start_workers(node, polls, &mailboxes, connector, Some(&combiner))?;
        Ok(Threads {
            mailboxes,
            peers_mailbox,
            control_mailbox,
            workers,
            wal_receivers,
            peers,
            control,
            applier,
            snapshots,
            long_calls,
            log,
            sync,
        })
    }

    /// Stops and joins all threads. Call it after the node has stopped accepting clients.
    pub(crate) fn stop(self, node: &Node) -> Result<()> {
        self.mailboxes.stop_all();
        for worker in self.workers {
            join(worker)?;
        }
        node.long_calls.stop();
        join(self.long_calls)?;
        self.wal_receivers.stop()?;
        wait_for_followers(node);
        self.peers_mailbox.stop();
        join(self.peers)?;
        self.control_mailbox.stop();
        for control in self.control {
            join(control)?;
        }
        node.replica.applier.stop();
        join(self.applier)?;
        node.replica.snapshots.stop();
        join(self.snapshots)?;
        node.replica.log.stop(node.replica.replication.role().stop());
        join(self.log)?;
        join(self.sync)
    }
}

/// Starts one worker thread for each poll.
pub(crate) fn start_workers(
    node: &Arc<Node>,
    polls: Vec<Poller>,
    mailboxes: &Arc<Mailboxes>,
    connector: &Connector,
    combiner: Option<&Combiner>,
) -> Result<Vec<JoinHandle<()>>> {
    crate::node_client::install(connector, mailboxes);
    trefoil_node::worker::install_change_readers(crate::changes::start_reader);
    crate::changes::install_mailboxes(mailboxes);
    let mut workers = Vec::new();
    for (index, poller) in polls.into_iter().enumerate() {
        let thread = WorkerThread {
            node: Arc::clone(node),
            index,
            mailboxes: Arc::clone(mailboxes),
            connector: connector.clone(),
            combiner: combiner.cloned(),
        };
        workers.push(spawn(format!("worker-{index}"), move || or_exit(thread.run(poller)))?);
    }
    Ok(workers)
}

/// An applier that wakes waiting readers.
fn new_applier(node: &Arc<Node>, mailboxes: &Arc<Mailboxes>) -> Applier {
    let wake = Arc::clone(mailboxes);
    let on_applied = move || wake.on_applied();
    Applier::new(Arc::clone(&node.replica), Box::new(on_applied))
}

/// The thread for long commands. It has a low priority, because their clients expect to wait.
pub(crate) fn run_long_calls(node: &Node) {
    lower_thread_priority();
    node.long_calls.run(&*node.post);
}

/// Blocks until the connected followers have the whole log, or the wait times out.
fn wait_for_followers(node: &Node) {
    let mut drain = FollowerDrain::new(node, uptime_ms());
    while !drain.step(node, uptime_ms()) {
        sleep_until(drain.deadline());
    }
}

/// Sleeps until a time on the clock of [`uptime_ms`].
pub(crate) fn sleep_until(deadline_ms: u64) {
    thread::sleep(Duration::from_millis(deadline_ms.saturating_sub(uptime_ms())));
}

/// Creates the log's driver, and starts the thread that syncs for it.
fn log_driver(
    tasks: &LogTasks<FsDisk>,
    writer: Writer<FsDisk>,
    report: &Report,
    mailboxes: &Arc<Mailboxes>,
) -> Result<(SharedDriver, JoinHandle<()>)> {
    let mailboxes = Arc::clone(mailboxes);
    let wake = move |progress, waits| mailboxes.on_log(progress, waits);
    let driver = tasks.driver(writer, report, wake);
    let (syncer, sync) = Syncer::pair(&tasks.replica.log);
    let sync = spawn("sync".into(), move || sync.run())?;
    Ok((Arc::new(Mutex::new(driver.with_syncer(syncer))), sync))
}

/// The main loop of the log thread.
fn run_log(mut tasks: LogTasks<FsDisk>, combiner: &Combiner) {
    loop {
        let mut driver = combiner.log.driver.lock().unwrap_or_else(PoisonError::into_inner);
        if !tasks.turn(&mut driver).unwrap_or_else(|error| give_up(&error)) {
            return;
        }
        let timeout = driver.next_timeout();
        drop(driver);
        combiner.log.queue.wait(timeout);
        // Before the next turn, which may wait for the disk.
        combiner.run(|| ());
    }
}
