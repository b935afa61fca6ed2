//! The leader state machine: tracks each follower's progress, decides what to send it, and advances
//! the commit position.
//!
//! It sees only positions and byte counts, never record contents. One instance leads one epoch.
//!
//! Invariants:
//!
//! * `commit` and `released` never decrease, `safe <= commit`, and
//!   `released <= commit <= end of the log`.
//! * An acknowledgement counts only if it passes the fence, belongs to this history and covers only
//!   records sent to that follower.
//! * The log after a snapshot is retained for the followers that receive it. If the log fails to
//!   keep what [`Leader::needed_after`] asked for, a newer snapshot is taken, a bounded number of
//!   times.

mod absence;
mod action;
mod departure;
mod estimator;
mod fence;
mod flow;
mod lag;
mod limits;
mod members;
mod options;
mod progress;
mod receive;
mod relay;
mod report;
mod row;
mod snapshots;
mod timer;
mod transfer;
mod watermarks;

pub use action::{CloseReason, LeaderAction, LeaderEvent};
pub use options::{LeaderOptions, LeaderStart, LogState, SnapshotReady};
pub use row::{FollowerRow, RowState, SyncProgress};

use trefoil_clock::{Epoch, EpochTable, Lsn, NodeId, SortedMap, SortedSet};
use trefoil_wire::peer::{Fence, Heartbeat, Message, Refuse, RefuseReason};

use crate::single_leader::{AckLevel, AckPolicy, Acks, LinkId, LocalRule};
use absence::Presence;
use departure::Departures;
use lag::{Beats, LogMeter};
use limits::SyncLimit;
use members::Rules;
use progress::{Attached, Place, Progress, Stage};
use snapshots::Source;
use watermarks::Watermarks;

/// Why a node can't be forgotten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForgetError {
    /// The node is not in the electable set.
    NotAMember,
    /// It is attached, so it would rejoin immediately.
    Attached,
}

/// The leader's side of single-leader replication, as a state machine without I/O.
#[derive(Debug)]
pub struct Leader {
    options: LeaderOptions,
    /// The last entry is this node's own epoch.
    epochs: EpochTable,
    log: LogState,
    meter: LogMeter,
    policy: AckPolicy,
    local: LocalRule,
    rules: Rules,
    marks: Watermarks,
    followers: SortedMap<NodeId, Progress>,
    /// The follower on each open link.
    links: SortedMap<LinkId, NodeId>,
    snapshots: Source,
    sync_limit: SyncLimit,
    /// No snapshot that starts earlier is offered, because a follower may have acknowledged more.
    resync_floor: Lsn,
    beats: Beats,
    next_beat_ms: u64,
    /// When absent members were last checked for.
    absences_checked_ms: u64,
    /// The newer epoch that deposed this leader.
    deposed_by: Option<Epoch>,
    /// The followers that never become members.
    read_replicas: SortedSet<NodeId>,
    departures: Departures,
    /// On a relay: the commit position that it has received.
    upstream: Option<Lsn>,
}

impl Leader {
    /// Creates the leader of the last epoch in `start.epochs`. Next, call [`Leader::begin_epoch`]
    /// if that epoch is new, and then [`Leader::on_log`].
    ///
    /// # Panics
    ///
    /// If that epoch is not this node's.
    #[must_use]
    pub fn new(
        options: LeaderOptions,
        start: LeaderStart,
        policy: AckPolicy,
        local: LocalRule,
        now_ms: u64,
    ) -> Leader {
        let LeaderStart { epochs, log, committed, mut members } = start;
        // A promoted node is itself in the electable set that it was elected from.
        members.retain(|&node| node != options.node);
        let own = epochs.last().expect("a leader has an epoch");
        assert_eq!(own.leader, options.node, "a node leads in its own epoch");
        // A failed previous leader has already been silent for a while before this election.
        let known_ms = now_ms.saturating_sub(options.absent_after_ms.unwrap_or(0) / 2);
        let away = |&node: &NodeId| {
            let presence = Presence::since(known_ms);
            (node, Progress { presence, ..Progress::away(node, log.floor, now_ms) })
        };
        Leader {
            options,
            epochs,
            log,
            meter: LogMeter::new(&log),
            policy,
            local,
            rules: Rules::new(policy, &members),
            marks: Watermarks::new(committed, log.end),
            followers: members.iter().map(away).collect(),
            links: SortedMap::new(),
            snapshots: Source::None,
            sync_limit: SyncLimit::default(),
            resync_floor: Lsn::ZERO,
            beats: Beats::default(),
            next_beat_ms: now_ms,
            absences_checked_ms: now_ms,
            deposed_by: None,
            read_replicas: SortedSet::new(),
            departures: Departures::default(),
            upstream: None,
        }
    }

