//! Faults of whole zones.

use trefoil_log::FaultDisk;
use trefoil_replication::single_leader::Acks;

use super::Nemesis;
use super::losses::can_lose_voter;
use super::network::partition_until;
use crate::scenario::cluster::Cluster;
use crate::world::Host;

impl Nemesis {
    pub(super) fn strike_zone(&mut self, cluster: &mut Cluster, host: Host) {
        let hosts = cluster.plan.hosts_in(cluster.plan.zones[host]);
        let running: Vec<Host> =
            hosts.iter().copied().filter(|it| cluster.is_running(*it)).collect();
        match cluster.world.rng.below(8) {
            0 | 1 => {
                let until = self.draw_end(cluster);
                partition_until(cluster, &hosts, until, "zones cut off");
            }
            2 | 3 => {
                let (side, until) =
                    ([cluster.leader_near(host), cluster.any_host()], self.draw_end(cluster));
                partition_until(cluster, &side, until, "leaders cut off with one other node");
            }
            4 if self.take_zone_loss(cluster, &hosts) => {
                cluster.note("power failures of a zone", host);
                running.into_iter().for_each(|host| cluster.power_off(host));
            }
            5 | 6 if self.take_zone_loss(cluster, &hosts) => {
                cluster.note("zones destroyed", host);
                for host in hosts {
                    self.copies[host] = None;
                    cluster.replace_disk(host, FaultDisk::new());
                }
            }
            _ => {
                cluster.note("zones stopped", host);
                running.into_iter().for_each(|host| cluster.kill(host));
            }
        }
    }

    /// Whether the policy covers the loss of these machines. It then covers no other loss.
    fn take_zone_loss(&mut self, cluster: &Cluster, hosts: &[Host]) -> bool {
        let Some(view) = cluster.checker.agreed.newest() else { return false };
        let is_lost = |node| cluster.host_of(node).is_none_or(|host| hosts.contains(&host));
        let is_covered = self.losses == 0
            && !cluster.plan.alters_policy
            && can_lose_voter(cluster)
            && view.voters.iter().filter(|node| is_lost(**node)).count() <= 1
            && view.state.shards.values().all(|shard| {
                shard.acks == Acks::CrossZone && !shard.electable.iter().all(|node| is_lost(*node))
            });
        self.losses += u64::from(is_covered);
        is_covered
    }
}
