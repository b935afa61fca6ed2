//! Drives the leader state machine: feeds it events and executes its actions.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{EpochTable, Hlc, Identity, Lsn, NodeId, Position, SortedMap};
use trefoil_config::settings::Fsync;
use trefoil_log::{Disk, TailError, TailReader, put_run};
use trefoil_replication::multi_leader::SKEW_MS_MAX;
use trefoil_replication::single_leader::{
    AckPolicy, Acks, CloseReason, Leader, LeaderAction, LeaderEvent, LeaderOptions, LeaderStart,
    LinkId, LocalRule, LogState, OnLost,
};
use trefoil_wire::peer::{Append, Fence, Heartbeat, Message, RefuseReason};

use super::link::{Inbound, release_if_large};
use super::snapshots::HeldSnapshot;
use super::{Part, Peers};
use crate::replica::Replica;
use crate::single_leader::replication::PeerCommand;
use crate::storage::data_dir::{LOG_UNCOMMITTED, SavedMembers, save_members, stream};

/// How many milliseconds writes wait for an absent member that can be dropped. Chosen to beat a
/// client timeout of one second.
const ABSENT_AFTER_MS: u64 = 700;

/// How many milliseconds a new leader retains log for its predecessor's followers.
const KEEPS_LOG_MS: u64 = 60_000;

/// The leader state machine and the resources that it uses.
pub(super) struct Leading<D: Disk> {
    pub(super) core: Leader,
    readers: SortedMap<LinkId, TailReader<D>>,
    pub(super) snapshot: Option<HeldSnapshot<D>>,
    /// The earliest acceptable start of the snapshot that the core is waiting for.
    pub(super) wanted: Option<Lsn>,
    /// The file that each follower was last sent in full.
    pub(super) sent_snapshots: SortedMap<NodeId, String>,
    /// The release position last published.
    released: Lsn,
    /// The newest probe of each link that is waiting for the lease.
    unanswered: SortedMap<LinkId, u64>,
    runs: Vec<u8>,
    /// Whether the log that it started with has been committed.
    has_settled: bool,
}

impl<D: Disk> Leading<D> {
    pub(super) fn new(core: Leader) -> Leading<D> {
        Leading {
            released: core.released(),
            core,
            readers: SortedMap::new(),
            snapshot: None,
            wanted: None,
            sent_snapshots: SortedMap::new(),
            unanswered: SortedMap::new(),
            runs: Vec::new(),
            has_settled: false,
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.core.deadline()
    }
}

/// Builds the leader's options from the configuration.
pub(super) fn leader_options(replica: &Replica, identity: Identity) -> LeaderOptions {
    let settings = &replica.settings.replication;
    let defaults = LeaderOptions::new(identity.node, identity.cluster, replica.sharding.shard());
    let scale = 1 << replica.replication.transfer_shift.load(Relaxed);
    // Under REPLICAOF only the leader knows the electable set, so it shrinks only on request.
    let drops_absent =
        replica.topology().is_managed() || replica.settings.policy().on_lost == OnLost::Degrade;
    LeaderOptions {
        link_timeout_ms: settings.repl_timeout_seconds.load(Relaxed).max(1) * 1_000,
        retained_bytes_max: settings.max_retained_log.load(Relaxed),
        absent_after_ms: drops_absent
            .then(|| replica.control_plane.timers().scale(ABSENT_AFTER_MS)),
        max_loss: replica.control_plane.max_loss(),
        window_bytes: defaults.window_bytes / scale,
        window_bytes_max: defaults.window_bytes_max / scale,
        stream_bytes_max: defaults.stream_bytes_max / scale,
        chunk_bytes_max: defaults.chunk_bytes_max / scale,
        ..defaults
    }
}

/// The rule under which a restarted leader needs more reports from its members. Any other rule
/// beats `async`, which waits for reports only until a timeout.
fn careful(one: Acks, other: Acks, members: usize) -> Acks {
    match (one, other) {
        (Acks::Async, rule) | (rule, Acks::Async) => rule,
        _ => one.more_careful(other, members),
    }
}

impl<D: Disk> Peers<D> {
    /// Starts leading in the last epoch of the table. `committed` is the known commit position.
    /// `barrier` is the first record of a new epoch, and nothing commits before it does.
    pub(super) fn begin_leading(
        &mut self,
        epochs: EpochTable,
        committed: Lsn,
        barrier: Option<Lsn>,
    ) {
        assert!(self.replica.replication.is_leading(), "the leader role is published first");
        let identity = self.replica.replication.identity();
        let options = LeaderOptions {
            client_port: self.options.client_port,
            ..leader_options(&self.replica, identity)
        };
        let start = LeaderStart {
            epochs: epochs.clone(),
            log: self.log_state(),
            committed,
            members: self.members.nodes.clone(),
        };
        let policy = self.first_policy();
        let mut core = Leader::new(options, start, policy, self.local_rule(), self.now_ms);
        if let Some(barrier) = barrier.filter(|_| !is_planted(Defect::NoBarrier)) {
            core.begin_epoch(barrier);
            // The previous leader's followers have not connected yet.
            self.keeps_log = (self.now_ms + KEEPS_LOG_MS, self.log_state().floor);
        }
        self.replica.log.set_epochs(epochs.clone());
        self.replica.replication.set_epochs(epochs);
        self.replica.replication.set_members(self.members.nodes.clone());
        self.replica.replication.set_leader(None);
        self.replica.replication.set_ready(true);
        self.part = Part::Leading(Box::new(Leading::new(core)));
        self.keep_topology();
        self.keep_acks();
        self.meet_followers();
        self.publish_watermarks();
        self.update_leader_progress();
    }

