//! The definition of the command line.

mod address;
mod shorthand;

use std::process::ExitCode;

use anyhow::Result;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use trefoil_server::terminal::escape;

use crate::configuration::ServerOptions;

/// The layout of `trefoil --help`.
const HELP: &str = "\
{about-with-newline}
{usage-heading} {usage}

Common tasks:
  trefoil server                    Start a node; add --join HOST:7379 to join a cluster
  trefoil cluster                   Try three nodes on this machine
  trefoil status                    See who takes writes, and what is at risk
  trefoil failover                  Move the leadership to another node
  trefoil cluster remove NODE       Remove a node
  trefoil config set NAME VALUE     Change a setting on all nodes
  trefoil backup --help             Take or restore a backup
  trefoil import FILE               Load an RDB or AOF from Redis

{all-args}";

/// An in-memory, durable, replicated data store that Redis clients use unchanged.
///
/// Without a command it starts one node on 127.0.0.1:6379 that keeps its data in ./trefoil-data.
/// `trefoil FILE.conf` and `trefoil --NAME VALUE` are short for `trefoil server` with them.
#[derive(Parser, Debug)]
#[command(name = "trefoil", version, about, long_about, help_template = HELP)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl CommandLine {
    /// Parses the process's arguments, or prints help or a usage error and exits.
    pub(crate) fn parse_or_exit() -> CommandLine {
        let command = CommandLine::command();
        let line =
            shorthand::expand(&command, std::env::args_os().collect()).unwrap_or_else(|why| {
                let message = format!("{why}\n\nFor more information, try '--help'.\n");
                clap::Error::raw(ErrorKind::InvalidValue, message).exit()
            });
        let matches = command.try_get_matches_from(&line.words);
        matches.and_then(|it| CommandLine::from_arg_matches(&it)).unwrap_or_else(|error| {
            // clap quotes a bad argument verbatim, so take the message from sanitized arguments.
            let safe = line.words.iter().map(|it| escape(&address::redact(&it.to_string_lossy())));
            let mut error = CommandLine::try_parse_from(safe).err().unwrap_or(error);
            if let Some(tip) = line.tip
                && matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand)
            {
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
            error.exit()
        })
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Start a node.
    ///
    /// Pass any configuration parameter as `--name value`. The configuration file (one `name value`
    /// per line) and CONFIG GET and SET use the same names. So do environment variables:
    /// TREFOIL_DATA_DIR sets `data-dir`, and TREFOIL_CONFIG names the file. The command line
    /// overrides the environment, which overrides the file.
    ///
    /// Once the node is listening, it prints `ready` and its addresses on standard output.
    #[command(
        override_usage = "trefoil server [--config FILE] [--NAME VALUE]...",
        after_help = crate::configuration::parameters(),
        after_long_help = crate::configuration::parameters(),
    )]
    Server(ServerOptions),
    /// Start a witness: a voter without data that lets two data nodes fail over.
    Witness(crate::witness::WitnessOptions),
    /// Start a proxy: one local address that follows a cluster's leaders and shards.
    Proxy(crate::proxy::ProxyOptions),
    /// Start a memcached-compatible cache that writes nothing to disk.
    Memcached(crate::memcached::MemcachedOptions),
    /// Start a local test cluster, or manage the members and shards of a running cluster.
    ///
    /// Without a subcommand, starts one server process per node on this machine. The subcommands
    /// marked "Local cluster only" inject faults into such a cluster, and find it by its directory.
    /// The others administer any cluster, including one in production.
    Cluster(crate::cluster::ClusterOptions),
    /// Show a cluster's health, members, lag and guarantees.
    Status(crate::status::StatusOptions),
    /// Print the address of a node's web console, with its access token.
    Console(crate::console::ConsoleOptions),
    /// Check whether the node on this machine is ready, for container health checks.
    Healthcheck(crate::healthcheck::HealthcheckOptions),
    /// Transfer leadership to another node, or preview a failover.
    Failover(crate::failover::FailoverOptions),
    /// Show a key: its value, where it lives, what each replica holds, and its conflicts.
    Key(crate::key::KeyOptions),
    /// Show what uses the memory and the time: prefixes, keys and clients.
    Top(crate::top::TopOptions),
    /// List, show or change keyspaces and their policies.
    Keyspace(crate::keyspace::KeyspaceOptions),
    /// Show or choose the regions that run locks, queues and counters.
    Home(crate::home::HomeOptions),
    /// Evacuate a region, move on without a lost one, or put one back into service.
    #[command(subcommand)]
    Region(crate::region::RegionCommand),
    /// Show or change parameters on all nodes of a cluster.
    #[command(subcommand)]
    Config(crate::config::ConfigCommand),
    /// Print committed changes as JSON lines, or deliver them to a command or a webhook.
    Changes(crate::changes::ChangesOptions),
    /// Inspect, reapply or delete writes that were archived after a failover.
    Diverged(crate::diverged::DivergedOptions),
    /// List past truncations of diverged writes and the acknowledgement policy at the time.
    Receipts(crate::diverged::ReceiptsOptions),
    /// Compare all replicas of the data and fix the differences.
    Repair(crate::repair::RepairOptions),
    /// Check the files of all nodes and compare their data now.
    Scrub(crate::scrub::ScrubOptions),
    /// Take, inspect and restore backups, or undo a mistaken write.
    #[command(subcommand)]
    Backup(crate::backup::BackupCommand),
    /// Load an RDB or AOF from Redis or Valkey into a running cluster.
    Import(crate::transfer::import::ImportOptions),
    /// Write the data of a running cluster to an RDB file.
    Export(crate::transfer::export::ExportOptions),
    /// Put load on a RESP server and report throughput and latency.
    ///
    /// Without --rate, each connection waits for its replies before it sends more (a closed loop).
    /// This finds the maximum throughput, but hides stalls. With --rate, requests are sent on a
    /// schedule, and latency counts from the scheduled time (an open loop). Use that to compare
    /// latencies.
    Bench(Box<trefoil_bench::BenchArgs>),
    /// Move a running cluster, or a managed Redis, into a new cluster of any mode.
    Migrate(crate::migrate::MigrateOptions),
    /// Turn single-leader data into the first member of a multi-leader or leaderless cluster.
    Convert(crate::convert::ConvertOptions),
    /// Inspect or repair the write-ahead log of a stopped node.
    #[command(subcommand)]
    Log(crate::log_tool::LogCommand),
    /// Generate shell completions, man pages or reference pages.
    #[command(subcommand)]
    Generate(crate::generate::GenerateCommand),
}

/// Prints the output of `trefoil server --help`.
pub(crate) fn print_server_help() -> Result<ExitCode> {
    let mut command = CommandLine::command();
    let server = command.find_subcommand_mut("server").expect("`server` is a command");
    server.print_long_help()?;
    Ok(ExitCode::SUCCESS)
}
