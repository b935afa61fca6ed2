//! The follower's handlers for messages from the leader.

use trefoil_clock::{ClusterId, EpochEntry, EpochTable, Lsn, Position};
use trefoil_wire::peer::{Append, Fence, Heartbeat, Message, Welcome};

use super::action::{AfterCut, FollowerAction, FollowerCloseReason, FollowerEvent};
use super::fence::{Distrust, Trust};
use super::{Follower, Stage, Work};
use crate::single_leader::RunHead;
use crate::single_leader::fork::last_of_runs;

/// How often a follower responds while one message is still arriving.
const KEEPALIVE_MS: u64 = 250;

impl Follower {
    /// Reports that more bytes of an incomplete message have arrived. On a thin link, a message can
    /// hold up the heartbeats for longer than either side's timeout. Returns whether this counts as
    /// hearing from the leader.
    pub fn on_partial_message(&mut self, now_ms: u64, out: &mut Vec<FollowerAction>) -> bool {
        let Some(link) = &mut self.link else { return false };
        let counts = matches!(link.stage, Stage::Streaming | Stage::Fetching(_));
        if counts && now_ms >= link.heard_at_ms + KEEPALIVE_MS {
            link.heard_at_ms = now_ms;
            self.acknowledge(out);
        }
        counts
    }

    /// Handles a message from the current link. `runs` is empty unless the message is an Append.
    pub fn on_message(
        &mut self,
        now_ms: u64,
        fence: &Fence,
        message: &Message<'_>,
        runs: &[RunHead],
        out: &mut Vec<FollowerAction>,
    ) {
        let Some(link) = &mut self.link else {
            // Ignore late messages from a closed link.
            return;
        };
        let trust = Trust {
            cluster: self.options.cluster,
            shard: self.options.shard,
            leader: link.leader,
            newest: self.epochs.last(),
            speaks_for: link.speaks_for,
            adopts: self.options.adopts,
        };
        if let Err(distrust) = trust.judge(fence, message) {
            return self.distrust(now_ms, fence, distrust, out);
        }
        link.heard_at_ms = now_ms;
        link.speaks_for = Some((fence.cluster, fence.epoch));
        match message {
            Message::Welcome(welcome) => self.on_welcome(now_ms, fence, welcome, out),
            Message::Refuse(refuse) => {
                self.close(now_ms, FollowerCloseReason::Refused(refuse.reason), out);
            }
            Message::Append(append) => self.on_append(now_ms, append, runs, out),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(*heartbeat, out),
            Message::ProbeAnswer { id, commit } => self.on_probe_answer(*id, *commit, out),
            Message::Offer(offer) => self.on_offer(now_ms, fence, offer, out),
            Message::Chunk(chunk) => self.on_chunk(now_ms, chunk, out),
            Message::Pull { after } => self.on_pull(*after, out),
            Message::Restart => self.ask(out),
            Message::Publish(publish) => out.push(FollowerAction::Deliver { after: publish.after }),
            Message::Sync => out.push(FollowerAction::Sync),
            // The driver handles it.
            Message::Mark(_) => {}
            Message::Follow(_)
            | Message::MarkReply(_)
            | Message::Resync
            | Message::Ack(_)
            | Message::Probe { .. }
            | Message::Fetch { .. }
            | Message::Pulled { .. }
            | Message::Subscribe(_)
            | Message::RecordBatch(_)
            | Message::Inspect { .. }
            | Message::WantKeys { .. }
            | Message::Compressed { .. }
            | Message::Relay { .. } => {
                self.close(now_ms, FollowerCloseReason::Malformed, out);
            }
        }
    }

    fn distrust(
        &mut self,
        now_ms: u64,
        fence: &Fence,
        distrust: Distrust,
        out: &mut Vec<FollowerAction>,
    ) {
        match distrust {
            Distrust::Drop(reason) => self.close(now_ms, reason, out),
            Distrust::TwoLeaders { epoch, known } => {
                let event = FollowerEvent::TwoLeaders { epoch, known, other: fence.sender };
                out.push(FollowerAction::Event(event));
                self.close(now_ms, FollowerCloseReason::TwoLeaders, out);
            }
        }
    }

