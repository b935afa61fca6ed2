//! The simulated world: machines that run production nodes, the network between them, and time.
//!
//! Everything runs on one thread and follows from one seed. The world knows no scenario and no
//! invariant: it reports what has happened after each [step](World::step), and offers the means to
//! inject faults.
//!
//! A step of a driver is atomic, so threads interleave only between steps. The shuttle tests cover
//! finer interleavings.

mod address;
mod agenda;
mod carrier;
mod changes;
mod clock;
mod connection;
mod control_network;
mod log_writer;
mod logs;
mod long_calls;
mod machine;
mod network;
mod peer_links;
mod process;
mod proxy;
mod proxy_link;
mod threads;
mod timekeeper;
mod trace;
mod worker;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use trefoil_cluster::feature_level::PollFailure;
use trefoil_config::settings::Fsync;
use trefoil_node::node::Node;
use trefoil_replica::control::storage::StorageJob;

use crate::panics;
use crate::rng::Rng;
pub(crate) use address::{CLIENT_PORT, ip_of, peer_address};
pub(crate) use agenda::{MS, Micros, NEVER, SECOND};
pub(crate) use clock::{Clock, START_MS};
pub(crate) use connection::{Connection, words};
use control_network::Directory;
pub(crate) use machine::{Config, Machine};
use network::{Arrival, Plane, Service, Socket};
pub(crate) use network::{Host, LATENCY, Network, OUTSIDE};
use process::Booting;
pub(crate) use process::Exit;
use proxy::ProxyHost;
use threads::Schedule;
pub(crate) use threads::Thread;
use trace::Trace;
pub use trace::{Coverage, Keep};

/// The longest that a woken thread normally waits for a core.
const WAKE_DELAY_MAX: Micros = 150;
/// A thread that asks this many times in a row to run again at once would use a whole core while it
/// waits.
const SPINS_MAX: u32 = 2_000;

/// What a step of the world has done.
#[derive(Debug)]
pub(crate) enum Happening {
    /// A thread has run.
    Ran(Host, Thread),
    /// A node has logged a message.
    Logged(Host, String),
    /// A process has ended by itself.
    Exited(Host, Exit),
    /// A connection of this client may have input.
    Readable(usize),
    /// The time that the caller asked for has come.
    Timeout,
}

/// The machines, the network and the time.
pub(crate) struct World {
    pub(crate) now: Micros,
    pub(crate) rng: Rng,
    pub(crate) network: Network,
    pub(crate) machines: Vec<Machine>,
    pub(crate) proxy: Option<ProxyHost>,
    pub(crate) trace: Trace,
    pub(crate) coverage: Coverage,
    directory: Directory,
    happened: VecDeque<Happening>,
}

impl World {
    pub(crate) fn new(mut rng: Rng, keep: Keep) -> World {
        logs::install();
        changes::install();
        panics::watch();
        World {
            now: 0,
            network: Network::new(rng.roll()),
            rng,
            machines: Vec::new(),
            proxy: None,
            trace: Trace::new(keep),
            coverage: Coverage::default(),
            directory: Directory::default(),
            happened: VecDeque::new(),
        }
    }

    pub(crate) fn hosts(&self) -> std::ops::Range<Host> {
        0..self.machines.len()
    }

    /// The machines and the proxy's host.
    pub(crate) fn endpoints(&self) -> std::ops::Range<Host> {
        0..self.machines.len() + self.proxy.iter().len()
    }

    /// The running node or proxy on a host.
    pub(crate) fn node_at(&self, host: Host) -> Option<&Arc<Node>> {
        self.proxy_at(host).map_or_else(|| self.machines[host].node(), ProxyHost::node)
    }

    pub(crate) fn trace(&mut self, what: fmt::Arguments<'_>) {
        self.trace.add(self.now, what);
    }

