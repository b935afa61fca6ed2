//! The protocol behind P17: each partition has one primary, which runs its conditional commands.
//!
//! This is Multi-Paxos on top of the replication links, with one difference: a primary applies a
//! command *before* a majority has it. Its record is *provisional* until then, and a successor that
//! lacks the record makes it *void*.
//!
//! | File | Decides |
//! |---|---|
//! | `candidate`, `relay` | Which node should be the primary. Safety never depends on that. |
//! | `majority_home` | What regions need to vote for a primary, and to confirm its replies. |
//! | `election` | When a candidate has won (phase 1), and may begin its term. |
//! | `lineage` | Which records of earlier terms are valid. |
//! | `catalog` | How claims and lineages are stored, and what follows when they change. |
//! | `takeover` | Whether an arriving record is applied, skipped or delayed. |
//! | `confirmation` | When a record is final (phase 2), and which keys are *tainted*. |
//! | `correction`, `transfer` | How a tainted key gets a clean state, and does not spread. |
//!
//! [`Primaries`] does no I/O and reads no clock. It edits the store's
//! [`WriteList`](trefoil_store::crdt::WriteList), and returns what the driver has to log or send.
//!
//! P17 follows from four invariants, which `enumeration` checks on this code:
//!
//! 1. **A confirmed record is valid in every later lineage.** The majority that confirmed it and
//!    the one that elects a successor share a replica. That replica had the record before it knew
//!    the claim, or its acknowledgement would not have counted. So its barrier response has it.
//! 2. **A term begins on exactly the valid records before it.** A candidate includes all that it
//!    has applied, and does not begin while it has a tainted key or part of a record.
//! 3. **A record has one fate in all its partitions.** It is delivered and logged as a unit, and
//!    partitions that have shared a primary get their next one in a single record.
//! 4. **Any majority has a clean copy of every key,** because the one that elected the primary has
//!    one on each replica. Only this invariant depends on a timeout; see `takeover`. Without it, a
//!    partition waits for a replica that is away, but no command gets a wrong result.

mod candidate;
mod catalog;
mod confirmation;
mod correction;
mod election;
#[cfg(test)]
mod enumeration;
mod lineage;
mod majority_home;
mod relay;
mod takeover;
mod transfer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::{Lsn, RegionId, ShardId, Shards, SortedMap, VersionVector};
use trefoil_store::crdt::Terms;

use super::{Membership, Watermarks};
pub use catalog::claim_entry;
use catalog::{Claim, Decisions};
pub use confirmation::LocalRecords;
use confirmation::Partial;
pub use correction::Correction;
use election::Election;
use takeover::Takeover;
pub use takeover::{Admitted, Arrival};
pub use transfer::{Screened, Transferred};

/// One uninterrupted period in which this node is the primary of a command's partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Term {
    /// The partitions.
    pub shards: Shards,
    /// A partition whose term has a higher number was lost and won again since.
    number: u32,
}

/// Where a conditional command runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PrimaryRoute {
    /// On this node. Its reply waits for [`Primaries::confirmed`].
    Local(Term),
    /// Unknown until an election on this node has finished, or until the partitions agree on a
    /// node.
    Electing,
    /// On this peer, which is the primary or the next candidate.
    Remote(RegionId),
    /// On this peer, or on the primary if the peer still reaches it; see [`Primaries::relay`].
    Relay(RegionId),
    /// No replica of the partition is reachable.
    Unreachable,
}

/// What the driver does after [`Primaries::on_timeout`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PrimaryAction {
    /// Log a [`claim_entry`] for each partition in one record. Then call [`Primaries::on_catalog`]
    /// and [`Primaries::on_claimed`].
    Claim(Shards),
    /// Log [`Primaries::lineages`] in one record. Then call [`Primaries::on_catalog`] and
    /// [`Primaries::on_begun`].
    Begin(Shards),
    /// Run the sender, because a read barrier was requested.
    Send,
    /// Retry the waiting commands, because an election has ended.
    Resume,
}

/// What a node knows of its cluster at one moment.
#[derive(Clone, Copy)]
pub struct PrimaryView<'v> {
    /// The member table.
    pub members: &'v Membership,
    /// The peers' progress.
    pub marks: &'v Watermarks,
    /// The monotonic clock.
    pub steady_ms: u64,
}

/// The fields of a message that say whether its acknowledgement confirms records.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Vote {
    /// The digest of the claims that the sender knows.
    pub(super) digest: u64,
    /// The partitions in which it has tainted keys.
    pub(super) tainted: Shards,
}

#[derive(Clone, Copy)]
struct LastMessage {
    vote: Vote,
    at_ms: u64,
}

