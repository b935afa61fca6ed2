//! Decisions that follow from a new node's configured name: the member that it replaces, and under
//! `shard by-name` its shard.

use trefoil_clock::{NodeId, ShardId};

use super::{Controller, ControllerInput};
use crate::message::JoinRefused;
use crate::state::{MEMBERS_MAX, NAME_BYTES_MAX, NodeName};

impl Controller {
    /// Records the name that applies to a node's join requests.
    pub(crate) fn on_name(&mut self, from: NodeId, name: NodeName) {
        if self.names.len() >= MEMBERS_MAX {
            self.names.clear();
        }
        if name.text.len() <= NAME_BYTES_MAX {
            self.names.insert(from, name);
        }
    }

    /// Records the member that a node's join requests replace, whatever their names are.
    pub(crate) fn on_predecessor(&mut self, from: NodeId, former: NodeId) {
        if self.predecessors.len() >= MEMBERS_MAX {
            self.predecessors.clear();
        }
        self.predecessors.insert(from, former);
    }

    /// The member that a new node replaces by id.
    pub(super) fn predecessor(&self, input: &ControllerInput<'_>, node: NodeId) -> Option<NodeId> {
        let is_member = |node: &NodeId| input.state.members.contains_key(node);
        self.predecessors.get(&node).copied().filter(|it| is_member(it) && !is_member(&node))
    }

    /// The name that a new node claims.
    pub(super) fn claimed_name(
        &self,
        input: &ControllerInput<'_>,
        node: NodeId,
    ) -> Option<NodeName> {
        let is_new = !input.state.members.contains_key(&node);
        self.names.get(&node).filter(|_| is_new).cloned()
    }

    /// Whether a new node has to ask again, because its name may be missing. That is a message of
    /// its own, which can be late or lost, and without it the node would replace no member.
    pub(super) fn awaits_name(&mut self, input: &ControllerInput<'_>, node: NodeId) -> bool {
        if self.unnamed.len() >= MEMBERS_MAX {
            self.unnamed.clear();
        }
        !self.names.contains_key(&node)
            && !input.state.members.contains_key(&node)
            && input.state.names.of.values().any(|name| name.is_configured)
            && self.unnamed.insert(node)
    }

    /// Refuses a name that a running member has.
    pub(super) fn name_conflict(
        &self,
        input: &ControllerInput<'_>,
        name: &NodeName,
    ) -> Option<JoinRefused> {
        let mut namesakes = input.state.names.namesakes(name);
        namesakes.find(|node| !self.is_dead(input, *node)).map(JoinRefused::NameTaken)
    }

    /// The shard for a node that asks for one by its name. `None` means that it has to ask again.
    pub(super) fn shard_by_name(
        &self,
        input: &ControllerInput<'_>,
        node: NodeId,
    ) -> Option<Result<ShardId, JoinRefused>> {
        // A join that is not committed yet may take an empty shard.
        let name = self.names.get(&node).filter(|_| self.joining.is_empty())?;
        Some(input.state.shard_for(name).ok_or(JoinRefused::NoEmptyShard))
    }
}
