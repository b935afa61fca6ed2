//! Server CPU of a short Lua script, stream commands and PFADD.

use anyhow::{Context, Result};

use super::types::{in_turns, start_all, stop_all};
use super::{Plan, Section};
use crate::bench::figures::Figures;
use crate::bench::load::{self, Work};
use crate::bench::servers::Server;

/// A fixed-window rate limiter.
pub(in crate::bench) const SCRIPT: &str = "\
local count = redis.call('INCR', KEYS[1])
if count == 1 then
  redis.call('EXPIRE', KEYS[1], ARGV[1])
end
return count";

pub(super) const XADD: &str = "XADD stream * field __value__";

const PIPELINE: u32 = 16;

/// Requests in one sample, per second of the scale's duration.
const REQUESTS_PER_SECOND: f64 = 150_000.0;

/// Measures each command, alternating between the servers.
pub(super) fn commands(plan: &Plan, servers: &[Server], into: &mut Figures) -> Result<()> {
    let running = start_all(plan, servers)?;
    let mut sha = String::new();
    for (_, server) in &running {
        let mut connection = server.connect()?;
        sha = connection.call(&["SCRIPT", "LOAD", SCRIPT])?;
        connection.call(&["XGROUP", "CREATE", "stream", "group", "0", "MKSTREAM"])?;
    }
    let evalsha = format!("EVALSHA {sha} 1 limit:__key__ 3600");
    // XREADGROUP consumes exactly the entries that XADD wrote; an empty read fails the run.
    let commands = [
        ("EVALSHA", evalsha.as_str()),
        ("XADD", XADD),
        ("XREADGROUP", "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >"),
        ("PFADD, one dense key", "PFADD visitors __number__:__number__"),
        ("PFADD, many sparse keys", "PFADD visitors:__key__ __number__"),
    ];
    let requests = (REQUESTS_PER_SECOND * plan.scale.seconds) as u64;
    for (name, command) in commands {
        let work = Work::new(command, requests, plan.scale.working_keys, PIPELINE);
        let row = format!("{name}, pipeline {PIPELINE}: server CPU");
        in_turns(&running, |server, running, turn| {
            let measured = load::work(running, &work, turn).context(row.clone())?;
            into.add(Section::ScriptsStreams, &row, "us/request", server, measured.cpu_us);
            Ok(())
        })?;
    }
    stop_all(running)
}
