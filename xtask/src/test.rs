//! `cargo xtask test` runs all checks and tests; `cargo xtask soak` runs the seeded tests with many
//! more seeds.
//!
//! Steps and groups that were left out are reported, and a test step that ran no test has failed.

mod not_run;
mod prerequisites;
mod schedule;
mod steps;
mod tally;

use std::time::{Instant, SystemTime};

use anyhow::{Result, bail};
use clap::ValueEnum as _;

use crate::terminal::{heading, table, warn};
use schedule::Outcome;
use steps::Step;
pub(crate) use steps::pytest;
pub(crate) use tally::run_pytest;

/// The number of a failed step's last lines that are repeated at the end of the run.
const EXCERPT_LINES: usize = 60;

/// The limit for all excerpts together. With the table of times, they fit into a log that keeps
/// only its last 200 lines.
const EXCERPT_LINES_TOTAL: usize = 150;

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only the linters, the fast unit tests and a selection of client tests
    #[arg(long)]
    quick: bool,
    /// Fail if a tool is missing or a test is skipped; the default if CI is set
    #[arg(long)]
    all: bool,
    /// Run only these steps
    #[arg(long, value_enum, value_name = "STEP", value_delimiter = ',')]
    only: Vec<Step>,
    /// Leave these steps out
    #[arg(long, value_enum, value_name = "STEP", value_delimiter = ',', conflicts_with = "only")]
    skip: Vec<Step>,
    /// Server for the client tests; valkey checks the tests themselves
    #[arg(long, value_enum, default_value = "trefoil")]
    against: steps::Against,
}

impl Options {
    fn requires_all(&self) -> bool {
        self.all || std::env::var_os("CI").is_some_and(|value| !value.is_empty())
    }
}

/// Runs the chosen steps. A single step runs in this process and prints its output as it comes.
pub(crate) fn run(options: &Options) -> Result<()> {
    if let [step] = options.only[..] {
        heading(&format!("{step}: {}", step.summary()));
        if let Some(tally) = step.run(options)? {
            println!("{step}: {tally}");
        }
        return Ok(());
    }
    let is_chosen = |step: &Step| {
        let by_default = options.only.is_empty() && (step.is_quick() || !options.quick);
        !options.skip.contains(step) && (by_default || options.only.contains(step))
    };
    let (chosen, left_out): (Vec<Step>, Vec<Step>) =
        Step::value_variants().iter().copied().partition(is_chosen);
    let start = Instant::now();
    let outcomes = schedule::run(&chosen, options, start)?;
    print_timings(&outcomes, start);
    warn_about("as asked", left_out);
    if options.quick {
        warn("--quick also left out the simulations, integration tests and most client tests");
    }
    let has_run = |step: &Step| outcomes.iter().any(|outcome| outcome.step == *step);
    warn_about("after a failure", chosen.into_iter().filter(|step| !has_run(step)));
    for Outcome { step, output, .. } in &outcomes {
        if let Some(tally) = tally::Tally::of_step(output, &step.to_string()) {
            println!("{step}: {tally}");
        }
    }
    for line in not_run::summary(outcomes.iter().map(|outcome| outcome.output.as_str())) {
        warn(&line);
    }
    let failed = names(outcomes.iter().filter(|it| !it.passed).map(|it| it.step));
    if !failed.is_empty() {
        print!("{}", failure_excerpts(&outcomes));
        bail!("failed: {failed}; see target/test-logs, or run `cargo xtask test --only {failed}`");
    }
    Ok(())
}

/// The environment variables that size the seed sweeps, with their values in a soak run.
const SOAK_SIZES: [(&str, &str); 7] = [
    ("MEMBERSHIP_SEEDS", "2000"),
    ("TREFOIL_SIM_SEEDS", "2000"),
    ("TREFOIL_RAFT_SEEDS", "2000"),
    ("TREFOIL_HISTORIES", "10000"),
    ("TREFOIL_HOME_RULES", "2"),
    ("TREFOIL_CASES", "50000"),
    ("TREFOIL_INTERLEAVINGS", "50000"),
];

/// `cargo xtask soak`. A size that is set in the environment takes precedence.
pub(crate) fn soak() -> Result<()> {
    let seed = SystemTime::UNIX_EPOCH.elapsed()?.as_secs().to_string();
    println!("To repeat a failed property test, set PROPTEST_RNG_SEED={seed}");
    let sizes = SOAK_SIZES.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
    let env: Vec<_> = sizes.chain([("PROPTEST_RNG_SEED", seed.as_str())]).collect();
    let mut tests = steps::cargo_test();
    let tests = tally::run_cargo_test(tests.arg("--workspace").envs(env.iter().copied()))?;
    let shuttle = steps::shuttle(&env)?;
    println!("test: {tests}\nshuttle: {shuttle}");
    Ok(())
}

fn names(steps: impl IntoIterator<Item = Step>) -> String {
    steps.into_iter().map(|step| step.to_string()).collect::<Vec<_>>().join(",")
}

fn warn_about(reason: &str, left_out: impl IntoIterator<Item = Step>) {
    let names = names(left_out);
    if !names.is_empty() {
        warn(&format!("NOT RUN, {reason}: {names}"));
    }
}

fn print_timings(outcomes: &[Outcome], start: Instant) {
    let mut table = table(["step", "started at", "seconds", "result"]);
    for Outcome { step, started, took, passed, .. } in outcomes {
        let [started, took] = [started, took].map(|time| time.as_secs().to_string());
        let result = if *passed { "ok" } else { "FAILED" };
        table.add_row([step.to_string(), started, took, result.to_owned()]);
    }
    table.add_row(["all", "", &start.elapsed().as_secs().to_string(), ""]);
    println!("\n{table}");
}

/// The end of each failed step's output, which the output of later steps has buried.
fn failure_excerpts(outcomes: &[Outcome]) -> String {
    let failed: Vec<&Outcome> = outcomes.iter().filter(|it| !it.passed).collect();
    let excerpt = |Outcome { step, output, .. }: &Outcome| {
        let limit = EXCERPT_LINES.min(EXCERPT_LINES_TOTAL / failed.len());
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(limit)..].join("\n");
        format!("\n--- the end of target/test-logs/{step}.log ---\n{last}\n")
    };
    failed.iter().copied().map(excerpt).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn outcome(step: Step, passed: bool, lines: usize) -> Outcome {
        let output = Vec::from_iter((1..=lines).map(|line| format!("{step} {line}"))).join("\n");
        Outcome { step, started: Duration::ZERO, took: Duration::ZERO, passed, output }
    }

    #[test]
    fn only_the_last_lines_of_failed_steps_are_repeated() {
        let text = failure_excerpts(&[
            outcome(Step::Chaos, false, 100),
            outcome(Step::Clients, true, 100),
            outcome(Step::Book, false, 2),
        ]);
        assert!(text.contains("chaos.log ---\nchaos 41\n") && text.contains("chaos 100\n"));
        assert!(text.ends_with("book.log ---\nbook 1\nbook 2\n") && !text.contains("clients"));
    }

    #[test]
    fn many_failed_steps_share_the_lines() {
        let steps = [Step::Clients, Step::Realtime, Step::Chaos, Step::Test, Step::Book];
        let text = failure_excerpts(&steps.map(|step| outcome(step, false, 100)));
        assert_eq!(text.lines().count(), EXCERPT_LINES_TOTAL + 2 * steps.len());
        assert!(steps.iter().all(|step| text.contains(&format!("{step} 100\n"))));
    }
}
