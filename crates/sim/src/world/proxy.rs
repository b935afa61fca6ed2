//! A host that runs the production proxy, under a supervisor that restarts it.
//!
//! It has no disk and is no member, so it is not one of the world's machines. Its host number
//! follows theirs.

use std::sync::Arc;

use trefoil_clock::{ClusterId, EpochTable, Identity, NodeId};
use trefoil_node::event_loop::{Event, Mailboxes};
use trefoil_node::node::Node;
use trefoil_node::proxy::{Contact, Requester, Watcher, configure};
use trefoil_node::startup::diskless_node;
use trefoil_replica::health::readiness::readiness;

use super::address::{host_of, host_of_node};
use super::clock::uptime_ms;
use super::network::Arrival;
use super::process::parse_flags;
use super::proxy_link::ProxyLink;
use super::threads::{Schedule, Wakeups};
use super::worker::{Surroundings, WorkerThread, accept_client};
use super::{
    Clock, Host, MS, Micros, NEVER, Network, SPINS_MAX, Service, Thread, WAKE_DELAY_MAX, World,
    logs, peer_address,
};
use crate::panics;
use crate::rng::Rng;

const RESTART_DELAY: Micros = 200 * MS;

/// The proxy's host.
pub(crate) struct ProxyHost {
    pub(crate) host: Host,
    flags: Vec<String>,
    clock: Clock,
    process: Option<ProxyProcess>,
    pub(super) schedule: Schedule,
}

/// The drivers of a proxy. [`Thread::Main`] runs the watcher.
struct ProxyProcess {
    node: Arc<Node>,
    mailboxes: Arc<Mailboxes>,
    wakeups: Wakeups,
    watcher: Watcher,
    links: Vec<ProxyLink<Requester>>,
    /// Empty until the proxy has found its cluster.
    workers: Vec<WorkerThread>,
}

impl ProxyHost {
    /// The proxy, while it accepts clients.
    pub(crate) fn node(&self) -> Option<&Arc<Node>> {
        self.process.as_ref().filter(|it| !it.workers.is_empty()).map(|it| &it.node)
    }

    /// Why the proxy's readiness probe fails, if it does.
    pub(crate) fn complaint(&self, now: Micros) -> Option<String> {
        let Some(node) = self.node().filter(|_| !self.schedule.is_stalled(Thread::Main, now))
        else {
            return Some("the proxy is down".to_owned());
        };
        self.clock.during(now, || readiness(&node.replica).err().map(|problem| problem.to_string()))
    }

    pub(crate) fn pause(&mut self, until: Micros) {
        Thread::ALL.into_iter().for_each(|thread| self.schedule.stall(thread, until));
    }

    /// Kills the process. Another one starts soon.
    pub(crate) fn restart(&mut self, now: Micros) {
        (self.process, self.schedule) = (None, Schedule::default());
        self.schedule.set(Thread::Main, now + RESTART_DELAY);
    }

    fn schedule_woken(&mut self, now: Micros, rng: &mut Rng) {
        let Some(process) = &mut self.process else { return };
        for thread in process.wakeups.take() {
            process.worker(thread).into_iter().for_each(|it| it.events.push(Event::Wake));
            self.schedule.wake(thread, now + 1 + rng.below(WAKE_DELAY_MAX));
        }
    }
}

impl ProxyProcess {
    fn new(flags: &[String], rng: &mut Rng) -> ProxyProcess {
        let settings = parse_flags(flags).expect("the flags are valid");
        let seeds = configure(&settings).expect("the flags are a proxy's");
        let (wakeups, workers) = (Wakeups::default(), rng.one_of([1, 2]));
        let wakers = Thread::WORKERS[..workers].iter().map(|it| wakeups.waker(*it)).collect();
        let mailboxes = Arc::new(Mailboxes::new(wakers, Box::new(wakeups.clone())));
        let (node, cluster) = (NodeId(rng.roll().into()), ClusterId(rng.roll().into()));
        let history = (Identity { node, cluster }, EpochTable::default());
        let post = Arc::clone(&mailboxes);
        let node = diskless_node(settings, history, workers, rng.roll(), post);
        let node = node.expect("it has no ACL file");
        node.replica.control_plane.lease.set_clock(uptime_ms);
        let watcher = Watcher::new(&node, seeds, uptime_ms());
        ProxyProcess { node, mailboxes, wakeups, watcher, links: Vec::new(), workers: Vec::new() }
    }

    fn worker(&mut self, thread: Thread) -> Option<&mut WorkerThread> {
        self.workers.get_mut(Thread::WORKERS.iter().position(|worker| *worker == thread)?)
    }

