//! Experiments on real Trefoil processes: fault injection, failover measurements and benchmarks.
//!
//! `cargo xtask` builds this program and passes these subcommands to it.

#![forbid(unsafe_code)]

mod bench;
mod chaos;
mod cluster;
mod experiment;
mod failover;
mod gossip;
mod hosts;
mod ports;
mod process;
mod quorums;
mod resp;
mod wait;

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Experiment {
    /// Compare with Valkey, Redis and memcached, and rewrite docs/BENCHMARKS.md
    Bench(bench::Options),
    /// Compare writes and reads that need a majority with etcd and Valkey
    Quorums(quorums::Options),
    /// Measure gossip propagation in simulated clusters and rewrite docs/gossip.md
    Gossip(gossip::Options),
    /// Inject faults into a real cluster and check the clients' histories
    Chaos(chaos::Options),
    /// Fail the leader repeatedly and measure how long writes are unavailable
    Failover(failover::Options),
}

fn main() -> ExitCode {
    xtask::terminal::exit_code(match Experiment::parse() {
        Experiment::Bench(options) => bench::run(&options),
        Experiment::Quorums(options) => quorums::run(&options),
        Experiment::Gossip(options) => gossip::run(&options),
        Experiment::Chaos(options) => chaos::run(&options),
        Experiment::Failover(options) => failover::run(&options),
    })
}
