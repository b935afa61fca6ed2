//! How often a node's threads sleep: when it is idle, and for each SET of a single client.
//!
//! Without pipelining nothing is batched, so every hand-off between threads adds to the latency.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::TREFOIL_AND_VALKEY;
use super::topology::{Kind, Topology, await_followers};
use crate::bench::figures::Unit;
use crate::bench::load::{self, Load};
use crate::bench::process::SleepCounter;
use crate::bench::round::{Round, Turn};
use crate::bench::servers::{Running, Server};
use crate::wait::rest;

const IDLE_WAKE_UPS: &str = "Wake-ups per second when idle";
const SLEEPS: &str = "Sleeps per SET";

/// How long idle nodes are watched, as a multiple of a sample's duration: 5 s by default.
const IDLE_SAMPLES: f64 = 5.0 / 3.0;

pub(super) fn measure(round: &mut Round<'_>) {
    let only_trefoil = &[Server::Trefoil, Server::Baseline];
    round.each(TREFOIL_AND_VALKEY, "lone node", |turn| idle(turn, 1, Kind::Lone).map(drop));
    round.each(TREFOIL_AND_VALKEY, "leader and 2 followers", single_leader);
    round.each(only_trefoil, "leaderless, 3 nodes", |turn| {
        let nodes = idle(turn, 3, Kind::Leaderless)?;
        let sleeps = send_sets(turn, &nodes)?;
        turn.add_for("leaderless coordinator", SLEEPS, Unit::Frequency, sleeps[0]);
        Ok(())
    });
    round.each(only_trefoil, "leaderless, 12 nodes", |turn| {
        idle(turn, 12, Kind::Leaderless).map(drop)
    });
}

/// Starts nodes that all have the same role, and records the highest rate of idle wake-ups.
fn idle(turn: &mut Turn<'_>, nodes: usize, kind: Kind) -> Result<Vec<Running>> {
    let nodes = Topology { nodes, kind }.start(turn.plan, turn.server, 0, &[])?;
    let rates = idle_wake_ups(turn, &nodes)?;
    turn.add(IDLE_WAKE_UPS, Unit::Frequency, rates.into_iter().fold(0.0, f64::max));
    Ok(nodes)
}

fn single_leader(turn: &mut Turn<'_>) -> Result<()> {
    let topology = Topology { nodes: 3, kind: Kind::SemiSync };
    let nodes = topology.start(turn.plan, turn.server, 0, &[])?;
    await_followers(&nodes)?;
    let rates = idle_wake_ups(turn, &nodes)?;
    let sleeps = send_sets(turn, &nodes)?;
    topology.await_connected(&nodes).context("after the load")?;
    for (metric, values) in [(IDLE_WAKE_UPS, rates), (SLEEPS, sleeps)] {
        turn.add_for("leader", metric, Unit::Frequency, values[0]);
        turn.add_for("follower", metric, Unit::Frequency, values[1].max(values[2]));
    }
    Ok(())
}

/// Lets the nodes settle, and returns the wake-ups per second of each.
fn idle_wake_ups(turn: &Turn<'_>, nodes: &[Running]) -> Result<Vec<f64>> {
    let sample = Duration::from_secs_f64(turn.plan.scale.seconds);
    rest(sample)?;
    let (counters, started) = (count_sleeps(nodes)?, Instant::now());
    rest(sample.mul_f64(IDLE_SAMPLES))?;
    let seconds = started.elapsed().as_secs_f64();
    counters.iter().map(|counter| Ok(counter.sleeps()? / seconds)).collect()
}

/// Sends SETs to the first node and records their latency. Returns each node's sleeps per SET.
fn send_sets(turn: &mut Turn<'_>, nodes: &[Running]) -> Result<Vec<f64>> {
    let load = Load {
        connections: 1,
        then: (!turn.server.is_trefoil()).then_some("WAIT 1 0"),
        ..Load::sets(1, turn.plan.scale.few_keys, turn.plan.scale.seconds)
    };
    let load = load::warm_up(&nodes[0], &load)?;
    let counters = count_sleeps(nodes)?;
    let (measured, [median_us, p99_us]) =
        load::start(&nodes[0], &load)?.measured_with_latencies(["p50", "p99"])?;
    turn.add("Median latency", Unit::Microseconds, median_us);
    turn.add("p99", Unit::Microseconds, p99_us);
    counters.iter().map(|counter| Ok(counter.sleeps()? / measured.requests)).collect()
}

fn count_sleeps(nodes: &[Running]) -> Result<Vec<SleepCounter>> {
    nodes.iter().map(|node| SleepCounter::start(node.pid())).collect()
}
