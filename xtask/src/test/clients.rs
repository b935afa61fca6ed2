//! Runs the client tests of a tier with pytest. tests/clients/harness/tiers.py selects them.

use std::ffi::OsString;
use std::process::Command;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::tally::{self, Tally};
use super::tiers::Part;
use super::{Options, Run};
use crate::{peers, workspace};

/// The client tests mostly wait for timers, so several run on each core.
const WORKERS_PER_CORE: usize = 3;

/// Each worker runs a whole cluster, and all of them share one disk and the memory.
const WORKERS_MAX: usize = 16;

/// The server under the client tests.
#[derive(Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(super) enum Against {
    #[default]
    Trefoil,
    Valkey,
}

/// The command that runs pytest in the repository's root. A missing tool fails its tests.
pub(crate) fn pytest() -> Result<Command> {
    let mut command = Command::new(peers::python()?);
    command
        .args(["-m", "pytest", "-p", "no:cacheprovider", "--tb=short", "-ra"])
        .current_dir(workspace::root())
        .env("PYTHONUNBUFFERED", "1")
        // The prefix hides all installed bytecode. Unless it can be filled, each Python process
        // compiles every module that it imports.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env("PYTHONPYCACHEPREFIX", workspace::root().join("target/pycache"));
    Ok(command)
}

pub(super) fn pytest_for(options: &Options) -> Result<Command> {
    let mut command = pytest()?;
    command.args((!options.requires_all()).then_some("--skip-missing-tools"));
    Ok(command)
}

/// Builds the server, and the simulator, with which the later tiers check histories.
pub(super) fn build(run: &Run<'_>) -> Result<()> {
    let mut build = run.profile().cargo("build");
    build.args((!run.has(Part::First)).then_some("--package=trefoil-sim"));
    match run.options.against {
        Against::Trefoil => workspace::run(build.arg("--package=trefoil")),
        Against::Valkey => Ok(()),
    }
}

/// The variables that name the programs that the tests start.
fn programs(run: &Run<'_>) -> Result<[(&'static str, OsString); 3]> {
    let folder = run.profile().folder()?;
    let (kind, server) = match run.options.against {
        Against::Trefoil => ("trefoil", folder.join("trefoil")),
        Against::Valkey => ("valkey", peers::valkey_server()?),
    };
    Ok([
        ("SERVER_KIND", kind.into()),
        ("SERVER_UNDER_TEST", server.into()),
        ("HISTORY_CHECKER", folder.join("trefoil-sim").into()),
    ])
}

/// Tests with the marker `timing` get a second pass with less load, even if the first one fails.
pub(super) fn run(run: &Run<'_>) -> Result<Tally> {
    if run.has(Part::Changed) && run.changes.client_tests.is_empty() {
        return Ok(Tally::default());
    }
    if run.options.against == Against::Valkey {
        println!("Running the client tests against Valkey, NOT against Trefoil");
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // The scheduler has built them, and another step now holds cargo's lock.
    if !run.options.is_scheduled() {
        build(run)?;
    }
    let variables = programs(run)?;
    let pass = |(markers, workers_per_core): (&str, usize)| {
        let workers = (cores * workers_per_core).min(WORKERS_MAX);
        let mut command = pytest_for(run.options)?;
        command.args(["-m", markers, "-n", &workers.to_string(), "--dist", "loadfile"]);
        command.arg("--in-memory");
        match run.parts {
            [Part::Changed] => command.arg("--tier=second").args(&run.changes.client_tests),
            _ => command.arg(format!("--tier={}", run.name())).arg("tests/clients"),
        };
        tally::run_pytest_if_any(command.envs(variables.clone()))
    };
    let passes = [("not timing", WORKERS_PER_CORE), ("timing", 1)];
    // The first tier has no test that is sensitive to load: tiers.py checks that.
    let count = if run.has(Part::First) { 1 } else { passes.len() };
    let tally = Tally::sum(passes.into_iter().take(count).map(pass))?;
    ensure!(tally.total() > 0 || run.has(Part::Changed), "pytest ran no test");
    Ok(tally)
}
