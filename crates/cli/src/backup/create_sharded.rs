//! `trefoil backup create` on a sharded single-leader cluster.
//!
//! The shards are copied one after another, so slots can move between two copies. Each copy is
//! therefore recorded with the slots that it holds, and the shards whose slots have changed are
//! copied again until every slot is in exactly one copy.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use trefoil_backup::SlotSet;
use trefoil_backup::create::Backup;
use trefoil_clock::{SortedMap, SortedSet};

use super::create::{CreateOptions, Node, copy_replicas};

const ROUNDS_MAX: usize = 10;
/// The backup fails after this many rounds in a row in which no shard's slots have changed.
const IDLE_ROUNDS_MAX: usize = 4;
const PAUSE: Duration = Duration::from_millis(500);

/// Adds one part for each shard that holds slots.
pub(super) fn copy_shards(
    options: &CreateOptions,
    first: &Node,
    backup: &mut Backup<'_>,
) -> Result<()> {
    let mut addresses = SortedSet::from_iter(first.nodes.clone());
    let mut copied: SortedMap<String, SlotSet> = SortedMap::new();
    let mut idle_rounds = 0;
    for _ in 0..ROUNDS_MAX {
        let shards = find_shards(first, &mut addresses);
        let is_outdated = |stream: &String, slots: &mut SlotSet| {
            shards.get(stream).is_none_or(|nodes| current_holdings(nodes) != *slots)
        };
        for (stream, _) in copied.extract_if(.., is_outdated) {
            backup.discard_part(&stream)?;
        }
        idle_rounds += 1;
        for (stream, nodes) in shards {
            if copied.contains_key(&stream) || current_holdings(&nodes).is_empty() {
                continue;
            }
            idle_rounds = 0;
            let source = nodes[0].source.clone();
            match copy_replicas(options, &source, nodes, backup)? {
                Some(slots) => _ = copied.insert(stream, slots),
                None => backup.discard_part(&stream)?,
            }
        }
        let missing = missing_slots(&copied);
        let count: u32 = copied.values().map(SlotSet::slot_count).sum();
        if missing.is_empty() && count == SlotSet::ALL.slot_count() {
            return Ok(());
        } else if idle_rounds >= IDLE_ROUNDS_MAX && !missing.is_empty() {
            bail!("slots {missing} have no reachable replica; check `trefoil status`");
        }
        thread::sleep(PAUSE);
    }
    bail!("slots kept moving during the backup; repeat it when the rebalance is complete")
}

/// Groups the nodes with valid data by their stream, and adds the nodes they know to `addresses`.
fn find_shards(first: &Node, addresses: &mut SortedSet<String>) -> SortedMap<String, Vec<Node>> {
    let nodes: Vec<Node> = addresses.iter().filter_map(|it| Node::at(&first.target, it)).collect();
    let mut shards: SortedMap<String, Vec<Node>> = SortedMap::new();
    for node in nodes {
        // An address may have passed to a node of another cluster.
        if node.committed.is_some() && !node.source.conflicts_with(&first.source) {
            addresses.extend(node.nodes.iter().cloned());
            shards.entry(node.source.stream.clone()).or_default().push(node);
        }
    }
    shards
}

/// The holdings of a shard's leader, or else of its most advanced follower.
fn current_holdings(nodes: &[Node]) -> SlotSet {
    let newest = nodes.iter().max_by_key(|node| (node.is_leader, node.committed));
    newest.map_or(SlotSet::NONE, |node| node.holdings)
}

fn missing_slots(copied: &SortedMap<String, SlotSet>) -> SlotSet {
    copied.values().fold(SlotSet::ALL, |missing, slots| missing.without(*slots))
}