    /// Runs until something happens, or until `deadline`.
    pub(crate) fn step(&mut self, deadline: Micros) -> Happening {
        loop {
            if let Some(happening) = self.happened.pop_front() {
                return happening;
            }
            let threads = self.machines.iter().map(|machine| machine.schedule.next());
            let threads = threads.chain(self.proxy.iter().map(|proxy| proxy.schedule.next()));
            let first = threads.enumerate().min_by_key(|(_, (at, _))| *at);
            let (host, (thread_at, thread)) = first.expect("a world has machines");
            let network_at = self.network.next_at();
            self.now = self.now.max(deadline.min(thread_at).min(network_at));
            self.network.lock().now = self.now;
            if deadline <= self.now {
                return Happening::Timeout;
            } else if network_at > thread_at {
                self.run(host, thread);
            } else if let Some((host, arrival)) = self.network.advance() {
                self.on_arrival(host, arrival);
            }
        }
    }

    fn run(&mut self, host: Host, thread: Thread) {
        if self.proxy_at(host).is_some() {
            return self.run_proxy(thread);
        }
        if thread == Thread::Clock {
            return self.run_timekeeper(host);
        }
        self.end_long_call(host, thread);
        let (now, machine) = (self.now, &mut self.machines[host]);
        if machine.awaits_clock_to_start() {
            return machine.schedule.stall(thread, now + 5 * MS);
        }
        let Some(process) = &mut machine.process else { return self.boot(host) };
        let syncs = match thread {
            Thread::Log => process.node.replica.log.needs_blocking_sync(),
            thread => Thread::WRITERS.contains(&thread),
        };
        if syncs && machine.syncs_hang_until > now {
            return machine.schedule.stall(thread, machine.syncs_hang_until);
        }
        let may_stand_in =
            |other| machine.config.writes_inline && !machine.schedule.is_stalled(other, now);
        let may_apply = thread != Thread::Peers || may_stand_in(Thread::Applier);
        process.writes_inline = may_stand_in(Thread::Log) && may_apply;
        process.ships_inline = may_stand_in(Thread::Peers);
        machine.clock.enter(now);
        self.trace.mix(now << 13 | (host as u64) << 5 | thread as u64);
        let result = match thread {
            Thread::Changes => Ok(self.run_changes(host)),
            thread => process.run(thread),
        };
        self.happened.push_back(Happening::Ran(host, thread));
        self.carry_level_polls(host);
        self.finish_step(host, thread, result);
    }

    /// Schedules what follows a step of a thread.
    fn finish_step(&mut self, host: Host, thread: Thread, result: Result<Option<u64>, Exit>) {
        self.collect_logs(host);
        panics::assert_none();
        let (now, clock) = (self.now, self.machines[host].clock);
        match result {
            Ok(next_ms) => {
                let wait =
                    next_ms.map(|ms| clock.true_duration(ms.saturating_sub(clock.uptime_ms(now))));
                let at = wait.map_or(NEVER, |wait| now + wait + self.delay(host, thread));
                let schedule = &mut self.machines[host].schedule;
                schedule.set(thread, at);
                let spins = schedule.count_spins(thread, wait == Some(0));
                assert!(spins < SPINS_MAX, "busy loop: {thread:?} of n{host} never sleeps");
                self.schedule_woken(host);
            }
            Err(exit) => {
                self.trace(format_args!("n{host} exits: {exit:?}"));
                self.machines[host].stall(&Thread::ALL, NEVER);
                self.happened.push_back(Happening::Exited(host, exit));
            }
        }
    }

