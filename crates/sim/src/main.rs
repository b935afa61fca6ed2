//! Runs seeds of a simulation: one, some, or as many as fit into some minutes.

#![forbid(unsafe_code)]

mod report;
mod sweep;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use trefoil_check::linearizable::{Limits, check};
use trefoil_sim::cluster::{self, Defect, Family, Keep};
use trefoil_sim::{Failure, Sabotage, regions, run};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates failing nodes and checks Trefoil's guarantees.
#[derive(Parser)]
struct Options {
    /// The system to simulate.
    #[arg(long, value_enum, default_value_t = Mode::Cluster)]
    mode: Mode,
    /// How a cluster's leader is chosen.
    #[arg(long, value_enum, default_value_t = Who::Both)]
    family: Who,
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
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print the trace (of a single seed).
    #[arg(long)]
    trace: bool,
}

/// See [`Options::mode`].
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Several nodes, links and clients: replication.
    Cluster,
    /// One node on a disk that loses unsynced writes.
    Durability,
    /// Several regions that write the same keys.
    Regions,
    /// Five to nine leaderless replicas with quorum reads and writes.
    Leaderless,
    /// Leaderless nodes whose clients race for a lock and for jobs.
    Races,
}

/// See [`Options::family`].
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Who {
    /// Manual failover.
    ByHand,
    /// Automatic failover.
    Healing,
    /// Each seed is run both ways.
    Both,
}

impl Options {
    /// Runs this on as many threads as are wanted.
    fn on_threads(&self, go: &(impl Fn() + Sync)) {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        thread::scope(|scope| {
            (0..self.threads.unwrap_or(processors).max(1)).for_each(|_| drop(scope.spawn(go)));
        });
    }

    /// Whether the seeds that were asked for are begun.
    fn is_over(&self, begun: u64, started: Instant) -> bool {
        match self.minutes {
            Some(minutes) => begun > 0 && started.elapsed() >= Duration::from_secs(60 * minutes),
            None => begun >= self.seeds,
        }
    }

    fn families(&self) -> &'static [Family] {
        match self.family {
            Who::ByHand => &[Family::ByHand],
            Who::Healing => &[Family::Healing],
            Who::Both => &[Family::ByHand, Family::Healing],
        }
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(path) = &options.history {
        return check_history(path)
            .inspect_err(|error| eprintln!("{}: {error}", path.display()))
            .unwrap_or(ExitCode::FAILURE);
    }
    match options.mode {
        Mode::Cluster if options.trace => show(&options),
        Mode::Cluster => sweep::run(&options),
        Mode::Durability => {
            run_each(&options, "--mode durability", |seed| run(seed, Sabotage::Nothing).map(drop))
        }
        Mode::Regions => run_each(&options, "--mode regions", |seed| {
            regions::run(seed, regions::Defect::None).map(drop)
        }),
        Mode::Races => run_each(&options, "--mode races", |seed| {
            regions::run_races(seed, regions::Defect::None).map(drop)
        }),
        Mode::Leaderless => {
            run_each(&options, "--mode leaderless", |seed| regions::run_leaderless(seed).map(drop))
        }
    }
}

fn check_history(path: &Path) -> std::io::Result<ExitCode> {
    let history: Vec<_> = serde_json::from_slice(&std::fs::read(path)?)?;
    let findings = check(&history, Limits::default());
    let problem = findings.violations.first().map(|it| &it.text).or(findings.undecided.first());
    println!("{}", problem.map_or("linearizable", String::as_str));
    Ok(ExitCode::from(u8::from(problem.is_some())))
}

/// Prints the trace of a seed.
fn show(options: &Options) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for &family in options.families() {
        let outcome = cluster::run(family, options.seed, Defect::None, Keep::Text);
        print!("{}", outcome.trace.unwrap_or_default());
        if let Some(broken) = &outcome.broken {
            report::failure(options.seed, report::place(family), broken);
            code = ExitCode::FAILURE;
        }
    }
    code
}

/// Runs seeds of a simulation that says nothing but whether it went well, several at the same time.
fn run_each(
    options: &Options,
    place: &str,
    run: impl Fn(u64) -> Result<(), Failure> + Sync,
) -> ExitCode {
    let started = Instant::now();
    let [begun, done, failed] = [const { AtomicU64::new(0) }; 3];
    let go = || {
        while options.keep_going || failed.load(Relaxed) == 0 {
            let nth = begun.fetch_add(1, Relaxed);
            if options.is_over(nth, started) {
                return;
            }
            if let Err(failure) = run(options.seed + nth) {
                report::failure(options.seed + nth, place, &failure.to_string());
                failed.fetch_add(1, Relaxed);
            }
            done.fetch_add(1, Relaxed);
        }
    };
    options.on_threads(&go);
    let (done, failed) = (done.into_inner(), failed.into_inner());
    if failed > 0 {
        println!("{failed} of {done} seeds failed");
        return ExitCode::FAILURE;
    }
    report::success(options.seed, done, started.elapsed());
    ExitCode::SUCCESS
}
