//! Drives the follower state machine: feeds it events and executes its actions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{ClusterId, EpochTable, Hlc, Identity, Lsn, NodeId, Origin};
use trefoil_log::{Disk, RunList};
use trefoil_replication::single_leader::{
    AfterCut, Follower, FollowerAction, FollowerCloseReason, FollowerEvent, FollowerLog,
    FollowerOptions, LinkId, RunHead,
};
use trefoil_store::record::Stamp;
use trefoil_wire::peer::{Append, Fence, Message, Offer, Publish, RefuseReason};

use super::relay::Relay;
use super::snapshots::Incoming;
use super::sources::Source;
use super::tail::Tail;
use super::transition::Transition;
use super::{Dial, Part, Peers};
use crate::feed::outbox::{Kind, Posted};
use crate::single_leader::replication::Role;
use crate::single_leader::sessions::LeaderMark;
use crate::storage::data_dir::{LeaderAddress, SHARD, SavedRole};
use crate::storage::wal::{Received, ReceivedRun};

/// Bounds of the reconnect backoff, in milliseconds. It starts short, because a newly elected
/// leader is ready soon.
const REDIAL_MS_MIN: u64 = 5;
const REDIAL_MS_MAX: u64 = 250;

/// The follower state machine and its link to the leader.
pub(super) struct Following<D: Disk> {
    pub(super) core: Follower,
    pub(super) leader: LeaderAddress,
    /// The follower that the link leads to instead, on a read replica.
    pub(super) source: Option<Source>,
    /// Present while read replicas take the log from this node.
    pub(super) relay: Option<Relay<D>>,
    /// The leader's clock in its latest message.
    pub(super) leader_clock: Hlc,
    link: Option<LinkId>,
    /// A connection attempt is in progress.
    dialling: bool,
    dial_at_ms: u64,
    /// The next reconnect delay.
    redial_ms: u64,
    pub(super) last_error: Option<String>,
    pub(super) heard_ms: u64,
    pub(super) leader_node: Option<NodeId>,
    /// The client port that the leader reported.
    pub(super) leader_client_port: Option<u16>,
    /// The core's read freshness as last published.
    fresh_at: Option<u64>,
    incoming: Option<Incoming<D>>,
    /// The log tail being sent to a recovering leader.
    pub(super) tail: Option<Tail<D>>,
    /// The cluster that this node is about to join.
    pub(super) adopting: Option<ClusterId>,
    /// The positions last reported to the core: received, flushed and applied.
    reported: (Lsn, Lsn, Lsn),
    heads: Vec<RunHead>,
}

impl<D: Disk> Following<D> {
    pub(super) fn deadline(&self, may_dial: bool) -> Option<u64> {
        let dial = (may_dial && self.link.is_none() && !self.dialling).then_some(self.dial_at_ms);
        let relay = self.relay.as_ref().and_then(|relay| relay.sender.deadline());
        [dial, self.core.deadline(), relay].into_iter().flatten().min()
    }

    /// The address that the link leads to.
    pub(super) fn address(&self) -> &LeaderAddress {
        self.source.as_ref().map_or(&self.leader, |source| &source.address)
    }

    /// Makes the next link lead to another node. The caller drops the current one.
    pub(super) fn set_source(&mut self, source: Option<Source>) {
        (self.source, self.last_error) = (source, None);
        (self.dialling, self.dial_at_ms, self.redial_ms) = (false, 0, REDIAL_MS_MIN);
    }

    pub(super) fn dial(&mut self, now_ms: u64) -> Option<Dial> {
        if self.link.is_some() || self.dialling || now_ms < self.dial_at_ms {
            return None;
        }
        self.dialling = true;
        Some(Dial { leader: self.address().clone() })
    }

    pub(super) fn on_connected(&mut self, link: LinkId) {
        self.dialling = false;
        self.link = Some(link);
    }

    pub(super) fn on_link_error(&mut self, now_ms: u64, error: String) {
        if self.last_error.as_ref() != Some(&error) {
            let LeaderAddress { host, port, .. } = self.address();
            let name = if self.source.is_some() { "follower" } else { "leader" };
            tracing::warn!("replication link to the {name} at {host}:{port} is down: {error}");
        }
        self.last_error = Some(error);
        self.hang_up(now_ms);
    }

    /// Schedules a reconnect after the link or the connection attempt has ended.
    pub(super) fn hang_up(&mut self, now_ms: u64) {
        self.dialling = false;
        self.dial_at_ms = now_ms + self.redial_ms;
        self.redial_ms = (2 * self.redial_ms).min(REDIAL_MS_MAX);
    }

