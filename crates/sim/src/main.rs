//! Runs seeds of a simulation: one, several, or as many as fit into some minutes.

#![forbid(unsafe_code)]

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use trefoil_check::linearizable::{Limits, check};
use trefoil_clock::defect::Defect;
use trefoil_sim::durability::{self, Sabotage};
use trefoil_sim::{Coverage, Keep, Topology, scale};

/// The simulated time that `--scale` measures. It includes one of the Raft leader's periodic
/// commits.
const SCALE_SECONDS: u32 = 10;

/// Simulates failing nodes and checks Trefoil's guarantees.
#[derive(Parser)]
struct Options {
    /// The system to simulate.
    #[arg(long, value_enum, default_value_t = Mode::Cluster)]
    mode: Mode,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds.
    #[arg(long, default_value_t = 1, conflicts_with = "minutes")]
    seeds: u64,
    /// Keep running new seeds for this many minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// Number of parallel runs; defaults to the number of cores.
    #[arg(long)]
    threads: Option<usize>,
    /// Instead of simulating, check that a history of real clients (JSON) is linearizable.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Instead of injecting faults, measure the control plane of an idle cluster with this many
    /// shards.
    #[arg(long, value_name = "SHARDS", value_parser = clap::value_parser!(u8).range(2..=128))]
    scale: Option<u8>,
    /// Plant this defect in the production code. It needs a build with debug assertions.
    #[arg(long, value_parser = parse_defect)]
    defect: Option<Defect>,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print each run's trace.
    #[arg(long)]
    trace: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// A single-leader cluster with automatic failover.
    Cluster,
    /// Two data nodes with the default policy, with or without a witness.
    Pair,
    /// A REPLICAOF group with manual failover.
    Replicaof,
    /// A cluster in three zones, with placement policies and read replicas.
    Zones,
    /// A sharded cluster whose slots keep moving.
    Sharded,
    /// One node on a disk that loses unsynced writes.
    Durability,
    /// Regions of one or several nodes, whose members change.
    Regions,
    /// Regions with homed keys, whose homes keep moving.
    Homes,
    /// The workloads of `homes` and `mixed` in three regions, where a majority elects most homes.
    Majority,
    /// A leaderless cluster whose members change.
    #[value(alias = "races")]
    Leaderless,
    /// A leaderless cluster of at least 12 nodes.
    Large,
    /// Short runs of only the merge workload, in both merging modes.
    Merges,
    /// Short runs of plain and ordered commands on the same keys, in both merging modes.
    Mixed,
    /// Short runs of transfers, locks and retries, whose primaries are deposed while they write.
    Primaries,
}

/// The progress of all threads.
#[derive(Default)]
struct Totals {
    begun: u64,
    failed: u64,
    coverage: Coverage,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(path) = &options.history {
        return check_history(path)
            .inspect_err(|error| eprintln!("{}: {error}", path.display()))
            .unwrap_or(ExitCode::FAILURE);
    }
    if let Some(shards) = options.scale {
        println!("{:?}", scale::measure(shards.into(), SCALE_SECONDS));
        return ExitCode::SUCCESS;
    }
    let (totals, started) = (Mutex::default(), Instant::now());
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..options.threads.unwrap_or(cores).max(1) {
            scope.spawn(|| sweep(&options, &totals, started));
        }
    });
    let Totals { begun, failed, coverage } =
        totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    print!("{coverage}");
    if failed > 0 {
        println!("{failed} of {begun} seeds failed");
        return ExitCode::FAILURE;
    }
    let (first, took_s) = (options.seed, started.elapsed().as_secs_f64());
    println!("{begun} seeds from {first} kept every guarantee, in {took_s:.1} s");
    ExitCode::SUCCESS
}

/// Takes seeds until enough have run or one has failed.
fn sweep(options: &Options, totals: &Mutex<Totals>, started: Instant) {
    let lock = || totals.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let mut totals = lock();
        let is_over = match options.minutes {
            Some(minutes) => {
                totals.begun > 0 && started.elapsed() >= Duration::from_secs(60 * minutes)
            }
            None => totals.begun >= options.seeds,
        };
        if is_over || (totals.failed > 0 && !options.keep_going) {
            return;
        }
        let seed = options.seed + totals.begun;
        totals.begun += 1;
        drop(totals);
        if std::io::stderr().is_terminal() {
            eprint!("seed {seed}\r");
        }
        let (violation, coverage) = run(options, seed);
        let mut totals = lock();
        totals.coverage.add(&coverage);
        if let Some(violation) = violation {
            totals.failed += 1;
            let mode = options.mode.to_possible_value().expect("no mode is hidden");
            println!("seed {seed}, commit {}: {violation}", commit());
            println!("replay: cargo xtask sim --mode {} --seed {seed}", mode.get_name());
        }
    }
}

fn run(options: &Options, seed: u64) -> (Option<String>, Coverage) {
    let keep = if options.trace { Keep::Text } else { Keep::Hash };
    let simulate = |topology| trefoil_sim::run(topology, seed, options.defect, keep);
    let outcome = match options.mode {
        Mode::Cluster => simulate(Topology::Managed),
        Mode::Pair => simulate(Topology::Pair),
        Mode::Zones => simulate(Topology::Zones),
        Mode::Replicaof => simulate(Topology::Manual),
        Mode::Sharded => simulate(Topology::Sharded),
        Mode::Durability => {
            let failure = durability::run(seed, Sabotage::Nothing).err();
            return (failure.map(|it| it.what), Coverage::default());
        }
        Mode::Regions => simulate(Topology::Regions),
        Mode::Homes => trefoil_sim::run_homes(seed, options.defect, keep),
        Mode::Majority => trefoil_sim::run_majority(seed, options.defect, keep),
        Mode::Leaderless => simulate(Topology::Leaderless),
        Mode::Large => trefoil_sim::run_large(seed, options.defect, keep),
        Mode::Primaries => trefoil_sim::run_primaries(seed, options.defect, keep),
        Mode::Mixed => trefoil_sim::run_mixed(seed, options.defect, keep),
        Mode::Merges => trefoil_sim::run_merges(seed, options.defect, keep),
    };
    print!("{}", outcome.trace.unwrap_or_default());
    (outcome.violation, outcome.coverage)
}

fn parse_defect(name: &str) -> Result<Defect, String> {
    let defects = Defect::ALL;
    let defect = defects.iter().copied().find(|defect| format!("{defect:?}") == name);
    match cfg!(debug_assertions) {
        true => defect.ok_or_else(|| format!("the defects are {defects:?}")),
        false => Err("this build has no debug assertions".to_owned()),
    }
}

fn check_history(path: &Path) -> std::io::Result<ExitCode> {
    let history: Vec<_> = serde_json::from_slice(&std::fs::read(path)?)?;
    let findings = check(&history, Limits::default());
    let problem = findings.violations.first().map(|it| &it.text).or(findings.undecided.first());
    println!("{}", problem.map_or("linearizable", String::as_str));
    Ok(ExitCode::from(u8::from(problem.is_some())))
}

/// The commit that the working directory is at.
fn commit() -> String {
    let output = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    let text = output.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    text.map_or("unknown".to_owned(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}
