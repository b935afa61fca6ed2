//! Reports the state of replication links to commands, metrics and the server log.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_log::Disk;
use trefoil_replication::single_leader::{
    CloseReason, FollowerCloseReason, FollowerEvent, FollowerState as CoreState, LeaderEvent,
    LinkId, RowState,
};
use trefoil_wire::peer::{Fence, Message, RefuseReason};

use super::{Part, Peers};
use crate::single_leader::replication::{
    FollowerDetails, FollowerRow, FollowerState, LeaderLink, LinkState, LinkStats,
};

/// How often the status is refreshed when there are no events.
const REPORT_MS: u64 = 100;

impl<D: Disk> Peers<D> {
    /// A follower reports when a heartbeat has woken it anyway, and a leader when it sends one.
    fn report_slack_ms(&self) -> u64 {
        if matches!(self.part, Part::Following(_)) { REPORT_MS / 2 } else { 0 }
    }

    /// Whether this step refreshes the status, and does the other periodic work.
    pub(super) fn is_report_due(&self) -> bool {
        self.now_ms + self.report_slack_ms() >= self.report_at_ms
    }

    /// Publishes the current link state.
    pub(super) fn report(&mut self) {
        if self.is_report_due() {
            self.report_at_ms = match self.report_slack_ms() {
                0 => (self.now_ms + 1).next_multiple_of(REPORT_MS),
                slack_ms => self.now_ms + REPORT_MS + slack_ms / 2,
            };
            self.report_subscribers();
            self.report_details();
            self.update_compression();
            // Other regions also forward to a home of one node, which has no failover.
            if self.is_managed() || self.replica.homes_version() != 0 {
                self.replica.log.reply_hold.configure(&self.replica.settings);
            }
        }
        match &self.part {
            Part::Idle | Part::Recovering(_) => {}
            Part::Leading(_) => self.report_followers(),
            Part::Following(_) if self.is_fenced() => self.replica.replication.forget_leader(),
            Part::Following(_) => {
                self.report_leader();
                self.report_followers();
            }
        }
    }

    pub(super) fn report_followers(&mut self) {
        let is_relay = !matches!(self.part, Part::Leading(_));
        let Some(sender) = self.part.sender() else { return };
        let (mut rows, mut links) = (Vec::new(), Vec::new());
        // A read replica that has left a relay has found another source, or is reported as down.
        for row in sender.core.rows(self.now_ms).iter().filter(|it| !is_relay || it.link.is_some())
        {
            if matches!(row.state, RowState::CatchingUp | RowState::Streaming) {
                links.extend(row.link);
            }
            let inbound = row.link.and_then(|link| self.inbound.get(&link));
            let out = row.link.and_then(|link| self.outbound.get(&link));
            rows.push(FollowerRow {
                node: row.node,
                ip: inbound.and_then(|inbound| inbound.ip),
                port: row.client_port,
                state: match row.state {
                    RowState::Snapshot { sent, bytes } => FollowerState::Snapshot { sent, bytes },
                    RowState::Connecting | RowState::CatchingUp => FollowerState::CatchingUp,
                    RowState::Streaming => FollowerState::Streaming,
                    RowState::Lost => FollowerState::Lost,
                    RowState::Gone => FollowerState::Detached,
                },
                is_member: row.member,
                is_read_replica: row.read_replica,
                has_position: row.has_position,
                sent: row.sent,
                received: row.received,
                flushed: row.flushed,
                applied: row.applied,
                lag_records: row.lag_records,
                lag_bytes: row.lag_bytes.unwrap_or(0),
                lag_ms: row.lag_ms,
                is_lagging: false,
                sync: row.sync,
                stats: LinkStats {
                    round_trip_ms: row.round_trip_ms,
                    uncompressed_bytes: out
                        .map_or(0, |it| it.total_bytes + it.compressor.saved_bytes),
                    sent_bytes: out.map_or(0, |it| it.total_bytes),
                },
                silent_ms: inbound
                    .map_or(u64::MAX, |link| self.now_ms.saturating_sub(link.heard_ms)),
            });
        }
        let limits = self.replica.settings.replication.lag_limits();
        let events = self.lag_watch.look(&mut rows, &limits);
        self.replica.announce_lag(&events);
        self.replica.replication.set_followers(rows);
        if is_relay {
            return;
        }
        let floor = self.log_state().floor;
        self.replica.replication.set_log_floor(floor);
        self.publish_watermarks();
        self.send_publications(&links);
        self.request_syncs(&links);
    }

