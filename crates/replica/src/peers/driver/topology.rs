//! Tells the leader state machine where its followers are, and which of them are read replicas
//! or are leaving.

use trefoil_clock::{NodeId, SortedSet};
use trefoil_cluster::state::Drain;
use trefoil_log::Disk;

use super::Peers;

impl<D: Disk> Peers<D> {
    pub(super) fn keep_topology(&mut self) {
        let Some(view) = self.replica.control_plane.view() else { return };
        let (state, here) = (&view.state, view.state.location(view.own));
        let remote =
            state.nodes_of(view.shard).filter(|node| state.location(*node) != here).collect();
        let replicas: SortedSet<NodeId> =
            state.read_replicas_of(view.shard).map(|it| it.node).collect();
        let nodes = state.nodes_of(view.shard).chain(replicas.iter().copied()).collect();
        let is_leaving = |node: &NodeId| state.drain(*node) == Some(Drain::Removal);
        let leaving = state.nodes_of(view.shard).filter(is_leaving).collect();
        self.lead(|core, now_ms, out| {
            let rows = if replicas.is_empty() { Vec::new() } else { core.rows(now_ms) };
            core.set_topology(&remote, replicas, out);
            core.set_shard_nodes(now_ms, nodes, leaving, out);
            // Another node of its zone can relay the log to it.
            for row in rows.iter().filter(|row| row.link.is_none()) {
                let sources = state.sources_of(row.node, view.own);
                let is_source = |node| sources.iter().any(|source| source.node == node);
                if rows.iter().any(|other| other.link.is_some() && is_source(other.node)) {
                    core.forget_read_replica(row.node, out);
                }
            }
        });
    }
}
