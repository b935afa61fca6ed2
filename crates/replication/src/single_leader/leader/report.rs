//! The leader's status accessors, log retention for followers, and invariant checks.

use trefoil_clock::{Lsn, NodeId};

use super::progress::{Attached, Progress, Stage};
use super::watermarks::acked_by;
use super::{FollowerRow, Leader, LeaderAction, LeaderEvent, RowState};
use crate::single_leader::AckPolicy;

impl Leader {
    /// One row per follower, ordered by node id.
    #[must_use]
    pub fn rows(&self, now_ms: u64) -> Vec<FollowerRow> {
        self.followers.values().map(|progress| self.row(now_ms, progress)).collect()
    }

    fn row(&self, now_ms: u64, progress: &Progress) -> FollowerRow {
        let acked = progress.acked;
        let end = self.log.end;
        let timeout_ms = 2 * self.options.heartbeat_ms;
        FollowerRow {
            node: progress.node,
            link: progress.attached().map(|attached| attached.link),
            member: self.rules.is_member(progress.node),
            read_replica: self.upstream.is_some() || self.read_replicas.contains(&progress.node),
            state: row_state(progress),
            has_position: progress.has_connected && acked.received >= progress.holds,
            sent: progress.flow().map_or(acked.received, |flow| flow.sent()),
            received: acked.received,
            flushed: acked.flushed,
            applied: acked.applied,
            lag_records: end.0.saturating_sub(acked.applied.0),
            lag_bytes: self.meter.bytes_behind(acked.applied),
            lag_ms: self.beats.age_ms(
                now_ms,
                progress.answered_beat,
                acked.applied,
                end,
                timeout_ms,
            ),
            client_port: progress.client_port,
            round_trip_ms: progress.attached().and_then(|it| it.estimator.round_trip_ms()),
            sync: progress.attached().and_then(|it| match &it.stage {
                Stage::Transfer(transfer) => transfer.progress(now_ms),
                _ => None,
            }),
        }
    }

    /// How long ago the record after `lsn` was logged, or 0 if there is none. For a record from
    /// before this leader's epoch, the result is a lower bound.
    #[must_use]
    pub fn age_after_ms(&self, now_ms: u64, lsn: Lsn) -> u64 {
        self.beats.age_after_ms(now_ms, lsn)
    }

    /// The number of members that are attached and have caught up.
    #[must_use]
    pub fn attached_in_sync(&self) -> usize {
        let members = self.followers.values().filter(|it| self.rules.is_member(it.node));
        members.filter(|progress| progress.is_in_sync()).count()
    }

    /// The acknowledgements that the rule in force needs, or `None` if it can't be met, as with
    /// `sync` and no members.
    #[must_use]
    pub fn needed_acks(&self) -> Option<usize> {
        self.rules.in_force().needed()
    }

    /// Whether commits wait for followers to sync. If so, each Append requests a sync.
    #[must_use]
    pub fn wants_flush(&self) -> bool {
        self.policy.wants_flush()
    }

    /// The policy that was set last.
    #[must_use]
    pub fn policy(&self) -> AckPolicy {
        self.policy
    }

    /// See [`super::LeaderOptions::max_loss`].
    #[must_use]
    pub fn max_loss(&self) -> Option<u64> {
        self.options.max_loss
    }

    /// Whether the latest policy and desired members are the only rule in force, and everything
    /// that may have been committed satisfies them. A predecessor's rule may have been weaker, so
    /// until then an election under this rule could miss acknowledged writes.
    #[must_use]
    pub fn is_policy_in_force(&self) -> bool {
        let applies = self.rules.is_settled() && self.marks.is_settled();
        applies && self.rules.commit_reach(acked_by(&self.followers)) >= self.marks.commit()
    }

    /// The current electable set, in ascending order.
    #[must_use]
    pub fn members(&self) -> Vec<NodeId> {
        self.rules.in_force().members.iter().copied().collect()
    }

