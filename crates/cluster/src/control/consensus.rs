//! Carries out the Raft instance's actions: sends its messages, passes its writes to the driver,
//! and applies what it commits.
//!
//! Revocations and synced indexes are noted as soon as their entries are appended, before any later
//! message is handled. The lease's safety depends on that.

use trefoil_clock::NodeId;

use super::{Action, Control, ControlOptions, ControlWrite, Event, Ticket, snapshot};
use crate::message::Message;
use crate::raft;

/// Raft's settings. The learners of a large cluster get a heartbeat every 300 ms.
pub(super) fn raft_options(options: &ControlOptions, node: NodeId, seed: u64) -> raft::Options {
    let learners_per_round = options.learners_per_round;
    raft::Options { learners_per_round, learner_rounds_max: 6, ..raft::Options::new(node, seed) }
}

/// Maps Raft's tickets to the driver's. A reset creates a new Raft instance whose tickets restart
/// at 1, and it must not take the completion of an old write for one of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Tickets {
    /// The last ticket that does not belong to the current Raft instance.
    before: u64,
    last: u64,
}

impl Tickets {
    /// Issues the ticket of a write that precedes a new Raft instance.
    pub(super) fn reset(&mut self) -> Ticket {
        self.last += 1;
        self.before = self.last;
        Ticket(self.last)
    }

    fn of_control(&mut self, ticket: raft::Ticket) -> Ticket {
        self.last = self.before + ticket.0;
        Ticket(self.last)
    }

    /// Translates a ticket for Raft. Returns `None` if it predates the current instance.
    pub(super) fn of_raft(self, ticket: Ticket) -> Option<raft::Ticket> {
        let ticket = ticket.0.min(self.last).checked_sub(self.before)?;
        (ticket > 0).then_some(raft::Ticket(ticket))
    }
}

impl Control {
    /// Adapts Raft's timers to `failover-timeout`.
    pub(super) fn pace_raft(&mut self) {
        self.raft.stretch_timeouts(self.state.timers.scale(100));
    }

    /// Carries out Raft's pending actions.
    pub(super) fn carry_out_raft_actions(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        for action in std::mem::take(&mut self.raft_actions) {
            if self.halted {
                return;
            }
            match action {
                raft::Action::Send { to, message } => {
                    let known_synced = self.synced_indexes.known(to);
                    self.send(to, Message::Raft { message, known_synced }, out);
                }
                raft::Action::Persist { ticket, write } => {
                    self.revocations.on_write(&write, self.applied);
                    self.synced_indexes.note(&write.entries);
                    let ticket = self.tickets.of_control(ticket);
                    out.push(Action::Persist { ticket, write: ControlWrite::Raft(write) });
                }
                raft::Action::Commit(entries) => self.on_commit(now_ms, &entries, out),
                raft::Action::Install(snapshot) => self.on_install(&snapshot, out),
                raft::Action::Role(role) => self.on_role(now_ms, role, out),
            }
        }
    }

    fn on_role(&mut self, now_ms: u64, role: raft::Role, out: &mut Vec<Action>) {
        // A controller lasts for one term.
        self.controller = None;
        self.leadership.forget_proposals();
        if let raft::Role::Follower { leader: Some(_) } | raft::Role::Leader = role {
            // A new Raft leader has none of the reports that were sent to the previous one.
            self.requests.retry_at_once(now_ms);
            self.reporting.report_at_once(now_ms);
            self.watches.report_at_once(now_ms);
            self.leadership.resign_at_once(now_ms);
        }
        if role == raft::Role::Leader && self.state.is_managed() {
            out.push(Action::Event(Event::RaftLeader(self.own.node)));
        }
    }

    /// Replaces the applied entries with a snapshot once there are enough of them.
    pub(super) fn compact(&mut self) {
        let kept = self.raft.snapshot_index().0;
        if self.applied.0.saturating_sub(kept) >= self.options.compact_entries {
            let data = snapshot::encode(&self.state);
            // If Raft refuses, this is retried after the next commit.
            let _ = self.raft.compact(self.applied, data, &mut self.raft_actions);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_from_before_a_reset_are_not_reported_to_raft() {
        let mut tickets = Tickets::default();
        assert_eq!(tickets.reset(), Ticket(1));
        assert_eq!(tickets.of_control(raft::Ticket(1)), Ticket(2));
        assert_eq!(tickets.of_control(raft::Ticket(2)), Ticket(3));
        assert_eq!(tickets.of_raft(Ticket(1)), None);
        assert_eq!(tickets.of_raft(Ticket(3)), Some(raft::Ticket(2)));
        assert_eq!(tickets.reset(), Ticket(4));
        assert_eq!(tickets.of_raft(Ticket(3)), None);
        assert_eq!(tickets.of_control(raft::Ticket(1)), Ticket(5));
        assert_eq!(tickets.of_raft(Ticket(5)), Some(raft::Ticket(1)));
    }
}
