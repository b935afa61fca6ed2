//! `cargo xtask quorums`: compares majority reads and writes on three nodes with etcd, and with
//! Valkey clients that use WAIT.
//!
//! All three nodes of a system share this machine with the load generator, so only the ratios
//! within one run are meaningful. The systems take turns, and the reported figures are medians over
//! the rounds.

mod etcd;
mod systems;

use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result};
use xtask::terminal::{heading, table};
use xtask::{peers, workspace};

use crate::bench::figures::median;
use systems::{Fsync, Shape, System};

/// Options of `cargo xtask quorums`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of measurement rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    #[command(flatten)]
    load: Load,
    /// The server to measure, instead of one that is built now
    #[arg(long, value_name = "FILE", requires = "generator")]
    binary: Option<PathBuf>,
    /// The load generator, crates/bench/examples/bench
    #[arg(long, value_name = "FILE", requires = "binary")]
    generator: Option<PathBuf>,
}

/// How each system is loaded.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Load {
    /// Seconds of each load
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(10..=5000))]
    clients: u32,
}

/// The result of one load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figures {
    requests_per_second: f64,
    p99_ms: f64,
}

/// The size of every value, in bytes.
const VALUE_LEN: usize = 64;
/// The number of distinct keys that are written and read.
const KEYS: u64 = 10_000;

/// Measures all systems, and prints the table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let (valkey, etcd) = (peers::valkey_server()?, peers::etcd()?);
    let (server, generator) = match (&options.binary, &options.generator) {
        (Some(server), Some(generator)) => (absolute(server)?, absolute(generator)?),
        _ => build()?,
    };
    let programs = Programs { server, generator, valkey, etcd };
    let folder = workspace::root().join("target/quorums");
    let shapes = Shape::all();
    let mut rows: Vec<Vec<Figures>> = vec![Vec::new(); shapes.len()];
    for round in 0..options.rounds as usize {
        for turn in 0..shapes.len() {
            // Each round starts with a different configuration.
            let at = (turn + round) % shapes.len();
            let shape = &shapes[at];
            let figures = measure(shape, &programs, &folder, options.load);
            rows[at].push(figures.with_context(|| shape.name())?);
        }
    }
    std::fs::remove_dir_all(&folder)?;
    let clients = options.load.clients;
    heading(&format!("three nodes, {clients} clients, values of 64 bytes; medians"));
    let mut shown = table(["workload", "system", "requests/s", "p99 ms", "Trefoil / system"]);
    let mut ours = 0.0;
    for (shape, figures) in shapes.iter().zip(&rows) {
        let of = |figure: fn(&Figures) -> f64| {
            median(&figures.iter().map(figure).collect::<Vec<_>>()).context("no rounds")
        };
        let (rate, p99_ms) = (of(|it| it.requests_per_second)?, of(|it| it.p99_ms)?);
        let ratio = match shape.system {
            System::Trefoil => {
                ours = rate;
                String::new()
            }
            _ => format!("{:.2}x", ours / rate),
        };
        shown.add_row([
            shape.what(),
            shape.system.to_string(),
            format!("{rate:.0}"),
            format!("{p99_ms:.1}"),
            ratio,
        ]);
    }
    println!("{shown}");
    Ok(())
}

/// The executables under test, and the load generator.
pub(crate) struct Programs {
    server: PathBuf,
    generator: PathBuf,
    valkey: PathBuf,
    etcd: PathBuf,
}

fn build() -> Result<(PathBuf, PathBuf)> {
    let generator = ["build", "--profile=dist", "-p", "trefoil-bench", "--example", "bench"];
    workspace::run(&mut workspace::cargo(&generator))?;
    Ok((workspace::build_dist()?, workspace::root().join("target/dist/examples/bench")))
}

/// Starts a system's nodes in empty directories, runs the load, and stops them.
fn measure(shape: &Shape, programs: &Programs, folder: &Path, load: Load) -> Result<Figures> {
    if folder.exists() {
        std::fs::remove_dir_all(folder)?;
    }
    let nodes = systems::start(shape, programs, folder)?;
    match shape.system {
        System::Etcd => etcd::load(&nodes.ports, shape.reads, load),
        _ => systems::load(shape, programs, nodes.port(), load),
    }
}

impl Shape {
    fn what(&self) -> String {
        let fsync = if self.fsync == Fsync::Always { "always" } else { "everysec" };
        let what = if self.reads { "reads" } else { "writes" };
        match self.pipeline {
            1 => format!("{what}, fsync {fsync}"),
            count => format!("{what}, pipeline {count}, fsync {fsync}"),
        }
    }

    fn name(&self) -> String {
        format!("{}: {}", self.system, self.what())
    }
}
