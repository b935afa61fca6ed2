//! Trefoil without persistence against memcached, both over the memcached text protocol.

use super::serving::add_memory;
use super::{CACHES, keys_label};
use crate::bench::figures::Unit;
use crate::bench::load::Load;
use crate::bench::round::Round;
use crate::bench::servers::{Durability, Launch};
use crate::bench::tools;
use crate::wait::rest;

pub(super) fn measure(round: &mut Round<'_>) {
    let plan = round.plan;
    let keys = plan.scale.keys;
    let servers = round.each(CACHES, "loading", |turn| {
        let launch = Launch { durability: Durability::None, ..Launch::new(plan, turn.server) };
        let running = launch.start()?;
        add_memory(turn, "empty", &running)?;
        running.preload_memcache(keys)?;
        // memcached is still growing its hash table, one doubling at a time.
        rest(3 * plan.scale.settling_time())?;
        add_memory(turn, &keys_label(keys), &running)?;
        Ok(running)
    });
    for (workload, batch) in [("1 key per get", 1), ("16 keys per get", 16)] {
        let load = Load::sets(batch, keys, plan.scale.seconds);
        round.each_running(&servers, workload, |turn, running| {
            let measured = tools::memcaslap(running, &load)?;
            turn.add("CPU per request", Unit::Microseconds, measured.cpu_us);
            turn.add_throughput("Throughput", &measured);
            Ok(())
        });
    }
}
