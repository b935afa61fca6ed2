//! The keys of these workloads, and their values in a cluster that has converged.

use trefoil_node::node::Node;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::{Txn, Writer};

use super::{Action, OperationId, Operations, Queue};
use crate::data::{Line, Shown};
use crate::invariants::convergence::stores;
use crate::invariants::serializable::is_group_key;
use crate::invariants::{Checker, group_of};

/// The destination of BLMOVE.
pub(crate) const MOVED: &str = "{jobs}taken";
/// The watched key. It holds the id of the last update.
pub(crate) const HEAD: &str = "{watch}head";
/// A list to which each update appends its id.
pub(crate) const UPDATES: &str = "{watch}updates";
/// A list that SORT STORE rewrites.
pub(crate) const SORTED: &str = "long:list";
/// A JSON array.
pub(crate) const DOCUMENT: &str = "long:json";

const BALLAST_PREFIX: &str = "ballast:";
const FIXED_KEYS: [&str; 8] = [
    Queue::Popped.key(),
    Queue::Moved.key(),
    Queue::Ranked.key(),
    MOVED,
    HEAD,
    UPDATES,
    SORTED,
    DOCUMENT,
];

impl Queue {
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Queue::Popped => "jobs:popped",
            Queue::Moved => "{jobs}ready",
            Queue::Ranked => "jobs:ranked",
        }
    }
}

pub(crate) fn ballast_key(id: OperationId) -> String {
    format!("{BALLAST_PREFIX}{id}")
}

pub(crate) fn is_path_key(key: &str) -> bool {
    key.starts_with(BALLAST_PREFIX) || FIXED_KEYS.contains(&key) || is_group_key(key)
}

pub(crate) fn parse_id(text: &[u8]) -> Option<OperationId> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Whether a node's shard owns a key, and the node is one of its replicas.
fn serves(node: &Node, key: &str) -> bool {
    let table = node.replica.sharding.table();
    table.is_none_or(|it| it.owned.has_slot(slot_of(key.as_bytes()))) && stores(node, key)
}

fn value_on(node: &Node, key: &str) -> Option<Shown> {
    Shown::of(&node.replica.keyspace, 0, key.as_bytes()).map(Shown::unmarked)
}

pub(super) fn value(leaders: &[&Node], key: &str) -> Option<Shown> {
    leaders.iter().filter(|node| serves(node, key)).find_map(|node| value_on(node, key))
}

pub(crate) fn has_elements(leaders: &[&Node], queue: Queue) -> bool {
    value(leaders, queue.key()).is_some()
}

/// The ids in a key's value, in order.
pub(super) fn ids(leaders: &[&Node], key: &str) -> Vec<OperationId> {
    let Some(value) = value(leaders, key) else { return Vec::new() };
    let texts = match leaders.iter().find(|node| serves(node, key)) {
        Some(node) if key == DOCUMENT => array_items(node),
        _ => value.names(),
    };
    texts.iter().map(|text| parse_id(text).expect("a client wrote it")).collect()
}

fn array_items(node: &Node) -> Vec<Vec<u8>> {
    let (keyspace, mut writer) = (&node.replica.keyspace, Writer::new(0, 1));
    let mut txn = Txn::single(keyspace, &mut writer, 0, &keyspace.key(DOCUMENT.as_bytes()));
    let text = Line::new(format!("JSON.GET {DOCUMENT}")).read(&mut txn, 0);
    let text = text.expect("it is a JSON document").unwrap_or_default();
    text.split(['[', ',', ']']).filter(|it| !it.is_empty()).map(Vec::from).collect()
}

impl Operations {
    /// The number of keys on a node that eviction may delete.
    pub(crate) fn evictable_keys(&self, node: &Node) -> u64 {
        let ids = self.ids(|it| it == Action::Set { has_deadline: true });
        ids.into_iter().filter(|id| value_on(node, &ballast_key(*id)).is_some()).count() as u64
    }
}

impl Checker {
    /// A key of these workloads that differs between two of these nodes, if there is one.
    pub(crate) fn diverged_path_key(&self, nodes: &[&Node]) -> Option<String> {
        let sets = self.operations.ids(|it| matches!(it, Action::Set { .. }));
        let others = sets.into_iter().map(ballast_key).chain(self.transactions.all_keys());
        FIXED_KEYS.map(str::to_owned).into_iter().chain(others).find(|key| {
            let is_leader = |node: &&&Node| node.replica.replication.is_leading();
            let owners = nodes.iter().filter(is_leader).filter(|node| serves(node, key));
            let groups: Vec<_> = owners.map(|node| group_of(node)).collect();
            let replicas = nodes.iter().filter(|node| groups.contains(&group_of(node)));
            let values: Vec<_> = replicas.map(|node| value_on(node, key)).collect();
            values.is_empty() || values.windows(2).any(|pair| pair[0] != pair[1])
        })
    }
}
