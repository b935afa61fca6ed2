//! Builds the Rust tests of a tier, lists them, and runs those that belong to it.
//!
//! Each test is selected by its exact name, and a run fails unless that many have run.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::not_run::can_run;
use super::tally::{self, Tally};
use super::tiers::{Part, RustTiers};
use super::{Run, costs};
use crate::peers::Group;
use crate::profile::{Profile, REPORT_ARTIFACTS, artifacts};
use crate::workspace::output_of;

/// The cases of each property test in the first tier. The second runs them again in full.
const FIRST_TIER_CASES: &str = "4";

/// Part of the names of the ignored functions that write a new format's golden files. They test
/// nothing.
const GOLDEN_WRITERS: &str = "golden::write_golden_file";

/// The test of `trefoil-lab` that creates network namespaces.
const NAMESPACE_TEST: &str = "hosts::tests::cut_links_drop_packets";

/// Runs a command as the root of new user, mount and network namespaces.
const IN_NAMESPACES: [&str; 5] =
    ["-rmn", "sh", "-c", r#"mount -t tmpfs tmpfs /run && exec "$@""#, "sh"];

/// The crates whose tests use real timers, sockets or processes.
const REALTIME_CRATES: [&str; 7] = ["backup", "bench", "cli", "lab", "server", "sql", "transport"];

/// The crates with interleaving tests.
const SHUTTLE_CRATES: [&str; 3] = ["store", "replica", "node"];

/// The crates whose tests take longer unoptimized than an optimized build does. The same list is in
/// .cargo/checked-rustc.
const OPTIMIZED_CRATES: [&str; 4] = ["log", "replication", "sim", "store"];

/// Which tests a step runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Computing,
    Realtime,
}

/// A test executable.
pub(super) struct Executable {
    /// The crate's folder.
    folder: PathBuf,
    path: PathBuf,
}

impl Executable {
    fn of(artifact: &Value) -> Option<Executable> {
        let path =
            artifact["executable"].as_str().filter(|_| artifact["profile"]["test"] == true)?;
        let folder = Path::new(artifact["manifest_path"].as_str()?).parent()?;
        Some(Executable { folder: folder.to_owned(), path: path.into() })
    }

    fn crate_name(&self) -> &str {
        self.folder.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// The name of one of its tests in tests/tiers.toml.
    fn qualify(&self, test: &str) -> String {
        format!("{}::{test}", self.crate_name())
    }

    /// Gives a command the folder and the variable that cargo gives a test.
    fn prepare<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        self.prepare(&mut command);
        command
    }

    fn tests(&self) -> Result<Vec<String>> {
        let listing = output_of(self.command().args(["--list", "--format=terse"]))?;
        let names = listing.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.filter(|name| !name.contains(GOLDEN_WRITERS)).map(str::to_owned).collect())
    }

    fn run(&self, tests: &[String], run: &Run<'_>) -> Result<Tally> {
        let (name, started, mut command) = (self.crate_name(), Instant::now(), self.command());
        let cpu = costs::cpu_time()?;
        println!("\n{name}: {}", self.path.file_name().unwrap_or_default().display());
        command.envs(run.has(Part::First).then_some(("PROPTEST_CASES", FIRST_TIER_CASES)));
        let result = tally::run_cargo_test(command.arg("--exact").args(tests), name);
        costs::record_test(&format!("the Rust tests of {name}"), started.elapsed(), cpu)?;
        let tally = result?;
        ensure!(tally.total() == tests.len() as u64, "{name} has {} tests: {tally}", tests.len());
        tally.check_ignored(run.options.requires_all())
    }
}

fn package_flag(name: &str) -> String {
    match name {
        "cli" => "--package=trefoil".to_owned(),
        "xtask" => "--package=xtask".to_owned(),
        _ => format!("--package=trefoil-{name}"),
    }
}

fn build_with(profile: Profile, selection: &[String], targets: &str) -> Result<Vec<Executable>> {
    if selection.is_empty() {
        return Ok(Vec::new());
    }
    let mut build = profile.cargo("test");
    build.args(["--no-run", REPORT_ARTIFACTS, targets]).args(selection);
    let mut executables = Vec::from_iter(artifacts(&mut build)?.iter().filter_map(Executable::of));
    executables.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(executables)
}

