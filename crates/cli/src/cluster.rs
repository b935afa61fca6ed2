//! `trefoil cluster`: a local cluster of real processes, for experiments and development.
//!
//! Each node is this same executable, started as `trefoil server`, with its own data directory and
//! log file. The nodes are ordinary servers that share nothing, so they can be killed, paused or
//! inspected with redis-cli like any other. They stop when this process is asked to stop, and keep
//! running if it is killed. With `--faults` or `--round-trip`, their links to each other pass
//! through relays in this process, and end with it.

mod child;
mod control;
mod display;
mod faults;
mod forwarder;
mod inventory;
mod layout;
mod members;
mod network;
mod ports;
mod query;
mod readiness;
mod recover;
mod relay;
mod secret;
mod shards;
mod stored;
mod supervisor;
mod wait;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use trefoil_server::terminal::print_error;

use crate::maintenance::MaintenanceCommand;
use crate::members::MembersCommand;
use crate::sharding::ShardsCommand;
use control::ControlSocket;
use faults::FaultCommand;
use layout::Layout;
use network::Network;
use ports::BasePort;
use supervisor::{ScriptOptions, Supervisor};

const NODES_MAX: u16 = 100;
const DEFAULT_DIR: &str = "trefoil-cluster";

/// A local cluster, or the members of a running one.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES, after_long_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct ClusterOptions {
    #[command(subcommand)]
    command: Option<ClusterCommand>,
    /// Number of nodes to start. The first is the initial leader. [default: 3, or one per region]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// Single-leader mode: split the keys over this many shards, each with its own leader. --nodes
    /// must be a multiple of it, and defaults to three per shard.
    #[arg(long, value_name = "N", conflicts_with_all = ["regions", "leaderless"], value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    shards: Option<u16>,
    /// Multi-leader mode: comma-separated region names. Nodes are assigned to the regions
    /// round-robin, and each region has its own leader.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    regions: Vec<String>,
    /// Leaderless mode: every node accepts writes, with majority quorums for reads and writes.
    #[arg(long, conflicts_with_all = ["regions", "acks"])]
    leaderless: bool,
    /// Simulated round-trip time between regions or replicas, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000))]
    round_trip: u32,
    /// Relay the traffic between the nodes, so that `trefoil cluster delay`, `partition` and
    /// `pause-replication` can disturb it. This makes the cluster slower.
    #[arg(long)]
    faults: bool,
    /// Client port of the first node; the other nodes use the following ports. `auto` finds free
    /// ones.
    #[arg(long, value_name = "PORT", default_value = "6379", value_parser = BasePort::parse)]
    base_port: BasePort,
    /// Also serve memcached clients: the first node on this port, the others on the following ones.
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "11211", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    memcache: Option<u16>,
    /// Also serve Yjs editors over WebSocket: the first node on this port, the others on the
    /// following ones.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    websocket: Option<u16>,
    /// Where the nodes keep their data: DIR/node-0, DIR/node-1, ...
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    data_dir: PathBuf,
    /// Followers that must acknowledge each write: async, semi-sync:K or sync. [default:
    /// semi-sync:1 with two or more nodes per leader, otherwise async]
    #[arg(long, value_name = "MODE", value_parser = read_acks)]
    acks: Option<String>,
    #[command(flatten)]
    script: ScriptOptions,
    /// More parameters for each node, as for `trefoil server`.
    #[arg(last = true, value_name = "--NAME VALUE")]
    parameters: Vec<String>,
}

#[derive(Subcommand, Clone, Debug)]
enum ClusterCommand {
    #[command(flatten)]
    Members(MembersCommand),
    #[command(flatten)]
    Maintenance(MaintenanceCommand),
    #[command(flatten)]
    Shards(ShardsCommand),
    /// Revive a cluster from one surviving node. This can lose acknowledged writes.
    ///
    /// Use it when a majority of the voters, or every electable node, is permanently lost. It works
    /// on the data directory of a stopped node, which becomes the only member. All other members
    /// are fenced and can only rejoin with empty data directories.
    Recover(recover::RecoverOptions),
    #[command(flatten)]
    Faults(FaultCommand),
}

