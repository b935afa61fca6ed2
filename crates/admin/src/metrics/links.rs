//! Replication links: each follower as its leader sees it, and the leader as its follower sees it.

use std::fmt;

use trefoil_replica::single_leader::replication::{
    FollowerRow, FollowerState, LeaderLink, LinkState,
};

use super::metric::{Metric, Number, Samples, Seen, counter, gauge, seconds};

const FOLLOWER: &[&str] = &["node", "address"];
const FOLLOWER_STATE: &[&str] = &["node", "address", "state"];

pub(super) const OF_FOLLOWERS: &[Metric] = &[
    gauge("trefoil_follower_state", "1 for the follower's current state.", |seen, out| {
        for row in &*seen.status.followers {
            let (node, address) = labels(row);
            out.put_state(&[&node, &address], &follower_states(), row.state.name())?;
        }
        Ok(())
    })
    .labels(FOLLOWER_STATE),
    gauge(
        "trefoil_follower_member",
        "1 if the follower's acknowledgements count towards commits.",
        |seen, out| each(seen, out, |row| Some(row.is_member.into())),
    )
    .labels(FOLLOWER),
    gauge("trefoil_follower_sent_lsn", "Highest LSN sent to the follower.", |seen, out| {
        each(seen, out, |row| Some(row.sent.0.into()))
    })
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_received_lsn",
        "Highest LSN that the follower has written to its operating system.",
        |seen, out| each(seen, out, |row| Some(row.received.0.into())),
    )
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_flushed_lsn",
        "Highest LSN that the follower has synced to disk.",
        |seen, out| each(seen, out, |row| Some(row.flushed.0.into())),
    )
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_applied_lsn",
        "Highest LSN that the follower has applied.",
        |seen, out| each(seen, out, |row| Some(row.applied.0.into())),
    )
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_lag_records",
        "Replication lag in records; absent until the follower reports its position.",
        |seen, out| each(seen, out, |row| row.backlog().map(|(records, _)| records.into())),
    )
    .labels(FOLLOWER),
    gauge("trefoil_follower_lag", "Approximate replication lag in bytes.", |seen, out| {
        each(seen, out, |row| row.backlog().map(|(_, bytes)| bytes.into()))
    })
    .bytes()
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_lag",
        "Upper bound on the staleness of the follower's data, also while it is disconnected.",
        |seen, out| each(seen, out, |row| row.lag_ms.map(|millis| seconds(millis).into())),
    )
    .seconds()
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_lagging",
        "1 while the follower exceeds max-lag-records, max-lag-bytes or max-lag-ms.",
        |seen, out| each(seen, out, |row| Some(row.is_lagging.into())),
    )
    .labels(FOLLOWER),
    gauge("trefoil_follower_silent", "Time since the follower's last message.", |seen, out| {
        each(seen, out, |row| Some(seconds(row.silent_ms).into()))
    })
    .seconds()
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_snapshot_sent",
        "Snapshot bytes transferred to the follower in the current full sync.",
        |seen, out| {
            each(seen, out, |row| match row.state {
                FollowerState::Snapshot { sent, .. } => Some(sent.into()),
                _ => None,
            })
        },
    )
    .bytes()
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_snapshot_size",
        "Size of the snapshot in the current full sync.",
        |seen, out| {
            each(seen, out, |row| match row.state {
                FollowerState::Snapshot { bytes, .. } => Some(bytes.into()),
                _ => None,
            })
        },
    )
    .bytes()
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_snapshot_bytes_per_second",
        "Recent rate of the current full sync, before compression.",
        |seen, out| each(seen, out, |row| row.sync.map(|sync| sync.rate.into())),
    )
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_snapshot_left",
        "Estimated time until the snapshot of the current full sync is transferred.",
        |seen, out| each(seen, out, |row| row.sync.map(|sync| seconds(sync.left_ms).into())),
    )
    .seconds()
    .labels(FOLLOWER),
    gauge(
        "trefoil_follower_round_trip",
        "Shortest recent round trip to the follower.",
        |seen, out| each(seen, out, |row| row.stats.round_trip_ms.map(|ms| seconds(ms).into())),
    )
    .seconds()
    .labels(FOLLOWER),
    counter(
        "trefoil_follower_uncompressed",
        "Bytes sent to the follower since it connected, before compression.",
        |seen, out| each(seen, out, |row| Some(row.stats.uncompressed_bytes.into())),
    )
    .bytes()
    .labels(FOLLOWER),
    counter(
        "trefoil_follower_sent",
        "Bytes sent to the follower since it connected, after compression.",
        |seen, out| each(seen, out, |row| Some(row.stats.sent_bytes.into())),
    )
    .bytes()
    .labels(FOLLOWER),
];

pub(super) const OF_LEADER: &[Metric] = &[
    gauge(
        "trefoil_leader_link_state",
        "1 for the current state of the link to the leader.",
        |seen, out| {
            let all = ["connecting", "loading", "streaming", "down"];
            seen.status.leader.as_ref().map_or(Ok(()), |leader| {
                let now = match leader.state {
                    LinkState::Connecting => all[0],
                    LinkState::Loading { .. } => all[1],
                    LinkState::Streaming => all[2],
                    LinkState::Down => all[3],
                };
                out.put_state(&[], &all, now)
            })
        },
    )
    .labels(&["state"]),
    gauge(
        "trefoil_leader_end_lsn",
        "Highest LSN that the leader is known to have.",
        |seen, out| of_leader(seen, out, |leader| Some(leader.end.0.into())),
    ),
    gauge(
        "trefoil_leader_silent",
        "Time since the leader's last message; not shown before the first one.",
        |seen, out| {
            seen.status.leader_silent_ms(seen.now_ms).map_or(Ok(()), |ms| out.put(seconds(ms)))
        },
    )
    .seconds(),
    gauge(
        "trefoil_leader_snapshot_received",
        "Snapshot bytes received in the current full sync.",
        |seen, out| {
            of_leader(seen, out, |leader| match leader.state {
                LinkState::Loading { received, .. } => Some(received.into()),
                _ => None,
            })
        },
    )
    .bytes(),
    gauge(
        "trefoil_leader_snapshot_size",
        "Size of the snapshot in the current full sync.",
        |seen, out| {
            of_leader(seen, out, |leader| match leader.state {
                LinkState::Loading { bytes, .. } => Some(bytes.into()),
                _ => None,
            })
        },
    )
    .bytes(),
];

fn follower_states() -> [&'static str; 5] {
    use FollowerState::{CatchingUp, Detached, Lost, Snapshot, Streaming};
    [Snapshot { sent: 0, bytes: 0 }, CatchingUp, Streaming, Detached, Lost].map(FollowerState::name)
}

fn labels(row: &FollowerRow) -> (String, String) {
    let ip = row.ip.map(|ip| ip.to_string()).unwrap_or_default();
    (row.node.to_string(), format!("{ip}:{}", row.port))
}

/// Writes one sample for each follower that has a value.
fn each(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    value: fn(&FollowerRow) -> Option<Number>,
) -> fmt::Result {
    for row in &*seen.status.followers {
        if let Some(value) = value(row) {
            let (node, address) = labels(row);
            out.put_for(&[&node, &address], value)?;
        }
    }
    Ok(())
}

fn of_leader(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    value: fn(&LeaderLink) -> Option<Number>,
) -> fmt::Result {
    match seen.status.leader.as_ref().and_then(value) {
        Some(value) => out.put(value),
        None => Ok(()),
    }
}
