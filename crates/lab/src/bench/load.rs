//! Runs `trefoil bench` against a server, and reads its report. `tools` runs the other generators.

use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use xtask::workspace;

use super::servers::{Running, pinned};
use crate::wait::rest;

/// Reads and writes in equal parts, as `--command` takes it.
pub(super) const MIX: &str = "get:1,set:1";

/// The number of connections in every load, except in the sweep of thread counts.
pub(super) const CONNECTIONS: u32 = 50;

/// A command prefix that gives a program real-time priority, so that it preempts all normal threads
/// on its core.
pub(super) const REALTIME_PRIORITY: [&str; 3] = ["chrt", "--fifo", "1"];

/// The polling interval of a generator that shares its core.
const REST_MICROSECONDS: u32 = 50;

/// The parameters of a load that runs for a fixed duration.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// The value of `--command`.
    pub(super) command: &'static str,
    pub(super) pipeline: u32,
    pub(super) keys: u64,
    pub(super) seconds: f64,
    /// Requests per second in an open loop, or `None` for a closed loop.
    pub(super) rate: Option<f64>,
    /// A command appended to each batch. The batch's latency includes its reply, but it does not
    /// count as a request.
    pub(super) then: Option<&'static str>,
    pub(super) connections: u32,
    pub(super) threads: usize,
    pub(super) warmup_seconds: f64,
    pub(super) core: ClientCore,
}

/// Whether the load generator has its core to itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientCore {
    /// A dedicated core. An open loop spins until a request is due, because sleeping would add the
    /// kernel's wake-up delay to the server's measured latency.
    Own,
    /// A core shared with a follower. The generator sleeps between polls, and preempts the follower
    /// when it wakes.
    SharedWithPriority,
}

impl Load {
    /// A closed loop of single-key SETs.
    pub(super) fn sets(pipeline: u32, keys: u64, seconds: f64) -> Load {
        Load {
            command: "set",
            pipeline,
            keys,
            seconds,
            rate: None,
            then: None,
            connections: CONNECTIONS,
            threads: 1,
            warmup_seconds: seconds / 10.0,
            core: ClientCore::Own,
        }
    }

    /// Sleeps while a new generator connects and warms up, since it discards those latencies.
    pub(super) fn await_warmup(&self) -> Result<()> {
        rest(Duration::from_secs_f64(self.warmup_seconds + 0.2))
    }
}

/// The default size of the generated values, in bytes.
const VALUE_SIZE: &str = "64";

/// A load that consists of a fixed number of requests for one command.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    /// The command, with placeholders that the load generator fills in: `HGET hash __key__`.
    pub(super) command: &'a str,
    pub(super) requests: u64,
    /// The number of distinct keys to substitute for the placeholders.
    pub(super) keys: u64,
    pub(super) pipeline: u32,
    pub(super) connections: u32,
    /// The size of the values in bytes, or a range of sizes such as `8-64`.
    pub(super) value_size: &'static str,
}

impl<'a> Work<'a> {
    /// Uses the default number of connections and the default value size.
    pub(super) fn new(command: &'a str, requests: u64, keys: u64, pipeline: u32) -> Self {
        let (connections, value_size) = (CONNECTIONS, VALUE_SIZE);
        Work { command, requests, keys, pipeline, connections, value_size }
    }
}

/// A pub/sub load on a single channel.
#[derive(Clone, Copy)]
pub(super) struct Audience {
    pub(super) subscribers: u32,
    pub(super) publishers: u32,
    pub(super) pipeline: u32,
    pub(super) messages: u64,
}

/// The result of a load, with any generator.
#[derive(Clone, Copy)]
pub(super) struct Measured {
    /// The number of requests, excluding the warm-up.
    pub(super) requests: f64,
    pub(super) requests_per_second: f64,
    /// Server CPU per request, all threads, in microseconds.
    pub(super) cpu_us: f64,
    /// The load generator's share of its cores, 0 to 1.
    pub(super) generator_share: f64,
}

