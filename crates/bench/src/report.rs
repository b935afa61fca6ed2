//! The result of a run, which `--json` prints and the table is rendered from.
//!
//! Field names are part of the interface, because scripts read them. Latencies are in microseconds.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;
use trefoil_platform::sample::{spent_ns, tick_ns};

use crate::args::Arrival;
use crate::drive::Outcome;
use crate::plan::{ClosingTime, Length, Plan, Waiting};
use crate::stats::Stats;

/// A client thread that uses more than this share of its core is the bottleneck.
const CLIENT_CPU_SHARE_HIGH: f64 = 0.9;

/// The result of one run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// The effective settings.
    pub config: ConfigReport,
    /// What `--preload` did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preload: Option<PreloadReport>,
    /// The number of measured requests that were answered, including those answered with an error.
    pub requests: u64,
    /// From the start of measuring to the last reply.
    pub elapsed_seconds: f64,
    /// `requests` / `elapsed_seconds`.
    pub requests_per_second: f64,
    /// The time to the reply from sending, or in an open loop from the scheduled time.
    pub latency_us: Latency,
    /// Nulls in replies, at any depth: misses of GET and MGET, empty pops.
    pub misses: u64,
    /// Error replies.
    pub errors_total: u64,
    /// Error replies by message. Messages beyond the first 32 distinct ones share one entry.
    pub errors: BTreeMap<String, u64>,
    /// Bytes of requests.
    pub bytes_sent: u64,
    /// Bytes of replies.
    pub bytes_received: u64,
    /// The load generator's own CPU usage.
    pub client: ClientCost,
    /// The server's CPU and memory usage, with `--server-pid`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerCost>,
    /// How well the schedule was kept, with `--rate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_loop: Option<OpenLoopReport>,
    /// Whether Ctrl-C ended the run early.
    pub interrupted: bool,
    /// Reasons why the figures may be unreliable, as sentences.
    pub warnings: Vec<String>,
    /// Why the run counts as failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// Settings of a run.
#[derive(Debug, Clone, Serialize)]
pub struct ConfigReport {
    /// host:port.
    pub server: String,
    /// Protocol version.
    pub resp: u8,
    /// Database number.
    pub db: u32,
    /// Command templates with their weights.
    pub commands: String,
    /// Size of the key space.
    pub keys: u64,
    /// The key distribution, in the syntax of `--distribution`.
    pub distribution: String,
    /// The value size, in the syntax of `--value-size`.
    pub value_size: String,
    /// Connections over all threads.
    pub connections: u32,
    /// Client threads.
    pub threads: u32,
    /// Requests per batch.
    pub pipeline: u32,
    /// The number of subscriber connections, in addition to the publishers. Each received every
    /// message.
    pub subscribers: u32,
    /// The command after each batch, which is not counted as a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closing: Option<String>,
    /// Whether that command is sent after the batch's replies, instead of in the same write.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub closing_apart: bool,
    /// The random seed.
    pub seed: u64,
    /// The length of the warm-up, in seconds.
    pub warmup_s: f64,
    /// The requested duration, if the run is limited by time.
    pub seconds: Option<f64>,
    /// The requested number of requests, if the run is limited by count.
    pub requests: Option<u64>,
    /// Whether a miss fails the run.
    pub expect_hits: bool,
}

impl ConfigReport {
    /// The settings of `plan`, without the password.
    pub(crate) fn of(plan: &Plan) -> ConfigReport {
        let load = &plan.load;
        ConfigReport {
            server: plan.target.address(),
            resp: plan.target.resp,
            db: plan.target.db,
            commands: load.mix.describe(),
            keys: load.keys,
            distribution: load.distribution.to_string(),
            value_size: load.value_size.to_string(),
            connections: load.connections,
            threads: load.threads,
            pipeline: load.pipeline,
            subscribers: load.subscribers,
            closing: load.closing.as_ref().map(|closing| closing.words.join(" ")),
            closing_apart: load
                .closing
                .as_ref()
                .is_some_and(|closing| closing.when == ClosingTime::Answered),
            seed: load.seed,
            warmup_s: load.warmup_ns as f64 / 1e9,
            seconds: match load.length {
                Length::Nanoseconds(ns) => Some(ns as f64 / 1e9),
                Length::Requests(_) => None,
            },
            requests: match load.length {
                Length::Requests(requests) => Some(requests),
                Length::Nanoseconds(_) => None,
            },
            expect_hits: plan.expect_hits,
        }
    }
}

