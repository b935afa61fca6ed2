//! `cargo xtask drill`: partitions two regions for 43 seconds while clients write on both sides,
//! then heals the network and accounts for every write.
//!
//! This replays GitHub's incident of October 2018. There, a new leader was promoted across the
//! country while the old one held unreplicated writes, and reconciling the two sides took a day.
//! The drill's report shows the writes that each side accepted and refused, the leaders over time,
//! the records that were truncated and archived, and the time to recovery.

mod regions;
mod report;
mod timeline;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use xtask::terminal::{heading, warn};
use xtask::workspace;

use crate::cluster::views::{SHORT_TIMEOUT, healthy_leader};
use crate::cluster::watch::Watch;
use crate::cluster::{Acks, Cluster, NodeConfig};
use crate::experiment::binary;
use crate::failover::{
    Audit, Load, LoadConfig, RECOVERY_TIMEOUT, start_cluster, wait_until_healthy,
};
use crate::hosts::{Hosts, between};
use crate::wait::{install_signal_handlers, rest, wait_until};
use regions::{LeaderSide, Regions};
use timeline::{Phases, Timeline};

/// How long the clients write before the partition, and again after the recovery.
const LEAD: Duration = Duration::from_secs(3);
/// The time allowed for writes in flight to finish after the clients are paused.
const LEAD_OUT: Duration = Duration::from_millis(1_500);

/// Options of `cargo xtask drill`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Duration of the partition
    #[arg(long, value_name = "S", default_value_t = 43.0)]
    seconds: f64,
    /// Size of the cluster: one region has one node more than the other
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: u8,
    /// Whether the initial leader's region (east) has the majority or the minority of nodes
    #[arg(long, value_name = "SIDE", value_enum, default_value = "minority")]
    leader: LeaderSide,
    /// When a write is acknowledged: async, semi-sync:K or sync
    #[arg(long, value_name = "MODE", default_value = "semi-sync:1")]
    acks: Acks,
    /// Threads that write, half of them in each region
    #[arg(long, value_name = "N", default_value_t = 8)]
    clients: usize,
    /// Writes per second per client
    #[arg(long, value_name = "N", default_value_t = 100)]
    rate: u32,
    /// Client timeout
    #[arg(long, value_name = "MS", default_value_t = 1_000)]
    client_timeout: u64,
    /// Constant network delay to the western hosts
    #[arg(long, value_name = "MS", default_value_t = 0)]
    delay: u32,
    /// The executable to test, instead of one that is built now
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// More parameters for each node, as for `trefoil server`
    #[arg(last = true, value_name = "--NAME VALUE")]
    parameters: Vec<String>,
}

/// Runs the drill once.
pub(crate) fn run(options: &Options) -> Result<()> {
    install_signal_handlers()?;
    let count = usize::from(options.nodes);
    if count.is_multiple_of(2) {
        bail!("--nodes {count}: it takes an odd number, so that one region has more");
    }
    let regions = Regions::new(count, options.leader);
    let binary = binary(options.binary.as_deref())?;
    heading(&format!("drill: {regions}, {} s apart, acks {}", options.seconds, options.acks));
    let dir = workspace::root().join("target/drill");
    let node_config = NodeConfig::single_leader(binary, options.acks, &options.parameters);
    let hosts = Hosts::build(count)?;
    if options.delay > 0 {
        regions.west().iter().try_for_each(|host| hosts.delay(*host, options.delay))?;
    }
    let mut cluster = Cluster::on_hosts(node_config, &dir, hosts, &regions.labels())?;
    let outcome = play(&mut cluster, &regions, options);
    drop(cluster);
    let wrong = outcome.with_context(|| format!("the nodes' folders are in {}", dir.display()))?;
    if wrong.is_empty() {
        println!("every write is accounted for");
        return Ok(std::fs::remove_dir_all(&dir)?);
    }
    wrong.iter().for_each(|text| warn(text));
    bail!("{} things are wrong; nodes: {}", wrong.len(), dir.display());
}

/// Partitions and heals the cluster under load, prints the report, and returns the problems found.
fn play(cluster: &mut Cluster, regions: &Regions, options: &Options) -> Result<Vec<String>> {
    start_cluster(cluster)?;
    let addresses = cluster.addresses();
    let load_config = LoadConfig {
        reach: regions.reach(options.clients),
        rate: options.rate,
        timeout: Duration::from_millis(options.client_timeout),
        retry_for: Duration::ZERO,
    };
    let load = Load::start(addresses.clone(), load_config)?;
    let watch = Watch::start(&addresses, load.start_instant(), SHORT_TIMEOUT)?;
    load.go();
    rest(LEAD)?;
    let phases = partition_and_heal(cluster, regions, &load, options.seconds)?;
    rest(LEAD)?;
    load.rest();
    rest(LEAD_OUT)?;
    let (leader, _) = wait_until_healthy(cluster)?;
    let changes = watch.end();
    let mut audit = Audit::new(options.acks, load.clients());
    audit.finish(&addresses, leader, &load.outcomes())?;
    let samples = load.samples();
    let timeline =
        Timeline { regions, phases, samples: &samples, changes: &changes, audit: &audit };
    report::print(&timeline, &load.errors());
    Ok(report::wrong(&timeline))
}

/// Partitions the regions for `seconds`, heals the network, and waits for the recovery. Fails if
/// the cluster does not recover in time.
fn partition_and_heal(
    cluster: &mut Cluster,
    regions: &Regions,
    load: &Load,
    seconds: f64,
) -> Result<Phases> {
    let cut_us = load.now_us();
    cluster.hosts()?.cut(between(regions.east(), regions.west()))?;
    println!("the regions are cut off from each other");
    rest(Duration::from_secs_f64(seconds))?;
    let healed_us = load.now_us();
    cluster.hosts()?.heal()?;
    println!("the network is healed");
    let addresses = cluster.addresses();
    let mut healthy_us = None;
    let normal = wait_until("all is well again", RECOVERY_TIMEOUT, || {
        if healthy_us.is_none() && healthy_leader(&addresses)?.is_some() {
            healthy_us = Some(load.now_us());
        }
        let writing_us = timeline::all_write_us(&load.samples(), healed_us, load.clients());
        Ok(healthy_us.zip(writing_us))
    });
    cluster.check_alive()?;
    let (healthy_us, writing_us) = normal?;
    Ok(Phases { cut_us, healed_us, healthy_us, writing_us })
}
