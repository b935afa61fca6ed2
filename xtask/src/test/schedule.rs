//! Runs the steps of `cargo xtask test` side by side.
//!
//! Each step is a child process, `xtask test --only STEP`. Its output goes to target/test-logs and
//! is printed when it ends, so that the output of two steps never mixes.

use std::fs::{self, File};
use std::path::Path;
use std::process::{self, Command};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::Run;
use super::clients::Against;
use super::costs::{self, Costs};
use super::steps::Step;
use crate::workspace;

/// Steps that run one after another. A failure ends the lane, except in the last stage, whose
/// steps are independent.
type Lane = &'static [Step];

/// The lanes of a stage run at the same time. A stage starts when the previous one has passed.
///
/// Tests on real processes mostly wait for timers, so computation fills the cores meanwhile. All
/// compiling comes before them, because it holds cargo's lock and its writes delay the nodes'
/// fsyncs. Missing tools are reported before the build.
const STAGES: &[&[Lane]] = &[
    &[&[Step::Peers], &[Step::Tidy, Step::Fmt, Step::Clippy]],
    &[&[Step::Lint], &[Step::Build]],
    &[
        &[Step::Clients, Step::Realtime, Step::Chaos],
        &[Step::Test, Step::Sweep],
        &[Step::Shuttle],
        &[Step::Book],
    ],
];

/// Steps that use no real timers, and so run at the lowest priority.
const BACKGROUND: [Step; 3] = [Step::Test, Step::Shuttle, Step::Sweep];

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
    let outcomes = run_stages(chosen, |step| run_step(step, run, &logs, start))?;
    Ok((outcomes, Costs::parse(&fs::read_to_string(logs.join(COSTS))?)?))
}

fn run_stages(
    chosen: &[Step],
    run_step: impl Fn(Step) -> Result<Outcome> + Sync,
) -> Result<Vec<Outcome>> {
    let run_lane = |lane: Lane, is_last_stage: bool| -> Result<Vec<Outcome>> {
        let mut outcomes: Vec<Outcome> = Vec::new();
        for step in lane.iter().filter(|step| chosen.contains(step)) {
            if is_last_stage || outcomes.iter().all(|outcome| outcome.passed) {
                outcomes.push(run_step(*step)?);
            }
        }
        Ok(outcomes)
    };
    let mut outcomes = Vec::new();
    for stage in STAGES {
        let is_last = STAGES.last() == Some(stage);
        let lanes: Result<Vec<_>> = thread::scope(|scope| {
            let lanes: Vec<_> =
                stage.iter().map(|lane| scope.spawn(|| run_lane(lane, is_last))).collect();
            lanes.into_iter().map(|lane| lane.join().expect("a lane does not panic")).collect()
        });
        outcomes.extend(lanes?.into_iter().flatten());
        if outcomes.iter().any(|outcome| !outcome.passed) {
            break;
        }
    }
    Ok(outcomes)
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
    use clap::ValueEnum;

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
        run_stages(chosen, run).unwrap().iter().map(|outcome| outcome.step).collect()
    }

    #[test]
    fn every_step_runs_exactly_once() {
        let mut run = steps_run(Step::value_variants(), None);
        run.sort_by_key(|step| *step as usize);
        assert_eq!(run, Step::value_variants());
    }

    #[test]
    fn only_the_chosen_steps_run() {
        assert_eq!(steps_run(&[Step::Chaos, Step::Build], None), [Step::Build, Step::Chaos]);
    }

    #[test]
    fn a_failure_stops_its_lane_and_later_stages() {
        let run = steps_run(Step::value_variants(), Some(Step::Fmt));
        assert_eq!(run, [Step::Peers, Step::Tidy, Step::Fmt]);
    }

    #[test]
    fn a_missing_tool_is_found_before_the_build() {
        assert_eq!(
            steps_run(&[Step::Peers, Step::Lint, Step::Build], Some(Step::Peers)),
            [Step::Peers]
        );
    }

    #[test]
    fn a_failed_test_step_stops_no_other() {
        let all = Step::value_variants();
        assert_eq!(steps_run(all, Some(Step::Clients)).len(), all.len());
    }
}
