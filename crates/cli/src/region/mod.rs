//! `trefoil region evacuate | resume | fail`: take a whole region out of service, and put it back.
//!
//! Each makes one atomic change of the cluster, which changes nothing if it is repeated, and then
//! waits for its effects. An interrupted command can therefore simply be run again.

mod change;
mod evacuate;
mod fail;
mod regions;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::target::Target;

const GRACE_SECONDS: u32 = 10;
const TIMEOUT_SECONDS: u32 = 60;

/// The subcommands of `trefoil region`.
#[derive(Subcommand, Debug)]
pub(crate) enum RegionCommand {
    /// Move a running region's homes and clients to the others, and return when it can be stopped.
    ///
    /// Its nodes fail /readyz, and proxies with --fallback leave it. It keeps replicating and
    /// serving the clients that stay. The evacuation outlasts restarts, until `trefoil region
    /// resume`.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    Evacuate(EvacuateOptions),
    /// Put an evacuated or failed region back into service, with the homes that it had.
    Resume(ResumeOptions),
    /// Move all homes of a lost region to another.
    ///
    /// If the region returns, it stays evacuated until `trefoil region resume`.
    #[command(after_help = EXAMPLES, after_long_help = EXAMPLES)]
    Fail(FailOptions),
}

const EXAMPLES: &str = "\
Examples:
  trefoil region evacuate us --to eu   prepare region us for maintenance
  trefoil region fail us               show what the loss of us may repeat
  trefoil region fail us --force       accept that, and move its homes
  trefoil region resume us             undo either";

/// Options of `trefoil region evacuate`.
#[derive(Args, Debug)]
pub(crate) struct EvacuateOptions {
    /// The region to take out of service.
    #[arg(value_name = "REGION")]
    region: String,
    /// The region that gets its homes. [default: the one that is asked, or else another]
    #[arg(long, value_name = "REGION")]
    to: Option<String>,
    /// The time after the failure of /readyz in which load balancers and proxies move their
    /// clients.
    #[arg(long, value_name = "SECONDS", default_value_t = GRACE_SECONDS)]
    grace: u32,
    #[command(flatten)]
    common: CommonOptions,
}

/// Options of `trefoil region resume`.
#[derive(Args, Debug)]
pub(crate) struct ResumeOptions {
    /// The region to put back into service.
    #[arg(value_name = "REGION")]
    region: String,
    #[command(flatten)]
    common: CommonOptions,
}

/// Options of `trefoil region fail`.
#[derive(Args, Debug)]
pub(crate) struct FailOptions {
    /// The lost regions.
    #[arg(value_name = "REGION", required = true)]
    regions: Vec<String>,
    /// The region that gets their homes. [default: the one that is asked, or else another]
    #[arg(long, value_name = "REGION")]
    to: Option<String>,
    /// Move the homes. Without this flag, the command only shows the risks.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Args, Debug)]
struct CommonOptions {
    /// Stop waiting for a step after this many seconds. Repeat the command to continue.
    #[arg(long, value_name = "SECONDS", default_value_t = TIMEOUT_SECONDS)]
    timeout: u32,
    #[command(flatten)]
    target: Target,
}

/// Runs a subcommand.
pub(crate) fn run(command: &RegionCommand) -> Result<()> {
    match command {
        RegionCommand::Evacuate(options) => evacuate::run(options),
        RegionCommand::Resume(options) => evacuate::undo(options),
        RegionCommand::Fail(options) => fail::run(options),
    }
}
