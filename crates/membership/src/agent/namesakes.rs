//! Removes a dead node when a new one asks to join under its configured name, or in its place.
//!
//! This takes the same steps as an operator would. It leaves the decision to one if a shard would
//! lose its last replica.

use trefoil_clock::NodeId;
use trefoil_cluster::state::{NAME_BYTES_MAX, NodeName};

use super::{Agent, Liveness};
use crate::table::{Candidate, Command, Member, Mode, NODES_MAX, ReplicaId, State, Target};

/// A claim counts for this long. A new node repeats it several times a second.
const CLAIM_MS: u64 = 2_000;

/// A new node's request for a name.
pub(super) struct NameClaim {
    name: NodeName,
    /// The member that it wants to join, once its request has arrived.
    member: Option<String>,
    at_ms: u64,
}

impl Agent {
    /// Sets the name to record for this node.
    pub fn set_name(&mut self, name: Option<NodeName>) {
        self.name = name;
    }

    pub(super) fn on_claim(&mut self, from: NodeId, name: NodeName) {
        let at_ms = self.now_ms;
        self.claims.retain(|_, claim| at_ms < claim.at_ms + CLAIM_MS);
        let has_room = self.claims.len() < NODES_MAX || self.claims.contains_key(&from);
        if has_room && name.text.len() <= NAME_BYTES_MAX {
            self.claims.insert(from, NameClaim { name, member: None, at_ms });
        }
    }

    /// Takes a step towards removing the node that has the candidate's name. Returns why the
    /// candidate has to wait, or None if there is no such node.
    pub(super) fn remove_namesake(&mut self, candidate: &Candidate) -> Option<String> {
        let claim = self.claims.get_mut(&candidate.node)?;
        claim.member = Some(candidate.name.clone());
        let name = claim.name.clone();
        let (id, node) = self.namesake(candidate, &name)?;
        Some(self.remove_former(id, node, &format!("also called {}", name.text)))
    }

    /// Like [`Self::remove_namesake`], for a new node that names its damaged predecessor by id.
    pub(super) fn remove_predecessor(&mut self, new: NodeId, former: NodeId) -> Option<String> {
        let (id, _) = self.table().member_of(former).filter(|_| new != former)?;
        Some(self.remove_former(id, former, "this node's predecessor"))
    }

    fn remove_former(&mut self, id: ReplicaId, node: NodeId, relation: &str) -> String {
        match self.removal_of(id, node) {
            Err(obstacle) => format!("node {node} is {relation}, {obstacle}"),
            Ok(_) if self.raft.leader().is_none() => crate::table::Refusal::NoMajority.to_string(),
            Ok(command) => {
                self.propose(command, Some(self.table().version.revision));
                format!("removing node {node}, which was {relation}")
            }
        }
    }

    /// Regions can use the same names for their nodes. A leaderless node can come back in another
    /// zone, and is known by its member's name until it has recorded its own.
    fn namesake(&self, candidate: &Candidate, name: &NodeName) -> Option<(ReplicaId, NodeId)> {
        let table = self.table();
        if table.member_of(candidate.node).is_some()
            || table.removed_nodes.contains(&candidate.node)
        {
            return None;
        }
        let is_namesake = |member: &Member, node: &NodeId| match (table.mode, table.names.get(node))
        {
            (Mode::MultiLeader, recorded) => {
                member.name == candidate.name && recorded.is_some_and(|it| name.claims(it))
            }
            (Mode::Leaderless, Some(recorded)) => name.claims(recorded),
            (Mode::Leaderless, None) => {
                member.name.rsplit('/').next() == candidate.name.rsplit('/').next()
            }
        };
        table.live().find_map(|(id, member)| {
            Some((id, *member.nodes.keys().find(|node| is_namesake(member, node))?))
        })
    }

    /// The command that removes `node`, which belongs to member `id`, or the obstacle to it.
    fn removal_of(&self, id: ReplicaId, node: NodeId) -> Result<Command, String> {
        let (table, liveness) = (self.table(), |node: &NodeId| self.detector.liveness(*node));
        let member = &table.members[usize::from(id)];
        if liveness(&node) != Liveness::Down {
            return Err("and is not known to be down; this node replaces it once it has stopped. \
                        To add a node, give it another name"
                .into());
        }
        let is_alive = |it: &NodeId| liveness(it) == Liveness::Alive;
        let has_survived = |it: &NodeId| is_alive(it) && self.detector.has_outlived(*it, node);
        if member.nodes.keys().any(has_survived) {
            return Ok(Command::Evict(Target::Node(node)));
        }
        if member.nodes.keys().any(is_alive) {
            return Err("and no other node of its region has answered since it went down".into());
        }
        // The region's data is gone only if every one of its nodes has come back empty.
        let is_claimed = |node: &NodeId| {
            let recorded = table.names.get(node);
            let mut claims =
                self.claims.values().filter(|it| it.member.as_ref() == Some(&member.name));
            claims.any(|claim| recorded.is_some_and(|it| claim.name.claims(it)))
        };
        let is_lost = |it: &NodeId| *it == node || liveness(it) == Liveness::Down && is_claimed(it);
        let advice = format!("or run `trefoil cluster replace {}`", member.name);
        if !member.nodes.keys().all(is_lost) {
            return Err(format!("and the rest of its region is down; start those nodes, {advice}"));
        }
        let has_data = |id: &ReplicaId| {
            let member = &table.members[usize::from(*id)];
            member.state >= State::Active && member.nodes.keys().any(has_survived)
        };
        let mut shards = table.placement.iter().flat_map(|placement| &placement.replicas);
        if shards.any(|replicas| replicas.contains(&id) && !replicas.iter().any(has_data)) {
            return Err(format!(
                "and no other replica of some of its keys is running; start one, {advice}"
            ));
        }
        Ok(Command::Replace(id))
    }
}