    pub(super) fn is_dialled(&self, link: LinkId) -> bool {
        self.link == Some(link)
    }

    pub(super) fn link(&self) -> Option<LinkId> {
        self.link
    }
}

impl<D: Disk> Peers<D> {
    /// Starts following from the current log and store.
    pub(super) fn begin_following(&mut self, leader: LeaderAddress, adopts: bool) {
        let replica = &self.replica;
        assert_eq!(replica.replication.role(), Role::Following, "writes stop before following");
        self.expect_first_sync(&leader, adopts);
        let Identity { node: me, cluster } = replica.replication.identity();
        let epochs = replica.replication.epochs();
        let (end, flushed) = (replica.log.appended(), replica.log.durable());
        let applied = replica.applier.applied();
        let options = FollowerOptions {
            node: me,
            cluster,
            shard: replica.sharding.shard(),
            adopts,
            client_port: self.options.client_port,
            link_timeout_ms: super::leading::leader_options(
                replica,
                replica.replication.identity(),
            )
            .link_timeout_ms,
        };
        let log = FollowerLog {
            end: epochs.position(end),
            epochs: epochs.clone(),
            flushed,
            applied,
            safe: Lsn::ZERO,
            whole_from: self.options.ready_after,
            needs_commit_to: applied.max(self.options.ready_after),
            partial: None,
        };
        replica.log.set_epochs(epochs);
        replica.log.set_needed_after(None);
        replica.log.set_urgent(true);
        replica.outbox.set_wanted(false);
        replica.replication.sync_wanted.store(0, Relaxed);
        replica.replication.acks_wanted.store(0, Relaxed);
        replica.hide();
        replica.replication.set_remote(None);
        replica.replication.set_followers(Vec::new());
        self.part = Part::Following(Box::new(Following {
            core: Follower::new(options, log),
            leader,
            source: None,
            relay: None,
            leader_clock: Hlc::default(),
            link: None,
            dialling: false,
            dial_at_ms: self.now_ms,
            redial_ms: REDIAL_MS_MIN,
            last_error: None,
            heard_ms: 0,
            leader_node: None,
            leader_client_port: None,
            incoming: None,
            tail: None,
            adopting: None,
            fresh_at: None,
            reported: (end, flushed, applied),
            heads: Vec::new(),
        }));
        self.sources.check_at_ms = 0;
        self.replica.applier.resume();
    }

    pub(super) fn follow(
        &mut self,
        current: Option<&Message<'_>>,
        event: impl FnOnce(&mut Follower, u64, &mut Vec<FollowerAction>),
    ) {
        let mut actions = Vec::new();
        let Part::Following(following) = &mut self.part else { return };
        event(&mut following.core, self.now_ms, &mut actions);
        let mut at = 0;
        while at < actions.len() {
            let action = actions[at].clone();
            self.carry_out_following(action, current, &mut actions);
            at += 1;
        }
    }

    fn carry_out_following(
        &mut self,
        action: FollowerAction,
        current: Option<&Message<'_>>,
        more: &mut Vec<FollowerAction>,
    ) {
        match action {
            FollowerAction::Send { message } => {
                self.put_as_follower(&self.complete_follow(message));
            }
            FollowerAction::Append { .. } => {
                if let Some(Message::Append(append)) = current {
                    self.accept_records(append);
                }
            }
            FollowerAction::Epochs(table) => {
                self.replica.log.set_epochs(table.clone());
                self.replica.replication.set_epochs(table);
            }
            FollowerAction::Adopt { cluster } => {
                if let Part::Following(following) = &mut self.part {
                    following.adopting = Some(cluster);
                }
            }
            FollowerAction::Cut { to, then } => self.begin_cut(to, then),
            FollowerAction::CommitTo(lsn) => {
                self.replica.replication.set_commit(lsn);
                self.replica.applier.put_commit(lsn);
                self.has_received = true;
            }
            FollowerAction::Clock(clock) => {
                self.replica.replication.set_leader_ms(clock.millis());
                if let Part::Following(following) = &mut self.part {
                    following.leader_clock = clock;
                }
            }
            FollowerAction::Sync => self.replica.log.want_sync(),
            FollowerAction::Deliver { after } => {
                if let Some(Message::Publish(publish)) = current {
                    self.take_publication(*publish, after);
                }
            }
            FollowerAction::BeginInstall { offer, from } => {
                self.replica.replication.full_syncs.fetch_add(1, Relaxed);
                if let Err(error) = self.open_incoming(from) {
                    tracing::error!(
                        "cannot create a file for the leader's snapshot ({} bytes): {error}",
                        offer.bytes
                    );
                    self.fail_install(more);
                }
            }
            FollowerAction::WriteChunk { offset, .. } => self.write_chunk(offset, current, more),
            FollowerAction::FinishInstall { offer } => {
                if let Part::Following(following) = &mut self.part {
                    following.incoming = None;
                }
                self.begin_install(offer);
            }
            FollowerAction::SendTail { prev, up_to } => self.begin_tail(prev.lsn, up_to),
            FollowerAction::Ready => self.on_ready(),
            FollowerAction::ProbeAnswered { id, commit } => {
                self.relay_probe_answer(id, commit);
                self.on_probe(id, Some(commit));
            }
            FollowerAction::ProbeLost { id } => self.on_probe(id, None),
            FollowerAction::Close { reason } => self.close_leader_link(reason, current),
            FollowerAction::Event(event) => self.on_follower_event(&event),
        }
    }

