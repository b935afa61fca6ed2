//! Application workloads that cost Trefoil unusually much in some mode. They are not in the median.

use std::time::Duration;

use anyhow::Result;

use super::applications::{GROUPS, Script, pipelined};
use super::deployment::{Deployment, Deployments, cpu_per_command};
use super::traffic::Traffic;
use super::{scatter, value, with_elements};
use crate::bench::load::CONNECTIONS;
use crate::bench::round::Round;
use crate::wait::wait_until;

const MERGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The members in each command that builds the large set.
const CHUNK: u64 = 500;

/// The requests that each limiter's window holds.
const WINDOW_REQUESTS: u64 = 10;

/// The keys of each type that all nodes write.
const SHARED_KEYS: u64 = 32;

/// Takes the time, the length of the window and the limit.
const SLIDING_WINDOW: Script = Script {
    sha: "ed8833fe7bc1b68d947108bd803bf8e36eb67caf",
    text: "\
local now = tonumber(ARGV[1])
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - tonumber(ARGV[2]))
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[3]) then
  return 0
end
redis.call('ZADD', KEYS[1], now, 'request:' .. ARGV[1])
redis.call('PEXPIRE', KEYS[1], 3600000)
return 1",
};

/// Adds a job as BullMQ does. Takes its header in MessagePack, its data, and its options in
/// MessagePack.
const ADD_JOB: Script = Script {
    sha: "36ecfd6bb85200a3b2abaf4aee9d134f9167d6b3",
    text: "\
local counter, settings, waiting, wakeup, events = unpack(KEYS)
local prefix, name, created = unpack(cmsgpack.unpack(ARGV[1]))
local options = cmsgpack.unpack(ARGV[3])
local id = redis.call('INCR', counter)
local job = prefix .. id
if redis.call('EXISTS', job) == 1 then
  return redis.error_reply('the job exists')
end
redis.call('HSET', job, 'name', name, 'data', ARGV[2], 'options', cjson.encode(options),
  'created', created, 'delay', options.delay or 0, 'priority', options.priority or 0)
local kept = redis.call('HGET', settings, 'events') or 1000
local function announce(event)
  redis.call('XADD', events, 'MAXLEN', '~', kept, '*', 'event', event, 'job', id)
end
announce('added')
redis.call('LPUSH', waiting, id)
if redis.call('HEXISTS', settings, 'paused') == 0 then
  redis.call('ZADD', wakeup, 0, 'ready')
end
announce('waiting')
return id",
};

/// `{"attempts": 3, "backoff": {"type": "exponential", "delay": 1000}}` in MessagePack.
const JOB_OPTIONS: &str = "\u{82}\u{a8}attempts\u{3}\u{a7}backoff\
                           \u{82}\u{a4}type\u{ab}exponential\u{a5}delay\u{cd}\u{3}\u{e8}";

pub(super) fn measure(round: &mut Round<'_>, deployments: &Deployments) {
    let commands = round.plan.scale.workload_commands();
    let keys = commands / 100;
    let members = round.plan.scale.few_keys;
    let chunk = |chunk| with_elements("SADD pool", CHUNK, |at| format!("old:{chunk}:{at}"));
    let large_set = Traffic::new(1, 4, (0..members / CHUNK).map(chunk));
    deployments.prepare(round, |deployment| {
        SLIDING_WINDOW.load(deployment)?;
        ADD_JOB.load(deployment)?;
        large_set.send(deployment.port())
    });

    let pops = pipelined(commands, keys, |step, _| format!("SADD pool new:{step}\nSPOP pool"));
    deployments.measure_cpu(round, "SADD and SPOP", &pops);
    // The step's number serves as the clock, so that the work does not depend on a server's speed.
    let limiter = pipelined(commands / 2, keys, |step, key| {
        let window = keys * WINDOW_REQUESTS;
        format!("EVALSHA {} 1 window:{key} {step} {window} 100", SLIDING_WINDOW.sha)
    });
    deployments.measure_cpu(round, "sliding window", &limiter);
    let visits = pipelined(commands, keys, |step, key| format!("PFADD visitors:{key} user:{step}"));
    deployments.measure_cpu(round, "sparse PFADD", &visits);
    deployments.measure_cpu(round, "job script", &pipelined(commands / 8, GROUPS, add_job));

    let shared = pipelined(commands, SHARED_KEYS, write_shared_keys);
    let measure = |deployment: &Deployment, permit| {
        let ports: Vec<u16> = deployment.nodes.iter().map(|node| node.port).collect();
        deployment.cpu_seconds(|| {
            let _permit = permit;
            shared.spread_over(&ports)?;
            delete_shared_keys(deployment)
        })
    };
    deployments.each(round, "shared keys", measure, cpu_per_command(&shared));
    beside_idle_connections(round, deployments);
}

/// Unpipelined SETs, on a node that also has many connections which send nothing.
fn beside_idle_connections(round: &mut Round<'_>, deployments: &Deployments) {
    let scale = &round.plan.scale;
    let commands = scale.workload_commands();
    let set = |step| format!("SET key:{} {}", scatter(step, commands / 10), value(step, 64));
    let traffic = Traffic::new(CONNECTIONS as usize, 1, (0..commands).map(set));
    // The permit is kept to the end, so that only one deployment's connections are open at a time.
    let measure = |deployment: &Deployment, _permit| {
        let _idle = deployment.first().idle_connections(scale.idle_connections())?;
        deployment.cpu_seconds(|| traffic.send(deployment.port()))
    };
    deployments.each(round, "idle connections", measure, cpu_per_command(&traffic));
}

fn add_job(step: u64, queue: u64) -> String {
    let prefix = format!("{{jobs:{queue:02}}}:");
    let keys = ["id", "settings", "waiting", "wakeup", "events"].map(|key| prefix.clone() + key);
    // An array of the prefix, which has 10 bytes, the job's name and a 32-bit time.
    let header = format!("\u{93}\u{aa}{prefix}\u{a5}email\u{ce}kI\u{d2}\u{1}");
    let data = format!(r#"{{"user":{step},"text":"{}"}}"#, value(step, 100));
    format!("EVALSHA {} 5 {} {header} {data} {JOB_OPTIONS}", ADD_JOB.sha, keys.join(" "))
}

fn write_shared_keys(step: u64, key: u64) -> String {
    let data = value(step, 64);
    format!(
        "SET shared:string:{key} {data}\nINCR shared:counter:{key}\n\
         HSET shared:hash:{key} f{} {data}",
        step % 5
    )
}

/// Siblings keep their CRDT metadata until a write that has observed them all. The first node
/// therefore deletes the keys once it has a final write from every node.
fn delete_shared_keys(deployment: &Deployment) -> Result<()> {
    let mut first = deployment.nodes[0].connect()?;
    for node in &deployment.nodes {
        let marker = format!("finished:{}", node.port);
        node.connect()?.call(&["SET", &marker, "1"])?;
        wait_until("the first node has merged the shared keys", MERGE_TIMEOUT, || {
            Ok((first.call(&["EXISTS", &marker])? == "1").then_some(()))
        })?;
    }
    let delete =
        |key| format!("DEL shared:string:{key}\nDEL shared:counter:{key}\nDEL shared:hash:{key}");
    Traffic::new(1, SHARED_KEYS as usize, (0..SHARED_KEYS).map(delete)).send(deployment.port())
}
