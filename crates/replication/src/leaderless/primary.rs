//! Elects a primary for each partition, which runs the partition's conditional commands.
//!
//! This is Multi-Paxos on top of the existing quorums. A *claim* is a last-writer-wins entry in the
//! replicated catalog, and plays the part of a ballot:
//!
//! 1. A candidate logs its claim. Each peer that acknowledges it is then sent a read barrier. The
//!    candidate has won once a majority has answered (phase 1). Its term begins with a record that
//!    ends the earlier terms at the records that it has, and voids the rest (ADR 76).
//! 2. Every message carries a digest of its sender's claims. A conditional write counts only the
//!    acknowledgements whose digest equals the primary's own (phase 2).
//!
//! While every node stores every partition, all partitions prefer the same node, so that a command
//! may span them. Their claims are then one record, and so are the starts of their terms.
//!
//! Invariant: a term begins with all writes confirmed in earlier terms. The two majorities share a
//! replica, which either acknowledged the write before the claim, and so includes it in its barrier
//! response, or afterwards, with a digest that doesn't count. No timeout affects this.

mod relay;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Lsn, RegionId, ShardId, Shards, SortedMap, SortedSet};
use trefoil_store::crdt::Terms;

use super::watermarks::{PeerMarks, Reached};
use super::{Membership, Watermarks, majority};
use crate::multi_leader::SKEW_MS_MAX;

/// A node that has missed two heartbeats is no candidate, even if its link is still open.
const SILENT_MS: u64 = 2_500;
/// The same for a claimant that sends frequent heartbeats.
const CLAIMANT_SILENT_MS: u64 = 1_100;
/// A candidate gives the previous primary this long to reconnect, or to finish its commands.
const GRACE_MS: u64 = 300;
/// A candidate waits this long for the missing parts of a record, or for another's election to end.
const UNDECIDED_MS: u64 = 1_500;

/// A node's claim to be a partition's primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    /// The claiming node.
    pub node: RegionId,
    /// Distinguishes the node's claims on one partition.
    pub nonce: u64,
    /// The record that made the claim. It orders the terms of a partition.
    pub dot: Dot,
}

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
    /// Log claims, then call [`Primaries::on_claims`] and [`Primaries::on_claimed`].
    Claim(Shards),
    /// Log the start of these terms, and call [`Primaries::on_begun`] if that was possible.
    Begin {
        /// The partitions whose elections are won.
        shards: Shards,
        /// Records that lack a part will not become complete.
        is_overdue: bool,
    },
    /// Run the sender, because a read barrier was requested.
    Send,
    /// Retry the waiting commands, because an election has ended.
    Resume,
}

/// The inputs that decide which node should be primary.
#[derive(Clone, Copy)]
pub struct PrimaryView<'v> {
    /// The member table.
    pub members: &'v Membership,
    /// The peers' progress.
    pub marks: &'v Watermarks,
    /// The monotonic clock.
    pub steady_ms: u64,
}

enum Election {
    /// Like Raft's pre-vote: a stale or isolated node must not depose a working primary.
    Probing { barrier: u64, until_ms: u64 },
    /// Waiting for a majority to acknowledge the claim.
    Claimed { lsn: Lsn },
    /// From `from_ms` on, each peer that has the claim gets a barrier.
    CatchingUp { lsn: Lsn, from_ms: u64, barriers: SortedMap<RegionId, u64> },
    /// A majority has answered those barriers.
    Won { at_ms: u64 },
}

#[derive(Clone, Copy)]
struct LastMessage {
    digest: u64,
    at_ms: u64,
}

