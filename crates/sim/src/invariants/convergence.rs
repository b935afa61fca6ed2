//! P10 and P11: in the merging modes, all replicas of a key end with the same value, which has
//! every element that was acknowledged.

use trefoil_node::node::Node;

use super::history::{KEYS, WriteId, key_name, list};
use super::state_is_history::typed_keys;
use crate::data::Shown;

/// Whether a node is one of a key's replicas, as far as the merging modes decide that.
pub(crate) fn stores(node: &Node, name: &str) -> bool {
    let shard = node.replica.keyspace.shard_of(node.replica.keyspace.key(name.as_bytes()).stripe());
    node.replica.merging.shards().includes(shard.into())
}

/// A key whose replicas differ, if there is one.
pub(crate) fn diverged_key(leaders: &[&Node]) -> Option<String> {
    let mut names = (0..KEYS).map(key_name).chain(typed_keys().map(|(_, name)| name.to_owned()));
    names.find(|name| {
        let replicas = leaders.iter().filter(|node| stores(node, name));
        let values: Vec<_> = replicas
            .map(|node| Shown::of(&node.replica.keyspace, 0, name.as_bytes()).map(Shown::unmarked))
            .collect();
        values.is_empty() || values.windows(2).any(|pair| pair[0] != pair[1])
    })
}

/// The final elements of a list. In a sharded cluster, only its owner has any.
pub(super) fn final_list(leaders: &[&Node], key: usize) -> Vec<WriteId> {
    let replicas = leaders.iter().filter(|node| stores(node, &key_name(key)));
    replicas.map(|node| list(&node.replica.keyspace, key)).max_by_key(Vec::len).unwrap_or_default()
}