/// Tail latency, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Tail {
    pub(super) p99_us: f64,
    pub(super) p99_9_us: f64,
    pub(super) max_us: f64,
}

/// A running `trefoil bench`. Dropping it kills the process.
pub(super) struct Generator {
    child: Child,
    shown: String,
}

/// Writes all keys with 64-byte values, and checks that they exist.
pub(super) fn preload(server: &Running, keys: u64) -> Result<()> {
    let keys = keys.to_string();
    spawn(server, &["--preload", "--preload-only", "--keys", &keys])?.finish().map(drop)
}

/// Writes all keys through many connections, which is faster in a cluster.
pub(super) fn preload_cluster(node: &Running, keys: u64) -> Result<()> {
    let work = Work::new("SET __key__ __value__", keys, keys, 16);
    do_work(node, &work, &["--distribution=sequential"]).map(drop)
}

/// Starts a load in the background.
pub(super) fn start(server: &Running, load: &Load) -> Result<Generator> {
    let mut words = vec![
        "--command".to_owned(),
        load.command.to_owned(),
        "--expect-hits".to_owned(),
        format!("--keys={}", load.keys),
        format!("--pipeline={}", load.pipeline),
        format!("--connections={}", load.connections),
        format!("--threads={}", load.threads),
        format!("--seconds={}", load.seconds),
        format!("--warmup={}", load.warmup_seconds),
        format!("--server-pid={}", server.pid()),
    ];
    words.extend(load.then.map(|command| format!("--then={command}")));
    if let Some(rate) = load.rate {
        words.push(format!("--rate={rate}"));
        words.push(match load.core {
            ClientCore::Own => "--spin".to_owned(),
            ClientCore::SharedWithPriority => format!("--rest={REST_MICROSECONDS}"),
        });
    }
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match load.core {
        ClientCore::Own => spawn(server, &words),
        ClientCore::SharedWithPriority => spawn_with(&REALTIME_PRIORITY, server, &words),
    }
}

/// Runs a load to completion.
pub(super) fn run(server: &Running, load: &Load) -> Result<Measured> {
    start(server, load)?.measured()
}

/// Runs a load's warm-up alone, and returns the load without it. The generator does not count the
/// requests of a warm-up, so a counter that is read around a load must not include them either.
pub(super) fn warm_up(server: &Running, load: &Load) -> Result<Load> {
    let rest = Load { warmup_seconds: 0.0, ..*load };
    run(server, &Load { seconds: load.warmup_seconds, ..rest })?;
    Ok(rest)
}

/// Runs the requests in a closed loop. Keys are drawn uniformly, and the same seed yields the same
/// keys.
pub(super) fn work(server: &Running, work: &Work<'_>, seed: u64) -> Result<Measured> {
    do_work(server, work, &["--expect-hits", &format!("--seed={seed}")])
}

/// Sends a command `requests` times over one connection. The placeholders get consecutive keys, so
/// no key repeats.
pub(super) fn fill(server: &Running, command: &'static str, requests: u64) -> Result<()> {
    fill_with(server, command, requests, VALUE_SIZE)
}

/// Like [`fill`], with the given value size or range of sizes in bytes.
pub(super) fn fill_with(
    server: &Running,
    command: &'static str,
    requests: u64,
    value_size: &'static str,
) -> Result<()> {
    let holes = command.matches("__key__").count() + command.matches("__number__").count();
    let keys = requests * holes.max(1) as u64;
    let work = Work { connections: 1, value_size, ..Work::new(command, requests, keys, 100) };
    do_work(server, &work, &["--distribution=sequential"]).map(drop)
}

fn do_work(server: &Running, work: &Work<'_>, more: &[&str]) -> Result<Measured> {
    let options = [
        format!("--requests={}", work.requests),
        format!("--keys={}", work.keys),
        format!("--pipeline={}", work.pipeline),
        format!("--connections={}", work.connections),
        format!("--value-size={}", work.value_size),
        format!("--server-pid={}", server.pid()),
    ];
    let options = options.iter().map(String::as_str).chain(more.iter().copied());
    spawn(server, &options.chain(work.command.split(' ')).collect::<Vec<_>>())?.measured()
}

