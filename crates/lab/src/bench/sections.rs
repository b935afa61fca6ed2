//! The sections of the benchmark. Each measures one round, on servers that it starts itself.

mod cache;
mod disk;
mod failover;
mod follower;
mod hand_offs;
mod modes;
mod proxy;
mod replication;
mod scale;
mod serving;
mod threads;
mod topology;
mod types;

use std::fmt;

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::figures::thousands;
use super::load;
use super::round::Round;
use super::servers::{Launch, Running, Server};

pub(super) use failover::FAILOVER_TIMEOUT_MS;

const RESP_SERVERS: &[Server] = &[Server::Trefoil, Server::Baseline, Server::Valkey, Server::Redis];
const TREFOIL_AND_VALKEY: &[Server] = &[Server::Trefoil, Server::Baseline, Server::Valkey];
const CACHES: &[Server] = &[Server::Trefoil, Server::Memcached];

const PIPELINES: [u32; 2] = [1, 16];

/// In the order of the page.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Section {
    /// CPU and throughput of GET and SET, with trefoil bench and redis-benchmark
    Throughput,
    /// CPU of sessions, queues and other application workloads, in each mode
    Applications,
    /// CPU and latency of INCR inside and outside its home, beside SET, in each mode
    Ordered,
    /// Instructions per command in each mode, counted by Valgrind
    Instructions,
    /// CPU of GET, SINTER, ZUNIONSTORE, RENAME and others on large values, in each mode
    Commands,
    /// Tail latency at a fixed rate, with trefoil bench and valkey-benchmark
    Latency,
    /// Latency and memory while snapshots are written
    Snapshot,
    /// Latency and memory during a full sync
    FullSync,
    /// Writes that are synced to disk before their reply
    Fsync,
    /// Memory of an empty node and of a million keys
    Memory,
    /// Memory per element after a bulk load, in each mode
    Shapes,
    /// Memory, CPU, SAVE and restart, from one to ten million keys
    Growth,
    /// The memcached protocol without persistence, against memcached
    Cache,
    /// Each replication mode, as a share of a lone node
    Replication,
    /// CPU of a leader, its followers and a proxy, against Valkey with twemproxy
    Proxy,
    /// Sleeps of a node's threads per unpipelined SET and when idle, and the latency of that SET
    HandOffs,
    /// CPU and peer traffic of the busiest node per SET, in clusters of 3 to 24 nodes
    Scale,
    /// The pause and the lost writes when the leader fails, against Valkey with Sentinel
    Failover,
    /// Throughput by thread count, on four or more cores
    Threads,
    /// Optional: CPU of commands on collections, streams and scripts
    Types,
    /// Optional: memory of collections and streams
    TypesMemory,
    /// Optional: messages to many subscribers
    PubSub,
    /// Optional: memory of idle connections
    Connections,
    /// Optional: a follower's apply rate and lag
    Lag,
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no section is hidden from the command line");
        f.write_str(value.get_name())
    }
}

impl Section {
    /// Its heading on the page. Optional sections have none.
    pub(super) fn heading(self) -> Option<&'static str> {
        Some(match self {
            Section::Throughput => "CPU and throughput",
            Section::Applications => "Application workloads",
            Section::Ordered => "Ordered commands",
            Section::Instructions => "Instructions per command",
            Section::Commands => "Commands on large values",
            Section::Latency => "Tail latency",
            Section::Snapshot => "During a snapshot",
            Section::FullSync => "During a full sync",
            Section::Fsync => "Syncing every write",
            Section::Memory => "Memory",
            Section::Shapes => "Memory by shape",
            Section::Growth => "Growth",
            Section::Cache => "Without persistence",
            Section::Replication => "Replication modes",
            Section::Proxy => "Through a proxy",
            Section::HandOffs => "Hand-offs between threads",
            Section::Scale => "Cluster size",
            Section::Failover => "Failover",
            Section::Threads => "Threads",
            _ => return None,
        })
    }

    pub(super) fn is_on_page(self) -> bool {
        self.heading().is_some()
    }

    pub(super) fn measure(self, round: &mut Round<'_>) {
        match self {
            Section::Throughput => serving::throughput(round),
            Section::Applications => modes::applications(round),
            Section::Ordered => modes::ordered(round),
            Section::Instructions => modes::instructions(round),
            Section::Commands => modes::commands(round),
            Section::Latency => serving::latency(round),
            Section::Fsync => disk::fsync(round),
            Section::Memory => serving::memory(round),
            Section::Shapes => modes::shapes(round),
            Section::Growth => disk::growth(round),
            Section::Cache => cache::measure(round),
            Section::Replication => replication::measure(round),
            Section::Proxy => proxy::measure(round),
            Section::HandOffs => hand_offs::measure(round),
            Section::Scale => scale::measure(round),
            Section::Failover => failover::measure(round),
            Section::Threads => threads::measure(round),
            Section::Types => types::commands(round),
            Section::TypesMemory => types::memory(round),
            Section::PubSub => types::pub_sub(round),
            Section::Connections => serving::connections(round),
            Section::Snapshot => disk::snapshot(round),
            Section::FullSync => follower::full_sync(round),
            Section::Lag => follower::lag(round),
        }
    }
}

/// Starts a server and loads `keys` keys.
fn filled(launch: &Launch<'_>, keys: u64) -> Result<Running> {
    let running = launch.start()?;
    load::preload(&running, keys)?;
    Ok(running)
}

/// Names a data set, as in "5 M keys".
fn keys_label(keys: u64) -> String {
    if keys.is_multiple_of(1_000_000) {
        return format!("{} M keys", keys / 1_000_000);
    }
    format!("{} keys", thousands(keys as i64))
}
