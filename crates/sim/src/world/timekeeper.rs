//! Runs the production clock driver, and carries its reports in place of the server's clock links.
//!
//! An exchange takes no time, but its reports are as old as the routes' latency makes them.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use trefoil_clock::NodeId;
use trefoil_node::startup::join_addresses;
use trefoil_replica::control::clock::{MachineClocks, NodeClock};
use trefoil_replica::control::clock_driver::{ClockDriver, ClockLinks};

use super::address::{PEER_PORT, host_of};
use super::clock::{ENTERED, Reading, uptime_ms};
use super::process::parse_flags;
use super::{Happening, Host, Machine, Thread, World, peer_address};

type Driver = ClockDriver<Polls>;

/// The clock thread of a process.
pub(super) struct Timekeeper {
    clock: Arc<NodeClock>,
    driver: Driver,
}

/// The clocks of the machine that has been entered.
struct EnteredClocks {
    boot_name: String,
}

impl MachineClocks for EnteredClocks {
    fn uptime_us(&self) -> i64 {
        ENTERED.get().uptime_us
    }

    fn read(&self) -> (i64, i64) {
        (ENTERED.get().uptime_us, ENTERED.get().system_us)
    }

    fn set_offset(&self, offset_us: i64) -> i64 {
        let before = ENTERED.replace(Reading { time_offset_us: Some(offset_us), ..ENTERED.get() });
        before.time_offset_us.map_or(0, |before_us| offset_us - before_us)
    }

    fn boot_name(&self) -> Option<String> {
        Some(self.boot_name.clone())
    }
}

#[derive(Default)]
struct Polls {
    leader: Option<String>,
    peers: BTreeMap<String, Poll>,
}

#[derive(Default)]
struct Poll {
    due_ms: u64,
    has_tried: bool,
}

impl ClockLinks for Polls {
    fn leader_address(&self) -> Option<String> {
        self.leader.clone()
    }

    fn poll_only(&mut self, addresses: &[String]) {
        self.peers.retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.peers.entry(address.clone()).or_default();
        }
    }

    fn have_all_been_tried(&self) -> bool {
        self.peers.values().all(|poll| poll.has_tried)
    }
}

impl Machine {
    /// Whether the node's other threads have yet to start. The merging modes stamp records as soon
    /// as they run, so they wait for the first check of the time.
    pub(super) fn awaits_clock_to_start(&self) -> bool {
        self.process.as_ref().is_some_and(|it| it.awaits_clock && it.node.topology().merges())
    }

    pub(super) fn stop_timekeeper(&mut self) {
        (self.timekeeper, self.clock.time_offset_us) = (None, None);
    }

    /// Starts the clock thread of a process that has opened its directory.
    pub(super) fn start_timekeeper(&mut self, host: Host) -> Result<(), Box<dyn Error>> {
        if !self.keeps_time || self.timekeeper.is_some() {
            return Ok(());
        }
        let own = peer_address(host).to_string();
        let seeds = join_addresses(&parse_flags(&self.config.flags)?)?;
        let seeds = seeds.iter().map(ToString::to_string).filter(|seed| *seed != own).collect();
        let clocks = Box::new(EnteredClocks { boot_name: self.boot_name() });
        let clock = Arc::new(NodeClock::open(clocks, Some(self.disk.clone())));
        let driver = Driver::new(Arc::clone(&clock), Polls::default(), seeds, host as u64);
        self.timekeeper = Some(Timekeeper { clock, driver });
        self.clock.time_offset_us = ENTERED.get().time_offset_us;
        self.schedule.set(Thread::Clock, 0);
        Ok(())
    }

    /// Connects the clock to a node that has just been created.
    pub(super) fn attach_timekeeper(&mut self) {
        let (Some(keeper), Some(process)) = (&mut self.timekeeper, &mut self.process) else {
            return;
        };
        keeper.driver.attach(&process.node.replica);
        process.awaits_clock = true;
        self.clock.time_offset_us = ENTERED.get().time_offset_us;
        self.schedule.set(Thread::Clock, 0);
    }

    /// Runs one step of the clock thread, and returns the time of the next.
    fn step_timekeeper(&mut self) -> Option<u64> {
        let driver = &mut self.timekeeper.as_mut()?.driver;
        let leader = self.process.as_ref().and_then(|it| it.node.replica.replication.leader());
        driver.links.leader = leader.map(|link| format!("{}:{PEER_PORT}", link.host));
        let tick_ms = match self.process.as_mut().filter(|process| process.awaits_clock) {
            Some(process) => {
                process.awaits_clock = !driver.step_first_check();
                Driver::FIRST_CHECK_TICK_MS
            }
            None => {
                driver.step();
                Driver::TICK_MS
            }
        };
        self.clock.time_offset_us = ENTERED.get().time_offset_us;
        Some(uptime_ms() + tick_ms)
    }
}

impl World {
    pub(super) fn run_timekeeper(&mut self, host: Host) {
        self.poll_clocks(host);
        self.machines[host].clock.enter(self.now);
        let next_ms = self.machines[host].step_timekeeper();
        self.happened.push_back(Happening::Ran(host, Thread::Clock));
        self.finish_step(host, Thread::Clock, Ok(next_ms));
    }

    fn poll_clocks(&mut self, host: Host) {
        let now_ms = self.machines[host].clock.uptime_ms(self.now);
        let Some(keeper) = &mut self.machines[host].timekeeper else { return };
        let mut peers = std::mem::take(&mut keeper.driver.links.peers);
        for (address, poll) in peers.iter_mut().filter(|(_, poll)| poll.due_ms <= now_ms) {
            let peer = address.split(':').next().and_then(host_of);
            poll.has_tried |= peer.is_none_or(|peer| self.exchange_clocks(host, peer));
            poll.due_ms = now_ms + Driver::POLL_MS;
        }
        if let Some(keeper) = &mut self.machines[host].timekeeper {
            keeper.driver.links.peers = peers;
        }
    }

    /// Returns whether the peer has answered or refused the connection.
    fn exchange_clocks(&self, host: Host, peer: Host) -> bool {
        let Some(machine) = self.machines.get(peer) else { return true };
        if !self.network.lock().are_linked(host, peer)
            || machine.is_stalled(Thread::Clock, self.now)
        {
            return false;
        }
        self.carry_report(peer, host);
        self.carry_report(host, peer);
        true
    }

    fn carry_report(&self, from: Host, to: Host) -> Option<()> {
        let (sender, receiver) = (&self.machines[from], &self.machines[to]);
        let (sending, receiving) = (sender.timekeeper.as_ref()?, receiver.timekeeper.as_ref()?);
        let node: NodeId = *self.directory.borrow().get(&from)?;
        let latency = |from: Host, to: Host| self.network.lock().routes[from][to].latency;
        let sent_at = self.now.saturating_sub(latency(from, to));
        let asked_at = sent_at.saturating_sub(latency(to, from));
        let asked_us = receiver.clock.during(asked_at, || receiving.clock.uptime_us());
        let report = sender.clock.during(sent_at, || sending.clock.report());
        receiver.clock.during(self.now, || receiving.clock.on_report(asked_us, node, report));
        Some(())
    }
}
