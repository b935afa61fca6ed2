//! `cargo xtask test` runs the tiers of checks and tests; `cargo xtask soak` runs the seeded tests
//! with many more seeds.
//!
//! Tiers, steps and groups that were left out are reported, and a test step that ran no test has
//! failed.

mod changes;
mod clients;
mod costs;
mod not_run;
mod prerequisites;
mod rust;
mod schedule;
mod steps;
mod tally;
mod tiers;

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail, ensure};
use clap::{ValueEnum as _, value_parser};

use crate::profile::Profile;
use crate::terminal::{heading, table, warn};
use changes::Changes;
pub(crate) use clients::pytest;
use costs::Costs;
use schedule::Outcome;
use steps::Step;
use tally::Tally;
pub(crate) use tally::run_pytest;
use tiers::{Part, SLICES};

/// The number of a failed step's last lines that are repeated at the end of the run.
const EXCERPT_LINES: usize = 60;

/// The limit for all excerpts together. With the table of times, they fit into a log that keeps
/// only its last 200 lines.
const EXCERPT_LINES_TOTAL: usize = 150;

/// Options of `cargo xtask test`.
#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// Run these tiers instead of the first. Of the third, run the slice of the last commit's day
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = value_parser!(u8).range(1..=3))]
    tier: Vec<u8>,
    /// Run these slices of the third tier
    #[arg(long, value_name = "N", value_delimiter = ',')]
    #[arg(value_parser = value_parser!(u8).range(1..=i64::from(SLICES)))]
    slice: Vec<u8>,
    /// Also run the linters, and the tests of the crates and test files changed since this revision
    #[arg(long, value_name = "REV")]
    since: Option<String>,
    /// Run the first two tiers by default, and fail if a tool is missing or a test is skipped
    #[arg(long)]
    all: bool,
    /// Run only these steps; by default in the first two tiers
    #[arg(long, value_enum, value_name = "STEP", value_delimiter = ',')]
    only: Vec<Step>,
    /// Leave these steps out
    #[arg(long, value_enum, value_name = "STEP", value_delimiter = ',', conflicts_with = "only")]
    skip: Vec<Step>,
    /// Server for the client tests; valkey checks the tests themselves
    #[arg(long, value_enum, default_value = "trefoil")]
    against: clients::Against,
    /// The scheduler's choice for the process of one step
    #[arg(long, hide = true, value_delimiter = ',')]
    scheduled: Vec<Part>,
}

impl Options {
    fn requires_all(&self) -> bool {
        self.all || std::env::var_os("CI").is_some_and(|value| !value.is_empty())
    }

    /// Whether this is the process of one step, which the scheduler has started.
    fn is_scheduled(&self) -> bool {
        !self.scheduled.is_empty()
    }

    /// The parts to run, in order.
    fn parts(&self, day: u64) -> Vec<Part> {
        if self.is_scheduled() {
            return self.scheduled.clone();
        }
        let is_default = self.tier.is_empty() && self.slice.is_empty();
        let is_wide = self.all || (!self.only.is_empty() && self.since.is_none());
        let first = is_default || self.tier.contains(&1);
        let second = (is_default && is_wide) || self.tier.contains(&2);
        let own_slice =
            (self.tier.contains(&3) && self.slice.is_empty()).then(|| tiers::slice_of_day(day));
        let tiers =
            [(Part::First, first), (Part::Changed, self.since.is_some()), (Part::Second, second)];
        let tiers = tiers.into_iter().filter(|(_, is_chosen)| *is_chosen).map(|(part, _)| part);
        tiers.chain(self.slice.iter().copied().chain(own_slice).map(Part::Slice)).collect()
    }

    fn includes(&self, step: Step) -> bool {
        if step == Step::Server && self.includes(Step::Clients) {
            return true;
        }
        !self.skip.contains(&step) && (self.only.is_empty() || self.only.contains(&step))
    }
}

/// The parts whose steps run together: the first tier, the changes, or all of the later tiers.
struct Run<'r> {
    parts: &'r [Part],
    options: &'r Options,
    changes: &'r Changes,
}

impl Run<'_> {
    /// The steps of its parts, whether or not the options include them.
    fn steps(&self) -> impl Iterator<Item = Step> {
        Step::value_variants().iter().copied().filter(|step| self.has_step(*step))
    }

    fn has_step(&self, step: Step) -> bool {
        self.parts.iter().any(|part| step.is_in(*part))
    }

    fn has(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }

    /// The build of the server, which all its parts share.
    fn profile(&self) -> Profile {
        self.parts[0].profile()
    }

    /// The names of its parts, with commas between them.
    fn name(&self) -> String {
        names(self.parts)
    }

    /// The folder of its logs, from the repository's root.
    fn logs(&self) -> String {
        format!("target/test-logs/{}", self.name().replace(',', "+"))
    }

    /// The flags that select it.
    fn flags(&self) -> String {
        match &self.options.since {
            Some(since) if self.has(Part::Changed) => format!("--since {since}"),
            _ => Vec::from_iter(self.parts.iter().map(|part| part.flags())).join(" "),
        }
    }
}

