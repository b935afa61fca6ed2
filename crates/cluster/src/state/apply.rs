//! Applies commands to the replicated state.
//!
//! A proposal can commit long after it was decided, or twice. The preconditions checked here
//! (epoch, generation and version) turn such a command into a [`Refusal`], which changes nothing
//! and is the same on every node. In particular, an epoch is granted only directly after the
//! previous one was revoked, and only to an electable node unless an operator forces it.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use trefoil_clock::{Epoch, NodeId, ShardId, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{
    Command, ControlState, DEFAULT_KEYSPACE, Drain, FIRST_SHARD, Granted, KeyspacePolicy,
    MEMBERS_MAX, Member, MemberKind, NAME_BYTES_MAX, NodeName, PRIORITY, Shard, ShardRefusal,
    VOTERS_ALLOWED,
};
use crate::raft::Index;

/// Why a committed command has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The cluster has already been founded.
    #[error("the cluster already exists")]
    Founded,
    /// The shard does not exist.
    #[error("there is no shard {0}")]
    NoShard(u32),
    /// The command was decided for another epoch.
    #[error("epoch {given} is not the current epoch, {present}")]
    OtherEpoch {
        /// The command's epoch.
        given: Epoch,
        /// The shard's epoch.
        present: Epoch,
    },
    /// The epoch is already revoked.
    #[error("epoch {0} is revoked")]
    Revoked(Epoch),
    /// A grant requires the previous epoch to be revoked.
    #[error("epoch {0} is not revoked, so the next one can't be granted")]
    NotRevoked(Epoch),
    /// The node is outside the electable set, so it may lack acknowledged writes.
    #[error("node {0} is not electable")]
    NotElectable(NodeId),
    /// The proposed electable set omits the leader, or includes a node from outside the shard.
    #[error("node {0} can't be in the electable set")]
    BadElectable(NodeId),
    /// Elections count on an electable member, so it must leave the electable set first.
    #[error("node {0} cannot leave while it is electable")]
    StillElectable(NodeId),
    /// The node is not a member.
    #[error("node {0} is not a member")]
    NoMember(NodeId),
    /// The command stems from another process of the node.
    #[error("node {node} has restarted: its generation is {present}, not {given}")]
    OldGeneration {
        /// The node.
        node: NodeId,
        /// The command's generation.
        given: u64,
        /// The member's generation.
        present: u64,
    },
    /// The change of the electable set is a duplicate, or another change came first.
    #[error("change {given} of the electable set does not follow change {present}")]
    OldVersion {
        /// The command's version.
        given: u64,
        /// The shard's version.
        present: u64,
    },
    /// An even number of voters tolerates no more failures than one voter fewer.
    #[error("cannot have {0} voters: choose 1, 3, 5 or 7")]
    BadVoters(u8),
    /// The cluster has [`MEMBERS_MAX`] members.
    #[error("a cluster has at most {MEMBERS_MAX} members")]
    TooManyMembers,
    /// A name has this many bytes, more than [`NAME_BYTES_MAX`].
    #[error("the name is {0} bytes long; the limit is {NAME_BYTES_MAX}")]
    LongName(usize),
    /// The keyspace does not exist.
    #[error("there is no keyspace {0}")]
    NoKeyspace(String),
    /// A node may start epochs by itself only while the cluster is unmanaged.
    #[error("epochs are granted by the cluster")]
    Managed,
    /// A sharding command does not fit the state.
    #[error(transparent)]
    Sharding(#[from] ShardRefusal),
    /// Under `cross-zone`, the node has no zone or has changed it.
    #[error("node {0} has no zone, or another one than before")]
    Zone(NodeId),
}

