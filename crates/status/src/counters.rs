//! The counters of single-leader replication, for INFO stats and the metrics.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_replica::Replica;

/// How often each event has happened on a node.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationCounters {
    /// A follower loaded a snapshot.
    pub full_syncs: u64,
    /// A follower resumed from its own log.
    pub partial_syncs: u64,
    /// A follower could not resume, because the log lacked the records that it needed.
    pub refused_partial_syncs: u64,
    /// A write was answered with `-UNKNOWN`.
    pub unknown_replies: u64,
    /// The lost reply to a forwarded command was found in the leader's log.
    pub recovered_replies: u64,
    /// A blocking pop was resumed.
    pub resumed_pops: u64,
    /// A connection was closed instead of getting the error of an outage.
    pub outage_disconnections: u64,
    /// A write was acknowledged without the required followers.
    pub degraded_acks: u64,
    /// A log tail that may hold acknowledged writes was cut off and archived.
    pub lossy_archives: u64,
    /// A follower's lag went above a limit.
    pub lag_alerts: u64,
}

impl ReplicationCounters {
    /// Samples a node.
    #[must_use]
    pub fn of(replica: &Replica) -> ReplicationCounters {
        let replication = &replica.replication;
        ReplicationCounters {
            full_syncs: replication.full_syncs.load(Relaxed),
            partial_syncs: replication.partial_syncs.load(Relaxed),
            refused_partial_syncs: replication.refused_partial_syncs.load(Relaxed),
            unknown_replies: replication.unknown.load(Relaxed),
            recovered_replies: replication.recovered.load(Relaxed),
            resumed_pops: replication.resumed_pops.load(Relaxed),
            outage_disconnections: replication.outage_disconnections.load(Relaxed),
            degraded_acks: replication.degraded_acks.load(Relaxed),
            lossy_archives: replication.lossy_archives.load(Relaxed),
            lag_alerts: replication.lag_alerts.load(Relaxed),
        }
    }
}
