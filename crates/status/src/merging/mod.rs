//! The status of a region or a leaderless member.

mod details;

use trefoil_replica::Replica;

use crate::record::Record;

pub use details::{MergingDetails, PartitionStatus};

/// The figures that are cheap enough for every sample. [`MergingDetails`] has the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergingStatus {
    /// The node's region, or its name in leaderless mode.
    pub name: String,
    /// The names of all members, separated by commas. That of a retired member ends in `=`.
    pub members: String,
    /// The number of replicas of each key.
    pub replicas: usize,
    /// The smallest number of reachable replicas of any served partition, including this node.
    pub reachable: usize,
    /// The number of replicas that a read needs by default.
    pub read_quorum: usize,
    /// The number of replicas that a write needs by default.
    pub write_quorum: usize,
    /// The number of read barriers sent in the current epoch.
    pub read_barriers: u64,
}

impl MergingStatus {
    pub(crate) fn of(replica: &Replica) -> MergingStatus {
        let merging = &replica.merging;
        let map = merging.map();
        let quorums = replica.quorums();
        MergingStatus {
            name: map.name(map.own()).to_owned(),
            members: map.names(),
            replicas: merging.replicas(),
            reachable: merging.reachable_replicas(),
            read_quorum: merging.replicas_needed(quorums.reads),
            write_quorum: merging.replicas_needed(quorums.writes),
            read_barriers: merging.barriers_sent(),
        }
    }

    /// Decodes the fields of INFO replication. `None` in single-leader mode.
    pub(crate) fn decode(info: Record<'_>) -> Option<MergingStatus> {
        let count = |name| info.number(name).unwrap_or(0) as usize;
        Some(MergingStatus {
            name: info.said("region")?,
            members: info.text("regions"),
            replicas: count("replicas"),
            reachable: count("replicas_reachable"),
            read_quorum: count("quorum_r"),
            write_quorum: count("quorum_w"),
            read_barriers: info.number("read_barriers").unwrap_or(0),
        })
    }
}
