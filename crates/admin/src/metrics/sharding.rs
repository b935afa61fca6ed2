//! The node's shard and the rebalance in a sharded single-leader cluster, and the calls that stand
//! in the way of sharding.

use std::fmt;

use trefoil_clock::ShardId;
use trefoil_cluster::sharding::plan;
use trefoil_cluster::state::{Sharding, SlotSet};

use super::metric::{Metric, Samples, Seen, counter, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge("trefoil_shard_id", "The number of this node's shard.", |seen, out| {
        report(seen, out, |_, own| u64::from(own.0))
    }),
    gauge("trefoil_shard_slots", "Hash slots that this node's shard owns.", |seen, out| {
        report(seen, out, |sharding, own| sharding.slots_of(own).slot_count().into())
    }),
    gauge(
        "trefoil_rebalance_running",
        "1 while a rebalance or a shard removal is running.",
        |seen, out| report(seen, out, |sharding, _| sharding.rebalance.is_some().into()),
    ),
    gauge(
        "trefoil_rebalance_slots_left",
        "Hash slots that must move to balance the shards.",
        |seen, out| report(seen, out, |sharding, _| slots_left(sharding)),
    ),
    gauge(
        "trefoil_rebalance_failures",
        "Slot migrations that failed since the last successful one.",
        |seen, out| {
            report(seen, out, |sharding, _| {
                sharding.rebalance.as_ref().map_or(0, |it| it.failures.into())
            })
        },
    ),
    counter(
        "trefoil_cross_slot_calls",
        "Commands, transactions and scripts that ran here, but that a partitioned cluster may refuse.",
        |seen, out| out.put(seen.node.cross_slot.total(seen.now_ms).0),
    ),
    gauge(
        "trefoil_cross_slot_last_call_age",
        "Time since the last such call; absent if there was none.",
        |seen, out| {
            seen.node.cross_slot.total(seen.now_ms).1.map_or(Ok(()), |ms| out.put(seconds(ms)))
        },
    )
    .seconds(),
];

/// Reports nothing in an unsharded cluster.
fn report(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    value: impl Fn(&Sharding, ShardId) -> u64,
) -> fmt::Result {
    let view =
        seen.node.replica.control_plane.view().filter(|view| view.state.sharding.is_enabled());
    view.map_or(Ok(()), |view| out.put(value(&view.state.sharding, view.shard)))
}

fn slots_left(sharding: &Sharding) -> u64 {
    let slots: SlotSet = plan(sharding).into_iter().flat_map(|it| it.groups).collect();
    slots.slot_count().into()
}
