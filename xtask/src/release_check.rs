//! `cargo xtask release-check`: the whole third tier of tests, and the checks that need other
//! builds and so are not in CI.
//!
//! Run it before a release, with `--only upgrades` after a change to a file format or protocol, and
//! with `--only containers` after a change to the image, the Helm chart or membership.

mod builds;
mod fuzz;
mod memcheck;
mod platforms;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{ValueEnum, value_parser};

use crate::profile::Profile;
use crate::target::Target;
use crate::terminal::heading;
use crate::test::{pytest, run_pytest};
use crate::{endurance, lab, peers, sim, tools, workspace};

/// The version and commit of the release from which a rolling upgrade must work.
const PREVIOUS_RELEASE: (&str, &str) = ("0.6.0", "d2e85b1d");

/// A release that is too old for a rolling upgrade, so that all nodes must be stopped first.
const OLDER_RELEASE: (&str, &str) = ("0.2.0", "2f5ffcc5");

const DAMAGE_TESTS: &str = "tests/clients/storage/test_damaged_files.py";
const APPLICATION_TESTS: [&str; 2] = [
    "tests/clients/applications/test_application_matrix.py",
    "tests/clients/applications/test_homed_queues.py",
];

/// The tests of the image and the Helm chart.
const CONTAINER_TESTS: [&str; 2] =
    ["tests/release/test_container.py", "tests/release/test_kubernetes.py"];

/// A fixed amount of work on small nodes, so that a slow machine also reaches a verdict. A node
/// that restarts this often keeps its log for forwarded replies, up to `max-retained-log`. The
/// default of that limit is more than the run writes, so the log would seem to grow without bound.
const ENDURANCE: [&str; 4] =
    ["--cycles=12", "--maxmemory=16mb", "--rate=4mb", "--set=max-retained-log=64mb"];

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Step {
    /// Licenses and banned crates
    Licenses,
    /// Security advisories for dependencies; downloads the RustSec database
    Advisories,
    /// cargo doc, warnings denied
    Docs,
    /// The tests of unsafe code, under Valgrind
    Memcheck,
    /// Every fuzz target, under libFuzzer
    Fuzz,
    /// New simulator seeds in every mode
    Sweep,
    /// The release workflow, with actionlint
    Workflow,
    /// The packages, installed offline, with the README's and the test fixture's examples
    Packages,
    /// `cargo install --git`, with the same examples
    Source,
    /// Client tests of a build with the portable fallbacks in place of Linux's own calls
    Portable,
    /// The ARM64 packages, and their executable under qemu
    Arm64,
    /// cargo check for macOS
    Macos,
    /// Rolling upgrades from the previous release, and an upgrade from 0.2.0 with all nodes stopped
    Upgrades,
    /// The container image and the Helm chart
    Containers,
    /// Every kind of damaged file, on every role in every mode
    Damage,
    /// Real applications in every topology, with a node killed under load
    Applications,
    /// The rest of the third tier: its other client tests, and its Rust tests
    Slow,
    /// A longer fault injection run
    Chaos,
    /// Bounded memory, disk and descriptors under a mixed workload, in every topology
    Endurance,
}

/// The steps that need `cargo xtask peers`.
const STEPS_WITH_PEERS: [Step; 10] = [
    Step::Packages,
    Step::Source,
    Step::Portable,
    Step::Arm64,
    Step::Upgrades,
    Step::Containers,
    Step::Damage,
    Step::Applications,
    Step::Slow,
    Step::Endurance,
];

/// Options of `cargo xtask release-check`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only these steps. Without `packages`, they test the tests' build of the working tree
    #[arg(long, value_name = "STEP,...", value_delimiter = ',')]
    only: Vec<Step>,
    /// One cargo profile for packages, source, portable, arm64 and macos; `smoke` builds fastest
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Minutes of new seeds in each simulator mode
    #[arg(long, value_name = "N", default_value_t = 2)]
    sweep_minutes: u64,
    /// Seconds for each fuzz target
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    fuzz_seconds: u32,
    /// Cases of each property test under Valgrind
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = value_parser!(u32).range(1..))]
    memcheck_cases: u32,
}

impl Options {
    fn includes(&self, step: Step) -> bool {
        self.only.is_empty() || self.only.contains(&step)
    }

    fn profile_or(&self, default: &'static str) -> &str {
        self.profile.as_deref().unwrap_or(default)
    }

    /// Builds the server under test. Later calls find nothing to rebuild.
    fn server(&self) -> Result<PathBuf> {
        if self.includes(Step::Packages) {
            Target::host()?.build(self.profile_or("dist"))
        } else {
            Profile::Checked.build("trefoil")
        }
    }
}

/// Runs the selected steps. A failed step does not keep the others from running.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.includes(Step::Packages) || options.includes(Step::Source) {
        builds::committed_head()?;
    }
    if STEPS_WITH_PEERS.iter().any(|it| options.includes(*it)) {
        peers::run(&peers::Options::with_kubernetes(options.includes(Step::Containers)))?;
    }
    let (mut summary, mut failed) = (Vec::new(), Vec::new());
    for &step in Step::value_variants().iter().filter(|it| options.includes(**it)) {
        let name = step.to_possible_value().expect("no step is hidden").get_name().to_owned();
        heading(&name);
        match run_step(step, options) {
            Ok(()) => summary.push(format!("{name:<14}passed")),
            Err(error) => {
                summary.push(format!("{name:<14}FAILED: {error:#}"));
                failed.push(name);
            }
        }
    }
    heading("release-check");
    println!("{}", summary.join("\n"));
    ensure!(failed.is_empty(), "to repeat the failed steps, pass --only {}", failed.join(","));
    Ok(())
}

