//! The figures that take the locks of the merger and the quorum core, or need an estimate.

use trefoil_clock::Shards;
use trefoil_replica::Replica;

/// The ages of a write for which stale reads are estimated.
const STALE_AFTER_MS: [u64; 3] = [0, 10, 100];

/// The costly figures of a region or a leaderless member. Periodic samples leave them out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergingDetails {
    /// The number of partitions of which the node is the primary.
    pub led_partitions: usize,
    /// `None` without a replication factor.
    pub partitions: Option<PartitionStatus>,
    /// The age of a write in milliseconds, and how many of a million reads would miss it. Empty
    /// while there is no estimate.
    pub stale_reads: Vec<(u64, u64)>,
}

/// How many partitions a leaderless node has, and how many are moving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionStatus {
    /// Those that it serves.
    pub served: usize,
    /// Those that are assigned to it, and that it does not serve yet.
    pub to_come: usize,
    /// Those that it still serves, although they are not assigned to it.
    pub to_go: usize,
    /// Those that it is importing now.
    pub importing: usize,
    /// The phase of that import, or `none`.
    pub import_step: &'static str,
    /// Those that it keeps for other replicas.
    pub kept_for_others: usize,
}

impl MergingDetails {
    /// Samples a node that has a [`MergingStatus`](super::MergingStatus).
    #[must_use]
    pub fn of(replica: &Replica) -> MergingDetails {
        let merging = &replica.merging;
        let quorums = replica.quorums();
        let estimate = |after_ms| Some((after_ms, merging.stale_reads(quorums, after_ms)?));
        MergingDetails {
            led_partitions: merging.led_partitions().len(),
            partitions: PartitionStatus::of(replica),
            stale_reads: STALE_AFTER_MS.into_iter().filter_map(estimate).collect(),
        }
    }
}

impl PartitionStatus {
    fn of(replica: &Replica) -> Option<PartitionStatus> {
        let holdings =
            replica.keyspace.holdings().filter(|_| replica.topology().has_partitions())?;
        let map = replica.members();
        let assigned = map.shards_of(map.own()).among(Shards::DATA);
        let (importing, import_step) = replica.merging.import().unwrap_or((0, "none"));
        Some(PartitionStatus {
            served: replica.merging.served().len(),
            to_come: assigned.without(holdings.serves).len(),
            to_go: holdings.serves.without(assigned).len(),
            importing,
            import_step,
            kept_for_others: holdings.keeps.len(),
        })
    }
}
