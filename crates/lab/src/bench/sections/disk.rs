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
    let load = Load { command: MIX, rate, ..Load::sets(1, scale.keys, 3.0 * scale.seconds) };
    round.each(TREFOIL_AND_VALKEY, "continuous BGSAVE", |turn| {
        let running = filled(&Launch::new(plan, turn.server), scale.keys)?;
        let (_, without) = load::start(&running, &load)?.measured_with_tail()?;
        turn.add_for("no snapshot", "p99", Unit::Microseconds, without.p99_us);

        let before = running.resident_bytes()?;
        let mut generator = load::start(&running, &load)?;
        let extra = keep_saving(&running, &mut generator)?;
        turn.add("p99", Unit::Microseconds, generator.measured_with_tail()?.1.p99_us);
        turn.add("Extra memory", Unit::Percent, 100.0 * extra / before);
        Ok(())
    });
}

/// Starts one snapshot after another until the load ends. Returns their peak memory in bytes.
fn keep_saving(running: &Running, generator: &mut Generator) -> Result<f64> {
    let mut connection = running.connect()?;
    let before = running.resident_bytes()?;
    let mut grown: f64 = 0.0;
    let mut started = 0;
    while !generator.has_ended()? {
        if connection.info_number("persistence", "rdb_bgsave_in_progress")? == 0.0 {
            connection.call(&["BGSAVE"])?;
            started += 1;
        }
        grown = grown.max(running.resident_bytes()? - before);
        rest(POLL_INTERVAL)?;
    }
    ensure!(started > 0, "the load ended before a snapshot began");
    if running.server == Server::Valkey {
        // Its snapshot is a forked child, which costs the pages that were written meanwhile.
        while connection.info_number("persistence", "rdb_bgsave_in_progress")? != 0.0 {
            rest(POLL_INTERVAL)?;
        }
        grown = connection.info_number("persistence", "rdb_last_cow_size")?;
    }
    Ok(grown)
}
