//! The steps of `cargo xtask test`.

use std::fmt;
use std::process::Command;

use anyhow::Result;
use clap::ValueEnum;

use super::not_run::can_run;
use super::rust::{self, Kind};
use super::tally::{self, Tally};
use super::tiers::{self, Part};
use super::{Options, Run, clients, prerequisites};
use crate::peers::Group;
use crate::profile::Profile;
use crate::workspace::{self, cargo};
use crate::{book, lab, peers, sim, tidy};

/// The clusters of the chaos runs. They are spread over the slices, and the first is also in the
/// second tier.
const CHAOS_CLUSTERS: [&str; 5] = [
    "--nodes=3",
    "--by-hand",
    "--topology=sharded",
    "--topology=leaderless",
    "--topology=multi-leader",
];

/// The folders of JavaScript source that tsc checks: the web console and the examples. The last
/// one includes the npm package.
const TYPED_JAVASCRIPT: [&str; 4] =
    ["crates/server/console", peers::EXAMPLE_EDITOR, peers::EXAMPLE_GUESTBOOK, "examples/testing"];

/// One step. `schedule` decides when it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Step {
    /// Check prerequisites; install third-party clients, servers and linters
    Peers,
    /// File and function lengths, crate layering, banned words, dead files
    Tidy,
    /// cargo fmt --check
    Fmt,
    /// ruff, eslint and javac; mypy and tsc on the web console, the examples and the packages
    Lint,
    /// cargo clippy, warnings denied
    Clippy,
    /// Build the programs that the client tests start
    Server,
    /// Build the Rust tests
    Build,
    /// Rust tests that only compute: unit tests, property tests and simulations
    Test,
    /// Rust tests that use real timers, sockets or processes
    Realtime,
    /// Concurrency protocols under many thread interleavings
    Shuttle,
    /// Build the manual with mdBook; check its contents, links and search
    Book,
    /// Real clients against real server processes
    Clients,
    /// A real cluster under faults, with its history checked
    Chaos,
    /// New simulator seeds in every mode, which the last commit's day determines
    Sweep,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no step is hidden from the command line");
        f.write_str(value.get_name())
    }
}

impl Step {
    /// What the step does, for its heading.
    pub(super) fn summary(self) -> String {
        let help = self.to_possible_value().and_then(|value| value.get_help().cloned());
        help.unwrap_or_default().to_string()
    }

    /// Whether a part of the suite has this step.
    pub(super) fn is_in(self, part: Part) -> bool {
        match self {
            Step::Peers | Step::Server | Step::Build | Step::Test | Step::Clients => true,
            Step::Tidy | Step::Fmt => part == Part::First,
            Step::Lint | Step::Clippy | Step::Realtime => {
                matches!(part, Part::Changed | Part::Second)
            }
            Step::Shuttle | Step::Book => part == Part::Second,
            Step::Chaos => matches!(part, Part::Second | Part::Slice(_)),
            Step::Sweep => matches!(part, Part::Slice(_)),
        }
    }

    /// Whether it runs tests. The other steps prepare for them, or check the source.
    pub(super) fn runs_tests(self) -> bool {
        use Step::{Book, Chaos, Clients, Realtime, Shuttle, Sweep, Test};
        matches!(self, Test | Realtime | Shuttle | Book | Clients | Chaos | Sweep)
    }

    /// Runs the step. Steps that run tests return their counts.
    pub(super) fn run(self, run: &Run<'_>) -> Result<Option<Tally>> {
        let options = run.options;
        match self {
            Step::Peers if run.has(Part::First) => {
                prerequisites::check()?;
                peers::install_python_packages()?;
            }
            Step::Peers => {
                prerequisites::check()?;
                peers::run(&peers::Options::for_tests(options.requires_all()))?;
            }
            Step::Tidy => tidy::run()?,
            Step::Fmt => workspace::run(&mut cargo(&["fmt", "--all", "--check"]))?,
            Step::Lint => lint(options)?,
            Step::Clippy => {
                prerequisites::check_clippy()?;
                let arguments = ["clippy", "--locked", "--workspace", "--all-targets", "--"];
                workspace::run(cargo(&arguments).args(["-D", "warnings"]))?;
            }
            Step::Server => clients::build(run)?,
            Step::Build => build(run)?,
            Step::Test => return rust::run(run, Kind::Computing).map(Some),
            Step::Realtime => return rust::run(run, Kind::Realtime).map(Some),
            Step::Shuttle => {
                return rust::shuttle(&[])?.check_ignored(options.requires_all()).map(Some);
            }
            Step::Book => {
                if can_run(&Group::named("mdbook")?, 1, options)? {
                    book::run(&book::Options::default())?;
                }
                return tally::run_pytest(clients::pytest_for(options)?.arg("tests/book"))
                    .map(Some);
            }
            Step::Clients => return clients::run(run).map(Some),
            Step::Chaos => chaos(run)?,
            Step::Sweep => sim::sweep_seeds_of_day(tiers::commit_day())?,
        }
        Ok(None)
    }
}

