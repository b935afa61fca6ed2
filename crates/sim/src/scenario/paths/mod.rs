//! Workloads for the other paths on which a node runs commands: blocking commands, WATCH, long
//! commands and eviction, which `invariants::paths` checks, and transactions and retries on a
//! primary.
//!
//! Each is enabled in a share of the seeds. They have their own random numbers, so a seed that
//! enables none of them gives the same run as without them.
//!
//! Seeds with the merge workload have none of them. In `regions` without a default home, clients
//! that pop or watch use majority quorums or stay in one region.
//!
//! The transactions run in `primaries`, where half the seeds have clocks up to 450 ms apart, and in
//! some `leaderless` and `regions` seeds with quorums. Scripts transfer money or take locks. Other
//! clients repeat ONCE and XADD IDMP, also in transactions that flush or span partitions. On three
//! nodes with `n 3`, the keys are in different partitions, and no MGET may see a part of an MSET.
//! Some of these clusters grow to four nodes.

mod client;
mod memory;
mod repeats;
mod transactions;
mod workload;

use trefoil_clock::defect::Defect;
use trefoil_node::node::Node;

use super::Topology;
use super::cluster::Cluster;
use super::operator::Stage;
use super::plan::Focus;
use crate::invariants::paths::{Queue, has_elements};
use crate::invariants::serializable::KeySpread;
use crate::rng::Rng;
use crate::world::{Micros, NEVER};
use client::{Access, Client};
use memory::MemoryLimit;
use workload::Role;

/// Each workload has a turn in this many consecutive seeds, so that a short sweep includes all.
const ROTATION: u64 = 5;
/// It also runs in one of this many other seeds, so that workloads meet.
const EXTRA_ONE_IN: u64 = 15;
/// Transactions run in one of this many seeds with quorums, and whenever primaries are the focus.
const TRANSACTIONS_ONE_IN: u64 = 3;
const TRANSACTORS: usize = 3;
const REPEATERS: usize = 2;
const NEIGHBORS: usize = 2;
/// Nearly the largest difference between clocks that a cluster tolerates.
const CLOCK_LEAD_MS: u64 = 450;
/// The first of these clients' numbers among the owners of connections.
const FIRST_OWNER: usize = 100;
/// Separates these random numbers from the others that follow from a seed.
const STREAM: u64 = 0x7061_7468_7300_0000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Workload {
    Blocking,
    Watch,
    LongCommands,
    Eviction,
}

impl Workload {
    const ALL: [Workload; 4] =
        [Workload::Blocking, Workload::Watch, Workload::LongCommands, Workload::Eviction];

    /// The workload whose checker a defect is meant for.
    fn of(defect: Defect) -> Option<Workload> {
        match defect {
            Defect::WaiterForgotten | Defect::ServedReplyDropped => Some(Workload::Blocking),
            Defect::WatchIgnored | Defect::AbortedExecRuns => Some(Workload::Watch),
            Defect::StaleResultAdopted => Some(Workload::LongCommands),
            Defect::PersistentKeyEvicted | Defect::NoBackgroundEviction => Some(Workload::Eviction),
            _ => None,
        }
    }

    fn roles(self, rng: &mut Rng) -> Vec<Role> {
        match self {
            Workload::Blocking => {
                let queues =
                    [Queue::Moved, rng.one_of([Queue::Popped, Queue::Popped, Queue::Ranked])];
                let consumers = queues.into_iter().chain(queues).map(Role::Consumer);
                consumers.chain([Role::Producer(queues)]).collect()
            }
            Workload::Watch => vec![Role::Updater; 2],
            Workload::LongCommands => vec![Role::Creator, Role::Appender, Role::Appender],
            Workload::Eviction => vec![Role::Filler],
        }
    }
}

/// The part of a run, as far as these workloads care.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Waiting,
    Running,
    /// Only the consumers continue, until they are blocked on empty queues.
    Draining,
    /// Each blocked consumer must get one more job.
    Ending,
}

/// The enabled workloads of a run.
#[derive(Default)]
pub(super) struct Paths {
    clients: Vec<Client>,
    limit: Option<MemoryLimit>,
    phase: Phase,
}