/// One node's view of all partitions' primaries, and its own elections and terms.
#[derive(Clone, Default)]
pub struct Primaries {
    decisions: Decisions,
    peers: SortedMap<RegionId, LastMessage>,
    elections: SortedMap<ShardId, Election>,
    /// By how much each peer's clock was ahead of this node's. It outlasts the link, because a
    /// failed primary has none.
    clock_leads_ms: SortedMap<RegionId, u64>,
    /// The number of each current term. This node has the newest claim on these partitions, and
    /// none of them has an election.
    terms: SortedMap<ShardId, u32>,
    terms_begun: u32,
    /// The claim of this node's last term in each partition, which may have ended.
    won: Terms,
    /// The partitions with a term that are not moving away.
    active: Shards,
    /// See [`Watermarks::step_downs`].
    step_downs: Arc<AtomicU64>,
    /// The candidate that this region has voted for, while there is a majority rule.
    voted: Option<RegionId>,
    /// While a planned failover stops that home's commands, the last local write before it.
    suspended_after: Option<Lsn>,
    /// This node cannot run writes, and leaves them to others.
    pub is_stalled: bool,
    /// The partitions that had tainted keys when this core last saw the list of writes.
    tainted: Shards,
    partial: Option<Partial>,
    /// The digest of the claims under which some partitions have been undecided, and since when.
    undecided_since: Option<(u64, u64)>,
    takeover: Takeover,
    /// The requests for tainted keys.
    pub correction: Correction,
    /// The own records of the peers whose state transfers have had to wait.
    held_transfers: VersionVector,
}

impl Primaries {
    pub(super) fn new(marks: &Watermarks) -> Primaries {
        Primaries { step_downs: Arc::clone(&marks.step_downs), ..Primaries::default() }
    }

    /// Starts an epoch. The driver then calls [`Primaries::on_catalog`]: as a follower, this node
    /// has listed writes without judging them, and its log may have been replaced.
    pub(super) fn begin_epoch(&mut self) {
        self.step_down(Shards::ALL);
        self.decisions.forget_lineages();
        self.voted = None;
        self.suspended_after = None;
        self.partial = None;
        self.takeover = Takeover::default();
        self.correction = Correction::default();
        self.held_transfers = VersionVector::default();
    }

    /// The fields for outgoing messages.
    pub(super) fn vote(&self) -> Vote {
        Vote { digest: self.decisions.digest, tainted: self.tainted }
    }

    /// Takes the fields of a message. Returns whether it may confirm writes even if it does not
    /// advance the ordinary write quorum.
    pub(super) fn on_message(&mut self, steady_ms: u64, peer: RegionId, vote: Vote) -> bool {
        let agreement = Vote { digest: self.decisions.digest, tainted: Shards::NONE };
        let had_dissent = self.peers.values().any(|last| last.vote != agreement);
        self.peers.insert(peer, LastMessage { vote, at_ms: steady_ms });
        had_dissent && !self.terms.is_empty()
    }

    /// The link from `peer` has shown that it has these records.
    pub fn on_peer_clock(&mut self, peer: RegionId, clock: &VersionVector) {
        self.correction.on_peer_clock(peer, clock);
        if !self.decisions.contested.is_empty() {
            self.takeover.on_peer_clock(peer, clock);
        }
    }

    fn step_down(&mut self, partitions: Shards) {
        self.elections.retain(|partition, _| !partitions.has(*partition));
        self.terms.retain(|partition, _| !partitions.has(*partition));
        self.set_active(self.active.without(partitions));
    }

    fn set_active(&mut self, active: Shards) {
        if !active.includes(self.active) {
            self.step_downs.fetch_add(1, Ordering::Release);
        }
        self.active = active;
    }

    /// Whether `term` has lasted until now.
    #[must_use]
    pub fn is_current(&self, term: Term) -> bool {
        let has_lasted =
            |partition| self.terms.get(&partition).is_some_and(|it| *it <= term.number);
        (term.number == self.terms_begun && self.active.includes(term.shards))
            || term.shards.iter().all(has_lasted)
    }

    /// The terms that the writes of a conditional command carry.
    #[must_use]
    pub fn won(&self) -> Terms {
        Arc::clone(&self.won)
    }

    /// Whether clients that blocked during `term` may still be served here.
    #[must_use]
    pub fn is_active(&self, term: Term) -> bool {
        self.active.includes(term.shards) && self.is_current(term)
    }

    /// The partitions of which this node is the primary.
    #[must_use]
    pub fn active(&self) -> Shards {
        self.active
    }

    fn claim(&self, partition: ShardId) -> Option<&Claim> {
        self.decisions.claims.get(&partition)
    }

    pub(super) fn validate(&self, own: RegionId) {
        for partition in self.terms.keys() {
            assert_eq!(self.claim(*partition).map(|it| it.node), Some(own), "a term has a claim");
            assert!(!self.decisions.contested.has(*partition), "a term has a lineage");
            assert!(!self.elections.contains_key(partition), "a primary is not a candidate");
        }
        assert!(self.active.iter().all(|it| self.terms.contains_key(&it)), "only terms are active");
    }
}
