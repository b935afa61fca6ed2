//! The node's role, epoch and commit position, and failed acknowledgements.

use trefoil_clock::FeatureLevel;
use trefoil_cluster::state::Granted;
use trefoil_replica::single_leader::replication::{LinkState, Role};
use trefoil_status::ROLES;

use super::metric::{Metric, Seen, counter, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge("trefoil_replication_role", "1 for the node's current role.", |seen, out| {
        out.put_state(&[], &ROLES.map(Role::name), seen.status.role.name())
    })
    .labels(&["role"]),
    gauge(
        "trefoil_replication_has_leader",
        "1 if this node leads with a valid lease, or is connected to its leader.",
        |seen, out| out.put(has_leader(seen)),
    ),
    gauge(
        "trefoil_replication_lag_objective",
        "The max-lag-ms limit; absent if it is 0.",
        |seen, out| match seen.node.replica.settings.replication.lag_limits().millis {
            0 => Ok(()),
            millis => out.put(seconds(millis)),
        },
    )
    .seconds(),
    gauge("trefoil_feature_level", "The feature level in force on this node.", |seen, out| {
        out.put(u64::from(seen.node.replica.feature_level.agreed().0))
    }),
    gauge(
        "trefoil_feature_level_supported",
        "The newest feature level of this release. An upgrade is unfinished while it is higher.",
        |_, out| out.put(u64::from(FeatureLevel::CURRENT.0)),
    ),
    gauge("trefoil_replication_epoch", "The current leader epoch.", |seen, out| {
        out.put(seen.status.epoch.0)
    }),
    gauge(
        "trefoil_replication_commit_lsn",
        "Highest LSN stored on as many nodes as the acks policy requires.",
        |seen, out| out.put(seen.positions.commit.min(seen.positions.end()).0),
    ),
    gauge(
        "trefoil_replication_released_lsn",
        "Highest LSN that may be acknowledged to clients.",
        |seen, out| out.put(seen.positions.released.min(seen.positions.end()).0),
    ),
    gauge(
        "trefoil_replication_end_lsn",
        "Highest LSN on this node, written locally or received from the leader.",
        |seen, out| out.put(seen.positions.end().0),
    ),
    gauge(
        "trefoil_replication_applied_lsn",
        "Highest LSN applied on this follower; absent on a leader.",
        |seen, out| {
            if seen.status.leader.is_none() { Ok(()) } else { out.put(seen.positions.applied.0) }
        },
    ),
    gauge(
        "trefoil_replication_log_floor_lsn",
        "The LSN just before the oldest record retained in the log.",
        |seen, out| out.put(seen.positions.floor.0),
    ),
    gauge(
        "trefoil_replication_readable",
        "1 if this node's data is known to be committed and can be read.",
        |seen, out| out.put(seen.node.replica.replication.is_ready()),
    ),
    gauge(
        "trefoil_replication_members",
        "Nodes whose acknowledgements count, besides the leader.",
        |seen, out| out.put(seen.status.acks.members),
    ),
    gauge("trefoil_replication_followers", "Known followers, connected or not.", |seen, out| {
        out.put(seen.status.followers.len())
    }),
    gauge(
        "trefoil_replication_blocked",
        "1 while writes are refused because too few followers are connected.",
        |seen, out| out.put(seen.status.acks.is_blocked),
    ),
    gauge(
        "trefoil_replication_degraded",
        "1 while writes have fewer copies than `acks` asks for, because followers are absent.",
        |seen, out| out.put(seen.status.acks.is_degraded),
    ),
    counter(
        "trefoil_replication_degraded_acks",
        "Writes acknowledged without the required followers while degraded.",
        |seen, out| out.put(seen.counters.degraded_acks),
    ),
    counter(
        "trefoil_replication_diverged_archives",
        "Log tails that were cut off and archived, and may hold acknowledged writes.",
        |seen, out| out.put(seen.counters.lossy_archives),
    ),
    counter(
        "trefoil_replication_unknown_replies",
        "-UNKNOWN replies: writes that were not acknowledged in time and may or may not take \
         effect.",
        |seen, out| out.put(seen.counters.unknown_replies),
    ),
    counter(
        "trefoil_replication_recovered_replies",
        "Replies to forwarded commands that were lost on the way and found in the leader's log.",
        |seen, out| out.put(seen.counters.recovered_replies),
    ),
    counter(
        "trefoil_replication_outage_disconnections",
        "Connections that were closed instead of getting the error of an outage.",
        |seen, out| out.put(seen.counters.outage_disconnections),
    ),
    counter(
        "trefoil_replication_full_syncs",
        "Full syncs, in which a follower loaded a snapshot.",
        |seen, out| out.put(seen.counters.full_syncs),
    ),
    counter(
        "trefoil_replication_partial_syncs",
        "Partial syncs, in which a follower resumed from its log position.",
        |seen, out| out.put(seen.counters.partial_syncs),
    ),
    counter(
        "trefoil_replication_lag_alerts",
        "Times that a follower's lag went above max-lag-records, max-lag-bytes or max-lag-ms.",
        |seen, out| out.put(seen.counters.lag_alerts),
    ),
];

fn has_leader(Seen { node, status, .. }: &Seen<'_>) -> bool {
    if status.topology.is_witness() {
        // A witness has no replication link, so it reports the control plane's decision.
        let view = node.replica.control_plane.view().filter(|view| view.raft_leader.is_some());
        let granted = view.and_then(|view| Some(view.state.shards.get(&view.shard)?.granted));
        return granted == Some(Granted::Yes);
    }
    match status.role {
        Role::Leading => node.replica.control_plane.lease.holds(),
        _ => matches!(status.link_state(), LinkState::Streaming | LinkState::Loading { .. }),
    }
}
