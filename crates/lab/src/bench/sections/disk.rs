//! Sections that involve the disk: synced writes, SAVE and restart, and snapshots under load.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::serving::add_memory;
use super::{PIPELINES, RESP_SERVERS, TREFOIL_AND_VALKEY, filled, keys_label};
use crate::bench::figures::Unit;
use crate::bench::load::{self, Generator, Load, MIX};
use crate::bench::round::{Round, Turn};
use crate::bench::servers::{Durability, Launch, Running, Server, split};
use crate::wait::rest;

/// How often memory and the snapshot's state are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An upper bound on the load during snapshots, which is stopped when they end.
const SNAPSHOT_SECONDS_MAX: f64 = 150.0;

pub(super) fn fsync(round: &mut Round<'_>) {
    let plan = round.plan;
    let keys = plan.scale.few_keys;
    let servers = round.each(RESP_SERVERS, "loading", |turn| {
        filled(&Launch { durability: Durability::Always, ..Launch::new(plan, turn.server) }, keys)
    });
    for pipeline in PIPELINES {
        let load = Load::sets(pipeline, keys, plan.scale.seconds);
        round.each_running(&servers, &format!("pipeline {pipeline}"), |turn, running| {
            turn.add_throughput("Throughput", &load::run(running, &load)?);
            Ok(())
        });
    }
}

pub(super) fn growth(round: &mut Round<'_>) {
    let plan = round.plan;
    for &keys in &plan.scale.sizes {
        round.each(TREFOIL_AND_VALKEY, &keys_label(keys), |turn| at_size(turn, keys));
    }
}

fn at_size(turn: &mut Turn<'_>, keys: u64) -> Result<()> {
    let plan = turn.plan;
    let mut launch = Launch::new(plan, turn.server);
    if !turn.server.is_trefoil() {
        // The values are random, so compression would only cost time.
        launch.more = split("--rdbcompression no");
    }
    let running = filled(&launch, keys)?;
    add_memory(turn, &keys_label(keys), &running)?;
    let load = Load { command: MIX, ..Load::sets(16, keys, plan.scale.seconds) };
    turn.add("CPU per request", Unit::Microseconds, load::run(&running, &load)?.cpu_us);

    rest(plan.scale.settling_time())?;
    let started = Instant::now();
    running.connect()?.call(&["SAVE"])?;
    turn.add("SAVE", Unit::Seconds, started.elapsed().as_secs_f64());
    running.stop()?;

    if !turn.server.is_trefoil() {
        // With the AOF on, Valkey would replay it and ignore the faster RDB file.
        launch.durability = Durability::None;
    }
    let started = Instant::now();
    let running = launch.restart()?;
    let found = running.connect()?.call(&["DBSIZE"])?;
    ensure!(found == keys.to_string(), "the server has {found} of {keys} keys after its restart");
    turn.add("Restart", Unit::Seconds, started.elapsed().as_secs_f64());
    Ok(())
}

/// Offers half of the usual rate, because the snapshot shares the server's core.
pub(super) fn snapshot(round: &mut Round<'_>) {
    let (plan, scale) = (round.plan, &round.plan.scale);
    let rate = Some(f64::from(scale.rate / 2));
    let load = Load { command: MIX, rate, ..Load::sets(1, scale.keys, scale.seconds) };
    round.each(TREFOIL_AND_VALKEY, "BGSAVE", |turn| {
        let running = filled(&Launch::new(plan, turn.server), scale.keys)?;
        rest(scale.settling_time())?;
        let (_, without) = load::start(&running, &load)?.measured_with_tail()?;
        turn.add_tail("no snapshot", without);

        let before = running.resident_bytes()?;
        let mut generator = load::start(&running, &Load { seconds: SNAPSHOT_SECONDS_MAX, ..load })?;
        load.await_warmup()?;
        let extra = keep_saving(&running, &mut generator, scale.seconds)?;
        generator.interrupt()?;
        turn.add_tail("BGSAVE", generator.measured_with_tail()?.1);
        turn.add("Extra memory", Unit::Percent, 100.0 * extra / before);
        Ok(())
    });
}

/// Takes whole snapshots for at least `seconds`. Returns their peak memory in bytes.
fn keep_saving(running: &Running, generator: &mut Generator, seconds: f64) -> Result<f64> {
    let mut connection = running.connect()?;
    let before = running.resident_bytes()?;
    let mut grown: f64 = 0.0;
    let started = Instant::now();
    while started.elapsed().as_secs_f64() < seconds {
        connection.call(&["BGSAVE"])?;
        while connection.info_number("persistence", "rdb_bgsave_in_progress")? != 0.0 {
            ensure!(!generator.has_ended()?, "the load ended before the snapshot");
            grown = grown.max(running.resident_bytes()? - before);
            rest(POLL_INTERVAL)?;
        }
        let info = connection.call(&["INFO", "persistence"])?;
        ensure!(info.contains("rdb_last_bgsave_status:ok"), "the snapshot failed");
    }
    // The cleanup after a snapshot can stall clients too.
    rest(2 * POLL_INTERVAL)?;
    if running.server == Server::Valkey {
        // Its snapshot is a forked child, which costs the pages that were written meanwhile.
        grown = connection.info_number("persistence", "rdb_last_cow_size")?;
    }
    Ok(grown)
}
