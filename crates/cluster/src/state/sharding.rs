//! The slot map, the shard of each node, and the slot migration in progress.
//!
//! Invariants: every slot has exactly one owner, which has a leader record; ownership changes only
//! when a migration commits; a revocation in either shard aborts the migration, so a later leader
//! always knows its outcome.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap};

use super::slots::{GROUPS, SlotSet};
use super::{ControlState, DEFAULT_KEYSPACE, Granted, MemberKind};

/// The shard of an unsharded cluster.
pub const FIRST_SHARD: ShardId = ShardId(0);
/// The most shards in a cluster.
pub const SHARDS_MAX: usize = 128;
/// The default number of nodes that a new shard needs before it gets slots.
pub const SHARD_SIZE: u8 = 3;

/// The sharding state of a cluster. The default is that of an unsharded one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sharding {
    /// Increases with every change.
    pub version: u64,
    /// The owner of each slot group. Empty until the first shard is added.
    pub owners: Vec<ShardId>,
    /// All shards, including those that have no node yet.
    pub shards: SortedMap<ShardId, ShardRecord>,
    /// The data nodes outside [`FIRST_SHARD`].
    pub assigned: SortedMap<NodeId, ShardId>,
    /// The highest shard id so far. Ids are never reused.
    pub last_shard: u32,
    /// The number of nodes that a new shard needs before it gets slots.
    pub shard_size: u8,
    /// The migration in progress. A cluster runs one at a time.
    pub migration: Option<Migration>,
    /// The rebalance in progress.
    pub rebalance: Option<Rebalance>,
    /// Whether adding a shard starts a rebalance.
    pub is_automatic: bool,
    /// The limit on a migration's copy rate; 0 for none.
    pub bytes_per_second: u64,
}

/// What the slot map knows about a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The shard gives its slots away, and is then removed.
    pub is_draining: bool,
    /// The id of the last committed migration into the shard, or 0.
    pub last_import: u64,
}

/// A move of slots between two shards, valid for one epoch of each.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Migration {
    /// One more than the sharding version that it was planned on.
    pub id: u64,
    /// The slot groups.
    pub groups: Range<u16>,
    /// The current owner.
    pub source: (ShardId, Epoch),
    /// The next owner.
    pub target: (ShardId, Epoch),
}

/// The progress of a rebalance.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rebalance {
    /// The slots that have moved.
    pub moved_slots: u32,
    /// The migrations that were aborted since the last one committed.
    pub failures: u32,
    /// Why the last of them was aborted.
    pub last_error: String,
}

/// A change of the sharding state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShardCommand {
    /// Creates a shard without nodes or slots. Repeating it changes nothing.
    Add {
        /// The next unused id.
        shard: ShardId,
        /// The new value of [`Sharding::shard_size`].
        size: u8,
    },
    /// Starts to empty a shard.
    Drain(ShardId),
    /// Removes a drained shard. Its nodes then leave the cluster.
    Remove(ShardId),
    /// Starts a rebalance, unless one is running.
    StartRebalance,
    /// Aborts the current migration, and keeps the shards that were draining.
    CancelRebalance,
    /// Ends the rebalance, if nothing has changed since this sharding version.
    FinishRebalance(u64),
    /// Sets [`Sharding::is_automatic`].
    SetAutomatic(bool),
    /// Sets [`Sharding::bytes_per_second`].
    SetThrottle(u64),
    /// Starts a migration.
    Begin(Migration),
    /// Gives the slots of this migration to its target. Only the source's leader asks for it.
    Commit(u64),
    /// Ends this migration for this reason, and leaves the slots with the source.
    Abort(u64, String),
    /// Records why the next migration cannot begin.
    Postpone(String),
    /// Removes a shard whose last epoch is this revoked one, and gives its slots to an heir.
    Replace(ShardId, Epoch, ShardId),
    /// Opens this lost shard's restored slots, if their owner still has this epoch.
    Open(ShardId, Epoch),
}

/// Why a [`ShardCommand`] changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum ShardRefusal {
    /// The cluster has never had a second shard.
    #[error("the cluster is not sharded; run `trefoil cluster add-shard` first")]
    Unsharded,
    /// The id names no shard.
    #[error("there is no shard {0}")]
    Unknown(u32),
    /// The cluster has [`SHARDS_MAX`] shards.
    #[error("a cluster has at most {SHARDS_MAX} shards")]
    TooMany,
    /// A shard of this size could never acknowledge a write.
    #[error("a shard size of {0} is too small for the cluster's acks policy")]
    TooSmall(u8),
    /// No other shard could take the slots.
    #[error("shard {0} cannot be removed, because no other shard would remain")]
    Last(u32),
    /// The command was based on an older state.
    #[error("the slot map has changed meanwhile; try again")]
    Outdated,
    /// The shard cannot take a lost shard's slots.
    #[error(
        "shard {0} cannot take the slots: it must stay, have a leader and all its nodes, and meet the zone policies"
    )]
    NoHeir(u32),
}