    /// A new leader's initial policy. If the configured rule would make elections need more
    /// reports, the leader keeps the rule that elections use now, until the control plane commits
    /// the new one (safety rule 10).
    fn first_policy(&mut self) -> AckPolicy {
        let policy = self.policy();
        let SavedMembers { acks, nodes } = &self.members;
        if !self.is_managed() || acks.more_careful(policy.acks, nodes.len()) == *acks {
            return policy;
        }
        self.replica.replication.orders.put(PeerCommand::Reconfigure);
        AckPolicy { acks: *acks, ..policy }
    }

    /// Takes over the links of followers that connected before this node learned that it leads.
    fn meet_followers(&mut self) {
        let greeted = |(&link, inbound): (&LinkId, &Inbound)| {
            let waits = inbound.handshake.is_none() && !inbound.dialled;
            inbound.peer.filter(|_| waits).map(|peer| (link, peer))
        };
        let links: Vec<(LinkId, NodeId)> = self.inbound.iter().filter_map(greeted).collect();
        for (link, peer) in links {
            self.on_handshake_done(link, peer);
        }
    }

    pub(super) fn lead(&mut self, event: impl FnOnce(&mut Leader, u64, &mut Vec<LeaderAction>)) {
        if matches!(self.part, Part::Leading(_)) {
            self.drive_sender(event);
        }
    }

    /// Like [`Peers::lead`], and also for a follower's relay.
    pub(super) fn drive_sender(
        &mut self,
        event: impl FnOnce(&mut Leader, u64, &mut Vec<LeaderAction>),
    ) {
        let mut actions = Vec::new();
        let Some(leading) = self.part.sender() else { return };
        event(&mut leading.core, self.now_ms, &mut actions);
        let mut queue = VecDeque::from(actions);
        while let Some(action) = queue.pop_front() {
            let mut more = Vec::new();
            self.carry_out_leading(action, &mut more);
            queue.extend(more);
        }
    }

    fn carry_out_leading(&mut self, action: LeaderAction, more: &mut Vec<LeaderAction>) {
        match action {
            LeaderAction::Send { link, message: Message::ProbeAnswer { id, commit } } => {
                self.answer_probe(link, id, commit);
            }
            LeaderAction::Send { link, message } => {
                if matches!(message, Message::Offer(_)) {
                    self.replica.replication.full_syncs.fetch_add(1, Relaxed);
                    self.on_snapshot_offered(link, more);
                }
                self.put_as_leader(link, &message);
            }
            LeaderAction::Heartbeat { link, id, end, commit, safe } => {
                let (clock, end) = match &self.part {
                    Part::Following(relay) => (relay.leader_clock, relay.core.leader_end()),
                    _ => (self.clock(), end),
                };
                let beat = Heartbeat { id, end, commit, safe, clock };
                self.put_as_leader(link, &Message::Heartbeat(beat));
            }
            LeaderAction::Stream { link, prev, up_to, bytes_max, commit } => {
                self.stream(link, prev, up_to, bytes_max, commit, more);
            }
            LeaderAction::TakeSnapshot { start_min } => self.want_snapshot(start_min, more),
            LeaderAction::SendChunk { link, snapshot, offset, bytes_max } => {
                self.send_chunk(link, snapshot, offset, bytes_max, more);
            }
            LeaderAction::ReleaseSnapshot { snapshot } => self.release_snapshot(snapshot),
            LeaderAction::Watermarks { .. } => self.publish_watermarks(),
            LeaderAction::PersistMembers { members } => self.persist_members(members, more),
            LeaderAction::SyncLog => self.replica.log.want_sync(),
            LeaderAction::Close { link, reason } => {
                self.say_closed(link, reason);
                self.close_link(link);
            }
            LeaderAction::StepDown { epoch } => {
                tracing::warn!(
                    "another node leads in epoch {epoch}: this node stops serving until it is \
                     given a leader (REPLICAOF host port)"
                );
                self.depose(epoch);
            }
            LeaderAction::Event(event) => self.on_leader_event(event),
        }
    }

