//! Shard placement and hinted handoff in a leaderless cluster with `n`.

use serde::Serialize;
use trefoil_clock::SortedSet;

use super::topology::Topology;
use crate::answer::Answer;
use crate::report::PlacedShard;

/// The replicas of each shard.
#[derive(Debug, Serialize)]
pub struct ShardAssignments {
    pub n: u64,
    /// The number of shards that are not served by exactly their assigned replicas.
    pub moving: usize,
    pub shards: Vec<PlacedShard>,
}

/// The hints that one node holds.
#[derive(Debug, Serialize)]
pub struct Hints {
    pub node: String,
    /// The unreachable replicas of the hinted shards, or all their replicas if none is unreachable.
    #[serde(rename = "for")]
    pub targets: SortedSet<String>,
    pub shards: usize,
    pub records: u64,
    pub bytes: u64,
    /// The shards for which it holds any records.
    #[serde(skip)]
    pub(super) held: SortedSet<u64>,
}

pub(super) fn placement(topology: &Topology<'_>, answer: &Answer) -> Option<ShardAssignments> {
    let placement = answer.report.placement.as_ref()?;
    let names =
        |groups: &SortedSet<String>| groups.iter().map(|it| topology.endpoint_name(it)).collect();
    let shard = |row: &PlacedShard| PlacedShard {
        shard: row.shard,
        assigned: names(&row.assigned),
        serving: names(&row.serving),
    };
    let shards: Vec<PlacedShard> = placement.shards.iter().map(shard).collect();
    let moving = shards.iter().filter(|shard| shard.assigned != shard.serving).count();
    // Quorums count fewer replicas than the configured `n` until enough nodes have joined.
    let configured = answer.report.keyspace.as_ref().and_then(|it| it.n.parse().ok());
    Some(ShardAssignments { n: configured.unwrap_or(placement.n), moving, shards })
}

pub(super) fn hints(topology: &Topology<'_>, answers: &[&Answer]) -> Vec<Hints> {
    let of_node = |answer: &&Answer| {
        let rows = Some(&answer.report.hints).filter(|rows| !rows.is_empty())?;
        let is_away =
            |name: &String| topology.nodes.iter().any(|it| it.name == *name && !it.is_reachable());
        let replicas =
            rows.iter().flat_map(|row| &row.replicas).map(|it| topology.endpoint_name(it));
        let (away, others): (SortedSet<_>, _) = replicas.partition(is_away);
        Some(Hints {
            node: topology.name_of(&answer.node()?),
            targets: if away.is_empty() { others } else { away },
            shards: rows.len(),
            records: rows.iter().map(|row| row.records).sum(),
            bytes: rows.iter().map(|row| row.bytes).sum(),
            held: rows.iter().filter(|row| row.records > 0).map(|row| row.shard).collect(),
        })
    };
    let mut found: Vec<Hints> = answers.iter().filter_map(of_node).collect();
    found.sort_by(|a, b| a.node.cmp(&b.node));
    found
}
