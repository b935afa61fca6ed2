//! The member table: the state machine that the membership Raft group replicates.
//!
//! A *member* is a region or a leaderless node. Its index in the table is its replica id, which is
//! part of every write's identity and is therefore never reused.
//!
//! Commands state a goal, and the table reaches it in [rounds](Round). A round adds at most one
//! replica to each shard and drops at most one, so the quorums of consecutive rounds intersect.

mod apply;
mod capacity;
mod command;
mod placement;
mod round;
#[cfg(test)]
pub(crate) mod tests;

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, NodeId, SHARDS, SortedMap, SortedSet};
use trefoil_cluster::state::{NAME_BYTES_MAX, NodeName, PeerAddress};

pub use command::{Candidate, Command, Refusal, Target};
pub use placement::Placement;
pub use round::{Phase, Round};

/// A member's index in the table. Log records have eight bits for it.
pub type ReplicaId = u8;

/// Replica ids that a cluster can assign in its lifetime.
pub const IDS_MAX: usize = 256;
/// Nodes in a cluster at one time.
pub const NODES_MAX: usize = 62;

/// How the members replicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mode {
    /// Each member is a region: a single-leader group with all the data.
    MultiLeader,
    /// Each member is one node, and commands wait for quorums.
    Leaderless,
}

impl Mode {
    /// The value of the `mode` parameter.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mode::MultiLeader => "multi-leader",
            Mode::Leaderless => "leaderless",
        }
    }
}

/// Identifies a Raft group. Recovery from a lost majority starts a new, higher one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Group {
    /// The number of recoveries so far.
    pub recoveries: u32,
    /// The node that started the group. It breaks the tie between concurrent recoveries.
    pub founder: NodeId,
}

/// Orders the tables of one cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Version {
    /// The group that committed the table.
    pub group: Group,
    /// The number of commands that have changed the table.
    pub revision: u64,
}

/// A member's life cycle. It moves forward, unless the cluster needs a leaving member after all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum State {
    /// It has an id, but may not use it until every other node has stored that fact.
    Reserved,
    /// It is copying data.
    Joining,
    /// It is a full member.
    Active,
    /// It is handing its data over.
    Leaving,
    /// Nothing waits for it, and its links are refused.
    Removed,
}

impl State {
    /// The word that operators see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Reserved | State::Joining => "joining",
            State::Active => "active",
            State::Leaving => "leaving",
            State::Removed => "removed",
        }
    }
}

/// A node's network addresses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoints {
    /// The address for other nodes.
    pub peer: PeerAddress,
    /// The address for clients, as `host:port`.
    pub client: String,
}

/// A region or a leaderless node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Unique among the members that are not removed. It may have a `zone/` prefix.
    pub name: String,
    /// Its place in the life cycle.
    pub state: State,
    /// The node that created the member. The other nodes of a region start as its followers.
    pub first_node: NodeId,
    /// Its data nodes. Empty if and only if it is removed.
    pub nodes: SortedMap<NodeId, Endpoints>,
}

/// The members of a cluster, the placement of its shards, and the change in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Table {
    /// The cluster as a whole. Each member's log has a cluster id of its own.
    pub cluster: ClusterId,
    /// Fixed at creation.
    pub mode: Mode,
    /// Rises with every change.
    pub version: Version,
    /// Indexed by replica id.
    pub members: Vec<Member>,
    /// Nodes that were removed. A delayed join request must not bring them back.
    pub removed_nodes: SortedSet<NodeId>,
    /// None if every member stores every key.
    pub placement: Option<Placement>,
    /// A removed member whose shards are reserved for the next node that joins.
    pub vacancy: Option<ReplicaId>,
    /// None if no change is in progress.
    pub round: Option<Round>,
    /// The nodes' names. They are encoded after everything else, since format 1 lacks them.
    #[serde(skip)]
    pub names: SortedMap<NodeId, NodeName>,
}

impl Table {
    /// Creates a cluster of one member. `n` is the replication factor, if keys are sharded.
    ///
    /// # Errors
    /// The founder's name is invalid.
    pub fn found(
        cluster: ClusterId,
        mode: Mode,
        n: Option<u8>,
        founder: &Candidate,
    ) -> Result<Table, Refusal> {
        Ok(Table {
            cluster,
            mode,
            version: Version { group: Group { recoveries: 0, founder: founder.node }, revision: 1 },
            members: vec![founder.to_member(State::Active)?],
            removed_nodes: SortedSet::new(),
            placement: n.map(Placement::on_founder),
            vacancy: None,
            round: None,
            names: SortedMap::new(),
        })
    }

    /// Adds active members to a table from [`Table::found`], and assigns ids by `order`. Leaves out
    /// a candidate that could not join, or that would join an existing region.
    pub(crate) fn with_initial_members<K: Ord>(
        mut self,
        others: &[Candidate],
        order: impl FnMut(&Member) -> K,
    ) -> Table {
        assert_eq!(self.version.revision, 1, "only an unpublished table skips the join protocol");
        for candidate in others {
            let joined = self.after(&Command::Join(candidate.clone()));
            if joined.is_ok_and(|next| next.members.len() > self.members.len()) {
                self.members.extend(candidate.to_member(State::Active));
            }
        }
        self.members.sort_by_key(order);
        if let Some(placement) = &mut self.placement {
            while placement.step(&self.members) {}
            placement.previous.clone_from(&placement.replicas);
        }
        self
    }

