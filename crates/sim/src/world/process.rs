//! A running node. It is built by the server's start-up code and consists of the server's drivers.
//!
//! This module stands in for the server's threads: it calls one driver at a time, and passes on the
//! wake-ups.

mod boot;
mod merging;
mod rejoining;
mod start;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use trefoil_clock::FeatureLevel;
use trefoil_log::FaultDisk;
use trefoil_node::auth::Trust;
use trefoil_node::control::{ControlDriver, ControlInput};
use trefoil_node::event_loop::{Event, Mailboxes, Message, Origin, PeerSocket};
use trefoil_node::node::Node;
use trefoil_node::proxy::Responder;
use trefoil_node::shutdown::{FollowerDrain, Handover};
use trefoil_replica::control::level_poller::{LevelPoll, LevelPoller};
use trefoil_replica::control::network::Rejection;
use trefoil_replica::control::storage::{ControlStorage, Outcome, RETRY_MS, StorageJob};
use trefoil_replica::peers::driver::Peers;
use trefoil_replica::peers::link::Dial;
use trefoil_replica::single_leader::applier::Applier;
use trefoil_replica::single_leader::slots::{Importer, SlotContext};
use trefoil_replica::storage::snapshot::{CHECK_INTERVAL, Pace, Snapshotter};

use super::address::{PEER_PORT, client_address, host_of_node, peer_address};
use super::carrier::Carrier;
use super::changes::FeedThreads;
use super::clock::uptime_ms;
use super::control_network::Datagrams;
use super::log_writer::LogWriter;
use super::long_calls::Detached;
use super::network::{Datagram, Plane, Watcher};
use super::peer_links::PeerLinks;
use super::proxy_link::ProxyLink;
use super::threads::Wakeups;
use super::worker::{WorkerThread, accept_client};
use super::{Host, Network, Service, Socket, Thread};
pub(super) use boot::{Booting, parse_flags};
use merging::Merging;
pub(super) use rejoining::Rejoining;
pub(super) use start::start;

/// A snapshot thread copies this many pieces in one step.
const PIECES_PER_STEP: usize = 256;

/// Why a process has ended by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    /// It has shut down after SIGTERM.
    Stopped,
    Failed(String),
}

/// The stages of a process, in order.
enum Phase {
    /// The replication driver has yet to be created, and no client is accepted.
    Starting(Box<dyn FnOnce(u64) -> Peers<FaultDisk>>),
    Serving,
    HandingOver(Handover),
    StoppingWorkers,
    Draining(FollowerDrain),
    /// The snapshot thread repairs any damaged files.
    StoppingSnapshots,
    StoppingLog,
}

/// The drivers of one node.
pub(super) struct Process {
    pub(super) node: Arc<Node>,
    host: Host,
    network: Network,
    pub(super) mailboxes: Arc<Mailboxes>,
    pub(super) wakeups: Wakeups,
    phase: Phase,
    /// No client is accepted before the first check of the time.
    pub(super) awaits_clock: bool,
    /// Nor before a new node has looked for its cluster's feature level.
    awaits_level: bool,
    /// The reason for the shutdown in progress.
    pub(super) exit: Option<Exit>,
    workers: Vec<WorkerThread>,
    pub(super) writes_inline: bool,
    /// A thread that may have written the log also ships it.
    pub(super) ships_inline: bool,
    log: Rc<RefCell<LogWriter>>,
    applier: Applier,
    /// Set while the thread for long commands has one.
    pub(super) detached: Option<Detached>,
    snapshotter: Snapshotter<FaultDisk>,
    snapshot_pace: Pace,
    links: Option<PeerLinks>,
    merging: Option<Merging>,
    slots: Arc<SlotContext>,
    slot_links: Vec<Carrier>,
    proxy_links: Vec<ProxyLink<Responder>>,
    pub(super) feed_threads: FeedThreads,
    pub(super) level_poller: LevelPoller,
    pub(super) level_polls: Vec<LevelPoll>,
    control: ControlDriver<Datagrams>,
    control_input: ControlInput,
    control_storage: ControlStorage<FaultDisk>,
    pub(super) control_jobs: Vec<StorageJob>,
}

impl Process {
    pub(super) fn peers(&self) -> Option<&Peers<FaultDisk>> {
        self.links.as_ref().map(|links| &links.peers)
    }

