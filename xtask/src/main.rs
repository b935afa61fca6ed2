//! `cargo xtask`: the commands that contributors and CI run. Starting it needs only Rust.
//!
//! This file only reads the command line. The program depends on no product crate, so it builds
//! quickly and runs even when they do not compile. Experiments on real nodes are in `trefoil-lab`.

#![forbid(unsafe_code)]

mod book;
mod dist;
mod endurance;
mod lab;
mod profile;
mod release_check;
mod sim;
mod target;
mod test;
mod tidy;
mod tools;

use std::process::ExitCode;

use clap::Parser;
use xtask::{peers, terminal, workspace};

/// Tests, checks, benchmarks and packaging for Trefoil
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Run the first tier of tests, or other tiers
    Test(test::Options),
    /// Run the checks for a release: the third tier, upgrades, packages, Kubernetes, Valgrind,
    /// fuzzing
    ReleaseCheck(release_check::Options),
    /// Run the simulations and property tests with many more seeds
    Soak,
    /// Check lengths, crate layering, features, words, dead files and the number of packages
    Tidy,
    /// Set up the servers and clients that tests and benchmarks compare with (target/peers)
    Peers(peers::Options),
    /// Run seeds of the simulations (release build): --seed N, --seeds N or --minutes M
    Sim(sim::Options),
    /// Build the manual as a web site in target/book/html
    Book(book::Options),
    /// Check licenses and banned crates with cargo-deny
    Deny,
    /// Build the tarball, the Debian package, the wheel and the npm packages in target/dist
    Dist(dist::Options),
    /// Compare with Valkey, Redis and memcached, and rewrite docs/BENCHMARKS.md
    Bench(lab::Arguments),
    /// Compare writes and reads that need a majority with etcd and Valkey
    Quorums(lab::Arguments),
    /// Measure gossip propagation in simulated clusters and rewrite docs/gossip.md
    Gossip(lab::Arguments),
    /// Inject faults into a real cluster and check the clients' histories
    Chaos(lab::Arguments),
    /// Fail the leader repeatedly and measure how long writes are unavailable
    Failover(lab::Arguments),
    /// Run a long mixed workload and check that memory, disk and descriptors stay bounded
    Endurance(lab::Arguments),
}

fn main() -> ExitCode {
    terminal::exit_code(match Task::parse() {
        Task::Test(options) => test::run(&options),
        Task::ReleaseCheck(options) => release_check::run(&options),
        Task::Soak => test::soak(),
        Task::Tidy => tidy::run(),
        Task::Peers(options) => peers::run(&options),
        Task::Sim(options) => sim::run(&options),
        Task::Book(options) => book::run(&options),
        Task::Deny => tools::deny(),
        Task::Dist(options) => dist::run(&options),
        Task::Endurance(_) => endurance::take_over(),
        Task::Bench(_)
        | Task::Quorums(_)
        | Task::Gossip(_)
        | Task::Chaos(_)
        | Task::Failover(_) => lab::take_over(),
    })
}
