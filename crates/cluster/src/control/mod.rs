//! One node's control plane, as a state machine without I/O. It combines Raft, the replicated
//! state, both sides of the lease, and on the Raft leader the controller.
//!
//! A node founds a cluster of one, and may discard it to join another cluster. Once a cluster has a
//! second member it is *managed*: only Raft grants epochs. The caller, "the driver", then gives its
//! replica the role in each [`Action::Directive`], enforces [`Action::Lease`], and reports the
//! replica's state through [`Control::on_local`].
//!
//! Each entry point handles its event and then calls `settle`, which runs all consequences to a
//! fixed point.
//!
//! Invariants:
//! * No message is sent before the writes that it depends on are synced. The completion of a write
//!   from a discarded cluster is ignored.
//! * A process requests a lease only after its generation is committed, in an epoch granted to its
//!   node, and while its replica leads in that epoch or has just been directed to.
//! * A voter does not renew a lease whose revocation is in its log, committed or not.
//! * A member that has less of the control log than it is known to have synced is ignored, both as
//!   a voter and in elections.
//! * Directives follow only from committed state. A restarted node issues none until its generation
//!   is committed, because elections count its previous process's report until then.

mod action;
mod address_book;
mod apply;
mod consensus;
mod decide;
mod electable;
mod handover;
mod lead;
mod lineage;
mod local;
mod old_copies;
mod options;
mod receive;
mod recovery;
mod register;
mod rejoin;
mod report;
mod requests;
mod settle;
mod snapshot;
mod start;
mod synced;
mod view;
mod vote;

use std::collections::VecDeque;

use trefoil_clock::{Epoch, NodeId, Position, ShardId, SortedMap, SortedSet};
use trefoil_replication::single_leader::Acks;

use crate::controller::{Controller, Damping, Decision};
use crate::lease::LeaseHolder;
use crate::memory::Memory;
use crate::message::Message;
use crate::raft::{self, Index, Raft};
use crate::state::{ControlState, Member, PeerAddress, ResignReason, Shard};

pub use crate::event::{Event, OldCopy};
pub use crate::message::JoinRefused;
pub use crate::request::{Done, Force, Request, RequestError, RequestId};
pub use crate::state::Region;
pub use action::{Action, ControlWrite, Ticket};
pub use local::LocalReport;
pub use options::{ControlOptions, ControlStart};
pub use recovery::{Recovery, RecoveryError};
pub use snapshot::{decode as decode_state, encode as encode_state};
pub use view::ControlView;

use address_book::AddressBook;
use apply::Revocations;
use consensus::Tickets;
use electable::ElectableProposal;
use handover::PendingHandover;
use lead::Leadership;
use lineage::Lineage;
use register::Registration;
use report::Reporting;
use requests::{OutgoingRequests, Requester};
use settle::Announced;
use synced::SyncedIndexes;
use vote::Watches;

/// One node's control plane.
#[derive(Debug)]
pub struct Control {
    options: ControlOptions,
    own: Member,
    shard: ShardId,
    raft: Raft,
    tickets: Tickets,
    /// The state after applying the entries up to `applied`.
    state: ControlState,
    applied: Index,
    /// The highest log index that has been on disk since this process started.
    synced: Index,
    synced_indexes: SyncedIndexes,
    lineage: Lineage,
    /// The latest evidence of a member that runs from a copy of its directory, and its time.
    copy_seen: Option<(OldCopy, u64)>,
    /// Whether an entry or snapshot has been applied since the start or the last reset. Until then
    /// `state` may be stale. The first batch replays history, so it causes no events.
    has_applied: bool,
    /// The node is fenced or cannot read the log, and no longer takes part.
    halted: bool,
    revocations: Revocations,
    registration: Registration,
    address_book: AddressBook,
    local: LocalReport,
    memory: Memory,
    has_unread_changes: bool,
    watches: Watches,
    /// Whether this process has been a voter, or has learned that its vote is not needed.
    is_vote_decided: bool,
    /// Whether this process has been electable, or holds no data.
    was_electable: bool,
    holder: LeaseHolder,
    leadership: Leadership,
    proposal: Option<ElectableProposal>,
    handover: Option<PendingHandover>,
    requests: OutgoingRequests,
    reporting: Reporting,
    /// Present while this node leads Raft and has applied all entries of earlier terms.
    controller: Option<Controller>,
    damping: SortedMap<ShardId, Damping>,
    /// When this node last transferred Raft leadership away.
    transferred_ms: Option<u64>,
    announced: Announced,
    /// Raft's actions that have not been carried out yet.
    raft_actions: Vec<raft::Action>,
    /// Messages from this node to itself.
    inbox: VecDeque<Message>,
    decisions: Vec<Decision>,
}

impl Control {
    /// Handles a datagram that the transport has authenticated.
    pub fn on_datagram(
        &mut self,
        now_ms: u64,
        from: &PeerAddress,
        bytes: &[u8],
        out: &mut Vec<Action>,
    ) {
        if !self.halted {
            self.receive(now_ms, from, bytes, out);
            self.settle(now_ms, out);
        }
    }

