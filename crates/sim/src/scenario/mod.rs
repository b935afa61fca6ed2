//! A run: a cluster forms, clients use it while faults strike, and then it must heal and converge.

mod client;
mod cluster;
mod consumer;
mod damage;
mod entry_points;
mod homes;
mod mergers;
mod mixed;
mod nemesis;
mod operator;
mod paths;
mod plan;
mod progress;
pub mod scale;
#[cfg(test)]
mod script;
mod slots;
mod variants;
mod workload;

use trefoil_clock::defect::{Defect, plant, planted};

use crate::invariants::status;
use crate::panics;
use crate::rng::Rng;
use crate::world::{Coverage, Happening, Host, Keep, MS, Micros, NEVER, SECOND, World};
use client::Client;
use cluster::Cluster;
use consumer::Consumer;
use homes::Homes;
use mergers::Mergers;
use mixed::Mixed;
use nemesis::{Nemesis, Rollback};
use operator::{OPERATOR, Operator, Stage};
use paths::Paths;
use plan::Plan;
use slots::{SLOT_OPERATOR, SLOTS_EVERY, SlotOperator};

const CHECK_INTERVAL: Micros = 50 * MS;
/// The seeds that are multiples of this number damage files.
pub const DAMAGE_EVERY: u64 = 4;

/// Log messages that show that a run has reached a rare state, and their names in the coverage.
const RARE_MESSAGES: [(&str, &str); 27] = [
    ("this node leads in epoch", "epochs started"),
    ("archived diverged records", "truncations"),
    ("full sync: fetching", "full syncs"),
    ("saved a snapshot", "snapshots"),
    ("lags by more than max-retained-log", "followers lost"),
    ("needs a full sync, because it lacks", "followers lost"),
    ("too few followers are connected", "blocked leaders"),
    ("degraded: too few followers", "degraded leaders"),
    ("the last shutdown was not clean: checking", "recoveries of crashed leaders"),
    ("split brain", "two leaders in an epoch detected"),
    ("it was unreachable", "revocations of silent leaders"),
    ("a handover was requested", "handovers"),
    ("which was also called", "members replaced by name"),
    ("leader-zones or replica-priority prefers", "handovers for placement"),
    ("taking the leader's log from", "relays chosen"),
    ("could not take over in time", "handovers undone"),
    ("stepping down as leader", "unhealthy leaders that stepped down"),
    ("may lack acknowledged writes", "elections that may lack records"),
    ("is no longer a voter", "voters removed"),
    ("is an old copy", "old copies recognized"),
    ("leader lease expired", "leases expired"),
    ("moved slots", "migrations"),
    ("cannot move slots", "migrations aborted"),
    ("cannot install the leader's snapshot", "full syncs that failed"),
    ("repaired the damage", "repairs from memory"),
    ("rewrote both", "small files rewritten"),
    ("restored it from its copy", "small files restored at start"),
];

/// The kind of cluster that a run simulates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topology {
    /// A REPLICAOF group, whose operator chooses the leader.
    Manual,
    /// A single-leader cluster with automatic failover.
    Managed,
    /// The same with two data nodes and the default policy, with or without a witness.
    Pair,
    /// The same in several zones, with placement policies and read replicas.
    Zones,
    /// A sharded cluster, whose slots move all the time.
    Sharded,
    /// Two regions of three nodes, and a third region that joins and leaves.
    Regions,
    /// Leaderless nodes with majority quorums, of which one joins and leaves.
    Leaderless,
}

/// The result of a run.
pub struct Outcome {
    /// The first invariant that was violated.
    pub violation: Option<String>,
    /// The faults and rare events that occurred.
    pub coverage: Coverage,
    /// Equal for equal runs.
    pub trace_hash: u64,
    /// The trace, if it was to be kept.
    pub trace: Option<String>,
}

