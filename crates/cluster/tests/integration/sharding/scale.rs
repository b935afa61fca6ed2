//! Measures the control plane of a large, idle cluster with the default timers.
//!
//! `TREFOIL_SHARDING_SHARDS` sets the number of shards. Run the test with `--nocapture`.
#![expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "it measures CPU time")]

use std::time::{Duration, Instant};

use trefoil_cluster::control::ControlOptions;
use trefoil_cluster::state::ShardCommand;
use trefoil_replication::single_leader::Acks;

use super::world::{World, index_of};

const SHARDS: u64 = 8;
const SHARD_SIZE: u8 = 3;
/// Each shard adds about 270 messages per second.
const MESSAGES_PER_SHARD_MAX: u64 = 400;

/// A node's traffic in both directions, and the real time spent in its `Control`.
#[derive(Clone, Copy, Default)]
struct Load {
    messages: u64,
    bytes: u64,
    busy: Duration,
}

pub(crate) struct Meter(Vec<Load>);

impl Meter {
    pub(crate) fn time<T>(&mut self, at: usize, work: impl FnOnce() -> T) -> T {
        let (begun, result) = (Instant::now(), work());
        self.0[at].busy += begun.elapsed();
        result
    }

    pub(crate) fn count(&mut self, from: usize, to: usize, bytes: usize) {
        for at in [from, to] {
            self.0[at].messages += 1;
            self.0[at].bytes += bytes as u64;
        }
    }
}

/// This thread's CPU time, on systems that report it.
fn cpu_time() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}

/// Runs until `is_done`, and returns how long that took.
fn run_until(world: &mut World, goal: &str, is_done: impl Fn(&World) -> bool) -> u64 {
    let begun_ms = world.now_ms;
    while !is_done(world) {
        assert!(world.now_ms < begun_ms + 60_000, "timed out waiting for {goal}");
        world.run_for(1).expect("no violation");
    }
    world.now_ms - begun_ms
}

/// Prints the load during one simulated second, and returns the number of messages.
fn measure(world: &mut World) -> u64 {
    world.meter = Some(Meter(vec![Load::default(); world.nodes.len()]));
    let (begun, cpu_before) = (Instant::now(), cpu_time());
    world.run_for(1_000).expect("no violation");
    // On a busy machine the thread runs for only a part of the elapsed time.
    let cpu = cpu_time().zip(cpu_before).map(|(after, before)| after - before);
    let running = cpu.map_or(1.0, |cpu| cpu.div_duration_f64(begun.elapsed()));
    let (Meter(loads), leader) = (world.meter.as_ref().expect("a meter"), world.raft_leader());
    let voters = world.raft_view.iter().flat_map(|view| &view.voters).map(|it| index_of(*it));
    let voter = voters.filter(|at| *at != leader).max().expect("a second voter");
    for (role, at) in [("Raft leader", leader), ("voter", voter)] {
        let Load { messages, bytes, busy } = loads[at];
        println!(
            "{role}: {messages} messages/s, {bytes} bytes/s, CPU {:.1?}/s",
            busy.mul_f64(running)
        );
    }
    let total = |of: fn(&Load) -> u64| loads.iter().map(of).sum::<u64>() / 2;
    println!("total: {} messages/s, {} bytes/s", total(|it| it.messages), total(|it| it.bytes));
    total(|it| it.messages)
}

#[test]
fn control_traffic_is_linear_and_a_failover_affects_one_shard() {
    let shards = super::setting("TREFOIL_SHARDING_SHARDS").unwrap_or(SHARDS) as u32;
    let options = ControlOptions { shards, shard_size: SHARD_SIZE, ..ControlOptions::default() };
    let mut world = World::new(0, &options, Acks::SemiSync(1));
    world.meter = Some(Meter(vec![Load::default(); shards as usize * usize::from(SHARD_SIZE)]));
    (0..shards).for_each(|shard| world.add_nodes(shard));
    // The control traffic does not depend on which shards own the slots.
    world.request(ShardCommand::CancelRebalance);
    let formed_ms = run_until(&mut world, "all nodes to be electable", |world| {
        let electable = world.checker.state.shards.values().map(|shard| shard.electable.len());
        electable.sum::<usize>() == world.nodes.len()
    });
    println!("{shards} shards of {SHARD_SIZE} nodes formed in {formed_ms} ms");
    world.run_for(1_000).expect("no violation");
    let before = world.checker.state.shards.clone();
    assert!(measure(&mut world) <= MESSAGES_PER_SHARD_MAX * u64::from(shards));

    let (&id, failed) = before.last_key_value().expect("a shard");
    world.crash(index_of(failed.leader));
    let failover_ms = run_until(&mut world, "a new leader", |world| {
        world.nodes.iter().any(|node| node.shard == id.0 && node.holds_lease(world.now_ms))
    });
    println!("failover: {failover_ms} ms from the crash until the next leader holds a lease");
    for (other, shard) in before.range(..id) {
        assert_eq!(world.checker.state.granted_epoch(*other), Some(shard.epoch));
    }
}
