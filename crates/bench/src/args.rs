//! The command line of `trefoil bench`: its flags, their help and the parsers of their values.
//!
//! This module does no I/O. `Plan` checks the flags against each other.

use std::fmt;
use std::str::FromStr;

/// Measures throughput, latency and CPU per request of a server that speaks RESP.
///
/// Without --rate the loop is closed: every connection sends a batch, waits for its
/// replies and sends the next one. That finds the maximum throughput, but hides stalls:
/// no requests are sent while the server is stalled (coordinated omission).
///
/// With --rate the loop is open: requests are due at times fixed in advance, and a
/// latency counts from the moment its request was due. Use this to compare latencies:
/// the same rate for each server, and --spin if the machine has a core to spare.
///
/// Examples:
///
///   bench --preload --expect-hits --command get
///       fill one million keys, then read them with 50 connections for 10 seconds
///
///   bench --ratio 9:1 --distribution zipf --rate 40000 --seconds 30
///       skewed keys, nine reads for a write, 40,000 requests a second
///
///   bench --pipeline 16 --json SETEX __key__ 60 __value__
///       a command of your own, sixteen at a time, result as JSON
#[derive(Debug, Clone, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct BenchArgs {
    /// The server, as HOST or HOST:PORT. `trefoil bench` also takes `-h HOST` and `-u URL`.
    #[arg(long, default_value = "127.0.0.1", help_heading = "Server")]
    pub host: String,

    /// TCP port of the server (no TLS: use a TLS-terminating proxy to measure with it).
    #[arg(short, long, default_value_t = 6379, help_heading = "Server")]
    pub port: u16,

    /// Log in as this user; without it --password belongs to the default user.
    #[arg(long, requires = "password", help_heading = "Server")]
    pub user: Option<String>,

    /// Password. Other users of this machine can read it from the process list while the run lasts.
    #[arg(short = 'a', long, help_heading = "Server")]
    pub password: Option<String>,

    /// Database to SELECT on every connection.
    #[arg(long, default_value_t = 0, help_heading = "Server")]
    pub db: u32,

    /// RESP version; 3 sends HELLO 3 on each connection.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3), help_heading = "Server")]
    pub resp: u8,

    /// Process id of a server on this machine: also report its CPU time per request, summed over
    /// its threads, and its resident memory before and after.
    #[arg(long, value_name = "PID", help_heading = "Server")]
    pub server_pid: Option<u32>,

    /// Commands to send, drawn at random, with optional weights: `get`, `get:9,set:1`, `mset,ping`.
    /// Known: ping, get, set, setex, incr, del, exists, mget, mset, getset-mix, lpush, rpop, sadd,
    /// hset, zadd. Default: get:9,set:1.
    #[arg(
        long,
        value_name = "NAME[:WEIGHT],...",
        conflicts_with_all = ["ratio", "template"],
        help_heading = "Workload"
    )]
    pub command: Option<String>,

    /// Mix of GET and SET, as reads:writes, for example 9:1.
    #[arg(
        long,
        value_name = "READS:WRITES",
        conflicts_with = "template",
        help_heading = "Workload"
    )]
    pub ratio: Option<Ratio>,

    /// A custom command, given after all options. `__key__` is replaced by a key, `__number__` by a
    /// key's number (useful as a score) and `__value__` by a value of --value-size.
    #[arg(value_name = "COMMAND WORD", trailing_var_arg = true)]
    pub template: Vec<String>,

    /// Measure PUBLISH with this many subscriber connections. The run fails unless every subscriber
    /// receives every message. Server CPU is counted until they have.
    #[arg(
        long,
        default_value_t = 0,
        value_parser = clap::value_parser!(u32).range(0..=65_000),
        conflicts_with_all = ["command", "ratio", "template"],
        help_heading = "Workload"
    )]
    pub subscribers: u32,

    /// Size of the key space. Keys are 16 bytes: key:000000000000 and on.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000), help_heading = "Workload")]
    pub keys: u64,

    /// Key distribution: uniform, zipf (zipf:THETA sets the skew, 0.99 by default), sequential or
    /// gaussian.
    #[arg(long, default_value = "uniform", help_heading = "Workload")]
    pub distribution: Distribution,

    /// Bytes in a value: a number, or MIN-MAX for sizes drawn evenly between the two.
    #[arg(long, default_value = "64", help_heading = "Workload")]
    pub value_size: ValueSize,

    /// Random seed; the same seed sends the same requests.
    #[arg(long, default_value_t = 1, help_heading = "Workload")]
    pub seed: u64,

    /// Write every key once, in order, before the measurement, and check that all of them arrived.
    #[arg(long, help_heading = "Workload")]
    pub preload: bool,

    /// Stop after --preload.
    #[arg(long, requires = "preload", help_heading = "Workload")]
    pub preload_only: bool,

    /// Fail if any reply is null. Misses are cheaper for a server than hits, so a benchmark of
    /// reads over keys that do not exist says little; misses are always counted.
    #[arg(long, help_heading = "Workload")]
    pub expect_hits: bool,

    /// Number of connections, divided among the threads.
    #[arg(short, long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=65_000), help_heading = "Load")]
    pub connections: u32,

    /// Client threads. One is enough until the report warns that the client is the bottleneck.
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256), help_heading = "Load")]
    pub threads: u32,

    /// Requests sent in one write, before their replies are read.
    #[arg(short = 'P', long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000), help_heading = "Load")]
    pub pipeline: u32,

    /// Append this command to each batch and measure latency up to its reply. It is not counted as
    /// a request. For example, `--then "WAIT 1 0"` measures writes acknowledged by a replica.
    #[arg(long, value_name = "COMMAND", conflicts_with = "rate", help_heading = "Load")]
    pub then: Option<String>,

    /// Send the --then command in a separate round trip, after the batch's replies.
    #[arg(long, requires = "then", help_heading = "Load")]
    pub then_apart: bool,

    /// Measure this many requests.
    #[arg(short = 'n', long, conflicts_with = "seconds", help_heading = "Load")]
    pub requests: Option<u64>,

    /// Duration of the measurement. Default: 10 seconds.
    #[arg(short, long, help_heading = "Load")]
    pub seconds: Option<f64>,

    /// Seconds to run before measuring.
    #[arg(long, default_value_t = 0.0, value_name = "SECONDS", help_heading = "Load")]
    pub warmup: f64,

    /// Open loop: total requests per second, sent without waiting for replies.
    #[arg(long, value_name = "REQUESTS PER SECOND", help_heading = "Load")]
    pub rate: Option<f64>,

    /// Open loop: distribution of the intervals between requests.
    #[arg(long, value_enum, default_value_t = Arrival::Poisson, help_heading = "Load")]
    pub arrival: Arrival,

    /// Open loop: busy-wait instead of sleeping, so that requests leave on time. Uses a full core
    /// per thread.
    #[arg(long, requires = "rate", help_heading = "Load")]
    pub spin: bool,

    /// Open loop: poll at this interval in microseconds instead of waking for each event. Saves CPU
    /// on a shared core, but adds up to twice the interval to latencies.
    #[arg(long, requires = "rate", conflicts_with = "spin", value_name = "MICROSECONDS", value_parser = clap::value_parser!(u32).range(1..=100_000), help_heading = "Load")]
    pub rest: Option<u32>,

    /// Open loop: maximum requests in flight per connection. When all connections are full,
    /// requests are sent late, and their latency still counts from the scheduled time.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1_000_000), help_heading = "Load")]
    pub outstanding: u32,

    /// Fail after waiting this many seconds for a reply.
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS", help_heading = "Load")]
    pub timeout: f64,

    /// Print one JSON object and nothing else on standard output.
    #[arg(long, help_heading = "Output")]
    pub json: bool,
}