    /// Asks the followers to sync what they have been sent, for WAITAOF or a stricter policy. The
    /// records that have yet to be sent carry that request themselves.
    fn request_syncs(&mut self, links: &[LinkId]) {
        let wanted = self.replica.replication.sync_wanted.load(Relaxed);
        let Some(sender) = self.part.sender().filter(|_| wanted > 0) else { return };
        for link in links {
            if let Some(out) = self.outbound.get_mut(link).filter(|it| it.sync_requested < wanted) {
                out.sync_requested = wanted;
                out.put(&sender.core.fence(), &Message::Sync);
            }
        }
    }

    fn report_details(&self) {
        let Part::Leading(leading) = &self.part else { return };
        let (core, replication) = (&leading.core, &self.replica.replication);
        let details = core.rows(self.now_ms).into_iter().map(|row| {
            let details = FollowerDetails {
                write_lag_ms: core.age_after_ms(self.now_ms, row.received),
                flush_lag_ms: core.age_after_ms(self.now_ms, row.flushed),
                ..replication.follower_details(row.node)
            };
            (row.node, details)
        });
        replication.set_follower_details(details.collect());
    }

    /// Publishes the slot name in a follower's request.
    pub(super) fn note_slot_name(&self, link: LinkId, name: &str) {
        let Part::Leading(leading) = &self.part else { return };
        if let Some(row) = leading.core.rows(self.now_ms).iter().find(|it| it.link == Some(link)) {
            self.replica.replication.set_slot_name(row.node, name);
        }
    }

    /// Whether the message asks to resume a follower's log that has not diverged.
    pub(super) fn knows_all_of(&self, link: LinkId, fence: &Fence, message: &Message<'_>) -> bool {
        let Message::Follow(follow) = message else { return false };
        let replication = &self.replica.replication;
        // A Follow request after a full sync on the same link does not count as a partial sync.
        self.row_state(link) == Some(RowState::Connecting)
            && fence.cluster == replication.identity().cluster
            && follow.end.lsn > Lsn::ZERO
            && replication.epochs().holds(follow.end, self.log_end())
    }

    /// Counts such a follower's sync, which is partial if this log reaches back far enough.
    pub(super) fn count_welcomed(&self, link: LinkId) {
        let replication = &self.replica.replication;
        let count = match self.row_state(link) {
            Some(RowState::CatchingUp | RowState::Streaming) => &replication.partial_syncs,
            Some(RowState::Snapshot { .. }) => &replication.refused_partial_syncs,
            _ => return,
        };
        count.fetch_add(1, Relaxed);
    }

    fn row_state(&self, link: LinkId) -> Option<RowState> {
        let Part::Leading(leading) = &self.part else { return None };
        let mut rows = leading.core.rows(self.now_ms).into_iter();
        rows.find(|row| row.link == Some(link)).map(|row| row.state)
    }

