//! A proxy's view of its cluster.

use super::metric::{Metric, gauge};
use super::{homes, process, replication, server};

/// The replication metrics that count the outcomes of forwarded commands.
const FORWARDING: [&str; 3] = [
    "trefoil_replication_unknown_replies",
    "trefoil_replication_recovered_replies",
    "trefoil_replication_outage_disconnections",
];

pub(super) const METRICS: &[Metric] = &[
    gauge(
        "trefoil_proxy_shard_up",
        "1 if the shard's leader has reported a valid lease within the last 2 seconds.",
        |seen, out| {
            let mut shards = seen.node.proxy.view().shards.clone().into_iter();
            shards.try_for_each(|(shard, is_up)| out.put_for(&[&shard.0.to_string()], is_up))
        },
    )
    .labels(&["shard"]),
    gauge(
        "trefoil_proxy_link_up",
        "1 if the polled node has answered within the last second.",
        |seen, out| {
            let mut links = seen.node.proxy.view().links.clone().into_iter();
            links.try_for_each(|(address, is_up)| out.put_for(&[&address], is_up))
        },
    )
    .labels(&["address"]),
];

/// All metrics of a proxy. The others would describe a follower without data.
pub(super) fn all() -> impl Iterator<Item = &'static Metric> {
    let forwarding = replication::METRICS.iter().filter(|it| FORWARDING.contains(&it.name));
    process::METRICS
        .iter()
        .chain(server::METRICS)
        .chain(forwarding)
        .chain(homes::METRICS)
        .chain(METRICS)
}
