//! Applies committed entries and snapshots, and turns them into events.
//!
//! This module also tracks revocations that are appended and not yet applied, because a voter must
//! stop renewing a lease at the append (rule 11). A node that cannot decode a committed entry
//! halts, since its state would otherwise diverge.

use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap, SortedSet};

use super::{Action, Control, Event, snapshot};
use crate::raft::{Entry, Index, Payload, Snapshot, Start, Write};
use crate::state::{Command, ControlState, Granted, Refusal, Shard, ShardCommand};

/// Revocations that are in the log and not applied yet.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    at: SortedMap<Index, (ShardId, Epoch)>,
}

impl Revocations {
    /// Collects the revocations in a stored log, so that a restart does not forget them.
    pub(super) fn new(start: &Start) -> Revocations {
        let mut revocations = Revocations::default();
        start.entries.iter().for_each(|entry| revocations.note(entry));
        revocations
    }

    fn note(&mut self, entry: &Entry) {
        // An entry that cannot be decoded is handled when it commits.
        if let Payload::Command(bytes) = &entry.payload
            && let Ok(Command::Revoke { shard, epoch, .. }) = Command::decode(bytes)
        {
            self.at.insert(entry.index, (shard, epoch));
        }
    }

    /// Tracks a change of the log. It counts immediately, before it is synced.
    pub(super) fn on_write(&mut self, write: &Write, applied: Index) {
        if let Some(from) = write.truncate_from {
            self.at.split_off(&from);
        }
        write.entries.iter().filter(|entry| entry.index > applied).for_each(|it| self.note(it));
    }

    fn on_applied(&mut self, applied: Index) {
        self.at = self.at.split_off(&applied.next());
    }

    /// The shard's newest epoch whose revocation is applied or in the log.
    pub(super) fn newest(&self, id: ShardId, shard: Option<&Shard>) -> Option<Epoch> {
        let agreed = shard.filter(|shard| shard.granted == Granted::Revoked);
        let appended = self.at.values().filter(|(of, _)| *of == id).map(|(_, epoch)| *epoch);
        appended.max().max(agreed.map(|shard| shard.epoch))
    }
}

impl Control {
    pub(super) fn on_commit(&mut self, now_ms: u64, entries: &[Entry], out: &mut Vec<Action>) {
        for entry in entries {
            let result = match &entry.payload {
                Payload::Blank | Payload::Config(_) => Ok(()),
                Payload::Command(bytes) => match Command::decode(bytes) {
                    Ok(command) => self.apply(now_ms, &command, out),
                    Err(_) => return self.halt(Event::Unreadable(entry.index), out),
                },
            };
            self.applied = entry.index;
            self.lineage.on_applied(self.own.node, entry.position(), &self.state);
            if let Some(controller) = &mut self.controller {
                controller.on_applied(entry.index, &result, &mut self.decisions);
            }
        }
        if cfg!(debug_assertions) {
            self.state.validate();
        }
        self.revocations.on_applied(self.applied);
        self.has_applied = true;
        self.compact();
    }

    pub(super) fn on_install(&mut self, snapshot: &Snapshot, out: &mut Vec<Action>) {
        let Some(state) = snapshot::decode(&snapshot.data) else {
            return self.halt(Event::Unreadable(snapshot.index), out);
        };
        self.state = state;
        self.adopt_shard();
        self.synced_indexes.learn(&self.state);
        self.lineage.on_snapshot(self.own.node, snapshot, &self.state);
        self.applied = snapshot.index;
        self.revocations.on_applied(self.applied);
        self.has_applied = true;
    }

    fn apply(
        &mut self,
        now_ms: u64,
        command: &Command,
        out: &mut Vec<Action>,
    ) -> Result<(), Refusal> {
        let event = event_of(command, &self.state);
        self.state.apply(command)?;
        self.adopt_shard();
        self.synced_indexes.on_applied(command, &self.state);
        // Entries replayed after a start are history: they cause no events and no damping.
        if self.has_applied {
            if let Command::Revoke { shard, reason, .. } = command
                && let Some(leader) = self.state.shards.get(shard).map(|it| it.leader)
            {
                let damping = self.damping.entry(*shard).or_default();
                damping.on_revoked(now_ms, leader, *reason, &self.options.controller);
            }
            out.extend(event.map(Action::Event));
        }
        Ok(())
    }

