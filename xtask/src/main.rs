//! `cargo xtask`: everything that contributors and CI run, on a machine with nothing but Rust.
//!
//! This file only reads the command line; each command lives in the module of its name.
//! Of our crates only the judges of histories and the cores of the cluster are linked here, with the little
//! that those stand on: the checks run while the store, the log and the server do not build.

#![forbid(unsafe_code)]

mod bench;
mod chaos;
mod dist;
mod drill;
mod failover;
mod gossip;
mod hosts;
mod peers;
mod ports;
mod quorums;
mod sim;
mod terminal;
mod test;
mod tidy;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    about = "Trefoil's chores: test, peers, tidy, deny, bench, chaos, failover, drill"
)]
struct Cli {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Run all checks and tests, as CI does
    Test(test::Options),
    /// Run the simulations and property tests with many more seeds
    Soak,
    /// Check lengths, crate arrows, words and dead files
    Tidy,
    /// Set up the servers and clients that tests and benchmarks compare with (target/peers)
    Peers(peers::Options),
    /// Run seeds of the simulations (release build): --seed N, --seeds N or --minutes M
    Sim(sim::Options),
    /// Check licenses and banned crates with cargo-deny
    Deny,
    /// Build the release tarball and the Debian package in target/dist
    Dist(dist::Options),
    /// Compare with Valkey and kevy on this machine and rewrite docs/BENCHMARKS.md
    Bench(bench::Options),
    /// Compare writes and reads that need a majority with etcd and Valkey
    Quorums(quorums::Options),
    /// Measure gossip propagation in simulated clusters and rewrite docs/gossip.md
    Gossip(gossip::Options),
    /// Inject faults into a real cluster and check the clients' histories
    Chaos(chaos::Options),
    /// Fail the leader repeatedly and measure how long writes are unavailable
    Failover(failover::Options),
    /// Partition two regions under load, heal the partition and account for every write
    Drill(drill::Options),
}

fn main() -> ExitCode {
    let result = match Cli::parse().chore {
        Chore::Test(options) => test::run(&options),
        Chore::Soak => test::soak(),
        Chore::Tidy => tidy::run(),
        Chore::Peers(options) => peers::run(&options),
        Chore::Sim(options) => sim::run(&options),
        Chore::Deny => test::deny(),
        Chore::Dist(options) => dist::run(&options),
        Chore::Bench(options) => bench::run(&options),
        Chore::Quorums(options) => quorums::run(&options),
        Chore::Gossip(options) => gossip::run(&options),
        Chore::Chaos(options) => chaos::run(&options),
        Chore::Failover(options) => failover::run(&options),
        Chore::Drill(options) => drill::run(&options),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}
