//! The leader's handlers for messages from followers.

use trefoil_clock::{Epoch, EpochTable, Lsn, NodeId, Position};
use trefoil_wire::peer::{Ack, Fence, Follow, Message, RefuseReason, Welcome};

use super::fence::{Verdict, judge};
use super::flow::Flow;
use super::progress::Stage;
use super::{CloseReason, Leader, LeaderAction, LeaderEvent, refuse};
use crate::single_leader::LinkId;
use crate::single_leader::commit::Acked;
use crate::single_leader::fork::{Fork, fork};

impl Leader {
    /// Handles a message from a link.
    pub fn on_message(
        &mut self,
        now_ms: u64,
        link: LinkId,
        fence: &Fence,
        message: &Message<'_>,
        out: &mut Vec<LeaderAction>,
    ) {
        self.on_checked_message(now_ms, link, fence, message, None, out);
    }

    /// Like [`Leader::on_message`], with the result of
    /// [`OwnLog::hidden_fork`](crate::single_leader::OwnLog::hidden_fork) for a Follow request.
    pub fn on_checked_message(
        &mut self,
        now_ms: u64,
        link: LinkId,
        fence: &Fence,
        message: &Message<'_>,
        hidden_fork: Option<Lsn>,
        out: &mut Vec<LeaderAction>,
    ) {
        if self.deposed_by.is_some() {
            // A deposed leader acknowledges, welcomes and answers nothing.
            return;
        }
        let Some(&node) = self.links.get(&link) else {
            // Ignore late messages from a closed link.
            return;
        };
        match judge(&self.fence(), node, fence, message) {
            Verdict::Accept => {}
            Verdict::Drop(reason) => return self.close(now_ms, link, reason, out),
            Verdict::Refuse(why, reason) => {
                refuse(link, why, "this node belongs to another cluster", out);
                return self.close(now_ms, link, reason, out);
            }
            Verdict::Deposed(_) if self.upstream.is_some() => {
                return self.postpone(now_ms, link, out);
            }
            Verdict::Deposed(epoch) => return self.step_down(now_ms, link, epoch, out),
        }
        if let Some(attached) = self.attached_by(link) {
            attached.heard_at_ms = now_ms;
            if let Message::Ack(ack) = message {
                attached.estimator.on_heartbeat_answered(now_ms, ack.heartbeat);
            }
        }
        match message {
            Message::Follow(follow) => {
                self.on_follow(now_ms, link, fence, follow, hidden_fork, out);
            }
            Message::Ack(ack) => self.on_ack(now_ms, link, *ack, out),
            Message::Probe { id } => self.on_probe(link, *id, out),
            Message::Fetch { snapshot, offset } => {
                self.on_fetch(now_ms, link, *snapshot, *offset, out);
            }
            Message::Resync => self.on_resync(now_ms, link, out),
            // Late replies to a Pull from this node's recovery, and a reply that the driver
            // handles.
            Message::Pulled { .. } | Message::Append(_) | Message::MarkReply(_) => {}
            Message::Welcome(_)
            | Message::Mark(_)
            | Message::Refuse(_)
            | Message::Heartbeat(_)
            | Message::ProbeAnswer { .. }
            | Message::Offer(_)
            | Message::Chunk(_)
            | Message::Pull { .. }
            | Message::Restart
            | Message::Publish(_)
            | Message::Sync
            | Message::Subscribe(_)
            | Message::RecordBatch(_)
            | Message::Inspect { .. }
            | Message::WantKeys { .. }
            | Message::Compressed { .. }
            | Message::Relay { .. } => self.close(now_ms, link, CloseReason::Malformed, out),
        }
    }

    fn step_down(&mut self, now_ms: u64, link: LinkId, epoch: Epoch, out: &mut Vec<LeaderAction>) {
        refuse(link, RefuseReason::StaleLeader, "a newer epoch than this leader's exists", out);
        self.deposed_by = Some(epoch);
        out.push(LeaderAction::StepDown { epoch });
        self.close(now_ms, link, CloseReason::NewerEpoch, out);
    }

    fn on_follow(
        &mut self,
        now_ms: u64,
        link: LinkId,
        fence: &Fence,
        follow: &Follow,
        hidden_fork: Option<Lsn>,
        out: &mut Vec<LeaderAction>,
    ) {
        let own_history = fence.cluster == self.options.cluster;
        let theirs = EpochTable::from_entries(follow.epochs.clone());
        let Some(theirs) = theirs.filter(|theirs| theirs.position(follow.end.lsn) == follow.end)
        else {
            return self.close(now_ms, link, CloseReason::Malformed, out);
        };
        if own_history && self.is_relay_behind(&theirs, follow.end.lsn) {
            return self.postpone(now_ms, link, out);
        }
        let fork = if own_history {
            let end = self.log.end.min(hidden_fork.unwrap_or(self.log.end));
            fork(&self.epochs, end, &theirs, follow.end.lsn)
        } else {
            Fork { at: Position::default(), two_leaders: None }
        };
        let floor = self.log.floor;
        let Some(progress) = self.progress_by(link) else { return };
        progress.client_port = follow.client_port;
        progress.acked = Acked::default();
        progress.holds = fork.at.lsn;
        progress.is_lost &= std::mem::replace(&mut progress.has_connected, true);
        if hidden_fork.is_some() {
            // It still has its old log, so no earlier snapshot was in vain.
            progress.snapshots_in_vain = 0;
        }
        let node = progress.node;
        report_fork(node, &fork, follow.end, out);
        // An Offer names no fork, so the follower must first archive what only a Welcome shows it.
        if fork.at.lsn < floor && hidden_fork.is_none() {
            self.begin_snapshot(now_ms, link, out);
        } else {
            self.welcome(now_ms, link, fork.at, out);
            if follow.in_doubt {
                // It counts in elections once it has reached the end that a heartbeat names, which
                // must be by the time that it is reported as caught up.
                self.send_heartbeat(link, self.beats.last_id(), out);
            }
        }
        self.advance(out);
    }

