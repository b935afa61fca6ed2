//! The command line, and the plan of a run that follows from it.
//!
//! Every program is looked up here, so that a missing one is reported before the first sample.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{ValueEnum, value_parser};
use serde::{Deserialize, Serialize};
use xtask::peers;
use xtask::workspace::{self, find_program};

use super::callgrind;
use super::cores::{Cores, Sweep};
use super::sections::Section;
use super::servers::Server;

/// The rounds of a section by default, and the fewest behind a published figure.
pub(super) const ROUNDS: u32 = 5;

/// Options of `cargo xtask bench`.
#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// Run only these sections, and replace only them in docs/BENCHMARKS.md
    #[arg(long, value_enum, value_name = "SECTION", value_delimiter = ',')]
    only: Vec<Section>,
    /// Also run the optional sections, which print to the terminal only
    #[arg(long, conflicts_with = "only")]
    all: bool,
    /// Smoke test with tiny data sets, which leaves docs/BENCHMARKS.md unchanged
    #[arg(long)]
    short: bool,
    /// Write the page to target/bench, and leave docs/BENCHMARKS.md unchanged
    #[arg(long)]
    draft: bool,
    /// Rounds of every section [default: 5]. A lower value is not published
    #[arg(long, value_parser = value_parser!(u32).range(1..=99))]
    rounds: Option<u32>,
    /// Seconds per sample [default: 3]
    #[arg(long, value_parser = value_parser!(u32).range(1..=60))]
    seconds: Option<u32>,
    /// Requests per second in the latency and full-sync sections [default: 20000]
    #[arg(long, value_parser = value_parser!(u32).range(100..))]
    rate: Option<u32>,
    /// Key counts of the growth section, in place of 1, 5 and 10 million; not published
    #[arg(long, value_name = "KEYS", value_delimiter = ',', value_parser = value_parser!(u64).range(1..))]
    sizes: Vec<u64>,
    /// Thread counts of the threads section, even if cores have to be shared; not published
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = value_parser!(u16).range(1..=128))]
    threads: Vec<u16>,
    /// Cluster sizes of the scale section, in place of 3, 6, 9, 12 and 24; not published
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = cluster_size)]
    nodes: Vec<usize>,
    /// Use this prebuilt `trefoil` as the server and as the load generator
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// The Cargo profile of --binary. Without it and --commit, the run is not published
    #[arg(long, value_name = "NAME", requires_all = ["binary", "commit"])]
    pub(super) profile: Option<String>,
    /// The commit that --binary was built from
    #[arg(long, value_name = "REVISION", requires = "profile")]
    pub(super) commit: Option<String>,
    /// Measure this `trefoil` in the same rounds, and print a before-and-after table
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Use this `valkey-server` in place of the one from `cargo xtask peers --bench`
    #[arg(long, value_name = "FILE")]
    valkey: Option<PathBuf>,
    /// Measure nothing, and update the page from saved samples such as docs/benchmarks/samples.json
    #[arg(long, value_name = "FILE", exclusive = true)]
    pub(super) render: Option<PathBuf>,
}

impl Options {
    /// Whether the run is fit to replace its sections of the published page.
    pub(super) fn is_full(&self) -> bool {
        !self.short
            && !self.draft
            && (self.binary.is_none() || self.profile.is_some())
            && self.sizes.is_empty()
            && self.threads.is_empty()
            && self.nodes.is_empty()
            && self.rounds.is_none_or(|rounds| rounds >= ROUNDS)
    }

    fn scale(&self) -> Scale {
        let preset = if self.short { Scale::short() } else { Scale::full() };
        Scale {
            seconds: self.seconds.map_or(preset.seconds, f64::from),
            rate: self.rate.unwrap_or(preset.rate),
            sizes: if self.sizes.is_empty() { preset.sizes } else { self.sizes.clone() },
            ..preset
        }
    }

    fn cluster_sizes(&self) -> Vec<usize> {
        let mut sizes = match self.nodes.as_slice() {
            [] if self.short => vec![3, 6],
            [] => vec![3, 6, 9, 12, 24],
            given => given.to_vec(),
        };
        sizes.sort_unstable();
        sizes
    }

    fn sections(&self) -> Vec<Section> {
        let is_chosen = |section: &Section| match self.only.as_slice() {
            [] => self.all || section.is_on_page(),
            only => only.contains(section),
        };
        Section::value_variants().iter().copied().filter(is_chosen).collect()
    }

    fn binary_of(&self, server: Server) -> Result<Option<PathBuf>> {
        let given = |path: &Option<PathBuf>| path.as_deref().map(existing).transpose();
        Ok(match server {
            Server::Trefoil => given(&self.binary)?,
            Server::Baseline => given(&self.baseline)?,
            Server::Valkey if self.valkey.is_some() => given(&self.valkey)?,
            Server::Valkey => Some(peers::benchmarked_valkey("valkey-server")?),
            Server::Redis => Some(peers::redis_server()?),
            Server::Kevy => Some(peers::kevy()?),
            Server::Memcached => Some(peers::memcached()?),
        })
    }
}

/// Parses a number of nodes that forms whole shards, and that a leaderless cluster can have.
fn cluster_size(text: &str) -> Result<usize> {
    let nodes: usize = text.parse()?;
    ensure!((3..=60).contains(&nodes) && nodes.is_multiple_of(3), "use a multiple of 3, up to 60");
    Ok(nodes)
}

fn existing(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("cannot find {}", path.display()))
}

