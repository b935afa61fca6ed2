//! The members' names, and the members that a new node of the same name is replacing.
//!
//! Only a configured name identifies a node. A host name is just a label, because several nodes can
//! run on one host.

use serde::{Deserialize, Serialize};
use trefoil_clock::{NodeId, ShardId, SortedMap, SortedSet};

use super::{ControlState, NAME_BYTES_MAX, Refusal};

/// What operators call a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeName {
    /// The name.
    pub text: String,
    /// It is the parameter `node-name`, and not the host name.
    pub is_configured: bool,
}

impl NodeName {
    /// Whether both names are configured and equal, so that they mean the same place in a cluster.
    #[must_use]
    pub fn claims(&self, other: &NodeName) -> bool {
        self.is_configured && self == other
    }

    /// For `shard by-name`: the name without its final number, and that number divided by
    /// `shard_size`. Nodes with the same result share a shard.
    #[must_use]
    pub fn group(&self, shard_size: u8) -> Option<(&str, u32)> {
        let prefix = self.text.trim_end_matches(|it: char| it.is_ascii_digit());
        let number: u32 = self.text[prefix.len()..].parse().ok().filter(|_| self.is_configured)?;
        Some((prefix, number.checked_div(shard_size.into())?))
    }
}

/// The part of the replicated state that concerns names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Names {
    /// The name of each member that has recorded one.
    pub of: SortedMap<NodeId, NodeName>,
    /// Members whose name a new node has taken. They are removed once nothing depends on them,
    /// unless they register a start or their name again first.
    pub superseded: SortedSet<NodeId>,
}

impl Names {
    /// The members that a new node called `name` would replace.
    pub fn namesakes<'a>(&'a self, name: &'a NodeName) -> impl Iterator<Item = NodeId> + 'a {
        self.of.iter().filter(|(_, other)| name.claims(other)).map(|(node, _)| *node)
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.of.remove(&node);
        self.superseded.remove(&node);
    }
}

impl ControlState {
    /// A member's name, if it has recorded one.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<&str> {
        self.names.of.get(&node).map(|name| name.text.as_str())
    }

    /// For `shard by-name`: the shard that has nodes of the same group as `name`. Failing that, the
    /// shard with the group's number unless another group has it, and then any empty shard. The
    /// number is what places the nodes of a new cluster, which has recorded no names yet.
    pub(crate) fn shard_for(&self, name: &NodeName) -> Option<ShardId> {
        let size = self.sharding.shard_size;
        let group = name.group(size)?;
        let groups = |shard: ShardId| {
            self.nodes_of(shard).filter_map(move |node| self.names.of.get(&node)?.group(size))
        };
        let shards = self.sharding.shards.iter();
        let open = || shards.clone().filter(|(_, it)| !it.is_draining).map(|(id, _)| *id);
        (shards.clone().map(|(id, _)| *id).find(|id| groups(*id).any(|it| it == group)))
            .or_else(|| open().find(|id| id.0 == group.1 && groups(*id).next().is_none()))
            .or_else(|| open().find(|id| self.nodes_of(*id).next().is_none()))
    }

    pub(super) fn set_name(&mut self, node: NodeId, name: &NodeName) -> Result<(), Refusal> {
        check_length(name)?;
        self.members.get(&node).ok_or(Refusal::NoMember(node))?;
        self.names.of.insert(node, name.clone());
        self.names.superseded.remove(&node);
        Ok(())
    }

    /// Names a member that has just joined, and marks the members that it replaces.
    pub(super) fn take_name(&mut self, node: NodeId, name: &NodeName) {
        let replaced: Vec<NodeId> = self.names.namesakes(name).filter(|it| *it != node).collect();
        self.names.superseded.extend(replaced);
        self.names.of.insert(node, name.clone());
    }
}

pub(super) fn check_length(name: &NodeName) -> Result<(), Refusal> {
    match name.text.len() {
        bytes if bytes > NAME_BYTES_MAX => Err(Refusal::LongName(bytes)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(text: &str) -> NodeName {
        NodeName { text: text.into(), is_configured: true }
    }

    #[test]
    fn a_host_name_claims_nothing() {
        let host = NodeName { is_configured: false, ..configured("db-1") };
        assert!(configured("db-1").claims(&configured("db-1")));
        assert!(!host.claims(&host));
        assert!(!host.claims(&configured("db-1")));
        assert!(!configured("db-1").claims(&host));
        assert_eq!(host.group(3), None);
    }

    #[test]
    fn consecutive_numbers_form_a_group() {
        assert_eq!(configured("db2-5").group(3), Some(("db2-", 1)));
        assert_eq!(configured("db2-6").group(3), Some(("db2-", 2)));
        assert_eq!(configured("db").group(3), None);
        assert_eq!(configured("db-99999999999").group(3), None);
    }
}
