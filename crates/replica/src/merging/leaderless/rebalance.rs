//! Executes the rebalancer's decisions: logs ownership changes and drops partitions.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{RegionId, ShardId, Shards};
use trefoil_replication::leaderless::{RebalanceAction, RebalanceView, majority};
use trefoil_store::Keyspace;
use trefoil_store::crdt::{RegionProgress, ShardOwnership};
use trefoil_store::txn::{hold, log_ownership};

use crate::merging::state::{Merger, Merging, UnownedKeys};
use crate::replica::Replica;

/// A drop can be retried at the next tick, so it tries only briefly for the exclusive gate.
const GATE_TRIES: u32 = 20;

/// The hinted records that this node keeps for one partition.
pub struct Hint {
    /// The partition.
    pub partition: ShardId,
    /// Its assigned replicas.
    pub replicas: Vec<RegionId>,
    /// Records kept since this process started.
    pub records: u64,
    /// Their size.
    pub bytes: u64,
}

impl Merging {
    /// The hints that this node currently keeps.
    pub fn hints(&self, replica: &Replica) -> Vec<Hint> {
        let keeps = replica.keyspace.holdings().unwrap_or_default().keeps;
        let merger = self.merger();
        let hint = |partition| {
            let (records, bytes) = merger.hints.get(&partition).copied().unwrap_or_default();
            Hint {
                partition,
                replicas: self.map().replicas_of(partition).collect(),
                records,
                bytes,
            }
        };
        keeps.iter().map(hint).collect()
    }

    /// Whether this node keeps hints from `writer` that none of their other replicas has received.
    pub(crate) fn has_undelivered_hints(&self, keyspace: &Keyspace, writer: RegionId) -> bool {
        let hints = keyspace.clock().within(keyspace.holdings().unwrap_or_default().keeps);
        hints.ends().filter(|end| end.origin.region() == writer).any(|end| {
            let mut others = self.map().replicas_of(end.origin.shard()).filter(|it| *it != writer);
            !others.any(|peer| self.merger().stability.has_received(peer, end))
        })
    }

    /// The number of partitions being imported, and the phase's name.
    #[must_use]
    pub fn import(&self) -> Option<(usize, &'static str)> {
        self.merger().rebalancer.import()
    }

    /// Runs one step of the rebalancer.
    pub(crate) fn rebalance(&self, replica: &Replica, merger: &mut Merger, wall_ms: u64) {
        let (keyspace, map) = (&replica.keyspace, self.map());
        let Some(holdings) = keyspace.holdings() else { return };
        let (clock, held) = (keyspace.clock(), keyspace.held_by_all(Shards::ALL));
        let assigned = map.shards_of(map.own());
        merger.set_surplus(holdings.serves.among(Shards::DATA).without(assigned), wall_ms);
        let away = map.others().filter(|peer| self.is_away(*peer, wall_ms)).collect();
        let action = merger.rebalancer.on_timeout(&RebalanceView {
            members: map,
            holdings,
            is_clear: merger.unowned_keys.are_gone(),
            up: &map.others().filter(|peer| self.link(*peer).is_up).collect(),
            away: (replica.settings.replication.sloppy.load(Relaxed)
                || is_planted(Defect::HintsCount))
            .then_some(&away),
            has_caught_up: &|peer, records| {
                let partitions = records.ends().map(|end| end.origin.shard()).collect();
                merger.stability.has_caught_up(peer, map, records, &held.within(partitions))
            },
            clock: &clock,
            held: &held,
            answered: &|peer| self.quorum.answered_intact_by(peer),
        });
        match action {
            None => {}
            Some(RebalanceAction::Announce(holdings)) => {
                self.with_sync_barrier(replica, || merger.announce(keyspace, holdings));
            }
            Some(RebalanceAction::Drop(partition)) => {
                self.drop_shard(replica, merger, partition, wall_ms);
            }
            Some(RebalanceAction::RequestBarrier(partitions)) => {
                let size = majority(self.quorum.replicas()) as u8;
                merger.rebalancer.on_barrier(self.quorum.request_barrier(size, partitions).0);
            }
        }
        self.quorum_core().broadcasts_barriers = merger.rebalancer.awaits_barrier();
        self.quorum.set_served(merger.served(keyspace));
        keyspace.set_leaving(merger.rebalancer.leaving());
    }

