//! P6, P8 and P14: a linearizable or quorum read shows every write that was acknowledged before it began, and a bounded read every
//! write that was acknowledged before its bound began. Writes that a failover has lost do not count.
//!
//! The lists only grow, and a write's reply gives its place. Together with
//! [`acknowledged_survive`](super::acknowledged_survive), this is therefore linearizability.

use super::Checker;
use super::history::{Outcome, WriteId};
use crate::world::{Micros, SECOND};

impl Checker {
    /// Whether a read that has just ended must show the writes up to `time`.
    pub(super) fn owes_freshness(&self, time: Micros, is_bounded: bool) -> bool {
        // The simulated nodes have no timekeeper, so a step of the system clock reaches their timers.
        let is_stepped = self.promises.clock_stepped_at.is_some_and(|at| at + 10 * SECOND > time);
        // Without leases, a replaced leader cannot know that it is stale.
        let has_one_leader =
            self.promises.keeps_commits && self.leaders.stale_at.is_none_or(|at| at < time);
        !(is_bounded && is_stepped) && (self.promises.is_managed || has_one_leader)
    }

    pub(super) fn check_freshness(&mut self, lists: &[Vec<WriteId>]) {
        if self.promises.has_skipped_epoch {
            return;
        }
        let finding = self.history.reads.iter().find_map(|read| {
            let (time, list) = (read.fresh_as_of?, &lists[read.key]);
            let is_owed = |id: &&WriteId| {
                let Outcome::Acknowledged { at, .. } = self.history.writes[**id].outcome else {
                    return false;
                };
                at < time
                    && self.promises.quorum_forgot_at.is_none_or(|forgot| at > forgot + SECOND)
            };
            let common =
                list.iter().zip(&read.elements).take_while(|(kept, shown)| kept == shown).count();
            let is_shown = |id: &&WriteId| self.promises.is_merging && read.elements.contains(id);
            let missed = list[common..].iter().filter(is_owed).find(|id| !is_shown(id))?;
            let text = format!(
                "a read on n{} misses write {missed}, acknowledged before {time} µs",
                read.host
            );
            Some((read.guarantee, text))
        });
        if let Some((invariant, text)) = finding {
            self.fail(invariant, text);
        }
    }
}
