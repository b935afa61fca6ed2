//! The follower state machine: fences the leader's messages, appends its records and truncates a
//! diverged log.
//!
//! It has one link at a time, to its leader, and appends only records that continue its log in the
//! leader's history.
//!
//! Invariants:
//!
//! * After a Welcome, the log is and stays a prefix of the leader's history.
//! * `commit <= end` and `flushed <= end`. `commit` decreases only if an operator discards the
//!   local history, or if records that were never safe are truncated.
//! * Records up to `safe` are truncated only on an operator's request.

mod action;
mod fence;
mod install;
mod options;
mod probes;
mod receive;
mod report;

pub use action::{AfterCut, FollowerAction, FollowerCloseReason, FollowerEvent};
pub use options::{FollowerLog, FollowerOptions, FollowerState, Installed};

use trefoil_clock::{ClusterId, Epoch, EpochEntry, EpochTable, Lsn, NodeId, Position};
use trefoil_wire::peer::{Ack, Fence, Follow, Message, Offer, SnapshotId, Stamps};

use install::Fetch;
use probes::Probes;

/// An applied position that no reply waits for is reported after at most this long. While writes
/// follow each other, the acknowledgement of the next one carries it.
const APPLIED_DELAY_MS: u64 = 2;

/// The follower's side of single-leader replication, as a state machine without I/O.
#[derive(Debug)]
pub struct Follower {
    options: FollowerOptions,
    /// The cluster that the log belongs to. `options.cluster` differs while a leader's data is
    /// about to replace it.
    log_cluster: ClusterId,
    /// The last record accepted. The log may not have written it yet.
    end: Position,
    epochs: EpochTable,
    /// The last record that the log has written. `flushed` is the last one synced.
    received: Lsn,
    flushed: Lsn,
    /// The last record visible to readers.
    applied: Lsn,
    commit: Lsn,
    /// The commit position that the current leader sent. It counts only up to `end`.
    leader_commit: Lsn,
    /// The last record committed by members' acknowledgements. At most `end`.
    safe: Lsn,
    /// The safe position that the current leader sent.
    leader_safe: Lsn,
    leader_end: Lsn,
    /// The commit position of the last
    /// [`Heartbeat::NOTICE`](trefoil_wire::peer::Heartbeat::NOTICE).
    noticed: Lsn,
    /// When the applied position is reported, unless another acknowledgement comes first.
    report_at_ms: Option<u64>,
    /// Reads wait until this LSN is committed and applied.
    ready_at: Lsn,
    /// The end LSN and epoch of the loaded snapshot. The data may reflect records up to there even
    /// if the log ends earlier, so only the snapshot's own history can make it consistent.
    whole: Option<(Lsn, EpochEntry)>,
    /// Whether a leader has been accepted since reads were last suspended.
    welcomed: bool,
    ready: bool,
    /// The operation in progress on the log and store. It outlives the link.
    work: Work,
    link: Option<Link>,
    partial: Option<(SnapshotId, u64)>,
    probes: Probes,
}

/// A truncation or snapshot install that the driver is performing.
#[derive(Debug)]
enum Work {
    None,
    Cutting,
    Installing(Offer),
}

/// The link to the leader.
#[derive(Debug)]
struct Link {
    leader: NodeId,
    heard_at_ms: u64,
    /// The cluster and epoch of the leader's messages so far.
    speaks_for: Option<(ClusterId, Epoch)>,
    /// The id of the last heartbeat received.
    heartbeat: u64,
    /// The end of the leader's log in the first heartbeat of the current stream.
    first_end: Option<Lsn>,
    stage: Stage,
}

/// The protocol state of the link.
#[derive(Debug)]
enum Stage {
    /// Waiting for a truncation or install to finish before sending anything.
    Holding,
    Asking,
    Streaming,
    Fetching(Fetch),
    GivingTail,
}

