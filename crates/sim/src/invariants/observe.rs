//! Reads a node's state after each of its steps, and keeps what the checkers need to know about
//! each epoch.

use std::collections::BTreeMap;

use trefoil_clock::{Epoch, EpochTable, Lsn, NodeId, ShardId};
use trefoil_node::node::Node;
use trefoil_replication::single_leader::AckPolicy;

use super::Checker;
use super::exactly_once::LogEnds;
use super::history::{KEYS, WriteId, walk_back};
use crate::world::{Host, Micros, Thread, World};

/// An epoch and its leader. Under REPLICAOF, two nodes can lead in epochs of the same number.
pub(super) type EpochId = (Epoch, NodeId);

/// How far one node has ever logged an epoch's records.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Logged {
    pub(super) appended: Lsn,
    pub(super) durable: Lsn,
}

/// The furthest that an epoch's records have come, on any node.
#[derive(Default, Debug)]
pub(super) struct Progress {
    pub(super) shard: Option<ShardId>,
    /// The last record that the leader created.
    pub(super) written: Lsn,
    pub(super) logged: BTreeMap<NodeId, Logged>,
    pub(super) committed: Lsn,
    /// The last record that was committed with followers' acknowledgements.
    pub(super) protected: Lsn,
    /// The leader's records after this one were lost with its power.
    pub(super) lost_after: Option<Lsn>,
}

impl Progress {
    pub(super) fn logged_by(&self, node: NodeId) -> Logged {
        self.logged.get(&node).copied().unwrap_or_default()
    }
}

pub(super) type Epochs = BTreeMap<EpochId, Progress>;

/// A machine's state after its last step.
#[derive(Default)]
pub(super) struct Observed {
    starts: u64,
    pub(super) node: Option<NodeId>,
    /// The end of the last pass of each of the scrub's checks.
    pub(super) verified_ms: [Option<u64>; 3],
    version: Option<u64>,
    pub(super) epochs: EpochTable,
    pub(super) leading: Option<Leading>,
    /// The machine's shard or region, and when it last led. Both are kept across restarts.
    pub(super) group: Option<ShardId>,
    pub(super) led_at: Option<Micros>,
    logged: (Lsn, Lsn),
    pub(super) log_ends: LogEnds,
    /// The record at which the data was last compared.
    pub(super) compared: Option<Lsn>,
    /// The last record that it has committed as the only electable node.
    pub(super) committed_alone: Lsn,
    /// The record that the log must reach after a restart.
    pub(super) owed: Option<Lsn>,
}

/// A leader's state after its last step.
#[derive(Clone, Copy)]
pub(super) struct Leading {
    pub(super) epoch: EpochId,
    pub(super) written: Lsn,
    /// The last element of each list.
    pub(super) tails: [Option<WriteId>; KEYS],
    pub(super) commit: Lsn,
    /// Replies wait for the commit position.
    pub(super) is_gated: bool,
    /// The policy in force, if it waits for followers.
    pub(super) strict: Option<AckPolicy>,
}

/// Each epoch of a history that ends at `end`, with its last record.
pub(super) fn ends(epochs: &EpochTable, end: Lsn) -> impl Iterator<Item = (EpochId, Lsn)> + '_ {
    let entries = epochs.entries();
    entries.iter().enumerate().filter(move |(_, entry)| entry.first_lsn <= end).map(
        move |(at, entry)| {
            let last = entries.get(at + 1).map_or(end, |next| Lsn(next.first_lsn.0 - 1));
            ((entry.epoch, entry.leader), last.min(end))
        },
    )
}

/// A node's group of one leader and its followers: its shard, or else its region.
pub(crate) fn group_of(node: &Node) -> ShardId {
    match node.topology().merges() {
        true => ShardId(node.replica.members().own().0),
        false => node.replica.sharding.shard(),
    }
}

impl Checker {
    /// Checks a machine after one of its threads has run.
    pub(crate) fn on_step(&mut self, world: &mut World, host: Host, thread: Thread) {
        let machine = &world.machines[host];
        let Some(node) = machine.node().cloned() else { return };
        self.nodes.resize_with(world.endpoints().len(), Observed::default);
        if self.nodes[host].starts != machine.starts {
            self.observe_rejoin(host, &node);
            self.check_recovered(host, &node);
            let Observed { group, led_at, .. } = self.nodes[host];
            let (starts, node) = (machine.starts, Some(node.replica.replication.identity().node));
            self.nodes[host] = Observed { starts, node, group, led_at, ..Observed::default() };
        }
        self.operations.on_step(world.now, &node);
        if thread == Thread::Snapshots {
            self.check_scrub(world.now, host, &node);
        }
        if thread == Thread::Clock {
            self.check_time(world, host, &node);
        }
        if thread == Thread::Control {
            self.check_agreement(world, host, &node);
            self.check_revocations(world, host);
        }
        let Some(peers) = world.machines[host].peers() else { return };
        // A leader may commit and step down within one step.
        self.observe_commit(host, &world.machines[host], &node);
        if peers.is_in_transition() {
            self.nodes[host].compared = None;
            self.nodes[host].leading.take_if(|_| !node.replica.replication.is_leading());
            // A leader that starts a newer epoch still logs and acknowledges its earlier writes.
            if self.nodes[host].leading.is_some() {
                self.observe_log(host, &node);
            }
            return;
        }
        self.observe_role(world, host, &node);
        self.observe_writes(host, &node, thread);
        self.observe_log(host, &node);
        self.nodes[host].log_ends.observe(world.now, &node);
        self.check_snapshot(host, &node, thread);
        self.check_state(host, &node);
        if matches!(thread, Thread::Control | Thread::Peers) {
            self.check_leases(world);
            self.check_owner(world, host, &node);
        }
    }

