//! Faults that hit only the proxy. The network faults of the nodes affect its links too.

use super::Nemesis;
use super::network::partition_until;
use crate::scenario::cluster::Cluster;
use crate::world::Host;

impl Nemesis {
    /// Kills, pauses or isolates the proxy, or blocks one direction between it and `node`.
    pub(super) fn strike_proxy(&mut self, cluster: &mut Cluster, node: Host) {
        let (until, world) = (self.draw_end(cluster), &mut cluster.world);
        let Some(proxy) = &mut world.proxy else { return };
        let host = proxy.host;
        let name = match world.rng.below(6) {
            0 => {
                proxy.restart(world.now);
                "proxies killed"
            }
            1 => {
                proxy.pause(until);
                "proxies paused"
            }
            2 => return partition_until(cluster, &[host], until, "proxies cut off"),
            _ => {
                let (from, to) = world.rng.one_of([(host, node), (node, host)]);
                let route = &mut world.network.lock().routes[from][to];
                route.streams_blocked_until = route.streams_blocked_until.max(until);
                "proxies cut off from one node"
            }
        };
        cluster.note(name, host);
        cluster.world.trace(format_args!("    with n{node}, until {until}"));
    }
}