/// How the times between requests are chosen in open loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Arrival {
    /// Exponentially distributed gaps: many independent users.
    Poisson,
    /// Equal gaps.
    Constant,
}

/// How requests are distributed over the key space.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// The frequency of the n-th most popular key is proportional to 1 / n^theta.
    Zipf {
        /// Skew: 0 < theta <= 10.
        theta: f64,
    },
    /// Keys in order, wrapping around at the end.
    Sequential,
    /// A normal distribution around the middle of the key space. The standard deviation is one
    /// sixth of the key space.
    Gaussian,
}

/// The size of a value in bytes, drawn uniformly from `min..=max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueSize {
    /// Smallest size, at most `max`.
    pub min: u32,
    /// Largest size, at most 64 MiB.
    pub max: u32,
}

/// The weights of reads and writes. Each is at most 1000, and at least one is positive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ratio {
    /// Weight of GET.
    pub reads: u16,
    /// Weight of SET.
    pub writes: u16,
}

/// The largest allowed value size, in bytes.
const VALUE_BYTES_MAX: u32 = 64 << 20;

/// The largest weight of one command in a mix.
pub(crate) const WEIGHT_MAX: u16 = 1000;

impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "uniform" => Ok(Self::Uniform),
            None if text == "sequential" => Ok(Self::Sequential),
            None if text == "gaussian" => Ok(Self::Gaussian),
            None if text == "zipf" => Ok(Self::Zipf { theta: 0.99 }),
            Some(("zipf", theta)) => match theta.parse::<f64>() {
                Ok(theta) if theta > 0.0 && theta <= 10.0 => Ok(Self::Zipf { theta }),
                _ => Err("theta must be above 0 and at most 10, as in zipf:0.99".into()),
            },
            _ => Err("choose uniform, zipf, zipf:THETA, sequential or gaussian".into()),
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Zipf { theta } => write!(f, "zipf:{theta}"),
            Self::Sequential => f.write_str("sequential"),
            Self::Gaussian => f.write_str("gaussian"),
        }
    }
}

