//! Replication status that the peer thread publishes for workers, commands and metrics.
//!
//! Invariants: `remote` never decreases within an epoch, and is `Lsn::MAX` exactly when no
//! acknowledgements are required; a reply is sent only when both `remote` and the local log cover
//! the records that it depends on.

pub(crate) mod follower;
mod lag;
mod order;
pub mod testing;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{
    ClusterId, Epoch, EpochEntry, EpochTable, Identity, Lsn, NodeId, Position, SortedMap,
};
use trefoil_replication::multi_leader::SKEW_MS_MAX;

use crate::storage::wal::Stop;
use crate::topology::SharedTopology;

pub use follower::{
    FollowerDetails, FollowerRow, FollowerState, LeaderLink, LinkState, LinkStats, SyncProgress,
};
pub use lag::{LAG_CHANNEL, LagChange, LagEvent, LagKind, LagMonitor};
pub use order::{PeerCommand, PeerCommands};

/// A node's role in single-leader replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Role {
    /// It assigns LSNs and acknowledges writes.
    Leading = 0,
    /// It crashed as the leader and is fetching missing records from its followers.
    Recovering = 1,
    /// It replicates a leader's log.
    Following = 2,
    /// It is (re)loading its data: from disk, or from a leader's snapshot.
    Loading = 3,
    /// It has seen a newer epoch, and serves nothing until it is given a leader.
    Deposed = 4,
}

impl Role {
    const ALL: [Role; 5] =
        [Role::Leading, Role::Recovering, Role::Following, Role::Loading, Role::Deposed];

    /// How to close the log in this role. A recovering node may lack its own records, and a deposed
    /// one must not resume leading after a restart.
    #[must_use]
    pub fn stop(self) -> Stop {
        match self {
            Role::Leading | Role::Following => Stop::Clean,
            Role::Recovering | Role::Loading | Role::Deposed => Stop::Unproven,
        }
    }

    /// The name in REPLICATION PROMISE and the metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Role::Leading => "leader",
            Role::Recovering => "recovering",
            Role::Following => "follower",
            Role::Loading => "loading",
            Role::Deposed => "deposed",
        }
    }
}

/// The node's role, commit positions and links.
pub struct Replication {
    role: AtomicU8,
    /// Counts changes of the role.
    role_generation: AtomicU64,
    /// The role generation and commit position at the last voluntary resignation. Replies up to
    /// that position may still be sent afterward.
    parting: Mutex<(u64, Lsn)>,
    /// A follower's data is known to be committed, so it may be read.
    ready: AtomicBool,
    /// The last record that clients may have seen before reads were last suspended.
    shown: AtomicU64,
    /// Replies wait for followers.
    gates: AtomicBool,
    /// Too few followers are attached, so writes are refused.
    blocked: AtomicBool,
    /// Too few followers are attached, and the policy lets the leader commit without them.
    degraded: AtomicBool,
    remote: AtomicU64,
    commit: AtomicU64,
    /// The leader's clock as this follower knows it, in Unix milliseconds. It decides when keys
    /// expire.
    stream_ms: AtomicU64,
    /// A leader has sent its time, so stamps, which can be in the future, no longer count.
    has_leader_time: AtomicBool,
    /// The send time of the newest probe whose answer is applied, on the monotonic clock. Used
    /// for `bounded` reads.
    fresh_at_ms: AtomicU64,
    /// The newest record that a WAITAOF has wanted on the followers' disks.
    pub sync_wanted: AtomicU64,
    /// The newest record that a WAIT has waited for.
    pub acks_wanted: AtomicU64,
    /// Replies abandoned because their outcome is unknown.
    pub unknown: AtomicU64,
    /// Lost replies to forwarded commands that were found in a leader's log.
    pub recovered: AtomicU64,
    /// Blocked pops that were sent again after the loss of their primary.
    pub resumed_pops: AtomicU64,
    /// Connections that were closed instead of getting the error of an outage.
    pub outage_disconnections: AtomicU64,
    /// Writes that were acknowledged while degraded.
    pub degraded_acks: AtomicU64,
    /// Diverged archives written that may hold acknowledged writes.
    pub lossy_archives: AtomicU64,
    /// The latest leader lacks records of this node in an epoch that both know. No election
    /// explains that, so they may have been acknowledged.
    pub(crate) is_cut_by_rollback: AtomicBool,
    /// Full syncs started.
    pub full_syncs: AtomicU64,
    /// Times that a follower resumed from its own log.
    pub partial_syncs: AtomicU64,
    /// Times that a follower could not resume, because the log lacked the records that it needed.
    pub refused_partial_syncs: AtomicU64,
    /// Times that a follower's lag went above a limit.
    pub lag_alerts: AtomicU64,
    /// See [`Replication::changes`].
    changes: AtomicU64,
    /// Whether a command is waiting for a change.
    expects_change: AtomicBool,
    configuration: AtomicU64,
    /// The configuration version that the peer thread has applied, or `u64::MAX` if there is no
    /// peer thread.
    configured: AtomicU64,
    /// The record before the first one that the log still holds, for INFO.
    log_floor: AtomicU64,
    /// Counts updates of the epoch table and the leader link.
    version: AtomicU64,
    state: Mutex<State>,
    topology: Arc<SharedTopology>,
    /// The peer port, or 0 if there is none.
    pub peer_port: AtomicU16,
    /// Divides the sizes of replication windows and messages by this power of two. Only the
    /// simulator sets it.
    pub transfer_shift: AtomicU8,
    /// Commands for the peer thread.
    pub orders: PeerCommands,
}