/// Simulates one seed, optionally with a defect in the production code.
#[must_use]
pub fn run(topology: Topology, seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw(topology, &mut rng);
    let plan = match defect {
        None if !seed.is_multiple_of(DAMAGE_EVERY) => plan,
        None | Some(Defect::RejoinKeepsIdentity | Defect::ShortLogAccepted) => plan.with_damage(),
        // The nodes' own comparison could preempt the checker that the defect is meant for.
        Some(_) => Plan { scrub_interval_s: 0, ..plan },
    };
    let plan = plan.with_variants(seed, defect);
    let mut world = World::new(rng, keep);
    world.trace(format_args!("{plan:?}"));
    let mut run = Run::new(Cluster::new(plan, world));
    // Any other defect is meant for another checker, which the consumers could preempt.
    if defect.is_none_or(|defect| defect == Defect::FeedReadsUncommitted) {
        run.consumers = Consumer::all(seed, &run.cluster.plan);
    }
    // The merge workload has flushes and sloppy quorums, which the other checkers do not model.
    let is_plain = run.cluster.plan.merges.is_none();
    if is_plain {
        run.paths = Paths::new(seed, defect, &mut run.cluster);
    }
    let has_slots = match defect {
        // Background eviction stops beside a slot without MAXLEN.
        None => is_plain && seed.is_multiple_of(SLOTS_EVERY) && !run.paths.evicts(),
        Some(defect) => matches!(defect, Defect::CheckpointIgnored | Defect::FailedBatchSkipped),
    };
    run.slots = has_slots.then(|| SlotOperator::new(seed));
    simulate(run, defect)
}

/// Like [`run`], for two or three regions with homed keys.
#[must_use]
pub fn run_homes(seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    // Even a short sweep includes every shape.
    let (regions, region_size) = [(3, 3), (2, 1), (2, 3), (3, 1), (2, 3)][(seed % 5) as usize];
    let plan = Plan::draw_homes(regions, region_size, &mut rng);
    simulate_homes(plan, rng, defect, keep)
}

/// Like [`run_homes`] for even seeds and [`run_mixed`] for odd ones, in three regions whose homes a
/// majority elects.
#[must_use]
pub fn run_majority(seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    let region_size = if seed / 2 % 3 == 1 { 3 } else { 1 };
    let plan = Plan { elects_homes: true, ..Plan::draw_homes(3, region_size, &mut rng) };
    if seed.is_multiple_of(2) {
        simulate_homes(plan, rng, defect, keep)
    } else {
        simulate_mixed(plan.shortened_for_mixed(&mut rng), rng, defect, keep)
    }
}

fn simulate_homes(plan: Plan, rng: Rng, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut world = World::new(rng, keep);
    world.trace(format_args!("{plan:?}"));
    let mut run = Run::new(Cluster::new(plan, world));
    run.homes = Some(Homes::new(&mut run.cluster));
    simulate(run, defect)
}

/// Short runs of only plain and ordered commands on the same keys, in regions whose default home
/// moves and in leaderless clusters.
#[must_use]
pub fn run_mixed(seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw_mixed(seed, &mut rng);
    simulate_mixed(plan, rng, defect, keep)
}

fn simulate_mixed(plan: Plan, rng: Rng, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut world = World::new(rng, keep);
    world.trace(format_args!("{plan:?}"));
    let mut run = Run::new(Cluster::new(plan, world));
    run.mixed = Some(Mixed::new(&mut run.cluster));
    simulate(run, defect)
}

/// Like [`run`] with an odd seed of a merging mode, but cheaper: a small cluster, shorter faults,
/// and no other clients or consumers. Even seeds have regions, and odd ones are leaderless.
#[must_use]
pub fn run_merges(seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    let topology = if seed.is_multiple_of(2) { Topology::Regions } else { Topology::Leaderless };
    let plan = Plan::draw_merges(topology, &mut rng);
    let mut world = World::new(rng, keep);
    world.trace(format_args!("{plan:?}"));
    simulate(Run::new(Cluster::new(plan, world)), defect)
}

/// Like [`run`], for a leaderless cluster of at least 12 nodes.
#[must_use]
pub fn run_large(seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw_large(seed, &mut rng);
    let mut world = World::new(rng, keep);
    world.trace(format_args!("{plan:?}"));
    let mut run = Run::new(Cluster::new(plan, world));
    if run.cluster.plan.merges.is_none() {
        run.paths = Paths::new(seed, defect, &mut run.cluster);
    }
    simulate(run, defect)
}

