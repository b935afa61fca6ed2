//! `trefoil cluster drain` and `scale`: take running nodes out of service, for a while or for good.
//!
//! Both commands repeatedly derive their next step from the cluster's state, so they continue where
//! an interrupted run has stopped.

mod clients;
mod drain;
mod notice;
mod remove;
mod scale;
mod scale_plan;
mod spare;
mod steps;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::target::Target;
pub(crate) use clients::report as report_clients;

/// The subcommands that take nodes out of service.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum MaintenanceCommand {
    /// Prepare a node for maintenance, and return when it is safe to stop.
    ///
    /// The node fails /readyz, and gives up its leadership and, if another node can take it, its
    /// vote. It keeps replicating and serving its clients. The drain ends with --cancel or a
    /// restart.
    #[command(after_help = DRAIN_EXAMPLES, after_long_help = DRAIN_EXAMPLES)]
    Drain(DrainOptions),
    /// Remove the numbered nodes that a smaller cluster no longer has, and add or remove shards.
    ///
    /// Run it before the surplus nodes are stopped. It starts no nodes and does not wait for new
    /// ones. Repeat it after an interruption.
    #[command(after_help = SCALE_EXAMPLES, after_long_help = SCALE_EXAMPLES)]
    Scale(ScaleOptions),
}

const GRACE_SECONDS: u32 = 10;

const DRAIN_EXAMPLES: &str = "\
Examples:
  trefoil cluster drain db-2             prepare db-2 for a restart
  trefoil cluster drain db-2 --cancel    put it back into service
  trefoil cluster drain db-2 --remove    remove it from the cluster for good";

const SCALE_EXAMPLES: &str = "\
Examples:
  trefoil cluster scale --prefix db- --nodes 3 --dry-run    show what would be removed
  trefoil cluster scale --prefix db- --nodes 3              keep db-0, db-1 and db-2
  trefoil cluster scale --prefix db- --nodes 9 --shards 3   prepare three shards of three nodes";

/// Options of `trefoil cluster drain`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DrainOptions {
    /// Node name, ID prefix, client address or client port.
    #[arg(value_name = "NODE")]
    node: String,
    /// End the drain.
    #[arg(long, conflicts_with_all = ["remove", "force"])]
    cancel: bool,
    /// Also remove the node from the cluster for good. Stop it afterwards.
    #[arg(long, conflicts_with = "force")]
    remove: bool,
    /// With --remove: the time between the failure of /readyz and the removal, in which load
    /// balancers stop sending clients to the node.
    #[arg(long, value_name = "SECONDS", default_value_t = GRACE_SECONDS, requires = "remove")]
    grace: u32,
    /// Drain the node even if the cluster cannot do without it.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

/// Options of `trefoil cluster scale`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScaleOptions {
    /// The start of the nodes' names, such as `db-` for db-0, db-1 and so on. Other nodes stay.
    #[arg(long, value_name = "PREFIX")]
    prefix: String,
    /// Keep the nodes whose numbers are below N.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    nodes: u64,
    /// The number of shards of a single-leader cluster. N must be a multiple of it. [default: no
    /// change]
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..=128))]
    shards: Option<u64>,
    /// The time between the failure of /readyz on the surplus nodes and the first removal, in which
    /// load balancers stop sending clients to them.
    #[arg(long, value_name = "SECONDS", default_value_t = GRACE_SECONDS)]
    grace: u32,
    /// Keep trying to reach the cluster for this long, for example while a new pod's network
    /// starts.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    connect_timeout: u32,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs a subcommand.
pub(crate) fn run(command: &MaintenanceCommand) -> Result<ExitCode> {
    match command {
        MaintenanceCommand::Drain(options) => {
            let survey = crate::status::Survey::of_cluster(&options.target)?;
            let id = survey.find(&options.node)?;
            match options {
                DrainOptions { cancel: true, .. } => drain::cancel(&options.target, &survey, &id)?,
                DrainOptions { remove: true, .. } => {
                    remove::run(&options.target, &survey, &id, options.grace)?;
                }
                _ => drain::run(&options.target, &survey, &id, options.force)?,
            }
        }
        MaintenanceCommand::Scale(options) => scale::run(options)?,
    }
    Ok(ExitCode::SUCCESS)
}