    /// The number of followers that are in sync and have been sent the whole log.
    #[must_use]
    pub fn followers_sent_all(&self) -> usize {
        let in_sync = self.followers.values().filter(|it| it.is_in_sync());
        in_sync.filter(|it| it.flow().is_some_and(|flow| flow.sent() >= self.log.end)).count()
    }

    /// The LSN after which followers need the log. Records up to and including it may be deleted.
    #[must_use]
    pub fn needed_after(&self) -> Lsn {
        let seeds = self.followers.values().any(|progress| progress.wants_snapshot);
        let snapshot = self.snapshots.needs_after().filter(|_| seeds);
        let held = self.followers.values().filter_map(|progress| self.kept_after(progress));
        held.chain(snapshot).min().unwrap_or(self.log.end).min(self.log.end)
    }

    /// The LSN after which the log is retained for a follower, ignoring its snapshot. This is its
    /// flushed position, or its received position if the flushed one is beyond the retention limit.
    fn kept_after(&self, progress: &Progress) -> Option<Lsn> {
        if progress.is_lost || progress.wants_snapshot {
            return None;
        }
        let flushed = progress.acked.flushed;
        let synced = flushed > Lsn::ZERO && self.is_retained(flushed);
        Some(if synced { flushed } else { progress.holds })
    }

    fn is_retained(&self, lsn: Lsn) -> bool {
        let behind = self.meter.bytes_behind(lsn);
        behind.is_some_and(|bytes| bytes <= self.options.retained_bytes_max)
    }

    /// Recomputes which followers need log that is no longer retained.
    pub(super) fn find_lost(&mut self, out: &mut Vec<LeaderAction>) {
        let lost_now = |progress: &Progress| {
            let gone = progress.holds < self.log.floor;
            gone || (!progress.is_seeding && !self.is_retained(progress.holds))
        };
        let subject = |progress: &&Progress| !progress.wants_snapshot;
        let changed: Vec<(NodeId, bool)> = self
            .followers
            .values()
            .filter(subject)
            .map(|progress| (progress.node, lost_now(progress)))
            .collect();
        for (node, lost) in changed {
            let progress = self.followers.get_mut(&node).expect("the follower was listed above");
            let was_lost = std::mem::replace(&mut progress.is_lost, lost);
            if lost && !was_lost && progress.has_connected {
                out.push(LeaderAction::Event(LeaderEvent::Lost { node }));
            }
        }
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        self.marks.validate(self.log.end);
        self.rules.validate();
        assert!(self.log.durable <= self.log.end, "the durable LSN is past the end of the log");
        for (link, node) in &self.links {
            let attached = self.attached(*node).expect("a link is of a follower that is attached");
            assert_eq!(attached.link, *link, "a follower has one link");
        }
        let attached = self.followers.values().filter_map(Progress::attached).count();
        assert_eq!(attached, self.links.len(), "attached followers and links differ in number");
        for progress in self.followers.values() {
            progress.validate();
            let sent = progress.flow().map_or(Lsn::ZERO, |flow| flow.sent());
            assert!(sent <= self.log.end, "the sent LSN is past the end of the log");
            if let Some(Attached { stage: Stage::Transfer(transfer), .. }) = progress.attached() {
                let start = transfer.ready.start.lsn;
                assert!(self.needed_after() <= start, "the log behind a snapshot is kept");
            }
        }
    }
}

fn row_state(progress: &Progress) -> RowState {
    let Some(attached) = progress.attached() else {
        return if progress.is_lost { RowState::Lost } else { RowState::Gone };
    };
    match &attached.stage {
        Stage::Connecting => RowState::Connecting,
        Stage::AwaitingSnapshot => RowState::Snapshot { sent: 0, bytes: 0 },
        Stage::Transfer(transfer) => {
            RowState::Snapshot { sent: transfer.sent(), bytes: transfer.ready.bytes }
        }
        Stage::CatchingUp { .. } => RowState::CatchingUp,
        Stage::Streaming { .. } => RowState::Streaming,
    }
}
