//! Advances the commit and release positions, and blocks writes when too few members are attached.

use trefoil_clock::{Lsn, NodeId};
use trefoil_wire::peer::Message;

use super::members::Step;
use super::progress::Progress;
use super::{Leader, LeaderAction, LeaderEvent};
use crate::single_leader::LocalRule;
use crate::single_leader::commit::{Acked, UNLIMITED};

/// The leader's commit, release and safe positions.
///
/// Invariant: `safe <= commit` and `released <= commit`. None of them decreases.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watermarks {
    commit: Lsn,
    released: Lsn,
    /// The last committed record that members acknowledged under a rule that requires
    /// acknowledgements.
    safe: Lsn,
    /// The first record of this epoch, until it commits. Earlier records commit only together with
    /// it (safety rule 7).
    barrier: Option<Lsn>,
    /// The highest LSN that a predecessor, or this leader before a restart, may have committed.
    unsettled_to: Lsn,
    /// Too few members are attached, and dropping the absent ones would not help.
    lacks_members: bool,
    /// The rule in force was degraded when that was last reported.
    was_degraded: bool,
}

impl Watermarks {
    pub(super) fn new(committed: Lsn, end: Lsn) -> Watermarks {
        assert!(committed <= end, "the commit LSN is past the end of the log");
        Watermarks {
            commit: committed,
            released: committed,
            safe: Lsn::ZERO,
            barrier: None,
            unsettled_to: end,
            lacks_members: false,
            was_degraded: false,
        }
    }

    pub(super) fn commit(&self) -> Lsn {
        self.commit
    }

    pub(super) fn safe(&self) -> Lsn {
        self.safe
    }

    pub(super) fn lacks_members(&self) -> bool {
        self.lacks_members
    }

    pub(super) fn is_settled(&self) -> bool {
        self.commit >= self.unsettled_to
    }

    /// The highest LSN that may have been committed, even without this leader's knowledge. A change
    /// of members or policy must preserve everything up to it.
    fn owed_up_to(&self) -> Lsn {
        self.commit.max(self.unsettled_to)
    }

    pub(super) fn validate(&self, end: Lsn) {
        assert!(self.released <= self.commit, "the released LSN is past the commit LSN");
        assert!(self.safe <= self.commit, "the safe LSN is past the commit LSN");
        assert!(self.commit <= end, "the commit LSN is past the end of the log");
        assert!(self.barrier.is_none_or(|barrier| self.commit < barrier), "barriers end");
    }
}

impl Leader {
    /// Sets the barrier, the first record of this epoch. The commit position does not advance until
    /// it covers the barrier. Call this before any other method.
    ///
    /// # Panics
    ///
    /// If the barrier is not in this epoch, or is already committed.
    pub fn begin_epoch(&mut self, barrier: Lsn) {
        assert_eq!(
            self.epochs.position(barrier).epoch,
            self.epoch(),
            "the barrier must belong to its epoch"
        );
        assert!(self.marks.commit < barrier, "the barrier was committed before its append");
        self.marks.barrier = Some(barrier);
        self.marks.unsettled_to = self.marks.unsettled_to.max(barrier);
    }

    /// The commit position. Records up to it have the durability that the policy promises.
    #[must_use]
    pub fn commit(&self) -> Lsn {
        self.marks.commit
    }

    /// The position up to which replies may be sent and data read. At most [`Leader::commit`].
    #[must_use]
    pub fn released(&self) -> Lsn {
        self.marks.released
    }

    /// The last committed record that members acknowledged. Excludes what the leader committed
    /// alone.
    #[must_use]
    pub fn safe(&self) -> Lsn {
        self.marks.safe
    }