fn lint(options: &Options) -> Result<()> {
    let tests = workspace::root().join("tests");
    let ruff = ["-m", "ruff", "check", "--config", "ruff.toml", ".."];
    workspace::run(Command::new(peers::python()?).args(ruff).current_dir(&tests))?;
    // Parts of redis-py and of the client tests' modules have no annotations.
    let mypy = [
        "-m",
        "mypy",
        "--strict",
        "--allow-untyped-calls",
        "--follow-imports=silent",
        "--cache-dir=target/mypy",
        crate::endurance::PACKAGE,
        "tests/clients/harness/matrix",
        "examples/changes",
        "examples/python",
        "examples/signup",
        "examples/testing",
        "packaging/python/trefoil_server",
    ];
    workspace::run(Command::new(peers::python()?).args(mypy).current_dir(workspace::root()))?;
    if can_run(&Group::named("jedis")?, 1, options)? {
        let mut javac = peers::javac();
        javac.args(["-Xlint:all", "-Werror", "-d", "target/javac"]);
        javac.arg("tests/clients/apps/matrix/JedisApp.java");
        workspace::run(javac.current_dir(workspace::root()))?;
    }
    if !can_run(&Group::named("node")?, 1 + TYPED_JAVASCRIPT.len(), options)? {
        return Ok(());
    }
    let modules = peers::node_modules()?;
    let mut eslint = Command::new(modules.join(".bin/eslint"));
    eslint.args(["--max-warnings=0", "--config", "tests/eslint.config.js", "tests"]);
    eslint.args(TYPED_JAVASCRIPT).arg("packaging/npm");
    workspace::run(eslint.env("NODE_PATH", &modules).current_dir(workspace::root()))?;
    TYPED_JAVASCRIPT.into_iter().try_for_each(|folder| {
        let mut tsc = Command::new(modules.join(".bin/tsc"));
        tsc.args(["--checkJs", "--noEmit", "--project", "jsconfig.json"]);
        workspace::run(tsc.current_dir(workspace::root().join(folder)))
    })
}

/// Builds all that the later steps run, so that none of them waits for cargo.
fn build(run: &Run<'_>) -> Result<()> {
    // These use one core, so they come first, while the client tests use the others.
    if run.has_step(Step::Shuttle) {
        rust::build_shuttle()?;
    }
    if run.has_step(Step::Chaos) {
        Profile::Checked.build("trefoil-lab")?;
    }
    rust::build(run).map(drop)
}

fn chaos(run: &Run<'_>) -> Result<()> {
    let clusters = Vec::from_iter(run.parts.iter().copied().flat_map(chaos_runs));
    if !can_run(&Group::named("faketime")?, clusters.len(), run.options)? {
        return Ok(());
    }
    let server = Profile::Checked.build("trefoil")?;
    let chaos = |arguments: &String| {
        let mut chaos = lab::command();
        workspace::run(chaos.arg("chaos").args(arguments.split(' ')).arg("--binary").arg(&server))
    };
    clusters.iter().try_for_each(chaos)
}

/// The arguments of each chaos run of a part.
fn chaos_runs(part: Part) -> Vec<String> {
    let short = CHAOS_CLUSTERS.map(|cluster| format!("--seed=1 --minutes=0.3 {cluster}"));
    let Part::Slice(number) = part else { return short[..1].to_vec() };
    let third = short.into_iter().skip(1).chain([lab::LONG_CHAOS.to_owned()]);
    third.skip(usize::from(number) - 1).step_by(tiers::SLICES.into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts() -> impl Iterator<Item = Part> {
        [Part::First, Part::Second].into_iter().chain((1..=tiers::SLICES).map(Part::Slice))
    }

    #[test]
    fn every_step_belongs_to_a_tier() {
        assert!(Step::value_variants().iter().all(|step| parts().any(|part| step.is_in(part))));
    }

    #[test]
    fn every_chaos_run_belongs_to_one_part() {
        let runs = parts().filter(|part| Step::Chaos.is_in(*part)).flat_map(chaos_runs);
        let runs = Vec::from_iter(runs);
        for ending in CHAOS_CLUSTERS.into_iter().chain([lab::LONG_CHAOS]) {
            assert_eq!(runs.iter().filter(|run| run.ends_with(ending)).count(), 1, "{ending}");
        }
    }
}
