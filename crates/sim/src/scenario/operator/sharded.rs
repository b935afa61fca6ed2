//! The operator of a sharded cluster. It adds the last shard and removes it again, so that slots
//! keep moving.

use trefoil_cluster::control::ControlView;
use trefoil_cluster::sharding::plan;
use trefoil_log::FaultDisk;

use super::{Operator, Order};
use crate::scenario::cluster::Cluster;
use crate::world::Host;

impl Operator {
    /// Changes its mind about the last shard, or cancels a rebalance.
    pub(super) fn reshard(
        &mut self,
        cluster: &mut Cluster,
        host: Host,
        view: &ControlView,
    ) -> Option<Order> {
        if view.state.sharding.rebalance.is_none() {
            self.wants_spares ^= true;
            return None;
        }
        cluster.world.rng.one_in(3).then(|| {
            cluster.note("rebalances cancelled", host);
            (host, "CLUSTER REBALANCE CANCEL".to_owned())
        })
    }

    /// The next step towards the wanted number of shards.
    pub(super) fn tend_shards(
        &self,
        cluster: &mut Cluster,
        host: Host,
        view: &ControlView,
    ) -> Option<Order> {
        retire(cluster, view);
        let sharding = &view.state.sharding;
        let (count, wanted) = (sharding.shards.len().max(1), self.wanted_shards(cluster));
        let parked = cluster.parked.first().copied();
        let line = match sharding.shards.last_key_value() {
            _ if count < wanted => format!("CLUSTER ADD-SHARD {}", cluster.plan.shard_size),
            Some((last, record)) if count > wanted && !record.is_draining => {
                format!("CLUSTER REMOVE-SHARD {}", last.0)
            }
            Some((last, record))
                if count == cluster.plan.shards && !record.is_draining && parked.is_some() =>
            {
                cluster.unpark(parked?, *last);
                return None;
            }
            _ if sharding.rebalance.is_none() && !plan(sharding).is_empty() => {
                "CLUSTER REBALANCE START".to_owned()
            }
            _ => return None,
        };
        Some((host, line))
    }

    fn wanted_shards(&self, cluster: &Cluster) -> usize {
        cluster.plan.shards - usize::from(cluster.plan.shards > 1 && !self.wants_spares)
    }

    /// Why the slots are not where the operator wants them, if they are not.
    pub(in crate::scenario) fn unfinished_resharding(&self, cluster: &Cluster) -> Option<String> {
        let sharding = &cluster.checker.agreed.newest()?.state.sharding;
        let is_finished = sharding.shards.len().max(1) == self.wanted_shards(cluster)
            && sharding.rebalance.is_none()
            && plan(sharding).is_empty();
        (!is_finished).then(|| {
            format!("the rebalance is unfinished: {:?}, {:?}", sharding.shards, sharding.rebalance)
        })
    }
}

/// Stops and empties the nodes of a shard that has been removed.
fn retire(cluster: &mut Cluster, view: &ControlView) {
    for host in cluster.active_hosts().collect::<Vec<_>>() {
        let shard = cluster.shard_of[host];
        let is_member =
            cluster.node_id(host).is_some_and(|node| view.state.members.contains_key(&node));
        if shard.0 > 0 && !view.state.sharding.shards.contains_key(&shard) && !is_member {
            cluster.note("nodes retired", host);
            cluster.checker.promises.retired.insert(shard);
            cluster.replace_disk(host, FaultDisk::new());
            cluster.park(host);
        }
    }
}