    /// Drops a partition while no command runs, unless a last write has yet to reach its replicas.
    fn drop_shard(&self, replica: &Replica, merger: &mut Merger, partition: ShardId, wall_ms: u64) {
        if replica.is_needed_after_move(partition)
            || merger.is_surplus_heard(replica, wall_ms)
            || !merger.try_pause_commands(replica)
        {
            return;
        }
        let (keyspace, partitions) = (&replica.keyspace, Shards::from(partition));
        let (held, clock) = (keyspace.held_by_all(partitions), keyspace.clock_within(partitions));
        let may_drop = replica.replication.is_leading()
            && merger.rebalancer.may_drop(partition, &held, &clock, self.map().own());
        if may_drop && let Some(mut report) = keyspace.standing() {
            report.holdings.serves = report.holdings.serves.without(partitions);
            self.with_sync_barrier(replica, || {
                log_ownership(keyspace, &mut merger.writer, report.holdings);
                merger.log_progress(keyspace, report);
            });
            merger.rebalancer.on_dropped(partition);
            merger.unowned_keys = UnownedKeys::ANYWHERE;
            self.quorum.on_dropped(partition);
            self.end_events(replica, merger, partition, wall_ms);
            replica.host.wake_waiting();
        }
        merger.gate.leave_exclusive(&replica.exclusive);
    }

    /// Passes the peers' announcements to the quorum core. This happens under the merge lock, so
    /// that quorums change before this node can acknowledge the announcements.
    pub(crate) fn publish_ownership(&self, merger: &Merger) {
        let peers = &merger.rebalancer.peers;
        for peer in self.map().others() {
            if let Some(owned) = peers.of(peer) {
                self.quorum_core().on_ownership(peer, owned, peers.may_serve(peer));
            }
        }
    }
}

impl Merger {
    /// The partitions whose commands run here.
    pub(crate) fn served(&self, keyspace: &Keyspace) -> Shards {
        keyspace
            .holdings()
            .map_or(Shards::COMMON, |it| it.serves.without(self.rebalancer.leaving()))
    }

    fn announce(&mut self, keyspace: &Keyspace, holdings: ShardOwnership) {
        let Some(report) = keyspace.standing() else { return };
        self.rebalancer.on_announced(log_ownership(keyspace, &mut self.writer, holdings));
        self.hints.retain(|partition, _| holdings.keeps.has(*partition));
        if !holdings.merges().includes(report.holdings.merges()) {
            self.unowned_keys = UnownedKeys::ANYWHERE;
        }
        if !holdings.all().includes(report.holdings.all()) {
            self.rebalancer.on_departure();
        }
        let before = report.holdings.serves.with(report.holdings.keeps);
        let new = holdings.serves.with(holdings.keeps).without(before);
        self.stability.matrix.forget(holdings.all().without(report.holdings.all()));
        self.log_progress(keyspace, RegionProgress { holdings, ..report });
        let acknowledged = self.rebalancer.peers.acknowledged.within(new);
        if !keyspace.clock_within(new).includes(&acknowledged) {
            // No peer will request records that all replicas already have.
            hold(keyspace, &mut self.writer, &acknowledged);
        }
    }

    /// Takes the exclusive gate, or returns false while still holding its shared side.
    pub(crate) fn try_pause_commands(&mut self, replica: &Replica) -> bool {
        for _ in 0..GATE_TRIES {
            if self.gate.try_exclusive(&replica.exclusive) {
                return true;
            }
            if !self.gate.is_claiming() {
                // Another thread has claimed the gate and is waiting for this one.
                break;
            }
            replica.merging.on_gate_busy.call();
        }
        replica.wake(self.gate.abandon(&replica.exclusive));
        self.gate.begin(&replica.exclusive);
        false
    }
}
