//! The two builds that the tests use, and the executables that a cargo command produces.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::workspace::{self, output_of};

/// A build with debug assertions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Profile {
    /// The unoptimized build of `cargo run`.
    Dev,
    /// The optimized build of .cargo/checked.toml.
    Checked,
}

impl Profile {
    /// A cargo command for this build.
    pub(crate) fn cargo(self, subcommand: &str) -> Command {
        let mut cargo = workspace::cargo(&[]);
        if self == Profile::Checked {
            cargo.arg("--config").arg(workspace::root().join(".cargo/checked.toml"));
        }
        cargo.args([subcommand, "--locked"]);
        cargo
    }

    /// Builds the executable of a package, and returns its path.
    pub(crate) fn build(self, package: &str) -> Result<PathBuf> {
        Ok(executables(self.cargo("build").args(["-p", package, "--bins"]))?.remove(0))
    }

    /// The folder of its executables. Unlike a build, this does not wait for cargo's lock.
    pub(crate) fn folder(self) -> Result<PathBuf> {
        let metadata = output_of(self.cargo("metadata").args(["--no-deps", "--format-version=1"]))?;
        let metadata: Value = serde_json::from_str(&metadata)?;
        let target =
            metadata["target_directory"].as_str().context("cargo names no target folder")?;
        Ok(Path::new(target).join("debug"))
    }
}

/// Runs a cargo command, and returns its report on each target that it has built or found current.
pub(crate) fn artifacts(build: &mut Command) -> Result<Vec<Value>> {
    let messages = output_of(build.stderr(Stdio::inherit()))?;
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(messages.filter(|message| message["reason"] == "compiler-artifact").collect())
}

/// Makes cargo print the reports that [`artifacts`] reads.
pub(crate) const REPORT_ARTIFACTS: &str = "--message-format=json-render-diagnostics";

/// Runs a cargo command and returns the executables that it has built, at least one.
pub(crate) fn executables(build: &mut Command) -> Result<Vec<PathBuf>> {
    let executable = |artifact: &Value| artifact["executable"].as_str().map(PathBuf::from);
    let mut paths: Vec<_> =
        artifacts(build.arg(REPORT_ARTIFACTS))?.iter().filter_map(executable).collect();
    ensure!(!paths.is_empty(), "`{}` built no executable", workspace::show(build));
    paths.sort();
    Ok(paths)
}