    /// Exchanges feature level reports. It takes no time, and fails unless both directions work.
    fn carry_level_polls(&mut self, host: Host) {
        let Some(process) = &mut self.machines[host].process else { return };
        let (node, polls) = (Arc::clone(&process.node), std::mem::take(&mut process.level_polls));
        for poll in polls {
            let to = poll.address.split(':').next().and_then(address::host_of);
            let to = to.filter(|to| self.network.lock().are_linked(host, *to));
            let report = to.and_then(|to| self.machines.get(to)).and_then(|machine| {
                let process = machine.process.as_ref().filter(|it| it.answers_peers())?;
                let level = &process.node.replica.feature_level;
                level.on_report(
                    machine.clock.uptime_ms(self.now),
                    None,
                    node.replica.feature_level.report(),
                );
                Some(level.report())
            });
            if let Some(process) = &mut self.machines[host].process {
                process.level_poller.on_result(
                    &node.replica,
                    &poll,
                    report.ok_or(PollFailure::Silent),
                );
            }
        }
    }

    /// How long a thread that is due takes to act. This is where a sync takes its time.
    fn delay(&mut self, host: Host, thread: Thread) -> Micros {
        if thread == Thread::LongCalls {
            return 1 + self.begin_long_call(host);
        }
        let machine = &self.machines[host];
        let syncs = match thread {
            Thread::Log => {
                machine.node().is_some_and(|node| node.replica.log.fsync() == Fsync::Always)
            }
            thread => matches!(thread, Thread::Sync | Thread::ControlLog),
        };
        let sync_time =
            if syncs { self.rng.within(machine.sync_time / 2..machine.sync_time * 2) } else { 0 };
        let preempted = if self.rng.one_in(200) { self.rng.below(5 * MS) } else { 0 };
        1 + self.rng.below(WAKE_DELAY_MAX) + sync_time + preempted
    }

    fn wake(&mut self, host: Host, thread: Thread) {
        if !self.machines[host].schedule.is_woken(thread) {
            let at = self.now + self.delay(host, thread);
            self.machines[host].schedule.wake(thread, at);
        }
    }

    fn schedule_woken(&mut self, host: Host) {
        let Some(process) = &mut self.machines[host].process else { return };
        let woken: Vec<Thread> = process.wakeups.take().collect();
        woken.iter().for_each(|thread| process.on_woken(*thread));
        woken.into_iter().for_each(|thread| self.wake(host, thread));
    }

    fn collect_logs(&mut self, host: Host) {
        for line in logs::take() {
            self.trace(format_args!("n{host}: {line}"));
            if line.starts_with("stopping;")
                && let Some(process) = &mut self.machines[host].process
            {
                process.exit = Some(Exit::Failed(line.clone()));
            }
            self.happened.push_back(Happening::Logged(host, line));
        }
    }

    fn on_arrival(&mut self, host: Host, arrival: Arrival) {
        if self.proxy_at(host).is_some() {
            return self.on_arrival_at_proxy(arrival);
        }
        let process = self.machines.get_mut(host).and_then(|machine| machine.process.as_mut());
        match (arrival, process) {
            (Arrival::Ready { watcher, .. }, _) if host == OUTSIDE => {
                return self.happened.push_back(Happening::Readable(watcher.token));
            }
            (Arrival::Datagram(datagram), None) if datagram.plane == Plane::Membership => {
                if let Some(booting) =
                    self.machines.get_mut(host).and_then(|it| it.booting.as_mut())
                {
                    booting.input.messages.push(datagram.message);
                    self.wake(host, Thread::Membership);
                }
            }
            (Arrival::Datagram(datagram), None) => {
                let rejoining = self.machines.get_mut(host).and_then(|it| it.rejoining.as_mut());
                return rejoining.map_or((), |it| it.messages.push(datagram.message));
            }
            (_, None) => return,
            (Arrival::Ready { watcher, has_ended }, Some(process)) => {
                process.on_ready(watcher, has_ended);
                self.wake(host, watcher.thread);
            }
            (Arrival::Connection { service, from, socket }, Some(process)) => {
                process.on_connection(service, from, socket);
            }
            (Arrival::Datagram(datagram), Some(process)) => {
                let (from, generation) = (datagram.from, datagram.generation);
                if let Err(rejection) = process.on_datagram(datagram)
                    && let Some(sender) = &mut self.machines[from].process
                {
                    sender.on_rejected(rejection, generation);
                }
            }
        }
        self.schedule_woken(host);
    }

