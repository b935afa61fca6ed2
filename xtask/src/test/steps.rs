//! The steps of `cargo xtask test`.
//!
//! Unit, client and chaos tests share one build of the workspace, in the dev profile.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use super::not_run::can_run;
use super::tally::{self, Tally};
use super::{Options, prerequisites};
use crate::peers::Group;
use crate::workspace::{self, cargo};
use crate::{book, lab, peers, tidy};

/// The client tests mostly wait for timers, so several run on each core.
const CLIENT_WORKERS_PER_CORE: usize = 3;

/// Each worker runs a whole cluster, and all of them share one disk and the memory.
const CLIENT_WORKERS_MAX: usize = 16;

/// Name filter for the ignored functions that write a new format's golden files. They test nothing.
const GOLDEN_WRITERS: &str = "golden::write_golden_file";

/// Name filter for the test of `trefoil-lab` that creates network namespaces.
const NAMESPACE_TEST: &str = "hosts::tests::cut_links_drop_packets";

/// Makes cargo run a test as the root of new user, mount and network namespaces.
const NAMESPACE_RUNNER: &str = r#"target.'cfg(unix)'.runner = [
    'unshare', '-rmn', 'sh', '-c', 'mount -t tmpfs tmpfs /run && exec "$@"', 'sh']"#;

/// Packages whose tests use real timers, sockets or processes.
const REALTIME_PACKAGES: [&str; 7] = [
    "trefoil",
    "trefoil-backup",
    "trefoil-bench",
    "trefoil-lab",
    "trefoil-server",
    "trefoil-sql",
    "trefoil-transport",
];

/// Packages with interleaving tests.
const SHUTTLE_PACKAGES: [&str; 3] = ["trefoil-store", "trefoil-replica", "trefoil-node"];

/// The folders of JavaScript source that tsc checks: the web console and the examples. The last
/// one includes the npm package.
const TYPED_JAVASCRIPT: [&str; 4] =
    ["crates/server/console", peers::EXAMPLE_EDITOR, peers::EXAMPLE_GUESTBOOK, "examples/testing"];

/// Name filters for the slow property tests that `--quick` leaves out.
const SLOW_UNIT_TESTS: &[&str] = &["tests::histories"];

/// The client tests of `--quick`.
const QUICK_CLIENT_TESTS: &[&str] = &[
    "smoke",
    "strings",
    "keys",
    "transactions",
    "blocking",
    "pubsub",
    "documents",
    "scripts",
    "streams",
    "against_valkey",
    "replication_acks",
    "split_brain",
    "manual_links",
    "acl",
    "tracking",
    "memcached",
    "status",
    "operations",
    "sharding_backup",
    "generated",
];

/// One step. `schedule` decides when it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Step {
    /// Check prerequisites; install third-party clients, servers and linters
    Peers,
    /// File and function lengths, crate layering, banned words, dead files
    Tidy,
    /// cargo fmt --check
    Fmt,
    /// ruff and eslint; mypy and tsc on the web console, the examples and the packages
    Lint,
    /// cargo clippy, warnings denied
    Clippy,
    /// Build the server, the Rust tests and the fuzz targets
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
}

/// The server under the client tests.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Against {
    Trefoil,
    Valkey,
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

    /// Whether `--quick` runs this step.
    pub(super) fn is_quick(self) -> bool {
        !matches!(self, Step::Shuttle | Step::Chaos)
    }

    /// Runs the step. Steps that run tests return their counts.
    pub(super) fn run(self, options: &Options) -> Result<Option<Tally>> {
        match self {
            Step::Peers => {
                prerequisites::check()?;
                peers::run(&peers::Options::for_tests(options.requires_all()))?;
            }
            Step::Tidy => tidy::run()?,
            Step::Fmt => workspace::run(&mut cargo(&["fmt", "--all", "--check"]))?,
            Step::Lint => lint(options)?,
            Step::Clippy => {
                let arguments = ["clippy", "--locked", "--workspace", "--all-targets", "--"];
                workspace::run(cargo(&arguments).args(["-D", "warnings"]))?;
            }
            Step::Build => build(options)?,
            Step::Test => {
                let others = REALTIME_PACKAGES.map(|name| format!("--exclude={name}"));
                return rust_tests(cargo_test().arg("--workspace").args(others), options).map(Some);
            }
            Step::Realtime => return realtime(options).map(Some),
            Step::Shuttle => return shuttle(&[])?.check_ignored(options.requires_all()).map(Some),
            Step::Book => {
                if can_run(&Group::named("mdbook")?, 1, options)? {
                    book::run(&book::Options::default())?;
                }
                return tally::run_pytest(pytest_for(options)?.arg("tests/book")).map(Some);
            }
            Step::Clients => return clients(options).map(Some),
            Step::Chaos => chaos(options)?,
        }
        Ok(None)
    }
}

fn server() -> Result<PathBuf> {
    let server = workspace::root().join("target/debug/trefoil");
    if !server.is_file() {
        bail!("{} is missing: run `cargo xtask test --only build`", server.display());
    }
    Ok(server)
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
        "tests/clients/matrix",
        "examples/changes",
        "examples/python",
        "examples/signup",
        "examples/testing",
        "packaging/python/trefoil_server",
    ];
    workspace::run(Command::new(peers::python()?).args(mypy).current_dir(workspace::root()))?;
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

fn build(options: &Options) -> Result<()> {
    workspace::run(&mut cargo(&["build", "--locked", "--workspace", "--all-targets"]))?;
    if !options.quick {
        SHUTTLE_PACKAGES.into_iter().try_for_each(|package| shuttle_tests(package).map(drop))?;
    }
    Ok(())
}

