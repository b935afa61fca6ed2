//! Runs the load generators of other projects, and parses their output.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use xtask::{peers, workspace};

use super::load::{CONNECTIONS, Load, Measured, Tail};
use super::process::Stat;
use super::servers::{Running, pinned};

/// These tools wait forever for a stuck server, so they are killed when they are this late.
const GRACE_SECONDS: f64 = 45.0;

/// memcaslap's workload: 16-byte keys, 64-byte values, 10% `set` and 90% `get`.
const MEMCASLAP_CONFIG: &str = "key\n16 16 1\nvalue\n64 64 1\ncmd\n0 0.1\n1 0.9\n";

/// A tool's output, and the CPU time that was used while it ran.
struct Finished {
    text: String,
    server_seconds: f64,
    /// The tool's CPU time divided by its running time.
    busy_cores: f64,
}

impl Finished {
    fn measured(&self, requests: f64, requests_per_second: f64, threads: usize) -> Measured {
        let cpu_us = self.server_seconds * 1e6 / requests;
        let generator_share = self.busy_cores / threads as f64;
        Measured { requests, requests_per_second, cpu_us, generator_share }
    }

    fn unexpected(&self) -> String {
        format!("the load generator printed no result: {:?}", self.text)
    }
}

fn run(server: &Running, load: &Load, program: &Path, words: &[String]) -> Result<Finished> {
    // redis-benchmark retries a refused connection forever.
    server.probe().context("the server does not answer")?;
    let timeout = (2.0 * load.seconds + GRACE_SECONDS).ceil().to_string();
    let cpu_seconds = || -> Result<(f64, f64)> {
        Ok((Stat::of(server.pid())?.own_seconds, Stat::of(std::process::id())?.children_seconds))
    };
    let mut command = pinned(&server.generator_cpus);
    command.args(["timeout", "--foreground", "--verbose", "--signal=KILL", timeout.as_str()]);
    command.args(["setpriv", "--pdeathsig", "KILL"]).arg(program).args(words);
    let (before, started) = (cpu_seconds()?, Instant::now());
    let text = workspace::output_of(&mut command)?;
    let (seconds, after) = (started.elapsed().as_secs_f64(), cpu_seconds()?);
    let (server_seconds, busy_cores) = (after.0 - before.0, (after.1 - before.1) / seconds);
    Ok(Finished { text, server_seconds, busy_cores })
}

/// The options that redis-benchmark and valkey-benchmark share, followed by `more`.
fn resp_words(server: &Running, load: &Load, more: &str) -> Vec<String> {
    let Load { command, pipeline, keys, .. } = load;
    let port = server.port;
    let line =
        format!("-p {port} -c {CONNECTIONS} -d 64 -t {command} -P {pipeline} -r {keys} {more}");
    line.split(' ').map(str::to_owned).collect()
}

/// Runs a closed loop with redis-benchmark. It takes a request count and no duration, so a short
/// run, which is also the warm-up, estimates the count. A run that ends too early is repeated.
pub(super) fn redis_benchmark(server: &Running, load: &Load) -> Result<Measured> {
    let program = peers::redis_benchmark()?;
    let once = |requests: f64| -> Result<Measured> {
        // Whole batches on every connection, so that the count is exact.
        let batch = f64::from(load.pipeline * CONNECTIONS);
        let requests = (requests / batch).ceil() * batch;
        let words = resp_words(server, load, &format!("--csv -n {requests}"));
        let finished = run(server, load, &program, &words)?;
        let rate = csv_rate(&finished.text).with_context(|| finished.unexpected())?;
        Ok(finished.measured(requests, rate, 1))
    };
    let mut measured = once(load.seconds * 4_000.0 * f64::from(load.pipeline).sqrt())?;
    for _ in 0..5 {
        measured = once(measured.requests_per_second * load.seconds)?;
        if measured.requests / measured.requests_per_second >= load.seconds * 2.0 / 3.0 {
            return Ok(measured);
        }
    }
    bail!("the throughput kept rising by half between runs of redis-benchmark")
}

fn csv_rate(text: &str) -> Option<f64> {
    let rate: f64 = text.lines().last()?.split('"').nth(3)?.parse().ok()?;
    (rate.is_finite() && rate > 0.0).then_some(rate)
}

