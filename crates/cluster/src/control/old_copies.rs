//! Reports members that run from an old copy of their data directory (ADR 75).

use trefoil_clock::NodeId;

use super::{Action, Control, Event, OldCopy};
use crate::raft;

/// For how long after its last datagram a copy is reported as running.
const SEEN_MS: u64 = 3_000;

impl Control {
    /// Evidence that a member runs from a copy of its directory, while that lasts.
    #[must_use]
    pub fn running_copy(&self, now_ms: u64) -> Option<OldCopy> {
        let (copy, at_ms) = self.copy_seen?;
        (now_ms < at_ms.saturating_add(SEEN_MS)).then_some(copy)
    }

    /// Notes such evidence, and reports it unless it is known.
    pub(super) fn on_copy_seen(&mut self, now_ms: u64, copy: OldCopy, out: &mut Vec<Action>) {
        if self.running_copy(now_ms) != Some(copy) {
            out.push(Action::Event(Event::OldCopy(copy)));
        }
        self.copy_seen = Some((copy, now_ms));
    }

    /// Passes a message to Raft, unless its sender knows that this node has lost synced entries.
    pub(super) fn on_raft_message(
        &mut self,
        now_ms: u64,
        from: NodeId,
        message: raft::Message,
        known_synced: raft::Index,
        out: &mut Vec<Action>,
    ) {
        let is_from_leader = message.leader_term().is_some();
        if known_synced <= self.synced {
            self.raft.on_message(now_ms, from, message, &mut self.raft_actions);
            if is_from_leader && self.raft.rival(now_ms) == Some(from) {
                self.on_copy_seen(now_ms, OldCopy::Either(from), out);
            }
        } else if is_from_leader && self.raft.is_sole_voter() && self.raft.is_leader() {
            // It registers with itself, so no other leader gets to refuse it.
            self.halt(Event::OldCopy(OldCopy::Own), out);
        }
    }
}
