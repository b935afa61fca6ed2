//! P9: in a managed cluster, a node leads only in an epoch that it was granted, a shard has at most
//! one valid lease at any moment, and a leader without a lease acknowledges nothing.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Epoch, ShardId};
use trefoil_replication::single_leader::Acks;

use super::Checker;
use super::observe::{EpochId, group_of};
use crate::world::{Host, Micros, NEVER, World};

/// The lease under the default `failover-timeout`.
const LEASE_MS: u64 = 350;
/// A lease that is older than this has missed a renewal.
const MISSED_MS: u64 = 150;

/// What is known about leadership.
#[derive(Default)]
pub(super) struct Leaders {
    led: BTreeSet<(ShardId, EpochId)>,
    /// Two nodes have led in epochs of the same number, which REPLICAOF cannot prevent.
    pub(super) has_shared_epoch: bool,
    /// Until when a node has led although another had started a later epoch.
    pub(super) stale_at: Option<Micros>,
    /// For each shard, the epoch whose lease has been renewed without a gap, and since when.
    pub(super) steady_since: BTreeMap<ShardId, (Epoch, Micros)>,
    /// The leaders without a valid lease, and since when.
    unleased_since: BTreeMap<Host, Micros>,
    /// The epochs that a Raft leader has proposed to revoke.
    pub(super) revoked: BTreeSet<(ShardId, Epoch)>,
}

impl Checker {
    pub(super) fn check_new_leader(&mut self, world: &World, host: Host, (epoch, leader): EpochId) {
        let Some(node) = world.machines[host].node() else { return };
        let (shard, led) = (group_of(node), &mut self.leaders.led);
        let history = node.replica.replication.epochs();
        let previous = led.iter().rfind(|it| it.0 == shard && it.1.0 < epoch);
        let skips = previous.is_some_and(|(_, (previous, _))| {
            history.entries().iter().all(|entry| entry.epoch != *previous)
        });
        let may_skip = match self.promises.is_managed {
            true => !self.promises.is_always_strict,
            false => !self.promises.keeps_commits,
        };
        self.promises.has_skipped_epoch |= skips && may_skip;
        let is_async = self.agreed.shard(shard).is_some_and(|it| it.acks == Acks::Async);
        self.promises.may_lose_commits |= is_async && self.promises.has_lost_power;
        let is_new = led.insert((shard, (epoch, leader)));
        let is_shared = led.iter().any(|it| it.0 == shard && it.1.0 == epoch && it.1.1 != leader);
        self.leaders.has_shared_epoch |= is_shared && !self.promises.is_managed;
        let is_granted = self.agreed.granted.get(&(shard, epoch)) == Some(&leader);
        let is_member =
            node.replica.control_plane.view().is_some_and(|view| view.state.is_managed());
        if is_new && is_member && !is_granted {
            self.fail(
                "P9: epoch",
                format!("n{host} leads in epoch {epoch}, which it was not granted"),
            );
        } else if is_new && self.promises.restored.contains(&leader) {
            self.fail("P9: old copy", format!("n{host} leads with an old copy of its directory"));
        }
    }

    /// Checks the acknowledgement of a write that was sent to `host` at `sent_at`.
    pub(crate) fn check_leased(&mut self, host: Host, sent_at: Micros) {
        // The leader of one shard forwards to those of others.
        let is_own = !self.promises.is_sharded && !self.promises.is_merging;
        if is_own && self.leaders.unleased_since.get(&host).is_some_and(|since| *since < sent_at) {
            self.fail("P9: lease", format!("n{host} acknowledges a write without a lease"));
        }
    }

    pub(super) fn check_leases(&mut self, world: &World) {
        let mut holders: BTreeMap<ShardId, Host> = BTreeMap::new();
        self.leaders.stale_at = self.leaders.stale_at.map(|at| at.min(world.now));
        let steady = std::mem::take(&mut self.leaders.steady_since);
        let unleased = std::mem::take(&mut self.leaders.unleased_since);
        for (host, machine) in world.machines.iter().enumerate() {
            let Some(node) = machine.node().filter(|node| node.replica.replication.is_leading())
            else {
                continue;
            };
            let (shard, epoch) = (group_of(node), node.replica.replication.epoch());
            let own = (shard, (epoch, node.replica.replication.identity().node));
            if self
                .leaders
                .led
                .iter()
                .any(|other| other.0 == shard && other.1.0 >= epoch && *other != own)
            {
                self.leaders.stale_at = Some(NEVER);
            }
            let (lease, now_ms) =
                (&node.replica.control_plane.lease, machine.clock.uptime_ms(world.now));
            let fresh_ms = node.replica.control_plane.timers().scale_longest(LEASE_MS) - MISSED_MS;
            if lease.is_valid_at(now_ms + fresh_ms) {
                let since = steady.get(&shard).filter(|(known, _)| *known == epoch);
                self.leaders
                    .steady_since
                    .insert(shard, since.copied().unwrap_or((epoch, world.now)));
            }
            if lease.is_required() && !lease.is_valid_at(now_ms) {
                let since = unleased.get(&host).copied().unwrap_or(world.now);
                self.leaders.unleased_since.insert(host, since);
            }
            if lease.is_valid_at(now_ms)
                && let Some(other) = holders.insert(shard, host)
            {
                self.fail(
                    "P9: one lease",
                    format!("n{host} and n{other} hold a lease at the same time"),
                );
            }
        }
    }
}
