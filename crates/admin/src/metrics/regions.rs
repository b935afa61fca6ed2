//! Replication from other regions or leaderless nodes.

use std::fmt;

use trefoil_replica::merging::leaderless::Hint;
use trefoil_replica::merging::state::handler_failures;
use trefoil_replica::single_leader::replication::Role;
use trefoil_status::Peer;
use trefoil_store::crdt::Duplicates;
use trefoil_store::record::ClaimKind;

use super::metric::{Metric, Number, Samples, Seen, counter, gauge, seconds};

const REGION: &[&str] = &["region"];

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_region_up",
        "1 while the replication link from the region is up.",
        |seen, out| each(seen, out, |link| Some(u64::from(link.is_up).into())),
    )
    .labels(REGION),
    counter("trefoil_region_heard_records", "Records received from the region.", |seen, out| {
        each(seen, out, |link| Some(link.records.into()))
    })
    .labels(REGION),
    gauge(
        "trefoil_region_lag_records",
        "Local records not yet sent to the region; absent while it is disconnected.",
        |seen, out| each(seen, out, |link| link.unsent.map(Number::from)),
    )
    .labels(REGION),
    gauge(
        "trefoil_region_lag",
        "Estimated delay of writes from the region, including clock offset; absent on followers.",
        |seen, out| {
            let is_leading = seen.status.role == Role::Leading;
            each(seen, out, |link| link.lag_ms.filter(|_| is_leading).map(|ms| seconds(ms).into()))
        },
    )
    .seconds()
    .labels(REGION),
    gauge("trefoil_region_round_trip", "Shortest recent round trip to the region.", |seen, out| {
        each(seen, out, |link| link.stats.round_trip_ms.map(|ms| seconds(ms).into()))
    })
    .seconds()
    .labels(REGION),
    counter(
        "trefoil_region_uncompressed",
        "Bytes sent to the region since it connected, before compression.",
        |seen, out| each(seen, out, |link| Some(link.stats.uncompressed_bytes.into())),
    )
    .bytes()
    .labels(REGION),
    counter(
        "trefoil_region_sent",
        "Bytes sent to the region since it connected, after compression.",
        |seen, out| each(seen, out, |link| Some(link.stats.sent_bytes.into())),
    )
    .bytes()
    .labels(REGION),
    gauge("trefoil_hints_shards", "Shards for which this node holds hints.", |seen, out| {
        sum_hints(seen, out, |_| 1)
    }),
    gauge("trefoil_hints_records", "Hinted records that await handoff.", |seen, out| {
        sum_hints(seen, out, |hint| hint.records)
    }),
    gauge("trefoil_hints", "Size of the hinted records that await handoff.", |seen, out| {
        sum_hints(seen, out, |hint| hint.bytes)
    })
    .bytes(),
    counter(
        "trefoil_region_conflicts",
        "Values that lost to a concurrent write, and duplicate pops and lock grants.",
        |seen, out| match seen.node.replica.keyspace.conflicts() {
            Some(conflicts) => out.put(conflicts.total()),
            None => Ok(()),
        },
    ),
    counter(
        "trefoil_region_duplicates",
        "Elements that two replicas both popped, and locks that both granted.",
        |seen, out| by_kind(seen, out, Duplicates::total),
    )
    .labels(&["kind"]),
    gauge(
        "trefoil_region_duplicate_keys",
        "Keys that had such a duplicate in the last 10 minutes, up to 10 of each kind.",
        |seen, out| {
            by_kind(seen, out, |duplicates, kind| {
                duplicates.recent(seen.now_ms).filter(|it| it.kind == kind.conflict_name()).count()
                    as u64
            })
        },
    )
    .labels(&["kind"]),
    counter(
        "trefoil_region_late_entries",
        "Stream entries that arrived below an id that a reader on this node had passed.",
        |seen, out| match seen.node.replica.keyspace.conflicts() {
            Some(conflicts) => out.put(conflicts.duplicates().late_entries()),
            None => Ok(()),
        },
    ),
    counter(
        "trefoil_region_conflict_handler_failures",
        "Conflict handler runs that failed or exceeded a limit.",
        |seen, out| put_for_member(seen, out, handler_failures()),
    ),
    gauge(
        "trefoil_region_unsettled_keys",
        "Keys that currently carry CRDT metadata.",
        |seen, out| put_for_member(seen, out, seen.node.replica.keyspace.unsettled() as u64),
    ),
];

fn by_kind(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    number: impl Fn(&Duplicates, ClaimKind) -> u64,
) -> fmt::Result {
    let Some(conflicts) = seen.node.replica.keyspace.conflicts() else { return Ok(()) };
    let put = |kind: ClaimKind| {
        out.put_for(&[kind.conflict_name()], number(conflicts.duplicates(), kind))
    };
    ClaimKind::ALL.into_iter().try_for_each(put)
}

fn sum_hints(seen: &Seen<'_>, out: &mut Samples<'_>, number: fn(&Hint) -> u64) -> fmt::Result {
    put_for_member(seen, out, seen.hints.iter().map(number).sum())
}

/// Writes a sample that is absent in single-leader mode.
fn put_for_member(seen: &Seen<'_>, out: &mut Samples<'_>, number: u64) -> fmt::Result {
    if seen.status.merging.is_some() { out.put(number) } else { Ok(()) }
}

fn each(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    number: impl Fn(&Peer) -> Option<Number>,
) -> fmt::Result {
    for peer in &seen.status.peers {
        if let Some(number) = number(peer) {
            out.put_for(&[&peer.name], number)?;
        }
    }
    Ok(())
}