    /// Reports the differences once a new set of voters is committed.
    pub(super) fn announce_voters(&mut self, out: &mut Vec<Action>) {
        if !self.raft.is_config_committed() || self.announced.voters == self.raft.config().voters {
            return;
        }
        let voters = self.raft.config().voters.clone();
        let before = std::mem::replace(&mut self.announced.voters, voters);
        let now = &self.announced.voters;
        let differs = |a: &SortedSet<NodeId>, b: &SortedSet<NodeId>| -> Vec<NodeId> {
            a.difference(b).copied().collect()
        };
        if !before.is_empty() && self.state.is_managed() {
            self.announced
                .successors
                .extend(differs(&before, now).into_iter().zip(differs(now, &before)));
            let added = differs(now, &before).into_iter().map(Event::VoterAdded);
            let removed = differs(&before, now).into_iter().map(Event::VoterRemoved);
            out.extend(added.chain(removed).map(Action::Event));
        }
    }

    /// Reports former voters whose successors have become electable. Left in the electable set,
    /// such a node would count as one of the failures that an election tolerates.
    pub(super) fn report_replaced(&mut self, out: &mut Vec<Action>) {
        let shard = self.state.shards.get(&self.shard);
        let Some(shard) = shard.filter(|shard| shard.granted == Granted::Yes) else { return };
        let successors = &mut self.announced.successors;
        successors.retain(|&node, _| {
            shard.electable.contains(&node) && !self.raft.config().is_voter(node)
        });
        let replaced = successors.extract_if(.., |_, by| shard.electable.contains(by));
        out.extend(replaced.map(|(node, by)| Action::Event(Event::Replaced { node, by })));
    }

    /// Gives up the lease and stops taking part in the cluster.
    pub(super) fn halt(&mut self, cause: Event, out: &mut Vec<Action>) {
        self.halted = true;
        self.controller = None;
        out.push(Action::Lease { until_ms: 0 });
        out.push(Action::Event(cause));
    }
}

/// The event to report if a command succeeds in this state.
fn event_of(command: &Command, state: &ControlState) -> Option<Event> {
    let leader = |shard| Some(state.shards.get(&shard)?.leader);
    let migration = || state.sharding.migration.clone();
    match *command {
        Command::Revoke { shard, epoch, reason } => {
            Some(Event::Revoked { shard, epoch, leader: leader(shard)?, reason })
        }
        Command::Grant { shard, epoch, leader: to, .. }
        | Command::Impose { shard, epoch, leader: to, .. }
        | Command::Elect { shard, epoch, leader: to, .. } => {
            Some(Event::Granted { shard, epoch, from: leader(shard)?, to })
        }
        Command::Join(ref member)
        | Command::JoinShard(ref member, _)
        | Command::JoinReplacing(ref member, ..)
        | Command::JoinNamed(ref member, ..) => {
            let is_known = state.members.contains_key(&member.node);
            Some(if is_known { Event::MemberStarted } else { Event::MemberJoined }(member.node))
        }
        Command::Shards(ShardCommand::Commit(_)) => Some(Event::SlotsMoved(migration()?)),
        Command::Shards(ShardCommand::Abort(_, ref reason)) => {
            Some(Event::MigrationAborted(migration()?, reason.clone()))
        }
        Command::Shards(ShardCommand::Remove(shard)) => Some(Event::ShardRemoved(shard)),
        Command::Shards(ShardCommand::Replace(lost, _, heir)) => {
            Some(Event::ShardReplaced { lost, heir })
        }
        Command::Leave(node) => Some(Event::MemberLeft(node)),
        Command::Found { .. }
        | Command::Advance { .. }
        | Command::SetPolicy { .. }
        | Command::Electable { .. }
        | Command::SetVoters(_)
        | Command::Bar(_)
        | Command::Unbar(_)
        | Command::Shards(_)
        | Command::SetFailoverTimeout(_)
        | Command::SettleTimers { .. }
        | Command::Confirm(..)
        | Command::SetLeaderZones(_)
        | Command::SetPriority(..)
        | Command::StayManaged
        | Command::SetName(..)
        | Command::Synced { .. } => None,
    }
}
