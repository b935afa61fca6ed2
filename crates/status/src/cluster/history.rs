//! Past events: failovers, the writes that they cut off, and conflicts.

use std::cmp::Reverse;

use serde::Serialize;

use super::duplicates::duplicated_keys;
use super::topology::Topology;
use crate::answer::{Answer, local_group};
use crate::report::{Conflict, DuplicatedKey, Failover, Receipt};

/// The most conflicts that are listed.
const CONFLICTS_MAX: usize = 20;

/// Values that lost to a concurrent write, and duplicate pops and lock grants.
#[derive(Debug, Serialize)]
pub struct Conflicts {
    /// The highest count of any node, because several nodes record the same conflict.
    pub total: u64,
    recent: Vec<Conflict>,
    duplicates: Vec<DuplicatedKey>,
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
        let rank = |it: &&&Answer| (it.status().map(|it| it.epoch), it.node() == group.leader);
        let with_data = nodes().filter(|it| it.status().is_none_or(|it| !it.topology.is_witness()));
        let Some(source) = with_data.max_by_key(rank) else { continue };
        let all: Vec<_> = nodes().flat_map(|it| &it.report.failovers).collect();
        found.extend(source.report.failovers.iter().map(|row| Failover {
            group: group.title().into(),
            from: topology.name_of(&row.from),
            to: topology.name_of(&row.to),
            at_ms: all.iter().filter(|it| it.epoch == row.epoch).filter_map(|it| it.at_ms).min(),
            ..*row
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
        for row in &answer.report.receipts {
            // The id is `epoch-first-last`, and the new leader's log forks at `first`.
            let first_lsn = row.id.split('-').nth(1).and_then(|lsn| lsn.parse().ok());
            let is_cause =
                |it: &&Failover| it.group == node.group && Some(it.first_lsn) == first_lsn;
            found.push(Receipt {
                node: node.name.clone(),
                group: node.group.clone(),
                failover_epoch: failovers.iter().filter(is_cause).map(|it| it.epoch).min(),
                ..row.clone()
            });
        }
    }
    found.sort_by_key(|receipt| Reverse(receipt.cut_at_ms));
    found
}

pub(super) fn conflicts(answers: &[&Answer]) -> Conflicts {
    let mut recent: Vec<_> = answers.iter().flat_map(|it| it.report.conflicts.clone()).collect();
    recent.sort_by(|a, b| b.cmp(a));
    recent.dedup_by(|next, kept| kept.is_same(next).then(|| kept.absorb(next)).is_some());
    recent.truncate(CONFLICTS_MAX);
    let total = answers.iter().map(|answer| answer.report.process.region_conflicts).max();
    Conflicts { total: total.unwrap_or(0), recent, duplicates: duplicated_keys(answers) }
}