/// Short runs of only transfers and locks, whose primaries are deposed while they write.
#[must_use]
pub fn run_primaries(seed: u64, defect: Option<Defect>, keep: Keep) -> Outcome {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw_primaries(seed, &mut rng);
    let mut world = World::new(rng, keep);
    world.trace(format_args!("{plan:?}"));
    let mut run = Run::new(Cluster::new(plan, world));
    run.paths = Paths::of_transactions(seed, &mut run.cluster);
    simulate(run, defect)
}

fn simulate(mut run: Run, defect: Option<Defect>) -> Outcome {
    plant(defect);
    let result = panics::catch(|| run.run());
    plant(None);
    let Cluster { mut world, mut checker, .. } = run.cluster;
    if let Err(text) = result {
        checker.fail("panic", text);
    }
    world.coverage.add(&checker.coverage);
    let violation = checker.violation().map(|text| format!("{text} (at {} µs)", world.now));
    Outcome {
        violation,
        coverage: world.coverage,
        trace_hash: world.trace.hash,
        trace: world.trace.text,
    }
}

/// The steps with which a run with damaged files ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FinalDamage {
    Pending,
    /// All nodes are damaged. They restart together once they have repaired their files.
    Repairing,
    Done,
}

struct Run {
    cluster: Cluster,
    nemesis: Nemesis,
    operator: Operator,
    clients: Vec<Client>,
    consumers: Vec<Consumer>,
    slots: Option<SlotOperator>,
    paths: Paths,
    mergers: Mergers,
    homes: Option<Homes>,
    mixed: Option<Mixed>,
    stage: Stage,
    /// When the cluster had healed, and the clients stopped.
    healed_at: Option<Micros>,
    has_failed_again: bool,
    final_damage: FinalDamage,
    check_at: Micros,
}

impl Run {
    fn new(cluster: Cluster) -> Run {
        let (nemesis, operator) = (Nemesis::new(cluster.plan.nodes), Operator::new(&cluster));
        Run {
            cluster,
            nemesis,
            operator,
            clients: Vec::new(),
            consumers: Vec::new(),
            slots: None,
            paths: Paths::default(),
            mergers: Mergers::default(),
            homes: None,
            mixed: None,
            stage: Stage::Forming,
            healed_at: None,
            has_failed_again: false,
            final_damage: FinalDamage::Pending,
            check_at: 0,
        }
    }

    fn run(&mut self) {
        while self.cluster.checker.violation().is_none() && self.check_at != NEVER {
            let timers = [self.check_at, self.nemesis.deadline(), self.operator.due].into_iter();
            let timers = timers.chain(self.clients.iter().map(|client| client.due));
            let timers = timers.chain([self.paths.deadline()]);
            let timers = timers.chain(self.mergers.deadline());
            let timers = timers.chain(self.homes.as_ref().map(Homes::deadline));
            let timers = timers.chain(self.mixed.as_ref().map(Mixed::deadline));
            let deadline =
                timers.chain(self.cluster.start_at.iter().copied()).fold(NEVER, Micros::min);
            let cluster = &mut self.cluster;
            match cluster.world.step(deadline) {
                Happening::Ran(host, thread) => {
                    cluster.checker.on_step(&mut cluster.world, host, thread);
                    self.nemesis.on_step(cluster, host, thread);
                    if cluster.world.machines[host].is_cut_off() {
                        cluster.on_exit(host, &crate::world::Exit::Stopped);
                    }
                    if self.stage != Stage::Forming {
                        self.consumers.iter_mut().for_each(|it| it.read_if_due(cluster));
                    }
                }
                Happening::Logged(host, message) => self.on_logged(host, &message),
                Happening::Exited(host, exit) => cluster.on_exit(host, &exit),
                Happening::Readable(OPERATOR) => self.operator.on_readable(cluster),
                Happening::Readable(nemesis::OWNER) => {}
                Happening::Readable(SLOT_OPERATOR) => {
                    self.slots.iter_mut().for_each(|it| it.on_readable(cluster));
                }
                Happening::Readable(owner) if self.paths.owns(owner) => {
                    self.paths.on_readable(cluster, owner);
                }
                Happening::Readable(owner) if Mergers::owns(owner) => {
                    self.mergers.on_readable(cluster, owner);
                }
                Happening::Readable(owner) if Homes::owns(owner) => {
                    self.homes.iter_mut().for_each(|it| it.on_readable(cluster, owner));
                }
                Happening::Readable(owner) if Mixed::owns(owner) => {
                    self.mixed.iter_mut().for_each(|it| it.on_readable(cluster, owner));
                }
                Happening::Readable(client) => {
                    self.clients[client].on_readable(
                        &mut cluster.world,
                        &mut cluster.checker,
                        &cluster.plan,
                    );
                }
                Happening::Timeout => self.on_timeout(),
            }
        }
        let cluster = &mut self.cluster;
        // Any other defect is meant for the checkers that have just finished.
        let is_wanted = planted().is_none_or(|defect| defect == Defect::StampsNotCompared);
        let is_manual = cluster.plan.topology == Topology::Manual;
        if is_manual && is_wanted && cluster.checker.violation().is_none() {
            Rollback::draw(cluster).run(cluster);
        }
    }