/// One node's view of all partitions' primaries, and its own elections and terms.
#[derive(Default)]
pub struct Primaries {
    claims: SortedMap<ShardId, Claim>,
    /// The node with the newest claim.
    last_claimant: Option<RegionId>,
    /// The catalog version of `claims`.
    version: u64,
    digest: u64,
    peers: SortedMap<RegionId, LastMessage>,
    elections: SortedMap<ShardId, Election>,
    /// By how much each peer's clock was ahead of this node's, at most [`SKEW_MS_MAX`]. It outlasts
    /// the link, because a failed primary has none.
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
    /// The nodes that have a claim.
    claimants: SortedSet<RegionId>,
    /// This node cannot run writes, and leaves them to others.
    pub is_stalled: bool,
    /// This node has a key with a void record, so it confirms no record for others.
    pub is_tainted: bool,
    /// The digest of the claims under which some partitions have been undecided, and since when.
    undecided_since: Option<(u64, u64)>,
}

impl Primaries {
    pub(super) fn new(marks: &Watermarks) -> Primaries {
        Primaries { step_downs: Arc::clone(&marks.step_downs), ..Primaries::default() }
    }

    /// The catalog version last passed to [`Primaries::on_claims`].
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Whether `node` has to send frequent heartbeats.
    pub(super) fn is_watched_closely(&self, node: RegionId) -> bool {
        self.claimants.contains(&node)
    }

    /// The digest for outgoing messages.
    pub(super) fn digest(&self) -> u64 {
        if self.is_tainted { !self.digest } else { self.digest }
    }