    /// Whether this leader has committed everything that a predecessor may have. Until then, reads
    /// are not linearizable and probes are not answered.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.marks.is_settled()
    }

    /// Whether to refuse new writes, because too few members are attached under `block` or this
    /// leader is deposed.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.deposed_by.is_some() || self.marks.lacks_members
    }

    /// Whether the electable set is too small for `acks`, and commits continue with it.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.rules.in_force().is_degraded()
    }

    /// Recomputes everything that depends on acknowledgements.
    pub(super) fn advance(&mut self, out: &mut Vec<LeaderAction>) {
        if self.deposed_by.is_some() {
            return;
        }
        self.update_availability(out);
        let before = (self.marks.commit, self.marks.released);
        loop {
            self.raise_marks();
            let acked = acked_by(&self.followers);
            match self.rules.step(self.marks.owed_up_to(), acked) {
                Step::Wait => break,
                Step::Switched => self.update_availability(out),
                Step::Persist(members) => {
                    out.push(LeaderAction::PersistMembers { members });
                    break;
                }
            }
        }
        let (commit, released) = (self.marks.commit, self.marks.released);
        if (commit, released) != before {
            out.push(LeaderAction::Watermarks { commit, released });
            self.answer_probes(out);
            self.pump_all(out);
        }
    }

    fn raise_marks(&mut self) {
        let acked = acked_by(&self.followers);
        let by_members = self.rules.commit_reach(&acked);
        let shown_by_members = self.rules.release_reach(&acked);
        let by_log = match self.local {
            LocalRule::Appended => self.log.end,
            LocalRule::Durable => self.log.durable,
        };
        let by_log = by_log.min(self.loss_reach(&acked)).min(self.upstream.unwrap_or(UNLIMITED));
        let marks = &mut self.marks;
        let reach = by_log.min(by_members);
        if marks.barrier.is_none_or(|barrier| reach >= barrier) {
            marks.barrier = None;
            marks.commit = marks.commit.max(reach);
        }
        if by_members < UNLIMITED {
            marks.safe = marks.safe.max(marks.commit.min(by_members));
        }
        marks.released = marks.released.max(marks.commit.min(shown_by_members));
    }

    /// The highest LSN that may commit without the best member lagging by more than `max_loss`. The
    /// log inherited by this epoch does not count, because other nodes were already consulted about
    /// it. Without members there is no limit, since no node could take over.
    fn loss_reach(&self, acked: impl Fn(NodeId) -> Acked) -> Lsn {
        let received = self.rules.in_force().members.iter().map(|&node| acked(node).received);
        match (self.options.max_loss, received.max()) {
            (Some(records), Some(best)) => {
                Lsn(best.max(self.marks.unsettled_to).0.saturating_add(records))
            }
            _ => UNLIMITED,
        }
    }

    /// Whether `max_loss` is reached with no member in sync, so that no more writes can be
    /// acknowledged until one is.
    #[must_use]
    pub fn is_at_max_loss(&self) -> bool {
        let is_there = |node| self.followers.get(node).is_some_and(Progress::is_in_sync);
        self.loss_reach(acked_by(&self.followers)) <= self.log.end
            && !self.rules.in_force().members.iter().any(is_there)
    }

    /// Reports when writes become blocked or degraded, and when that ends.
    fn update_availability(&mut self, out: &mut Vec<LeaderAction>) {
        let in_sync = |node| self.followers.get(&node).is_some_and(Progress::is_in_sync);
        let lacks_members = !self.rules.is_met_by(in_sync) && !self.can_drop_absent();
        if std::mem::replace(&mut self.marks.lacks_members, lacks_members) != lacks_members {
            let event = if lacks_members { LeaderEvent::Blocked } else { LeaderEvent::Unblocked };
            out.push(LeaderAction::Event(event));
        }
        let is_degraded = self.is_degraded();
        if std::mem::replace(&mut self.marks.was_degraded, is_degraded) != is_degraded {
            let event = if is_degraded { LeaderEvent::Degraded } else { LeaderEvent::Restored };
            out.push(LeaderAction::Event(event));
        }
    }

    /// Answers the probes that waited for the inherited log to commit.
    fn answer_probes(&mut self, out: &mut Vec<LeaderAction>) {
        if !self.marks.is_settled() {
            return;
        }
        let commit = self.marks.commit;
        for attached in self.followers.values_mut().filter_map(Progress::attached_mut) {
            if let Some(id) = attached.probe.take() {
                let message = Message::ProbeAnswer { id, commit };
                out.push(LeaderAction::Send { link: attached.link, message });
            }
        }
    }
}

/// Looks up each node's acknowledged positions.
pub(super) fn acked_by(
    followers: &trefoil_clock::SortedMap<NodeId, Progress>,
) -> impl Fn(NodeId) -> Acked {
    |node| followers.get(&node).map(|progress| progress.acked).unwrap_or_default()
}
