//! Measures the full sync of an empty follower while the leader takes writes at a fixed rate.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::pair::Pair;
use crate::bench::figures::Unit;
use crate::bench::load::{self, ClientCore, Load};
use crate::bench::round::{Round, Turn};
use crate::bench::sections::{TREFOIL_AND_VALKEY, keys_label};
use crate::bench::servers::{Running, Server};

/// An upper bound on the load's duration. The load stops as soon as the follower has caught up.
const LONGEST_SECONDS: f64 = 150.0;

/// Enough writes to fill the first log segment, so that a snapshot can free it.
const WRITES_MIN: u64 = 1_000_000;

/// How often the leader's memory is sampled.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Trefoil sends an existing snapshot and the log after it, whereas Valkey has to create one.
pub(in crate::bench::sections) fn full_sync(round: &mut Round<'_>) {
    round.each(TREFOIL_AND_VALKEY, &keys_label(round.plan.scale.keys), measure);
}

fn measure(turn: &mut Turn<'_>) -> Result<()> {
    let (server, scale) = (turn.server, &turn.plan.scale);
    let pair = Pair::apart(turn.plan, server)?;
    for _ in 0..WRITES_MIN.div_ceil(scale.keys) {
        load::preload(&pair.leader, scale.keys)?;
    }
    if server.is_trefoil() {
        trim_log(&pair.leader)?;
    }
    let load = Load {
        rate: Some(scale.rate.into()),
        core: ClientCore::SharedWithPriority,
        warmup_seconds: 0.2,
        ..Load::sets(1, scale.keys, LONGEST_SECONDS)
    };
    let generator = load::start(&pair.leader, &load)?;
    load.await_warmup()?;
    let (seconds, grown) = join_and_watch(&pair, server)?;
    generator.interrupt()?;
    let (_, tail) = generator.measured_with_tail()?;
    if pair.leader.connect()?.info_number("stats", "sync_full")? == 0.0 {
        bail!("the follower got the log, not a snapshot");
    }
    turn.add("Until the follower has caught up", Unit::Seconds, seconds);
    turn.add("Leader's extra memory", Unit::Megabytes, grown / 1e6);
    turn.add_tail("SET on the leader", tail);
    Ok(())
}

/// Makes the leader trim its log. If the log still began with its first record, the leader would
/// send the log instead of a snapshot.
fn trim_log(leader: &Running) -> Result<()> {
    let mut connection = leader.connect()?;
    connection.call(&["CONFIG", "SET", "max-retained-log", "1mb"])?;
    connection.call(&["SAVE"]).map(drop)
}

/// Attaches the follower. Returns the seconds that it took to catch up, and the leader's peak
/// memory growth in bytes.
fn join_and_watch(pair: &Pair, server: Server) -> Result<(f64, f64)> {
    let before = pair.leader.resident_bytes()?;
    std::thread::scope(|scope| {
        let began = Instant::now();
        let sync = scope.spawn(move || -> Result<f64> {
            pair.join()?;
            pair.await_caught_up()?;
            Ok(began.elapsed().as_secs_f64())
        });
        let mut most = before;
        while !sync.is_finished() {
            most = most.max(pair.leader.resident_bytes()?);
            std::thread::sleep(LOOK_EVERY);
        }
        let seconds = sync.join().expect("waiting for a follower does not panic")?;
        let copied = if server == Server::Valkey { copied_on_write(&pair.leader)? } else { 0.0 };
        Ok((seconds, most - before + copied))
    })
}

/// The copy-on-write bytes of Valkey's forked child: the pages that were modified while it sent the
/// snapshot.
fn copied_on_write(leader: &Running) -> Result<f64> {
    let mut connection = leader.connect()?;
    connection.info_number("persistence", "rdb_last_cow_size").context("the child's memory")
}