/// Runs valkey-benchmark at the load's rate. Returns the rate that it reached, and the latency.
pub(super) fn valkey_benchmark(server: &Running, load: &Load) -> Result<(f64, Tail)> {
    let rate = load.rate.context("valkey-benchmark is only used at a fixed rate")?;
    let more = format!("--rps {rate} --warmup 1 --duration {} --precision 3", load.seconds.ceil());
    let program = peers::benchmarked_valkey("valkey-benchmark")?;
    let finished = run(server, load, &program, &resp_words(server, load, &more))?;
    rate_and_tail(&finished.text).with_context(|| finished.unexpected())
}

/// The summary has p99. For p99.9, the nearest step of the distribution is 99.902%.
fn rate_and_tail(text: &str) -> Option<(f64, Tail)> {
    let (_, distribution) = text.split_once("Latency by percentile distribution:")?;
    let mut steps = distribution.lines().filter_map(|line| line.split_once("% <= "));
    let (_, step) = steps.find(|(percent, _)| percent.parse::<f64>().is_ok_and(|it| it >= 99.9))?;
    let p99_9_ms: f64 = step.split(' ').next()?.parse().ok()?;
    let (_, summary) = distribution.split_once("latency summary (msec):")?;
    let mut lines = summary.trim_start().lines();
    let mut columns = lines.next()?.split_whitespace().zip(lines.next()?.split_whitespace());
    let p99_ms: f64 = columns.find(|(name, _)| *name == "p99")?.1.parse().ok()?;
    let max_ms: f64 = columns.find(|(name, _)| *name == "max")?.1.parse().ok()?;
    let tail = Tail { p99_us: p99_ms * 1e3, p99_9_us: p99_9_ms * 1e3, max_us: max_ms * 1e3 };
    Some((number_after(text, "throughput summary:")?, tail))
}

/// Runs memcaslap over the text protocol. It cannot pipeline, so `load.pipeline` is the number of
/// keys in each `get`, and every key counts as a request.
pub(super) fn memcaslap(server: &Running, load: &Load) -> Result<Measured> {
    let config = server.folder.join("memcaslap.conf");
    std::fs::write(&config, MEMCASLAP_CONFIG)?;
    let words = [
        format!("--servers=127.0.0.1:{}", server.memcache_port),
        format!("--threads={}", load.threads),
        format!("--concurrency={}", load.connections),
        format!("--time={}s", load.seconds.ceil()),
        format!("--division={}", load.pipeline),
        format!("--cfg_cmd={}", config.display()),
    ];
    let finished = run(server, load, &peers::memcaslap()?, &words)?;
    let number = |label| number_after(&finished.text, label).with_context(|| finished.unexpected());
    let (misses, requests) = (number("get_misses:")?, number("Ops:")?);
    ensure!(misses == 0.0, "memcaslap missed {misses} keys that it had written");
    ensure!(number("cmd_get:")? > 0.0, "memcaslap read nothing: {:?}", finished.text);
    Ok(finished.measured(requests, number("TPS:")?, load.threads))
}

fn number_after(text: &str, label: &str) -> Option<f64> {
    text.rsplit_once(label)?.1.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_comes_from_the_summary_and_the_distribution() {
        let text = "RPS Summary:\n  avg p99\n  1.0 2.0\n\n\
            Latency by percentile distribution:\n\
            99.805% <= 4.000 milliseconds (cumulative count 10403)\n\
            99.902% <= 5.500 milliseconds (cumulative count 10412)\n\
            100.000% <= 9.000 milliseconds (cumulative count 10422)\n\n\
            Summary:\n  throughput summary: 10408.25 requests per second\n  \
            latency summary (msec):\n   avg   min   p50   p95   p99   max\n \
            1.407 0.016 0.767 1.407 2.250 9.000";
        let tail = Tail { p99_us: 2_250.0, p99_9_us: 5_500.0, max_us: 9_000.0 };
        assert_eq!(rate_and_tail(text), Some((10_408.25, tail)));
        assert_eq!(rate_and_tail("Error: connection refused"), None);
    }

    #[test]
    fn a_rate_must_be_a_positive_number() {
        assert_eq!(csv_rate("\"test\",\"rps\"\n\"SET\",\"9958.50\",\"2.068\""), Some(9_958.5));
        assert_eq!(csv_rate("\"SET\",\"inf\""), None);
        assert_eq!(csv_rate("\"test\",\"rps\""), None);
    }
}
