//! One run: an operator changes the shards while faults occur, and then the cluster has to converge.

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use trefoil_clock::{NodeId, ShardId};
use trefoil_cluster::control::{ControlOptions, Request};
use trefoil_cluster::controller::ControllerOptions;
use trefoil_cluster::sharding::{ExportStep, plan};
use trefoil_cluster::state::{ResignReason, ShardCommand};
use trefoil_replication::single_leader::Acks;

use super::checker::{Case, Coverage};
use super::migration::Defect;
use super::replica::KEYS;
use super::world::{Event, Node, World, index_of};

const FAULTS_MS: u64 = 3_000;
const CONVERGENCE_MS: u64 = 60_000;
const ROUND_MS: u64 = 100;
const SHARDS: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Crash,
    Partition,
    /// The node stops hearing the Raft leader, so its slot map lags while it may keep its lease.
    MissRaft,
    /// The node's followers fall behind.
    Stall,
    StallAndCrash,
    Resign,
}

const FAULTS: [Fault; 6] = [
    Fault::Crash,
    Fault::Partition,
    Fault::MissRaft,
    Fault::Stall,
    Fault::StallAndCrash,
    Fault::Resign,
];

pub(crate) fn run(seed: u64, defect: Option<Defect>) -> Result<Coverage, String> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(!seed);
    let (acks, shard_size) = match rng.random_range(0..6) {
        0 => (Acks::Async, 1),
        1 => (Acks::Async, 3),
        2 | 3 => (Acks::SemiSync(1), 2),
        _ => (Acks::SemiSync(1), 3),
    };
    let controller = ControllerOptions {
        maintain_ms: 200,
        transfer_ms: 1_000,
        even_ms: 500,
        flaps_free: 0,
        ..ControllerOptions::default()
    };
    let options = ControlOptions {
        shards: rng.random_range(1..SHARDS),
        shard_size,
        renew_ms: 100,
        silence_report_ms: 200,
        ask_ms: 100,
        compact_entries: rng.random_range(8..64),
        controller,
        ..ControlOptions::default()
    };
    let mut world = World::new(seed, &options, acks);
    (world.defect, world.loss_percent, world.fault_percent) = (defect, rng.random_range(0..6), 12);
    (0..options.shards).for_each(|shard| world.add_nodes(shard));
    while world.now_ms < FAULTS_MS {
        world.run_for(ROUND_MS)?;
        world.staff_new_shard();
        world.operate();
        if world.rng.random_ratio(1, 25) {
            let at = world.rng.random_range(0..world.nodes.len());
            world.schedule_fault(at);
        }
    }
    (world.loss_percent, world.fault_percent) = (0, 0);
    while let Some(obstacle) = world.obstacle() {
        if world.now_ms > FAULTS_MS + CONVERGENCE_MS {
            let raft = world.raft_view.map(|view| (view.own, view.voters.clone()));
            return Err(format!("no convergence: {obstacle}; Raft leader and voters: {raft:?}"));
        }
        world.staff_new_shard();
        let sharding = &world.checker.state.sharding;
        if sharding.rebalance.is_none() && !plan(sharding).is_empty() {
            world.request(ShardCommand::StartRebalance);
        }
        world.run_for(ROUND_MS)?;
    }
    Ok(world.checker.coverage)
}

impl World {
    pub(crate) fn raft_leader(&self) -> usize {
        self.raft_view.as_ref().map_or(0, |view| index_of(view.own))
    }

    /// Sends an operator's command to a random member. It is lost if that member is down.
    pub(crate) fn request(&mut self, command: ShardCommand) {
        let members: Vec<_> = self.checker.state.members.keys().copied().collect();
        let at = members.choose(&mut self.rng).map_or(0, |node| index_of(*node));
        self.drive(at, |control, now_ms, out| {
            _ = control.request(now_ms, Request::Shards(command), out);
        });
    }

    fn staff_new_shard(&mut self) {
        let next = self.nodes.last().map_or(0, |node| node.shard + 1);
        if next <= self.checker.state.sharding.last_shard {
            self.add_nodes(next);
        }
    }