    fn report_leader(&self) {
        let Part::Following(following) = &self.part else { return };
        if is_planted(Defect::ServesBeforeReady) {
            self.replica.replication.set_ready(true);
        } else if !following.core.is_ready() {
            // The core has an action for becoming ready, but none for ceasing to be.
            self.replica.hide();
        }
        let state = match following.core.state() {
            CoreState::Detached if following.link().is_none() && following.last_error.is_some() => {
                LinkState::Down
            }
            CoreState::Detached
            | CoreState::Asking
            | CoreState::Cutting
            | CoreState::GivingTail => LinkState::Connecting,
            CoreState::Fetching { written, bytes } => {
                LinkState::Loading { received: written, bytes }
            }
            CoreState::Installing => LinkState::Loading { received: 1, bytes: 1 },
            CoreState::Streaming => LinkState::Streaming,
        };
        let timeout_ms = self.replica.control_plane.timers().timeout_ms;
        let silent_ms = self.now_ms.saturating_sub(following.heard_ms);
        // The follower is then busy itself, and reads or expects no message.
        let is_busy = self.is_full()
            || matches!(
                following.core.state(),
                CoreState::Cutting | CoreState::Installing | CoreState::GivingTail
            );
        self.replica.vitals.set_leader_silent(!is_busy && silent_ms > timeout_ms);
        let port = following.leader_client_port.unwrap_or(following.leader.port);
        let is_news = following.leader_node.is_some()
            && self.replica.replication.leader().and_then(|before| before.node)
                != following.leader_node;
        // A cluster member may serve clients on another host than its peers.
        let view = self.replica.control_plane.view();
        let member = view.as_ref().and_then(|it| it.state.members.get(&following.leader_node?));
        self.replica.replication.set_leader(Some(LeaderLink {
            host: member.map_or(&following.leader.host, |it| &it.addresses.client_host).clone(),
            port,
            state,
            node: following.leader_node,
            end: following.core.leader_end().max(Lsn::ZERO),
            // This thread's clock does not move with the node's time.
            heard_ms: match following.heard_ms {
                0 => 0,
                at_ms => (self.options.wall_ms)().saturating_sub(self.now_ms.saturating_sub(at_ms)),
            },
            trouble: following.last_error.clone(),
        }));
        if is_news {
            // Commands may be waiting for a leader.
            self.replica.host.wake_waiting();
        }
    }
}

/// Logs a change in the state of this leader's followers.
pub(super) fn say(event: &LeaderEvent) {
    let text = match event {
        LeaderEvent::CaughtUp { node } => format!("follower {node} has caught up"),
        LeaderEvent::Lost { node } => format!(
            "follower {node} lags by more than max-retained-log and will need a full sync once \
             the log it needs is deleted"
        ),
        LeaderEvent::NeedsFullSync { node } => format!(
            "follower {node} needs a full sync, because it lacks data from before the start of \
             this node's log"
        ),
        LeaderEvent::Detached { node } => format!("follower {node} disconnected"),
        LeaderEvent::Diverged { node, fork, end } => format!(
            "follower {node} has diverged records {} to {}, which it will archive and truncate",
            fork.lsn.next(),
            end.lsn
        ),
        LeaderEvent::TwoLeaders { node, epoch, leader } => format!(
            "split brain: node {node} reports {leader} as another leader of epoch {epoch}; \
             make one leader follow the other, and it will archive its diverged writes"
        ),
        LeaderEvent::MemberAdded { node } => format!("node {node} is now electable"),
        LeaderEvent::MemberForgotten { node } => format!("node {node} is no longer electable"),
        LeaderEvent::Blocked => "too few followers are connected: writes are refused".to_string(),
        LeaderEvent::Unblocked => {
            "enough followers are connected again: writes are accepted".to_string()
        }
        LeaderEvent::Degraded => {
            "degraded: too few followers are electable, so writes have fewer copies than acks \
             asks for"
                .to_string()
        }
        LeaderEvent::Restored => {
            "no longer degraded: writes have the copies that acks asks for".to_string()
        }
    };
    match event {
        LeaderEvent::TwoLeaders { .. } => tracing::error!("{text}"),
        LeaderEvent::Lost { .. }
        | LeaderEvent::Detached { .. }
        | LeaderEvent::Diverged { .. }
        | LeaderEvent::Blocked
        | LeaderEvent::Degraded => tracing::warn!("{text}"),
        _ => tracing::info!("{text}"),
    }
}

/// Why a leader closes a link, for operators.
pub(super) fn closed_because(reason: CloseReason) -> &'static str {
    match reason {
        CloseReason::Replaced => "a newer link replaced it",
        CloseReason::WrongCluster => "it belongs to another cluster",
        CloseReason::WrongShard => "it sent a message for another shard",
        CloseReason::WrongSender => "its node ID differs from the one in its handshake",
        CloseReason::StaleEpoch => "it sent a message from a stale epoch",
        CloseReason::NewerEpoch => "it sent a message from an unknown, newer epoch",
        CloseReason::ImpossibleAck => "it acknowledged records that were never sent",
        CloseReason::Malformed => "it sent a malformed message",
        CloseReason::Silent => "it timed out",
        CloseReason::Flapping => "it reconnected too often and must back off",
        CloseReason::TransferStalled => "its snapshot transfer stalled",
        CloseReason::SnapshotsInVain => {
            "it repeatedly fell behind the retained log during a full sync"
        }
        CloseReason::Removed => "it was removed from the cluster",
        CloseReason::AheadOfRelay => "it is ahead of this node",
        CloseReason::NoSnapshot => "no snapshot could be taken for it",
    }
}