    pub(super) fn is_serving(&self) -> bool {
        self.answers_peers() && !self.awaits_level
    }

    pub(super) fn answers_peers(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::HandingOver(_)) && !self.awaits_clock
    }

    /// Runs one step of a thread. Returns the time on the node's monotonic clock at which it must
    /// run again.
    pub(super) fn run(&mut self, thread: Thread) -> Result<Option<u64>, Exit> {
        let now_ms = uptime_ms();
        let is_stopping = matches!(self.phase, Phase::StoppingSnapshots | Phase::StoppingLog);
        let next_ms = match thread {
            Thread::FirstWorker | Thread::SecondWorker => self.run_worker(thread, now_ms),
            Thread::Log => self.log.borrow_mut().step(now_ms),
            Thread::Sync => {
                self.log.borrow().sync();
                None
            }
            Thread::ControlLog => self.run_control_log(now_ms)?,
            Thread::LongCalls => {
                self.node.long_calls.step(&*self.node.post);
                None
            }
            Thread::Main => self.run_shutdown(now_ms),
            Thread::Clock => unreachable!("the timekeeper belongs to the machine"),
            _ if is_stopping => None,
            Thread::Snapshots => Some(self.run_snapshots(now_ms)),
            Thread::Applier => self.applier.step().map(|_| None).map_err(failed)?,
            Thread::Peers => self.run_peers(now_ms)?,
            Thread::Control => Some(self.run_control(now_ms)?),
            Thread::FeatureLevel => Some(self.run_level_poller(now_ms)),
            Thread::Slots => self.run_slots(),
            Thread::Changes => unreachable!("the world runs it, because it reads other nodes"),
            Thread::ProxyLinks => ProxyLink::step_all(&mut self.proxy_links, now_ms, |_, _| {}),
            // These threads start after the node has a role.
            Thread::Receivers | Thread::Membership => match (&mut self.merging, &self.links) {
                (Some(merging), Some(_)) if thread == Thread::Receivers => {
                    merging.run_receivers(&self.node)
                }
                (Some(merging), Some(_)) => merging.run_membership(&self.node, now_ms)?,
                _ => None,
            },
        };
        let ships =
            Thread::WORKERS.contains(&thread) || [Thread::Log, Thread::Receivers].contains(&thread);
        if let Some(links) =
            self.links.as_mut().filter(|_| ships && !is_stopping && self.ships_inline)
        {
            links.ship_log_inline(now_ms);
        }
        self.collect_wakeups(thread)?;
        Ok(next_ms)
    }

    /// Wakes the threads that wait on a condition variable in the server.
    fn collect_wakeups(&mut self, ran: Thread) -> Result<(), Exit> {
        let mut log = self.log.borrow_mut();
        if let Some(failure) = log.failure.take() {
            return Err(failed(failure));
        }
        if log.is_stopped {
            return Err(self.exit.take().unwrap_or_else(|| failed("it stopped without SIGTERM")));
        }
        let wake_if = |is_due: bool, thread| is_due.then(|| self.wakeups.wake(thread));
        wake_if(self.node.replica.log.has_work(), Thread::Log);
        wake_if(ran == Thread::Log && log.driver.has_background_job(), Thread::Sync);
        if Thread::WORKERS.contains(&ran) {
            wake_if(self.feed_threads.start_new(&self.node, ran), Thread::Changes);
        }
        wake_if(self.node.long_calls.has_work(), Thread::LongCalls);
        wake_if(self.applier.take_wakeup(), Thread::Applier);
        let is_idle = self.snapshot_pace == Pace::Idle;
        wake_if(is_idle && self.node.replica.snapshots.is_requested(), Thread::Snapshots);
        wake_if(self.node.replica.snapshots.take_wakeup(), Thread::Snapshots);
        Ok(())
    }

    /// Records that a thread has been woken.
    pub(super) fn on_woken(&mut self, thread: Thread) {
        if let Some(worker) = self.worker(thread) {
            worker.events.push(Event::Wake);
        }
    }

    fn worker(&mut self, thread: Thread) -> Option<&mut WorkerThread> {
        self.workers.get_mut(Thread::WORKERS.iter().position(|worker| *worker == thread)?)
    }

    fn run_worker(&mut self, thread: Thread, now_ms: u64) -> Option<u64> {
        let has_started = !matches!(self.phase, Phase::Starting(_));
        let log = self.writes_inline.then(|| Rc::clone(&self.log));
        let write_log = || log.iter().for_each(|log| log.borrow_mut().write_inline());
        self.worker(thread).filter(|_| has_started)?.step(now_ms, Some(&write_log))
    }

    fn run_peers(&mut self, now_ms: u64) -> Result<Option<u64>, Exit> {
        if self.links.is_none()
            && let Phase::Starting(create) = std::mem::replace(&mut self.phase, Phase::Serving)
        {
            self.links = Some(PeerLinks::new(create(now_ms)));
            Thread::WORKERS.into_iter().for_each(|worker| self.wakeups.wake(worker));
            for thread in [Thread::FeatureLevel, Thread::Receivers, Thread::Membership] {
                self.wakeups.wake(thread);
            }
            if let Some(merging) = &mut self.merging {
                // Clients need the member table.
                merging.run_membership(&self.node, now_ms)?;
            }
        }
        let write_log = || self.log.borrow_mut().write_inline();
        let write_log = self.writes_inline.then_some(write_log);
        Ok(self.links.as_mut().and_then(|it| it.step(now_ms, &self.network, self.host, write_log)))
    }

    fn run_control(&mut self, now_ms: u64) -> Result<u64, Exit> {
        self.control.step(now_ms, std::mem::take(&mut self.control_input)).map_err(failed)?;
        self.queue_control_jobs();
        Ok(self.control.deadline())
    }

    fn queue_control_jobs(&mut self) {
        let jobs = self.control.take_jobs();
        if !jobs.is_empty() {
            self.wakeups.wake(Thread::ControlLog);
        }
        self.control_jobs.extend(jobs);
    }

    fn run_control_log(&mut self, now_ms: u64) -> Result<Option<u64>, Exit> {
        match self.control_storage.execute(self.control_jobs.drain(..)).map_err(failed)? {
            Outcome::RetryLater => Ok(Some(now_ms + RETRY_MS)),
            Outcome::Persisted(tickets) => {
                self.control_input.persisted.extend(tickets);
                self.wakeups.wake(Thread::Control);
                Ok(None)
            }
        }
    }

    fn run_snapshots(&mut self, now_ms: u64) -> u64 {
        let mut steps = std::iter::repeat_with(|| self.snapshotter.step()).take(PIECES_PER_STEP);
        self.snapshot_pace = steps.find(|pace| *pace != Pace::Working).unwrap_or(Pace::Working);
        now_ms
            + match self.snapshot_pace {
                Pace::Idle => CHECK_INTERVAL.as_millis() as u64,
                Pace::Working => 1,
                Pace::Wait(time) => 1 + time.as_millis() as u64,
            }
    }

    fn run_level_poller(&mut self, now_ms: u64) -> u64 {
        let leader =
            self.node.replica.replication.leader().map(|link| format!("{}:{PEER_PORT}", link.host));
        self.level_polls = self.level_poller.step(&self.node.replica, now_ms, leader);
        self.awaits_level &= self.node.replica.awaits_first_level(now_ms);
        self.level_poller.deadline()
    }

    fn run_slots(&mut self) -> Option<u64> {
        // As in the server, these drivers sleep until the cluster is sharded.
        if !self.node.topology().is_sharded() {
            return None;
        }
        Carrier::step_all(&mut self.slot_links, |target| {
            let Dial::Shard(to) = target else { return None };
            let service =
                Service::Shard { from: self.node.replica.replication.identity().node, to };
            Some(self.network.connect(self.host, host_of_node(&self.node, to)?, service))
        })
    }

    /// Advances the shutdown that SIGTERM starts.
    fn run_shutdown(&mut self, now_ms: u64) -> Option<u64> {
        let node = Arc::clone(&self.node);
        self.phase = match &mut self.phase {
            Phase::Starting(_) => return Some(now_ms + 5),
            Phase::Serving => Phase::HandingOver(Handover::new(&node, now_ms)),
            Phase::HandingOver(handover) => {
                if !handover.step(&node, now_ms) {
                    return Some(handover.deadline());
                }
                self.slots.stop();
                self.mailboxes.stop_all();
                Phase::StoppingWorkers
            }
            Phase::StoppingWorkers if !self.workers.iter().all(WorkerThread::is_stopped) => {
                return Some(now_ms + 5);
            }
            Phase::StoppingWorkers => {
                self.workers.clear();
                self.feed_threads = FeedThreads::default();
                self.merging = None;
                Phase::Draining(FollowerDrain::new(&node, now_ms))
            }
            Phase::Draining(drain) => {
                if !drain.step(&node, now_ms) {
                    return Some(drain.deadline());
                }
                self.links = None;
                self.control.stop(now_ms);
                self.queue_control_jobs();
                node.replica.snapshots.stop();
                Phase::StoppingSnapshots
            }
            Phase::StoppingSnapshots => {
                let next_ms = self.run_snapshots(now_ms);
                if self.snapshot_pace != Pace::Idle {
                    return Some(next_ms);
                }
                node.replica.log.stop(node.replica.replication.role().stop());
                Phase::StoppingLog
            }
            Phase::StoppingLog => return None,
        };
        Some(now_ms)
    }

    /// Passes a socket's event to the thread that watches it.
    pub(super) fn on_ready(&mut self, watcher: Watcher, has_ended: bool) {
        if let Some(worker) = self.worker(watcher.thread) {
            worker.on_ready(watcher.token, has_ended);
        }
    }

    /// Accepts a connection, or refuses it by dropping the socket.
    pub(super) fn on_connection(&mut self, service: Service, from: Host, socket: Socket) {
        let (peer, local) = (peer_address(from), client_address(self.host));
        match service {
            Service::Replication => {
                if let Some(links) = &mut self.links {
                    links.accept(socket, from);
                }
            }
            Service::Forward { to, .. } | Service::Shard { to, .. }
                if to != self.node.replica.replication.identity().node => {}
            Service::Shard { from, .. } => {
                let importer = Importer::accept(Arc::clone(&self.slots), from);
                self.slot_links.push(Carrier::new(importer, Thread::Slots, Some(socket)));
            }
            _ if !self.is_serving() => {}
            Service::Client => {
                accept_client(&self.node, &self.mailboxes, (from, self.host), socket);
            }
            Service::Proxy { from } => {
                let wake = self.wakeups.waker(Thread::ProxyLinks);
                // INFO has figures of the real process, which would make a run irreproducible.
                let (level, sections) = (FeatureLevel::CURRENT, |_: &Node| String::new());
                let responder = Responder::new(&self.node, from, level, sections, wake);
                self.proxy_links.push(ProxyLink::new(responder, socket));
            }
            Service::Forward { from: node, .. } => {
                let origin = Box::new(Origin { node, trust: Trust::Member, peer, local });
                let socket = PeerSocket::new(socket);
                self.mailboxes.of(from % self.workers.len()).send(Message::Linked(socket, origin));
            }
        }
    }

    /// Takes a control message, unless this node knows of a later start of the sender.
    pub(super) fn on_datagram(&mut self, datagram: Datagram) -> Result<(), Rejection> {
        let Datagram { plane, message, generation, .. } = datagram;
        if plane == Plane::Membership {
            if let Some(merging) = &mut self.merging {
                merging.input.messages.push(message);
                self.wakeups.wake(Thread::Membership);
            }
            return Ok(());
        }
        let members = &self.control.network_mut().members;
        if let Some(rejection) = Rejection::if_superseded(members, message.node, generation) {
            return Err(rejection);
        }
        if message.channel == Datagrams::CLOSED {
            self.control_input.disconnected.push(message.node);
        } else {
            self.control_input.disconnected.retain(|node| *node != message.node);
            self.control_input.messages.push(message);
        }
        self.wakeups.wake(Thread::Control);
        Ok(())
    }

    /// Closes the control links, as the kernel does when a process ends.
    pub(super) fn close_links(&mut self) {
        self.control.network_mut().close();
    }

    /// Learns that a peer has rejected the process of this generation.
    pub(super) fn on_rejected(&mut self, rejection: Rejection, generation: u64) {
        if self.control.network_mut().generation == generation {
            self.control_input.rejection = Some(rejection);
        }
    }
}

fn failed(error: impl ToString) -> Exit {
    Exit::Failed(error.to_string())
}