/// Builds the executables that hold a run's tests.
pub(super) fn build(run: &Run<'_>) -> Result<Vec<Executable>> {
    let tiers = RustTiers::load()?;
    let mut crates = match run.parts {
        [Part::Second, ..] => {
            // cargo would start the longest compilation last, and end it with the other cores idle.
            build_with(Profile::Checked, &OPTIMIZED_CRATES.map(package_flag), "--tests")?;
            return build_with(Profile::Checked, &["--workspace".into()], "--tests");
        }
        [Part::Changed] => Vec::from_iter(run.changes.crates.iter().map(String::as_str)),
        parts => tiers.entries(parts).filter_map(|entry| entry.split("::").next()).collect(),
    };
    crates.sort_unstable();
    crates.dedup();
    // The first tier has only scripts of the simulator, which are in its library.
    let is_special = |name: &&str| match run.parts {
        [Part::First] => *name == "sim",
        _ => OPTIMIZED_CRATES.contains(name),
    };
    let (special, others): (Vec<_>, Vec<_>) = crates.into_iter().partition(is_special);
    let [special, others] =
        [special, others].map(|it| Vec::from_iter(it.into_iter().map(package_flag)));
    let mut executables = build_with(run.profile(), &others, "--tests")?;
    executables.extend(match run.parts {
        [Part::First] => build_with(Profile::Dev, &special, "--lib")?,
        _ => build_with(Profile::Checked, &special, "--tests")?,
    });
    Ok(executables)
}

/// Runs the tests of one kind. A failure does not stop the other executables.
pub(super) fn run(run: &Run<'_>, kind: Kind) -> Result<Tally> {
    let (tiers, mut selections, mut all) = (RustTiers::load()?, Vec::new(), Vec::new());
    for executable in build(run)? {
        let mut tests = executable.tests()?;
        all.extend(tests.iter().map(|test| executable.qualify(test)));
        tests.retain(|test| match (run.parts[0], tiers.part_of(&executable.qualify(test))) {
            (Part::Second | Part::Changed, Part::First | Part::Second) => true,
            (_, own) => run.has(own),
        });
        let is_realtime = REALTIME_CRATES.contains(&executable.crate_name());
        let is_placed = |test: &String| tiers.part_of(&executable.qualify(test)) == Part::Second;
        ensure!(
            !is_realtime || tests.iter().all(is_placed),
            "the tests of {} use real timers, so they must stay in the second tier",
            executable.crate_name()
        );
        if is_realtime == (kind == Kind::Realtime) {
            selections.push((executable, tests));
        }
    }
    tiers.check_entries(run.parts, &all)?;
    let mut results = Vec::new();
    for (executable, mut tests) in selections {
        if let Some(test) = tests.extract_if(.., |test| test.starts_with(NAMESPACE_TEST)).last() {
            results.push(run_in_namespaces(&executable, &test, run));
        }
        results.extend((!tests.is_empty()).then(|| executable.run(&tests, run)));
    }
    Tally::sum(results)
}

fn run_in_namespaces(executable: &Executable, test: &str, run: &Run<'_>) -> Result<Tally> {
    let (group, mut command) = (Group::named("namespaces")?, Command::new("unshare"));
    if !can_run(&group, 1, run.options)? {
        return Ok(Tally::default());
    }
    command.args(IN_NAMESPACES).arg(&executable.path).args(["--include-ignored", test]);
    tally::run_cargo_test(group.set_path(executable.prepare(&mut command)), test)
}

/// Runs the interleaving tests with these environment variables.
pub(super) fn shuttle(env: &[(&str, &str)]) -> Result<Tally> {
    Tally::sum(build_shuttle()?.iter().map(|executable| {
        let mut command = executable.command();
        tally::run_cargo_test(
            command.arg("shuttle").envs(env.iter().copied()),
            executable.crate_name(),
        )
    }))
}

/// Builds the crates' tests with shuttle's locks. `cargo rustc` sets the cfg for one crate alone,
/// where RUSTFLAGS would rebuild every dependency.
pub(super) fn build_shuttle() -> Result<Vec<Executable>> {
    let build = |name| {
        let mut build = Profile::Checked.cargo("rustc");
        build.args([&package_flag(name), "--lib", "--profile=test", REPORT_ARTIFACTS]);
        // Optimizing takes longer than the tests.
        build.args(["--", "--cfg", "shuttle", "-Copt-level=0"]);
        artifacts(&mut build)?
            .iter()
            .find_map(Executable::of)
            .context("cargo built no shuttle test")
    };
    SHUTTLE_CRATES.into_iter().map(build).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_wrapper_optimizes_the_tests_of_the_same_crates() {
        let packages = super::OPTIMIZED_CRATES.map(|name| format!("trefoil-{name}")).join(" | ");
        assert!(include_str!("../../../.cargo/checked-rustc").contains(&format!("  {packages})")));
    }
}