/// The sizes and durations of the workloads.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Scale {
    /// Keys in most sections.
    pub(super) keys: u64,
    /// Keys where filling is slow: in clusters, and with `fsync always`. It also scales the fixed
    /// work of the sections that compare modes.
    pub(super) few_keys: u64,
    /// Key counts of the growth section.
    pub(super) sizes: Vec<u64>,
    /// The duration of a sample, without its warm-up.
    pub(super) seconds: f64,
    /// Requests per second at a fixed rate.
    pub(super) rate: u32,
}

impl Scale {
    pub(super) fn full() -> Scale {
        let sizes = vec![1_000_000, 5_000_000, 10_000_000];
        Scale { keys: 1_000_000, few_keys: 100_000, sizes, seconds: 3.0, rate: 20_000 }
    }

    fn short() -> Scale {
        let sizes = vec![10_000, 50_000, 100_000];
        Scale { keys: 10_000, few_keys: 1_000, sizes, seconds: 0.2, rate: 2_000 }
    }

    /// The duration of a latency sample. Tails need more requests than means, and
    /// valkey-benchmark takes whole seconds.
    pub(super) fn latency_seconds(&self) -> f64 {
        (self.seconds * 1.5).ceil()
    }

    /// The commands in an application workload.
    pub(super) fn workload_commands(&self) -> u64 {
        self.few_keys * 2 / 5
    }

    /// The commands of a workload whose instructions are counted.
    pub(super) fn counted_commands(&self) -> u64 {
        (self.few_keys / 25).max(400)
    }

    /// The connections that stay idle during one application workload.
    pub(super) fn idle_connections(&self) -> u64 {
        self.few_keys / 10
    }

    /// A pause after writes, in which a log that is synced every second reaches the disk.
    pub(super) fn settling_time(&self) -> Duration {
        Duration::from_secs_f64((self.seconds / 2.0).min(1.5))
    }
}

/// The programs, cores and workload sizes of a run, shared by all sections.
pub(super) struct Plan {
    pub(super) sections: Vec<Section>,
    /// The servers' executables. The baseline is present only if it was given, and kevy only if
    /// the throughput section runs.
    pub(super) binaries: BTreeMap<Server, PathBuf>,
    pub(super) scale: Scale,
    /// The node counts of the scale section, in ascending order.
    pub(super) cluster_sizes: Vec<usize>,
    pub(super) cores: Cores,
    /// None if the machine has too few cores.
    pub(super) sweep: Option<Sweep>,
    /// The parent of all data directories. It is on the disk of target/, because fsync is measured.
    pub(super) scratch: PathBuf,
    pub(super) rounds: u32,
}

impl Plan {
    /// Finds all programs, and builds Trefoil unless it was given.
    pub(super) fn new(options: &Options, scratch: PathBuf) -> Result<Plan> {
        for program in ["taskset", "chrt", "setpriv"] {
            if find_program(program).is_none() {
                bail!("{program} is not installed: `apt-get install -y util-linux`");
            }
        }
        peers::redis_benchmark()?;
        peers::benchmarked_valkey("valkey-benchmark")?;
        peers::memcaslap()?;
        let cores = Cores::detect()?;
        let sweep = cores.sweep(&options.threads);
        let mut sections = options.sections();
        if sweep.is_none() && sections.contains(&Section::Threads) {
            println!("the threads section is left out: it needs four cores, or --threads");
            sections.retain(|section| *section != Section::Threads);
        }
        if sections.contains(&Section::Instructions) {
            callgrind::require()?;
        }
        if sections.contains(&Section::Scale) && find_program("ss").is_none() {
            bail!("ss is not installed: `apt-get install -y iproute2`");
        }
        if sections.contains(&Section::Proxy) {
            peers::twemproxy()?;
        }
        let mut binaries = BTreeMap::new();
        let is_needed =
            |it: &Server| *it != Server::Kevy || sections.contains(&Section::Throughput);
        for server in Server::ALL.into_iter().filter(is_needed) {
            binaries.extend(options.binary_of(server)?.map(|path| (server, path)));
        }
        if options.binary.is_none() {
            binaries.insert(Server::Trefoil, workspace::build_dist()?);
        }
        Ok(Plan {
            sections,
            binaries,
            scale: options.scale(),
            cluster_sizes: options.cluster_sizes(),
            cores,
            sweep,
            scratch,
            rounds: options.rounds.unwrap_or(if options.short { 2 } else { ROUNDS }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_full_size_on_a_known_build_is_published() {
        let default = Options::default;
        assert!(default().is_full());
        assert!(Options { only: vec![Section::Memory], rounds: Some(5), ..default() }.is_full());
        for partial in [
            Options { short: true, seconds: Some(10), ..default() },
            Options { draft: true, ..default() },
            Options { rounds: Some(4), ..default() },
            Options { binary: Some("trefoil".into()), ..default() },
            Options { sizes: vec![10], ..default() },
            Options { threads: vec![2], ..default() },
            Options { nodes: vec![3], ..default() },
        ] {
            assert!(!partial.is_full());
        }
    }

    #[test]
    fn optional_sections_run_only_on_request() {
        assert!(!Options::default().sections().contains(&Section::PubSub));
        assert!(Options { all: true, ..Options::default() }.sections().contains(&Section::PubSub));
        let only = vec![Section::PubSub];
        assert_eq!(Options { only: only.clone(), ..Options::default() }.sections(), only);
    }
}
