//! Sections about the classic types: server CPU of their commands, memory of their values, messages to
//! subscribers.
//!
//! Within a round the servers take turns load by load, so that what changes on the machine within seconds
//! hits all of them. A load is a number of requests, not a time: all do the same work, also where a value
//! grows by it.

use anyhow::{Context, Result};

use super::scripts_streams::XADD;
use super::{EVERY_SECOND, Plan, Section};
use crate::bench::figures::Figures;
use crate::bench::load::{self, Audience, CONNECTIONS, Work};
use crate::bench::servers::{Running, Server};

/// Requests on the way per connection, and how many requests take a second, about.
const PIPELINES: [(u32, f64); 2] = [(1, 50_000.0), (16, 400_000.0)];

/// Turns of each server and row within a round.
const TURNS: u64 = 3;

const HASHES: &str =
    "HSET hash:__key__ name __value__ mail __value__ city __value__ seen 1 count 1";
const HASH: &str = "HSET hash __key__ __value__";
const SET: &str = "SADD set __key__";
const SORTED_SET: &str = "ZADD zset __number__ __key__";

/// What the servers hold, made by one request for each of the scale's keys.
const MANY: [&str; 9] = [
    "SET __key__ __value__",
    "SET counter:__key__ 1000",
    HASHES,
    "SADD set:__key__ red green blue black white",
    "ZADD zset:__key__ 1 red 2 green 3 blue 4 black 5 white",
    HASH,
    SET,
    SORTED_SET,
    "RPUSH list __value__",
];

/// The same by so many requests.
const FEW: [(&str, u64); 4] = [
    ("RPUSH hundred:list __value__", 100),
    ("ZADD hundred:zset __number__ __key__", 100),
    ("SADD hundred:set __number__", 100),
    ("SADD thousand:set __number__", 1_000),
];

const MSET: &str = concat!(
    "MSET __key__ __value__ __key__ __value__ __key__ __value__ __key__ __value__ __key__ __value__",
    " __key__ __value__ __key__ __value__ __key__ __value__ __key__ __value__ __key__ __value__"
);

/// Rows: what is shown, what is sent, and how many times as long as most it takes, about.
const COMMANDS: [(&str, &str, f64); 18] = [
    ("INCR", "INCR counter:__key__", 1.0),
    ("MSET of 10", MSET, 5.0),
    ("HSET, small hashes", "HSET hash:__key__ city __value__", 1.0),
    ("HSET, one large key", HASH, 2.0),
    ("HGET, small hashes", "HGET hash:__key__ city", 1.0),
    ("HGET, one large key", "HGET hash __key__", 1.0),
    ("LPUSH", "LPUSH list __value__", 1.0),
    ("LPOP", "LPOP list", 1.0),
    ("SADD, small sets", "SADD set:__key__ __key__", 1.0),
    ("SADD, one large key", "SADD set __number__:__number__", 2.0),
    ("SISMEMBER, small sets", "SISMEMBER set:__key__ blue", 1.0),
    ("SISMEMBER, one large key", "SISMEMBER set __key__", 1.0),
    ("ZADD, small sorted sets", "ZADD zset:__key__ __number__ blue", 1.0),
    ("ZADD, one large key", SORTED_SET, 4.0),
    ("ZRANGEBYSCORE of 10", "ZRANGEBYSCORE zset __number__ +inf LIMIT 0 10", 2.0),
    ("LRANGE 100", "LRANGE hundred:list 0 99", 10.0),
    ("ZRANGE 100", "ZRANGE hundred:zset 0 99", 10.0),
    ("SINTER of 100 and 1,000", "SINTER hundred:set thousand:set", 10.0),
];

/// Values whose memory is compared, each alone in its server, and the bytes of what they hold. Of small values each
/// allocator rounds each size up differently, so they have all sizes.
const VALUES: [(&str, &str, &str); 5] = [
    ("small hashes of 5 fields", HASHES, "8-64"),
    ("one hash", HASH, "64"),
    ("one set", SET, "64"),
    ("one sorted set", SORTED_SET, "64"),
    ("one stream", XADD, "64"),
];

/// Who listens to a channel.
const SUBSCRIBERS: u32 = 50;

/// CPU of the commands.
pub(super) fn commands(plan: &Plan, servers: &[Server], into: &mut Figures) -> Result<()> {
    let running = start_all(plan, servers)?;
    for (_, server) in &running {
        for command in MANY {
            load::fill(server, command, plan.scale.working_keys)?;
        }
        for (command, count) in FEW {
            load::fill(server, command, count)?;
        }
    }
    for (name, command, weight) in COMMANDS {
        for (pipeline, per_second) in PIPELINES {
            let requests = per_second * plan.scale.seconds / weight / TURNS as f64;
            let (requests, keys) = (requests as u64, plan.scale.working_keys);
            let work = Work::new(command, requests, keys, pipeline);
            let row = format!("{name}, pipeline {pipeline}: server CPU");
            in_turns(&running, |server, running, turn| {
                let measured = load::work(running, &work, turn).context(row.clone())?;
                into.add(Section::Types, &row, "us/request", server, measured.cpu_us);
                Ok(())
            })?;
        }
    }
    stop_all(running)
}

/// Memory of large values, and of many small ones.
pub(super) fn memory(plan: &Plan, server: Server, into: &mut Figures) -> Result<()> {
    for (name, command, value_size) in VALUES {
        let running = plan.fresh(server, EVERY_SECOND)?;
        load::fill_with(&running, command, plan.scale.keys, value_size)?;
        let megabytes = running.resident_bytes()? / 1e6;
        let row = format!("{name}: resident memory");
        into.add(Section::TypesMemory, &row, "MB", server, megabytes);
        running.stop()?;
    }
    Ok(())
}

/// Messages that subscribers get for a second of the server's CPU.
pub(super) fn fan_out(plan: &Plan, servers: &[Server], into: &mut Figures) -> Result<()> {
    let running = start_all(plan, servers)?;
    for publishers in [1, 10, CONNECTIONS] {
        for (pipeline, _) in PIPELINES {
            let messages = (plan.scale.seconds * 2_000.0) as u64 * u64::from(pipeline);
            let audience = Audience { subscribers: SUBSCRIBERS, publishers, pipeline, messages };
            let row =
                format!("{publishers} publishers, pipeline {pipeline}: messages per CPU second");
            in_turns(&running, |server, running, turn| {
                let cpu_us = load::publish(running, &audience, turn)?.cpu_us;
                let messages = f64::from(SUBSCRIBERS) * 1e6 / cpu_us;
                into.add(Section::FanOut, &row, "messages/s", server, messages);
                Ok(())
            })?;
        }
    }
    stop_all(running)
}

pub(super) fn start_all(plan: &Plan, servers: &[Server]) -> Result<Vec<(Server, Running)>> {
    servers.iter().map(|&server| Ok((server, plan.fresh(server, EVERY_SECOND)?))).collect()
}

pub(super) fn stop_all(running: Vec<(Server, Running)>) -> Result<()> {
    running.into_iter().try_for_each(|(_, running)| running.stop())
}

/// Each turn begins with another server.
pub(super) fn in_turns(
    running: &[(Server, Running)],
    mut measure: impl FnMut(Server, &Running, u64) -> Result<()>,
) -> Result<()> {
    for turn in 0..TURNS {
        for at in 0..running.len() {
            let (server, running) = &running[(at + turn as usize) % running.len()];
            measure(*server, running, turn).with_context(|| server.to_string())?;
        }
    }
    Ok(())
}