    /// Relays a published message, and delivers it unless this node's own client sent it.
    fn take_publication(&mut self, publish: Publish<'_>, after: Lsn) {
        self.relay_publication(publish);
        if publish.origin != Some(self.replica.replication.identity().node) {
            let kind = if publish.sharded { Kind::Shard } else { Kind::Plain };
            let (channel, payload) = (publish.channel.into(), publish.payload.into());
            self.replica.outbox.put(Posted { kind, channel, payload, after });
            self.deliver();
        }
    }

    fn close_leader_link(&mut self, reason: FollowerCloseReason, current: Option<&Message<'_>>) {
        let Part::Following(following) = &self.part else { return };
        let is_busy = reason == FollowerCloseReason::Refused(RefuseReason::Busy);
        self.leave_leader(match current {
            Some(Message::Refuse(refusal)) if is_busy => {
                super::report::refused_because(following.last_error.as_deref(), refusal.text)
            }
            _ => super::report::left_because(reason, self.is_managed()),
        });
    }

    /// Delivers the pub/sub messages whose records are applied.
    fn deliver(&self) {
        let applied = self.replica.applier.applied();
        while let Some(posted) = self.replica.outbox.take(applied) {
            let message = (&*posted.channel, &*posted.payload);
            self.replica.host.publish(posted.kind, message, Lsn::ZERO);
        }
    }

    pub(super) fn put_as_follower(&mut self, message: &Message<'_>) {
        let Part::Following(following) = &self.part else { return };
        let fence = following.core.fence();
        if let Some(out) = following.link.and_then(|link| self.outbound.get_mut(&link)) {
            out.put(&fence, message);
        }
    }

    /// Queues records for the log and for the applier; see [`Peers::pass_on_received`].
    fn accept_records(&mut self, append: &Append<'_>) {
        let received = Arc::new(received(append.runs));
        self.replica.log.put_received(Arc::clone(&received));
        self.replica.applier.put(received);
        self.has_received = true;
        if append.flush {
            self.replica.log.want_sync();
        }
    }

    fn open_incoming(&mut self, keep: u64) -> std::io::Result<()> {
        let incoming = Incoming::open(&self.disk, keep)?;
        if let Part::Following(following) = &mut self.part {
            following.incoming = Some(incoming);
        }
        Ok(())
    }

    fn write_chunk(
        &mut self,
        offset: u64,
        current: Option<&Message<'_>>,
        more: &mut Vec<FollowerAction>,
    ) {
        let now_ms = self.now_ms;
        let (Part::Following(following), Some(Message::Chunk(chunk))) = (&mut self.part, current)
        else {
            return;
        };
        let Some(incoming) = &mut following.incoming else { return };
        match incoming.write(offset, chunk.bytes) {
            Ok(()) => {
                let written = offset + chunk.bytes.len() as u64;
                following.core.on_chunk_written(now_ms, written, more);
            }
            Err(error) => {
                tracing::error!("cannot write the leader's snapshot: {error}");
                self.fail_install(more);
            }
        }
    }

    pub(super) fn fail_install(&mut self, more: &mut Vec<FollowerAction>) {
        let now_ms = self.now_ms;
        if let Part::Following(following) = &mut self.part {
            following.incoming = None;
            following.core.on_install_failed(now_ms, more);
        }
    }

