//! `trefoil cluster delay`, `partition` and the other commands that break a local cluster on
//! purpose.
//!
//! The command line is sent to the supervisor, which acts on its own relays and child processes. A
//! server has no part in this, so the commands cannot affect any other cluster.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use trefoil_clock::SortedSet;
use trefoil_config::{Shape, Value};
use trefoil_server::terminal::print_line;
use trefoil_status::text::bytes;

use super::layout::Layout;
use super::network::{Faults, Network};
use super::supervisor::Supervisor;
use super::wait::{self, WaitOptions};
use super::{DEFAULT_DIR, control};

const DELAY_MAX: Duration = Duration::from_secs(10);

/// The subcommands that act only on a cluster that `trefoil cluster` has started.
#[derive(Subcommand, Serialize, Deserialize, Clone, Debug)]
pub(super) enum FaultCommand {
    /// Local cluster only: delay all traffic between a node and the other nodes.
    ///
    /// The delay applies in each direction, and clients are not affected. The other nodes treat a
    /// node whose delay exceeds their timeouts as failed. The cluster must run with --faults.
    Delay {
        /// Node number, name or client port, or a region's name.
        node: String,
        /// The one-way delay, such as 200ms or 1.5s, up to 10s. 0 removes it.
        #[arg(value_parser = parse_delay, allow_hyphen_values = true)]
        duration: Duration,
        #[command(flatten)]
        cluster: LocalCluster,
    },
    /// Local cluster only: limit the bandwidth between a node and the other nodes.
    ///
    /// The node's links share the rate in each direction, and clients are not affected. The cluster
    /// must run with --faults.
    Throttle {
        /// Node number, name or client port, or a region's name.
        node: String,
        /// Bytes per second, such as 125k or 10mb, and at least 1k. 0 removes the limit.
        #[arg(value_parser = parse_rate, allow_hyphen_values = true)]
        rate: u64,
        #[command(flatten)]
        cluster: LocalCluster,
    },
    /// Local cluster only: cut nodes off from the other nodes.
    ///
    /// The named nodes still reach each other, and clients reach all nodes. Repeat the command to
    /// split the cluster further. The cluster must run with --faults.
    Partition(Nodes),
    /// Local cluster only: stop the log from reaching or leaving nodes, so that replicas lag.
    ///
    /// Votes, leases and forwarded commands still pass. The cluster must run with --faults.
    PauseReplication(Nodes),
    /// Local cluster only: end all delays, throttles, partitions and pauses.
    Heal(LocalCluster),
    /// Local cluster only: crash nodes with SIGKILL.
    Kill(Nodes),
    /// Local cluster only: start stopped nodes again, with their data.
    Start(Nodes),
    /// Local cluster only: list the delays, throttles, partitions, pauses and stopped nodes.
    Faults(LocalCluster),
    /// Local cluster only: wait for the end of a failover, or until the replicas have caught up.
    Wait {
        #[command(flatten)]
        options: WaitOptions,
        #[command(flatten)]
        cluster: LocalCluster,
    },
}

#[derive(Args, Serialize, Deserialize, Clone, Debug)]
pub(super) struct LocalCluster {
    /// The directory of the running local cluster.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    #[serde(skip)]
    data_dir: PathBuf,
}

#[derive(Args, Serialize, Deserialize, Clone, Debug)]
pub(super) struct Nodes {
    /// Node numbers, names or client ports. A region's name stands for all of its nodes.
    #[arg(value_name = "NODE", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    cluster: LocalCluster,
}

/// Sends the command to the running cluster and prints its reply.
pub(super) fn run(command: &FaultCommand) -> Result<ExitCode> {
    let (FaultCommand::Delay { cluster, .. }
    | FaultCommand::Throttle { cluster, .. }
    | FaultCommand::Partition(Nodes { cluster, .. })
    | FaultCommand::PauseReplication(Nodes { cluster, .. })
    | FaultCommand::Heal(cluster)
    | FaultCommand::Kill(Nodes { cluster, .. })
    | FaultCommand::Start(Nodes { cluster, .. })
    | FaultCommand::Wait { cluster, .. }
    | FaultCommand::Faults(cluster)) = command;
    match command {
        FaultCommand::Wait { options, .. } => wait::run(options, &cluster.data_dir, command)?,
        _ => print_line(&control::request(&cluster.data_dir, command)?),
    }
    Ok(ExitCode::SUCCESS)
}

