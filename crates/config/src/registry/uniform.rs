//! The parameters that should have the same value on several nodes. The cluster status compares
//! them.
//!
//! Anyone who may read the status sees their values, so no secret or path belongs here.

use super::{Parameter, find};

/// The nodes that should agree on a parameter, and what a difference means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Uniformity {
    /// All members of a multi-leader or leaderless cluster. A difference breaks the guarantee that
    /// reads see acknowledged writes. These are policies, so no rolling restart changes them.
    Quorum,
    /// All nodes that store data. Otherwise a command's result depends on the node that runs it.
    Cluster,
    /// The nodes that can take over from each other, so that a failover changes nothing for
    /// clients. Other regions and read replicas may have their own value.
    Region,
}

const QUORUM: &[&str] = &["w", "sloppy", "ordered-writes"];

const CLUSTER: &[&str] = &[
    // A lower `r` affects only the clients of its own node.
    "r",
    "databases",
    "proto-max-bulk-len",
    "acl-pubsub-default",
    "once-ttl",
    "stream-idmp-duration",
    "hll-sparse-max-bytes",
    "stream-node-max-entries",
    "lua-memory-limit",
];

const REGION: &[&str] = &[
    "maxmemory",
    "maxmemory-policy",
    "fsync",
    "min-replicas-to-write",
    "min-replicas-max-lag",
    "failover-per-minute-max",
    "max-retained-log",
    "changes-max-retained-log",
    "ack-timeout",
    "default-consistency",
    "default-bound",
    "shard-routing",
    "notify-keyspace-events",
    "publish-across-regions",
    "lua-time-limit",
    "backup-interval",
    "backup-retention",
    "backup-log-interval",
];

/// The parameters that nodes should agree on. Any other may differ from node to node.
pub fn uniform() -> impl Iterator<Item = (&'static Parameter, Uniformity)> {
    [(QUORUM, Uniformity::Quorum), (CLUSTER, Uniformity::Cluster), (REGION, Uniformity::Region)]
        .into_iter()
        .flat_map(|(names, uniformity)| {
            names.iter().filter_map(move |name| Some((find(name.as_bytes())?, uniformity)))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Shape, is_secret};

    #[test]
    fn all_are_registered_and_none_can_hold_a_secret() {
        assert_eq!(uniform().count(), QUORUM.len() + CLUSTER.len() + REGION.len());
        for (Parameter { name, shape, .. }, _) in uniform() {
            assert!(!is_secret(name.as_bytes()) && !matches!(shape, Shape::Text), "{name}");
        }
    }
}
