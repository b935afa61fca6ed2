//! Moves `maxmemory` during a run, on all nodes at once.
//!
//! The other workloads' data keeps growing and must not be evicted, so the limit follows it and
//! leaves room for a few keys with deadlines. At times it drops below that data, and writes fail.

use std::sync::atomic::Ordering::Relaxed;

use super::client::Client;
use super::workload::BALLAST_BYTES;
use crate::rng::Rng;
use crate::scenario::cluster::Cluster;
use crate::world::{MS, Micros};

/// The limit while the cluster heals.
const AMPLE_BYTES: u64 = 1 << 30;
const ROOM_BYTES: u64 = 6 * BALLAST_BYTES;
/// Enough writes to fill that room again.
const FINAL_WRITES: u64 = 12;

/// The steps with which a run ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    NotBegun,
    /// Writes take the nodes above the limit.
    Filling,
    /// The limit has been lowered, and no command is sent.
    Lowered,
}

pub(super) struct MemoryLimit {
    rng: Rng,
    bytes: u64,
    change_at: Micros,
    ending: Ending,
}

impl MemoryLimit {
    /// Gives the machines a policy that evicts only keys with deadlines.
    pub(super) fn new(cluster: &mut Cluster, mut rng: Rng) -> MemoryLimit {
        let ranking = rng.one_of(["lru", "lfu", "random", "ttl"]);
        for machine in &mut cluster.world.machines {
            machine.config.flags.push(format!("maxmemory-policy volatile-{ranking}"));
            machine.config.flags.push(format!("maxmemory {AMPLE_BYTES}"));
        }
        MemoryLimit { rng, bytes: AMPLE_BYTES, change_at: 0, ending: Ending::NotBegun }
    }

    pub(super) fn vary(&mut self, cluster: &mut Cluster) {
        if self.change_at <= cluster.world.now {
            self.change_at = cluster.world.now + self.rng.within(100 * MS..600 * MS);
            let kept = kept_bytes(cluster);
            let bytes = if self.rng.one_in(8) { 1 + kept / 2 } else { kept + ROOM_BYTES };
            self.set(cluster, bytes);
        }
    }

    pub(super) fn lift(&mut self, cluster: &mut Cluster) {
        self.set(cluster, AMPLE_BYTES);
    }

    fn set(&mut self, cluster: &mut Cluster, bytes: u64) {
        self.bytes = bytes;
        cluster.world.trace(format_args!("*** maxmemory {bytes}"));
        self.apply(cluster);
    }

    /// Sets the limit, also on the nodes that have started since it changed.
    pub(super) fn apply(&self, cluster: &Cluster) {
        for node in cluster.world.machines.iter().filter_map(|machine| machine.node()) {
            node.replica.settings.maxmemory.store(self.bytes, Relaxed);
        }
    }

    /// Checks that memory returns to the limit in a healed cluster. Returns what is missing.
    pub(super) fn finish(&mut self, cluster: &mut Cluster, filler: &mut Client) -> Option<String> {
        match self.ending {
            _ if !filler.is_finished() => {}
            Ending::NotBegun => {
                self.set(cluster, kept_bytes(cluster) + ROOM_BYTES);
                filler.resume(cluster.world.now, FINAL_WRITES);
                self.ending = Ending::Filling;
            }
            Ending::Filling => {
                // In the merging modes, another replica's writes need not start an eviction.
                if let Some(excess) = self.excess(cluster).filter(|_| !cluster.plan.is_merging()) {
                    return Some(excess);
                }
                self.set(cluster, self.bytes - ROOM_BYTES / 2);
                cluster.world.coverage.note("eviction: returns to a lowered limit");
                self.ending = Ending::Lowered;
            }
            Ending::Lowered => return self.excess(cluster),
        }
        Some("eviction: the last writes are unanswered".to_owned())
    }

    /// Describes a leader that is above the limit although it could evict a key.
    fn excess(&self, cluster: &Cluster) -> Option<String> {
        cluster.world.hosts().find_map(|host| {
            let node = cluster.world.machines[host].node()?;
            let (used, limit) = (node.replica.keyspace.memory(), self.bytes);
            let must_evict = node.replica.replication.is_leading()
                && used > limit
                && cluster.checker.operations.evictable_keys(node) > 0;
            must_evict.then(|| format!("eviction: n{host} uses {used} of {limit} bytes"))
        })
    }
}

/// About the most data that any node has and may not evict.
fn kept_bytes(cluster: &Cluster) -> u64 {
    let nodes = cluster.world.machines.iter().filter_map(|machine| machine.node());
    let kept = nodes.map(|node| {
        let ballast = cluster.checker.operations.evictable_keys(node) * BALLAST_BYTES;
        node.replica.keyspace.memory().saturating_sub(ballast)
    });
    kept.max().unwrap_or_default()
}