    /// Answers a probe with the acknowledged position, or defers it if the lease is not held,
    /// because another leader may be acknowledging writes.
    fn answer_probe(&mut self, link: LinkId, id: u64, commit: Lsn) {
        // Replies that don't wait for followers leave before the state machine learns of their
        // records.
        let gates = self.replica.replication.gates();
        let commit = if gates { commit } else { commit.max(self.replica.acknowledged()) };
        // Check the lease last, to prove that no other node led when the position was read.
        if self.replica.control_plane.lease.holds() {
            self.put_as_leader(link, &Message::ProbeAnswer { id, commit });
        } else if let Part::Leading(leading) = &mut self.part {
            leading.unanswered.insert(link, id);
        }
    }

    /// Answers the probes that waited for the lease. An answer also covers the link's earlier
    /// probes.
    fn answer_late_probes(&mut self) {
        let Part::Leading(leading) = &mut self.part else { return };
        let commit = leading.core.commit();
        for (link, id) in std::mem::take(&mut leading.unanswered) {
            self.answer_probe(link, id, commit);
        }
    }

    pub(super) fn put_as_leader(&mut self, link: LinkId, message: &Message<'_>) {
        let Some(leading) = self.part.sender() else { return };
        let fence = leading.core.fence();
        let is_notice = matches!(message, Message::Heartbeat(it) if it.id == Heartbeat::NOTICE);
        if let Some(out) = self.outbound.get_mut(&link) {
            out.hold_if(is_notice && self.batching.is_on(), |out| out.put(&fence, message));
        }
    }

    /// Reads records from the log files and sends them on the link.
    fn stream(
        &mut self,
        link: LinkId,
        prev: Position,
        up_to: Lsn,
        bytes_max: u64,
        commit: Lsn,
        more: &mut Vec<LeaderAction>,
    ) {
        let (clock, flush) = match &self.part {
            Part::Following(relay) => (relay.leader_clock, false),
            _ => (self.clock(), self.wants_flush()),
        };
        let (identity, now_ms) = (self.replica.replication.identity(), self.now_ms);
        let Some(written) = self.replica.log.written_end() else { return };
        let Some(Leading { core, readers, runs, .. }) = self.part.sender() else { return };
        let reader = readers
            .entry(link)
            .or_insert_with(|| TailReader::new(self.disk.clone(), identity, stream()));
        runs.clear();
        let mut last = prev.lsn;
        let mut read = || -> Result<(), TailError> {
            if reader.after() != prev.lsn || prev.lsn == Lsn::ZERO {
                reader.seek(&written, prev.lsn)?;
            }
            loop {
                let read = reader.read(&written, up_to, bytes_max, |run| {
                    put_run(&run, runs);
                    last = run.header.last_lsn();
                })?;
                if read.runs > 0 || !read.more {
                    return Ok(());
                }
            }
        };
        if let Err(error) = read() {
            readers.remove(&link);
            self.replica.on_log_error(&error);
            if !matches!(error, TailError::Gone { .. }) {
                tracing::error!("cannot read the write-ahead log for a follower: {error}");
            }
            core.on_gone(now_ms, link, more);
            return;
        }
        if runs.is_empty() {
            // The expected records are not readable yet. The core retries when the log advances.
            core.on_streamed(now_ms, link, last, 0, more);
            return;
        }
        let flush = flush || prev.lsn.0 < self.replica.replication.sync_wanted.load(Relaxed);
        let append = Append { prev, commit, clock, flush, runs };
        if let Some(out) = self.outbound.get_mut(&link) {
            let may_hold = out.is_spare && !flush && self.batching.is_on();
            out.hold_if(may_hold, |out| out.put_large(&core.fence(), &Message::Append(append)));
        }
        core.on_streamed(now_ms, link, last, runs.len() as u64, more);
        release_if_large(runs);
    }

