//! Shard placement and hinted handoff in a leaderless cluster with `n`.

use std::collections::BTreeSet;

use serde::Serialize;

use super::answer::Answer;
use super::topology::Topology;
use crate::record::Record;

/// The replicas of each shard.
#[derive(Debug, Serialize)]
pub(super) struct Placement {
    pub(super) n: u64,
    /// The number of shards that are not served by exactly their assigned replicas.
    pub(super) moving: usize,
    pub(super) shards: Vec<Shard>,
}

#[derive(Debug, Serialize)]
pub(super) struct Shard {
    shard: u64,
    assigned: BTreeSet<String>,
    serving: BTreeSet<String>,
}

/// The hints that one node holds.
#[derive(Debug, Serialize)]
pub(super) struct Hints {
    pub(super) node: String,
    /// The unreachable replicas of the hinted shards, or all their replicas if none is unreachable.
    #[serde(rename = "for")]
    pub(super) targets: BTreeSet<String>,
    pub(super) shards: usize,
    pub(super) records: u64,
    pub(super) bytes: u64,
}

pub(super) fn placement(topology: &Topology<'_>, answer: &Answer) -> Option<Placement> {
    let placement = Record::new(answer.report().get("placement")?);
    let shard = |row: Record<'_>| Shard {
        shard: row.number("shard").unwrap_or(0),
        assigned: names(topology, row, "assigned").collect(),
        serving: names(topology, row, "serving").collect(),
    };
    let shards: Vec<Shard> = placement.records("shards").into_iter().map(shard).collect();
    let moving = shards.iter().filter(|shard| shard.assigned != shard.serving).count();
    // Quorums count fewer replicas than the configured `n` until enough nodes have joined.
    let effective = placement.number("n")?;
    let configured = answer.keyspace.as_ref().and_then(|it| Record::new(it).number("n"));
    Some(Placement { n: configured.unwrap_or(effective), moving, shards })
}

pub(super) fn hints(topology: &Topology<'_>, answers: &[&Answer]) -> Vec<Hints> {
    let of_node = |answer: &&Answer| {
        let rows = Some(answer.report().records("hints")).filter(|rows| !rows.is_empty())?;
        let is_away =
            |name: &String| topology.nodes.iter().any(|it| it.name == *name && !it.is_reachable());
        let replicas = rows.iter().flat_map(|row| names(topology, *row, "replicas"));
        let (away, others): (BTreeSet<_>, _) = replicas.partition(is_away);
        let sum = |name| rows.iter().filter_map(|row| row.number(name)).sum();
        Some(Hints {
            node: topology.name_of(&answer.node()?),
            targets: if away.is_empty() { others } else { away },
            shards: rows.len(),
            records: sum("records"),
            bytes: sum("bytes"),
        })
    };
    let mut found: Vec<Hints> = answers.iter().filter_map(of_node).collect();
    found.sort_by(|a, b| a.node.cmp(&b.node));
    found
}

fn names(topology: &Topology<'_>, row: Record<'_>, field: &str) -> impl Iterator<Item = String> {
    row.texts(field).into_iter().map(|group| topology.endpoint_name(&group))
}