/// Carries a command out in the supervisor. The reply lists the faults that are then in force,
/// except that `wait` gets the inventory.
pub(super) fn apply(command: &FaultCommand, supervisor: &mut Supervisor<'_>) -> Result<String> {
    let (layout, network) = (supervisor.layout, supervisor.network);
    match command {
        FaultCommand::Delay { node, duration, .. } => {
            let nodes = layout.find_nodes(std::slice::from_ref(node))?;
            check_relays(layout, network)?;
            network.change(|faults| {
                faults.delays.extend(nodes.iter().map(|node| (*node, *duration)));
                faults.delays.retain(|_, delay| !delay.is_zero());
            });
        }
        FaultCommand::Throttle { node, rate, .. } => {
            let nodes = layout.find_nodes(std::slice::from_ref(node))?;
            check_relays(layout, network)?;
            network.change(|faults| {
                faults.rates.extend(nodes.iter().map(|node| (*node, *rate)));
                faults.rates.retain(|_, rate| *rate > 0);
            });
        }
        FaultCommand::Partition(Nodes { names, .. }) => {
            let nodes = layout.find_nodes(names)?;
            check_relays(layout, network)?;
            ensure!(
                nodes.len() < layout.members().count(),
                "these are all the nodes; name only those on one side of the partition"
            );
            network.change(|faults| faults.partition(&nodes));
        }
        FaultCommand::PauseReplication(Nodes { names, .. }) => {
            let nodes = layout.find_nodes(names)?;
            check_relays(layout, network)?;
            network.change(|faults| faults.paused.extend(nodes));
        }
        FaultCommand::Heal(_) => network.change(|faults| *faults = Faults::default()),
        FaultCommand::Kill(Nodes { names, .. }) => supervisor.kill(&layout.find_nodes(names)?),
        FaultCommand::Start(Nodes { names, .. }) => {
            supervisor.restart(&layout.find_nodes(names)?)?;
        }
        FaultCommand::Faults(_) => {}
        FaultCommand::Wait { .. } => return Ok(serde_json::to_string(&supervisor.inventory())?),
    }
    let lines = describe(&network.faults(), &supervisor.stopped_nodes());
    Ok(if lines.is_empty() { "no faults".to_owned() } else { lines.join("\n") })
}

fn check_relays(layout: &Layout, network: &Network) -> Result<()> {
    ensure!(
        layout.has_relays(),
        "the nodes of this cluster are connected directly\nStop it, and start it again with \
         --faults. It keeps its data."
    );
    ensure!(
        !network.has_tls(),
        "peer TLS hides which node a connection comes from; start the cluster without it"
    );
    Ok(())
}

/// A line for each fault.
pub(super) fn describe(faults: &Faults, stopped: &SortedSet<u16>) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, delay) in &faults.delays {
        lines.push(format!("node {node}: delayed by {delay:?} each way"));
    }
    for (node, rate) in &faults.rates {
        lines.push(format!("node {node}: throttled to {}/s each way", bytes(*rate)));
    }
    for group in &faults.partitions {
        lines.push(format!("{}: cut off from the other nodes", list(group)));
    }
    for (nodes, state) in [(&faults.paused, "replication paused"), (stopped, "stopped")] {
        lines.extend((!nodes.is_empty()).then(|| format!("{}: {state}", list(nodes))));
    }
    lines
}

fn list(nodes: &SortedSet<u16>) -> String {
    let numbers: Vec<_> = nodes.iter().map(u16::to_string).collect();
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, numbers.join(", "))
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    let signed = if text == "0" { Some(SignedDuration::ZERO) } else { text.parse().ok() };
    let delay = signed.and_then(|it| Duration::try_from(it).ok()).filter(|it| *it <= DELAY_MAX);
    delay.ok_or_else(|| format!("expected 0, or a time such as 200ms or 1.5s, up to {DELAY_MAX:?}"))
}

fn parse_rate(text: &str) -> Result<u64, String> {
    match Shape::Memory(0, i64::MAX).parse(text.as_bytes(), &Value::Number(0)) {
        Ok(Value::Number(rate @ (0 | 1_000..))) => Ok(rate.cast_unsigned()),
        _ => Err("expected 0, or bytes per second such as 125k or 10mb, and at least 1k".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_needs_a_unit_and_has_a_limit() {
        for (text, ms) in [("0", 0), ("200ms", 200), ("1.5s", 1_500), ("10s", 10_000)] {
            assert_eq!(parse_delay(text), Ok(Duration::from_millis(ms)));
        }
        for text in ["", "200", "-1s", "1s ago", "11s", "1m", "soon"] {
            assert!(parse_delay(text).is_err(), "{text}");
        }
    }
}