    /// Whether followers must sync each Append immediately.
    fn wants_flush(&self) -> bool {
        self.replica.settings.policy().wants_flush()
            || self.replica.sharding.wants_flush.load(Relaxed)
    }

    /// The clock that decides expiry. It covers the last record's stamp, unless that is in the
    /// future.
    pub(super) fn clock(&self) -> Hlc {
        let last = self.replica.keyspace.sequencer().last().hlc;
        let now = Hlc::from_millis((self.options.wall_ms)());
        if last.millis() > now.millis() + SKEW_MS_MAX { now } else { last.max(now) }
    }

    fn persist_members(&mut self, members: Vec<NodeId>, more: &mut Vec<LeaderAction>) {
        let acks = match self.is_managed() {
            true => self.members.acks.more_careful(self.acks(), members.len()),
            false => careful(self.members.acks, self.acks(), members.len()),
        };
        let saved = SavedMembers { acks, nodes: members };
        if saved.nodes.is_empty() && is_planted(Defect::AloneTooEarly) {
            let Part::Leading(leading) = &mut self.part else { return };
            return leading.core.on_members_persisted(&[], more);
        }
        if self.is_managed() {
            return self.publish(saved);
        }
        if !is_planted(Defect::NonMemberCounts)
            && let Err(error) = save_members(&self.disk, &saved)
        {
            tracing::error!("cannot save the set of electable followers, retrying: {error}");
            self.unsaved_members = Some(saved.nodes);
            return;
        }
        self.unsaved_members = None;
        self.replica.replication.set_members(saved.nodes.clone());
        self.members = saved;
        if let Part::Leading(leading) = &mut self.part {
            leading.core.on_members_persisted(&self.members.nodes, more);
        }
    }

    /// Persists the acknowledgement rule with the members, for use after a restart. During a
    /// change, it must let an election find the writes acknowledged under either rule.
    fn keep_acks(&mut self) {
        let Part::Leading(leading) = &self.part else { return };
        // A configured rule does not govern commits until the core has adopted it.
        let is_taken_over = leading.core.policy().acks == self.acks();
        let acks = match is_taken_over && leading.core.is_policy_in_force() {
            true => self.acks(),
            false => self.election_acks(),
        };
        self.save_acks(acks);
    }

    /// The current or the pending rule, whichever needs more members in an election.
    pub(super) fn election_acks(&self) -> Acks {
        let (before, after) = (self.members.acks, self.acks());
        if self.is_managed() {
            // An election counts reports, and under `async` it needs them from all members.
            before.more_careful(after, self.next_members().len())
        } else {
            careful(before, after, self.members.nodes.len())
        }
    }

    fn save_acks(&mut self, acks: Acks) {
        if self.is_managed() {
            let nodes = self.next_members().to_vec();
            return self.publish(SavedMembers { acks, nodes });
        }
        if self.members.nodes.is_empty() || self.members.acks == acks {
            return;
        }
        let saved = SavedMembers { acks, nodes: self.members.nodes.clone() };
        match save_members(&self.disk, &saved) {
            Ok(()) => self.members = saved,
            Err(error) => {
                tracing::error!("cannot save the acknowledgement policy: {error}");
            }
        }
    }

    /// Publishes the commit position, which releases waiting replies.
    pub(super) fn publish_watermarks(&mut self) {
        let waits = self.replies_wait();
        let Part::Leading(leading) = &mut self.part else { return };
        let Leading { core, released, has_settled, .. } = &mut **leading;
        if core.is_settled()
            && !std::mem::replace(has_settled, true)
            && self.disk.open(LOG_UNCOMMITTED).is_ok()
        {
            // A leftover only makes a restarted leader wait for its `acks` again.
            _ = self.disk.remove(LOG_UNCOMMITTED);
        }
        let replication = &self.replica.replication;
        let more = core.released().0 - std::mem::replace(released, core.released()).0;
        if core.is_degraded() {
            replication.degraded_acks.fetch_add(more, Relaxed);
        }
        replication.set_commit(core.commit());
        let was_blocked = replication.is_blocked();
        let lacks_zone = core.policy().acks == Acks::CrossZone && core.is_blocked();
        let blocked = self.replica.refuses_writes() || core.is_at_max_loss() || lacks_zone;
        replication.set_admission(blocked, core.is_degraded());
        self.replica.update_write_admission();
        let is_awaited = self.replica.merging.is_awaited(self.now_ms);
        self.replica
            .log
            .set_urgent(waits || is_awaited || self.replica.control_plane.lease.is_required());
        let unblocked = was_blocked && !replication.is_blocked();
        if replication.set_remote(waits.then(|| core.released())) || unblocked {
            self.replica.host.wake_waiting();
        }
    }

