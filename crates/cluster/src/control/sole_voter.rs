//! Handles a copy of a data directory in which the node was the only voter.
//!
//! Such a copy needs nobody's vote, so it leads beside the node that has taken over the vote since.
//! Their control logs differ in committed entries, which Raft cannot reconcile. A sole voter
//! therefore takes no entries from another leader, and reports it (ADR 75).

use trefoil_clock::NodeId;

use super::{Action, Control, Event, OldCopy};
use crate::message::Message;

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

    /// Whether the message comes from another Raft leader, while this node leads as the only voter.
    /// It must then be dropped: even a refusal would start an election.
    pub(super) fn is_from_second_leader(
        &mut self,
        now_ms: u64,
        from: NodeId,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> bool {
        let Message::Raft { message, known_synced } = message else { return false };
        let (own, config) = (self.own.node, self.raft.config());
        let is_alone = config.outgoing.is_empty() && config.voters.iter().eq([&own]);
        let leads_alone = is_alone && self.raft.leader() == Some(own);
        let Some(term) = message.leader_term().filter(|_| leads_alone) else { return false };
        if *known_synced > self.synced {
            self.halt(Event::OldCopy(OldCopy::Own), out);
        } else if term >= self.raft.term() {
            // A lower term can be that of a former leader, which will learn of this one.
            self.on_copy_seen(now_ms, OldCopy::Either(from), out);
        }
        true
    }
}