impl Migration {
    /// The slots that move.
    #[must_use]
    pub fn slots(&self) -> SlotSet {
        self.groups.clone().collect()
    }

    fn involves(&self, shard: ShardId) -> bool {
        self.source.0 == shard || self.target.0 == shard
    }
}

impl std::fmt::Display for Migration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ((source, _), (target, _)) = (self.source, self.target);
        write!(f, "slots {} from shard {} to shard {}", self.slots(), source.0, target.0)
    }
}

impl Sharding {
    /// Whether a shard was ever added. A cluster stays sharded from then on.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.owners.is_empty()
    }

    /// The slots that a shard owns.
    #[must_use]
    pub fn slots_of(&self, shard: ShardId) -> SlotSet {
        (0..).zip(&self.owners).filter(|(_, owner)| **owner == shard).map(|(at, _)| at).collect()
    }

    /// Aborts the migration if `shard` takes part in it.
    pub(super) fn on_revoked(&mut self, shard: ShardId) {
        if self.migration.as_ref().is_some_and(|migration| migration.involves(shard)) {
            self.abort(format!("the leader of shard {} changed", shard.0));
            self.version += 1;
        }
    }

    fn abort(&mut self, reason: String) {
        self.migration = None;
        if let Some(rebalance) = &mut self.rebalance {
            rebalance.failures = rebalance.failures.saturating_add(1);
            rebalance.last_error = reason;
        }
    }

    fn commit(&mut self) {
        let Some(migration) = self.migration.take() else { return };
        let (target, _) = migration.target;
        migration.groups.clone().for_each(|group| self.owners[usize::from(group)] = target);
        self.shards.entry(target).or_default().last_import = migration.id;
        if let Some(rebalance) = &mut self.rebalance {
            let moved_slots = rebalance.moved_slots + migration.slots().slot_count();
            *rebalance = Rebalance { moved_slots, ..Rebalance::default() };
        }
    }

    fn drain(&mut self, shard: ShardId) -> Result<(), ShardRefusal> {
        let has_others = self.shards.iter().any(|(id, it)| *id != shard && !it.is_draining);
        let record = self.shards.get_mut(&shard).ok_or(ShardRefusal::Unknown(shard.0))?;
        if !has_others {
            return Err(ShardRefusal::Last(shard.0));
        }
        record.is_draining = true;
        self.rebalance.get_or_insert_default();
        Ok(())
    }

    /// Whether a shard is draining and has nothing left to give away.
    #[must_use]
    pub fn is_drained(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|record| record.is_draining)
            && !self.owners.contains(&shard)
            && !self.migration.as_ref().is_some_and(|migration| migration.involves(shard))
    }
}

impl ControlState {
    /// The shard of a data node. A witness counts as part of the first shard.
    #[must_use]
    pub fn shard_of(&self, node: NodeId) -> ShardId {
        self.sharding.assigned.get(&node).copied().unwrap_or(FIRST_SHARD)
    }

