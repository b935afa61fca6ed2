//! Reports the replica's state to the Raft leader: periodically, and at once when a field changes
//! that decides an election.
//!
//! Reports carry the generation and a sequence number, so the Raft leader can discard reordered
//! ones.

use trefoil_clock::Epoch;

use super::{Action, Control};
use crate::message::{Message, Report};
use crate::state::Granted;

/// The schedule of this node's reports.
#[derive(Debug, Default)]
pub(super) struct Reporting {
    /// The sequence number of the last report.
    seq: u64,
    next_ms: u64,
    last_status: Option<Status>,
}

/// The fields whose change is reported immediately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Status {
    led: Option<Epoch>,
    fenced: Option<Epoch>,
    whole: bool,
    intact: bool,
    healthy: bool,
    /// The memory limit, and the percentage of it that is used.
    memory: Option<(u64, u64)>,
    has_unread_changes: bool,
    is_link_silent: bool,
}

impl Reporting {
    /// Schedules a report for a new Raft leader.
    pub(super) fn report_at_once(&mut self, now_ms: u64) {
        self.next_ms = now_ms;
    }
}

impl Control {
    fn may_report(&self) -> bool {
        // The last other member may have left in the middle of an election.
        let is_revoked = self.own_shard().is_some_and(|it| it.granted == Granted::Revoked);
        (self.state.is_managed() || is_revoked) && self.raft.leader().is_some()
    }

    pub(super) fn reporting_ms(&self) -> Option<u64> {
        self.may_report().then_some(self.reporting.next_ms)
    }

    pub(super) fn send_report(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let Some(leader) = self.raft.leader().filter(|_| self.may_report()) else { return };
        let local = &self.local;
        let (led, fenced, whole, healthy) = (local.led, local.fenced, local.whole, local.healthy);
        let (intact, has_unread_changes) = (local.intact, self.has_unread_changes);
        let memory = self.memory;
        let used = memory.limit.map(|limit| (limit, memory.data * 100 / limit.max(1)));
        let is_link_silent = local.is_link_silent;
        let status = Some(Status {
            led,
            fenced,
            whole,
            intact,
            healthy,
            memory: used,
            has_unread_changes,
            is_link_silent,
        });
        if self.reporting.next_ms > now_ms && self.reporting.last_status == status {
            return;
        }
        let is_revoked = self.own_shard().is_some_and(|it| it.granted == Granted::Revoked);
        let options = &self.options;
        let every_ms = if is_revoked { options.fenced_report_ms } else { options.report_ms };
        self.reporting.next_ms = now_ms.saturating_add(every_ms);
        self.reporting.last_status = status;
        self.reporting.seq += 1;
        let report = Report {
            shard: self.shard,
            generation: self.own.generation,
            seq: self.reporting.seq,
            index: self.applied,
            led,
            fenced,
            end: local.end,
            applied: local.applied,
            whole,
            intact,
            healthy,
            caught_up: local.caught_up.clone(),
        };
        self.send(leader, Message::Report(report), out);
        self.send(leader, Message::Memory(memory), out);
        if is_link_silent {
            self.send(leader, Message::LinkSilent, out);
        }
        if has_unread_changes {
            self.send(leader, Message::UnreadChanges, out);
        }
    }
}