impl Follower {
    /// Creates a follower without a link.
    #[must_use]
    pub fn new(options: FollowerOptions, log: FollowerLog) -> Follower {
        let end = log.end.lsn;
        let whole = log.epochs.entry_of(log.whole_from).map(|entry| (log.whole_from, entry));
        Follower {
            log_cluster: options.cluster,
            options,
            end: log.end,
            epochs: log.epochs,
            received: end,
            flushed: log.flushed,
            applied: log.applied,
            commit: log.safe.min(end).min(log.applied),
            leader_commit: Lsn::ZERO,
            safe: log.safe.min(end),
            leader_safe: Lsn::ZERO,
            leader_end: Lsn::ZERO,
            noticed: Lsn::ZERO,
            report_at_ms: None,
            ready_at: log.needs_commit_to,
            whole,
            welcomed: false,
            ready: false,
            work: Work::None,
            link: None,
            partial: log.partial,
            probes: Probes::default(),
        }
    }

    /// The fence sent with each of this follower's messages.
    #[must_use]
    pub fn fence(&self) -> Fence {
        let own_epoch = self.epochs.last().map(|entry| entry.epoch).unwrap_or_default();
        let own = (self.options.cluster, own_epoch);
        let spoken = self.link.as_ref().and_then(|link| link.speaks_for);
        let (cluster, epoch) = spoken.unwrap_or(own);
        Fence { cluster, shard: self.options.shard, epoch, sender: self.options.node }
    }

    /// Reports that a link to the leader has completed its handshake.
    pub fn on_link(&mut self, now_ms: u64, leader: NodeId, out: &mut Vec<FollowerAction>) {
        self.on_link_down(now_ms, out);
        self.link = Some(Link {
            leader,
            heard_at_ms: now_ms,
            speaks_for: None,
            heartbeat: 0,
            first_end: None,
            stage: Stage::Holding,
        });
        self.ask(out);
    }

    /// Reports that the link has closed.
    pub fn on_link_down(&mut self, _now_ms: u64, out: &mut Vec<FollowerAction>) {
        self.link = None;
        for id in self.probes.lose_pending() {
            out.push(FollowerAction::ProbeLost { id });
        }
    }

    /// Sends a Follow request, or postpones it until a truncation or install has finished.
    fn ask(&mut self, out: &mut Vec<FollowerAction>) {
        let busy = !matches!(self.work, Work::None);
        let Some(link) = &mut self.link else { return };
        link.stage = if busy { Stage::Holding } else { Stage::Asking };
        if busy {
            return;
        }
        link.speaks_for = None;
        // An adoption that was interrupted starts again.
        self.options.cluster = self.log_cluster;
        let message = Message::Follow(Follow {
            end: self.end,
            epochs: self.epochs.entries().to_vec(),
            flushed: self.flushed,
            applied: self.applied,
            partial: self.partial,
            adopts: self.options.adopts,
            client_port: self.options.client_port,
            slot_name: String::new(),
            in_doubt: false,
            stamps: Stamps::default(),
        });
        out.push(FollowerAction::Send { message });
    }

    /// The log has written records up to `received` and synced those up to `flushed`.
    pub fn on_log(
        &mut self,
        _now_ms: u64,
        received: Lsn,
        flushed: Lsn,
        out: &mut Vec<FollowerAction>,
    ) {
        let end = self.end.lsn;
        let before = (self.received, self.flushed);
        self.received = self.received.max(received.min(end));
        self.flushed = self.flushed.max(flushed.min(end));
        if (self.received, self.flushed) != before {
            self.acknowledge_progress(out);
        }
    }

    /// Reports that records up to `applied` are visible to readers.
    pub fn on_applied(&mut self, now_ms: u64, applied: Lsn, out: &mut Vec<FollowerAction>) {
        if applied <= self.applied {
            return;
        }
        self.applied = applied;
        self.probes.on_applied(applied);
        self.update_ready(out);
        if applied <= self.noticed {
            self.report_at_ms.get_or_insert(now_ms + APPLIED_DELAY_MS);
        } else {
            self.acknowledge_progress(out);
        }
    }

    /// Reports that the log was truncated, and the store reloaded if requested.
    pub fn on_cut_done(
        &mut self,
        _now_ms: u64,
        end: Position,
        epochs: EpochTable,
        applied: Lsn,
        out: &mut Vec<FollowerAction>,
    ) {
        self.work = Work::None;
        if applied < self.applied {
            // More was truncated than requested.
            self.unready();
        }
        self.restart_from(end, epochs, applied);
        self.ready_at = self.ready_at.max(applied);
        self.ask(out);
    }

