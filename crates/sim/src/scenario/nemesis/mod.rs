//! Injects faults: crashes, network faults, partial failures and the loss of data.
//!
//! Every fault ends by itself. Some wait for a moment that a node announces in its log, such as a
//! full sync.

mod clocks;
mod files;
mod losses;
mod network;
mod partial;
mod primaries;
mod proxy;
mod regions;
mod rollback;
mod zones;

use trefoil_log::FaultDisk;

use super::cluster::Cluster;
use super::plan::Focus;
use crate::world::{Host, MS, Micros, NEVER};
#[cfg(test)]
pub(super) use clocks::set_clock;
#[cfg(test)]
pub(super) use network::{
    drop_large_until, isolate_until, mute_until, partition_until, strand_until,
};
use primaries::PrimaryTrap;
pub(super) use rollback::Rollback;

/// The owner of the connections on which the nemesis writes. It reads no replies.
pub(super) const OWNER: usize = 99;

/// A fault that waits for a log message.
#[derive(Clone, Copy, Debug)]
struct Ambush {
    message: &'static str,
    /// It kills the leader instead of the node that logs the message.
    hits_leader: bool,
    name: &'static str,
}

const fn ambush(message: &'static str, hits_leader: bool, name: &'static str) -> Ambush {
    Ambush { message, hits_leader, name }
}

const DURING_FULL_SYNC: Ambush = ambush("full sync: fetching", false, "kill -9 during a full sync");

const AMBUSHES: [Ambush; 8] = [
    ambush("this node leads in epoch", false, "kill -9 of a new leader"),
    ambush("has caught up", false, "kill -9 during a change of the electable set"),
    ambush("full sync: fetching", true, "leader gone during a full sync"),
    DURING_FULL_SYNC,
    ambush("archiving and truncating", true, "leader gone during a truncation"),
    ambush("archiving and truncating", false, "kill -9 during a truncation"),
    ambush("is now a voter", true, "leader gone during a change of the voters"),
    ambush("moved slots", true, "leader gone after a migration"),
];

/// Something that happens at a set time.
#[derive(Clone, Copy, Debug)]
enum Delayed {
    Kill(Host),
    /// The process starts again at this time.
    KillUntil(Host, Micros),
    RunScript(Host),
    CorrectClock(Host),
    FreeDisk(Host),
    EndCorruption(Host),
    RestoreSyncTime(Host, Micros),
    RestoreLatency(Host, Host),
}

/// The source of faults.
pub(super) struct Nemesis {
    next_at: Micros,
    /// No fault starts after this time.
    until: Micros,
    /// When the last of the faults so far ends.
    pub(super) quiet_at: Micros,
    delayed: Vec<(Micros, Delayed)>,
    ambushes: Vec<Ambush>,
    primary_trap: PrimaryTrap,
    /// How many copies of the data have been destroyed.
    losses: u64,
    /// A copy of each machine's disk.
    copies: Vec<Option<FaultDisk>>,
    /// The machine whose files are damaged during the other faults.
    bad_disk: Option<Host>,
    /// Nodes have lost more than any failover survives, and the operator must recover the cluster.
    pub(super) needs_recovery: bool,
}

impl Nemesis {
    pub(super) fn new(machines: usize) -> Nemesis {
        Nemesis {
            next_at: NEVER,
            until: 0,
            quiet_at: 0,
            delayed: Vec::new(),
            ambushes: Vec::new(),
            primary_trap: PrimaryTrap::default(),
            losses: 0,
            copies: vec![None; machines],
            bad_disk: None,
            needs_recovery: false,
        }
    }

    /// Injects faults from now until `until`.
    pub(super) fn begin(&mut self, now: Micros, until: Micros) {
        (self.next_at, self.until, self.quiet_at) = (now, until, until);
    }

    pub(super) fn deadline(&self) -> Micros {
        self.delayed.iter().map(|(at, _)| *at).fold(self.next_at, Micros::min)
    }

    pub(super) fn on_due(&mut self, cluster: &mut Cluster) {
        let now = cluster.world.now;
        for (_, delayed) in self.delayed.extract_if(.., |(at, _)| *at <= now) {
            match delayed {
                Delayed::Kill(host) if cluster.is_running(host) => cluster.kill(host),
                Delayed::KillUntil(host, at) if cluster.is_running(host) => {
                    cluster.kill(host);
                    cluster.start_at[host] = at;
                }
                Delayed::Kill(_) | Delayed::KillUntil(..) => {}
                Delayed::RunScript(host) => self.primary_trap.run_script(cluster, host),
                Delayed::CorrectClock(host) => clocks::set_clock(cluster, host, 0),
                Delayed::EndCorruption(host) => {
                    cluster.world.machines[host].disk.cancel_corruption();
                }
                Delayed::FreeDisk(host) => {
                    cluster.world.machines[host].plan_disk(|it| it.capacity_bytes = None);
                }
                Delayed::RestoreSyncTime(host, time) => {
                    let machine = &mut cluster.world.machines[host];
                    machine.sync_time = machine.sync_time.min(time);
                }
                Delayed::RestoreLatency(from, to) => network::restore_latency(cluster, from, to),
            }
        }
        if self.next_at > now {
            return;
        }
        if now >= self.until {
            self.next_at = NEVER;
            return self.disarm(cluster);
        }
        self.next_at = self.until.min(now + cluster.world.rng.below(2 * cluster.plan.fault_gap));
        self.inject(cluster);
    }