/// What `--preload` did.
#[derive(Debug, Clone, Serialize)]
pub struct PreloadReport {
    /// Keys written, all of them confirmed.
    pub keys: u64,
    /// How long it took.
    pub seconds: f64,
    /// `keys` / `seconds`.
    pub keys_per_second: f64,
}

/// Latencies in microseconds.
#[derive(Debug, Clone, Serialize)]
pub struct Latency {
    /// Smallest.
    pub min: f64,
    /// Arithmetic mean.
    pub mean: f64,
    /// Median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p99_9: f64,
    /// The 99.99th percentile.
    pub p99_99: f64,
    /// Largest.
    pub max: f64,
    /// The whole distribution, with finer steps in the tail.
    pub percentiles: Vec<PercentilePoint>,
}

/// A point of the latency curve.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct PercentilePoint {
    /// 0 to 100.
    pub percentile: f64,
    /// The latency at this percentile, in microseconds.
    pub us: f64,
    /// The cumulative number of requests up to this latency.
    pub requests: u64,
}

/// The CPU usage of the load generator.
#[derive(Debug, Clone, Serialize)]
pub struct ClientCost {
    /// CPU time of all client threads while measuring.
    pub cpu_seconds: f64,
    /// CPU time per request, in microseconds.
    pub cpu_us_per_request: f64,
    /// The busiest thread's share of one core, 0 to 1.
    pub core_share_max: f64,
}

/// CPU and memory of the server process while measuring.
#[derive(Debug, Clone, Serialize)]
pub struct ServerCost {
    /// Process id.
    pub pid: u32,
    /// CPU time of all threads.
    pub cpu_seconds: f64,
    /// CPU time per request, in microseconds.
    pub cpu_us_per_request: f64,
    /// Cores in use on average.
    pub cores: f64,
    /// Live threads at the end.
    pub threads: usize,
    /// Resident memory when measuring began.
    pub rss_before_bytes: u64,
    /// Resident memory when it ended.
    pub rss_after_bytes: u64,
}

/// How well an open loop kept its schedule.
#[derive(Debug, Clone, Serialize)]
pub struct OpenLoopReport {
    /// The target rate, in requests per second.
    pub rate: f64,
    /// `poisson` or `constant`.
    pub arrival: &'static str,
    /// `sleep`, `spin` or `rest`.
    pub waiting: &'static str,
    /// The limit on requests in flight per connection.
    pub outstanding_max: u32,
    /// How often all connections were at that limit.
    pub bound_hits: u64,
    /// Requests due before the end that could not be sent.
    pub unsent: u64,
    /// How late batches were sent. The reported latencies include this delay.
    pub send_lag_us: SendLag,
}

/// The delay between a batch's scheduled time and its sending, in microseconds.
#[derive(Debug, Clone, Serialize)]
pub struct SendLag {
    /// Median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// Largest.
    pub max: f64,
}

impl Report {
    pub(crate) fn new(
        plan: &Plan,
        preload: Option<PreloadReport>,
        outcome: Option<&Outcome>,
    ) -> Self {
        let empty = Stats::new();
        let stats = outcome.map_or(&empty, |outcome| &outcome.stats);
        let elapsed_seconds = outcome.map_or(0.0, |outcome| outcome.elapsed_ns as f64 / 1e9);
        let mut report = Self {
            config: ConfigReport::of(plan),
            preload,
            requests: stats.completed,
            elapsed_seconds,
            requests_per_second: ratio(stats.completed as f64, elapsed_seconds),
            latency_us: latency(&stats.latency),
            misses: stats.tally.nulls,
            errors_total: stats.tally.errors.total(),
            errors: stats.tally.errors.iter().map(|(text, n)| (text.to_owned(), n)).collect(),
            bytes_sent: stats.bytes_sent,
            bytes_received: stats.bytes_received,
            client: client_cost(stats),
            server: outcome.and_then(|outcome| server_cost(plan, outcome)),
            open_loop: open_loop(plan, stats),
            interrupted: outcome.is_some_and(|outcome| outcome.interrupted),
            warnings: Vec::new(),
            failure: None,
        };
        if outcome.is_some() {
            report.warnings = report.collect_warnings();
            report.failure = report.verdict(plan.expect_hits);
        }
        report
    }

    /// Whether any request was measured.
    pub(crate) fn has_figures(&self) -> bool {
        self.requests > 0
    }

