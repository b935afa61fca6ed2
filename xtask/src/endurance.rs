//! `cargo xtask endurance`: starts the Python program in `tests/clients/endurance`, which reads the
//! options.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{peers, workspace};

/// The program's package, from the repository's root.
pub(crate) const PACKAGE: &str = "tests/clients/endurance";

/// The command that runs the program.
pub(crate) fn command() -> Result<Command> {
    let mut command = Command::new(peers::python()?);
    command
        .args(["-m", "endurance"])
        .env("PYTHONPATH", workspace::root().join("tests/clients"))
        .env("PYTHONPYCACHEPREFIX", workspace::root().join("target/pycache"));
    Ok(command)
}

/// Builds the server unless the command line names one. Then replaces this process with the
/// program, so that it receives Ctrl-C and sets the exit code.
pub(crate) fn take_over() -> Result<()> {
    let mut command = command()?;
    command.args(std::env::args_os().skip(2));
    let needs_no_build = command.get_args().any(|word| {
        matches!(word.to_string_lossy().split('=').next(), Some("--binary" | "--help" | "-h"))
    });
    if !needs_no_build {
        command.arg("--binary").arg(workspace::build_dist()?);
    }
    Err(command.exec()).context("cannot start Python")
}