    /// The fence sent with each of this leader's messages.
    #[must_use]
    pub fn fence(&self) -> Fence {
        Fence {
            cluster: self.options.cluster,
            shard: self.options.shard,
            epoch: self.epoch(),
            sender: self.options.node,
        }
    }

    /// This leader's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epochs.last().expect("a leader has an epoch").epoch
    }

    /// Reports that a link to a follower has completed its handshake. Closes any older link to the
    /// same node.
    pub fn on_link(
        &mut self,
        now_ms: u64,
        link: LinkId,
        node: NodeId,
        out: &mut Vec<LeaderAction>,
    ) {
        if let Some(old) = self.attached(node).map(|attached| attached.link) {
            self.close(now_ms, old, CloseReason::Replaced, out);
        }
        let held = self.followers.get(&node).is_some_and(|known| known.flaps.is_held(now_ms));
        if held {
            let text = "too many reconnects; try again in a few seconds";
            refuse(link, RefuseReason::Busy, text, out);
            out.push(LeaderAction::Close { link, reason: CloseReason::Flapping });
            return;
        }
        let end = self.log.end;
        let progress =
            self.followers.entry(node).or_insert_with(|| Progress::away(node, end, now_ms));
        progress.place = Place::Attached(Attached {
            link,
            up_at_ms: now_ms,
            heard_at_ms: now_ms,
            sent_commit: Lsn::ZERO,
            probe: None,
            stage: Stage::Connecting,
            estimator: Box::default(),
            allowance: u64::MAX,
        });
        self.links.insert(link, node);
    }

    /// Reports that a link has closed. Does nothing if this state machine closed it.
    pub fn on_link_down(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<LeaderAction>) {
        let Some(node) = self.links.remove(&link) else { return };
        let progress = self.followers.get_mut(&node).expect("a link is of a follower");
        let up_at_ms = progress.attached().map_or(now_ms, |attached| attached.up_at_ms);
        let lived_ms = now_ms.saturating_sub(up_at_ms);
        let (flap_ms, max_ms) = (self.options.flap_ms, self.options.flap_hold_max_ms);
        progress.flaps.on_link_down(now_ms, lived_ms, flap_ms, max_ms);
        progress.place = Place::Away { since_ms: now_ms };
        self.rules.on_detached(node);
        out.push(LeaderAction::Event(LeaderEvent::Detached { node }));
        self.advance(out);
    }

    /// Reports a change in the log: records were appended or synced, or old ones were deleted.
    pub fn on_log(&mut self, now_ms: u64, log: LogState, out: &mut Vec<LeaderAction>) {
        self.log = log;
        self.meter.on_log(&log);
        self.beats.on_end(now_ms, log.end);
        self.followers.values_mut().filter_map(Progress::attached_mut).for_each(|attached| {
            if let Some(flow) = attached.stage.flow_mut() {
                flow.retry();
            }
        });
        self.find_lost(out);
        self.advance(out);
        self.pump_all(out);
    }

    /// Completes a Stream action that sent `bytes` bytes, up to record `last`. Call it before
    /// passing in the link's next message. If nothing could be read, `last` is unchanged.
    pub fn on_streamed(
        &mut self,
        now_ms: u64,
        link: LinkId,
        last: Lsn,
        bytes: u64,
        out: &mut Vec<LeaderAction>,
    ) {
        let options = self.options;
        let Some(attached) = self.attached_by(link) else { return };
        let sent_commit = attached.stage.flow_mut().and_then(|flow| flow.on_streamed(last, bytes));
        attached.sent_commit = attached.sent_commit.max(sent_commit.unwrap_or_default());
        attached.on_sent(now_ms, bytes, &options);
        self.pump(link, out);
    }

    /// Reports that the log no longer has the records that a Stream action asked for.
    pub fn on_gone(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<LeaderAction>) {
        let Some(flow) = self.attached_by(link).and_then(|it| it.stage.flow()) else { return };
        // If the log is damaged, its floor has not moved yet. A snapshot from there would make the
        // follower forget records that it has acknowledged.
        let missing = flow.sent().next();
        // A relay's snapshots have only committed records.
        let floor = self.upstream.map_or(missing, |commit| missing.min(commit));
        self.resync_floor = self.resync_floor.max(floor);
        self.begin_snapshot(now_ms, link, out);
    }

    /// Changes the acknowledgement policy. The old one also applies until the committed log
    /// satisfies the new one.
    pub fn set_policy(&mut self, policy: AckPolicy, out: &mut Vec<LeaderAction>) {
        self.policy = policy;
        self.rules.want_policy(policy);
        self.advance(out);
    }

    /// Sets the nodes outside this one's zone, and the read replicas. Call it before their links
    /// are reported.
    pub fn set_topology(
        &mut self,
        remote: &SortedSet<NodeId>,
        read_replicas: SortedSet<NodeId>,
        out: &mut Vec<LeaderAction>,
    ) {
        self.read_replicas = read_replicas;
        if self.rules.set_remote(remote) && self.policy.acks == Acks::CrossZone {
            self.advance(out);
        }
    }

    /// Stops retaining the log for a detached read replica, which has another source.
    pub fn forget_read_replica(&mut self, node: NodeId, out: &mut Vec<LeaderAction>) {
        if self.read_replicas.contains(&node) && self.attached(node).is_none() {
            self.followers.remove(&node);
            self.release_unused_snapshot(out);
        }
    }

    /// Sets how far a record must get in the local log before it can commit.
    pub fn set_local(&mut self, local: LocalRule, out: &mut Vec<LeaderAction>) {
        self.local = local;
        self.advance(out);
    }

    /// Sets how many committed records may be lost if this node fails.
    pub fn set_max_loss(&mut self, records: Option<u64>, out: &mut Vec<LeaderAction>) {
        self.options.max_loss = records;
        self.advance(out);
    }

    /// Sets how much log is retained for followers.
    pub fn set_retained_bytes_max(&mut self, bytes: u64, out: &mut Vec<LeaderAction>) {
        self.options.retained_bytes_max = bytes;
        self.find_lost(out);
    }

    /// Removes a detached node from the electable set. Takes effect once the set is persisted.
    ///
    /// # Errors
    ///
    /// The node is not a member, or is attached.
    pub fn forget(&mut self, node: NodeId, out: &mut Vec<LeaderAction>) -> Result<(), ForgetError> {
        if self.attached(node).is_some() {
            return Err(ForgetError::Attached);
        }
        let was_wanted = self.rules.want_no_member(node);
        let was_dropped = self
            .followers
            .get_mut(&node)
            .is_some_and(|progress| std::mem::replace(&mut progress.presence.is_dropped, false));
        if !was_wanted && !was_dropped {
            return Err(ForgetError::NotAMember);
        }
        if !was_wanted && !self.rules.is_member(node) {
            self.followers.remove(&node);
        }
        self.advance(out);
        Ok(())
    }

    /// Cancels the pending addition of a node that no longer belongs to the cluster.
    pub fn on_member_refused(&mut self, node: NodeId, out: &mut Vec<LeaderAction>) {
        if self.rules.refuse_member(node) {
            self.advance(out);
        }
    }

    /// Reports that the electable set was persisted.
    pub fn on_members_persisted(&mut self, members: &[NodeId], out: &mut Vec<LeaderAction>) {
        let Some(before) = self.rules.on_persisted(members) else { return };
        for &node in members.iter().filter(|node| !before.contains(node)) {
            out.push(LeaderAction::Event(LeaderEvent::MemberAdded { node }));
        }
        for node in before.into_iter().filter(|node| !members.contains(node)) {
            out.push(LeaderAction::Event(LeaderEvent::MemberForgotten { node }));
            // A member dropped for absence is expected back, so keep retaining the log for it, up
            // to the limit.
            let is_gone = |it: &Progress| it.attached().is_none() && !it.presence.is_dropped;
            if self.followers.get(&node).is_some_and(is_gone) {
                self.followers.remove(&node);
            }
        }
        self.release_unused_snapshot(out);
        self.advance(out);
    }

    fn attached(&self, node: NodeId) -> Option<&Attached> {
        self.followers.get(&node).and_then(Progress::attached)
    }

    fn attached_by(&mut self, link: LinkId) -> Option<&mut Attached> {
        self.progress_by(link).and_then(Progress::attached_mut)
    }

    fn progress_by(&mut self, link: LinkId) -> Option<&mut Progress> {
        let node = self.links.get(&link)?;
        self.followers.get_mut(node)
    }

    /// Closes a link and forgets it.
    fn close(
        &mut self,
        now_ms: u64,
        link: LinkId,
        reason: CloseReason,
        out: &mut Vec<LeaderAction>,
    ) {
        out.push(LeaderAction::Close { link, reason });
        self.on_link_down(now_ms, link, out);
    }

    fn pump_all(&mut self, out: &mut Vec<LeaderAction>) {
        let links: Vec<LinkId> = self.links.keys().copied().collect();
        for link in links {
            self.pump(link, out);
        }
    }

    /// Sends records as the link's window allows or, if there are none, a heartbeat with a new
    /// commit position.
    fn pump(&mut self, link: LinkId, out: &mut Vec<LeaderAction>) {
        if self.deposed_by.is_some() {
            return;
        }
        let (end, commit, options) = (self.log.end, self.marks.commit(), self.options);
        let Some(attached) = self.attached_by(link) else { return };
        let (sent_commit, window) = (attached.sent_commit, attached.window(&options));
        let stream_max = options.stream_bytes_max.min(attached.allowance);
        let Some(flow) = attached.stage.flow_mut() else { return };
        if let Some(room) = flow.room(end, window).filter(|_| stream_max > 0) {
            let (prev, bytes_max) = (flow.sent(), room.min(stream_max));
            flow.begin(commit);
            let prev = self.epochs.position(prev);
            out.push(LeaderAction::Stream { link, prev, up_to: end, bytes_max, commit });
        } else if flow.is_idle(end) && sent_commit < commit {
            self.send_notice(link, out);
        }
    }

    /// Sends the commit position and the clock. It asks for an Ack only if replies wait for that.
    fn send_notice(&mut self, link: LinkId, out: &mut Vec<LeaderAction>) {
        let levels = [self.policy.level, self.rules.in_force().level];
        let is_awaited = levels.contains(&AckLevel::Applied);
        let id = if is_awaited { self.beats.last_id() } else { Heartbeat::NOTICE };
        self.send_heartbeat(link, id, out);
    }

    fn send_heartbeat(&mut self, link: LinkId, id: u64, out: &mut Vec<LeaderAction>) {
        let (end, commit, safe) = (self.log.end, self.marks.commit(), self.marks.safe());
        if let Some(attached) = self.attached_by(link) {
            attached.sent_commit = commit;
            out.push(LeaderAction::Heartbeat { link, id, end, commit, safe });
        }
    }
}

/// Sends a Refuse message.
fn refuse(link: LinkId, reason: RefuseReason, text: &'static str, out: &mut Vec<LeaderAction>) {
    let message = Message::Refuse(Refuse { reason, text });
    out.push(LeaderAction::Send { link, message });
}
