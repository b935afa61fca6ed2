//! The workload of the mode `homes`: clients in all regions use homed keys while the homes move.
//!
//! Homes first move without faults, and then under them. Once the cluster has healed, each key is
//! read through every node. Outside the faults, any error or unanswered command fails the run.
//!
//! There are two or three regions, and an operator sets, moves and deletes the rules. The only
//! other workload is one client of keys without a rule.

mod client;
mod events;
mod mover;
mod workload;

use trefoil_config::settings::Settings;
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, OnLost};

use super::Topology;
use super::cluster::Cluster;
use super::nemesis::Nemesis;
use super::operator::Stage;
use super::plan::{Focus, Plan};
use crate::invariants::merged_state;
use crate::rng::Rng;
use crate::world::{Host, MS, Micros, NEVER, SECOND};
pub(super) use client::Client;
use events::Events;
pub(super) use mover::{Mover, inactive_rule};
pub(super) use workload::Call;
use workload::PREFIXES;
#[cfg(test)]
pub(super) use workload::{FORCED, OUTER};

const USERS: usize = 8;
/// The numbers of the owners of connections: the users, and then the probe and the mover.
const FIRST_OWNER: usize = 200;
const LAST_OWNER: usize = FIRST_OWNER + USERS;
/// How long homes move before the faults begin.
const CALM_FOR: Micros = 2 * SECOND;
/// The outage, and the length of the others' logs, after which a region needs a state transfer.
const OUTAGE: Micros = 4 * SECOND;
const SHORT_LOG_BYTES: u64 = 2_048;

impl Plan {
    /// Regions that meet the conditions of P24, and one more of one node that joins and leaves.
    pub(super) fn draw_homes(regions: usize, region_size: usize, rng: &mut Rng) -> Plan {
        let (plain, nodes) = (Plan::draw(Topology::Regions, rng), regions * region_size + 1);
        let strict = AckPolicy {
            acks: rng.one_of([Acks::SemiSync(1), Acks::SemiSync(1), Acks::Sync]),
            on_lost: OnLost::Block,
            level: rng.one_of([AckLevel::Received, AckLevel::Flushed, AckLevel::Applied]),
        };
        Plan {
            nodes,
            far_from: nodes,
            shards: regions,
            shard_size: region_size,
            clients: 1,
            policy: if region_size == 1 { Settings::default().policy() } else { strict },
            syncs_always: plain.syncs_always || region_size == 1,
            faults_for: 2 * plain.faults_for,
            fault_gap: 2 * plain.fault_gap,
            focus: Some(Focus::Homes),
            has_default_home: true,
            ..plain
        }
    }

    /// Whether the faults begin with a long outage. Random ones rarely cause a state transfer.
    fn begins_with_outage(&self) -> bool {
        (self.shards, self.shard_size) == (3, 1)
    }

    pub(super) fn has_homes(&self) -> bool {
        self.focus == Some(Focus::Homes)
    }
}

impl Cluster {
    /// Makes the region of one node that joins later meet the conditions of P24.
    pub(super) fn sync_spare_region(&mut self) {
        let flags = &mut self.world.machines[self.plan.nodes - 1].config.flags;
        flags.retain(|flag| !flag.starts_with("fsync "));
        flags.push("fsync always".to_owned());
    }
}

/// Adds a one-way latency between regions.
pub(super) fn separate_regions(cluster: &Cluster, latency: Micros) {
    let region = |host| cluster.region_of(host);
    let mut network = cluster.world.network.lock();
    // A small window would make a distant region lag without a fault.
    network.window_bytes = network.window_bytes.max(latency as usize);
    for from in cluster.world.endpoints() {
        for to in cluster.world.endpoints().filter(|to| region(*to) != region(from)) {
            network.routes[from][to].latency = latency;
        }
    }
}

/// The part of a run, as far as this workload cares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The first rules are being set.
    Starting,
    /// Homes move without faults until this time. Then all commands must end.
    Calm(Micros),
    Faults,
    /// The remaining commands must end.
    Healing,
    /// The keys are used through each host in turn. This one is next.
    Probing(Host),
}

/// A source of random calls, which keeps reconnecting to random nodes.
struct User {
    client: Option<Client>,
    /// When to send the next calls, or to give up on the outstanding ones.
    due: Micros,
}