const EXAMPLES: &str = "\
Node i listens on 127.0.0.1: BASE+i for clients, BASE+1000+i for HTTP and BASE+2000+i for peers.
It logs to DIR/node-i/output.log and writes its process ID to DIR/node-i/trefoil.pid.
With --faults or --round-trip, the peer port is a relay, and the nodes also use the next N ports.

Examples:
  trefoil cluster                                  three nodes on 6379, 6380 and 6381
  trefoil cluster --acks sync -- --fsync always    synchronous replication, fsync on each write
  trefoil cluster --nodes 9 --shards 3             three shards of three nodes each
  trefoil cluster --regions us,eu --round-trip 80  multi-leader: two regions 80 ms apart
  trefoil cluster --leaderless                     three replicas with quorum reads and writes
  trefoil cluster --faults                         three nodes whose network can be disturbed
  trefoil cluster partition 2                      cut node 2 off, until `trefoil cluster heal`
  redis-cli -p 6380 INFO replication               show the second node's replication state
  trefoil status                                   check the cluster from another terminal
  trefoil cluster members                          list the members of a running cluster

Ctrl-C stops all nodes cleanly; a second Ctrl-C kills them. Starting again with the same DIR keeps
the data. Delete DIR to start from scratch.";

/// Runs a local cluster until it is asked to stop, or runs a subcommand on an existing cluster.
pub(crate) fn run(options: &ClusterOptions) -> Result<ExitCode> {
    match &options.command {
        Some(ClusterCommand::Members(command)) => return crate::members::run(command),
        Some(ClusterCommand::Maintenance(command)) => return crate::maintenance::run(command),
        Some(ClusterCommand::Shards(command)) => return crate::sharding::run(command),
        Some(ClusterCommand::Recover(options)) => return recover::run(options),
        Some(ClusterCommand::Faults(command)) => return faults::run(command),
        None => {}
    }
    let mut options = options.clone();
    stored::restore(&options)?;
    stored::complete(&mut options);
    if options.round_trip > 0 && options.regions.is_empty() && !options.leaderless {
        bail!("--round-trip needs --regions or --leaderless");
    }
    let mut layout = Layout::new(std::env::current_exe()?, &options)?;
    let is_auto = options.base_port == BasePort::Auto;
    let _reserved = is_auto.then(|| ports::reserve(&mut layout)).transpose()?;
    stored::check(&layout)?;
    layout.check_ports()?;
    let dir = options.data_dir.display();
    if control::is_running(&options.data_dir) {
        bail!("a local cluster is already running in {dir}; stop it, or choose another --data-dir");
    }
    secret::generate(&options.data_dir)?;
    let network = Arc::new(Network::default());
    layout.start_relays(&network)?;
    // Some file systems cannot hold a socket, and the nodes do not need one.
    let socket = ControlSocket::bind(&options.data_dir).inspect_err(|error| {
        print_error(&format!("fault commands will not work: no control socket in {dir}: {error}"));
    });
    Supervisor::start(&layout, &network, options.script)?.run(|supervisor| {
        if let Ok(socket) = &socket {
            socket.serve(|command| faults::apply(&command, supervisor));
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

fn read_acks(word: &str) -> Result<String, String> {
    let count = word.strip_prefix("semi-sync:").map(str::parse::<u16>);
    match (word, count) {
        ("async" | "sync", _) | (_, Some(Ok(1..))) => Ok(word.to_owned()),
        _ => Err("expected async, semi-sync:K (K followers, at least 1) or sync".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_are_one_word_each() {
        for good in ["async", "sync", "semi-sync:1", "semi-sync:2"] {
            assert_eq!(read_acks(good).as_deref(), Ok(good));
        }
        for bad in ["", "semi-sync", "semi-sync:0", "semi-sync:x", "all"] {
            assert!(read_acks(bad).is_err(), "{bad}");
        }
    }
}
