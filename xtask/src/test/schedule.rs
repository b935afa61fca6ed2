//! Runs the steps of `cargo xtask test` side by side.
//!
//! Each step is a child process, `xtask test --only STEP`. Its output goes to target/test-logs and
//! is printed when it ends, so that the output of two steps never mixes.

use std::fs::{self, File};
use std::mem::DropGuard;
use std::path::Path;
use std::process::{self, Command};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum as _;

use super::Run;
use super::clients::Against;
use super::costs::{self, Costs};
use super::steps::Step;
use crate::workspace;

/// The steps that must have ended before a step starts. If one fails, only its successors are left
/// out, and none if it has run tests.
///
/// The tests on real processes wait for timers, so they start as early as they can, and the steps
/// of [`BACKGROUND`] use the CPU time that they leave. They run one after another, because they are
/// sensitive to load.
fn predecessors(step: Step) -> &'static [Step] {
    match step {
        Step::Peers | Step::Tidy => &[],
        Step::Fmt => &[Step::Tidy],
        Step::Clippy => &[Step::Fmt],
        Step::Lint => &[Step::Peers],
        Step::Server => &[Step::Lint, Step::Clippy],
        Step::Build | Step::Clients | Step::Book => &[Step::Server],
        Step::Test | Step::Shuttle => &[Step::Build],
        Step::Sweep => &[Step::Test],
        Step::Realtime => &[Step::Build, Step::Clients],
        Step::Chaos => &[Step::Realtime],
    }
}

/// Steps that use no real timers, and so run at the lowest priority.
const BACKGROUND: [Step; 4] = [Step::Build, Step::Test, Step::Shuttle, Step::Sweep];

/// The file beside the logs to which the steps append their costs.
const COSTS: &str = "costs.tsv";

/// The result of one step.
pub(super) struct Outcome {
    pub(super) step: Step,
    /// Time since the start of the whole run.
    pub(super) started: Duration,
    pub(super) took: Duration,
    pub(super) passed: bool,
    pub(super) output: String,
}

/// Runs the chosen steps. Returns the outcomes of those that were started, and their costs.
pub(super) fn run(chosen: &[Step], run: &Run<'_>, start: Instant) -> Result<(Vec<Outcome>, Costs)> {
    let logs = workspace::root().join(run.logs());
    fs::create_dir_all(&logs)?;
    File::create(logs.join(COSTS))?;
    let outcomes = run_in_order(chosen, |step| run_step(step, run, &logs, start))?;
    Ok((outcomes, Costs::parse(&fs::read_to_string(logs.join(COSTS))?)?))
}

/// Returns the outcomes in the order of [`Step`].
fn run_in_order(
    chosen: &[Step],
    run_step: impl Fn(Step) -> Result<Outcome> + Sync,
) -> Result<Vec<Outcome>> {
    let steps = Step::value_variants();
    // Set when a step has ended or is left out: whether its successors may run.
    let verdicts = Vec::from_iter(steps.iter().map(|_| OnceLock::new()));
    let take_turn = |step: Step| {
        // A guard, so that the successors stop waiting even if the step panics.
        let mut verdict = DropGuard::new(false, |it| _ = verdicts[step as usize].set(it));
        if !predecessors(step).iter().all(|it| *verdicts[*it as usize].wait()) {
            return None;
        }
        let outcome = chosen.contains(&step).then(|| run_step(step));
        *verdict = match &outcome {
            Some(outcome) => outcome.as_ref().is_ok_and(|it| it.passed || step.runs_tests()),
            None => true,
        };
        outcome
    };
    thread::scope(|scope| {
        let threads = Vec::from_iter(steps.iter().map(|step| scope.spawn(|| take_turn(*step))));
        threads.into_iter().filter_map(|it| it.join().expect("a step does not panic")).collect()
    })
}

fn run_step(step: Step, run: &Run<'_>, logs: &Path, start: Instant) -> Result<Outcome> {
    let options = run.options;
    let (name, started) = (step.to_string(), start.elapsed());
    let path = logs.join(format!("{name}.log"));
    let log = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    println!("started {name}; its output goes to {}/{name}.log", run.logs());
    let mut command = Command::new("nice");
    command.args(["-n", if BACKGROUND.contains(&step) { "19" } else { "0" }]);
    // The build replaces target/debug/xtask, but this link still leads to the running program.
    command.arg(format!("/proc/{}/exe", process::id())).args(["test", "--only", &name]);
    command.arg(format!("--scheduled={}", run.name())).args(options.all.then_some("--all"));
    command.args(options.since.iter().map(|revision| format!("--since={revision}")));
    command.env(costs::VARIABLE, logs.join(COSTS));
    command.args((options.against == Against::Valkey).then_some("--against=valkey"));
    command.stdout(log.try_clone()?).stderr(log);
    let passed = command.status().context("cannot start `nice`")?.success();
    let took = start.elapsed() - started;
    let output = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
    println!("{output}{name} {} after {took:.0?}", if passed { "passed" } else { "FAILED" });
    Ok(Outcome { step, started, took, passed, output })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps_run(chosen: &[Step], failing: Option<Step>) -> Vec<Step> {
        let (started, took) = (Duration::ZERO, Duration::ZERO);
        let run = |step| {
            Ok(Outcome {
                step,
                started,
                took,
                passed: Some(step) != failing,
                output: String::new(),
            })
        };
        run_in_order(chosen, run).unwrap().iter().map(|outcome| outcome.step).collect()
    }

    #[test]
    fn every_step_runs_exactly_once() {
        assert_eq!(steps_run(Step::value_variants(), None), Step::value_variants());
    }

    #[test]
    fn only_the_chosen_steps_run() {
        assert_eq!(steps_run(&[Step::Chaos, Step::Build], None), [Step::Build, Step::Chaos]);
    }

    #[test]
    fn a_failure_stops_the_steps_after_it() {
        let run = steps_run(Step::value_variants(), Some(Step::Fmt));
        assert_eq!(run, [Step::Peers, Step::Tidy, Step::Fmt, Step::Lint]);
    }

    #[test]
    fn a_missing_tool_is_found_before_the_build() {
        assert_eq!(
            steps_run(&[Step::Peers, Step::Lint, Step::Build], Some(Step::Peers)),
            [Step::Peers]
        );
    }

    #[test]
    #[should_panic(expected = "a step does not panic")]
    fn a_panic_ends_the_run() {
        _ = run_in_order(Step::value_variants(), |step| panic!("{step} cannot print"));
    }

    #[test]
    fn a_failed_test_step_stops_no_other() {
        let all = Step::value_variants();
        assert_eq!(steps_run(all, Some(Step::Clients)).len(), all.len());
    }
}