    fn on_logged(&mut self, host: Host, message: &str) {
        let rare = RARE_MESSAGES.iter().filter(|(text, _)| message.contains(text));
        rare.for_each(|(_, name)| self.cluster.world.coverage.note(name));
        self.cluster.checker.on_logged(host, message);
        if message.contains("Change slots that lag are") {
            self.cluster.checker.on_log_lost(host);
        }
        let machine = &self.cluster.world.machines[host];
        if machine.is_cut_off() && machine.rejoin_problem().is_some() {
            self.cluster.kill(host);
        }
        self.operator.on_logged(&self.cluster, host, message);
        self.nemesis.on_logged(&mut self.cluster, host, message);
    }

    fn on_timeout(&mut self) {
        let (now, cluster) = (self.cluster.world.now, &mut self.cluster);
        cluster.start_due();
        self.nemesis.on_due(cluster);
        if std::mem::take(&mut self.nemesis.needs_recovery) {
            self.operator.recover(cluster);
        }
        if self.operator.due <= now {
            self.operator.on_due(cluster, self.stage);
        }
        for client in self.clients.iter_mut().filter(|client| client.due <= now) {
            match self.healed_at.is_some() && client.is_idle() {
                true => client.due = NEVER,
                false => client.on_due(&mut cluster.world, &mut cluster.checker),
            }
        }
        self.paths.on_due(cluster);
        self.mergers.on_due(cluster);
        self.homes.iter_mut().for_each(|it| it.on_due(cluster, &mut self.nemesis));
        self.mixed.iter_mut().for_each(|it| it.on_due(cluster, &mut self.nemesis));
        if self.check_at <= now {
            self.check_at = now + CHECK_INTERVAL;
            self.paths.on_check(cluster, self.stage);
            self.homes.iter_mut().for_each(|it| it.on_check(cluster, self.stage));
            self.mixed.iter_mut().for_each(|it| it.on_check(cluster, self.stage));
            cluster.checker.check_health(&cluster.world);
            if let Some(slots) = self.slots.as_mut().filter(|_| self.stage != Stage::Forming) {
                slots.on_tick(cluster);
            }
            mergers::sample(cluster);
            self.advance_stage(now);
        }
    }

    fn advance_stage(&mut self, now: Micros) {
        let (invariant, since, missing) = match (self.stage, self.healed_at) {
            (Stage::Forming, _) => ("formation", 0, self.form()),
            (Stage::Faults, _) if now <= self.nemesis.quiet_at => return,
            (Stage::Faults, _) => {
                self.cluster.world.trace(format_args!("*** the faults have ended"));
                return self.stage = Stage::Healing(now);
            }
            (Stage::Surviving(since, former), _) => {
                ("honest health", since, self.survive(since, former))
            }
            (Stage::Healing(since), None) => ("self-healing", since, self.heal(since)),
            (Stage::Healing(_), Some(since)) => ("convergence", since, self.converge()),
        };
        if let Some(missing) = missing.filter(|_| now > since + self.cluster.plan.stage_timeout()) {
            self.cluster.checker.fail(invariant, missing);
        }
    }

