//! A leader with a valid lease serves only slots that the control plane has given to its shard.
//!
//! The source of a migration stops serving before the commit, and the target starts after it. So no
//! two shards ever serve one slot.

use trefoil_node::node::Node;
use trefoil_replica::single_leader::slots::stored_holdings;

use super::Checker;
use crate::world::{Host, Micros, World};

impl Checker {
    /// When the last import into a node's shard began, as far as the node knows. Even an eventual
    /// read there must show all earlier writes, because a follower reads a slot only once it has
    /// the slot's data.
    pub(crate) fn last_import_at(&self, world: &World, host: Host) -> Option<Micros> {
        let view = world.node_at(host)?.replica.control_plane.view()?;
        let last_import = view.state.sharding.shards.get(&view.shard)?.last_import;
        self.agreed.migrations.get(&last_import).copied()
    }

    /// Whether a node's keys in a slot are from a migration that has not committed. The source may
    /// have changed them since.
    pub(crate) fn is_uncommitted_import(&self, node: &Node, slot: u16) -> bool {
        let id = stored_holdings(&node.replica.keyspace).map_or(0, |holdings| holdings.last_import);
        let slots = self.agreed.moved_slots.get(&id).filter(|_| !self.agreed.imports.contains(&id));
        slots.is_some_and(|slots| slots.has_slot(slot))
    }

    pub(super) fn check_owner(&mut self, world: &World, host: Host, node: &Node) {
        let now_ms = world.machines[host].clock.uptime_ms(world.now);
        if !node.replica.replication.is_leading()
            || !node.replica.control_plane.lease.is_valid_at(now_ms)
        {
            return;
        }
        let (Some(table), Some(agreed)) = (node.replica.sharding.table(), self.agreed.newest())
        else {
            return;
        };
        let foreign = table.served().without(agreed.state.sharding.slots_of(table.own));
        if !foreign.is_empty() {
            self.fail("one owner", format!("n{host} serves the slots {foreign} of another shard"));
        }
    }
}
