//! Measures replication lag as clients see it, by writing a sequence number (a stamp) on the leader
//! and polling for it on the follower.
//!
//! The lag runs from the leader's acknowledgement of a stamp until a read on the follower returns
//! it. Only one stamp is outstanding at a time. To avoid coordinated omission, each stamp that
//! falls due during the wait is counted as if it had been waiting since its due time.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use xtask::workspace;

use super::pair::Pair;
use crate::bench::cores;
use crate::bench::load::REALTIME_PRIORITY;

/// One stamp per millisecond.
const PERIOD: Duration = Duration::from_millis(1);

/// The run fails if a stamp does not appear on the follower within this time.
const LIMIT: Duration = Duration::from_secs(30);

const KEY: &str = "lag-probe";

/// Probes for `seconds`, and returns the sorted lags in milliseconds.
pub(super) fn lags_of_clients(pair: &Pair, seconds: f64) -> Result<Vec<f64>> {
    // The probe has its own thread, so that the raised priority ends with that thread.
    let probe = || -> Result<Vec<f64>> {
        pin_with_priority(&cores::list(&pair.leader.generator_cpus))?;
        probe(pair, seconds)
    };
    let mut lags =
        std::thread::scope(|scope| scope.spawn(probe).join().expect("the probe does not panic"))?;
    lags.sort_by(f64::total_cmp);
    Ok(lags)
}

/// The nearest-rank percentile of the sorted values.
pub(super) fn percentile(sorted: &[f64], percent: f64) -> Result<f64> {
    let at = (sorted.len() as f64 * percent / 100.0).ceil() as usize;
    sorted.get(at.saturating_sub(1)).copied().context("nothing was sampled")
}

fn probe(pair: &Pair, seconds: f64) -> Result<Vec<f64>> {
    let mut leader = pair.leader.connect()?;
    let mut follower = pair.follower.connect()?;
    if pair.follower.server.is_trefoil() {
        // Otherwise a lagging follower would forward the read to the leader.
        follower.call(&["CONSISTENCY", "eventual"])?;
    }
    let began = Instant::now();
    let mut due = began;
    let mut lags = Vec::new();
    for stamp in 1_u64.. {
        if due.duration_since(began).as_secs_f64() > seconds {
            break;
        }
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        leader.call(&["SET", KEY, &stamp.to_string()])?;
        let acknowledged = Instant::now();
        while follower.call(&["GET", KEY])?.parse() != Ok(stamp) {
            if acknowledged.elapsed() > LIMIT {
                bail!("the follower did not show a write for {LIMIT:?}");
            }
        }
        let seen = Instant::now();
        lags.push((seen - acknowledged).as_secs_f64() * 1e3);
        due += PERIOD;
        while due < seen {
            lags.push((seen - due).as_secs_f64() * 1e3);
            due += PERIOD;
        }
    }
    Ok(lags)
}

/// Pins this thread to the load generator's core, with priority over the follower there. Otherwise
/// the probe's own scheduling delay would be measured as lag.
fn pin_with_priority(cpus: &str) -> Result<()> {
    let path = std::fs::read_link("/proc/thread-self").context("cannot read /proc/thread-self")?;
    let thread =
        path.file_name().and_then(|name| name.to_str()).context("a thread has a number")?;
    let [program, policy, priority] = REALTIME_PRIORITY;
    for words in [
        ["taskset", "--cpu-list", "--pid", cpus, thread],
        [program, policy, "--pid", priority, thread],
    ] {
        workspace::run(Command::new(words[0]).args(&words[1..]).stdout(Stdio::null()))?;
    }
    Ok(())
}
