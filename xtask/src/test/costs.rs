//! The CPU time and the elapsed time of a run's steps and tests. They are reported, never limited.
//!
//! Each process of a run appends lines of `NAME<tab>CPU_MS<tab>ELAPSED_MS` to the file that
//! [`VARIABLE`] names. tests/clients/harness/costs.py does that for the client tests.

use std::cmp::Reverse;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context, Result};

use super::steps::Step;

pub(super) const VARIABLE: &str = "TEST_TREFOIL_COSTS";
/// Starts the name of a step, to tell it from a test.
const STEP_PREFIX: &str = "step ";
/// How many tests a report names.
const COSTLIEST: usize = 10;
/// The unit of the times in /proc, which is the same on every architecture that we support.
const TICK: Duration = Duration::from_millis(10);

/// The CPU time of this process, and of the descendants that it has waited for.
pub(super) fn cpu_time() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, after_name) = stat.rsplit_once(") ").context("/proc/self/stat has no name")?;
    // utime, stime, cutime and cstime in proc_pid_stat(5).
    let ticks = after_name.split(' ').skip(11).take(4).map(str::parse::<u32>);
    Ok(TICK * ticks.sum::<Result<u32, _>>()?)
}

/// Records the cost of the step that this process has run. The scheduler knows its elapsed time.
pub(super) fn record_step(step: Step) -> Result<()> {
    record_test(&format!("{STEP_PREFIX}{step}"), Duration::ZERO, Duration::ZERO)
}

/// Records the cost of a test that has just ended, given the [`cpu_time`] at its start.
pub(super) fn record_test(name: &str, elapsed: Duration, cpu_before: Duration) -> Result<()> {
    let Some(path) = std::env::var_os(VARIABLE) else { return Ok(()) };
    let cpu = cpu_time()? - cpu_before;
    let line = format!("{name}\t{}\t{}\n", cpu.as_millis(), elapsed.as_millis());
    Ok(OpenOptions::new().append(true).open(path)?.write_all(line.as_bytes())?)
}

struct Cost {
    name: String,
    cpu_ms: u64,
    elapsed_ms: u64,
}

/// The contents of a run's file.
pub(super) struct Costs(Vec<Cost>);

impl Costs {
    pub(super) fn parse(text: &str) -> Result<Costs> {
        let parse = |line: &str| {
            let (rest, elapsed_ms) = line.rsplit_once('\t')?;
            let (name, cpu_ms) = rest.rsplit_once('\t')?;
            let cpu_ms = cpu_ms.parse().ok()?;
            Some(Cost { name: name.to_owned(), cpu_ms, elapsed_ms: elapsed_ms.parse().ok()? })
        };
        let costs =
            text.lines().map(|line| parse(line).with_context(|| format!("bad cost: {line}")));
        Ok(Costs(costs.collect::<Result<_>>()?))
    }

    /// The CPU time of a step, or zero if it was killed.
    pub(super) fn of_step(&self, step: Step) -> Duration {
        let name = format!("{STEP_PREFIX}{step}");
        Duration::from_millis(self.0.iter().find(|it| it.name == name).map_or(0, |it| it.cpu_ms))
    }

    pub(super) fn print_costliest_tests(&self) {
        self.print_costliest("CPU", |cost| cost.cpu_ms);
        self.print_costliest("elapsed", |cost| cost.elapsed_ms);
    }

    fn print_costliest(&self, kind: &str, time_ms: fn(&Cost) -> u64) {
        let tests = self.costliest(time_ms);
        if !tests.is_empty() {
            println!("The costliest tests by {kind} time, in milliseconds:");
        }
        tests.iter().for_each(|test| println!("{:>14}  {}", time_ms(test), test.name));
    }

    fn costliest(&self, time_ms: fn(&Cost) -> u64) -> Vec<&Cost> {
        let mut tests =
            Vec::from_iter(self.0.iter().filter(|it| !it.name.starts_with(STEP_PREFIX)));
        tests.sort_by_key(|test| Reverse(time_ms(test)));
        tests.truncate(COSTLIEST);
        tests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_ranked_apart_from_steps() {
        let costs = Costs::parse("a\t1\t9\nstep clients\t7000\t0\nb[\t]\t5\t2\n").unwrap();
        let ranked = |by| Vec::from_iter(costs.costliest(by).iter().map(|it| it.name.clone()));
        assert_eq!(ranked(|cost| cost.cpu_ms), ["b[\t]", "a"]);
        assert_eq!(ranked(|cost| cost.elapsed_ms), ["a", "b[\t]"]);
        assert_eq!(costs.of_step(Step::Clients), Duration::from_secs(7));
        assert!(Costs::parse("a\t1\n").is_err());
    }
}
