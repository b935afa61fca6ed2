//! Past events: failovers, the writes that they cut off, and conflicts.

use std::cmp::Reverse;

use serde::Serialize;

use super::answer::{Answer, local_group};
use super::topology::Topology;
use crate::record::Record;

/// The most conflicts that are listed.
const CONFLICTS_MAX: usize = 20;

/// A change of a group's leader.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Failover {
    pub(super) group: String,
    pub(super) epoch: u64,
    pub(super) from: String,
    pub(super) to: String,
    first_lsn: u64,
    pub(super) at_ms: Option<u64>,
}

/// Writes that a node removed from its log because the new leader lacked them.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Receipt {
    node: String,
    pub(super) group: String,
    id: String,
    pub(super) failover_epoch: Option<u64>,
    cut_at_ms: u64,
    records: u64,
    pub(super) acknowledged_records: u64,
    keys: u64,
    bytes: u64,
    keys_named: Vec<String>,
    acks: String,
    dropped_at_ms: Option<u64>,
}

/// Values that lost to a concurrent write.
#[derive(Debug, Serialize)]
pub(super) struct Conflicts {
    /// The highest count of any node, because several nodes record the same conflict.
    pub(super) total: u64,
    recent: Vec<Conflict>,
}

/// The fields are in sort order.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Conflict {
    kept_at_ms: u64,
    lost_at_ms: u64,
    kept_region: String,
    lost_region: String,
    db: u64,
    key: String,
    field: String,
}

/// Each group's history as its leader has it. Any node that saw a failover may know its time.
pub(super) fn failovers(topology: &Topology<'_>, answers: &[&Answer]) -> Vec<Failover> {
    let (mut found, local) = (Vec::new(), local_group(answers));
    for group in topology.groups {
        let is_own = |answer: &&&Answer| match group.shard {
            Some(_) => answer.node().is_some_and(|id| group.members.iter().any(|it| it.node == id)),
            None => answer.group(local) == group.name,
        };
        let nodes = || answers.iter().filter(is_own);
        let rank = |it: &&&Answer| (it.number("epoch"), it.node() == group.leader);
        let with_data = nodes().filter(|it| it.info("trefoil_role") != Some("witness"));
        let Some(source) = with_data.max_by_key(rank) else { continue };
        let all: Vec<_> = nodes().flat_map(|it| it.report().records("failovers")).collect();
        found.extend(source.report().records("failovers").into_iter().map(|row| {
            let same = all.iter().filter(|other| other.number("epoch") == row.number("epoch"));
            Failover {
                group: group.title().into(),
                epoch: row.number("epoch").unwrap_or(0),
                from: topology.name_of(&row.text("from")),
                to: topology.name_of(&row.text("to")),
                first_lsn: row.number("first-lsn").unwrap_or(0),
                at_ms: same.filter_map(|other| other.number("at-ms")).min(),
            }
        }));
    }
    // Across groups only the time gives an order. Within one, the epoch does.
    match topology.groups.len() {
        1 => found.sort_by_key(|failover| Reverse(failover.epoch)),
        _ => found.sort_by_key(|failover| Reverse((failover.at_ms, failover.epoch))),
    }
    found
}

pub(super) fn receipts(
    topology: &Topology<'_>,
    answers: &[&Answer],
    failovers: &[Failover],
) -> Vec<Receipt> {
    let mut found = Vec::new();
    for answer in answers {
        let id = answer.node();
        let Some(node) = topology.nodes.iter().find(|node| Some(&node.node) == id.as_ref()) else {
            continue;
        };
        for row in answer.report().records("receipts") {
            let (id, number) = (row.text("id"), |name| row.number(name).unwrap_or(0));
            // The id is `epoch-first-last`, and the new leader's log forks at `first`.
            let first_lsn = id.split('-').nth(1).and_then(|lsn| lsn.parse().ok());
            let is_cause =
                |it: &&Failover| it.group == node.group && Some(it.first_lsn) == first_lsn;
            found.push(Receipt {
                node: node.name.clone(),
                group: node.group.clone(),
                failover_epoch: failovers.iter().filter(is_cause).map(|it| it.epoch).min(),
                id,
                cut_at_ms: number("cut-at-ms"),
                records: number("records"),
                acknowledged_records: number("acknowledged-records"),
                keys: number("keys"),
                bytes: number("bytes"),
                keys_named: row.texts("keys-named"),
                acks: row.text("acks"),
                dropped_at_ms: row.number("dropped-at-ms"),
            });
        }
    }
    found.sort_by_key(|receipt| Reverse(receipt.cut_at_ms));
    found
}

pub(super) fn conflicts(answers: &[&Answer]) -> Conflicts {
    let conflict = |row: Record<'_>| Conflict {
        kept_at_ms: row.number("kept-ms").unwrap_or(0),
        lost_at_ms: row.number("lost-ms").unwrap_or(0),
        kept_region: row.text("kept-region"),
        lost_region: row.text("lost-region"),
        db: row.number("db").unwrap_or(0),
        key: row.text("key"),
        field: row.text("name"),
    };
    let rows = answers.iter().flat_map(|answer| answer.report().records("conflicts"));
    let mut recent: Vec<Conflict> = rows.map(conflict).collect();
    recent.sort_by(|a, b| b.cmp(a));
    recent.dedup();
    recent.truncate(CONFLICTS_MAX);
    let total = answers.iter().filter_map(|answer| answer.number("region_conflicts")).max();
    Conflicts { total: total.unwrap_or(0), recent }
}