    /// Runs one step of a thread, and returns the time of its next. An error ends the process.
    fn run(
        &mut self,
        thread: Thread,
        network: &Network,
        host: Host,
    ) -> Result<Option<u64>, String> {
        let now_ms = uptime_ms();
        Ok(match thread {
            Thread::Main => {
                self.watcher.step(now_ms).into_iter().for_each(|it| self.dial(it, network, host));
                if self.workers.is_empty() && self.watcher.try_start(now_ms)?.is_none() {
                    self.start_workers(network, host);
                }
                Some(now_ms + self.watcher.pause_ms())
            }
            Thread::ProxyLinks => ProxyLink::step_all(&mut self.links, now_ms, |end, error| {
                end.on_failure(error, now_ms);
            }),
            _ => self.worker(thread).and_then(|worker| worker.step(now_ms, None)),
        })
    }

    fn dial(&mut self, mut requester: Requester, network: &Network, host: Host) {
        let to = match requester.contact() {
            Contact::Client(address) | Contact::Peer(address) => host_of(&address.host()),
            Contact::Feed(leader) => host_of_node(&self.node, *leader),
        };
        let Some(to) = to else {
            return requester.on_failure("its address is unknown".into(), uptime_ms());
        };
        requester.set_address(peer_address(to).into());
        let socket = network.connect(
            host,
            to,
            Service::Proxy { from: self.node.replica.replication.identity().node },
        );
        self.links.push(ProxyLink::new(requester, socket));
    }

    fn start_workers(&mut self, network: &Network, host: Host) {
        for (index, thread) in
            Thread::WORKERS.into_iter().enumerate().take(self.node.replica.workers)
        {
            let surroundings = Surroundings {
                node: Arc::clone(&self.node),
                mailboxes: Arc::clone(&self.mailboxes),
                network: network.clone(),
                host,
                index,
            };
            self.workers.push(WorkerThread::new(surroundings, 1 + index as u32));
            self.wakeups.wake(thread);
        }
    }
}

impl World {
    /// Adds the proxy's host, and returns its number.
    pub(crate) fn add_proxy(&mut self, flags: Vec<String>, clock: Clock) -> Host {
        let (host, mut schedule) = (self.machines.len(), Schedule::default());
        schedule.set(Thread::Main, self.now);
        self.proxy = Some(ProxyHost { host, flags, clock, process: None, schedule });
        host
    }

    /// The proxy, if it is on this host.
    pub(crate) fn proxy_at(&self, host: Host) -> Option<&ProxyHost> {
        self.proxy.as_ref().filter(|proxy| proxy.host == host)
    }

    pub(super) fn run_proxy(&mut self, thread: Thread) {
        let Some(proxy) = &mut self.proxy else { return };
        let (now, host, rng) = (self.now, proxy.host, &mut self.rng);
        proxy.clock.enter(now);
        self.trace.mix(now << 13 | (host as u64) << 5 | thread as u64);
        let process = proxy.process.get_or_insert_with(|| ProxyProcess::new(&proxy.flags, rng));
        match process.run(thread, &self.network, host) {
            Ok(next_ms) => {
                let wait_ms = next_ms.map(|ms| ms.saturating_sub(uptime_ms()));
                let soon = now + 1 + rng.below(WAKE_DELAY_MAX);
                let at = wait_ms.map_or(NEVER, |ms| soon + proxy.clock.true_duration(ms));
                proxy.schedule.set(thread, at);
                let spins = proxy.schedule.count_spins(thread, wait_ms == Some(0));
                assert!(spins < SPINS_MAX, "busy loop: {thread:?} of the proxy never sleeps");
                proxy.schedule_woken(now, rng);
            }
            Err(error) => {
                proxy.restart(now);
                self.trace(format_args!("n{host} (proxy) exits: {error}"));
            }
        }
        for line in logs::take() {
            self.trace(format_args!("n{host} (proxy): {line}"));
        }
        panics::assert_none();
    }

    pub(super) fn on_arrival_at_proxy(&mut self, arrival: Arrival) {
        let Some(proxy) = &mut self.proxy else { return };
        let Some(process) = &mut proxy.process else { return };
        match arrival {
            Arrival::Ready { watcher, has_ended } => {
                if let Some(worker) = process.worker(watcher.thread) {
                    worker.on_ready(watcher.token, has_ended);
                }
                proxy.schedule.wake(watcher.thread, self.now + 1 + self.rng.below(WAKE_DELAY_MAX));
            }
            Arrival::Connection { service: Service::Client, from, socket }
                if !process.workers.is_empty() =>
            {
                accept_client(&process.node, &process.mailboxes, (from, proxy.host), socket);
            }
            Arrival::Connection { .. } | Arrival::Datagram(_) => {}
        }
        proxy.schedule_woken(self.now, &mut self.rng);
    }
}