    /// Reports that the [`Action::Persist`] with this ticket is synced, and all earlier ones too.
    pub fn on_persisted(&mut self, now_ms: u64, ticket: Ticket, out: &mut Vec<Action>) {
        if !self.halted
            && let Some(ticket) = self.tickets.of_raft(ticket)
        {
            self.raft.on_persisted(now_ms, ticket, &mut self.raft_actions);
            self.synced = self.synced.max(self.raft.durable());
            self.settle(now_ms, out);
        }
    }

    /// Runs the timers. Call it when [`Control::deadline`] has passed.
    pub fn on_timeout(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if !self.halted {
            self.raft.on_timeout(now_ms, &mut self.raft_actions);
            self.settle(now_ms, out);
        }
    }

    /// Takes the replica's current state.
    pub fn on_local(&mut self, now_ms: u64, report: LocalReport, out: &mut Vec<Action>) {
        self.local = report;
        self.settle(now_ms, out);
    }

    /// Takes the size of this node's data and its limit, also while the node is alone.
    pub fn set_memory(&mut self, memory: Memory) {
        self.memory = memory;
    }

    /// Takes whether the changes feed still needs this shard's log, which delays the shard's
    /// removal.
    pub fn set_unread_changes(&mut self, has_unread_changes: bool) {
        self.has_unread_changes = has_unread_changes;
    }

    /// Reports that `node` has closed its last connection to this one. The kernel does that at once
    /// for a process that has died, so a leader's failure need not wait for the timeout.
    pub fn on_disconnected(&mut self, now_ms: u64, node: NodeId, out: &mut Vec<Action>) {
        self.suspect(node);
        self.settle(now_ms, out);
    }

    /// How long the control log's sync in progress has taken so far.
    #[must_use]
    pub fn unsynced_ms(&self, now_ms: u64) -> u64 {
        // Raft is not told of the syncs that end after a halt.
        if self.halted { 0 } else { self.raft.unsynced_ms(now_ms) }
    }

    /// Proposes a new electable set and rule, as the leader of `epoch`. [`Action::Electable`]
    /// reports the commit. A new proposal replaces one that is pending.
    pub fn propose_electable(
        &mut self,
        now_ms: u64,
        epoch: Epoch,
        electable: SortedSet<NodeId>,
        acks: Acks,
        out: &mut Vec<Action>,
    ) {
        self.set_proposal(ElectableProposal::new(now_ms, epoch, electable, acks));
        self.settle(now_ms, out);
    }

    /// Records the epoch that the only member of an unmanaged cluster is about to start.
    pub fn advance(&mut self, now_ms: u64, epoch: Epoch, out: &mut Vec<Action>) {
        self.leadership.advance_to(epoch);
        self.settle(now_ms, out);
    }

    /// Sends a request to the Raft leader. [`Action::Answer`] carries the result.
    pub fn request(&mut self, now_ms: u64, request: Request, out: &mut Vec<Action>) -> RequestId {
        let id = self.send_request(now_ms, request, Requester::Driver);
        self.settle(now_ms, out);
        id
    }

    /// Gives up the lease of `epoch`. The caller must never acknowledge another write in that
    /// epoch, and `end` is the end of its log. The resignation is repeated until the epoch is
    /// revoked.
    pub fn resign(
        &mut self,
        now_ms: u64,
        epoch: Epoch,
        end: Position,
        to: Option<NodeId>,
        reason: ResignReason,
        out: &mut Vec<Action>,
    ) {
        self.resign_epoch(now_ms, epoch, end, to, reason);
        self.settle(now_ms, out);
    }

    /// Reports that a handover has failed, and that this node continues to lead.
    pub fn keep_leading(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        self.abandon_handover(out);
        self.settle(now_ms, out);
    }

    /// Sets the number of automatic failovers per minute that are not delayed; 0 for no limit.
    pub fn limit_failovers(&mut self, now_ms: u64, free: usize, out: &mut Vec<Action>) {
        if self.options.controller.flaps_free != free {
            self.options.controller.flaps_free = free;
            self.settle(now_ms, out);
        }
    }

    /// The committed state that this node has applied.
    #[must_use]
    pub fn state(&self) -> &ControlState {
        &self.state
    }

    /// This node's shard. A node that was removed keeps its last one.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The last entry that [`Control::state`] includes.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    fn damped_until_ms(&self, now_ms: u64) -> Option<u64> {
        self.damping.get(&self.shard)?.held_until_ms(now_ms, &self.options.controller)
    }

    /// The state of this node's shard, if it is known.
    fn own_shard(&self) -> Option<&Shard> {
        self.state.shards.get(&self.shard)
    }

    /// The epoch of this node's shard; 0 if it is not known.
    fn epoch(&self) -> Epoch {
        self.own_shard().map_or(Epoch::default(), |shard| shard.epoch)
    }
}
