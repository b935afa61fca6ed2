//! Starts a control plane from its stored log or as a new cluster of one, and resets it to join
//! another cluster.
//!
//! Only the sole member of an unmanaged cluster ever discards its control log, so no other node
//! depends on the votes that it forgets.

use std::collections::VecDeque;

use trefoil_clock::{ClusterId, ShardId, SortedMap};

use super::address_book::AddressBook;
use super::apply::Revocations;
use super::consensus::{Tickets, raft_options};
use super::lead::Leadership;
use super::lineage::Lineage;
use super::register::Registration;
use super::report::Reporting;
use super::requests::OutgoingRequests;
use super::settle::Announced;
use super::synced::SyncedIndexes;
use super::vote::Watches;
use super::{Action, Control, ControlOptions, ControlStart, ControlWrite, LocalReport, snapshot};
use crate::lease::LeaseHolder;
use crate::memory::Memory;
use crate::raft::{Index, Payload, Raft, Start, StartError};
use crate::state::{Command, ControlState, Member, PeerAddress, ShardCommand};

impl Control {
    /// The member records in a stored control log, oldest first: one for each start that it
    /// retains.
    #[must_use]
    pub fn recorded_members(log: &Start) -> Vec<Member> {
        let state = log.snapshot.as_ref().and_then(|kept| snapshot::decode(&kept.data));
        let mut members: Vec<Member> =
            state.into_iter().flat_map(|state| state.members.into_values()).collect();
        for entry in &log.entries {
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(command) = Command::decode(bytes)
            {
                members.extend(command.member().cloned());
            }
        }
        members
    }

    /// Whether a stored control log belongs to a cluster whose epochs are granted by consensus.
    #[must_use]
    pub fn is_managed_in(log: &Start) -> bool {
        let state = log.snapshot.as_ref().and_then(|kept| snapshot::decode(&kept.data));
        state.is_some_and(|state| {
            state.stays_managed
                || state.incarnation.count > 0
                || !state.sharding.assigned.is_empty()
        })
    }

    /// Resumes from the stored log, or founds a cluster of one.
    ///
    /// # Errors
    /// The stored log is invalid, or a name in `start` is too long.
    pub fn new(
        options: ControlOptions,
        start: ControlStart,
        now_ms: u64,
        out: &mut Vec<Action>,
    ) -> Result<Control, StartError> {
        Control::with_tickets(&options, &start, Tickets::default(), now_ms, out)
    }

    /// Stops joining and founds a cluster of one, because bootstrap has chosen this node. Does
    /// nothing if a cluster has admitted it.
    ///
    /// # Errors
    /// A name in `start` is too long.
    pub fn found(
        &mut self,
        now_ms: u64,
        start: &ControlStart,
        out: &mut Vec<Action>,
    ) -> Result<(), StartError> {
        if self.is_joining() {
            *self = Control::with_tickets(&self.options, start, self.tickets, now_ms, out)?;
        }
        Ok(())
    }