impl FromStr for ValueSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (min, max) = text.split_once('-').unwrap_or((text, text));
        match (min.trim().parse::<u32>(), max.trim().parse::<u32>()) {
            (Ok(min), Ok(max)) if min <= max && max <= VALUE_BYTES_MAX => Ok(Self { min, max }),
            _ => Err(format!(
                "expected a size such as 64 or a range such as 16-1024, at most \
                 {VALUE_BYTES_MAX} bytes"
            )),
        }
    }
}

impl fmt::Display for ValueSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            return write!(f, "{}", self.min);
        }
        write!(f, "{}-{}", self.min, self.max)
    }
}

impl FromStr for Ratio {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let weight = |word: &str| word.trim().parse::<u16>().ok().filter(|w| *w <= WEIGHT_MAX);
        let (reads, writes) = text.split_once(':').unwrap_or((text, ""));
        match (weight(reads), weight(writes)) {
            (Some(reads), Some(writes)) if reads + writes > 0 => Ok(Self { reads, writes }),
            _ => Err("expected reads:writes, as in 9:1, each at most 1000 and not both 0".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_sizes_are_a_number_or_a_range() {
        assert_eq!("64".parse(), Ok(ValueSize { min: 64, max: 64 }));
        assert_eq!("16-1024".parse(), Ok(ValueSize { min: 16, max: 1024 }));
        for wrong in ["", "-", "9-8", "-1", "99999999999", "a-b"] {
            assert!(wrong.parse::<ValueSize>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn distributions_read_back_what_they_print() {
        for text in ["uniform", "zipf:0.99", "zipf:1.2", "sequential", "gaussian"] {
            let parsed: Distribution = text.parse().expect("listed spelling");
            assert_eq!(parsed.to_string(), text);
        }
        for wrong in ["zipf:0", "zipf:-1", "zipf:NaN", "zipf:x", "normal", ""] {
            assert!(wrong.parse::<Distribution>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn ratios_need_two_weights() {
        assert_eq!("9:1".parse(), Ok(Ratio { reads: 9, writes: 1 }));
        for wrong in ["9", "0:0", "1:2000", "a:b", "1:2:3"] {
            assert!(wrong.parse::<Ratio>().is_err(), "{wrong}");
        }
    }
}