/// Why a follower closes its link, for operators.
pub(super) fn left_because(reason: FollowerCloseReason, is_managed: bool) -> String {
    match reason {
        FollowerCloseReason::WrongCluster
        | FollowerCloseReason::Refused(RefuseReason::OtherCluster) => {
            "it belongs to another cluster. To replace the local data with its data, run \
             REPLICAOF again"
                .into()
        }
        FollowerCloseReason::Refused(RefuseReason::NotLeader) => "it is not the leader".into(),
        FollowerCloseReason::Refused(RefuseReason::StaleLeader) => {
            "its epoch is older than this node's".into()
        }
        FollowerCloseReason::Refused(RefuseReason::Busy) => "it is busy".into(),
        FollowerCloseReason::WrongShard => "it sent a message for another shard".into(),
        FollowerCloseReason::WrongSender => {
            "its node ID differs from the one in its handshake".into()
        }
        FollowerCloseReason::StaleEpoch => "it is the leader of a stale epoch".into(),
        FollowerCloseReason::NewerEpoch => "a newer epoch began".into(),
        FollowerCloseReason::TwoLeaders => "two nodes lead in this epoch".into(),
        FollowerCloseReason::Malformed => "it sent a malformed message".into(),
        FollowerCloseReason::BadRuns => "it sent records out of sequence".into(),
        FollowerCloseReason::WouldLoseCommitted if is_managed => {
            "it lacks acknowledged writes that this node has, so nothing was truncated. If its \
             data directory is an old copy, stop it and run `trefoil cluster recover` on this node"
                .into()
        }
        FollowerCloseReason::WouldLoseCommitted => {
            "it lacks acknowledged writes that this node has, so nothing was truncated. \
             Promote this node (REPLICAOF NO ONE) if its data is newer, or repeat REPLICAOF to \
             archive them"
                .into()
        }
        FollowerCloseReason::InstallFailed => "its snapshot could not be installed".into(),
        FollowerCloseReason::Silent => "it timed out".into(),
    }
}

/// The leader's reason for a Busy refusal, after the previous error, which may have caused it.
pub(super) fn refused_because(previous: Option<&str>, text: &str) -> String {
    const BUSY: &str = "it is busy: ";
    let cause =
        previous.and_then(|it| it.split(BUSY).next()).map_or("", |it| it.trim_end_matches("; "));
    let separator = if cause.is_empty() { "" } else { "; " };
    format!("{cause}{separator}{BUSY}{}", text[..text.floor_char_boundary(200)].escape_debug())
}

/// Logs a change in this follower's replication state.
pub(super) fn log_follower_event(event: &FollowerEvent) {
    match event {
        FollowerEvent::Following { leader, epoch } => {
            tracing::info!("this node follows node {leader} in epoch {epoch}");
        }
        FollowerEvent::Diverged { fork, end } => tracing::warn!(
            "archiving and truncating records {} to {}, which diverge from the leader's \
             history (see REPLICATION DIVERGED LIST)",
            fork.lsn.next(),
            end.lsn
        ),
        FollowerEvent::WouldLoseCommitted { leader, fork, safe } => tracing::error!(
            "leader {leader} diverges from this node after record {fork}, but records up to \
             {safe} were acknowledged: nothing was truncated, and an operator must choose \
             which history to keep"
        ),
        FollowerEvent::TwoLeaders { epoch, known, other } => {
            tracing::error!("split brain: nodes {known} and {other} both lead in epoch {epoch}");
        }
        FollowerEvent::Reseeding { bytes, from } => {
            tracing::info!(
                "full sync: fetching a snapshot of {bytes} bytes from the leader, starting at \
                 byte {from}"
            );
        }
    }
}