    /// The log positions that the state machine needs.
    pub(super) fn log_state(&self) -> LogState {
        self.replica.log.state()
    }

    fn local_rule(&self) -> LocalRule {
        match self.replica.log.fsync() {
            Fsync::Always => LocalRule::Durable,
            Fsync::Everysec | Fsync::No => LocalRule::Appended,
        }
    }

    pub(super) fn update_leader_progress(&mut self) {
        let state = self.log_state();
        self.lead(|core, now_ms, out| core.on_log(now_ms, state, out));
        let Part::Leading(leading) = &self.part else { return };
        let followed = !leading.core.members().is_empty() || !self.inbound.is_empty();
        let needed = followed.then(|| leading.core.needed_after());
        let (until_ms, from) = self.keeps_log;
        let kept = (self.now_ms < until_ms).then_some(from);
        let members = self.needed_by_members();
        self.replica.log.set_needed_after(needed.into_iter().chain(kept).chain(members).min());
    }

    pub(super) fn on_leader_timeout(&mut self) {
        let is_due = self.is_report_due();
        if let Some(members) = self.unsaved_members.take_if(|_| is_due) {
            let mut more = Vec::new();
            self.persist_members(members, &mut more);
            self.lead(|_, _, out| out.append(&mut more));
        }
        let Part::Leading(leading) = &self.part else { return };
        if leading.core.deadline().is_some_and(|deadline| deadline <= self.now_ms) {
            self.keep_topology();
            self.lead(|core, now_ms, out| core.on_timeout(now_ms, out));
            self.answer_late_probes();
            self.drop_unknown_nodes();
            self.keep_acks();
            self.publish_watermarks();
        }
    }

    pub(super) fn on_follower_link(&mut self, link: LinkId, peer: NodeId) {
        if self.is_unknown_node(peer) {
            // The leader would wait for this node, which the control plane would never accept as
            // electable.
            let text =
                "only cluster members can replicate from this leader: start the node with --join";
            return self.refuse(link, RefuseReason::Busy, text);
        }
        if !self.has_wal_sender_for(peer) {
            let text = "the leader has as many followers as its max_wal_senders allows";
            return self.refuse(link, RefuseReason::Busy, text);
        }
        if self.acks() == Acks::CrossZone && !self.is_managed() {
            let text =
                "acks is cross-zone, and only members have zones: start the node with --join";
            return self.refuse(link, RefuseReason::Busy, text);
        }
        self.keep_topology();
        self.lead(|core, now_ms, out| core.on_link(now_ms, link, peer, out));
    }

    /// A follower's new link replaces its old one, which therefore does not count. Read replicas
    /// never keep another follower out.
    fn has_wal_sender_for(&self, peer: NodeId) -> bool {
        let Part::Leading(leading) = &self.part else { return true };
        let rows = leading.core.rows(self.now_ms);
        let view = self.replica.control_plane.view();
        let is_replica = |node| view.as_ref().is_some_and(|it| it.state.is_read_replica(node));
        let counts = |node| node != peer && (is_replica(peer) || !is_replica(node));
        let others = rows.iter().filter(|row| row.link.is_some() && counts(row.node)).count();
        (others as u64) < self.replica.settings.postgres.max_wal_senders.load(Relaxed)
    }

    pub(super) fn on_follower_message(
        &mut self,
        link: LinkId,
        fence: &Fence,
        message: &Message<'_>,
    ) {
        if let Some(abandoned) = self.abandoned_epoch(fence, message) {
            tracing::warn!(
                "node {} abandons epoch {abandoned} to follow this node, which starts a newer one",
                fence.sender
            );
            return self.begin_lead(abandoned.next());
        }
        if let Message::Ack(ack) = message {
            self.note_ack_order(link, ack.received.lsn);
        }
        let goes_on = self.knows_all_of(link, fence, message);
        let hidden_fork = self.hidden_fork(fence, message);
        self.lead(|core, now_ms, out| {
            core.on_checked_message(now_ms, link, fence, message, hidden_fork, out);
        });
        if let Message::Follow(follow) = message {
            self.note_slot_name(link, &follow.slot_name);
        }
        if goes_on && hidden_fork.is_none() {
            self.count_welcomed(link);
        }
    }

