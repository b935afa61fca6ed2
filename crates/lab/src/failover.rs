//! `cargo xtask failover`: repeatedly fails the leader of a real cluster, and measures how long
//! clients cannot write. Afterwards it checks that every acknowledged write exists.
//!
//! The harness knows nothing about how a leader is elected. It only asks the nodes for their roles
//! and reads the clients' records. While `chaos` checks the guarantees under many kinds of fault,
//! this measures the effect of a single kind.

mod audit;
mod faults;
mod figures;
mod ledger;
mod load;
mod outage;
mod report;
mod rounds;
mod sentinel;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use indicatif::{ProgressBar, ProgressStyle};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use xtask::terminal::{heading, warn};
use xtask::workspace;

use crate::cluster::watch::{Leaders, Watch};
use crate::cluster::{Acks, Cluster, NodeConfig, views};
use crate::experiment::{binary, save_json_lines};
use crate::wait::{install_signal_handlers, rest, wait_until};
use audit::Audit;
use faults::Demand;
pub(crate) use faults::Fault;
use load::{Load, LoadConfig};
pub(crate) use outage::measure_outage;
use rounds::{RECOVERY_TIMEOUT, Round, Rules, to_ms, wait_until_healthy};
pub(crate) use sentinel::measure_sentinel_outage;

/// Disables the default limit on the rate of failovers, which would distort the measurement.
const UNLIMITED: [&str; 2] = ["--failover-per-minute-max", "0"];
/// A client that retries gives up on a write after this long.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// How long the first node may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Options of `cargo xtask failover`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// What happens to the leader
    #[arg(long, value_name = "FAULT", value_enum, default_value = "kill")]
    fault: Fault,
    /// Number of faults to inject
    #[arg(long, value_name = "N", default_value_t = 200)]
    rounds: usize,
    /// Size of the cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=9))]
    nodes: u8,
    /// When a write is acknowledged: async, semi-sync:K or sync
    #[arg(long, value_name = "MODE", default_value = "semi-sync:1")]
    acks: Acks,
    /// Random seed; by default a new one is chosen and printed
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Threads that write, spread over all nodes
    #[arg(long, value_name = "N", default_value_t = 8)]
    clients: usize,
    /// Writes per second per client
    #[arg(long, value_name = "N", default_value_t = 250)]
    rate: u32,
    /// Client timeout
    #[arg(long, value_name = "MS", default_value_t = 1_000)]
    client_timeout: u64,
    /// How long a pause or a cut lasts
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0)]
    hold: f64,
    /// Minimum time between faults; the cluster always recovers fully before the next one
    #[arg(long, value_name = "SECONDS", default_value_t = 0.0)]
    apart: f64,
    /// Use scripted manual failover (REPLICAOF) as a baseline
    #[arg(long)]
    by_hand: bool,
    /// The executable to test, instead of one that is built now
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// More parameters for each node, as for `trefoil server`
    #[arg(last = true, value_name = "--NAME VALUE")]
    parameters: Vec<String>,
}

impl Options {
    fn load_config(&self) -> LoadConfig {
        let retry_for = match self.fault {
            Fault::Restart => RETRY_FOR,
            _ => Duration::ZERO,
        };
        LoadConfig {
            clients: self.clients,
            rate: self.rate,
            timeout: Duration::from_millis(self.client_timeout),
            retry_for,
        }
    }
}

/// Runs all rounds.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.by_hand {
        rounds::check_by_hand(options.fault)?;
    }
    install_signal_handlers()?;
    let seed = options.seed.unwrap_or_else(rand::random);
    let binary = binary(options.binary.as_deref())?;
    let Options { rounds, nodes, acks, fault, .. } = options;
    heading(&format!(
        "failover: {rounds} x {}, {nodes} nodes, acks {acks}, seed {seed}",
        fault.name()
    ));
    let folder = workspace::root().join("target/failover");
    let dir = folder.join(seed.to_string());
    let mut parameters = UNLIMITED.map(str::to_owned).to_vec();
    parameters.extend_from_slice(&options.parameters);
    let mut node_config = NodeConfig::single_leader(binary, *acks, &parameters);
    node_config.by_hand = options.by_hand;
    let nodes = usize::from(*nodes);
    let mut cluster = match fault.needs_hosts() {
        true => Cluster::on_hosts(node_config, &dir, nodes)?,
        false => Cluster::on_this_host(node_config, &dir, nodes)?,
    };
    let outcome = measure(&mut cluster, options, seed, &folder);
    drop(cluster);
    let wrong = outcome.with_context(|| format!("the nodes' folders are in {}", dir.display()))?;
    if wrong.is_empty() {
        println!("nothing was lost and every target was met; seed {seed}");
        return Ok(std::fs::remove_dir_all(&dir)?);
    }
    wrong.iter().for_each(|text| warn(text));
    bail!("{} things are wrong; nodes: {}, seed {seed}", wrong.len(), dir.display());
}

