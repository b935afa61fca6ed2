//! The shards of a single-leader cluster and the progress of a rebalance, as CLUSTER VIEW has them.

use serde::{Deserialize, Serialize};
use trefoil_wire::resp::client::Value;

use crate::decode::decode;
use crate::record::Record;
use crate::text::bytes;

/// The `sharding` field of CLUSTER VIEW.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct SlotMap {
    pub version: u64,
    /// The number of nodes that a new shard needs.
    pub shard_size: u64,
    pub shards: Vec<Shard>,
    /// The slots of lost shards that are closed until their keys are restored.
    pub restoring: Vec<Move>,
    #[serde(skip_deserializing)]
    pub rebalance: Rebalance,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Shard {
    pub shard: u64,
    /// Slot ranges, such as `0-99,200-299`.
    pub slots: String,
    pub slot_count: u64,
    pub draining: bool,
    /// The ids of its data nodes.
    pub nodes: Vec<String>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Rebalance {
    pub running: bool,
    pub automatic: bool,
    /// Bytes per second; 0 for no limit.
    pub throttle: u64,
    pub slots_moved: u64,
    pub slots_left: u64,
    pub migration: Option<String>,
    pub waiting_for: Option<String>,
    /// The migrations that were aborted since the last successful one.
    pub failures: u64,
    pub last_error: Option<String>,
    pub plan: Vec<Move>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Move {
    pub slots: String,
    pub slot_count: u64,
    pub from: u64,
    pub to: u64,
}

impl SlotMap {
    /// Returns `None` if the cluster is not sharded.
    pub(super) fn decode(sharding: &Value) -> Option<SlotMap> {
        let map = || SlotMap { rebalance: decode(sharding), ..decode(sharding) };
        Record::new(sharding).flag("sharded").then(map)
    }

    pub fn shard(&self, id: u64) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.shard == id)
    }
}

impl Rebalance {
    /// What a running rebalance is doing or waiting for.
    pub fn activity(&self) -> Option<String> {
        match &self.migration {
            Some(migration) => Some(format!("moving {migration}")),
            None => self.waiting_for.as_ref().map(|why| format!("waiting because {why}")),
        }
    }

    /// Why the last migration was aborted, unless a later one has succeeded.
    pub fn failure(&self) -> Option<String> {
        let why = self.last_error.as_ref()?;
        Some(match self.failures {
            0 | 1 => format!("a slot migration failed: {why}"),
            count => format!("{count} slot migrations in a row failed: {why}"),
        })
    }

    pub fn progress(&self) -> String {
        let activity = self.activity().map_or(String::new(), |it| format!("; {it}"));
        format!("{} slots moved, {} left{activity}", self.slots_moved, self.slots_left)
    }

    pub fn rate_limit(&self) -> String {
        match self.throttle {
            0 => "none".into(),
            limit => format!("{} per second", bytes(limit)),
        }
    }
}