struct State {
    identity: Identity,
    epochs: EpochTable,
    members: Vec<NodeId>,
    lossless_recovery: Option<Range<Epoch>>,
    followers: Arc<[FollowerRow]>,
    details: SortedMap<NodeId, FollowerDetails>,
    leader: Option<LeaderLink>,
}

impl Replication {
    /// Creates the state of a node that has no role yet.
    #[must_use]
    pub(crate) fn new(
        identity: Identity,
        epochs: EpochTable,
        topology: Arc<SharedTopology>,
    ) -> Replication {
        let role = if is_planted(Defect::StartsAsLeader) { Role::Leading } else { Role::Loading };
        Replication {
            topology,
            role: AtomicU8::new(role as u8),
            // New sessions carry generation 0, which must not pass for a checked one.
            role_generation: AtomicU64::new(1),
            parting: Mutex::new((u64::MAX, Lsn::ZERO)),
            ready: AtomicBool::new(true),
            shown: AtomicU64::new(0),
            gates: AtomicBool::new(false),
            blocked: AtomicBool::new(false),
            degraded: AtomicBool::new(false),
            remote: AtomicU64::new(u64::MAX),
            commit: AtomicU64::new(0),
            stream_ms: AtomicU64::new(0),
            has_leader_time: AtomicBool::new(false),
            fresh_at_ms: AtomicU64::new(0),
            sync_wanted: AtomicU64::new(0),
            acks_wanted: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            recovered: AtomicU64::new(0),
            resumed_pops: AtomicU64::new(0),
            outage_disconnections: AtomicU64::new(0),
            degraded_acks: AtomicU64::new(0),
            lossy_archives: AtomicU64::new(0),
            is_cut_by_rollback: AtomicBool::new(false),
            full_syncs: AtomicU64::new(0),
            partial_syncs: AtomicU64::new(0),
            refused_partial_syncs: AtomicU64::new(0),
            lag_alerts: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            expects_change: AtomicBool::new(false),
            configuration: AtomicU64::new(0),
            configured: AtomicU64::new(u64::MAX),
            log_floor: AtomicU64::new(0),
            version: AtomicU64::new(1),
            state: Mutex::new(State {
                identity,
                epochs,
                members: Vec::new(),
                lossless_recovery: None,
                followers: Arc::new([]),
                details: SortedMap::new(),
                leader: None,
            }),
            peer_port: AtomicU16::new(0),
            transfer_shift: AtomicU8::new(0),
            orders: PeerCommands::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The role now.
    #[inline]
    #[must_use]
    pub fn role(&self) -> Role {
        Role::ALL[usize::from(self.role.load(Ordering::Acquire))]
    }

    /// Whether this node assigns LSNs to writes.
    #[inline]
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.role() == Role::Leading
    }

    /// Set by the peer thread, inside the exclusive gate or before anything is served.
    pub fn set_role(&self, role: Role) {
        if self.role.swap(role as u8, Ordering::AcqRel) != role as u8 {
            self.next_role_generation();
        }
        self.on_change();
    }

    /// Starts a role generation. A leader also does that when it starts another epoch.
    pub(crate) fn next_role_generation(&self) {
        self.role_generation.fetch_add(1, Ordering::AcqRel);
    }

    /// Increases on every role change. A waiting reply is valid only within its generation, because
    /// its record may later be truncated and the LSN reused.
    #[inline]
    #[must_use]
    pub fn role_generation(&self) -> u64 {
        self.role_generation.load(Ordering::Acquire)
    }

    /// Records the commit position at resignation. Every successor has the records up to it.
    pub fn set_final_commit(&self, committed: Lsn) {
        let mut parting = self.parting.lock().unwrap_or_else(PoisonError::into_inner);
        *parting = (self.role_generation(), committed);
    }

    /// The LSN up to which replies from a past role generation may still be sent.
    #[must_use]
    pub fn final_commit(&self, role_generation: u64) -> Lsn {
        let parting = self.parting.lock().unwrap_or_else(PoisonError::into_inner);
        if parting.0 == role_generation { parting.1 } else { Lsn::ZERO }
    }

    /// Whether a follower's data may be read: what it holds is known to be committed.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Set by the peer thread.
    pub fn set_ready(&self, ready: bool) {
        if self.ready.swap(ready, Ordering::AcqRel) != ready {
            self.on_change();
        }
    }

    /// Stops serving reads. `last` is the last record that was visible.
    pub fn hide(&self, last: Lsn) {
        if self.is_ready() {
            // Replies that depend on later records have not been sent.
            self.shown.fetch_max(last.min(self.remote()).0, Ordering::Relaxed);
        }
        self.set_ready(false);
    }

    /// The last record that clients may have seen before reads were suspended.
    pub fn shown(&self) -> Lsn {
        Lsn(self.shown.load(Ordering::Relaxed))
    }

    /// Returns and resets [`Self::shown`] when the data is replaced.
    pub fn take_shown(&self) -> Lsn {
        Lsn(self.shown.swap(0, Ordering::Relaxed))
    }

    /// Whether replies wait for followers.
    #[inline]
    #[must_use]
    pub fn gates(&self) -> bool {
        self.gates.load(Ordering::Acquire)
    }

    /// The last record that enough followers acknowledged; `Lsn(u64::MAX)` if none have to.
    #[inline]
    #[must_use]
    pub fn remote(&self) -> Lsn {
        Lsn(self.remote.load(Ordering::Acquire))
    }

    /// Sets [`Self::remote`]; `None` requires no followers. Returns whether it releases replies.
    pub fn set_remote(&self, remote: Option<Lsn>) -> bool {
        let after = remote.map_or(u64::MAX, |lsn| lsn.0);
        // Store this first, so that a reply that is not waiting yet sees the gate before it relies
        // on the position.
        self.gates.store(remote.is_some(), Ordering::SeqCst);
        self.remote.swap(after, Ordering::AcqRel) < after
    }

    /// The commit position known to this node.
    #[must_use]
    pub fn commit(&self) -> Lsn {
        Lsn(self.commit.load(Ordering::Acquire))
    }

    /// Set by the peer thread.
    pub fn set_commit(&self, commit: Lsn) {
        self.commit.store(commit.0, Ordering::Release);
    }

    /// Whether writes are refused because too few followers are attached.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.blocked.load(Ordering::Relaxed)
    }