/// Starts node 0, lets the others join it, and waits until the cluster is healthy.
fn start_cluster(cluster: &Cluster) -> Result<()> {
    cluster.start(0, None)?;
    let first = cluster.address(0);
    let answers = || views::view(first).map(Some);
    let answered = wait_until("the first node answers", START_TIMEOUT, answers);
    cluster.check_alive()?;
    answered?;
    for node in 1..cluster.count() {
        cluster.start(node, Some(0))?;
    }
    wait_until_healthy(cluster).map(drop)
}

/// Runs all rounds, prints the results, and returns the failed checks and missed targets.
fn measure(
    cluster: &mut Cluster,
    options: &Options,
    seed: u64,
    folder: &Path,
) -> Result<Vec<String>> {
    start_cluster(cluster)?;
    let addresses = cluster.addresses();
    let load = Load::start(addresses.clone(), options.load_config())?;
    let watch = Watch::start(&addresses, views::SHORT_TIMEOUT)?;
    let mut audit = Audit::new(options.acks, load.clients());
    let mut rounds = Vec::new();
    let played = play_all(cluster, &load, options, seed, &mut audit, &mut rounds);
    load.rest();
    let changes = watch.end();
    save_json_lines(&folder.join(format!("{seed}.jsonl")), &rounds)?;
    report::print_figures(options.fault, &rounds);
    let mut wrong: Vec<String> =
        played.err().map(|error| format!("{error:#}")).into_iter().collect();
    if wrong.is_empty() {
        let (leader, _) = wait_until_healthy(cluster)?;
        audit.finish(&addresses, leader, &load.outcomes())?;
    }
    report::print_account(&load.outcomes(), &load.errors(), &audit);
    wrong.extend(audit.complaints());
    let leaders = Leaders::of(&changes);
    let epochs = leaders.check();
    println!("{} epochs were seen", leaders.epoch_count());
    if !epochs.holds() {
        wrong.push(epochs.to_string());
    }
    if !options.by_hand {
        wrong.extend(report::missed(options.fault, &rounds));
    }
    Ok(wrong)
}

fn play_all(
    cluster: &mut Cluster,
    load: &Load,
    options: &Options,
    seed: u64,
    audit: &mut Audit,
    rounds: &mut Vec<Round>,
) -> Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (hold, apart) =
        (Duration::from_secs_f64(options.hold), Duration::from_secs_f64(options.apart));
    let rules = Rules { fault: options.fault, hold, by_hand: options.by_hand };
    let progress = progress(options.rounds);
    for number in 1..=options.rounds {
        let begun = Instant::now();
        let round = rounds::play(cluster, load, &rules, &mut rng)
            .with_context(|| format!("round {number}"))?;
        audit.advance(&cluster.addresses(), round.leader, &load.outcomes())?;
        let line = line(options.fault, &round, audit);
        rounds.push(round);
        if std::io::stdout().is_terminal() {
            progress.set_message(line);
            progress.inc(1);
        } else {
            println!("round {number}/{}: {line}", options.rounds);
        }
        if number < options.rounds {
            rest(apart.saturating_sub(begun.elapsed()))?;
        }
    }
    progress.finish_and_clear();
    Ok(())
}

/// Summarizes a round in one line.
fn line(fault: Fault, round: &Round, audit: &Audit) -> String {
    let Round { victim, leader, epoch, whole_ms, acked, .. } = round;
    let Round { longest_ms, longest_node, longest_after_ms, .. } = round;
    let ms = |ms: Option<f64>| ms.map_or("never".to_owned(), |ms| format!("{ms:.0} ms"));
    let times = match fault.demand() {
        Demand::AnotherLeader => {
            format!("first {}, all {}, ", ms(round.first_ms), ms(round.all_ms))
        }
        Demand::NoFailure | Demand::NoNotice => String::new(),
    };
    let failed = round.refused + round.unknown;
    let lost = audit.lost();
    format!(
        "node {victim}, then {leader} leads in epoch {epoch}: {times}longest {longest_ms:.0} ms \
         (sent {longest_after_ms:.0} ms after the fault, answered by node {longest_node}), \
         whole {whole_ms:.0} ms, {acked} acked, {failed} failed, {lost} lost so far"
    )
}

fn progress(rounds: usize) -> ProgressBar {
    let bar = ProgressBar::new(u64::try_from(rounds).unwrap_or(0));
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {elapsed} {msg}");
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
