//! Faults that hit a whole region or its leader.

use super::Nemesis;
use super::network::partition_until;
use crate::scenario::cluster::Cluster;
use crate::world::{Host, Micros, NEVER};

impl Nemesis {
    /// Brings the next fault forward, so that it hits something that has just begun.
    pub(in crate::scenario) fn strike_by(&mut self, at: Micros) {
        if self.next_at != NEVER {
            self.next_at = self.next_at.min(at);
        }
    }

    /// Cuts off the region of a running node, or takes its leader away.
    pub(super) fn strike_region(&mut self, cluster: &mut Cluster, host: Host) {
        let leader = cluster.leader_near(host);
        match cluster.world.rng.below(6) {
            0 | 1 if self.may_lose_power(cluster, leader) => {
                cluster.note("power failures", leader);
                cluster.power_off(leader);
            }
            0..=2 => self.crash(cluster, leader),
            3 => self.strand_leader(cluster, leader),
            _ => {
                let region = |host| cluster.region_of(host);
                let side: Vec<_> =
                    cluster.world.endpoints().filter(|it| region(*it) == region(host)).collect();
                let until = self.draw_end(cluster);
                partition_until(cluster, &side, until, "regions cut off");
                cluster.world.trace(format_args!("    until {until}"));
            }
        }
    }
}