    /// The operator acts at once on an idle cluster, and now and then during a rebalance.
    fn operate(&mut self) {
        let sharding = &self.checker.state.sharding;
        if sharding.rebalance.is_some() && !self.rng.random_ratio(1, 10) {
            return;
        }
        let (next, size) = (sharding.last_shard + 1, self.options.shard_size);
        let command = match self.rng.random_range(0..4) {
            _ if next == 1 => ShardCommand::Add { shard: ShardId(next), size },
            0 if next < SHARDS => ShardCommand::Add { shard: ShardId(next), size },
            1 => ShardCommand::Drain(ShardId(self.rng.random_range(0..next))),
            2 => ShardCommand::CancelRebalance,
            _ => ShardCommand::StartRebalance,
        };
        self.request(command);
    }

    /// Aims some faults at the leaders that take part in a migration, from its freeze on.
    pub(crate) fn on_migration_step(&mut self, step: ExportStep) {
        let state = &self.checker.state;
        let Some(migration) = &state.sharding.migration else { return };
        let [source, target] =
            [migration.source.0, migration.target.0].map(|it| index_of(state.shards[&it].leader));
        let victims = [source, source, target, target, self.raft_leader()];
        if step != ExportStep::CatchUp && self.rng.random_ratio(self.fault_percent, 100) {
            let at = victims[self.rng.random_range(0..victims.len())];
            self.schedule_fault(at);
        }
    }

    fn schedule_fault(&mut self, at: usize) {
        let fault = FAULTS[self.rng.random_range(0..FAULTS.len())];
        let delay_ms = self.rng.random_range(0..8);
        self.schedule(delay_ms, at, Event::Fault(fault));
    }

    pub(crate) fn inject(&mut self, at: usize, fault: Fault) {
        let (raft_leader, duration_ms) = (self.raft_leader(), self.rng.random_range(100..1_200));
        let (node, until_ms) = (&mut self.nodes[at], self.now_ms + duration_ms);
        if self.is_traced {
            println!("{} ms, node {}: {fault:?} for {duration_ms} ms", self.now_ms, node.id);
        }
        if at == raft_leader && matches!(fault, Fault::Crash | Fault::Partition) {
            self.checker.count(Case::RaftLeaderFault);
        }
        match fault {
            Fault::Crash => {
                if node.table.as_ref().is_some_and(|table| table.is_holding()) {
                    let is_source = node.is_source();
                    self.checker.count(if is_source {
                        Case::CrashWhileFrozen
                    } else {
                        Case::CrashWhileSealed
                    });
                }
                self.crash(at);
                self.schedule(duration_ms, at, Event::Start);
            }
            Fault::Partition => node.partitioned_until_ms = until_ms,
            Fault::MissRaft => node.blocked = (raft_leader, until_ms),
            Fault::Stall => node.stalled_until_ms = until_ms,
            Fault::StallAndCrash => {
                node.stalled_until_ms = until_ms;
                self.schedule(duration_ms / 8, at, Event::Fault(Fault::Crash));
            }
            Fault::Resign => {
                if let Some(epoch) = node.replica.leader.as_ref().map(|leader| leader.epoch) {
                    self.resign(at, epoch, ResignReason::StalledLoop);
                }
            }
        }
    }

    /// Why the cluster has not converged yet, if it has not.
    fn obstacle(&self) -> Option<String> {
        let (state, sharding) = (&self.checker.state, &self.checker.state.sharding);
        let is_misplaced = |node: &&Node| {
            let belongs =
                !sharding.is_enabled() || sharding.shards.contains_key(&ShardId(node.shard));
            belongs != state.members.contains_key(&NodeId(node.id))
        };
        let is_served =
            |key| self.nodes.iter().any(|it| it.holds_lease(self.now_ms) && it.serves(key));
        if let Some(node) = self.nodes.iter().find(is_misplaced) {
            Some(format!("node {} of shard {} has yet to join or leave", node.id, node.shard))
        } else if sharding.rebalance.is_some() || !plan(sharding).is_empty() {
            Some(format!("{:?} is unfinished, at {:?}", sharding.rebalance, sharding.migration))
        } else if !state.is_managed() {
            // A lone node begins its own epochs after a restart, which the model leaves out.
            None
        } else {
            (0..KEYS).find(|&key| !is_served(key)).map(|key| format!("no node serves key {key}"))
        }
    }
}