    /// The data nodes of a shard, without its read replicas.
    pub fn nodes_of(&self, shard: ShardId) -> impl Iterator<Item = NodeId> + '_ {
        let data = self.members.values().filter(|member| member.kind == MemberKind::Data);
        data.map(|member| member.node).filter(move |&node| self.shard_of(node) == shard)
    }

    /// Whether a data node's shard has been removed.
    #[must_use]
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.sharding.is_enabled()
            && !self.sharding.shards.contains_key(&self.shard_of(node))
            && self.members.get(&node).is_some_and(|member| member.kind.has_data())
    }

    /// Whether a shard has enough electable nodes to get slots, or has slots already.
    #[must_use]
    pub fn is_complete(&self, shard: ShardId) -> bool {
        let ready = self.shards.get(&shard).map_or(0, |shard| shard.electable.len());
        ready >= usize::from(self.sharding.shard_size) || self.sharding.owners.contains(&shard)
    }

    /// Removes a shard without slots, and returns its nodes.
    pub(super) fn retire(&mut self, shard: ShardId) -> Vec<NodeId> {
        self.sharding.shards.remove(&shard);
        self.shards.remove(&shard);
        self.lossless_from.remove(&shard);
        self.placement.interim.remove(&shard);
        let replicas = self.read_replicas_of(shard).map(|member| member.node);
        let retired: Vec<NodeId> = self.nodes_of(shard).chain(replicas).collect();
        self.barred.extend(&retired);
        retired
    }

    /// The epoch of a shard, if it has a leader.
    #[must_use]
    pub fn granted_epoch(&self, shard: ShardId) -> Option<Epoch> {
        self.shards.get(&shard).filter(|it| it.granted == Granted::Yes).map(|it| it.epoch)
    }

    pub(super) fn change_shards(&mut self, command: &ShardCommand) -> Result<(), ShardRefusal> {
        let sharding = &mut self.sharding;
        let current = sharding.migration.as_ref().map(|migration| migration.id);
        match command {
            ShardCommand::Add { shard, size } => self.add_shard(*shard, *size)?,
            ShardCommand::SetAutomatic(is_on) => sharding.is_automatic = *is_on,
            ShardCommand::SetThrottle(limit) => sharding.bytes_per_second = *limit,
            _ if !sharding.is_enabled() => return Err(ShardRefusal::Unsharded),
            ShardCommand::Drain(shard) => sharding.drain(*shard)?,
            ShardCommand::Remove(shard) if sharding.is_drained(*shard) => _ = self.retire(*shard),
            ShardCommand::Replace(lost, epoch, heir) => self.replace_shard(*lost, *epoch, *heir)?,
            ShardCommand::Open(lost, epoch) => self.open_slots(*lost, *epoch)?,
            ShardCommand::Postpone(reason) if current.is_none() => sharding.abort(reason.clone()),
            ShardCommand::StartRebalance => _ = sharding.rebalance.get_or_insert_default(),
            ShardCommand::CancelRebalance => {
                (sharding.migration, sharding.rebalance) = (None, None);
                sharding.shards.values_mut().for_each(|record| record.is_draining = false);
            }
            ShardCommand::FinishRebalance(version) if *version == sharding.version => {
                sharding.rebalance = None;
            }
            ShardCommand::Begin(migration) => self.begin_migration(migration)?,
            ShardCommand::Commit(id) if current == Some(*id) => sharding.commit(),
            ShardCommand::Abort(id, reason) if current == Some(*id) => {
                sharding.abort(reason.clone());
            }
            ShardCommand::Remove(_)
            | ShardCommand::FinishRebalance(_)
            | ShardCommand::Commit(_)
            | ShardCommand::Postpone(_)
            | ShardCommand::Abort(..) => return Err(ShardRefusal::Outdated),
        }
        self.sharding.version += 1;
        Ok(())
    }

    /// Checks that a shard of `size` nodes could be added now.
    ///
    /// # Errors
    /// The refusal that [`ShardCommand::Add`] would get.
    pub fn check_new_shard(&self, size: u8) -> Result<(), ShardRefusal> {
        self.clone().add_shard(ShardId(self.sharding.last_shard + 1), size)
    }

    fn add_shard(&mut self, shard: ShardId, size: u8) -> Result<(), ShardRefusal> {
        let sharding = &mut self.sharding;
        let acks = self.keyspaces.get(DEFAULT_KEYSPACE).map(|policy| policy.acks.acks);
        let followers = usize::from(size).checked_sub(1);
        if sharding.shards.contains_key(&shard) {
            return Ok(());
        } else if shard.0 != sharding.last_shard + 1 {
            return Err(ShardRefusal::Outdated);
        } else if sharding.shards.len() >= SHARDS_MAX {
            return Err(ShardRefusal::TooMany);
        } else if acks.zip(followers).and_then(|(acks, count)| acks.needed(count)).is_none() {
            return Err(ShardRefusal::TooSmall(size));
        }
        if !sharding.is_enabled() {
            sharding.owners = vec![FIRST_SHARD; GROUPS.into()];
            sharding.shards.insert(FIRST_SHARD, ShardRecord::default());
        }
        sharding.shards.insert(shard, ShardRecord::default());
        (sharding.last_shard, sharding.shard_size) = (shard.0, size);
        if sharding.is_automatic {
            sharding.rebalance.get_or_insert_default();
        }
        Ok(())
    }

    fn begin_migration(&mut self, migration: &Migration) -> Result<(), ShardRefusal> {
        let Migration { id, ref groups, source, target } = *migration;
        let sharding = &self.sharding;
        let owners = sharding.owners.get(usize::from(groups.start)..usize::from(groups.end));
        let is_current = sharding.migration.is_none()
            && id == sharding.version + 1
            && source.0 != target.0
            && [source, target].iter().all(|&(at, epoch)| self.granted_epoch(at) == Some(epoch))
            && owners.is_some_and(|it| !it.is_empty() && it.iter().all(|owner| *owner == source.0));
        if !is_current {
            return Err(ShardRefusal::Outdated);
        }
        self.sharding.migration = Some(migration.clone());
        Ok(())
    }

    pub(super) fn validate_sharding(&self) {
        let sharding = &self.sharding;
        let exists =
            |it: &ShardId| self.shards.contains_key(it) && sharding.shards.contains_key(it);
        assert!(sharding.owners.iter().all(exists), "every slot has an owner with a leader record");
        for (id, shard) in self.shards.iter().filter(|_| sharding.is_enabled()) {
            let is_own = |node: &NodeId| self.shard_of(*node) == *id;
            assert!(shard.electable.iter().all(is_own), "only a shard's own nodes are electable");
        }
        for (shard, epoch) in sharding.migration.iter().flat_map(|it| [it.source, it.target]) {
            assert_eq!(self.granted_epoch(shard), Some(epoch), "a migration ends with its epochs");
        }
    }
}