/// The clients and the operator of homed keys.
pub(super) struct Homes {
    phase: Phase,
    users: [User; USERS],
    /// Releases blocked users, and makes the last calls.
    probe: Option<Client>,
    mover: Mover,
    move_at: Micros,
    may_force: bool,
    /// The one-way latency between regions.
    latency: Micros,
    events: Events,
}

impl Homes {
    /// Call it before the machines start.
    pub(super) fn new(cluster: &mut Cluster) -> Homes {
        cluster.sync_spare_region();
        let world = &mut cluster.world;
        for machine in world.machines.iter_mut().filter(|_| cluster.plan.begins_with_outage()) {
            machine.config.log.segment_bytes = SHORT_LOG_BYTES;
            machine.config.retained_bytes_max = SHORT_LOG_BYTES;
        }
        Homes {
            phase: Phase::Starting,
            users: std::array::from_fn(|_| User { client: None, due: NEVER }),
            probe: None,
            mover: Mover::new(LAST_OWNER),
            move_at: NEVER,
            may_force: world.rng.one_in(2),
            latency: world.rng.one_of([MS, 5 * MS, 20 * MS, 75 * MS]),
            events: Events::default(),
        }
    }

    pub(super) fn owns(owner: usize) -> bool {
        (FIRST_OWNER..=LAST_OWNER).contains(&owner)
    }

    pub(super) fn deadline(&self) -> Micros {
        self.users.iter().map(|user| user.due).fold(self.move_at, Micros::min)
    }

    pub(super) fn on_readable(&mut self, cluster: &mut Cluster, owner: usize) {
        let error = match self.users.get_mut(owner - FIRST_OWNER) {
            Some(user) => user.poll(cluster),
            None => {
                self.mover.poll(cluster);
                self.probe.iter_mut().for_each(|probe| probe.poll(cluster));
                let error = self.probe.as_mut().and_then(|probe| probe.error.take());
                error.or(self.mover.error.take_if(|_| matches!(self.phase, Phase::Calm(_))))
            }
        };
        if let (Some(error), Phase::Calm(_) | Phase::Probing(_)) = (error, self.phase) {
            cluster.checker.fail("P24", format!("an error without a fault: {error}"));
        }
    }

    pub(super) fn on_due(&mut self, cluster: &mut Cluster, nemesis: &mut Nemesis) {
        let (now, has_faults) = (cluster.world.now, self.phase == Phase::Faults);
        let is_running = has_faults || matches!(self.phase, Phase::Calm(until) if now < until);
        for (number, user) in self.users.iter_mut().enumerate().filter(|(_, it)| it.due <= now) {
            user.due = NEVER;
            if is_running {
                user.act(cluster, number, has_faults);
            }
        }
        if self.move_at > now {
            return;
        }
        self.move_at = NEVER;
        if is_running {
            self.mover.change(cluster, has_faults && self.may_force);
            let rng = &mut cluster.world.rng;
            self.move_at = now + rng.below(700 * MS);
            if has_faults && rng.one_in(6) {
                nemesis.strike_by(now + rng.below(3 * self.latency + 20 * MS));
            }
        }
    }

    /// Follows the stage of the run. Call it periodically.
    pub(super) fn on_check(&mut self, cluster: &mut Cluster, stage: Stage) {
        (FIRST_OWNER..=LAST_OWNER).for_each(|owner| self.on_readable(cluster, owner));
        self.events.sample(cluster);
        if self.phase == Phase::Faults && stage != Stage::Faults {
            self.phase = Phase::Healing;
        }
        if self.phase == Phase::Healing {
            // A region cannot be removed while it is a home.
            self.mover.settle(cluster);
        }
    }

    /// Runs the part without faults in a cluster that has formed. Returns what is missing.
    pub(super) fn warm_up(&mut self, cluster: &mut Cluster) -> Option<String> {
        let now = cluster.world.now;
        if cluster.world.proxy.is_none() {
            cluster.start_proxy();
            separate_regions(cluster, self.latency);
        }
        let missing = match self.phase {
            Phase::Calm(until) if now < until => Some("homes are still moving".to_owned()),
            _ => self.mover.settle(cluster).or_else(|| self.drain(cluster)),
        };
        if missing.is_some() {
            return missing;
        }
        self.users.iter_mut().for_each(|user| user.due = now);
        (self.move_at, self.mover.error) = (now, None);
        if self.phase == Phase::Starting {
            self.phase = Phase::Calm(now + CALM_FOR);
            return Some("no home has moved yet".to_owned());
        }
        self.phase = Phase::Faults;
        if cluster.plan.begins_with_outage() {
            // Its links look alive for a while, so rules still change.
            let host = cluster.any_host();
            cluster.note("power failures", host);
            cluster.power_off(host);
            cluster.start_at[host] = now + OUTAGE;
        }
        None
    }