    /// Adds the fields that the core does not know.
    fn complete_follow<'m>(&self, mut message: Message<'m>) -> Message<'m> {
        if let Message::Follow(follow) = &mut message {
            follow.slot_name = self.replica.settings.postgres.slot_name();
            follow.in_doubt = !self.is_intact();
            follow.stamps = self.stamps(follow.end.lsn);
        }
        message
    }

    pub(super) fn on_leader_link(&mut self, peer: NodeId) {
        let Part::Following(following) = &mut self.part else { return };
        following.adopting = None;
        // A relay sends the leader's messages under the leader's fence.
        let leader = self.agreed.leader.filter(|_| following.source.is_some()).unwrap_or(peer);
        self.follow(None, |core, now_ms, out| core.on_link(now_ms, leader, out));
    }

    pub(super) fn on_leader_message(&mut self, fence: &Fence, message: &Message<'_>) {
        let now_ms = self.now_ms;
        let Part::Following(following) = &mut self.part else { return };
        if let Some(source) = &mut following.source {
            if let Message::Refuse(refusal) = message {
                if refusal.reason == RefuseReason::Busy && !following.core.is_ready() {
                    source.on_busy(now_ms);
                }
                let text = &refusal.text[..refusal.text.floor_char_boundary(200)];
                return self.leave_leader(text.escape_debug().to_string());
            }
            if Some(fence.sender) == self.agreed.leader {
                source.useful_ms = Some(now_ms);
            }
        }
        following.heard_ms = now_ms;
        if let Message::Welcome(welcome) = message {
            following.leader_client_port = Some(welcome.client_port).filter(|&port| port != 0);
            let next = welcome.fork.lsn.next();
            let theirs = welcome.epochs.iter().rev().find(|entry| entry.first_lsn <= next);
            let is_same_epoch = following.core.epochs().entry_of(next).as_ref() == theirs;
            let is_rollback = is_same_epoch && next <= following.core.end().lsn;
            self.replica.replication.is_cut_by_rollback.store(is_rollback, Relaxed);
        }
        let mut heads = std::mem::take(&mut following.heads);
        heads.clear();
        if let Message::Append(append) = message
            && !read_heads(append.runs, &mut heads)
        {
            self.leave_leader("it sent malformed records".into());
            return;
        }
        self.follow(Some(message), |core, now_ms, out| {
            core.on_message(now_ms, fence, message, &heads, out);
        });
        if let Part::Following(following) = &mut self.part {
            following.heads = heads;
        }
    }

    pub(super) fn on_leader_gone(&mut self, link: LinkId) {
        let now_ms = self.now_ms;
        let Part::Following(following) = &mut self.part else { return };
        if following.link != Some(link) {
            return;
        }
        following.link = None;
        following.tail = None;
        following.hang_up(now_ms);
        self.follow(None, |core, now_ms, out| core.on_link_down(now_ms, out));
        self.end_relay();
    }

    /// Closes the link and schedules a reconnect.
    pub(super) fn leave_leader(&mut self, error: String) {
        let now_ms = self.now_ms;
        let Part::Following(following) = &mut self.part else { return };
        following.on_link_error(now_ms, error);
        if let Some(out) = following.link.and_then(|link| self.outbound.get_mut(&link)) {
            out.close();
        }
    }

    pub(super) fn update_follower_progress(&mut self) {
        self.advance_tail();
        if self.replica.topology().merges() {
            // Retain log for the other regions, because this node may become the leader.
            self.replica.log.set_needed_after(self.needed_by_members());
        }
        let log = &self.replica.log;
        let flushed =
            || if is_planted(Defect::AckBeforeFlush) { log.appended() } else { log.durable() };
        let now = (log.appended(), flushed(), self.replica.applier.applied());
        let Part::Following(following) = &mut self.part else { return };
        let reported = std::mem::replace(&mut following.reported, now);
        if (reported.0, reported.1) != (now.0, now.1) {
            self.follow(None, |core, now_ms, out| core.on_log(now_ms, now.0, now.1, out));
        }
        if reported.2 != now.2 {
            self.follow(None, |core, now_ms, out| core.on_applied(now_ms, now.2, out));
            self.deliver();
            self.publish_freshness();
            self.allow_snapshots();
        }
    }

    pub(super) fn on_follower_timeout(&mut self) {
        let Part::Following(following) = &self.part else { return };
        if following.core.deadline().is_some_and(|deadline| deadline <= self.now_ms) {
            self.follow(None, |core, now_ms, out| core.on_timeout(now_ms, out));
        }
    }

    pub(super) fn probe_if_due(&mut self) {
        let is_following = matches!(self.part, Part::Following(_)) && self.change.is_none();
        if !is_following || !self.replica.sessions.probes.is_due(self.now_ms) {
            return;
        }
        let replica = Arc::clone(&self.replica);
        self.follow(None, |core, now_ms, out| {
            if let Some(id) = core.probe(now_ms, out) {
                replica.sessions.probes.on_sent(id, now_ms);
            }
        });
    }

    /// Notes whether REPLICAOF has named a new address. Repeating the command changes nothing.
    fn expect_first_sync(&self, leader: &LeaderAddress, adopts: bool) {
        if !matches!(&self.part, Part::Following(before) if before.leader == *leader) {
            self.replica.vitals.awaits_first_sync.store(adopts && !self.is_managed(), Relaxed);
        }
    }

    /// Starts serving reads, now that the data is known to be committed.
    fn on_ready(&self) {
        self.replica.vitals.awaits_first_sync.store(false, Relaxed);
        self.replica.replication.set_ready(true);
        self.replica.host.wake_waiting();
    }

    /// Handles a probe's answer, or its loss if `acknowledged` is `None`.
    fn on_probe(&mut self, id: u64, acknowledged: Option<Lsn>) {
        let probes = &self.replica.sessions.probes;
        match (acknowledged, &self.part) {
            (Some(acknowledged), Part::Following(following)) => {
                let end = following.core.leader_end().max(acknowledged);
                let clock_ms = following.leader_clock.millis();
                probes.on_answered(id, LeaderMark { acknowledged, end, clock_ms }, self.now_ms);
            }
            _ => probes.on_lost(id),
        }
        self.publish_freshness();
        // The readers are woken at the end of the step, when the answer's records are applied.
        self.replica.replication.note_change();
        self.has_probe_result = true;
    }

    fn publish_freshness(&mut self) {
        let Part::Following(following) = &mut self.part else { return };
        let fresh_at = following.core.fresh_at();
        if fresh_at == following.fresh_at {
            return;
        }
        following.fresh_at = fresh_at;
        let Some(fresh_at) = fresh_at else { return };
        // Both this time and a reader's are rounded down, which can hide a millisecond.
        self.replica.replication.set_fresh_at_ms(fresh_at.saturating_sub(1));
        self.has_probe_result = true;
    }

    fn begin_cut(&mut self, to: trefoil_clock::Position, then: AfterCut) {
        self.before_truncation(to.lsn == Lsn::ZERO || then == AfterCut::Rebuild);
        let Part::Following(following) = &mut self.part else { return };
        self.change = Some(match following.adopting.take() {
            Some(cluster) => Transition::adopt(cluster),
            None => Transition::cut(to.lsn, then == AfterCut::Rebuild),
        });
    }

    fn begin_install(&mut self, offer: Offer) {
        let Part::Following(following) = &mut self.part else { return };
        let theirs = EpochTable::from_entries(offer.epochs).unwrap_or_default();
        let fork = self.replica.replication.epochs().fork(
            following.core.end().lsn,
            &theirs,
            Lsn(u64::MAX),
        );
        self.change = Some(Transition::install(following.adopting.take(), fork));
    }

    fn on_follower_event(&mut self, event: &FollowerEvent) {
        super::report::log_follower_event(event);
        if let FollowerEvent::Following { leader, .. } = event {
            let Part::Following(following) = &mut self.part else { return };
            following.leader_node = Some(*leader);
            following.last_error = None;
            following.redial_ms = REDIAL_MS_MIN;
            self.replica.sessions.probes.on_new_link();
            let role = SavedRole::Follower { leader: following.leader.clone(), adopts: false };
            if self.role != role {
                self.save_role(role);
            }
        }
    }
}

