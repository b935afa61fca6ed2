//! What is measured, section by section, for one server and one round.
//!
//! A section starts a fresh server on an empty folder, fills it, measures, and stops it. It knows
//! nothing of rounds, ratios and targets.

mod disk;
mod replication;
mod scripts_streams;
mod serving;
mod topologies;
mod types;

use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::figures::Figures;
use super::load;
use super::servers::{Durability, Fsync, Running, Server};

pub(super) use scripts_streams::SCRIPT;
pub(super) use serving::find_rate;

/// A part of the comparison.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(super) enum Section {
    /// CPU, throughput and memory of GET and SET
    Spine,
    /// GET and SET with redis-benchmark beside our load generator
    CrossCheck,
    /// Latency at a rate that all servers can serve
    OpenLoop,
    /// Throughput with every write on disk before its reply
    Always,
    /// Memory of idle connections
    Idle,
    /// Time until a full server serves again
    Restart,
    /// Latency and memory while a snapshot is written
    Snapshot,
    /// CPU of the commands on hashes, lists, sets and sorted sets
    Types,
    /// CPU of scripts, streams and HyperLogLog
    ScriptsStreams,
    /// Memory of hashes, sets, sorted sets and streams
    TypesMemory,
    /// Messages to many subscribers
    FanOut,
    /// Semi-synchronous replication
    SemiSync,
    /// CPU cost of asynchronous replication
    Async,
    /// Full sync under write load
    FullSync,
    /// Apply rate and replication lag
    Apply,
    /// Pipelines through one node of each topology, relative to a lone node
    Topologies,
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no section is hidden from the command line");
        f.write_str(value.get_name())
    }
}

/// How much of everything.
#[derive(Clone, Copy)]
pub(super) struct Scale {
    /// Keys of most sections.
    pub(super) keys: u64,
    /// Keys in the collection and replication sections, which are slow to fill.
    pub(super) working_keys: u64,
    /// Keys where loading and snapshots are measured.
    pub(super) many_keys: u64,
    /// Keys where every write waits for the disk.
    pub(super) few_keys: u64,
    /// Measured seconds of one closed loop; open loops take three times as long.
    pub(super) seconds: f64,
    pub(super) idle_connections: u32,
}

impl Scale {
    /// The default.
    pub(super) const FULL: Scale = Scale {
        keys: 1_000_000,
        working_keys: 1_000_000,
        many_keys: 5_000_000,
        few_keys: 100_000,
        seconds: 5.0,
        idle_connections: 10_000,
    };

    /// A complete page within minutes.
    pub(super) const SHORT: Scale =
        Scale { working_keys: 100_000, many_keys: 1_000_000, seconds: 0.5, ..Scale::FULL };

    /// A smoke test.
    pub(super) const QUICK: Scale = Scale {
        keys: 10_000,
        working_keys: 10_000,
        many_keys: 50_000,
        few_keys: 1_000,
        seconds: 0.2,
        idle_connections: 1_000,
    };
}

/// What all sections need to know.
pub(super) struct Plan {
    pub(super) servers: Vec<Server>,
    /// The Trefoil binary under test.
    pub(super) trefoil: PathBuf,
    pub(super) scale: Scale,
    /// An empty folder, for all data.
    pub(super) scratch: PathBuf,
}

impl Plan {
    /// A server on an empty folder.
    fn fresh(&self, server: Server, durability: Durability) -> Result<Running> {
        let folder = self.folder(server);
        if folder.exists() {
            std::fs::remove_dir_all(&folder)?;
        }
        server.start(&self.trefoil, &folder, durability)
    }

    /// A fresh server that holds `keys` keys.
    fn filled(&self, server: Server, durability: Durability, keys: u64) -> Result<Running> {
        let running = self.fresh(server, durability)?;
        load::preload(&running, keys)?;
        Ok(running)
    }

    fn folder(&self, server: Server) -> PathBuf {
        self.scratch.join(format!("{server:?}").to_lowercase())
    }
}

const EVERY_SECOND: Durability = Durability::Log(Fsync::EverySecond);

impl Section {
    /// In the order of the document.
    pub(super) const ALL: [Section; 16] = [
        Section::Spine,
        Section::CrossCheck,
        Section::OpenLoop,
        Section::Always,
        Section::Idle,
        Section::Restart,
        Section::Snapshot,
        Section::Types,
        Section::ScriptsStreams,
        Section::TypesMemory,
        Section::FanOut,
        Section::SemiSync,
        Section::Async,
        Section::FullSync,
        Section::Apply,
        Section::Topologies,
    ];

    /// Whether it compares with Valkey alone: kevy's snapshots are of another kind, and for the classic types and
    /// replication Valkey is the measure.
    fn leaves_kevy_out(self) -> bool {
        matches!(
            self,
            Section::Restart
                | Section::Snapshot
                | Section::Types
                | Section::ScriptsStreams
                | Section::TypesMemory
                | Section::FanOut
                | Section::SemiSync
                | Section::Async
                | Section::FullSync
                | Section::Apply
        )
    }

    /// Whether the section offers load at a share of Valkey's maximum.
    pub(super) fn needs_rate(self) -> bool {
        matches!(self, Section::OpenLoop | Section::Snapshot)
    }

    /// Measures each server once, in this order.
    pub(super) fn measure(
        self,
        plan: &Plan,
        mut servers: Vec<Server>,
        into: &mut Figures,
    ) -> Result<()> {
        servers.retain(|server| !(self.leaves_kevy_out() && *server == Server::Kevy));
        let each: fn(&Plan, Server, &mut Figures) -> Result<()> = match self {
            Section::Spine => serving::spine,
            Section::CrossCheck => serving::cross_check,
            Section::OpenLoop => serving::open_loop,
            Section::Always => disk::always,
            Section::Idle => serving::idle,
            Section::Restart => disk::restart,
            Section::Snapshot => disk::snapshot,
            Section::Types => return types::commands(plan, &servers, into),
            Section::ScriptsStreams => return scripts_streams::commands(plan, &servers, into),
            Section::TypesMemory => types::memory,
            Section::FanOut => return types::fan_out(plan, &servers, into),
            Section::SemiSync => replication::semi_sync,
            Section::Async => replication::asynchronous,
            Section::FullSync => replication::full_sync,
            Section::Apply => replication::apply,
            Section::Topologies => topologies::measure,
        };
        for server in servers {
            each(plan, server, into).with_context(|| server.to_string())?;
        }
        Ok(())
    }
}
