//! The operator of slots with INTO. It keeps one slot in the cluster with real commands, and has
//! the checker read its stream during the faults and at the end.
//!
//! Each attempt to create a slot has a new name and a new stream, because an earlier one may still
//! take effect. A run can therefore have several slots, all of which must catch up.
//!
//! It runs in some seeds of each cluster mode that have neither the merge nor the eviction
//! workload. Its slots have SNAPSHOT too.

use std::collections::BTreeMap;

use trefoil_replica::feed::change_slots::Slot;
use trefoil_wire::refusal::Code;

use super::cluster::Cluster;
use crate::invariants::{STREAM_PREFIX, Stream};
use crate::rng::Rng;
use crate::world::{Connection, Host, MS, Micros, SECOND, words};

/// Its number among the owners of connections.
pub(super) const SLOT_OPERATOR: usize = usize::MAX - 1;
/// The seeds that are multiples of this number have slots.
pub(super) const SLOTS_EVERY: u64 = 5;

const REPLY_TIMEOUT: Micros = 5 * SECOND;
/// A slot that has the same final error for this long in a healed cluster is replaced.
const STOPPED_AFTER: Micros = 3 * SECOND;
const FINAL_ERRORS: [Code; 3] = [Code::Gap, Code::LostBranch, Code::Err];

pub(super) struct SlotOperator {
    rng: Rng,
    /// When it next acts. `None` until the cluster has formed.
    due: Option<Micros>,
    /// The connection on which a reply is awaited, and until when.
    awaited: Option<(Connection, Micros)>,
    /// The streams of all attempts, by the name of their slot.
    streams: BTreeMap<String, String>,
    /// Since when each slot has had a final error.
    stopped_since: BTreeMap<String, Micros>,
}

impl SlotOperator {
    pub(super) fn new(seed: u64) -> SlotOperator {
        SlotOperator {
            rng: Rng::new(seed.rotate_left(32)),
            due: None,
            awaited: None,
            streams: BTreeMap::new(),
            stopped_since: BTreeMap::new(),
        }
    }

    /// Creates a slot if there is none, and otherwise checks a stream now and then.
    pub(super) fn on_tick(&mut self, cluster: &mut Cluster) {
        let now = cluster.world.now;
        for host in cluster.world.hosts() {
            if cluster.checker.has_damaged_log(host) {
                cluster.checker.on_log_lost(host);
            }
        }
        self.awaited.take_if(|(_, until)| *until <= now);
        // Some slots begin with an empty snapshot, and others during the faults.
        let due = *self.due.get_or_insert_with(|| now + self.rng.one_of([0, 0, 500 * MS, SECOND]));
        if now < due || self.awaited.is_some() {
            return;
        }
        self.due = Some(now + self.rng.within(300 * MS..1_500 * MS));
        let slots = known_slots(cluster);
        let Some(slot) = self.rng.pick(&slots) else {
            let name = format!("s{}", self.streams.len());
            let stream = format!("{STREAM_PREFIX}{}", self.rng.below(1 << 32));
            self.send(cluster, &format!("CHANGES SLOT CREATE {name} SNAPSHOT INTO {stream}"));
            self.streams.insert(name, stream);
            return;
        };
        if let Some(stream) = Stream::read(&cluster.world, &self.streams[&slot.name]) {
            cluster.checker.check_stream(&stream);
        }
    }

    fn send(&mut self, cluster: &mut Cluster, line: &str) {
        let has_data = |host: &Host| cluster.plan.witness != Some(*host);
        let hosts: Vec<Host> = cluster.active_hosts().filter(has_data).collect();
        let host = *self.rng.pick(&hosts).expect("a cluster has nodes");
        cluster.world.trace(format_args!("slot operator tells n{host}: {line}"));
        let connection = Connection::open(&cluster.world.network, host, SLOT_OPERATOR);
        connection.send(&[words(line)]);
        self.awaited = Some((connection, cluster.world.now + REPLY_TIMEOUT));
    }