/// Divides parts into those of each [`Run`].
fn batches(parts: &[Part]) -> impl Iterator<Item = &[Part]> {
    parts.chunk_by(|a, b| a.profile() == Profile::Checked && b.profile() == Profile::Checked)
}

/// Runs the chosen tiers until one fails. A single step runs in this process and prints its output
/// as it comes.
pub(crate) fn run(options: &Options) -> Result<()> {
    let changes = &options.since.as_deref().map(Changes::since).transpose()?.unwrap_or_default();
    let parts = options.parts(tiers::commit_day());
    let mut runs = Vec::from_iter(batches(&parts).map(|parts| Run { parts, options, changes }));
    runs.retain(|run| run.steps().any(|step| options.includes(step)));
    ensure!(!runs.is_empty(), "these tiers have no such step; choose another with --tier");
    if let [step] = options.only[..] {
        for run in &runs {
            heading(&format!("{step} ({}): {}", run.name(), step.summary()));
            let result = step.run(run);
            costs::record_step(step)?;
            result?.inspect(|tally| println!("{step}: {tally}"));
        }
        // The scheduler reads a step's counts from its last line.
        if options.is_scheduled() || !step.is_in(Part::Slice(1)) {
            return Ok(());
        }
    } else {
        let mut tally = Tally::default();
        for run in &runs {
            tally = tally.and(&run_steps(run)?);
        }
        println!("\ntotal: {tally}");
    }
    left_out(&parts).iter().for_each(|line| warn(line));
    Ok(())
}

fn run_steps(run: &Run<'_>) -> Result<Tally> {
    let (chosen, left_out): (Vec<Step>, Vec<Step>) =
        run.steps().partition(|step| run.options.includes(*step));
    heading(&format!("{}: {}", run.name(), names(&chosen)));
    let start = Instant::now();
    let (outcomes, costs) = schedule::run(&chosen, run, start)?;
    costs.print_costliest_tests();
    print_timings(&outcomes, &costs, start);
    warn_about("as asked", left_out);
    let has_run = |step: &Step| outcomes.iter().any(|outcome| outcome.step == *step);
    warn_about("after a failure", chosen.into_iter().filter(|step| !has_run(step)));
    let mut sum = Tally::default();
    for Outcome { step, output, .. } in &outcomes {
        if let Some(tally) = Tally::of_step(output, &step.to_string()) {
            println!("{step}: {tally}");
            sum = sum.and(&tally);
        }
    }
    for line in not_run::summary(outcomes.iter().map(|outcome| outcome.output.as_str())) {
        warn(&line);
    }
    let failed = names(outcomes.iter().filter(|it| !it.passed).map(|it| it.step));
    if !failed.is_empty() {
        print!("{}", failure_excerpts(&outcomes, &run.logs()));
        let flags = run.flags();
        bail!("failed: {failed}; to repeat, run `cargo xtask test {flags} --only {failed}`");
    }
    Ok(sum)
}

/// Says which tests a run of these parts has left out, and how to run them.
fn left_out(parts: &[Part]) -> Vec<String> {
    let slices = (1..=SLICES).filter(|number| !parts.contains(&Part::Slice(*number)));
    let slices = Vec::from_iter(slices.map(|number| number.to_string())).join(",");
    let others = [
        (
            !parts.contains(&Part::First),
            "tier 1: formatting, commands, and a cluster test of each guarantee",
            "test".to_owned(),
        ),
        (
            !parts.contains(&Part::Second),
            "tier 2: linters, and most Rust and cluster tests, on an optimized build",
            "test --tier 2".to_owned(),
        ),
        (
            !slices.is_empty(),
            "tier 3: long tests, damaged files, the application matrix and seed sweeps",
            format!("test --slice {slices}"),
        ),
        (true, "upgrades, packages, Kubernetes, fuzzing and Valgrind", "release-check".to_owned()),
    ];
    let others = others.into_iter().filter(|(is_left_out, ..)| *is_left_out);
    others.map(|(_, what, command)| format!("NOT RUN: {what}\n    cargo xtask {command}")).collect()
}

/// Runs the Rust tests and the chaos runs of every slice, for `release-check`.
pub(crate) fn run_slow_rust_tests() -> Result<()> {
    let (slice, only) = (Vec::from_iter(1..=SLICES), vec![Step::Build, Step::Test, Step::Chaos]);
    run(&Options { slice, only, all: true, ..Options::default() })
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
    let mut tests = Profile::Checked.cargo("test");
    tests.args(["--no-fail-fast", "--workspace"]).envs(env.iter().copied());
    let tests = tally::run_cargo_test(&mut tests, "the workspace")?;
    let shuttle = rust::shuttle(&env)?;
    println!("test: {tests}\nshuttle: {shuttle}");
    Ok(())
}

