//! A leader with a valid lease serves only slots that the control plane has given to its shard.
//!
//! The source of a migration stops serving before the commit, and the target starts after it. So no two shards ever
//! serve one slot.

use trefoil_node::node::Node;

use super::Checker;
use crate::world::{Host, Micros, World};

impl Checker {
    /// When the last import into a node's shard began, as far as the node knows. Even an eventual read there must show
    /// all earlier writes, because a follower reads a slot only once it has the slot's data.
    pub(crate) fn last_import_at(&self, world: &World, host: Host) -> Option<Micros> {
        let view = world.node_at(host)?.control_plane.view()?;
        let last_import = view.state.sharding.shards.get(&view.shard)?.last_import;
        self.agreed.migrations.get(&last_import).copied()
    }

    pub(super) fn check_owner(&mut self, world: &World, host: Host, node: &Node) {
        let now_ms = world.machines[host].clock.uptime_ms(world.now);
        if !node.replication.is_leading() || !node.control_plane.lease.is_valid_at(now_ms) {
            return;
        }
        let (Some(table), Some(agreed)) = (node.sharding.table(), self.agreed.newest()) else {
            return;
        };
        let foreign = table.served().without(agreed.state.sharding.slots_of(table.own));
        if !foreign.is_empty() {
            self.fail("one owner", format!("n{host} serves the slots {foreign} of another shard"));
        }
    }
}
