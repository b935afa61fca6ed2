//! `cargo xtask bench`: compares Trefoil with Valkey, and with kevy if it is installed.
//!
//! `sections` runs the workloads, `figures` collects the samples, `targets` holds the goals, `report`
//! formats the tables, and `page` writes docs/BENCHMARKS.md, including the method.

mod connection;
pub(crate) mod figures;
mod load;
mod page;
mod process;
mod report;
mod sections;
mod servers;
mod targets;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use indicatif::{ProgressBar, ProgressStyle};
use xtask::terminal::warn;
use xtask::workspace::{self, cargo, find_program};

use figures::Figures;
use sections::{Plan, Scale, Section};
use servers::Server;

/// Options of `cargo xtask bench`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// How many times each server is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Skip repeat rounds as needed to finish within this many minutes; the first round always runs
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// Seconds per closed-loop workload; open loops take three times as long [default: 5]
    #[arg(long)]
    seconds: Option<f64>,
    /// Run only these sections, and leave docs/BENCHMARKS.md unchanged
    #[arg(long, value_enum, value_name = "SECTION", value_delimiter = ',')]
    only: Vec<Section>,
    /// Measure only these servers [default: Trefoil, Valkey, and kevy if it is installed]
    #[arg(long, value_enum, value_name = "SERVER", value_delimiter = ',')]
    servers: Vec<Server>,
    /// Use half-second workloads and smaller data sets, so that a round takes a few minutes
    #[arg(long, conflicts_with = "quick")]
    short: bool,
    /// Smoke test with tiny data sets, which leaves docs/BENCHMARKS.md unchanged
    #[arg(long)]
    quick: bool,
    /// Use target/release/trefoil without rebuilding it
    #[arg(long)]
    no_build: bool,
    /// Use this prebuilt `trefoil` as the server and as the load generator
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

impl Options {
    fn scale(&self) -> Scale {
        let preset = match (self.quick, self.short) {
            (true, _) => Scale::QUICK,
            (_, true) => Scale::SHORT,
            _ => Scale::FULL,
        };
        Scale { seconds: self.seconds.unwrap_or(preset.seconds), ..preset }
    }

    /// Returns the binary to measure, building it if necessary.
    fn trefoil(&self) -> Result<PathBuf> {
        if self.binary.is_none() && !self.no_build {
            workspace::run(&mut cargo(&["build", "--release", "--bin", "trefoil"]))?;
        }
        let built = workspace::root().join("target/release/trefoil");
        let path = self.binary.as_ref().unwrap_or(&built);
        path.canonicalize().with_context(|| format!("cannot find {}", path.display()))
    }
}

/// A section, and how often and how long it has run.
struct Progress {
    section: Section,
    rounds: u32,
    slowest_round: Duration,
}

impl Progress {
    /// Whether to run another round. A repeat may use a quarter of the remaining time, so that
    /// one slow section cannot crowd out the others.
    fn should_run(&self, time_left: Duration) -> bool {
        let varies = self.section != Section::TypesMemory;
        self.rounds == 0 || varies && self.slowest_round * 4 < time_left
    }
}

/// Runs the benchmarks and prints the results. A complete run rewrites docs/BENCHMARKS.md.
pub(crate) fn run(options: &Options) -> Result<()> {
    require_machine()?;
    let trefoil = options.trefoil()?;
    let mut servers = chosen(&options.servers, &Server::ALL);
    if options.servers.is_empty() && Server::Kevy.binary(&trefoil).is_err() {
        println!("kevy is not installed and is left out; `cargo xtask peers --bench` installs it");
        servers.retain(|server| *server != Server::Kevy);
    }
    for server in &servers {
        server.binary(&trefoil)?;
    }
    let plan = Plan { servers, trefoil, scale: options.scale(), scratch: scratch()? };

    let mut figures = Figures::default();
    let outcome = measure(options, &plan, &mut figures);
    std::fs::remove_dir_all(&plan.scratch)
        .with_context(|| format!("cannot clean {}", plan.scratch.display()))?;
    report::print(&figures);
    report::write_raw(&figures)?;
    let text = page::render(options, &plan, &outcome?, &figures)?;

    let compared = plan.servers.starts_with(&[Server::Trefoil, Server::Valkey]);
    let complete = compared && options.only.is_empty() && !options.quick;
    let path = if complete { "docs/BENCHMARKS.md" } else { "target/bench/BENCHMARKS.md" };
    std::fs::write(workspace::root().join(path), text)
        .with_context(|| format!("cannot write {path}"))?;
    println!("wrote {path}");
    Ok(())
}

/// Alternates between the servers within each round, so that drift in machine speed affects all.
fn measure(options: &Options, plan: &Plan, into: &mut Figures) -> Result<Vec<Progress>> {
    let started = Instant::now();
    let limit =
        options.minutes.map_or(Duration::MAX, |minutes| Duration::from_mins(minutes.into()));
    let mut sections: Vec<Progress> = chosen(&options.only, &Section::ALL)
        .into_iter()
        .map(|section| Progress { section, rounds: 0, slowest_round: Duration::ZERO })
        .collect();
    if sections.iter().any(|progress| progress.section.needs_rate()) {
        sections::find_rate(plan, into)?;
    }
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {elapsed} {wide_msg}")
        .expect("the template is constant");
    let bar = ProgressBar::new(u64::from(options.rounds) * sections.len() as u64).with_style(style);
    for round in 0..options.rounds {
        for progress in &mut sections {
            bar.inc(1);
            if !progress.should_run(limit.saturating_sub(started.elapsed())) {
                continue;
            }
            let mut servers = plan.servers.clone();
            servers.rotate_left(round as usize % plan.servers.len());
            let step = format!("round {}, {}", round + 1, progress.section);
            bar.set_message(step.clone());
            let step_started = Instant::now();
            progress.section.measure(plan, servers, into).context(step.clone())?;
            let took = step_started.elapsed();
            bar.suspend(|| println!("{step}: {took:.1?}"));
            progress.rounds += 1;
            progress.slowest_round = progress.slowest_round.max(took);
        }
    }
    bar.finish_and_clear();
    Ok(sections)
}

fn chosen<T: Copy + PartialEq>(asked: &[T], all: &[T]) -> Vec<T> {
    all.iter().copied().filter(|item| asked.is_empty() || asked.contains(item)).collect()
}

fn require_machine() -> Result<()> {
    if std::thread::available_parallelism()?.get() < 2 {
        bail!("server and load generator need a core each, this machine has one");
    }
    if ["taskset", "chrt"].iter().any(|program| find_program(program).is_none()) {
        bail!("taskset and chrt are not installed: `apt-get install -y util-linux`");
    }
    let load = std::fs::read_to_string("/proc/loadavg").context("cannot read /proc/loadavg")?;
    let busy: f64 = load.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0.0);
    if busy > 0.5 {
        warn(&format!(
            "the machine is busy (load average {busy}), so the results will be unreliable"
        ));
    }
    Ok(())
}

/// On the disk of target/, because fsync is measured: a file system in memory would lie.
fn scratch() -> Result<PathBuf> {
    let folder = workspace::root().join("target/bench/data");
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_limit_skips_repeats_but_never_the_first_round() {
        let slowest_round = Duration::from_secs(10);
        let after = |rounds| Progress { section: Section::Spine, rounds, slowest_round };
        assert!(after(0).should_run(Duration::ZERO));
        assert!(after(1).should_run(Duration::from_secs(41)));
        assert!(!after(1).should_run(Duration::from_secs(39)));
    }
}