impl ControlState {
    /// Applies a committed command.
    ///
    /// # Errors
    /// The command's preconditions do not hold, and the state is unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::Found { member, shard, epoch, policy } => {
                self.found(member, *shard, *epoch, *policy)
            }
            Command::Advance { shard, epoch } => self.advance(*shard, *epoch),
            Command::Join(member) => self.join(member, FIRST_SHARD, None, None),
            Command::JoinShard(member, shard) => self.join(member, *shard, None, None),
            Command::JoinNamed(member, shard, name) => self.join(member, *shard, Some(name), None),
            Command::JoinReplacing(new, shard, old) => self.join(new, *shard, None, Some(*old)),
            Command::SetName(node, name) => self.set_name(*node, name),
            Command::Shards(command) => Ok(self.change_shards(command)?),
            Command::Leave(node) => self.leave(*node),
            Command::SetPolicy { keyspace, policy } => self.set_policy(keyspace, *policy),
            Command::Electable { shard, epoch, generation, version, electable, acks } => {
                self.set_electable(*shard, *epoch, *generation, *version, electable, *acks)
            }
            Command::Revoke { shard, epoch, reason: _ } => {
                granted(self.shards.get_mut(shard), *shard, *epoch)?.granted = Granted::Revoked;
                self.sharding.on_revoked(*shard);
                Ok(())
            }
            Command::SetVoters(voters) => self.set_voters(*voters),
            Command::Bar(node) => self.bar(*node),
            Command::Unbar(node) if self.is_retired(*node) => Err(Refusal::NoMember(*node)),
            Command::Unbar(node) => {
                self.barred.remove(node);
                Ok(())
            }
            Command::Grant { shard, epoch, leader, generation } => {
                self.grant(*shard, *epoch, *leader, *generation)?;
                self.note_election(*shard, None, false);
                Ok(())
            }
            Command::Elect { shard, epoch, leader, generation, is_lossless, is_interim } => {
                self.grant(*shard, *epoch, *leader, *generation)?;
                self.note_election(*shard, is_lossless.then_some(*epoch), *is_interim);
                Ok(())
            }
            Command::Impose { shard, epoch, leader, generation } => {
                self.impose(*shard, *epoch, *leader, *generation)
            }
            Command::Confirm(shard, epoch) => {
                granted(self.shards.get_mut(shard), *shard, *epoch)?;
                self.placement.interim.remove(shard);
                Ok(())
            }
            Command::SetLeaderZones(zones) => {
                self.placement.leader_zones.clone_from(zones);
                Ok(())
            }
            Command::SetPriority(node, priority) => self.set_priority(*node, *priority),
            Command::StayManaged => {
                self.stays_managed = true;
                Ok(())
            }
            Command::SetFailoverTimeout(timeout_ms) => {
                self.timers.set(*timeout_ms);
                Ok(())
            }
            Command::SettleTimers { changes } => {
                self.timers.settle(*changes);
                Ok(())
            }
            Command::Synced { upto, nodes } => {
                self.note_synced(*upto, nodes);
                Ok(())
            }
        }
    }

    fn found(
        &mut self,
        member: &Member,
        shard: ShardId,
        epoch: Epoch,
        policy: KeyspacePolicy,
    ) -> Result<(), Refusal> {
        if !self.members.is_empty() {
            return Err(Refusal::Founded);
        }
        check_names(member)?;
        self.members.insert(member.node, member.clone());
        self.keyspaces.insert(DEFAULT_KEYSPACE.to_owned(), policy);
        let founded = Shard::founded(epoch, member.node, member.generation, policy.acks.acks);
        self.shards.insert(shard, founded);
        Ok(())
    }

    fn set_policy(&mut self, keyspace: &str, policy: KeyspacePolicy) -> Result<(), Refusal> {
        let known = self.keyspaces.get_mut(keyspace);
        let known = known.ok_or_else(|| Refusal::NoKeyspace(keyspace.to_owned()))?;
        *known = policy.replacing(*known);
        Ok(())
    }

    fn set_electable(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        generation: u64,
        version: u64,
        electable: &SortedSet<NodeId>,
        acks: Acks,
    ) -> Result<(), Refusal> {
        let is_foreign =
            |node: &&NodeId| self.shard_of(**node) != shard || self.is_read_replica(**node);
        let foreign = electable.iter().find(is_foreign).copied();
        let members = &self.members;
        let shard = granted(self.shards.get_mut(&shard), shard, epoch)?;
        let present = members.get(&shard.leader).map_or(0, |leader| leader.generation);
        if generation != present {
            let (node, given) = (shard.leader, generation);
            return Err(Refusal::OldGeneration { node, given, present });
        }
        if version != shard.version + 1 {
            return Err(Refusal::OldVersion { given: version, present: shard.version });
        }
        if !electable.contains(&shard.leader) {
            return Err(Refusal::BadElectable(shard.leader));
        }
        let unknown = electable.iter().copied().find(|node| !members.contains_key(node));
        if let Some(stranger) = unknown.or(foreign) {
            return Err(Refusal::BadElectable(stranger));
        }
        shard.electable.clone_from(electable);
        shard.acks = acks;
        shard.version = version;
        Ok(())
    }

    fn bar(&mut self, node: NodeId) -> Result<(), Refusal> {
        if !self.members.contains_key(&node) {
            return Err(Refusal::NoMember(node));
        }
        self.barred.insert(node);
        Ok(())
    }

    fn set_priority(&mut self, node: NodeId, priority: u64) -> Result<(), Refusal> {
        self.members.get(&node).ok_or(Refusal::NoMember(node))?;
        self.placement.priorities.insert(node, priority);
        self.placement.priorities.retain(|_, priority| *priority != PRIORITY);
        // The last follower can leave the electable set only once writes no longer wait for it.
        let stays = |node: &NodeId| self.drain(*node) != Some(Drain::Removal);
        let present = self.nodes_of(FIRST_SHARD).filter(|it| !self.names.superseded.contains(it));
        let staying = present.filter(stays).count();
        if !self.sharding.is_enabled() && staying == 1 && !stays(&node) {
            self.keyspaces.values_mut().for_each(KeyspacePolicy::on_last_node);
        } else if !self.sharding.is_enabled() {
            self.keyspaces.values_mut().for_each(|policy| policy.on_members(staying));
        }
        Ok(())
    }

    /// `lossless` is the new epoch, if its leader provably has every acknowledged write.
    fn note_election(&mut self, shard: ShardId, lossless: Option<Epoch>, is_interim: bool) {
        match lossless {
            Some(epoch) => _ = self.lossless_from.entry(shard).or_insert(epoch),
            None => _ = self.lossless_from.remove(&shard),
        }
        self.placement.interim.remove(&shard);
        self.placement.interim.extend(is_interim.then_some(shard));
    }

    fn note_synced(&mut self, upto: Index, nodes: &SortedSet<NodeId>) {
        for &node in nodes.iter().filter(|node| self.members.contains_key(node)) {
            let synced = self.synced.entry(node).or_default();
            *synced = (*synced).max(upto);
        }
    }

    fn advance(&mut self, shard: ShardId, epoch: Epoch) -> Result<(), Refusal> {
        if self.is_managed() {
            return Err(Refusal::Managed);
        }
        let id = shard;
        let shard = self.shards.get_mut(&id).ok_or(Refusal::NoShard(id.0))?;
        if epoch < shard.epoch {
            return Err(Refusal::OtherEpoch { given: epoch, present: shard.epoch });
        }
        if epoch > shard.epoch || shard.granted == Granted::Revoked {
            shard.grant(epoch, shard.leader, shard.generation);
            self.note_election(id, None, false);
        }
        Ok(())
    }

    /// `shard` applies only to a new data node.
    fn join(
        &mut self,
        member: &Member,
        shard: ShardId,
        name: Option<&NodeName>,
        replaced: Option<NodeId>,
    ) -> Result<(), Refusal> {
        check_names(member)?;
        name.map_or(Ok(()), super::names::check_length)?;
        if self.misplaces(member) {
            return Err(Refusal::Zone(member.node));
        }
        let is_placed = self.sharding.is_enabled()
            && member.kind.has_data()
            && !self.members.contains_key(&member.node);
        match self.members.get(&member.node) {
            Some(known) if known.generation > member.generation => Err(Refusal::OldGeneration {
                node: member.node,
                given: member.generation,
                present: known.generation,
            }),
            None if self.members.len() >= MEMBERS_MAX => Err(Refusal::TooManyMembers),
            None if is_placed && !self.sharding.shards.contains_key(&shard) => {
                Err(Refusal::NoShard(shard.0))
            }
            _ => {
                if !self.is_managed() {
                    // A founder that is still alone keeps its epoch across a restart.
                    let led = self.shards.values_mut().filter(|shard| shard.leader == member.node);
                    led.for_each(|shard| shard.generation = member.generation);
                }
                let is_new = self.members.insert(member.node, member.clone()).is_none();
                // A superseded member that starts again still has its data.
                self.names.superseded.remove(&member.node);
                if let Some(name) = name.filter(|_| is_new) {
                    self.take_name(member.node, name);
                }
                let replaced = replaced.filter(|it| is_new && self.members.contains_key(it));
                self.names.superseded.extend(replaced);
                if is_placed {
                    self.place(member, shard);
                }
                let data = self.smallest_shard();
                self.keyspaces.values_mut().for_each(|policy| policy.on_members(data));
                Ok(())
            }
        }
    }

    fn place(&mut self, member: &Member, shard: ShardId) {
        if shard != FIRST_SHARD {
            self.sharding.assigned.insert(member.node, shard);
        }
        // The first node has acknowledged nothing, so elections start from the weakest rule.
        let founded = || Shard::founded(Epoch(1), member.node, member.generation, Acks::Async);
        if member.kind == MemberKind::Data {
            self.shards.entry(shard).or_insert_with(founded);
        }
    }

    /// The number of data nodes that every shard with slots has, now and later.
    fn smallest_shard(&self) -> usize {
        let size =
            |shard| self.nodes_of(shard).filter(|it| !self.names.superseded.contains(it)).count();
        if !self.sharding.is_enabled() {
            return size(FIRST_SHARD);
        }
        let owning = self.shards.keys().filter(|shard| self.sharding.owners.contains(shard));
        owning.map(|shard| size(*shard)).fold(self.sharding.shard_size.into(), usize::min)
    }

    fn leave(&mut self, node: NodeId) -> Result<(), Refusal> {
        if self.shards.values().any(|shard| shard.electable.contains(&node)) {
            return Err(Refusal::StillElectable(node));
        }
        // The proof for an archive needs the last start of every node that has reported a log.
        if self.members.get(&node).is_some_and(|it| it.kind == MemberKind::Data) {
            self.lossless_from.remove(&self.shard_of(node));
        }
        self.barred.remove(&node);
        self.synced.remove(&node);
        self.placement.priorities.remove(&node);
        self.sharding.assigned.remove(&node);
        self.names.forget(node);
        self.members.remove(&node).ok_or(Refusal::NoMember(node))?;
        if self.stays_managed && !self.sharding.is_enabled() && self.smallest_shard() == 1 {
            self.keyspaces.values_mut().for_each(KeyspacePolicy::on_last_node);
        }
        Ok(())
    }

    fn set_voters(&mut self, voters: u8) -> Result<(), Refusal> {
        if !VOTERS_ALLOWED.contains(&voters) {
            return Err(Refusal::BadVoters(voters));
        }
        self.voters = voters;
        Ok(())
    }

    fn impose(
        &mut self,
        id: ShardId,
        epoch: Epoch,
        leader: NodeId,
        generation: u64,
    ) -> Result<(), Refusal> {
        if !self.nodes_of(id).any(|node| node == leader) {
            return Err(Refusal::NotElectable(leader));
        }
        let shard = self.shards.get_mut(&id).ok_or(Refusal::NoShard(id.0))?;
        let before = shard.clone();
        shard.electable = [leader].into();
        self.grant(id, epoch, leader, generation).inspect_err(|_| {
            self.shards.insert(id, before);
        })?;
        self.note_election(id, None, false);
        Ok(())
    }

    fn grant(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        leader: NodeId,
        generation: u64,
    ) -> Result<(), Refusal> {
        let newest = self.members.get(&leader).map_or(0, |member| member.generation);
        let shard = self.shards.get_mut(&shard).ok_or(Refusal::NoShard(shard.0))?;
        if epoch != shard.epoch.next() {
            return Err(Refusal::OtherEpoch { given: epoch, present: shard.epoch });
        }
        if shard.granted != Granted::Revoked {
            return Err(Refusal::NotRevoked(shard.epoch));
        }
        if !shard.electable.contains(&leader) {
            return Err(Refusal::NotElectable(leader));
        }
        if generation != newest {
            return Err(Refusal::OldGeneration {
                node: leader,
                given: generation,
                present: newest,
            });
        }
        shard.grant(epoch, leader, generation);
        Ok(())
    }
}

/// Returns the shard if `epoch` is its current epoch and is not revoked.
fn granted(shard: Option<&mut Shard>, id: ShardId, epoch: Epoch) -> Result<&mut Shard, Refusal> {
    let shard = shard.ok_or(Refusal::NoShard(id.0))?;
    if shard.epoch != epoch {
        return Err(Refusal::OtherEpoch { given: epoch, present: shard.epoch });
    }
    if shard.granted == Granted::Revoked {
        return Err(Refusal::Revoked(epoch));
    }
    Ok(shard)
}

fn check_names(member: &Member) -> Result<(), Refusal> {
    let names = [&member.location.region, &member.location.zone, &member.addresses.client_host];
    match names.into_iter().map(String::len).find(|&bytes| bytes > NAME_BYTES_MAX) {
        Some(bytes) => Err(Refusal::LongName(bytes)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
