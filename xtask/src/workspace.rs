//! Locates the repository, and runs tools in it.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// The repository's root.
pub fn root() -> PathBuf {
    // `cargo run` sets the variable, so a checkout that was moved after the build is still found.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR");
    let manifest = manifest.map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    let root = manifest.ancestors().find(|folder| folder.join("xtask/Cargo.toml").is_file());
    root.expect("the running package is inside the repository").to_path_buf()
}

/// A cargo command that runs in the repository's root.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = build_tool(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments);
    command
}

/// A command for cargo, or for a program that starts cargo.
///
/// It omits the variables with which `cargo run` describes the xtask package. Build scripts that
/// read them would otherwise rebuild what a plain cargo command has already built.
pub fn build_tool(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Builds the fully optimized server for measurements, and returns its path.
pub fn build_dist() -> Result<PathBuf> {
    let target = root().join("target");
    let mut build = cargo(&["build", "--profile=dist", "--locked", "-p", "trefoil"]);
    run(record_commit(build.arg("--target-dir").arg(&target)))?;
    Ok(target.join("dist/trefoil"))
}

/// Makes a build of the server report its commit in INFO. A source archive has none.
pub fn record_commit(build: &mut Command) -> &mut Command {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"]);
    if let Ok(commit) = output_of(git.current_dir(root())) {
        build.env("TREFOIL_GIT_COMMIT", commit);
    }
    build
}

/// Runs a command on this process's terminal. An error names the command.
pub fn run(command: &mut Command) -> Result<()> {
    let shown = show(command);
    let status = command.status().with_context(|| format!("cannot start `{shown}`"))?;
    if !status.success() {
        bail!("`{shown}` failed ({status})");
    }
    Ok(())
}

/// Runs a command and returns its standard output, trimmed.
pub fn output_of(command: &mut Command) -> Result<String> {
    let shown = show(command);
    let output = command.output().with_context(|| format!("cannot start `{shown}`"))?;
    if !output.status.success() {
        let complaint = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        bail!("`{shown}` failed ({}): {complaint}", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Formats a command as it would be typed.
pub fn show(command: &Command) -> String {
    let mut words: Vec<OsString> = vec![command.get_program().to_owned()];
    words.extend(command.get_args().map(ToOwned::to_owned));
    let root = format!("{}/", root().display());
    let words: Vec<String> = words.iter().map(|w| w.to_string_lossy().replace(&root, "")).collect();
    words.join(" ")
}

/// Finds an executable on the PATH.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())
}
