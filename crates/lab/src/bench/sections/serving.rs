//! Sections about serving from memory: CPU, throughput, latency and resident memory.

use anyhow::{Result, ensure};

use super::{PIPELINES, RESP_SERVERS, filled, keys_label};
use crate::bench::figures::Unit;
use crate::bench::load::{self, Load, Measured, Tail};
use crate::bench::round::{Round, Turn};
use crate::bench::servers::{Launch, Running, Server};
use crate::bench::tools;
use crate::wait::rest;

/// A way to run a closed loop.
pub(super) type Tool = fn(&Running, &Load) -> Result<Measured>;

const TOOLS: [(&str, Tool); 2] =
    [("trefoil bench", load::run), ("redis-benchmark", tools::redis_benchmark)];

/// Latencies are comparable only if every server took about the offered rate.
const RATE_SHARE_MIN: f64 = 0.9;

const IDLE_CONNECTIONS: u64 = 5_000;

pub(super) fn throughput(round: &mut Round<'_>) {
    let plan = round.plan;
    let (keys, seconds) = (plan.scale.keys, plan.scale.seconds);
    let servers = round.each(&[RESP_SERVERS, &[Server::Kevy]].concat(), "loading", |turn| {
        let running = filled(&Launch::new(plan, turn.server), keys)?;
        rest(plan.scale.settling_time())?;
        Ok(running)
    });
    // All reads come first, so that none competes with another server's pending fsync.
    for command in ["get", "set"] {
        for pipeline in PIPELINES {
            let load = Load { command, ..Load::sets(pipeline, keys, seconds) };
            for (name, tool) in TOOLS {
                let workload = format!("{}, {name}", command.to_uppercase());
                round.each_running(&servers, &workload, |turn, running| {
                    let measured = tool(running, &load)?;
                    let metric = format!("CPU per request, pipeline {pipeline}");
                    turn.add(&metric, Unit::Microseconds, measured.cpu_us);
                    turn.add_throughput(&format!("Throughput, pipeline {pipeline}"), &measured);
                    Ok(())
                });
            }
        }
    }
}

/// Only one server runs at a time, because the timers of another would add to the tail.
pub(super) fn latency(round: &mut Round<'_>) {
    let (plan, scale) = (round.plan, &round.plan.scale);
    let offered = f64::from(scale.rate);
    let load = Load { rate: Some(offered), ..Load::sets(1, scale.keys, scale.latency_seconds()) };
    let add = |turn: &mut Turn<'_>, tool: &str, rate: f64, tail: Tail| -> Result<()> {
        ensure!(
            rate >= offered * RATE_SHARE_MIN,
            "{tool} reached {rate:.0} of {offered} requests per second; lower --rate"
        );
        turn.add_for(tool, "p99", Unit::Microseconds, tail.p99_us);
        turn.add_for(tool, "p99.9", Unit::Microseconds, tail.p99_9_us);
        Ok(())
    };
    round.each(RESP_SERVERS, "SET", |turn| {
        let running = filled(&Launch::new(plan, turn.server), scale.keys)?;
        rest(scale.settling_time())?;
        let (measured, tail) = load::start(&running, &load)?.measured_with_tail()?;
        add(turn, "trefoil bench", measured.requests_per_second, tail)?;
        let (rate, tail) = tools::valkey_benchmark(&running, &load)?;
        add(turn, "valkey-benchmark", rate, tail)
    });
}

pub(super) fn memory(round: &mut Round<'_>) {
    let keys = round.plan.scale.keys;
    round.each(RESP_SERVERS, &keys_label(keys), |turn| {
        let running = Launch::new(turn.plan, turn.server).start()?;
        let mut add = |workload: &str| -> Result<()> {
            add_memory(turn, workload, &running)?;
            let megabytes = running.anonymous_bytes()? / 1e6;
            turn.add_for(workload, "Anonymous memory", Unit::Megabytes, megabytes);
            Ok(())
        };
        add("empty")?;
        load::preload(&running, keys)?;
        add(&keys_label(keys))
    });
}

/// Lets the server settle, and records its resident memory.
pub(super) fn add_memory(turn: &mut Turn<'_>, workload: &str, running: &Running) -> Result<()> {
    rest(turn.plan.scale.settling_time())?;
    turn.add_for(workload, "Memory", Unit::Megabytes, running.resident_bytes()? / 1e6);
    Ok(())
}

pub(super) fn connections(round: &mut Round<'_>) {
    round.each(RESP_SERVERS, "idle after one PING", |turn| {
        let running = Launch::new(turn.plan, turn.server).start()?;
        let before = running.resident_bytes()?;
        let connections = running.idle_connections(IDLE_CONNECTIONS)?;
        let each = (running.resident_bytes()? - before) / connections.len() as f64;
        turn.add("Memory per connection", Unit::Bytes, each);
        Ok(())
    });
}