    /// Adopts the catalog's claims. This must precede any acknowledgement of their records.
    pub fn on_claims(&mut self, version: u64, claims: SortedMap<ShardId, Claim>) {
        self.step_down(
            Shards::ALL.iter().filter(|it| claims.get(it) != self.claims.get(it)).collect(),
        );
        let words = claims
            .iter()
            .flat_map(|(partition, it)| [partition.0.into(), it.node.0.into(), it.nonce]);
        // Each step is a bijection, so tables that differ in one word never collide.
        self.digest = words.fold(0, |digest: u64, word| {
            (digest ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
        });
        self.last_claimant = claims.values().max_by_key(|it| it.nonce).map(|it| it.node);
        self.claimants = claims.values().map(|it| it.node).collect();
        self.version = version;
        self.claims = claims;
    }

    /// This node's claims were logged at `lsn`.
    pub fn on_claimed(&mut self, partitions: Shards, lsn: Lsn) {
        debug_assert!(
            partitions
                .iter()
                .all(|it| self.claims.contains_key(&it) && !self.terms.contains_key(&it)),
            "a claim is adopted, and ends the previous term, before its election"
        );
        self.elections
            .extend(partitions.iter().map(|partition| (partition, Election::Claimed { lsn })));
    }

    /// The start of this node's terms in `partitions` was logged.
    pub fn on_begun(&mut self, view: PrimaryView<'_>, partitions: Shards) {
        for partition in partitions.iter() {
            if let Some(Election::Won { .. }) = self.elections.remove(&partition) {
                debug_assert_eq!(
                    self.claims[&partition].node,
                    view.members.own(),
                    "only the newest claimant becomes the primary"
                );
                self.terms_begun += 1;
                self.terms.insert(partition, self.terms_begun);
                Arc::make_mut(&mut self.won).insert(partition, self.claims[&partition].dot);
            }
        }
        self.update_active(view);
    }

    fn update_active(&mut self, view: PrimaryView<'_>) {
        let is_own =
            |partition: &ShardId| self.candidate(view, *partition) == Some(view.members.own());
        self.set_active(self.terms.keys().copied().filter(is_own).collect());
    }

    /// Takes the partitions whose provisional records wait for a new term. Replies wait for those
    /// records, so the candidate does not wait for a command. Returns whether it starts elections.
    pub fn on_undecided(
        &mut self,
        view: PrimaryView<'_>,
        partitions: Shards,
        out: &mut Vec<PrimaryAction>,
    ) -> bool {
        let since = self.undecided_since.filter(|(digest, _)| *digest == self.digest);
        let since = since.unwrap_or((self.digest, view.steady_ms));
        self.undecided_since = (!partitions.is_empty()).then_some(since);
        let is_own =
            |partition: &ShardId| self.candidate(view, *partition) == Some(view.members.own());
        let own: Shards = partitions.iter().filter(is_own).collect();
        if own.is_empty() || self.is_electing() || view.steady_ms < since.1 + UNDECIDED_MS {
            return false;
        }
        self.step_down(elected_with(view, own));
        self.start_elections(view, own, out);
        true
    }

    pub(super) fn step_down(&mut self, partitions: Shards) {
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

    /// Records a message's digest. Returns whether it may confirm writes even if it does not
    /// advance the ordinary write quorum.
    pub(super) fn on_message(&mut self, steady_ms: u64, peer: RegionId, digest: u64) -> bool {
        let had_dissent = self.peers.values().any(|last| last.digest != self.digest);
        self.peers.insert(peer, LastMessage { digest, at_ms: steady_ms });
        had_dissent && !self.terms.is_empty()
    }

    /// Takes the measured lead of a peer's clock, which is negative if it is behind.
    pub fn on_clock_lead(&mut self, peer: RegionId, lead_ms: i64) {
        self.clock_leads_ms.insert(peer, u64::try_from(lead_ms).unwrap_or(0).min(SKEW_MS_MAX));
    }

    /// How long this node's clock needs to reach the time that an earlier primary's shows now. If
    /// a term began sooner, a key that had expired for that primary could reappear, and the
    /// timestamp of its unconfirmed command on several partitions, which has no term, could win.
    fn clock_lag_ms(&self, marks: &Watermarks) -> u64 {
        let leads = marks.peers().filter_map(|peer| self.clock_leads_ms.get(&peer.id).copied());
        leads.max().filter(|_| !is_planted(Defect::ClockLeadIgnored)).unwrap_or(0)
    }

    /// Routes a conditional command, and starts elections if this node is the candidate. Several
    /// `partitions` must have the same candidate, as they do if the data is fully replicated.
    pub fn on_command(
        &mut self,
        view: PrimaryView<'_>,
        partitions: Shards,
        out: &mut Vec<PrimaryAction>,
    ) -> PrimaryRoute {
        let own = view.members.own();
        let Some(first) =
            partitions.iter().next().and_then(|partition| self.candidate(view, partition))
        else {
            return PrimaryRoute::Unreachable;
        };
        let unsure = partitions.without(self.partitions_that_follow(view, first));
        let mut others = partitions.iter().skip(1).filter(|partition| unsure.has(*partition));
        if !unsure.is_empty()
            && others.any(|partition| self.candidate(view, partition) != Some(first))
        {
            return PrimaryRoute::Electing;
        }
        if first != own {
            return PrimaryRoute::Remote(first);
        }
        let term = Term { shards: partitions, number: self.terms_begun };
        if self.is_current(term) {
            return PrimaryRoute::Local(term);
        }
        self.start_elections(view, partitions, out);
        PrimaryRoute::Electing
    }

    fn start_elections(
        &mut self,
        view: PrimaryView<'_>,
        partitions: Shards,
        out: &mut Vec<PrimaryAction>,
    ) {
        let own = Some(view.members.own());
        for partition in elected_with(view, partitions).iter() {
            if !self.terms.contains_key(&partition) && self.candidate(view, partition) == own {
                self.start_election(view, partition, out);
            }
        }
    }

    /// Partitions whose candidate is certain to be `node`, given that it is the candidate of any
    /// partition.
    fn partitions_that_follow(&self, view: PrimaryView<'_>, node: RegionId) -> Shards {
        let PrimaryView { members, marks, .. } = view;
        let (served, is_stalled) = match node == members.own() {
            true => (marks.served(), self.is_stalled),
            false => (marks.served_by(node), marks.is_stalled(node)),
        };
        match self.last_claimant == Some(node) && !is_stalled && members.is_fully_replicated() {
            true => served.among(members.shards_of(node)),
            false => Shards::NONE,
        }
    }

    fn start_election(
        &mut self,
        view: PrimaryView<'_>,
        partition: ShardId,
        out: &mut Vec<PrimaryAction>,
    ) {
        self.elections.entry(partition).or_insert_with(|| {
            let mut until_ms = view.steady_ms;
            if let Some(claim) = self.claims.get(&partition) {
                // This node may not have reached the claimant since its own start.
                self.clock_leads_ms.entry(claim.node).or_insert(SKEW_MS_MAX);
                until_ms = until_ms.saturating_add(GRACE_MS);
            }
            Election::Probing { barrier: request_barrier(view.marks, partition, out), until_ms }
        });
    }

    /// Whether `term` has lasted until now.
    #[must_use]
    pub fn is_current(&self, term: Term) -> bool {
        let has_lasted =
            |partition| self.terms.get(&partition).is_some_and(|it| *it <= term.number);
        (term.number == self.terms_begun && self.active.includes(term.shards))
            || term.shards.iter().all(has_lasted)
    }

    fn candidate(&self, view: PrimaryView<'_>, partition: ShardId) -> Option<RegionId> {
        self.preferred_node(view, partition, Shards::NONE)
    }

    /// Among the nodes that serve `partition` and `others`: the claimant of `partition` while it is
    /// usable, or else the first usable node in order of preference. A stalled node is the last
    /// resort.
    #[must_use]
    pub fn preferred_node(
        &self,
        view: PrimaryView<'_>,
        partition: ShardId,
        others: Shards,
    ) -> Option<RegionId> {
        let PrimaryView { members, marks, steady_ms, .. } = view;
        let served_by =
            |node| if node == members.own() { marks.served() } else { marks.served_by(node) };
        let serves = |node| served_by(node).has(partition);
        let is_alive = |node| {
            let limit_ms =
                if self.is_watched_closely(node) { CLAIMANT_SILENT_MS } else { SILENT_MS };
            let is_recent = |last: &LastMessage| steady_ms.saturating_sub(last.at_ms) < limit_ms;
            marks.peer(node).is_some_and(|it| it.is_up())
                && self.peers.get(&node).is_some_and(is_recent)
        };
        let is_leaving = |node| {
            !members.shards_of(node).has(partition) && members.replicas_of(partition).all(serves)
        };
        let is_usable = |&node: &RegionId| {
            served_by(node).includes(others.with(partition.into()))
                && !is_leaving(node)
                && (node == members.own() || is_alive(node))
        };
        let first = |is_fit: &dyn Fn(&RegionId) -> bool| {
            if members.is_fully_replicated() {
                // The partitions can agree only on a node that has finished copying them all.
                let needed = if members.copies().is_some() { Shards::DATA } else { Shards::NONE };
                let fit = || self.last_claimant.into_iter().chain(members.all()).filter(is_fit);
                return fit().find(|it| served_by(*it).includes(needed)).or_else(|| fit().next());
            }
            let claimant = self.claims.get(&partition).map(|claim| claim.node);
            claimant
                .filter(is_fit)
                .or_else(|| members.serving_order(partition).chain(members.all()).find(is_fit))
        };
        let is_stalled =
            |node| if node == members.own() { self.is_stalled } else { marks.is_stalled(node) };
        first(&|node| is_usable(node) && !is_stalled(*node)).or_else(|| first(&is_usable))
    }

    /// Whether an election is running. Barriers then go to all peers.
    #[must_use]
    pub fn is_electing(&self) -> bool {
        !self.elections.is_empty()
    }

    /// Advances the elections. Called periodically, and after each message during an election.
    pub fn on_timeout(&mut self, view: PrimaryView<'_>, out: &mut Vec<PrimaryAction>) {
        let own = Some(view.members.own());
        let (mut probing, mut ready, mut won) = (Shards::NONE, Shards::NONE, Shards::NONE);
        let mut is_overdue = false;
        for (partition, mut election) in std::mem::take(&mut self.elections) {
            if self.candidate(view, partition) != own {
                out.push(PrimaryAction::Resume);
                continue;
            }
            self.advance(view, partition, &mut election, out);
            match election {
                Election::Probing { barrier, until_ms } => {
                    probing = probing.with(partition.into());
                    let answered =
                        view.marks.answered(majority(view.marks.replicas()), partition.into());
                    if view.steady_ms >= until_ms && answered >= barrier {
                        ready = ready.with(partition.into());
                    }
                }
                Election::Won { at_ms } => {
                    won = won.with(partition.into());
                    is_overdue |= view.steady_ms >= at_ms.saturating_add(UNDECIDED_MS);
                }
                Election::Claimed { .. } | Election::CatchingUp { .. } => {}
            }
            self.elections.insert(partition, election);
        }
        if !ready.is_empty() && ready.includes(elected_with(view, ready).among(probing)) {
            out.push(PrimaryAction::Claim(ready));
        }
        let electing: Shards = self.elections.keys().copied().collect();
        if !won.is_empty() && won.includes(elected_with(view, won).among(electing)) {
            out.push(PrimaryAction::Begin { shards: won, is_overdue });
        }
        self.update_active(view);
    }

    /// Advances an election whose claim is logged.
    fn advance(
        &self,
        view: PrimaryView<'_>,
        partition: ShardId,
        election: &mut Election,
        out: &mut Vec<PrimaryAction>,
    ) {
        let PrimaryView { marks, steady_ms, .. } = view;
        let size = majority(marks.replicas());
        if let Election::Claimed { lsn } = *election
            && marks.held(size, partition.into()) >= lsn
        {
            let from_ms = steady_ms.saturating_add(self.clock_lag_ms(marks));
            *election = Election::CatchingUp { lsn, from_ms, barriers: SortedMap::new() };
        }
        let Election::CatchingUp { lsn, from_ms, barriers } = election else { return };
        if steady_ms < *from_ms {
            return;
        }
        for peer in marks.peers().filter(|peer| peer.held(partition) >= Some(lsn.0)) {
            barriers.entry(peer.id).or_insert_with(|| request_barrier(marks, partition, out));
        }
        let has_answered =
            |peer| barriers.get(&peer).is_some_and(|it| marks.answered_by(peer) >= *it);
        let answers = |peer: &PeerMarks| Reached::everywhere(has_answered(peer.id).into());
        if marks.intact_responses(size, partition.into(), answers) > 0 {
            *election = Election::Won { at_ms: steady_ms };
        }
    }

    /// [`Primaries::agreed`] during a term. `None` once the term is over: the outcome of its
    /// waiting commands is then unknown.
    #[must_use]
    pub fn confirmed(&self, marks: &Watermarks, term: Term) -> Option<Lsn> {
        self.is_current(term).then(|| self.agreed(marks, term.shards))
    }

    /// The LSN that a majority has acknowledged without knowing a later claim than this node.
    #[must_use]
    pub fn agreed(&self, marks: &Watermarks, partitions: Shards) -> Lsn {
        let agrees = |peer| self.peers.get(&peer).is_some_and(|last| last.digest == self.digest);
        Lsn(marks.intact_value(majority(marks.replicas()), partitions, |peer| {
            if agrees(peer.id) { peer.acknowledged() } else { Reached::default() }
        }))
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

    pub(super) fn validate(&self, own: RegionId) {
        for partition in self.terms.keys() {
            assert_eq!(
                self.claims.get(partition).map(|it| it.node),
                Some(own),
                "a term has a claim"
            );
            assert!(!self.elections.contains_key(partition), "a primary is not a candidate");
        }
        assert!(self.active.iter().all(|it| self.terms.contains_key(&it)), "only terms are active");
    }
}

/// The partitions that are won together with `partitions`. A command may span those that share a
/// primary, so one record must decide about all of them.
fn elected_with(view: PrimaryView<'_>, partitions: Shards) -> Shards {
    let is_shared = view.members.copies().is_some() && view.members.is_fully_replicated();
    if is_shared { Shards::DATA } else { partitions }
}

fn request_barrier(marks: &Watermarks, partition: ShardId, out: &mut Vec<PrimaryAction>) -> u64 {
    out.push(PrimaryAction::Send);
    marks.barriers.request(majority(marks.replicas()) as u8, partition.into()).0
}
