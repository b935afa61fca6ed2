//! Builds the executables that the release checks test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use toml::Table;

use crate::terminal::heading;
use crate::workspace::{self, cargo, output_of};

pub(super) fn folder() -> PathBuf {
    workspace::root().join("target/release-check")
}

fn git(arguments: &[&str]) -> Command {
    let mut git = Command::new("git");
    git.args(arguments).current_dir(workspace::root());
    git
}

/// The commit to install. The package's other files come from the working tree, which must match.
pub(super) fn committed_head() -> Result<String> {
    let changes = output_of(&mut git(&["status", "--short", "--untracked-files=no"]))?;
    ensure!(
        changes.is_empty(),
        "commit these changes first, or leave out `packages` and `source` with --only:\n{changes}"
    );
    output_of(&mut git(&["rev-parse", "HEAD"]))
}

/// Builds an earlier release with today's dev profile, which is much cheaper than its own. The
/// releases share their dependencies, and a second call finds nothing to rebuild.
pub(super) fn build_release(version: &str, commit: &str) -> Result<PathBuf> {
    heading(&format!("building release {version} ({commit})"));
    let source = folder().join(version);
    let (archive, target) = (source.join("source.tar"), source.join("target"));
    fs::create_dir_all(&source)?;
    workspace::run(git(&["archive", commit, "--output"]).arg(&archive))
        .context("a shallow clone lacks earlier releases: run `git fetch --unshallow`")?;
    workspace::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&source))?;
    let read = |folder: &Path| {
        anyhow::Ok(fs::read_to_string(folder.join("Cargo.toml"))?.parse::<Table>()?)
    };
    let (mut manifest, mut own) = (read(&source)?, read(&workspace::root())?);
    manifest.extend(own.remove_entry("profile"));
    fs::write(source.join("Cargo.toml"), manifest.to_string())?;
    let mut build = cargo(&["build", "--locked", "--target-dir"]);
    build.arg(&target).env("CARGO_BUILD_BUILD_DIR", folder().join("build"));
    workspace::run(build.env("CARGO_INCREMENTAL", "0").current_dir(&source))?;
    Ok(target.join("debug/trefoil"))
}

/// Installs a commit as docs/install.md describes, from this repository's URL.
pub(super) fn install_from_git(commit: &str, profile: &str) -> Result<PathBuf> {
    heading("cargo install --git");
    let root = folder().join("installed");
    let url = format!("file://{}", workspace::root().display());
    let mut install = cargo(&["install", "--locked", "--git", &url, "--rev", commit, "trefoil"]);
    install.arg("--root").arg(&root).arg("--target-dir").arg(crate::target::build_folder());
    workspace::run(install.args(["--profile", profile]))?;
    Ok(root.join("bin/trefoil"))
}