impl Paths {
    /// Chooses the workloads, and configures the machines before they start.
    pub(super) fn new(seed: u64, defect: Option<Defect>, cluster: &mut Cluster) -> Paths {
        let (mut rng, mut paths) = (Rng::new(seed ^ STREAM), Paths::default());
        if defect.and_then(Workload::of).is_some() {
            // The checkers of the other clients could preempt the one that the defect is meant for.
            cluster.plan.clients = 0;
        }
        let is_regions = cluster.plan.topology == Topology::Regions;
        let has_quorums = cluster.plan.is_merging() && (!is_regions || rng.one_in(2));
        cluster.checker.operations.is_ordered = has_quorums;
        for (turn, workload) in (1..).zip(Workload::ALL) {
            let is_drawn = rng.one_in(EXTRA_ONE_IN) || seed % ROTATION == turn;
            if !defect.map_or(is_drawn, |defect| Workload::of(defect) == Some(workload)) {
                continue;
            }
            cluster.world.trace(format_args!("workload {workload:?}, quorums: {has_quorums}"));
            for role in workload.roles(&mut rng) {
                // Without quorums or a default home, nothing is exclusive across regions.
                let is_exclusive = matches!(role, Role::Consumer(_) | Role::Updater);
                let stays_in_region =
                    is_regions && is_exclusive && !has_quorums && !cluster.plan.has_default_home;
                let (owner, access) =
                    (FIRST_OWNER + paths.clients.len(), Access { has_quorums, stays_in_region });
                paths.clients.push(Client::new(owner, role, access, Rng::new(rng.roll())));
            }
            match workload {
                Workload::Blocking | Workload::Watch => {}
                Workload::LongCommands => {
                    let machines = cluster.world.machines.iter_mut();
                    machines.for_each(|machine| machine.config.has_long_commands = true);
                }
                Workload::Eviction => {
                    paths.limit = Some(MemoryLimit::new(cluster, Rng::new(rng.roll())));
                }
            }
        }
        let is_drawn = rng.one_in(TRANSACTIONS_ONE_IN) || cluster.plan.focus == Some(Focus::Races);
        // Eviction could take a lock that has a deadline.
        if is_drawn && has_quorums && defect.is_none() && !paths.evicts() {
            paths.add_transactors(cluster, &mut rng);
        }
        paths
    }

    /// No other workload than transactions and retries. In half the runs, the clocks are skewed.
    pub(super) fn of_transactions(seed: u64, cluster: &mut Cluster) -> Paths {
        let (mut rng, mut paths) = (Rng::new(seed ^ STREAM), Paths::default());
        paths.add_transactors(cluster, &mut rng);
        if rng.one_in(2) {
            cluster.world.coverage.note("runs with skewed clocks");
            for clock in cluster.world.machines.iter_mut().map(|it| &mut it.clock) {
                let any_ms = rng.below(CLOCK_LEAD_MS);
                clock.offset_ms = rng.one_of([0, any_ms, CLOCK_LEAD_MS]) as i64;
                clock.is_slewed = true;
            }
        }
        paths
    }

    fn add_transactors(&mut self, cluster: &mut Cluster, rng: &mut Rng) {
        let is_whole = cluster.plan.topology == Topology::Regions || cluster.plan.stores_everything;
        let has_n_nodes = cluster.plan.spans_partitions();
        let spread = match (has_n_nodes, cluster.plan.action_gap) {
            (true, NEVER) => KeySpread::AnyShards,
            (true, _) => KeySpread::Outgrown,
            (false, _) if is_whole => KeySpread::AnyShards,
            (false, _) => KeySpread::OneShard,
        };
        cluster.world.trace(format_args!("workload of transactions, keys on {spread:?}"));
        cluster.checker.transactions.spread = Some(spread);
        let access = Access { has_quorums: true, stays_in_region: false };
        let neighbors = (Role::Neighbor, if has_n_nodes { NEIGHBORS } else { 0 });
        for (role, count) in
            [(Role::Transactor, TRANSACTORS), (Role::Repeater, REPEATERS), neighbors]
        {
            for number in 0..count {
                let owner = FIRST_OWNER + self.clients.len();
                let mut client = Client::new(owner, role, access, Rng::new(rng.roll()));
                client.is_patient = role == Role::Transactor && number == 0;
                self.clients.push(client);
            }
        }
    }