    fn collect_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let spins = self.open_loop.as_ref().is_some_and(|open| open.waiting == "spin");
        if self.client.core_share_max > CLIENT_CPU_SHARE_HIGH && !spins {
            warnings.push(format!(
                "a client thread used {:.0}% of its core, so the client limits throughput and \
                 latency: quote only CPU per request, or add --threads on a machine with more \
                 cores",
                self.client.core_share_max * 100.0
            ));
        }
        if let Some(open) = &self.open_loop {
            if open.unsent > 0 {
                warnings.push(format!(
                    "{} requests were due and could not be sent in time: the server does not keep up with --rate, true latencies are higher",
                    open.unsent
                ));
            }
            let keeps_up = open.unsent == 0 && open.bound_hits == 0;
            if keeps_up && open.send_lag_us.p50 * 3.0 > self.latency_us.p50 {
                let advice = if spins { "add --threads" } else { "see --spin" };
                warnings.push(format!(
                    "requests were sent late by {:.0} us at the median, so much of the latency \
                     comes from the client: {advice}",
                    open.send_lag_us.p50
                ));
            }
            if open.bound_hits > 0 {
                warnings.push(format!(
                    "all connections were full {} times ({} requests each): see --outstanding and --connections",
                    open.bound_hits, open.outstanding_max
                ));
            }
        }
        if self.errors_total > 0 {
            warnings.push(format!("{} replies were errors", self.errors_total));
        }
        warnings
    }

    fn verdict(&self, expect_hits: bool) -> Option<String> {
        if self.requests == 0 {
            return Some("no request was measured: the run was too short".into());
        }
        if self.errors_total >= self.requests {
            let first = self.errors.keys().next().map_or("", String::as_str);
            return Some(format!("every reply was an error: {first}"));
        }
        if expect_hits && self.misses > 0 {
            return Some(format!(
                "{} misses in {} requests, although --expect-hits is set: fill the key space with --preload and the same --keys",
                self.misses, self.requests
            ));
        }
        None
    }
}

fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

fn latency(histogram: &Histogram<u64>) -> Latency {
    let us = |ns: u64| ns as f64 / 1e3;
    let at = |quantile| us(histogram.value_at_quantile(quantile));
    let curve = if histogram.is_empty() { None } else { Some(histogram.iter_quantiles(5)) };
    let mut requests = 0;
    let percentiles = curve.into_iter().flatten().map(|step| {
        requests += step.count_since_last_iteration();
        PercentilePoint {
            percentile: step.quantile_iterated_to() * 100.0,
            us: us(step.value_iterated_to()),
            requests,
        }
    });
    Latency {
        percentiles: percentiles.collect(),
        min: us(histogram.min()),
        mean: histogram.mean() / 1e3,
        p50: at(0.5),
        p90: at(0.9),
        p99: at(0.99),
        p99_9: at(0.999),
        p99_99: at(0.9999),
        max: us(histogram.max()),
    }
}

fn client_cost(stats: &Stats) -> ClientCost {
    ClientCost {
        cpu_seconds: stats.cpu_ns as f64 / 1e9,
        cpu_us_per_request: ratio(stats.cpu_ns as f64 / 1e3, stats.completed as f64),
        core_share_max: stats.cpu_share_max,
    }
}

fn server_cost(plan: &Plan, outcome: &Outcome) -> Option<ServerCost> {
    let (before, after) = outcome.server.as_ref()?;
    let cpu_ns = spent_ns(before, after, tick_ns()) as f64;
    Some(ServerCost {
        pid: plan.server_pid?,
        cpu_seconds: cpu_ns / 1e9,
        cpu_us_per_request: ratio(cpu_ns / 1e3, outcome.stats.completed as f64),
        cores: ratio(cpu_ns, outcome.elapsed_ns as f64),
        threads: after.thread_count(),
        rss_before_bytes: before.rss_bytes,
        rss_after_bytes: after.rss_bytes,
    })
}

fn open_loop(plan: &Plan, stats: &Stats) -> Option<OpenLoopReport> {
    let open = plan.load.open.as_ref()?;
    let at = |quantile| stats.send_lag.value_at_quantile(quantile) as f64 / 1e3;
    Some(OpenLoopReport {
        rate: open.rate,
        arrival: match open.arrival {
            Arrival::Poisson => "poisson",
            Arrival::Constant => "constant",
        },
        waiting: match open.waiting {
            Waiting::Sleep => "sleep",
            Waiting::Spin => "spin",
            Waiting::Rest(_) => "rest",
        },
        outstanding_max: open.outstanding_max,
        bound_hits: stats.bound_hits,
        unsent: stats.unsent,
        send_lag_us: SendLag {
            p50: at(0.5),
            p99: at(0.99),
            max: stats.send_lag.max() as f64 / 1e3,
        },
    })
}