fn chaos(options: &Options) -> Result<()> {
    let clusters = [
        "--nodes=3",
        "--by-hand",
        "--topology=sharded",
        "--topology=leaderless",
        "--topology=multi-leader",
    ];
    if !can_run(&Group::named("faketime")?, clusters.len(), options)? {
        return Ok(());
    }
    for cluster in clusters {
        let mut chaos = lab::command();
        chaos.args(["chaos", "--seed=1", "--minutes=0.3", "--binary"]).arg(server()?);
        workspace::run(chaos.arg(cluster))?;
    }
    Ok(())
}

pub(super) fn cargo_test() -> Command {
    cargo(&["test", "--locked", "--no-fail-fast"])
}

fn rust_tests(command: &mut Command, options: &Options) -> Result<Tally> {
    if options.quick {
        command.args(["--lib", "--bins", "--"]);
        command.args(SLOW_UNIT_TESTS.iter().flat_map(|name| ["--skip", name]));
    } else {
        // The workspace has no documentation tests, and looking for them takes a minute.
        command.args(["--tests", "--"]);
    }
    command.args(["--skip", GOLDEN_WRITERS, "--skip", NAMESPACE_TEST]);
    tally::run_cargo_test(command)?.check_ignored(options.requires_all())
}

fn realtime(options: &Options) -> Result<Tally> {
    let packages = REALTIME_PACKAGES.map(|name| format!("--package={name}"));
    let tally = rust_tests(cargo_test().args(packages), options)?;
    let namespaces = Group::named("namespaces")?;
    if !can_run(&namespaces, 1, options)? {
        return Ok(tally);
    }
    let mut command = cargo_test();
    command.args(["--config", NAMESPACE_RUNNER, "--package=trefoil-lab", "--tests"]);
    command.args(["--", "--include-ignored", NAMESPACE_TEST]);
    Ok(tally.and(&tally::run_cargo_test(namespaces.set_path(&mut command))?))
}

/// Runs the interleaving tests with these environment variables.
pub(super) fn shuttle(env: &[(&str, &str)]) -> Result<Tally> {
    SHUTTLE_PACKAGES.into_iter().try_fold(Tally::default(), |sum, package| {
        Ok(sum.and(&tally::run_cargo_test(shuttle_tests(package)?.envs(env.iter().copied()))?))
    })
}

/// Builds a crate's tests with shuttle's locks and returns the command that runs them.
/// `cargo rustc` sets the cfg for that crate alone, where RUSTFLAGS would rebuild every dependency.
fn shuttle_tests(package: &str) -> Result<Command> {
    let mut build = cargo(&["rustc", "--locked", "-p", package, "--lib", "--profile=test"]);
    build.args(["--message-format=json-render-diagnostics", "--", "--cfg", "shuttle"]);
    // These builds run on one core, and optimizing takes longer than the tests.
    build.arg("-Copt-level=0");
    let executable = workspace::output_of(&mut build)?.lines().find_map(|line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    });
    let mut command = Command::new(executable.context("cargo built no shuttle test")?);
    command.arg("shuttle");
    Ok(command)
}

/// The command that runs pytest in the repository's root. A missing tool fails its tests.
pub(crate) fn pytest() -> Result<Command> {
    let mut command = Command::new(peers::python()?);
    command
        .args(["-m", "pytest", "-p", "no:cacheprovider", "--tb=short", "-ra", "--durations=10"])
        .current_dir(workspace::root())
        .env("PYTHONUNBUFFERED", "1")
        // The prefix hides all installed bytecode. Unless it can be filled, each Python process
        // compiles every module that it imports.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env("PYTHONPYCACHEPREFIX", workspace::root().join("target/pycache"));
    Ok(command)
}

fn pytest_for(options: &Options) -> Result<Command> {
    let mut command = pytest()?;
    command.args((!options.requires_all()).then_some("--skip-missing-tools"));
    Ok(command)
}

/// Tests with the marker `timing` get a second pass with less load, even if the first one fails.
fn clients(options: &Options) -> Result<Tally> {
    let most = tally::run_pytest(&mut client_pass(
        "not timing and not slow",
        CLIENT_WORKERS_PER_CORE,
        options,
    )?);
    let timing = tally::run_pytest_if_any(&mut client_pass("timing and not slow", 1, options)?);
    match (most, timing) {
        (Err(first), Err(second)) => bail!("{first:#}\n{second:#}"),
        (most, timing) => Ok(most?.and(&timing?)),
    }
}

fn client_pass(markers: &str, workers_per_core: usize, options: &Options) -> Result<Command> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let workers = (cores * workers_per_core).min(CLIENT_WORKERS_MAX);
    let mut command = pytest_for(options)?;
    command.args(["-m", markers, "-n", &workers.to_string(), "--dist", "loadfile"]);
    if options.quick {
        command.args(QUICK_CLIENT_TESTS.iter().map(|name| format!("tests/clients/test_{name}.py")));
    } else {
        command.arg("tests/clients");
    }
    let (kind, server) = match options.against {
        Against::Trefoil => ("trefoil", server()?),
        Against::Valkey => {
            println!("Running the client tests against Valkey, NOT against Trefoil");
            ("valkey", peers::valkey_server()?)
        }
    };
    command.env("SERVER_UNDER_TEST", server).env("SERVER_KIND", kind);
    Ok(command)
}