    fn with_tickets(
        &options: &ControlOptions,
        start: &ControlStart,
        mut tickets: Tickets,
        now_ms: u64,
        out: &mut Vec<Action>,
    ) -> Result<Control, StartError> {
        let own = start.own.clone();
        let (written, state) = stored_or_founded(start, &options, &mut tickets, out)?;
        let shard = state.shard_of(own.node);
        let (generation, node) = (own.generation, own.node);
        let applied = written.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index);
        let revocations = Revocations::new(&written);
        let synced_indexes = SyncedIndexes::new(&state, &written);
        let address_book = AddressBook::new(&written);
        // A synced index is a commit index of the leader that sent this node the entry.
        let committed = synced_indexes.known(node);
        let lineage = Lineage::new(node, &state, &written, committed);
        let mut raft = Raft::new(raft_options(&options, node, options.seed), written, now_ms)?;
        raft.protect_committed(committed);
        let mut control = Control {
            synced: raft.durable(),
            synced_indexes,
            lineage,
            copy_seen: None,
            raft,
            tickets,
            state,
            applied,
            has_applied: false,
            halted: false,
            revocations,
            registration: Registration::new(now_ms),
            address_book,
            local: LocalReport::default(),
            memory: Memory::default(),
            has_unread_changes: false,
            watches: Watches::default(),
            is_vote_decided: false,
            was_electable: false,
            holder: LeaseHolder::new(node, shard, generation, options.renew_ms, options.lease_ms),
            leadership: Leadership::default(),
            proposal: None,
            handover: None,
            requests: OutgoingRequests::default(),
            reporting: Reporting::default(),
            controller: None,
            damping: SortedMap::new(),
            transferred_ms: None,
            announced: Announced::default(),
            raft_actions: Vec::new(),
            inbox: VecDeque::new(),
            decisions: Vec::new(),
            options,
            own,
            shard,
        };
        control.settle(now_ms, out);
        Ok(control)
    }

    /// Discards the cluster of one and asks `seeds` for admission. Does nothing in a cluster with
    /// other members.
    pub fn join(&mut self, now_ms: u64, seeds: Vec<PeerAddress>, out: &mut Vec<Action>) {
        let is_own = |node| node == self.own.node;
        let is_alone = self.raft.config().members().all(is_own) && !self.state.is_managed();
        if self.halted || self.registration.is_joining() || !is_alone {
            return;
        }
        let ticket = self.tickets.reset();
        out.push(Action::Persist { ticket, write: ControlWrite::Reset });
        let seed = self.options.seed.rotate_left(1);
        self.raft =
            Raft::new(raft_options(&self.options, self.own.node, seed), Start::default(), now_ms)
                .expect("an empty log is valid");
        self.synced = Index::ZERO;
        self.reset_state(self.state.cluster);
        self.registration.join(now_ms, seeds);
        self.settle(now_ms, out);
    }

    /// Takes this node's shard from the state. It changes only when the node is admitted.
    pub(super) fn adopt_shard(&mut self) {
        let (Member { node, generation, .. }, options) = (&self.own, &self.options);
        let shard = self.state.shard_of(*node);
        let is_removed = !self.state.members.is_empty() && !self.state.members.contains_key(node);
        if shard != self.shard && !is_removed {
            self.shard = shard;
            self.holder =
                LeaseHolder::new(*node, shard, *generation, options.renew_ms, options.lease_ms);
        }
    }

    /// Resets to the empty state of `cluster`, which Raft then fills.
    pub(super) fn reset_state(&mut self, cluster: ClusterId) {
        self.state = ControlState::new(cluster);
        self.applied = Index::ZERO;
        self.has_applied = false;
        (self.is_vote_decided, self.was_electable) = (false, false);
        self.revocations = Revocations::default();
        self.synced_indexes = SyncedIndexes::default();
        self.lineage = Lineage::default();
        self.watches = Watches::default();
        self.adopt_shard();
        self.leadership = Leadership::default();
        (self.proposal, self.handover, self.controller) = (None, None, None);
        self.damping.clear();
        self.raft_actions.clear();
        self.inbox.clear();
        self.decisions.clear();
    }
}

/// The log to start from, and the state in its snapshot.
fn stored_or_founded(
    start: &ControlStart,
    options: &ControlOptions,
    tickets: &mut Tickets,
    out: &mut Vec<Action>,
) -> Result<(Start, ControlState), StartError> {
    // A node that stopped while joining may have stored a term and nothing else.
    let stored = start.raft.as_ref().filter(|it| it.snapshot.is_some() || !it.entries.is_empty());
    if let Some(written) = stored {
        return Ok((written.clone(), state_of(written, start.cluster)?));
    }
    let state = founded(start, options)?;
    let written = Start::founding(start.own.node, snapshot::encode(&state));
    let write = ControlWrite::Raft(written.write());
    out.push(Action::Persist { ticket: tickets.reset(), write });
    Ok((written, state))
}

/// The cluster of one. Its first shard owns all slots, and hands them over as the others get nodes.
fn founded(start: &ControlStart, options: &ControlOptions) -> Result<ControlState, StartError> {
    let ControlStart { own, cluster, shard, epoch, policy, .. } = start;
    let (member, shard, epoch, policy) = (own.clone(), *shard, *epoch, *policy);
    let mut state = ControlState::new(*cluster);
    state
        .apply(&Command::Found { member, shard, epoch, policy })
        .map_err(|_| StartError::LongName)?;
    let size = options.shard_size;
    let added = (1..options.shards).map(|id| ShardCommand::Add { shard: ShardId(id), size });
    for command in added.chain([ShardCommand::StartRebalance]) {
        // An unsharded cluster refuses the rebalance. The caller has checked the count and the
        // size.
        let _ = state.apply(&Command::Shards(command));
    }
    Ok(state)
}

/// The state in the log's snapshot, before any of its entries.
fn state_of(start: &Start, cluster: ClusterId) -> Result<ControlState, StartError> {
    match &start.snapshot {
        None => Ok(ControlState::new(cluster)),
        Some(kept) => snapshot::decode(&kept.data).ok_or(StartError::Unreadable(kept.index)),
    }
}
