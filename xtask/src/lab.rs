//! Passes a subcommand and its arguments to `trefoil-lab`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::profile::Profile;

/// The arguments of a longer chaos run, with another size and policy than the short ones.
pub(crate) const LONG_CHAOS: &str = "--seed=2 --minutes=1 --nodes=5 --acks=sync";

/// Arguments that only the started program interprets, including `--help`.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Arguments {
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    _words: Vec<OsString>,
}

/// The command that builds and runs `trefoil-lab`.
pub(crate) fn command() -> Command {
    let mut cargo = Profile::Checked.cargo("run");
    cargo.args(["--quiet", "-p", "trefoil-lab", "--"]);
    cargo
}

/// Replaces this process with `trefoil-lab` on the same command line, so that it receives Ctrl-C
/// and sets the exit code.
pub(crate) fn take_over() -> Result<()> {
    let mut command = command();
    command.args(std::env::args_os().skip(1)).current_dir(std::env::current_dir()?);
    Err(command.exec()).context("cannot start cargo")
}
