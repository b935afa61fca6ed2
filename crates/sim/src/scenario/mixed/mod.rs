//! The workload of the mode `mixed`: plain and ordered commands on the same keys, with no setting.
//!
//! Clients use any node or the proxy, while faults strike and the default home moves. Once the
//! cluster has healed, an ordered write must succeed through every node, and all cells are checked.
//!
//! The cluster has two or three regions, or leaderless nodes. In every twelfth seed, those nodes
//! are in two zones, which count as regions, and the clients use `local_quorum`. A rule for half of
//! the locks comes and goes.
//!
//! Increments, APPEND, SETNX, scripts and WATCH race with plain SET and DEL, and some serial order
//! must give every ordered reply and the final value. Other clients take and renew locks.

mod client;
mod user;
mod workload;

use trefoil_clock::RegionId;

use super::Topology;
use super::cluster::Cluster;
use super::homes::{Mover, inactive_rule, separate_regions};
use super::nemesis::Nemesis;
use super::operator::Stage;
use super::plan::{Focus, Plan};
use crate::invariants::merged_state;
use crate::invariants::mixed::GUARANTEE;
use crate::rng::Rng;
use crate::world::{Host, MS, Micros, NEVER};
pub(super) use client::Client;
use user::{Keys, Role, User};
#[cfg(test)]
pub(super) use workload::Cell;
pub(super) use workload::{Call, Form, RULED, Write};

const ROLES: [(Role, usize); 3] = [(Role::Writer, 4), (Role::Locker, 3), (Role::Renewer, 2)];
/// The numbers of the owners of connections: the probe and the mover, and then the users.
const FIRST_OWNER: usize = 300;

impl Plan {
    /// A short run of only this workload. Even a short sweep includes every shape.
    pub(super) fn draw_mixed(seed: u64, rng: &mut Rng) -> Plan {
        let plan = match seed % 6 {
            5 if seed % 12 == 11 => Plan::draw_local_zones(2, rng.one_of([4, 5]), rng),
            1 => Plan::draw_homes(2, 3, rng),
            2 | 5 => {
                let leaderless = Plan::draw(Topology::Leaderless, rng);
                Plan { orders_writes: true, focus: Some(Focus::Races), ..leaderless }
            }
            3 => Plan::draw_homes(3, 1, rng),
            4 => Plan::draw_homes(2, 1, rng),
            _ => Plan::draw_homes(3, 3, rng),
        };
        plan.shortened_for_mixed(rng)
    }

    pub(super) fn shortened_for_mixed(self, rng: &mut Rng) -> Plan {
        Plan {
            clients: 0,
            // An even duration adds the proxy, which could move a lock's holder to another zone.
            faults_for: rng.within(2_000 * MS..3_500 * MS) * 2 + u64::from(self.local_zones > 0),
            fault_gap: rng.within(400 * MS..1_200 * MS),
            // No home moves while a region joins, which takes much of a run.
            action_gap: if rng.one_in(4) { self.action_gap } else { NEVER },
            ..self
        }
    }

    /// Leaderless nodes in several zones.
    pub(super) fn draw_local_zones(local_zones: usize, members: usize, rng: &mut Rng) -> Plan {
        Plan {
            nodes: members + 1,
            far_from: members + 1,
            shards: members,
            local_zones,
            orders_writes: true,
            syncs_always: true,
            discovers: true,
            focus: Some(Focus::Races),
            ..Plan::draw(Topology::Leaderless, rng)
        }
    }
}

/// The clients of the workload, and the operator who moves the homes.
pub(super) struct Mixed {
    users: Vec<User>,
    keys: Keys,
    mover: Mover,
    move_at: Micros,
    /// The default home at the last sample.
    home: RegionId,
    /// The one-way latency between regions.
    latency: Micros,
    is_running: bool,
    /// Makes the last calls, through each host in turn.
    probe: Option<Client>,
    has_checked: bool,
}

impl Mixed {
    pub(super) fn new(cluster: &mut Cluster) -> Mixed {
        if cluster.plan.topology == Topology::Regions {
            cluster.sync_spare_region();
        }
        let roles = ROLES.into_iter().flat_map(|(role, count)| std::iter::repeat_n(role, count));
        Mixed {
            users: roles.zip(FIRST_OWNER + 1..).map(|(role, it)| User::new(it, role)).collect(),
            keys: Keys::default(),
            mover: Mover::new(FIRST_OWNER),
            move_at: NEVER,
            home: RegionId(0),
            latency: cluster.world.rng.one_of([MS, 5 * MS, 20 * MS, 75 * MS]),
            is_running: false,
            probe: None,
            has_checked: false,
        }
    }