    fn observe_role(&mut self, world: &mut World, host: Host, node: &Node) {
        let (observed, replication) = (&mut self.nodes[host], &node.replica.replication);
        if observed.version.replace(replication.version()) != Some(replication.version()) {
            observed.epochs = replication.epochs();
            observed.logged = Default::default();
        }
        let last = observed.epochs.last().filter(|_| replication.is_leading());
        let epoch = last.map(|entry| (entry.epoch, entry.leader));
        observed.group = Some(group_of(node));
        observed.led_at = epoch.map(|_| world.now).or(observed.led_at);
        if epoch == observed.leading.map(|leading| leading.epoch) {
            return;
        }
        let (written, commit) = (Lsn::ZERO, Lsn::ZERO);
        observed.leading = epoch.map(|epoch| Leading {
            epoch,
            written,
            tails: [None; KEYS],
            commit,
            is_gated: true,
            strict: None,
        });
        if let Some(epoch) = epoch {
            self.epochs.entry(epoch).or_default().shard = Some(group_of(node));
            self.on_promotion(world.now, node, epoch);
            self.check_new_leader(world, host, epoch);
            self.check_loss(world, host, node);
            self.observe_commit(host, &world.machines[host], node);
        }
    }

    /// Notes the records of the elements that a leader has appended since its last step.
    fn observe_writes(&mut self, host: Host, node: &Node, thread: Thread) {
        let Some(leading) = &mut self.nodes[host].leading else { return };
        let (epoch, last) = (leading.epoch, node.replica.keyspace.sequencer().last_lsn());
        let before = std::mem::replace(&mut leading.written, last);
        if before == last {
            return;
        }
        for (key, newest) in leading.tails.iter_mut().enumerate() {
            let tail = newest.take();
            // A forwarded write runs again if its first record was lost.
            let mut has_just_run = before > Lsn::ZERO && Thread::WORKERS.contains(&thread);
            walk_back(&node.replica.keyspace, key, |id| {
                newest.get_or_insert(id);
                has_just_run &= Some(id) != tail;
                let write = &mut self.history.writes[id];
                // A deposed leader can still run its copy of the command, and never commits it.
                let is_superseded = write.record.is_some_and(|(other, _)| {
                    other.0 > epoch.0 && self.epochs[&other].shard == Some(group_of(node))
                });
                if write.record.is_none() || (has_just_run && !is_superseded) {
                    let earlier = write.record.map(|(epoch, _)| (epoch, write.lsn_max));
                    write.earlier_records.extend(earlier);
                    (write.record, write.lsn_max) = (Some((epoch, before.next())), last);
                }
                // New writes can precede a superseded one.
                has_just_run || write.record == Some((epoch, before.next()))
            });
        }
        self.observe_stamps(host, node, before > Lsn::ZERO && Thread::WORKERS.contains(&thread));
        let written = std::mem::replace(&mut self.epochs.entry(epoch).or_default().written, last);
        if last < written {
            self.fail("P9", format!("n{host} reuses the LSNs after {last} in epoch {}", epoch.0));
        }
    }

    fn observe_log(&mut self, host: Host, node: &Node) {
        let (appended, durable) = (node.replica.log.appended(), node.replica.log.durable());
        let observed = &mut self.nodes[host];
        if std::mem::replace(&mut observed.logged, (appended, durable)) == (appended, durable) {
            return;
        }
        let own = node.replica.replication.identity().node;
        for (epoch, last) in ends(&observed.epochs, appended) {
            let progress = self.epochs.entry(epoch).or_default();
            // An epoch that begins and ends during a change of role has no observed leader.
            progress.shard.get_or_insert(group_of(node));
            let logged = progress.logged.entry(own).or_default();
            logged.appended = logged.appended.max(last);
            logged.durable = logged.durable.max(last.min(durable));
        }
    }
}