    pub(super) fn on_readable(&mut self, cluster: &mut Cluster) {
        let Some((connection, _)) = &mut self.awaited else { return };
        let Some(reply) = connection.receive().transpose() else { return };
        let text = reply.map(|it| it.as_bytes().map(|text| text.escape_ascii().to_string()));
        cluster.world.trace(format_args!("slot operator gets {text:?}"));
        self.awaited = None;
    }

    /// Checks that every slot of a cluster that has converged has caught up. Otherwise returns what
    /// is missing.
    pub(super) fn catch_up(&mut self, cluster: &mut Cluster) -> Option<String> {
        let slots = known_slots(cluster);
        if slots.is_empty() || self.awaited.is_some() {
            return Some("P22: INTO has no slot, or a command is unanswered".to_owned());
        }
        let mut streams = Vec::new();
        for slot in &slots {
            let error = error_of(cluster, slot);
            let stream = Stream::read(&cluster.world, &self.streams[&slot.name]);
            let missing = match (&error, &stream) {
                (Some((host, error)), _) => Some(format!("n{host} says {error}")),
                (None, None) => Some("no leader has its stream".to_owned()),
                (None, Some(stream)) => {
                    cluster.checker.check_stream(stream);
                    cluster.checker.stream_difference(&cluster.world, stream)
                }
            };
            self.replace_if_stopped(cluster, slot, error, stream.as_ref());
            if let Some(missing) = missing {
                return Some(format!("P22: INTO slot {} does not catch up: {missing}", slot.name));
            }
            streams.extend(stream);
        }
        streams.iter().for_each(|stream| cluster.checker.on_stream_complete(stream));
        None
    }

    /// Drops the slots that a fault has stopped, because they keep their alerts. A slot that a
    /// planned change has stopped fails the run.
    pub(super) fn drop_stopped(&mut self, cluster: &mut Cluster) {
        for slot in known_slots(cluster) {
            if self.awaited.is_none() {
                let stream = Stream::read(&cluster.world, &self.streams[&slot.name]);
                self.replace_if_stopped(cluster, &slot, error_of(cluster, &slot), stream.as_ref());
            }
        }
    }

    /// Drops a slot that cannot continue, as the manual says. The next tick creates another.
    fn replace_if_stopped(
        &mut self,
        cluster: &mut Cluster,
        slot: &Slot,
        error: Option<(Host, String)>,
        stream: Option<&Stream>,
    ) {
        let now = cluster.world.now;
        let is_final = |(_, error): &(_, String)| FINAL_ERRORS.iter().any(|it| it.begins(error));
        let Some((host, error)) = error.filter(is_final) else {
            self.stopped_since.remove(&slot.name);
            return;
        };
        if now >= *self.stopped_since.entry(slot.name.clone()).or_insert(now) + STOPPED_AFTER {
            self.stopped_since.remove(&slot.name);
            stream.into_iter().for_each(|stream| cluster.checker.check_stream(stream));
            cluster.checker.on_slot_stopped(host, &Vec::from_iter(slot.cursor.places()), &error);
            self.send(cluster, &format!("CHANGES SLOT DROP {}", slot.name));
        }
    }
}

/// The slots that any running node knows.
fn known_slots(cluster: &Cluster) -> Vec<Slot> {
    let mut slots = BTreeMap::new();
    for node in cluster.world.machines.iter().filter_map(|machine| machine.node()) {
        slots.extend(node.replica.change_slots().iter().map(|slot| (slot.id, slot.clone())));
    }
    slots.into_values().collect()
}

/// The error that `CHANGES SLOT LIST` shows on a node that appends for the slot.
fn error_of(cluster: &Cluster, slot: &Slot) -> Option<(Host, String)> {
    let world = &cluster.world;
    world
        .hosts()
        .find_map(|host| Some((host, world.machines[host].node()?.slot_errors.get(slot.id)?)))
}