    /// Call it once the cluster has formed, and has its proxy.
    pub(super) fn start(&mut self, cluster: &Cluster) {
        self.is_running = true;
        self.users.iter_mut().for_each(|user| user.due = cluster.world.now);
        if cluster.plan.topology == Topology::Regions {
            separate_regions(cluster, self.latency);
            self.move_at = cluster.world.now + 500 * MS;
        }
    }

    pub(super) fn owns(owner: usize) -> bool {
        let users: usize = ROLES.iter().map(|(_, count)| count).sum();
        (FIRST_OWNER..=FIRST_OWNER + users).contains(&owner)
    }

    pub(super) fn deadline(&self) -> Micros {
        self.users.iter().map(|user| user.due).fold(self.move_at, Micros::min)
    }

    pub(super) fn on_readable(&mut self, cluster: &mut Cluster, owner: usize) {
        if owner > FIRST_OWNER {
            return self.users[owner - FIRST_OWNER - 1].poll(cluster);
        }
        self.mover.poll(cluster);
        let Some(probe) = &mut self.probe else { return };
        probe.poll(cluster);
        if let Some(error) = probe.error.take() {
            cluster.checker.fail(GUARANTEE, format!("an error without a fault: {error}"));
        }
    }

    pub(super) fn on_due(&mut self, cluster: &mut Cluster, nemesis: &mut Nemesis) {
        let now = cluster.world.now;
        for user in self.users.iter_mut().filter(|user| user.due <= now) {
            user.due = NEVER;
            if self.is_running {
                user.act(cluster, &mut self.keys);
            }
        }
        if self.move_at > now {
            return;
        }
        self.move_at = NEVER;
        if self.is_running {
            self.mover.change_default(cluster, RULED);
            let rng = &mut cluster.world.rng;
            self.move_at = now + rng.below(2_000 * MS);
            if rng.one_in(4) {
                nemesis.strike_by(now + rng.below(3 * self.latency + 20 * MS));
            }
        }
    }

    /// Follows the stage of the run. Call it periodically.
    pub(super) fn on_check(&mut self, cluster: &mut Cluster, stage: Stage) {
        (0..=self.users.len()).for_each(|it| self.on_readable(cluster, FIRST_OWNER + it));
        let default = || cluster.world.node_at(0)?.replica.home_table()?.default_home();
        if let Some(home) = default().filter(|it| it.awaits.is_none()).and_then(|it| it.home)
            && std::mem::replace(&mut self.home, home) != home
        {
            cluster.world.coverage.note("mixed: moves of the default home");
        }
        if matches!(stage, Stage::Healing(_)) {
            self.is_running = false;
            // A region cannot be removed while it is a home.
            self.mover.settle_default(cluster, RULED);
        }
    }

    /// Ends the workload in a healed cluster. Returns what is missing.
    pub(super) fn finish(&mut self, cluster: &mut Cluster) -> Option<String> {
        if cluster.plan.topology == Topology::Regions {
            let unsettled = self.mover.settle_default(cluster, RULED);
            if let Some(missing) = unsettled.or_else(|| inactive_rule(cluster)) {
                return Some(missing);
            }
        }
        if !self.users.iter().all(User::is_idle) || !self.probe.iter().all(Client::is_idle) {
            return Some(format!("{GUARANTEE}: a request is unanswered"));
        }
        if self.has_checked {
            return None;
        }
        self.users.iter_mut().for_each(|user| user.client = None);
        let next = self.probe.as_ref().map_or(0, |probe| probe.host + 1);
        // The operator may be about to remove the last machine.
        let mut hosts = cluster.world.endpoints().filter(|host| host + 1 != cluster.plan.nodes);
        if let Some(host) = hosts.find(|host| *host >= next) {
            let cell = self.keys.add_cell(Form::Counter);
            self.send_probe(cluster, host, &[Call::Write(cell, Write::Add)]);
            return Some(format!("n{host} has not run an ordered write"));
        }
        if let Err(missing) = merged_state(&cluster.world) {
            return Some(missing);
        }
        self.has_checked = true;
        let checks = Vec::from_iter(self.keys.cells.iter().copied().map(Call::Check));
        self.send_probe(cluster, 0, &checks);
        Some("the cells have not been read".to_owned())
    }

    fn send_probe(&mut self, cluster: &mut Cluster, host: Host, calls: &[Call]) {
        self.probe.insert(Client::connect(cluster, host, FIRST_OWNER)).send(cluster, calls);
    }
}