fn names(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

fn warn_about(reason: &str, left_out: impl IntoIterator<Item = Step>) {
    let names = names(left_out);
    if !names.is_empty() {
        warn(&format!("NOT RUN, {reason}: {names}"));
    }
}

fn print_timings(outcomes: &[Outcome], costs: &Costs, start: Instant) {
    let seconds = |time: Duration| time.as_secs().to_string();
    let mut table = table(["step", "started at", "seconds", "CPU seconds", "result"]);
    for Outcome { step, started, took, passed, .. } in outcomes {
        let [started, took, cpu] = [*started, *took, costs.of_step(*step)].map(seconds);
        let result = if *passed { "ok" } else { "FAILED" };
        table.add_row([step.to_string(), started, took, cpu, result.to_owned()]);
    }
    let cpu = outcomes.iter().map(|outcome| costs.of_step(outcome.step)).sum();
    table.add_row(["all", "", &seconds(start.elapsed()), &seconds(cpu), ""]);
    println!("\n{table}");
}

/// The end of each failed step's output, which the output of later steps has buried.
fn failure_excerpts(outcomes: &[Outcome], logs: &str) -> String {
    let failed: Vec<&Outcome> = outcomes.iter().filter(|it| !it.passed).collect();
    let excerpt = |Outcome { step, output, .. }: &Outcome| {
        let limit = EXCERPT_LINES.min(EXCERPT_LINES_TOTAL / failed.len());
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(limit)..].join("\n");
        format!("\n--- the end of {logs}/{step}.log ---\n{last}\n")
    };
    failed.iter().copied().map(excerpt).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(step: Step, passed: bool, lines: usize) -> Outcome {
        let output = Vec::from_iter((1..=lines).map(|line| format!("{step} {line}"))).join("\n");
        Outcome { step, started: Duration::ZERO, took: Duration::ZERO, passed, output }
    }

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    fn parts(flags: &str) -> Option<Vec<Part>> {
        let words = std::iter::once("test").chain(flags.split_whitespace());
        Some(<CommandLine as clap::Parser>::try_parse_from(words).ok()?.options.parts(1))
    }

    #[test]
    fn flags_select_tiers() {
        use Part::{Changed, First, Second, Slice};
        for (flags, expected) in [
            ("", &[First][..]),
            ("--tier 1 --all --only clients", &[First]),
            ("--all", &[First, Second]),
            ("--only clients", &[First, Second]),
            ("--since main", &[First, Changed]),
            ("--since main --only clients", &[First, Changed]),
            ("--all --tier 2,3", &[Second, Slice(2)]),
            ("--slice 1,3", &[Slice(1), Slice(3)]),
        ] {
            assert_eq!(parts(flags).as_deref(), Some(expected), "{flags}");
        }
        assert_eq!((parts("--tier 4"), parts("--slice 0")), (None, None));
    }

    #[test]
    fn only_the_later_tiers_run_together() {
        let parts = parts("--tier 1,2 --since main --slice 1,3").unwrap();
        let runs = Vec::from_iter(batches(&parts).map(names));
        assert_eq!(runs, ["first", "changed", "second,slice-1,slice-3"]);
    }

    #[test]
    fn a_run_names_the_command_for_each_tier_that_it_left_out() {
        let text = left_out(&[Part::First, Part::Slice(2)]).concat();
        assert!(text.contains("test --tier 2") && text.contains("test --slice 1,3,4,5"), "{text}");
        assert!(text.contains("release-check") && !text.contains("tier 1"), "{text}");
    }

    #[test]
    fn only_the_last_lines_of_failed_steps_are_repeated() {
        let text = failure_excerpts(
            &[
                outcome(Step::Chaos, false, 100),
                outcome(Step::Clients, true, 100),
                outcome(Step::Book, false, 2),
            ],
            "logs",
        );
        assert!(text.contains("chaos.log ---\nchaos 41\n") && text.contains("chaos 100\n"));
        assert!(text.ends_with("book.log ---\nbook 1\nbook 2\n") && !text.contains("clients"));
    }

    #[test]
    fn many_failed_steps_share_the_lines() {
        let steps = [Step::Clients, Step::Realtime, Step::Chaos, Step::Test, Step::Book];
        let text = failure_excerpts(&steps.map(|step| outcome(step, false, 100)), "logs");
        assert_eq!(text.lines().count(), EXCERPT_LINES_TOTAL + 2 * steps.len());
        assert!(steps.iter().all(|step| text.contains(&format!("{step} 100\n"))));
    }
}
