//! Consensus: all nodes have the same state after the same entry, a term has one Raft leader, and
//! an epoch is granted to one node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_clock::{Epoch, NodeId, ShardId};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::raft::{Index, Term};
use trefoil_cluster::state::{Preference, Shard, SlotSet};
use trefoil_node::node::Node;

use super::Checker;
use super::observe::group_of;
use crate::world::{Host, Micros, World};

/// A region, and the number of its recoveries.
type RaftGroup = (u32, u64);

/// What nodes have reported. Each region has its own Raft group, and a recovery starts a new one.
/// Epochs must be unique across recoveries.
#[derive(Default)]
pub(crate) struct Agreed {
    states: BTreeMap<(RaftGroup, Index), Arc<ControlView>>,
    raft_leaders: BTreeMap<(RaftGroup, Term), NodeId>,
    pub(super) granted: BTreeMap<(ShardId, Epoch), NodeId>,
    /// The view that each machine was last checked with.
    checked: BTreeMap<Host, Arc<ControlView>>,
    /// When each migration was first seen.
    pub(super) migrations: BTreeMap<u64, Micros>,
    /// The slots of each migration, and the migrations that have committed.
    pub(super) moved_slots: BTreeMap<u64, SlotSet>,
    pub(super) imports: BTreeSet<u64>,
    /// When the voters last changed.
    pub(crate) voters_changed_at: Micros,
}

impl Agreed {
    /// The newest view of any node. It is meaningful only where there is one Raft group.
    pub(crate) fn newest(&self) -> Option<&Arc<ControlView>> {
        self.states.last_key_value().map(|(_, view)| view)
    }

    pub(crate) fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.newest()?.state.shards.get(&shard)
    }
}

impl Checker {
    pub(super) fn check_agreement(&mut self, world: &World, host: Host, node: &Node) {
        let Some(view) = node.replica.control_plane.view().filter(|view| view.state.is_managed())
        else {
            return;
        };
        let before = self.agreed.checked.insert(host, Arc::clone(&view));
        if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &view)) {
            return;
        }
        if before.is_none_or(|before| before.voters != view.voters) {
            self.agreed.voters_changed_at = world.now;
        }
        if let Some(migration) = &view.state.sharding.migration {
            self.agreed.migrations.entry(migration.id).or_insert(world.now);
            self.agreed.moved_slots.insert(migration.id, migration.slots());
        }
        self.agreed.imports.extend(view.state.sharding.shards.values().map(|it| it.last_import));
        let region = if node.topology().merges() { group_of(node).0 } else { 0 };
        let (group, index) = ((region, view.state.incarnation.count), view.index);
        let first = self.agreed.states.entry((group, index)).or_insert_with(|| Arc::clone(&view));
        if first.state != view.state {
            let text = format!(
                "n{host} at entry {}: {:?}, another node: {:?}",
                index.0, view.state, first.state
            );
            return self.fail("agreement", text);
        }
        if let Some(leader) = view.raft_leader {
            let known = *self.agreed.raft_leaders.entry((group, view.term)).or_insert(leader);
            if known != leader {
                self.fail(
                    "agreement",
                    format!("term {} has the leaders {known} and {leader}", view.term.0),
                );
            }
        }
        for (&id, shard) in &view.state.shards {
            if !self.agreed.granted.contains_key(&(ShardId(id.0 + region), shard.epoch)) {
                self.check_placement(&view, id, shard);
            }
            for grant in &shard.grants {
                let known = *self
                    .agreed
                    .granted
                    .entry((ShardId(id.0 + region), grant.epoch))
                    .or_insert(grant.leader);
                if known != grant.leader {
                    let text = format!(
                        "epoch {} was granted to {known} and {}",
                        grant.epoch, grant.leader
                    );
                    self.fail("P9: epoch", text);
                }
            }
        }
        self.check_regions(&view);
    }

    /// A node that the placement policies bar becomes the leader only in the interim, or on
    /// request.
    fn check_placement(&mut self, view: &ControlView, id: ShardId, shard: &Shard) {
        let [.., from, to] = &shard.grants[..] else { return };
        let is_wanted = self.promises.is_forced || self.promises.named.contains(&to.leader);
        if view.state.preference(to.leader) == Preference::Barred
            && from.leader != to.leader
            && !view.state.placement.interim.contains(&id)
            && !is_wanted
        {
            self.fail(
                "placement",
                format!("node {} is barred, and leads in epoch {}", to.leader, to.epoch),
            );
        }
    }

    /// Leadership moves to another region only on the operator's request.
    fn check_regions(&mut self, view: &ControlView) {
        let region = |node| view.state.members.get(node).map(|member| &member.location.region);
        for shard in view.state.shards.values() {
            let [.., from, to] = &shard.grants[..] else { continue };
            let is_wanted = self.promises.is_forced || self.promises.named.contains(&to.leader);
            if region(&from.leader).zip(region(&to.leader)).is_some_and(|(from, to)| from != to)
                && !is_wanted
            {
                self.fail(
                    "region",
                    format!("node {} leads after {}, of another region", to.leader, from.leader),
                );
            }
        }
    }
}
