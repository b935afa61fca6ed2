//! Optional sections about the data types: CPU of their commands, their memory, and pub/sub.
//!
//! A load is a number of requests, not a duration, so that all servers do the same work even where
//! a value grows.

use super::serving::add_memory;
use super::{PIPELINES, TREFOIL_AND_VALKEY};
use crate::bench::figures::Unit;
use crate::bench::load::{self, Audience, CONNECTIONS, Work};
use crate::bench::round::Round;
use crate::bench::servers::Launch;

/// Commands are pipelined, because otherwise the socket calls hide their cost.
const PIPELINE: u32 = 16;

/// Roughly how many simple pipelined requests a server answers per second.
const REQUESTS_PER_SECOND: f64 = 400_000.0;

/// A fixed-window rate limiter.
pub(super) const SCRIPT: &str = "\
local count = redis.call('INCR', KEYS[1])
if count == 1 then
  redis.call('EXPIRE', KEYS[1], ARGV[1])
end
return count";

const XADD: &str = "XADD stream * field __value__";
const HASHES: &str =
    "HSET hash:__key__ name __value__ mail __value__ city __value__ seen 1 count 1";
const HASH: &str = "HSET hash __key__ __value__";
const SET: &str = "SADD set __key__";
const SORTED_SET: &str = "ZADD zset __number__ __key__";

/// The commands that build the data set. Each is sent once for every key of the scale.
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

/// Further commands for the data set, each with a fixed number of requests.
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

/// The measured commands: a label, the command, and its approximate cost relative to a simple one.
const COMMANDS: [(&str, &str, f64); 22] = [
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
    // XREADGROUP consumes exactly the entries that XADD wrote; an empty read fails the sample.
    ("XADD", XADD, 2.0),
    ("XREADGROUP", "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >", 2.0),
    ("PFADD, one dense key", "PFADD visitors __number__:__number__", 1.0),
    ("PFADD, many sparse keys", "PFADD visitors:__key__ __number__", 2.0),
];

/// The data sets whose memory is compared, each in a separate server: a label, the command, and the
/// value size in bytes. Small values get a range of sizes, because each allocator rounds sizes up
/// differently.
const VALUES: [(&str, &str, &str); 5] = [
    ("small hashes of 5 fields", HASHES, "8-64"),
    ("one hash", HASH, "64"),
    ("one set", SET, "64"),
    ("one sorted set", SORTED_SET, "64"),
    ("one stream", XADD, "64"),
];

/// The number of subscribers to the channel.
const SUBSCRIBERS: u32 = 50;

pub(super) fn commands(round: &mut Round<'_>) {
    let plan = round.plan;
    let keys = plan.scale.few_keys;
    let mut sha = String::new();
    let servers = round.each(TREFOIL_AND_VALKEY, "loading", |turn| {
        let running = Launch::new(plan, turn.server).start()?;
        for (command, count) in MANY.map(|command| (command, keys)).into_iter().chain(FEW) {
            load::fill(&running, command, count)?;
        }
        let mut connection = running.connect()?;
        sha = connection.call(&["SCRIPT", "LOAD", SCRIPT])?;
        connection.call(&["XGROUP", "CREATE", "stream", "group", "0", "MKSTREAM"])?;
        Ok(running)
    });
    let evalsha = format!("EVALSHA {sha} 1 limit:__key__ 3600");
    let mut commands: Vec<(&str, &str, f64)> = COMMANDS.to_vec();
    commands.push(("EVALSHA of a rate limiter", &evalsha, 4.0));
    for (name, command, weight) in commands {
        let requests = (REQUESTS_PER_SECOND * plan.scale.seconds / weight) as u64;
        let work = Work::new(command, requests, keys, PIPELINE);
        round.each_running(&servers, name, |turn, running| {
            let cpu_us = load::work(running, &work, turn.round.into())?.cpu_us;
            turn.add(&format!("CPU per request, pipeline {PIPELINE}"), Unit::Microseconds, cpu_us);
            Ok(())
        });
    }
}

pub(super) fn memory(round: &mut Round<'_>) {
    let plan = round.plan;
    for (name, command, value_size) in VALUES {
        round.each(TREFOIL_AND_VALKEY, name, |turn| {
            let running = Launch::new(plan, turn.server).start()?;
            load::fill_with(&running, command, plan.scale.keys, value_size)?;
            add_memory(turn, name, &running)
        });
    }
}

/// CPU is counted until every subscriber has received every message.
pub(super) fn pub_sub(round: &mut Round<'_>) {
    let plan = round.plan;
    let servers =
        round.each(TREFOIL_AND_VALKEY, "starting", |turn| Launch::new(plan, turn.server).start());
    let metric = format!("CPU per message to {SUBSCRIBERS} subscribers");
    for publishers in [1, CONNECTIONS] {
        for pipeline in PIPELINES {
            let messages = (plan.scale.seconds * 5_000.0) as u64 * u64::from(pipeline);
            let audience = Audience { subscribers: SUBSCRIBERS, publishers, pipeline, messages };
            let workload = format!("{publishers} publishing, pipeline {pipeline}");
            round.each_running(&servers, &workload, |turn, running| {
                let cpu_us = load::publish(running, &audience, turn.round.into())?.cpu_us;
                turn.add(&metric, Unit::Microseconds, cpu_us);
                Ok(())
            });
        }
    }
}