    /// Pushes a job for a blocked user. Returns what is missing until all commands have ended.
    fn drain(&mut self, cluster: &mut Cluster) -> Option<String> {
        let is_busy = |client: &Option<Client>| client.as_ref().is_some_and(|it| !it.is_idle());
        if is_busy(&self.probe) {
            return Some(format!("P24: a request of c{LAST_OWNER} is unanswered"));
        }
        self.probe = None;
        let number = self.users.iter().position(|user| is_busy(&user.client))?;
        if let Some(prefix) = self.users[number].client.as_ref().and_then(Client::blocked_on) {
            self.send_probe(cluster, 0, &[(prefix, Call::Push)]);
        }
        Some(format!("P24: a request of c{} is unanswered", FIRST_OWNER + number))
    }

    fn send_probe(&mut self, cluster: &mut Cluster, host: Host, calls: &[(&'static str, Call)]) {
        self.probe.insert(Client::connect(cluster, host, LAST_OWNER, true)).send(cluster, calls);
    }

    /// Ends the workload in a healed cluster. Returns what is missing.
    pub(super) fn finish(&mut self, cluster: &mut Cluster) -> Option<String> {
        if let Some(missing) = self.mover.settle(cluster).or_else(|| self.drain(cluster)) {
            return Some(missing);
        }
        self.users.iter_mut().for_each(|user| user.client = None);
        let next = if let Phase::Probing(next) = self.phase { next } else { 0 };
        // The operator may be about to remove the last machine.
        let mut hosts = cluster.world.endpoints().filter(|host| host + 1 != cluster.plan.nodes);
        let Some(host) = hosts.find(|host| *host >= next) else {
            return merged_state(&cluster.world).err();
        };
        self.phase = Phase::Probing(host + 1);
        let calls =
            |prefix| Call::READS.into_iter().chain([Call::Increment]).map(move |it| (prefix, it));
        self.send_probe(cluster, host, &PREFIXES.into_iter().flat_map(calls).collect::<Vec<_>>());
        Some(format!("the keys have not been read through n{host}"))
    }
}

impl User {
    /// Takes the replies that have arrived, and returns the last error among them.
    fn poll(&mut self, cluster: &mut Cluster) -> Option<String> {
        let client = self.client.as_mut()?;
        let was_idle = client.is_idle();
        client.poll(cluster);
        if client.is_idle() && !was_idle {
            self.due = cluster.world.now + 1 + cluster.world.rng.below(cluster.plan.request_gap);
        }
        client.error.take()
    }

    /// Sends the next calls. Even users also read, and the first three also block.
    fn act(&mut self, cluster: &mut Cluster, number: usize, may_give_up: bool) {
        let (world, reads) = (&mut cluster.world, number.is_multiple_of(2));
        self.client.take_if(|it| !it.is_idle() || !it.is_connected() || world.rng.one_in(12));
        let running: Vec<_> = world.endpoints().filter(|it| world.node_at(*it).is_some()).collect();
        let host = world.rng.pick(&running).copied().unwrap_or(0);
        let connect = || Client::connect(cluster, host, FIRST_OWNER + number, reads);
        let client = self.client.get_or_insert_with(connect);
        let rng = &mut cluster.world.rng;
        let prefix = rng.one_of(PREFIXES);
        let calls = match client.next.take() {
            Some(call) => vec![call],
            None if reads && rng.one_in(8) => vec![(prefix, Call::Watch)],
            None if number < 3 && rng.one_in(2) => {
                vec![(prefix, Call::BlockingPop(rng.one_of(["0", "0.05", "1"])))]
            }
            None => (0..rng.one_of([1, 1, 1, 2, 4]))
                .map(|_| {
                    let any = rng.one_of(PREFIXES);
                    (rng.one_of([prefix, prefix, any]), Call::draw(rng, reads))
                })
                .collect(),
        };
        if may_give_up {
            self.due = cluster.world.now + rng.one_of([1, 3, 20]) * SECOND;
        }
        client.send(cluster, &calls);
    }
}