    /// Parses the leader's epoch table. Closes the link unless the last entry is the sender's
    /// current epoch.
    pub(super) fn history_of(
        &mut self,
        now_ms: u64,
        fence: &Fence,
        entries: &[EpochEntry],
        out: &mut Vec<FollowerAction>,
    ) -> Option<EpochTable> {
        let led_by_sender = |table: &EpochTable| {
            table.last().is_some_and(|it| it.epoch == fence.epoch && it.leader == fence.sender)
        };
        let table = EpochTable::from_entries(entries.to_vec()).filter(led_by_sender);
        if table.is_none() {
            self.close(now_ms, FollowerCloseReason::Malformed, out);
        }
        table
    }

    fn on_welcome(
        &mut self,
        now_ms: u64,
        fence: &Fence,
        welcome: &Welcome,
        out: &mut Vec<FollowerAction>,
    ) {
        let asking = self.link.as_ref().is_some_and(|it| matches!(it.stage, Stage::Asking));
        if !asking {
            // A stale reply to an earlier Follow request.
            return;
        }
        let Some(theirs) = self.history_of(now_ms, fence, &welcome.epochs, out) else { return };
        let own_history = fence.cluster == self.options.cluster;
        let at = if own_history { welcome.fork } else { Position::default() };
        let end = self.end.lsn;
        let in_common = self.epochs.holds(at, end) && theirs.position(at.lsn) == at;
        if welcome.fork != at || !in_common {
            return self.close(now_ms, FollowerCloseReason::Malformed, out);
        }
        if !own_history {
            return self.adopt(fence, out);
        }
        if at.lsn < end {
            return self.cut(now_ms, at, out);
        }
        if self.is_of_another_branch(&theirs) {
            // The leader's next records would differ from those that the data already reflects.
            out.push(FollowerAction::Event(FollowerEvent::Diverged { fork: at, end: self.end }));
            self.unready();
            self.ready_at = Lsn::ZERO;
            return self.begin_cut(Position::default(), AfterCut::Rebuild, out);
        }
        self.begin_streaming(fence, theirs, welcome.commit, out);
    }

    /// Whether the data comes from a snapshot whose end is neither in the local log nor in the
    /// history `theirs`.
    fn is_of_another_branch(&self, theirs: &EpochTable) -> bool {
        let lacks = |(end, entry)| self.end.lsn < end && theirs.entry_of(end) != Some(entry);
        self.whole.is_some_and(lacks)
    }

    /// Discards the local history in favor of the leader's.
    fn adopt(&mut self, fence: &Fence, out: &mut Vec<FollowerAction>) {
        self.adopt_cluster(fence.cluster, out);
        self.unready();
        self.ready_at = Lsn::ZERO;
        self.begin_cut(Position::default(), AfterCut::Rebuild, out);
    }

    /// Switches to the leader's cluster id, if it differs.
    pub(super) fn adopt_cluster(&mut self, cluster: ClusterId, out: &mut Vec<FollowerAction>) {
        if self.options.cluster != cluster {
            self.options.cluster = cluster;
            (self.commit, self.safe) = (Lsn::ZERO, Lsn::ZERO);
            (self.leader_commit, self.leader_safe) = (Lsn::ZERO, Lsn::ZERO);
            out.push(FollowerAction::Adopt { cluster });
        }
    }

    fn cut(&mut self, now_ms: u64, to: Position, out: &mut Vec<FollowerAction>) {
        if self.would_lose_committed(now_ms, to.lsn, out) {
            return;
        }
        out.push(FollowerAction::Event(FollowerEvent::Diverged { fork: to, end: self.end }));
        let then = if self.applied > to.lsn { AfterCut::Rebuild } else { AfterCut::GoOn };
        if then == AfterCut::Rebuild {
            self.unready();
        }
        self.ready_at = self.ready_at.min(to.lsn);
        self.begin_cut(to, then, out);
    }

    fn begin_cut(&mut self, to: Position, then: AfterCut, out: &mut Vec<FollowerAction>) {
        self.work = Work::Cutting;
        if then == AfterCut::Rebuild {
            self.whole = None;
        }
        if let Some(link) = &mut self.link {
            link.stage = Stage::Holding;
        }
        out.push(FollowerAction::Cut { to, then });
    }