    /// Resets the positions after the log and store were truncated or replaced.
    fn restart_from(&mut self, end: Position, epochs: EpochTable, applied: Lsn) {
        self.log_cluster = self.options.cluster;
        self.end = end;
        self.epochs = epochs;
        self.received = end.lsn;
        self.flushed = end.lsn;
        self.applied = applied;
        self.commit = self.commit.min(end.lsn);
        self.safe = self.safe.min(end.lsn);
        self.leader_commit = Lsn::ZERO;
        self.leader_safe = Lsn::ZERO;
    }

    /// Reports that the tail requested by a recovering leader has been sent.
    pub fn on_tail_sent(&mut self, _now_ms: u64, out: &mut Vec<FollowerAction>) {
        let Some(link) = &mut self.link else { return };
        if matches!(link.stage, Stage::GivingTail) {
            link.stage = Stage::Asking;
            out.push(FollowerAction::Send { message: Message::Pulled { end: self.end } });
        }
    }

    /// Asks the leader for its commit position. Returns the probe's id, or `None` if the follower
    /// is not streaming.
    pub fn probe(&mut self, now_ms: u64, out: &mut Vec<FollowerAction>) -> Option<u64> {
        if !self.is_streaming() {
            return None;
        }
        let id = self.probes.send(now_ms);
        out.push(FollowerAction::Send { message: Message::Probe { id } });
        Some(id)
    }

    /// When to call [`Follower::on_timeout`] next, or `None` if no timer is pending.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        let link = self.link.as_ref()?;
        let silent_at_ms = link.heard_at_ms.saturating_add(self.options.link_timeout_ms);
        Some(self.report_at_ms.map_or(silent_at_ms, |at_ms| at_ms.min(silent_at_ms)))
    }

    /// Sends a delayed acknowledgement, and closes the link if it has timed out.
    pub fn on_timeout(&mut self, now_ms: u64, out: &mut Vec<FollowerAction>) {
        if self.report_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            self.acknowledge_progress(out);
        }
        if self.deadline().is_some_and(|deadline| now_ms >= deadline) {
            self.close(now_ms, FollowerCloseReason::Silent, out);
        }
    }

    fn close(&mut self, now_ms: u64, reason: FollowerCloseReason, out: &mut Vec<FollowerAction>) {
        out.push(FollowerAction::Close { reason });
        self.on_link_down(now_ms, out);
    }

    fn is_streaming(&self) -> bool {
        self.link.as_ref().is_some_and(|link| matches!(link.stage, Stage::Streaming))
    }

    fn acknowledge_progress(&mut self, out: &mut Vec<FollowerAction>) {
        if self.is_streaming() {
            self.acknowledge(out);
        }
    }

    /// Sends an Ack. Before a Welcome its positions are zero, because the log is not yet known to
    /// match the leader's.
    fn acknowledge(&mut self, out: &mut Vec<FollowerAction>) {
        self.report_at_ms = None;
        let streaming = self.is_streaming();
        let Some(link) = &self.link else { return };
        let none = Ack {
            received: Position::default(),
            flushed: Lsn::ZERO,
            applied: Lsn::ZERO,
            heartbeat: link.heartbeat,
        };
        let ack = Ack {
            received: self.epochs.position(self.received),
            flushed: self.flushed,
            applied: self.applied.min(self.received),
            ..none
        };
        let message = Message::Ack(if streaming { ack } else { none });
        out.push(FollowerAction::Send { message });
    }

    /// Advances the commit and safe positions as far as the log reaches, and emits the resulting
    /// actions.
    fn advance(&mut self, out: &mut Vec<FollowerAction>) {
        let end = self.end.lsn;
        self.safe = self.safe.max(self.leader_safe.min(end));
        let commit = self.leader_commit.min(end);
        if commit > self.commit {
            self.commit = commit;
            out.push(FollowerAction::CommitTo(commit));
        }
        self.update_ready(out);
    }

    fn update_ready(&mut self, out: &mut Vec<FollowerAction>) {
        let reached = self.commit >= self.ready_at && self.applied >= self.ready_at;
        let ready = self.welcomed && reached && matches!(self.work, Work::None);
        if ready && !self.ready {
            self.ready = true;
            out.push(FollowerAction::Ready);
        }
    }

    /// Suspends reads because the visible data is about to be replaced.
    fn unready(&mut self) {
        self.ready = false;
        self.welcomed = false;
        self.probes.forget();
    }
}