    /// Withdraws the faults that are still waiting for their moment.
    fn disarm(&mut self, cluster: &mut Cluster) {
        self.ambushes.clear();
        self.primary_trap.is_armed = false;
        cluster.world.network.lock().datagram_losses = 0;
        for machine in &mut cluster.world.machines {
            let (syncs, is_cut_off) = (machine.disk.syncs_done(), machine.is_cut_off());
            machine.plan_disk(|faults| {
                faults.fail_sync.take_if(|at| *at > syncs);
                faults.power_off_after.take_if(|_| !is_cut_off);
            });
        }
    }

    fn inject(&mut self, cluster: &mut Cluster) {
        let any = cluster.any_host();
        let host = if cluster.world.rng.one_in(2) { cluster.leader_near(any) } else { any };
        if cluster.is_running(host) {
            self.step_clocks(cluster, host);
        }
        if !cluster.is_running(host) {
            return;
        }
        if cluster.plan.replaces_member && self.losses == 0 {
            return self.lose_disk(cluster, host);
        }
        if cluster.world.proxy.is_some() && cluster.world.rng.one_in(6) {
            self.strike_proxy(cluster, host);
        }
        let has_transactions = cluster.checker.transactions.spread.is_some();
        let is_focus = cluster.plan.focus == Some(Focus::Primaries);
        if has_transactions && (is_focus || cluster.world.rng.one_in(3)) {
            self.primary_trap.is_armed = true;
            if !cluster.world.rng.one_in(4) {
                return;
            }
        }
        match cluster.plan.focus.filter(|_| cluster.world.rng.one_in(2)) {
            Some(Focus::OldCopies) => return self.restore_old_copy(cluster, host),
            Some(Focus::IsolatedLeaders) => return self.isolate(cluster, cluster.leader_near(any)),
            Some(Focus::LaggingFollowers) if cluster.world.rng.one_in(2) => {
                return self.strand_leader(cluster, cluster.leader_near(any));
            }
            Some(Focus::LaggingFollowers) => return self.stall_applier(cluster, any),
            Some(Focus::Races) => return self.isolate_primary(cluster),
            Some(Focus::Zones) => return self.strike_zone(cluster, host),
            Some(Focus::Homes) => return self.strike_region(cluster, host),
            Some(Focus::LostWrites) => {
                return self.strand_leader(cluster, cluster.leader_near(any));
            }
            Some(Focus::FullSyncs) => self.ambushes.push(DURING_FULL_SYNC),
            Some(Focus::DamagedFiles | Focus::Primaries) | None => {}
        }
        match cluster.world.rng.below(16) {
            0..=2 => self.crash(cluster, host),
            3 => self.ambushes.push(cluster.world.rng.one_of(AMBUSHES)),
            4..=7 => self.break_network(cluster, host),
            8..=11 => self.fail_in_part(cluster, host),
            _ if cluster.plan.damages_files() => self.damage_file(cluster, host),
            _ => self.lose_data(cluster, host),
        }
    }

    fn crash(&mut self, cluster: &mut Cluster, host: Host) {
        let raft_leader =
            cluster.checker.agreed.newest().and_then(|view| cluster.host_of(view.raft_leader?));
        match (cluster.world.rng.below(6), raft_leader) {
            (0, _) => {
                cluster.note("clean restarts", host);
                cluster.world.terminate(host);
            }
            (1, Some(host)) if cluster.is_running(host) => {
                cluster.note("kill -9 of the Raft leader", host);
                cluster.kill(host);
            }
            (2, _) => {
                cluster.note("kill -9 between two disk operations", host);
                cut_off(cluster, host);
            }
            _ => {
                cluster.note("kill -9", host);
                cluster.kill(host);
            }
        }
    }

    /// Springs the ambush that waits for this message, if there is one.
    pub(super) fn on_logged(&mut self, cluster: &mut Cluster, host: Host, message: &str) {
        let Some(at) = self.ambushes.iter().position(|it| message.contains(it.message)) else {
            return;
        };
        let ambush = self.ambushes.remove(at);
        let host = if ambush.hits_leader { cluster.leader_near(host) } else { host };
        cluster.note(ambush.name, host);
        if !ambush.hits_leader && cluster.world.rng.one_in(2) {
            return cut_off(cluster, host);
        }
        let within = cluster.world.rng.one_of([2 * MS, 10 * MS, 60 * MS]);
        let at = cluster.world.now + cluster.world.rng.below(within);
        self.delay(at, Delayed::Kill(host));
    }

    fn delay(&mut self, at: Micros, delayed: Delayed) {
        self.quiet_at = self.quiet_at.max(at);
        self.delayed.push((at, delayed));
    }

    /// Draws the end of a fault that starts now.
    fn draw_end(&mut self, cluster: &mut Cluster) -> Micros {
        let rng = &mut cluster.world.rng;
        let longest_ms =
            rng.one_of([100, 100, 400, 400, 800, 800, 2_000, 2_000, 2_000, 3_000, 7_000, 14_000]);
        let end = cluster.world.now + rng.within(10..longest_ms) * MS;
        self.quiet_at = self.quiet_at.max(end);
        end
    }
}

/// Has the process die after a few more changes to its disk.
fn cut_off(cluster: &mut Cluster, host: Host) {
    let machine = &mut cluster.world.machines[host];
    let last = machine.disk.changes_done() + cluster.world.rng.within(1..20);
    machine.plan_disk(|faults| faults.power_off_after = faults.power_off_after.or(Some(last)));
}