    /// Starts a process on a machine that runs none.
    pub(crate) fn start(&mut self, host: Host) {
        self.network.lock().is_powered[host] = true;
        let machine = &self.machines[host];
        assert!(
            machine.process.is_none() && machine.booting.is_none() && machine.rejoining.is_none(),
            "a machine runs one process"
        );
        self.wake(host, Thread::Membership);
    }

    /// Runs a step of a process that has no node yet.
    fn boot(&mut self, host: Host) {
        self.machines[host].clock.enter(self.now);
        let result = self.boot_or_rejoin(host).map_err(|error| {
            let causes = std::iter::successors(Some(&*error), |error| error.source());
            Exit::Failed(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
        });
        self.finish_step(host, Thread::Membership, result);
    }

    fn try_boot(&mut self, host: Host) -> Result<Option<u64>, Box<dyn std::error::Error>> {
        let machine = &mut self.machines[host];
        let mut booting = match machine.booting.take() {
            Some(booting) => booting,
            None => Box::new(Booting::open(
                host,
                machine,
                &self.network,
                &self.directory,
                &mut self.rng,
            )?),
        };
        machine.start_timekeeper(host)?;
        if let Some(next_ms) = booting.step()? {
            machine.booting = Some(booting);
            return Ok(Some(next_ms));
        }
        let process = process::start(*booting, &machine.config, &mut self.rng)?;
        let node = process.node.replica.replication.identity().node;
        for thread in
            [Thread::Log, Thread::Control, Thread::Snapshots, Thread::Slots, Thread::Peers]
        {
            process.wakeups.wake(thread);
        }
        (machine.process, machine.starts) = (Some(Box::new(process)), machine.starts + 1);
        machine.attach_timekeeper();
        // The other threads may run for a while before the node has a role.
        let peers_delay = self.rng.one_of([MS, MS, 20 * MS, 200 * MS]);
        machine.stall(&[Thread::Peers], self.now + self.rng.below(peers_delay));
        self.trace(format_args!("n{host} starts as node {node}"));
        Ok(None)
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&mut self, host: Host) {
        if let Some(process) = &mut self.machines[host].process {
            process.exit.get_or_insert(Exit::Stopped);
            self.wake(host, Thread::Main);
        }
    }

    /// Ends a process at once. The kernel closes its connections, and keeps what it has written.
    pub(crate) fn kill(&mut self, host: Host) {
        self.close_links(host);
        self.end_process(host);
    }

    /// Makes a node's peers believe that its process has ended.
    pub(crate) fn close_links(&mut self, host: Host) {
        self.machines[host].process.iter_mut().for_each(|process| process.close_links());
    }

    fn end_process(&mut self, host: Host) {
        self.directory.borrow_mut().remove(&host);
        self.happened.retain(|it| !matches!(it, Happening::Exited(exited, _) if *exited == host));
        let machine = &mut self.machines[host];
        (machine.booting, machine.process, machine.schedule) = (None, None, Schedule::default());
        machine.rejoining = None;
        machine.stop_timekeeper();
        machine.plan_disk(|faults| (faults.power_off_after, faults.fail_sync) = (None, None));
    }

    /// Cuts a machine's power. Unsynced writes may be lost, and its connections go silent.
    pub(crate) fn power_off(&mut self, host: Host) {
        self.network.lock().power_off(host);
        self.end_process(host);
        let machine = &mut self.machines[host];
        machine.disk.crash(self.rng.roll());
        machine.plan_disk(|_| {});
        machine.boots += 1;
    }

    /// The writes that a node's control plane has requested and that have not begun.
    pub(crate) fn control_jobs(&self, host: Host) -> &[StorageJob] {
        self.machines[host].process.as_ref().map_or(&[], |process| &process.control_jobs)
    }
}