    pub(super) fn on_follower_gone(&mut self, link: LinkId) {
        if let Some(leading) = self.part.sender() {
            leading.readers.remove(&link);
            leading.unanswered.remove(&link);
        }
        self.drive_sender(|core, now_ms, out| core.on_link_down(now_ms, link, out));
        self.publish_watermarks();
    }

    pub(super) fn close_link(&mut self, link: LinkId) {
        if let Some(out) = self.outbound.get_mut(&link) {
            out.close();
        }
    }

    /// Whether the log has yet to write records that were accepted under `async`. The old rule must
    /// commit those, so that they stay readable under the new one.
    pub(super) fn is_behind_old_rule(&mut self) -> bool {
        if !matches!(self.part, Part::Leading(_)) || self.acks() == Acks::Async {
            self.waits_from = None;
            return false;
        }
        if self.waits_from.is_none() {
            if self.replica.replication.gates() {
                return false;
            }
            // Replies wait from now on, under the old rule until the new one is in force.
            self.publish_watermarks();
            self.waits_from = Some(self.replica.keyspace.sequencer().last_lsn());
        }
        self.waits_from = self.waits_from.filter(|&lsn| self.replica.log.appended() < lsn);
        self.waits_from.is_some()
    }

    pub(super) fn reconfigure(&mut self) {
        let configuration = self.replica.replication.configuration();
        self.keep_topology();
        // Commit the writes that were acknowledged under the old rule.
        self.update_leader_progress();
        let (policy, local) = (self.policy(), self.local_rule());
        // Persist the rule before it acknowledges any record.
        self.save_acks(self.election_acks());
        if matches!(&self.part, Part::Leading(it) if policy.wants_flush() && !it.core.wants_flush())
        {
            // The records that followers have already did not ask for a sync.
            self.replica.replication.sync_wanted.fetch_max(self.log_end().0, Relaxed);
        }
        let options = leader_options(&self.replica, self.replica.replication.identity());
        self.lead(|core, _, out| {
            core.set_retained_bytes_max(options.retained_bytes_max, out);
            core.set_absent_after(options.absent_after_ms);
            core.set_local(local, out);
            core.set_policy(policy, out);
        });
        self.keep_acks();
        self.publish_watermarks();
        self.replica.replication.set_configured(configuration);
    }

    /// Applies the current cluster-wide `max-loss`.
    pub(super) fn keep_max_loss(&mut self) {
        let max_loss = self.replica.control_plane.max_loss();
        let wanted = max_loss.filter(|_| !is_planted(Defect::LossUnbounded));
        if matches!(&self.part, Part::Leading(leading) if leading.core.max_loss() != wanted) {
            self.lead(|core, _, out| core.set_max_loss(wanted, out));
            self.publish_watermarks();
        }
    }

    pub(super) fn order_forget(&mut self, node: NodeId) {
        self.lead(|core, _, out| {
            if let Err(error) = core.forget(node, out) {
                tracing::warn!("cannot remove follower {node}: {error:?}");
            }
        });
        self.publish_watermarks();
    }

    fn say_closed(&self, link: LinkId, reason: CloseReason) {
        if matches!(reason, CloseReason::Flapping | CloseReason::AheadOfRelay) {
            // The disconnect is logged, and the follower soon tries again.
            return;
        }
        let who = self.inbound.get(&link).and_then(|inbound| inbound.peer);
        let who = who.map_or_else(|| "a node".to_string(), |node| format!("node {node}"));
        tracing::warn!("closed the link to {who}: {}", super::report::closed_because(reason));
    }

    fn on_leader_event(&mut self, event: LeaderEvent) {
        super::report::say(&event);
        if matches!(
            event,
            LeaderEvent::Blocked
                | LeaderEvent::Unblocked
                | LeaderEvent::Degraded
                | LeaderEvent::Restored
        ) {
            self.publish_watermarks();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_during_a_rule_change_uses_the_rule_that_needs_more_reports() {
        let (sync, one, two) = (Acks::Sync, Acks::SemiSync(1), Acks::SemiSync(2));
        for (a, b, careful_one) in
            [(one, sync, one), (two, one, one), (Acks::Async, sync, sync), (sync, sync, sync)]
        {
            assert_eq!(careful(a, b, 3), careful_one);
            assert_eq!(careful(b, a, 3), careful_one);
        }
        assert_eq!(careful(Acks::Async, Acks::Async, 3), Acks::Async);
    }
}
