//! The shards of a single-leader cluster and the progress of a rebalance, as CLUSTER VIEW has them.

use serde::Serialize;

use crate::record::Record;
use crate::units::bytes;

/// The `sharding` field of CLUSTER VIEW.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct SlotMap {
    pub(crate) version: u64,
    /// The number of nodes that a new shard needs.
    pub(crate) shard_size: u64,
    pub(crate) shards: Vec<Shard>,
    pub(crate) rebalance: Rebalance,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Shard {
    pub(crate) shard: u64,
    /// Slot ranges, such as `0-99,200-299`.
    pub(crate) slots: String,
    pub(crate) slot_count: u64,
    pub(crate) draining: bool,
    /// The ids of its data nodes.
    pub(crate) nodes: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Rebalance {
    pub(crate) running: bool,
    pub(crate) automatic: bool,
    /// Bytes per second; 0 for no limit.
    pub(crate) throttle: u64,
    pub(crate) slots_moved: u64,
    pub(crate) slots_left: u64,
    pub(crate) migration: Option<String>,
    pub(crate) waiting_for: Option<String>,
    /// The migrations that were aborted since the last successful one.
    pub(crate) failures: u64,
    pub(crate) last_error: Option<String>,
    pub(crate) plan: Vec<Move>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Move {
    pub(crate) slots: String,
    pub(crate) slot_count: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl SlotMap {
    /// Returns `None` if the cluster is not sharded.
    pub(crate) fn of_view(view: Record<'_>) -> Option<SlotMap> {
        let map = Some(Record::new(view.get("sharding")?)).filter(|map| map.flag("sharded"))?;
        let number = |record: Record<'_>, name: &str| record.number(name).unwrap_or(0);
        let shard = |row: Record<'_>| Shard {
            shard: number(row, "shard"),
            slots: row.text("slots"),
            slot_count: number(row, "slot-count"),
            draining: row.flag("draining"),
            nodes: row.texts("nodes"),
        };
        let planned = |row: Record<'_>| Move {
            slots: row.text("slots"),
            slot_count: number(row, "slot-count"),
            from: number(row, "from"),
            to: number(row, "to"),
        };
        Some(SlotMap {
            version: number(map, "version"),
            shard_size: number(map, "shard-size"),
            shards: map.records("shards").into_iter().map(shard).collect(),
            rebalance: Rebalance {
                running: map.flag("running"),
                automatic: map.flag("automatic"),
                throttle: number(map, "throttle"),
                slots_moved: number(map, "slots-moved"),
                slots_left: number(map, "slots-left"),
                migration: map.said("migration"),
                waiting_for: map.said("waiting-for"),
                failures: number(map, "failures"),
                last_error: map.said("last-error"),
                plan: map.records("plan").into_iter().map(planned).collect(),
            },
        })
    }

    pub(crate) fn shard(&self, id: u64) -> Option<&Shard> {
        self.shards.iter().find(|shard| shard.shard == id)
    }
}

impl Rebalance {
    /// What a running rebalance is doing or waiting for.
    pub(crate) fn activity(&self) -> Option<String> {
        match &self.migration {
            Some(migration) => Some(format!("moving {migration}")),
            None => self.waiting_for.as_ref().map(|why| format!("waiting because {why}")),
        }
    }

    /// Why the last migration was aborted, unless a later one has succeeded.
    pub(crate) fn failure(&self) -> Option<String> {
        let why = self.last_error.as_ref()?;
        Some(match self.failures {
            0 | 1 => format!("a slot migration failed: {why}"),
            count => format!("{count} slot migrations in a row failed: {why}"),
        })
    }

    pub(crate) fn progress(&self) -> String {
        let activity = self.activity().map_or(String::new(), |it| format!("; {it}"));
        format!("{} slots moved, {} left{activity}", self.slots_moved, self.slots_left)
    }

    pub(crate) fn rate_limit(&self) -> String {
        match self.throttle {
            0 => "none".into(),
            limit => format!("{} per second", bytes(limit)),
        }
    }
}

/// A number of nodes, with the noun.
pub(crate) fn node_count(count: u64) -> String {
    if count == 1 { "1 node".into() } else { format!("{count} nodes") }
}