    /// Starts the clients and the faults once the cluster has formed. Otherwise returns what is
    /// missing.
    fn form(&mut self) -> Option<String> {
        let change = self.unfinished_change().filter(|_| self.cluster.plan.is_merging());
        let cluster = &mut self.cluster;
        let mut nodes = cluster.world.machines.iter().filter_map(|machine| machine.node());
        let is_configured = nodes.all(|node| node.replica.settings.policy() == cluster.plan.policy)
            && (!cluster.plan.is_managed()
                || cluster.plan.is_merging()
                || Operator::is_configured(cluster))
            && self.operator.is_idle();
        let missing = cluster
            .complaint()
            .or(change)
            .or((!is_configured).then(|| "the policies are not set".to_owned()))
            .or_else(|| cluster.unsettled_default_home())
            .or_else(|| self.homes.as_mut()?.warm_up(cluster));
        if missing.is_none() {
            cluster.world.trace(format_args!("*** the cluster has formed"));
            cluster.checker.promises.max_loss = cluster.plan.max_loss;
            cluster.checker.promises.is_failover_manual = cluster.plan.is_failover_manual;
            self.stage = Stage::Faults;
            if cluster.plan.has_proxy() && cluster.world.proxy.is_none() {
                cluster.start_proxy();
            }
            self.clients = (0..cluster.plan.clients)
                .map(|it| Client::new(it, &mut cluster.world, &cluster.plan))
                .collect();
            self.mergers = Mergers::start(cluster);
            self.mixed.iter_mut().for_each(|it| it.start(cluster));
            self.nemesis
                .begin(cluster.world.now + 200 * MS, cluster.world.now + cluster.plan.faults_for);
        }
        missing
    }

    /// Stops the clients once the cluster is healthy and has served each of them. Otherwise returns
    /// what is missing.
    fn heal(&mut self, since: Micros) -> Option<String> {
        let unserved =
            self.clients.iter().position(|it| it.last_write.is_none_or(|(_, at)| at < since));
        let missing = self
            .cluster
            .complaint()
            .or_else(|| self.unfinished_change())
            .or_else(|| self.cluster.proxy_complaint())
            .or(unserved.map(|client| format!("c{client} cannot write")));
        let missing = missing.or_else(|| self.cluster.lasting_alert());
        if let Some(slots) = self.slots.as_mut().filter(|_| missing.is_some()) {
            slots.drop_stopped(&mut self.cluster);
        }
        let missing = missing.or_else(|| self.unrepaired_file());
        if missing.is_none() && !self.advance_final_damage() && !self.fail_once_more() {
            self.healed_at = Some(self.cluster.world.now);
            self.mergers.stop();
        }
        missing
    }

    fn unrepaired_file(&self) -> Option<String> {
        let is_awaited = self.final_damage == FinalDamage::Repairing;
        self.cluster.active_hosts().filter(|_| is_awaited).find_map(|host| {
            let name = self.cluster.checker.damaged_files(host).next()?;
            Some(format!("n{host} does not finish a pass after the damage to {name}"))
        })
    }

    /// Takes the next step of [`FinalDamage`] in a healthy cluster. Returns whether there was one.
    fn advance_final_damage(&mut self) -> bool {
        let cluster = &mut self.cluster;
        self.final_damage = match self.final_damage {
            FinalDamage::Pending if cluster.plan.damages_files() => {
                self.nemesis.damage_all_nodes(cluster);
                FinalDamage::Repairing
            }
            FinalDamage::Repairing => {
                for host in cluster.active_hosts().collect::<Vec<_>>() {
                    cluster.note("restarts after damage to all nodes", host);
                    cluster.kill(host);
                }
                FinalDamage::Done
            }
            FinalDamage::Pending | FinalDamage::Done => return false,
        };
        self.stage = Stage::Healing(cluster.world.now);
        true
    }

    /// A HEALTHY cluster must survive the loss of a leader or replica. Returns whether this run
    /// tests that now.
    fn fail_once_more(&mut self) -> bool {
        let cluster = &mut self.cluster;
        let plan = &cluster.plan;
        let is_automatic = !plan.is_failover_manual && plan.far_from == plan.nodes;
        let fails_over = match plan.topology {
            Topology::Manual => false,
            Topology::Managed => is_automatic,
            Topology::Pair => is_automatic && plan.witness.is_some(),
            Topology::Zones => return self.lose_zone_once_more(),
            Topology::Sharded => is_automatic && plan.shard_size >= 3,
            Topology::Regions | Topology::Leaderless => {
                // Only the writes of the plain clients show that the cluster has survived.
                plan.clients > 0 && plan.tolerates_a_failure(cluster.active_hosts().count())
            }
        };
        if !fails_over || std::mem::replace(&mut self.has_failed_again, true) {
            return false;
        }
        let leader = cluster.leader_near(cluster.active_hosts().next().unwrap_or(0));
        cluster.note("leaders killed after healing", leader);
        cluster.kill(leader);
        cluster.park(leader);
        self.stage = Stage::Surviving(cluster.world.now, leader);
        true
    }

