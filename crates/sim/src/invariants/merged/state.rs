//! P10: all replicas end with the same data. They also drop their CRDT metadata, their expired keys
//! and the shards that are not theirs.

use trefoil_node::node::Node;

use crate::invariants::convergence::stores;
use crate::model::State;
use crate::model::contents;
use crate::world::{MS, START_MS, World};

/// No short deadline is further away than this when it is set.
const SHORT_MS_MAX: u64 = 2_000;

/// The data on which the running nodes have converged, or else what is missing.
pub(crate) fn merged_state(world: &World) -> Result<State, String> {
    let nodes: Vec<_> =
        world.hosts().filter_map(|host| Some((host, &**world.machines[host].node()?))).collect();
    for (host, node) in &nodes {
        check_settled(node).map_err(|missing| format!("n{host} {missing}"))?;
    }
    let copies: Vec<State> =
        nodes.iter().map(|(_, node)| contents(&node.replica.keyspace)).collect();
    let mut all = State::default();
    for (db, keys) in copies.iter().flat_map(|copy| copy.iter().enumerate()) {
        all[db].extend(keys.iter().map(|(key, value)| (key.clone(), value.clone().unmarked())));
    }
    for (db, keys) in all.iter().enumerate() {
        for (key, value) in keys {
            let name = String::from_utf8_lossy(key);
            if value.soonest().is_some_and(|ms| ms < START_MS + world.now / MS + SHORT_MS_MAX) {
                return Err(format!("{name} does not expire: {value:?}"));
            }
            for ((host, node), copy) in nodes.iter().zip(&copies) {
                let own = copy[db].get(key).map(|it| it.clone().unmarked());
                match stores(node, &name) {
                    true if own.as_ref() != Some(value) => {
                        return Err(format!(
                            "P10: {name} in db {db} is {own:?} on n{host}, and {value:?}"
                        ));
                    }
                    false if own.is_some() => {
                        return Err(format!("n{host} keeps the unowned key {name}"));
                    }
                    _ => {}
                }
            }
        }
    }
    Ok(all)
}

fn check_settled(node: &Node) -> Result<(), String> {
    assert!(node.topology().merges(), "a member of a merging cluster");
    let keyspace = &node.replica.keyspace;
    let merging = &node.replica.merging;
    let holdings = keyspace.holdings().unwrap_or_default();
    let is_placed = merging.shards() == merging.map().shards_of(merging.map().own());
    if !is_placed || !holdings.takes.is_empty() || !holdings.keeps.is_empty() {
        return Err(format!("does not finish moving shards or hints: {holdings:?}"));
    }
    // Siblings keep their metadata until a client overwrites them.
    let mut contested = 0;
    keyspace.contested(|_, _| {
        contested += 1;
        true
    });
    match keyspace.unsettled() {
        keys if keys > contested => Err(format!("keeps the CRDT metadata of {keys} keys")),
        _ => Ok(()),
    }
}