    fn welcome(&mut self, now_ms: u64, link: LinkId, fork: Position, out: &mut Vec<LeaderAction>) {
        let (target, commit) = (self.log.end, self.marks.commit());
        let Some(progress) = self.progress_by(link) else { return };
        progress.is_lost = false;
        progress.wants_snapshot = false;
        let Some(attached) = progress.attached_mut() else { return };
        attached.sent_commit = commit;
        attached.estimator.restart();
        let flow = Flow::starting_after(fork.lsn);
        attached.stage = Stage::CatchingUp { flow, target, since_ms: now_ms };
        let welcome = Welcome {
            fork,
            epochs: self.epochs.entries().to_vec(),
            commit,
            client_port: self.options.client_port,
        };
        out.push(LeaderAction::Send { link, message: Message::Welcome(welcome) });
        self.release_unused_snapshot(out);
        self.pump(link, out);
    }

    fn on_ack(&mut self, now_ms: u64, link: LinkId, ack: Ack, out: &mut Vec<LeaderAction>) {
        let of_this_history = self.epochs.holds(ack.received, self.log.end);
        let answered_beat = ack.heartbeat.min(self.beats.last_id());
        let Some(progress) = self.progress_by(link) else { return };
        progress.answered_beat = progress.answered_beat.max(answered_beat);
        let Some(flow) = progress.flow() else {
            // The follower is not receiving records yet.
            return;
        };
        let received = ack.received.lsn;
        let possible =
            received <= flow.sent() && ack.flushed <= received && ack.applied <= received;
        if !of_this_history || !possible {
            return self.close(now_ms, link, CloseReason::ImpossibleAck, out);
        }
        let (node, before) = (progress.node, progress.acked);
        let acked = &mut progress.acked;
        acked.received = acked.received.max(received);
        acked.flushed = acked.flushed.max(ack.flushed);
        acked.applied = acked.applied.max(ack.applied);
        progress.holds = progress.holds.max(acked.received);
        if let Some(attached) = progress.attached_mut()
            && let Some(flow) = attached.stage.flow_mut()
        {
            attached.estimator.on_acked(now_ms, received.0);
            flow.on_received(received);
        }
        self.end_catch_up_round(now_ms, link, received, out);
        self.note_presence(now_ms, node, before);
        self.advance(out);
        self.pump(link, out);
    }

    /// Ends a catch-up round. A follower has caught up if it received the round's backlog quickly
    /// enough, since under load it always lags a little.
    fn end_catch_up_round(
        &mut self,
        now_ms: u64,
        link: LinkId,
        received: Lsn,
        out: &mut Vec<LeaderAction>,
    ) {
        let (end, round_ms) = (self.log.end, self.options.catch_up_round_ms);
        let is_needed = self.wants_members();
        let Some(progress) = self.progress_by(link) else { return };
        let node = progress.node;
        let Some(attached) = progress.attached_mut() else { return };
        let Stage::CatchingUp { flow, target, since_ms } = &mut attached.stage else { return };
        if received < *target {
            return;
        }
        if received < end && now_ms.saturating_sub(*since_ms) > round_ms {
            (*target, *since_ms) = (end, now_ms);
            return;
        }
        attached.stage = Stage::Streaming { flow: std::mem::take(flow) };
        progress.end_seeding();
        progress.presence.on_caught_up(now_ms);
        if is_needed || progress.presence.is_welcome(now_ms) {
            progress.presence.is_dropped = false;
            self.admit(now_ms, node);
        }
        out.push(LeaderAction::Event(LeaderEvent::CaughtUp { node }));
    }

    /// Precedes the answer to a probe, so that the reads which wait for it find no key that had
    /// expired when they began.
    pub fn send_clock(&mut self, link: LinkId, out: &mut Vec<LeaderAction>) {
        if self.attached_by(link).is_some_and(|attached| attached.stage.flow().is_some()) {
            self.send_notice(link, out);
        }
    }

    /// Answers a probe, or defers it until this leader has committed everything that its
    /// predecessor may have.
    fn on_probe(&mut self, link: LinkId, id: u64, out: &mut Vec<LeaderAction>) {
        let (settled, commit) = (self.marks.is_settled(), self.marks.commit());
        self.send_clock(link, out);
        let Some(attached) = self.attached_by(link) else { return };
        if settled {
            out.push(LeaderAction::Send { link, message: Message::ProbeAnswer { id, commit } });
        } else {
            attached.probe = attached.probe.max(Some(id));
        }
    }
}

fn report_fork(node: NodeId, fork: &Fork, end: Position, out: &mut Vec<LeaderAction>) {
    if let Some((epoch, leader)) = fork.two_leaders {
        out.push(LeaderAction::Event(LeaderEvent::TwoLeaders { node, epoch, leader }));
    }
    if fork.at.lsn < end.lsn {
        out.push(LeaderAction::Event(LeaderEvent::Diverged { node, fork: fork.at, end }));
    }
}
