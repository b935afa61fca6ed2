//! `trefoil config`: shows and changes parameters on all nodes of a cluster.

mod get;
mod set;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;

/// The subcommands of `trefoil config`.
#[derive(Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Show parameters on all nodes. Secrets are not shown.
    Get(get::GetOptions),
    /// Change parameters on all nodes.
    #[command(after_help = set::EXAMPLES, after_long_help = set::EXAMPLES)]
    Set(set::SetOptions),
}

/// Runs a subcommand.
pub(crate) fn run(command: &ConfigCommand) -> Result<ExitCode> {
    match command {
        ConfigCommand::Get(options) => get::run(options),
        ConfigCommand::Set(options) => set::run(options),
    }?;
    Ok(ExitCode::SUCCESS)
}
