//! Prometheus metrics. One declaration per metric drives both scrapes and docs/METRICS.md.
//!
//! A scrape holds no lock for long. Counters fall only on restart or CONFIG RESETSTAT, and a
//! released name never changes its meaning.

mod backup;
mod capacity;
mod changes;
mod clock;
mod data;
mod format;
mod homes;
mod links;
mod metric;
mod process;
mod proxy;
mod redis_source;
mod regions;
mod replication;
mod scrub;
mod server;
mod sharding;

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use trefoil_node::node::Node;
use trefoil_status::cluster::Health;

use metric::{Metric, Seen};

pub use format::Format;

/// The metrics, grouped and ordered as in the documentation.
const CHAPTERS: &[(&str, &[Metric])] = &[
    ("The process", process::METRICS),
    ("The clock", clock::METRICS),
    ("Clients and commands", server::METRICS),
    ("Data, log and snapshots", data::METRICS),
    ("Capacity", capacity::METRICS),
    ("Scrubbing (`check` is `files`, `followers` or `members`)", scrub::METRICS),
    ("Backups (reported by a leader with `backup-to`)", backup::METRICS),
    ("Migration (reported by a leader that follows Redis)", redis_source::METRICS),
    ("Slots of the changes feed (reported by leaders and leaderless nodes)", changes::METRICS),
    ("Replication", replication::METRICS),
    ("Followers (reported by the leader)", links::OF_FOLLOWERS),
    ("Leader link (reported by followers)", links::OF_LEADER),
    ("Other regions", regions::METRICS),
    ("Homed keys (reported by nodes and proxies once there has been a rule)", homes::METRICS),
    ("Sharded single-leader clusters", sharding::METRICS),
    ("Proxies", proxy::METRICS),
];

/// All metrics. While the node is loading its data, it is `None` and only process metrics exist.
/// `health` is that of the cluster's status, which the caller collects from the other nodes.
#[must_use]
pub fn exposition(
    node: Option<&Arc<Node>>,
    health: Option<Health>,
    now_ms: u64,
    format: Format,
) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Scrape { node: node.cloned(), health, now_ms }));
    let mut out = String::new();
    text::encode(&mut out, &registry).expect("a string takes any text");
    format.convert(out)
}

/// The inputs of one scrape.
struct Scrape {
    node: Option<Arc<Node>>,
    health: Option<Health>,
    now_ms: u64,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scrape").field("now_ms", &self.now_ms).finish_non_exhaustive()
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let seen = self.node.as_deref().map(|node| Seen::new(node, self.health, self.now_ms));
        let encode = |metric: &Metric| metric.encode(seen.as_ref(), &mut encoder);
        match self.node.as_ref().is_some_and(|node| node.topology().is_proxy()) {
            true => proxy::all().try_for_each(encode),
            false => CHAPTERS.iter().flat_map(|(_, metrics)| *metrics).try_for_each(encode),
        }
    }
}

#[cfg(test)]
mod tests;
