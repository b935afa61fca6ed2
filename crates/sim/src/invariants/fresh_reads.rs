//! P6, P8 and P14: a linearizable or quorum read shows every write that was acknowledged before it
//! began, and a bounded read every write that was acknowledged before its bound began. Writes that
//! a failover has lost do not count while they are lost.
//!
//! The lists only grow, and a write's reply gives its place. Together with
//! [`acknowledged_survive`](super::acknowledged_survive), this is therefore linearizability.

use super::Checker;
use super::history::{Outcome, Read, WriteId};
use crate::world::{Micros, SECOND};

impl Checker {
    /// Whether a read that has just ended must show the writes up to `time`.
    pub(super) fn owes_freshness(&self, time: Micros, is_bounded: bool) -> bool {
        // Without the timekeeper, a node does not notice a step of its system clock.
        let is_stepped = self.promises.clock_stepped_at.is_some_and(|at| at + 10 * SECOND > time)
            && !self.times.are_kept();
        // Without leases, a replaced leader cannot know that it is stale.
        let has_one_leader =
            self.promises.keeps_commits && self.leaders.stale_at.is_none_or(|at| at < time);
        !(is_bounded && is_stepped) && (self.promises.is_managed || has_one_leader)
    }

    pub(super) fn check_freshness(&mut self, lists: &[Vec<WriteId>]) {
        let may_come_back = self.promises.has_skipped_epoch && !self.promises.is_merging;
        for read in &self.history.reads {
            let Some(time) = read.fresh_as_of else { continue };
            self.coverage.note("fresh reads: checked");
            let missed = self.missed_writes(read, time, &lists[read.key]);
            let is_excused = |id| may_come_back && self.was_lost_during(id, time, read.ended_at);
            if let Some(id) = missed.iter().find(|id| !is_excused(**id)) {
                let Read { host, guarantee, .. } = *read;
                let text =
                    format!("a read on n{host} misses write {id}, acknowledged before {time} µs");
                return self.fail(guarantee, text);
            }
            if !missed.is_empty() {
                self.coverage.note("fresh reads: excused, the write was lost and came back");
            }
        }
    }

    /// The elements of the final list that were acknowledged before `time`, and that a read does
    /// not show.
    fn missed_writes(&self, read: &Read, time: Micros, list: &[WriteId]) -> Vec<WriteId> {
        let is_owed = |id: &WriteId| {
            let Outcome::Acknowledged { at, .. } = self.history.writes[*id].outcome else {
                return false;
            };
            at < time
        };
        let common =
            list.iter().zip(&read.elements).take_while(|(kept, shown)| kept == shown).count();
        let is_shown = |id: &WriteId| self.promises.is_merging && read.elements.contains(id);
        list[common..].iter().copied().filter(|id| is_owed(id) && !is_shown(id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(at: Micros, elements: &[WriteId]) -> bool {
        let mut checker = Checker::with_lost_write();
        checker.promises.has_skipped_epoch = true;
        checker.history.reads.push(Read {
            host: 0,
            key: 0,
            fresh_as_of: Some(at),
            ended_at: at + 10,
            is_bounded: false,
            guarantee: "P6",
            elements: elements.to_vec(),
        });
        checker.check_freshness(&[vec![0, 1]]);
        checker.violation().is_none()
    }

    #[test]
    fn a_skipped_epoch_excuses_a_write_only_while_it_is_lost() {
        assert!([95, 150, 195].into_iter().all(|at| passes(at, &[0])));
        assert!(!passes(150, &[]), "write 0 was never lost");
        assert!(!passes(50, &[0]), "write 1 was not lost yet");
        assert!(!passes(250, &[0]), "write 1 had come back");
    }
}
