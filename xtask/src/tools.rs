//! Cargo subcommands that are not part of Rust, and the dependency checks that use one.

use std::process::Command;

use anyhow::Result;

use crate::workspace::{self, find_program};

/// The command `cargo NAME`. A subcommand that is not on PATH is first built in target/peers.
fn cargo_subcommand(name: &str) -> Result<Command> {
    let (package, root) = (format!("cargo-{name}"), workspace::root().join("target/peers"));
    let program = find_program(&package).unwrap_or_else(|| root.join("bin").join(&package));
    if !program.is_file() {
        let mut install = workspace::cargo(&["install", "--locked", "--debug", &package, "--root"]);
        workspace::run(install.arg(&root).env("CARGO_PROFILE_DEV_DEBUG", "false"))?;
    }
    let mut command = Command::new(program);
    command.arg(name).current_dir(workspace::root());
    Ok(command)
}

/// `cargo xtask deny`.
pub(crate) fn deny() -> Result<()> {
    workspace::run(cargo_subcommand("deny")?.args(["--locked", "check", "bans", "licenses"]))
}

/// Checks the dependencies against the RustSec database, which cargo-deny downloads.
pub(crate) fn advisories() -> Result<()> {
    workspace::run(cargo_subcommand("deny")?.args(["--locked", "check", "advisories"]))
}
