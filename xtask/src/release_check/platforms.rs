//! Checks the ways to install Trefoil, and the platforms other than this machine's.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::builds;
use crate::target::{self, Target};
use crate::test::{pytest, run_pytest};
use crate::workspace::{self, cargo, find_program};
use crate::{dist, peers};

pub(super) const INSTALLATION_TESTS: &str = "tests/release/test_installed.py";
pub(super) const ARM64_TESTS: &str = "tests/release/test_arm64.py";

/// The client tests that reach the fallbacks of `trefoil-platform`.
const PORTABLE_TESTS: [&str; 4] = [
    "tests/clients/test_smoke.py",
    "tests/clients/test_blocking.py",
    "tests/clients/operations/test_local_cluster_faults.py",
    "tests/clients/test_crash.py::test_a_snapshot_under_load_and_kill_9_keep_databases_apart",
];

pub(super) fn lint_workflow() -> Result<()> {
    let actionlint = match find_program("actionlint") {
        Some(program) => program,
        None => peers::conda_tool("actionlint")?.join("bin/actionlint"),
    };
    workspace::run(Command::new(actionlint).current_dir(workspace::root()))
}

pub(super) fn test_packages(binary: &Path) -> Result<()> {
    let (host, mut tests) = (Target::host()?, installation_tests("not from_git", binary)?);
    tests.env("PACKAGE_CHECKSUMS", dist::package_release(host, binary)?);
    run_pytest(tests.env("OLDEST_GLIBC", host.oldest_glibc()?)).map(drop)
}

pub(super) fn test_source(profile: &str) -> Result<()> {
    let binary = builds::install_from_git(&builds::committed_head()?, profile)?;
    run_pytest(&mut installation_tests("from_git", &binary)?).map(drop)
}

/// Runs in one process, because the tests share their installations.
fn installation_tests(selection: &str, binary: &Path) -> Result<Command> {
    let mut tests = pytest()?;
    tests.args(["-n", "0", INSTALLATION_TESTS, "-k", selection]).env("SERVER_UNDER_TEST", binary);
    Ok(tests)
}

pub(super) fn test_portable(profile: &str) -> Result<()> {
    let folder = target::build_folder();
    let mut build = cargo(&["build", "--locked", "-p", "trefoil", "--features=portable"]);
    workspace::run(build.args(["--profile", profile, "--target-dir"]).arg(&folder))?;
    let mut tests = pytest()?;
    tests.env("SERVER_UNDER_TEST", target::executable_in(&folder, profile));
    run_pytest(tests.args(["-n", "3"]).args(PORTABLE_TESTS)).map(drop)
}

pub(super) fn test_arm64(native: &Path, profile: &str) -> Result<()> {
    ensure!(Target::host()? == Target::LINUX_X86_64, "a mixed cluster needs Linux on x86-64");
    let (target, mut tests) = (Target::LINUX_ARM64, pytest()?);
    let binary = target.build(profile)?;
    dist::package_release(target, &binary)?;
    tests.env("ARM64_BINARY", target.runner(&binary)?).env("SERVER_UNDER_TEST", native);
    run_pytest(tests.args(["-n", "0", ARM64_TESTS])).map(drop)
}

/// Does not link, because certificate verification needs frameworks from Apple's SDK.
pub(super) fn check_macos(profile: &str) -> Result<()> {
    let mut check = Target::MACOS.cargo("check", profile)?;
    // This skips the allocators' C code. mimalloc needs the SDK's headers, and jemalloc is slow.
    for library in ["mimalloc", "jemalloc"] {
        check.arg(format!("--config=target.{}.{library}.rustc-cfg=[]", Target::MACOS.triple));
    }
    workspace::run(check.args(["--workspace", "--keep-going"]))
}
