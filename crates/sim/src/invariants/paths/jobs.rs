//! Blocking commands: a job is delivered at most once, and is otherwise still in its queue.
//!
//! A pop whose outcome is unknown accounts for at most one job. BLMOVE never loses one.
//! Where P17 does not cover it, an attempt in doubt may move a job again, but lose none.

use super::{Action, End, OperationId, Queue, count};
use crate::invariants::Checker;

impl Checker {
    /// `waiting` are the jobs left in the queue, and `moved` those in BLMOVE's destination.
    pub(super) fn check_jobs(&mut self, queue: Queue, waiting: &[usize], moved: &[usize]) {
        let (mut certain, mut delivered, mut unknown_pops) = (Vec::new(), Vec::new(), 0);
        let may_move_late = queue == Queue::Moved && self.may_be_late();
        for pop in self.operations.all.iter().filter(|it| it.action == Action::Pop(queue)) {
            unknown_pops += usize::from(pop.end == End::Unknown || pop.may_be_lost);
            unknown_pops += if may_move_late { pop.resumptions } else { 0 };
            if let End::Delivered(job) = pop.end {
                delivered.push(job);
                certain.extend(pop.is_certain().then_some(job));
            }
        }
        let mut unexplained = Vec::new();
        for job in self.operations.ids(|it| it == Action::Push(queue)) {
            let traces = Traces {
                waiting: count(waiting, job),
                moved: count(moved, job),
                delivered: count(&delivered, job),
                certain: count(&certain, job),
            };
            unexplained.extend(self.check_job(queue, job, traces).then_some(job));
            self.coverage.note("blocking: jobs checked");
        }
        if unexplained.len() > unknown_pops {
            let (key, pops) = (queue.key(), format!("{unknown_pops} pops have unknown outcomes"));
            self.fail("blocking", format!("nobody got jobs {unexplained:?} of {key}, but {pops}"));
        }
        for _ in unexplained {
            self.coverage.note("blocking: excused, a pop with an unknown outcome took the job");
        }
    }

    /// Returns whether a pop with an unknown outcome must have taken the job.
    fn check_job(&mut self, queue: Queue, job: OperationId, traces: Traces) -> bool {
        let Traces { waiting, moved, delivered, certain } = traces;
        if certain + waiting > 1 {
            self.fail("blocking", format!("job {job} is delivered twice: {traces:?}"));
        } else if delivered + waiting > 1 {
            self.coverage.note("blocking: excused, a pop lost its record");
        }
        if queue == Queue::Moved {
            if moved < certain {
                self.fail("blocking", format!("job {job} is not where BLMOVE has put it"));
            }
            let is_late = moved > 1 && self.may_be_late();
            self.check_copies("blocking", job, waiting + if is_late { 1 } else { moved });
            return is_late || (moved > 0 && delivered == 0);
        }
        let push = &self.operations.all[job];
        if waiting + delivered == 0 && push.is_certain() {
            return true;
        }
        if waiting + certain > 0 || delivered == 0 {
            self.check_copies("blocking", job, waiting + certain);
        }
        false
    }
}

/// How often a job appears in each place.
#[derive(Clone, Copy, Debug)]
struct Traces {
    waiting: usize,
    moved: usize,
    delivered: usize,
    /// The deliveries that no failover may have undone.
    certain: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Job 0 was pushed, and pops ended like this.
    fn passes(queue: Queue, pops: &[End], waiting: &[usize], moved: &[usize]) -> bool {
        let mut operations = vec![(Action::Push(queue), End::Done)];
        operations.extend(pops.iter().map(|end| (Action::Pop(queue), end.clone())));
        let mut checker = Checker::with_operations(&operations);
        checker.check_jobs(queue, waiting, moved);
        checker.violation().is_none()
    }

    #[test]
    fn a_job_is_delivered_once() {
        assert!(passes(Queue::Popped, &[End::Delivered(0)], &[], &[]));
        assert!(!passes(Queue::Popped, &[End::Delivered(0), End::Delivered(0)], &[], &[]));
        assert!(!passes(Queue::Popped, &[End::Delivered(0), End::Unknown], &[0], &[]));
        assert!(!passes(Queue::Moved, &[End::Delivered(0), End::Unknown], &[], &[0, 0]));
    }

    #[test]
    fn a_resumed_pop_loses_no_job_and_delivers_none_twice() {
        let passes = |pushes: usize, waiting: &[usize]| {
            let mut operations = vec![(Action::Push(Queue::Popped), End::Done); pushes];
            operations.push((Action::Pop(Queue::Popped), End::Delivered(0)));
            let mut checker = Checker::with_operations(&operations);
            checker.operations.note_resumptions(pushes, 1);
            checker.check_jobs(Queue::Popped, waiting, &[]);
            checker.violation().is_none()
        };
        assert!(passes(2, &[1]));
        assert!(!passes(2, &[]));
        assert!(!passes(1, &[0]));
    }

    #[test]
    fn a_move_in_doubt_repeats_a_job_only_where_p17_does_not_cover_it() {
        let pop = Action::Pop(Queue::Moved);
        let operations = [
            (Action::Push(Queue::Moved), End::Done),
            (pop, End::Unknown),
            (pop, End::Delivered(0)),
        ];
        for is_ordered in [false, true] {
            let mut checker = Checker::with_operations(&operations).merging(is_ordered);
            checker.check_jobs(Queue::Moved, &[], &[0, 0]);
            assert_eq!(checker.violation().is_some(), is_ordered);
        }
    }

    #[test]
    fn only_a_plain_pop_with_an_unknown_outcome_may_lose_a_job() {
        assert!(passes(Queue::Popped, &[End::Unknown], &[], &[]));
        assert!(!passes(Queue::Popped, &[End::NotExecuted("nil".into())], &[], &[]));
        assert!(passes(Queue::Moved, &[End::Unknown], &[], &[0]));
        assert!(!passes(Queue::Moved, &[End::Unknown], &[], &[]));
    }
}