    /// Whether nothing has changed since the cluster was founded, except that nodes got their
    /// names.
    #[must_use]
    pub fn is_as_founded(&self) -> bool {
        // Each name takes a revision of its own.
        self.version.group.recoveries == 0 && self.version.revision == 1 + self.names.len() as u64
    }

    /// Appends the names, if there are any, to an encoding that contains this table.
    pub(crate) fn append_names(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if !self.names.is_empty() {
            bytes.extend(crate::encode(&self.names));
        }
        bytes
    }

    /// Completes a decoded table from the bytes that were left over. None unless the result is
    /// valid.
    pub(crate) fn with_names(mut self, rest: &[u8]) -> Option<Table> {
        if !rest.is_empty() {
            self.names = postcard::from_bytes(rest).ok()?;
        }
        self.is_valid().then_some(self)
    }

    /// The contents of a Raft snapshot.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.append_names(crate::encode(self))
    }

    /// The members that are not removed.
    pub fn live(&self) -> impl Iterator<Item = (ReplicaId, &Member)> {
        (0..=ReplicaId::MAX).zip(&self.members).filter(|(_, it)| it.state != State::Removed)
    }

    /// The nodes of all members.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &Endpoints)> {
        self.members.iter().flat_map(|member| &member.nodes).map(|(node, at)| (*node, at))
    }

    /// The member that a node belongs to.
    #[must_use]
    pub fn member_of(&self, node: NodeId) -> Option<(ReplicaId, &Member)> {
        self.live().find(|(_, member)| member.nodes.contains_key(&node))
    }

    /// The state of a node's member. A node that is not in the table counts as removed.
    #[must_use]
    pub fn state_of(&self, node: NodeId) -> State {
        self.member_of(node).map_or(State::Removed, |(_, member)| member.state)
    }

    /// Resolves a member's name, or a node's name, address or id prefix.
    ///
    /// # Errors
    /// Nothing matches, or several nodes do.
    pub fn find(&self, word: &str) -> Result<Target, Refusal> {
        let mut ids = self.live().map(|(id, _)| id).chain(self.vacancy);
        if let Some(id) = ids.find(|id| self.members[usize::from(*id)].name == word) {
            return Ok(Target::Member(id));
        }
        let matches = |(node, at): &(NodeId, &Endpoints)| {
            self.names.get(node).is_some_and(|name| name.text == word)
                || (word.len() >= 6 && node.to_string().starts_with(word))
                || at.client == word
                || at.client.rsplit(':').next() == Some(word)
                || at.peer.to_string() == word
        };
        let [(node, _)] = self.nodes().filter(matches).collect::<Vec<_>>()[..] else {
            return Err(Refusal::Unknown);
        };
        let whole = self.member_of(node).filter(|(_, member)| member.nodes.len() == 1);
        Ok(whole.map_or(Target::Node(node), |(id, _)| Target::Member(id)))
    }

    /// The nodes that a target stands for.
    #[must_use]
    pub fn nodes_of(&self, target: Target) -> Vec<NodeId> {
        match target {
            Target::Node(node) => vec![node],
            Target::Member(id) => {
                let member = self.members.get(usize::from(id));
                member.iter().flat_map(|member| member.nodes.keys().copied()).collect()
            }
        }
    }

    /// Checks the invariants. Tables from the network or the disk must pass before they are used.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let live: SortedSet<ReplicaId> = self.live().map(|(id, _)| id).collect();
        let nodes: SortedSet<NodeId> = self.nodes().map(|(node, _)| node).collect();
        let is_placed = |placement: &Placement| {
            let are_live = |replicas: &Vec<ReplicaId>| {
                live.iter().filter(|id| replicas.contains(id)).count() == replicas.len()
            };
            [placement.n, placement.quorum_n].iter().all(|n| (1..=placement::N_MAX).contains(n))
                && [placement.replicas.len(), placement.previous.len()] == [SHARDS as usize; 2]
                && placement
                    .replicas
                    .iter()
                    .all(|replicas| !replicas.is_empty() && are_live(replicas))
                && placement.previous.iter().all(are_live)
        };
        let can_finish = |round: &Round| {
            round.step < self.version.revision
                && !round.waiting.is_empty()
                && round.waiting.is_subset(&nodes)
        };
        self.members.len() <= IDS_MAX
            && self.members.iter().any(|member| member.state == State::Active)
            && self.members.iter().all(|it| it.nodes.is_empty() == (it.state == State::Removed))
            && self.members.iter().all(|member| command::is_valid_name(&member.name))
            && nodes.len() == self.nodes().count()
            && nodes.len() <= NODES_MAX
            && self
                .names
                .iter()
                .all(|(node, it)| nodes.contains(node) && it.text.len() <= NAME_BYTES_MAX)
            && self.vacancy.is_none_or(|id| usize::from(id) < self.members.len())
            && self.placement.as_ref().is_none_or(is_placed)
            && self.round.as_ref().is_none_or(can_finish)
    }
}
