//! How fast a follower applies writes, and how stale its reads are.
//!
//! Two cores cannot run a leader, a load generator and a follower at full speed, so the write rate
//! and the apply rate are measured one after the other.

use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::process::Signal;

use super::lag_probe::{lags_of_clients, percentile};
use super::pair::Pair;
use crate::bench::figures::Unit;
use crate::bench::load::{self, ClientCore, Load};
use crate::bench::round::{Round, Turn};
use crate::bench::sections::TREFOIL_AND_VALKEY;
use crate::wait::rest;

/// The longest pause of the follower. The leader must retain the writes that it misses.
const PAUSE_SECONDS_MAX: f64 = 2.0;

pub(in crate::bench::sections) fn lag(round: &mut Round<'_>) {
    round.each(TREFOIL_AND_VALKEY, "SET at the fixed rate", |turn| {
        let pair = Pair::filled(turn.plan, turn.server, turn.plan.scale.few_keys)?;
        apply_rate(turn, &pair)?;
        at_fixed_rate(turn, &pair)
    });
}

/// The leader takes writes while the follower is paused, and then the follower catches up.
fn apply_rate(turn: &mut Turn<'_>, pair: &Pair) -> Result<()> {
    let scale = &turn.plan.scale;
    let seconds = scale.seconds.min(PAUSE_SECONDS_MAX);
    let load = Load { warmup_seconds: 0.0, ..Load::sets(64, scale.few_keys, seconds) };
    pair.follower.process.signal(Signal::STOP)?;
    let written = load::run(&pair.leader, &load)?;
    let started = Instant::now();
    pair.follower.process.signal(Signal::CONT)?;
    pair.await_caught_up()?;
    let applied = written.requests / started.elapsed().as_secs_f64();
    turn.add_for("leader, pipeline 64", "Writes", Unit::PerSecond, written.requests_per_second);
    turn.add_for("follower catching up", "Writes", Unit::PerSecond, applied);
    Ok(())
}

fn at_fixed_rate(turn: &mut Turn<'_>, pair: &Pair) -> Result<()> {
    let scale = &turn.plan.scale;
    let seconds = scale.latency_seconds();
    let load = Load {
        rate: Some(scale.rate.into()),
        core: ClientCore::SharedWithPriority,
        ..Load::sets(1, scale.few_keys, seconds + 1.0)
    };
    let generator = load::start(&pair.leader, &load)?;
    rest(Duration::from_secs_f64(load.warmup_seconds))?;
    let lags = lags_of_clients(pair, seconds)?;
    generator.measured()?;
    for percent in [50.0, 99.0] {
        let metric = format!("Lag seen by a reader, p{percent}");
        turn.add(&metric, Unit::Milliseconds, percentile(&lags, percent)?);
    }
    Ok(())
}