    /// The cluster must keep serving without a zone if its status says so.
    fn lose_zone_once_more(&mut self) -> bool {
        let cluster = &mut self.cluster;
        if std::mem::replace(&mut self.has_failed_again, true) {
            return false;
        }
        let claims = status(&cluster.world, 0).tolerance;
        let survived = claims
            .iter()
            .filter(|it| it.available)
            .filter_map(|it| it.failure.strip_prefix("zone ")?.rsplit('/').next());
        let zones: Vec<Vec<Host>> = survived.map(|zone| cluster.plan.hosts_in(zone)).collect();
        let leader = cluster.leader_near(0);
        let Some(hosts) = zones.into_iter().max_by_key(|hosts| hosts.contains(&leader)) else {
            return false;
        };
        for &host in &hosts {
            cluster.note("zones stopped after healing", host);
            cluster.kill(host);
            cluster.park(host);
        }
        self.stage = Stage::Surviving(cluster.world.now, hosts[0]);
        true
    }

    /// Restarts the former leader once another node has taken over. Otherwise returns what is
    /// missing.
    fn survive(&mut self, since: Micros, former: Host) -> Option<String> {
        let cluster = &mut self.cluster;
        let is_successor = |host: Host| {
            let writes = |it: &Client| it.last_write.is_some_and(|(_, at)| at > since + SECOND);
            match cluster.plan.topology {
                Topology::Leaderless | Topology::Pair | Topology::Zones => {
                    self.clients.iter().any(writes)
                }
                _ => cluster.shard_of[host] == cluster.shard_of[former] && cluster.has_lease(host),
            }
        };
        if !cluster.world.hosts().any(is_successor) {
            return Some(format!("the cluster was HEALTHY, but does not replace n{former}"));
        }
        let zone = cluster.plan.zones.get(former).map(|zone| cluster.plan.hosts_in(zone));
        for host in zone.unwrap_or(vec![former]) {
            cluster.unpark(host, cluster.shard_of[host]);
        }
        self.stage = Stage::Healing(cluster.world.now);
        None
    }

    fn unfinished_change(&self) -> Option<String> {
        match self.cluster.plan.topology {
            Topology::Manual | Topology::Managed | Topology::Pair | Topology::Zones => None,
            Topology::Sharded => self.operator.unfinished_resharding(&self.cluster),
            Topology::Regions | Topology::Leaderless => Operator::unfinished_change(&self.cluster),
        }
    }

    /// Ends the run once all nodes have the same data. Otherwise returns what is missing.
    fn converge(&mut self) -> Option<String> {
        let change = self.unfinished_change();
        let cluster = &mut self.cluster;
        let is_busy = !self.clients.iter().all(Client::is_idle) || !self.operator.is_idle();
        let missing = is_busy
            .then(|| "a request is unanswered".to_owned())
            .or(change)
            .or_else(|| cluster.complaint())
            .or_else(|| self.paths.finish(cluster))
            .or_else(|| self.homes.as_mut()?.finish(cluster))
            .or_else(|| self.mixed.as_mut()?.finish(cluster));
        let missing =
            missing.or_else(|| Some(format!("n{} differs from its leader", cluster.laggard()?)));
        let missing =
            missing.or_else(|| Some(format!("the replicas of {} differ", cluster.diverged_key()?)));
        let missing = missing.or_else(|| self.mergers.converge(cluster));
        let missing =
            missing.or_else(|| self.consumers.iter_mut().find_map(|it| it.catch_up(cluster)));
        let missing = missing.or_else(|| self.slots.as_mut()?.catch_up(cluster));
        if missing.is_none() {
            cluster.checker.finish(&mut cluster.world);
            self.check_at = NEVER;
        }
        missing
    }
}
