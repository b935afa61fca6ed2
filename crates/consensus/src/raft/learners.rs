//! Sends fewer heartbeats to the learners of a large cluster.
//!
//! A learner counts in no quorum, so its heartbeats only show that both sides are alive. Entries
//! and the commit index reach it at once in either case.
//!
//! Invariant: the interval stays below `election_max_ms`, so a healthy learner always counts as
//! reachable, and can become a voter at any time.

use super::Raft;

impl Raft {
    /// One in this many rounds includes the learners.
    pub(super) fn learner_rounds(&self) -> u64 {
        let rounds = (self.config.learners.len() as u64).div_ceil(self.options.learners_per_round);
        rounds.min(self.options.learner_rounds_max).max(1)
    }

    /// Whether a leader's heartbeat with this sequence number goes to the learners too.
    pub(super) fn includes_learners(&self, round: u64) -> bool {
        round.is_multiple_of(self.learner_rounds())
    }

    /// When this node gives up on its leader. A learner can miss one sparse heartbeat.
    pub(super) fn leader_lost_at_ms(&self) -> u64 {
        let is_voter = self.quorum.contains(self.options.node);
        let skipped = if is_voter { 0 } else { self.learner_rounds() - 1 };
        self.election_at_ms.saturating_add(2 * skipped * self.options.heartbeat_ms)
    }
}