    /// Whether the leader commits without acknowledgements because too few followers are attached.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.degraded.load(Ordering::Relaxed)
    }

    /// Set by the peer thread.
    pub fn set_admission(&self, blocked: bool, degraded: bool) {
        self.degraded.store(degraded, Ordering::Relaxed);
        if self.blocked.swap(blocked, Ordering::Relaxed) != blocked {
            self.on_change();
        }
    }

    /// The leader's clock as a follower knows it, in Unix milliseconds. It decides when keys
    /// expire.
    #[must_use]
    pub fn stream_ms(&self) -> u64 {
        self.stream_ms.load(Ordering::Acquire)
    }

    /// Advances `stream_ms` to a record's stamp, until a leader has sent its time.
    pub fn observe_stream_ms(&self, ms: u64) {
        if !self.has_leader_time.load(Ordering::Relaxed) {
            self.stream_ms.fetch_max(ms, Ordering::Release);
        }
    }

    /// Takes the leader's time. It goes back only for a correction, not for the skew between
    /// leaders.
    pub(crate) fn set_leader_ms(&self, ms: u64) {
        // A recovering leader sends no time.
        if ms == 0 {
            return;
        }
        self.has_leader_time.store(true, Ordering::Relaxed);
        if !(ms..=ms + SKEW_MS_MAX).contains(&self.stream_ms()) {
            self.stream_ms.store(ms, Ordering::Release);
        }
    }

    /// The send time of the newest probe whose answer is applied, in local Unix milliseconds.
    #[must_use]
    pub fn fresh_at_ms(&self) -> u64 {
        self.fresh_at_ms.load(Ordering::Acquire)
    }

    /// Set by the peer thread.
    pub fn set_fresh_at_ms(&self, ms: u64) {
        self.fresh_at_ms.store(ms, Ordering::Release);
        self.on_change();
    }

    /// The record before the first one that the log still holds.
    #[must_use]
    pub fn log_floor(&self) -> Lsn {
        Lsn(self.log_floor.load(Ordering::Relaxed))
    }

    /// Set by the peer thread.
    pub fn set_log_floor(&self, floor: Lsn) {
        self.log_floor.store(floor.0, Ordering::Relaxed);
    }

    /// This node's node and cluster ids.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.state().identity
    }

    /// The cluster that this node belongs to.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.identity().cluster
    }

    /// Set by the peer thread when the node joins another cluster.
    pub fn set_identity(&self, identity: Identity) {
        self.state().identity = identity;
    }

    /// The shard's epoch table.
    #[must_use]
    pub fn epochs(&self) -> EpochTable {
        self.state().epochs.clone()
    }

    /// The position of a record of this node's log.
    #[must_use]
    pub fn position(&self, lsn: Lsn) -> Position {
        self.state().epochs.position(lsn)
    }

    /// Set by the peer thread.
    pub fn set_epochs(&self, epochs: EpochTable) {
        self.state().epochs = epochs;
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Changes whenever [`Self::epochs`] or [`Self::leader`] does.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The newest epoch, or 0 if there is none yet.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.state().epochs.last().map_or(Epoch::default(), |last: EpochEntry| last.epoch)
    }

    /// The nodes whose acknowledgements count.
    #[must_use]
    pub fn members(&self) -> Vec<NodeId> {
        self.state().members.clone()
    }

    /// Set by the peer thread, once they are on disk.
    pub fn set_members(&self, members: Vec<NodeId>) {
        self.state().members = members;
        self.on_change();
    }

    /// The epochs whose acknowledged writes this REPLICAOF leader has recovered from its followers.
    /// The range ends with the epoch that it then started.
    pub(crate) fn lossless_recovery(&self) -> Option<Range<Epoch>> {
        self.state().lossless_recovery.clone()
    }

    pub(crate) fn set_lossless_recovery(&self, epochs: Option<Range<Epoch>>) {
        self.state().lossless_recovery = epochs;
    }

    /// The followers' last reported state.
    #[must_use]
    pub fn followers(&self) -> Arc<[FollowerRow]> {
        Arc::clone(&self.state().followers)
    }

    /// Set by the peer thread.
    pub fn set_followers(&self, followers: Vec<FollowerRow>) {
        let mut state = self.state();
        let has_more = |row: &FollowerRow| {
            let before = state.followers.iter().find(|before| before.node == row.node);
            before
                .is_none_or(|before| (row.applied, row.flushed) != (before.applied, before.flushed))
        };
        let more = followers.iter().any(has_more);
        state.followers = followers.into();
        drop(state);
        if more {
            self.on_change();
        }
    }

    /// A follower's slot name and its lag by stage.
    #[must_use]
    pub fn follower_details(&self, node: NodeId) -> FollowerDetails {
        self.state().details.get(&node).cloned().unwrap_or_default()
    }

    /// Set by the peer thread.
    pub(crate) fn set_slot_name(&self, node: NodeId, name: &str) {
        name.clone_into(&mut self.state().details.entry(node).or_default().slot_name);
    }

    /// Set by the peer thread, for all followers.
    pub(crate) fn set_follower_details(&self, details: SortedMap<NodeId, FollowerDetails>) {
        self.state().details = details;
    }

    /// Asks the peer thread to apply a changed configuration.
    pub(crate) fn ask_to_reconfigure(&self) {
        self.configuration.fetch_add(1, Ordering::AcqRel);
        self.orders.put(PeerCommand::Reconfigure);
    }

    /// The version of the requested configuration.
    #[must_use]
    pub fn configuration(&self) -> u64 {
        self.configuration.load(Ordering::Acquire)
    }

    /// Called by the peer thread once it has applied this configuration version or a newer one.
    pub fn set_configured(&self, configuration: u64) {
        self.configured.store(configuration, Ordering::Release);
        self.on_change();
    }

    /// Whether the peer thread has applied the latest configuration. True if there is no peer
    /// thread.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.configured.load(Ordering::Acquire) >= self.configuration()
    }

    /// Advances [`Self::changes`] for state that is stored elsewhere.
    pub(crate) fn note_change(&self) {
        self.on_change();
    }

    fn on_change(&self) {
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// A counter of events that commands wait for: acknowledgements, and changes of write
    /// admission, role, members, leader, freshness or configuration.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Requests a wakeup on the next change. Recheck [`Self::changes`] before sleeping.
    pub fn expect_change(&self) {
        self.expects_change.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Takes the wakeup request, after a change.
    pub fn is_change_expected(&self) -> bool {
        fence(Ordering::SeqCst);
        self.expects_change.swap(false, Ordering::Relaxed)
    }

    /// The link to this node's leader, if it follows one.
    #[must_use]
    pub fn leader(&self) -> Option<LeaderLink> {
        self.state().leader.clone()
    }

    /// Records that there is no leader.
    pub fn forget_leader(&self) {
        if self.leader().is_some() {
            self.set_leader(None);
        }
    }

    /// Set by the peer thread.
    pub fn set_leader(&self, leader: Option<LeaderLink>) {
        fn what_counts(link: &LeaderLink) -> (&str, u16, LinkState, Option<NodeId>) {
            (&link.host, link.port, link.state, link.node)
        }
        let is_news = {
            let mut state = self.state();
            self.topology.on_leader_link(leader.is_some());
            let before = std::mem::replace(&mut state.leader, leader);
            before.as_ref().map(what_counts) != state.leader.as_ref().map(what_counts)
        };
        self.version.fetch_add(1, Ordering::Release);
        if is_news {
            self.on_change();
        }
    }
}