fn run_step(step: Step, options: &Options) -> Result<()> {
    match step {
        Step::Licenses => tools::deny(),
        Step::Advisories => tools::advisories(),
        Step::Docs => {
            let mut docs = workspace::cargo(&["doc", "--locked", "--workspace", "--no-deps"]);
            docs.args(["--document-private-items", "--quiet"]);
            workspace::run(docs.env("RUSTDOCFLAGS", "-D warnings"))
        }
        Step::Memcheck => memcheck::run(options.memcheck_cases),
        Step::Fuzz => fuzz::run(options.fuzz_seconds),
        Step::Sweep => sim::sweep_new_seeds(options.sweep_minutes),
        Step::Workflow => platforms::lint_workflow(),
        Step::Packages => platforms::test_packages(&options.server()?),
        Step::Source => platforms::test_source(options.profile_or("release")),
        Step::Portable => platforms::test_portable(options.profile_or("dev")),
        Step::Arm64 => platforms::test_arm64(&options.server()?, options.profile_or("dist")),
        Step::Macos => platforms::check_macos(options.profile_or("smoke")),
        Step::Upgrades => test_upgrades(&options.server()?),
        Step::Containers => test_containers(&options.server()?),
        Step::Damage => test_damage(&options.server()?),
        Step::Applications => test_applications(&options.server()?),
        Step::Slow => test_slow(&options.server()?),
        Step::Chaos => workspace::run(
            lab::command()
                .arg("chaos")
                .args(lab::LONG_CHAOS.split(' '))
                .arg("--binary")
                .arg(options.server()?),
        ),
        Step::Endurance => workspace::run(
            endurance::command()?.args(ENDURANCE).arg("--binary").arg(options.server()?),
        ),
    }
}

fn test_upgrades(binary: &Path) -> Result<()> {
    let build = |(version, commit)| builds::build_release(version, commit);
    let (previous, older) = (build(PREVIOUS_RELEASE)?, build(OLDER_RELEASE)?);

    let mut tests = pytest()?;
    let others =
        CONTAINER_TESTS.into_iter().chain([platforms::INSTALLATION_TESTS, platforms::ARM64_TESTS]);
    // One cluster of unoptimized nodes under load takes most of a core.
    tests.args(["-n", "1", "tests/release"]).args(others.map(|file| format!("--ignore={file}")));
    tests.env("PREVIOUS_RELEASE", &previous).env("OLDER_RELEASE", older);
    run_pytest(tests.env("SERVER_UNDER_TEST", binary))?;

    let mut tests = pytest()?;
    let files = ["test_procedures.py", "test_both_ports.py"];
    tests.args(["-n", "1", "-k", "upgrade"]);
    tests.args(files.map(|file| format!("tests/clients/operations/{file}")));
    run_pytest(tests.env("PREVIOUS_RELEASE", previous).env("SERVER_UNDER_TEST", binary)).map(drop)
}

fn test_damage(binary: &Path) -> Result<()> {
    let mut tests = pytest()?;
    tests.args(["-n", "4", DAMAGE_TESTS]);
    run_pytest(tests.env("SERVER_UNDER_TEST", binary)).map(drop)
}

fn test_slow(binary: &Path) -> Result<()> {
    let mut tests = pytest()?;
    tests.args(["-n", "3", "--dist", "loadfile", "-m", "slow", "tests/clients"]);
    tests.args(APPLICATION_TESTS.iter().chain([&DAMAGE_TESTS]).map(|it| format!("--ignore={it}")));
    tests.env("HISTORY_CHECKER", Profile::Checked.build("trefoil-sim")?);
    let clients = run_pytest(tests.env("SERVER_UNDER_TEST", binary));
    clients.and(crate::test::run_slow_rust_tests())
}

/// Runs in one process, because the cells of a topology share a cluster.
fn test_applications(binary: &Path) -> Result<()> {
    let mut tests = pytest()?;
    tests.args(["-n", "0", "-v"]).args(APPLICATION_TESTS);
    run_pytest(tests.env("SERVER_UNDER_TEST", binary)).map(drop)
}

/// Runs one test at a time, because each Kubernetes test starts a control plane of its own.
fn test_containers(binary: &Path) -> Result<()> {
    let mut tests = pytest()?;
    run_pytest(tests.args(["-n", "0"]).args(CONTAINER_TESTS).env("SERVER_UNDER_TEST", binary))
        .map(drop)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    fn steps(flags: &str) -> Option<Vec<Step>> {
        let words = std::iter::once("release-check").chain(flags.split_whitespace());
        let options = CommandLine::try_parse_from(words).ok()?.options;
        Some(Step::value_variants().iter().copied().filter(|it| options.includes(*it)).collect())
    }

    #[test]
    fn flags_select_steps() {
        assert_eq!(steps("").unwrap(), Step::value_variants());
        assert_eq!(steps("--only sweep,fuzz").unwrap(), [Step::Fuzz, Step::Sweep]);
        assert_eq!(steps("--fuzz-seconds 0"), None, "libFuzzer would run for ever");
    }
}