/// Appends the headers of the runs in `bytes` to `heads`. Returns false if they are malformed.
fn read_heads(bytes: &[u8], heads: &mut Vec<RunHead>) -> bool {
    let mut list = RunList::new(bytes);
    for run in &mut list {
        let header = run.header;
        if header.shard != SHARD || header.origin != Origin::LEADER {
            return false;
        }
        heads.push(RunHead { epoch: header.epoch, first: header.base_lsn, count: header.count });
    }
    !list.is_broken()
}

/// Copies a message's records for the log and the applier.
pub(super) fn received(bytes: &[u8]) -> Received {
    let mut list = RunList::new(bytes);
    let mut runs = Vec::new();
    while let Some(run) = list.next() {
        let end = list.used();
        runs.push(ReceivedRun {
            epoch: run.header.epoch,
            base: Stamp { lsn: run.header.base_lsn, hlc: run.header.base_hlc },
            count: run.header.count,
            range: end - run.payload.len()..end,
        });
    }
    Received { runs, bytes: bytes.to_vec() }
}

/// The headers of the runs in `bytes`, or `None` if they are malformed.
pub(super) fn heads(bytes: &[u8]) -> Option<Vec<RunHead>> {
    let mut heads = Vec::new();
    read_heads(bytes, &mut heads).then_some(heads)
}
