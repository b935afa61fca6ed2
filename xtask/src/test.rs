//! `cargo xtask test` runs all checks in a fixed order, the quick ones first; `cargo xtask soak` runs
//! the seeded tests with many more seeds.
//!
//! The first step that fails ends the run. Skipped steps are reported, and a test step that ran no
//! test has failed.

mod prerequisites;
mod steps;
mod tally;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::ValueEnum as _;

use crate::terminal::{heading, table, warn};
use crate::workspace;
use steps::Step;
use tally::Tally;

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only the linters, the fast unit tests and a selection of client tests
    #[arg(long)]
    quick: bool,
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

/// Runs the steps.
pub(crate) fn run(options: &Options) -> Result<()> {
    let chosen = |step: &Step| {
        let by_default = options.only.is_empty() && (step.is_quick() || !options.quick);
        !options.skip.contains(step) && (by_default || options.only.contains(step))
    };
    let (steps, left_out): (Vec<Step>, Vec<Step>) =
        Step::value_variants().iter().copied().partition(chosen);
    warn_about(&left_out);
    let mut timings = Vec::new();
    let mut tallies = Vec::new();
    for step in steps {
        heading(&format!("{step}: {}", step.summary()));
        let start = Instant::now();
        let result = step.run(options);
        timings.push((step, start.elapsed()));
        match result {
            Ok(tally) => tallies.extend(tally.map(|tally| (step, tally))),
            Err(error) => {
                print_timings(&timings);
                return Err(error).with_context(|| {
                    format!("step `{step}` failed; rerun it with `cargo xtask test --only {step}`")
                });
            }
        }
    }
    print_timings(&timings);
    warn_about(&left_out);
    if options.quick {
        warn("--quick also left out the simulations, integration tests and most client tests");
    }
    print_closing_lines(&tallies);
    Ok(())
}

/// The environment variables that size the seed sweeps, with their values in a soak run.
const SOAK_SIZES: [(&str, &str); 8] = [
    ("MEMBERSHIP_SEEDS", "2000"),
    ("TREFOIL_SIM_SEEDS", "2000"),
    ("TREFOIL_CONTROL_SEEDS", "1000"),
    ("TREFOIL_SHARDING_SEEDS", "2000"),
    ("TREFOIL_RAFT_SEEDS", "2000"),
    ("TREFOIL_HISTORIES", "10000"),
    ("TREFOIL_CASES", "50000"),
    ("TREFOIL_INTERLEAVINGS", "50000"),
];

/// `cargo xtask soak`. A size that is set in the environment takes precedence.
pub(crate) fn soak() -> Result<()> {
    let sizes = || SOAK_SIZES.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
    let tests = steps::run_rust_tests(steps::cargo_test().envs(sizes()))?;
    let shuttle = steps::shuttle(&sizes().collect::<Vec<_>>())?;
    print_closing_lines(&[(Step::Test, tests), (Step::Shuttle, shuttle)]);
    Ok(())
}

/// `cargo xtask deny`.
pub(crate) fn deny() -> Result<()> {
    let installed = workspace::output_of(&mut workspace::cargo(&["deny", "--version"]));
    if installed.is_err() {
        bail!("cargo-deny is not installed (some minutes): `cargo install cargo-deny --locked`");
    }
    workspace::run(&mut workspace::cargo(&["deny", "--locked", "check", "bans", "licenses"]))
}

fn warn_about(left_out: &[Step]) {
    if !left_out.is_empty() {
        let names: Vec<String> = left_out.iter().map(Step::to_string).collect();
        warn(&format!("NOT RUN, as asked: {}", names.join(", ")));
    }
}

fn print_timings(timings: &[(Step, Duration)]) {
    let mut table = table(["step", "seconds"]);
    let mut total = Duration::ZERO;
    for (step, took) in timings {
        table.add_row([step.to_string(), format!("{:.1}", took.as_secs_f64())]);
        total += *took;
    }
    table.add_row(["all".to_owned(), format!("{:.1}", total.as_secs_f64())]);
    println!("\n{table}");
}

/// Repeats what the runners said last, so that it stands at the end of a long log.
fn print_closing_lines(tallies: &[(Step, Tally)]) {
    for (step, tally) in tallies {
        println!("{step}: {tally}");
    }
}