    /// Rejects a leader that lacks safely committed records, unless an operator allowed it. Returns
    /// true if rejected.
    pub(super) fn would_lose_committed(
        &mut self,
        now_ms: u64,
        fork: Lsn,
        out: &mut Vec<FollowerAction>,
    ) -> bool {
        let Some(link) = &self.link else { return false };
        if self.options.adopts || fork >= self.safe {
            return false;
        }
        let (leader, safe) = (link.leader, self.safe);
        out.push(FollowerAction::Event(FollowerEvent::WouldLoseCommitted { leader, fork, safe }));
        self.close(now_ms, FollowerCloseReason::WouldLoseCommitted, out);
        true
    }

    fn begin_streaming(
        &mut self,
        fence: &Fence,
        theirs: EpochTable,
        commit: Lsn,
        out: &mut Vec<FollowerAction>,
    ) {
        self.options.adopts = false;
        self.partial = None;
        if let Some(link) = &mut self.link {
            link.stage = Stage::Streaming;
            link.first_end = None;
        }
        if self.epochs != theirs {
            self.epochs = theirs.clone();
            out.push(FollowerAction::Epochs(theirs));
        }
        let following = FollowerEvent::Following { leader: fence.sender, epoch: fence.epoch };
        out.push(FollowerAction::Event(following));
        if !self.ready {
            self.ready_at = self.ready_at.max(commit);
        }
        self.welcomed = true;
        self.leader_commit = commit;
        self.leader_safe = Lsn::ZERO;
        self.noticed = Lsn::ZERO;
        self.acknowledge(out);
        self.advance(out);
    }

    fn on_append(
        &mut self,
        now_ms: u64,
        append: &Append<'_>,
        runs: &[RunHead],
        out: &mut Vec<FollowerAction>,
    ) {
        if !self.is_streaming() {
            // The message was in flight when this node sent a new Follow request.
            return;
        }
        let Some(last) = last_of_runs(append.prev.lsn, runs, &self.epochs) else {
            return self.close(now_ms, FollowerCloseReason::BadRuns, out);
        };
        if self.epochs.holds(append.prev, self.end.lsn) && last <= self.end.lsn {
            // A duplicate.
            return self.acknowledge(out);
        }
        if append.prev != self.end {
            // A gap or a different history: ask the leader to find the fork point.
            return self.ask(out);
        }
        self.end = self.epochs.position(last);
        out.push(FollowerAction::Append { last });
        out.push(FollowerAction::Clock(append.clock));
        self.leader_commit = self.leader_commit.max(append.commit);
        self.leader_end = self.leader_end.max(last);
        self.advance(out);
    }

    fn on_heartbeat(&mut self, heartbeat: Heartbeat, out: &mut Vec<FollowerAction>) {
        let Some(link) = &mut self.link else { return };
        link.heartbeat = link.heartbeat.max(heartbeat.id);
        if matches!(link.stage, Stage::Streaming) {
            link.first_end.get_or_insert(heartbeat.end);
            self.leader_end = heartbeat.end;
            self.leader_commit = self.leader_commit.max(heartbeat.commit);
            self.leader_safe = self.leader_safe.max(heartbeat.safe);
            out.push(FollowerAction::Clock(heartbeat.clock));
            self.advance(out);
            if heartbeat.id == Heartbeat::NOTICE {
                self.noticed = heartbeat.commit;
                return;
            }
        }
        self.acknowledge(out);
    }

    fn on_probe_answer(&mut self, id: u64, commit: Lsn, out: &mut Vec<FollowerAction>) {
        for id in self.probes.on_answer(id, commit) {
            out.push(FollowerAction::ProbeAnswered { id, commit });
        }
        self.probes.on_applied(self.applied);
        if self.is_streaming() {
            self.leader_commit = self.leader_commit.max(commit);
            self.advance(out);
        }
    }

    /// Handles a recovering leader's request for the records that it lost.
    fn on_pull(&mut self, after: Position, out: &mut Vec<FollowerAction>) {
        let Some(link) = &mut self.link else { return };
        if !matches!(link.stage, Stage::Asking) {
            return;
        }
        let up_to = self.end.lsn;
        if after.lsn < up_to && self.epochs.holds(after, up_to) {
            link.stage = Stage::GivingTail;
            out.push(FollowerAction::SendTail { prev: after, up_to });
        } else {
            out.push(FollowerAction::Send { message: Message::Pulled { end: self.end } });
        }
    }
}