/// Publishes to one channel. Every subscriber receives every message.
pub(super) fn publish(server: &Running, audience: &Audience, seed: u64) -> Result<Measured> {
    let options = [
        format!("--subscribers={}", audience.subscribers),
        format!("--connections={}", audience.publishers),
        format!("--pipeline={}", audience.pipeline),
        format!("--requests={}", audience.messages),
        format!("--server-pid={}", server.pid()),
        format!("--seed={seed}"),
    ];
    spawn(server, &options.iter().map(String::as_str).collect::<Vec<_>>())?.measured()
}

fn spawn(server: &Running, words: &[&str]) -> Result<Generator> {
    spawn_with(&[], server, words)
}

/// Starts the generator through the wrapper programs in `front`. Each wrapper execs the next
/// program, so the child process is the generator itself.
fn spawn_with(front: &[&str], server: &Running, words: &[&str]) -> Result<Generator> {
    let mut command = pinned(&server.generator_cpus);
    command
        .args(front)
        .arg(&server.generator)
        .args(["bench", "--json", "--timeout=60", &format!("--port={}", server.port)])
        .args(words)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let shown = format!("trefoil bench {}", words.join(" "));
    let child = command.spawn();
    let child = child.with_context(|| format!("cannot start `{}`", workspace::show(&command)))?;
    Ok(Generator { child, shown })
}

impl Generator {
    /// Waits for the generator to exit, and parses its report.
    pub(super) fn measured(self) -> Result<Measured> {
        Ok(self.measured_with_tail()?.0)
    }

    pub(super) fn measured_with_tail(self) -> Result<(Measured, Tail)> {
        let (measured, [p99_us, p99_9_us, max_us]) =
            self.measured_with_latencies(["p99", "p99_9", "max"])?;
        Ok((measured, Tail { p99_us, p99_9_us, max_us }))
    }

    /// Also returns the latencies that have these names in the report, in microseconds.
    pub(super) fn measured_with_latencies<const N: usize>(
        mut self,
        names: [&str; N],
    ) -> Result<(Measured, [f64; N])> {
        let report = self.finish()?;
        let shown = &self.shown;
        let number = |pointer: &str| {
            let value = report.pointer(pointer).and_then(Value::as_f64);
            value.with_context(|| format!("`{shown}` reported no {pointer}"))
        };
        let errors = number("/errors_total")?;
        if errors > 0.0 {
            bail!("`{shown}`: {errors} replies were errors: {}", report["errors"]);
        }
        let measured = Measured {
            requests: number("/requests")?,
            requests_per_second: number("/requests_per_second")?,
            cpu_us: number("/server/cpu_us_per_request")?,
            generator_share: number("/client/core_share_max")?,
        };
        let mut latencies_us = [0.0; N];
        for (latency_us, name) in latencies_us.iter_mut().zip(names) {
            *latency_us = number(&format!("/latency_us/{name}"))?;
        }
        Ok((measured, latencies_us))
    }

    /// Stops the generator early. It still reports the measurements taken so far.
    pub(super) fn interrupt(&self) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::INT)?)
    }

    pub(super) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    fn finish(&mut self) -> Result<Value> {
        // Standard error gets a few lines at most, so its pipe cannot fill while stdout is read.
        let report = std::io::read_to_string(self.child.stdout.take().context("no stdout")?)?;
        let complaint = std::io::read_to_string(self.child.stderr.take().context("no stderr")?)?;
        let status = self.child.wait()?;
        if !status.success() {
            bail!("`{}` failed ({status}): {}", self.shown, complaint.trim());
        }
        serde_json::from_str(&report).with_context(|| format!("`{}` printed no JSON", self.shown))
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        // The process has usually ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
