//! Network faults between nodes. Clients reach every node throughout.

use super::{Delayed, Nemesis};
use crate::invariants::LOCK;
use crate::scenario::cluster::Cluster;
use crate::world::{Host, LATENCY, MS, Micros, SECOND};

/// The traffic that a fault blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Traffic {
    All,
    /// Replication and forwarding.
    Data,
    /// Consensus, leases and gossip.
    Control,
    /// Messages that need a full packet.
    Large,
}

/// The time in which the nodes replace a silent connection, under the default `repl-timeout`.
const SILENCE_NOTICED: Micros = 11 * SECOND;

impl Nemesis {
    pub(super) fn break_network(&mut self, cluster: &mut Cluster, host: Host) {
        let (until, other, sides) =
            (self.draw_end(cluster), cluster.any_host(), cluster.world.rng.roll());
        let touches = move |from, to| from == host || to == host;
        let name = match cluster.world.rng.below(14) {
            0..=2 => block(cluster, Traffic::All, until, "isolated nodes", touches),
            3 => {
                block(cluster, Traffic::Data, until, "nodes cut off from replication only", touches)
            }
            4 => block(
                cluster,
                Traffic::Control,
                until,
                "nodes cut off from the voters only",
                touches,
            ),
            5 => block(cluster, Traffic::All, until, "nodes that cannot send", |from, _| {
                from == host
            }),
            6 => {
                block(cluster, Traffic::All, until, "nodes that cannot receive", |_, to| to == host)
            }
            7 => block(cluster, Traffic::All, until, "one-way links", |from, to| {
                (from, to) == (host, other)
            }),
            8 => block(cluster, Traffic::All, until, "partitions", |from, to| {
                (sides >> from ^ sides >> to) & 1 == 1
            }),
            9 => {
                let latency = cluster.world.rng.one_of([5 * MS, 40 * MS, 250 * MS]);
                for (from, to) in [(host, other), (other, host)] {
                    cluster.world.network.lock().routes[from][to].latency = latency;
                    self.delay(until, Delayed::RestoreLatency(from, to));
                }
                "high latency"
            }
            10 => self.silence_connections(cluster, host),
            11 => {
                let is_mutual = cluster.world.rng.one_in(2);
                block(cluster, Traffic::Large, until, "large messages lost", |from, to| {
                    from == host || is_mutual && to == host
                })
            }
            _ if cluster.world.network.lock().reset_any() => "connections reset",
            _ => return,
        };
        cluster.note(name, host);
        cluster
            .world
            .trace(format_args!("    with n{other}, sides {:05b}, until {until}", sides % 32));
    }

    /// Silences a node's open connections in one direction or both. New ones work.
    fn silence_connections(&mut self, cluster: &mut Cluster, host: Host) -> &'static str {
        let (outward, inward) =
            cluster.world.rng.one_of([(true, true), (true, false), (false, true)]);
        let is_hit = |sender| if sender == host { outward } else { inward };
        cluster.world.network.lock().silence(host, is_hit);
        self.quiet_at = self.quiet_at.max(cluster.world.now + SILENCE_NOTICED);
        "silent connections"
    }

    /// Isolates the lock's primary, long enough for an election and shorter than `ack-timeout`. No
    /// other fault starts meanwhile.
    pub(super) fn isolate_primary(&mut self, cluster: &mut Cluster) {
        let is_primary = |host: &Host| {
            let node = cluster.world.machines[*host].node();
            node.is_some_and(|node| {
                let stripe = node.replica.keyspace.key(LOCK.as_bytes()).stripe();
                let active = node.replica.merging.led_partitions();
                active.has(node.replica.keyspace.shard_of(stripe))
            })
        };
        let Some(host) = cluster.world.hosts().find(is_primary) else { return };
        let until = cluster.world.now + cluster.world.rng.within(3_200..4_500) * MS;
        (self.quiet_at, self.next_at) =
            (self.quiet_at.max(until), self.until.min(until + 500 * MS));
        isolate_until(cluster, host, until);
    }

    /// Cuts a leader's replication links, and later kills it. Slots can still move to it meanwhile.
    pub(super) fn strand_leader(&mut self, cluster: &mut Cluster, leader: Host) {
        let killed_at = cluster.world.now + cluster.world.rng.within(500..2_500) * MS;
        let until = killed_at + 1_500 * MS;
        strand_until(cluster, leader, until);
        self.quiet_at = self.quiet_at.max(until);
        self.delay(killed_at, Delayed::Kill(leader));
    }

    pub(super) fn isolate(&mut self, cluster: &mut Cluster, host: Host) {
        let until = self.draw_end(cluster);
        isolate_until(cluster, host, until);
    }
}

pub(in crate::scenario) fn isolate_until(cluster: &mut Cluster, host: Host, until: Micros) {
    let name = block(cluster, Traffic::All, until, "isolated nodes", |from, to| {
        from == host || to == host
    });
    cluster.note(name, host);
}

/// Blocks all that a node sends. It still receives.
pub(in crate::scenario) fn mute_until(
    cluster: &mut Cluster,
    host: Host,
    until: Micros,
    name: &'static str,
) {
    block(cluster, Traffic::All, until, name, |from, _| from == host);
    cluster.note(name, host);
}

/// Keeps a leader's records from its followers.
pub(in crate::scenario) fn strand_until(cluster: &mut Cluster, leader: Host, until: Micros) {
    let name = block(cluster, Traffic::Data, until, "stranded leaders", |from, to| {
        from == leader && cluster.shard_of.get(to) == Some(&cluster.shard_of[leader])
    });
    cluster.note(name, leader);
}

/// Drops the large messages that a node sends.
#[cfg(test)]
pub(in crate::scenario) fn drop_large_until(cluster: &mut Cluster, host: Host, until: Micros) {
    let name = block(cluster, Traffic::Large, until, "large messages lost", |from, _| from == host);
    cluster.note(name, host);
}

/// Cuts the machines of `side` off from the others.
pub(in crate::scenario) fn partition_until(
    cluster: &mut Cluster,
    side: &[Host],
    until: Micros,
    name: &'static str,
) {
    block(cluster, Traffic::All, until, name, |from, to| {
        side.contains(&from) != side.contains(&to)
    });
    cluster.note(name, side[0]);
}

/// Cuts the links between all nodes other than `hub`.
pub(super) fn leave_only_links_to(
    cluster: &mut Cluster,
    hub: Host,
    until: Micros,
    name: &'static str,
) {
    block(cluster, Traffic::All, until, name, |from, to| from != hub && to != hub);
    cluster.note(name, hub);
}

/// Blocks the routes that `is_hit` selects, and returns `name`.
fn block(
    cluster: &Cluster,
    traffic: Traffic,
    until: Micros,
    name: &'static str,
    is_hit: impl Fn(Host, Host) -> bool,
) -> &'static str {
    let mut network = cluster.world.network.lock();
    for from in cluster.world.endpoints() {
        for to in cluster.world.endpoints().filter(|to| *to != from && is_hit(from, *to)) {
            let route = &mut network.routes[from][to];
            if traffic == Traffic::Large {
                route.large_blocked_until = route.large_blocked_until.max(until);
                continue;
            }
            if traffic != Traffic::Control {
                route.streams_blocked_until = route.streams_blocked_until.max(until);
            }
            if traffic != Traffic::Data {
                route.datagrams_blocked_until = route.datagrams_blocked_until.max(until);
            }
        }
    }
    name
}

pub(super) fn restore_latency(cluster: &Cluster, from: Host, to: Host) {
    cluster.world.network.lock().routes[from][to].latency = LATENCY;
}