    pub(super) fn evicts(&self) -> bool {
        self.limit.is_some()
    }

    pub(super) fn deadline(&self) -> Micros {
        self.clients.iter().map(|client| client.due).fold(NEVER, Micros::min)
    }

    pub(super) fn owns(&self, owner: usize) -> bool {
        self.clients.iter().any(|client| client.owner == owner)
    }

    pub(super) fn on_readable(&mut self, cluster: &mut Cluster, owner: usize) {
        self.clients[owner - FIRST_OWNER].on_readable(cluster);
    }

    pub(super) fn on_due(&mut self, cluster: &mut Cluster) {
        let now = cluster.world.now;
        self.clients.iter_mut().filter(|it| it.due <= now).for_each(|it| it.on_due(cluster));
    }

    /// Follows the stage of the run. Call it periodically.
    pub(super) fn on_check(&mut self, cluster: &mut Cluster, stage: Stage) {
        match (self.phase, stage) {
            (Phase::Waiting, Stage::Faults) => {
                for client in &mut self.clients {
                    let operations = if client.role == Role::Creator { 1 } else { u64::MAX };
                    client.resume(cluster.world.now, operations);
                }
                self.phase = Phase::Running;
            }
            (Phase::Running, Stage::Faults) => {
                self.limit.iter_mut().for_each(|it| it.vary(cluster));
            }
            (Phase::Running, _) => {
                for client in &mut self.clients {
                    match client.role {
                        Role::Consumer(_) => client.is_patient = true,
                        _ => client.operations_left = 0,
                    }
                }
                self.limit.iter_mut().for_each(|limit| limit.lift(cluster));
                self.phase = Phase::Draining;
            }
            _ => {}
        }
        self.limit.iter().for_each(|limit| limit.apply(cluster));
        self.clients.iter_mut().for_each(|client| client.probe(cluster));
    }

    /// Ends the workloads in a healed cluster. Returns what is missing.
    pub(super) fn finish(&mut self, cluster: &mut Cluster) -> Option<String> {
        if self.clients.is_empty() {
            return None;
        }
        if std::mem::replace(&mut self.phase, Phase::Ending) != Phase::Ending {
            self.clients.iter_mut().for_each(|client| client.operations_left = 0);
        }
        if let Some(missing) = self.release_consumers(cluster) {
            return Some(missing);
        }
        let filler = self.clients.iter_mut().find(|client| client.role == Role::Filler);
        if let Some(missing) =
            self.limit.as_mut().zip(filler).and_then(|(it, filler)| it.finish(cluster, filler))
        {
            return Some(missing);
        }
        if let Some(client) = self.clients.iter().find(|client| !client.is_finished()) {
            return Some(format!("a request of c{} is unanswered", client.owner));
        }
        let key = cluster.checker.diverged_path_key(&data_nodes(cluster))?;
        Some(format!("the replicas of {key} differ"))
    }

    /// Pushes a job for a consumer that is still blocked. It does so only while the queue is empty,
    /// because a push could make up for a wake-up that was missed.
    fn release_consumers(&mut self, cluster: &mut Cluster) -> Option<String> {
        let (owner, queue) = self.clients.iter().find_map(|client| match client.role {
            Role::Consumer(queue) if !client.is_idle() => Some((client.owner, queue)),
            _ => None,
        })?;
        let mut leaders = data_nodes(cluster);
        leaders.retain(|node| node.replica.replication.is_leading());
        if has_elements(&leaders, queue) {
            return Some(format!("blocking: c{owner} waits, although {} has jobs", queue.key()));
        }
        let producer = self.clients.iter_mut().find(|it| matches!(it.role, Role::Producer(_)))?;
        if producer.is_finished() {
            producer.role = Role::Producer([queue; 2]);
            producer.resume(cluster.world.now, 1);
            cluster.world.coverage.note("blocking: clients released after healing");
        }
        Some(format!("blocking: c{owner} gets no job from {}", queue.key()))
    }
}

fn data_nodes(cluster: &Cluster) -> Vec<&Node> {
    let hosts = cluster.active_hosts().filter(|host| cluster.plan.witness != Some(*host));
    hosts.filter_map(|host| Some(&**cluster.world.machines[host].node()?)).collect()
}
