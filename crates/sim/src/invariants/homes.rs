//! P24: the commands on each homed key are linearizable. A command that is lost, runs twice or runs
//! despite a refusal makes a later reply impossible.

use std::collections::BTreeSet;

use trefoil_check::linearizable::{Limits, check};
use trefoil_check::{Action, End, Operation, Reply};

use super::Checker;
use crate::world::Micros;

/// The operations on homed keys, as their clients saw them.
#[derive(Default)]
pub(crate) struct HomedHistory {
    pub(crate) operations: Vec<Operation>,
    /// The prefixes for which the operator has suspended the guarantee with `WITHOUT`.
    pub(crate) forced: BTreeSet<&'static str>,
}

impl HomedHistory {
    pub(crate) fn is_guaranteed(&self, key: &str) -> bool {
        !self.forced.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The value with which a lock was last acquired.
    pub(crate) fn last_holder(&self, key: &str) -> Option<&str> {
        self.operations.iter().rev().find_map(|it| match (&it.action, it.reply()) {
            (Action::SetIfAbsent(holder), Some(Reply::Number(1))) if it.key == key => {
                Some(holder.as_str())
            }
            _ => None,
        })
    }
}

impl Checker {
    /// Records a reply. Linearizability alone would let a pipeline run in any order.
    pub(crate) fn on_homed_reply(&mut self, now: Micros, id: usize, reply: Reply) {
        self.homed.operations[id].end = End::Returned { at_us: now, reply };
        let (earlier, own) = (&self.homed.operations[..id], &self.homed.operations[id]);
        let is_pipelined =
            |it: &&Operation| (it.client, it.invoked_us) == (own.client, own.invoked_us);
        let mut increments = (earlier.iter().rev().take_while(is_pipelined))
            .filter(|it| it.key == own.key && it.action == Action::Add(1));
        if self.homed.is_guaranteed(&own.key)
            && let Some(overtaken) = increments.find(|it| it.number() > own.number())
        {
            self.fail("P24", format!("a pipeline has run out of order:\n{overtaken}\n{own}"));
        }
    }

    pub(super) fn check_homed(&mut self) {
        let (mut checked, excused): (Vec<_>, Vec<_>) =
            self.homed.operations.iter().cloned().partition(|it| self.homed.is_guaranteed(&it.key));
        checked.iter().for_each(|_| self.coverage.note("homed operations: checked"));
        excused.iter().for_each(|_| self.coverage.note("homed operations: excused, forced move"));
        unify_unseen_values(&mut checked);
        let findings = check(&checked, Limits::default());
        let violation = findings.violations.first().map(|it| &it.text);
        if let Some(text) = violation.or(findings.undecided.first()) {
            self.fail("P24", text);
        }
    }
}

/// Gives one name to all jobs and lock holders whose write got no reply and that no reply shows.
/// Nothing tells them apart, and the search would otherwise try every order of them.
fn unify_unseen_values(operations: &mut [Operation]) {
    let shown = operations.iter().filter_map(|it| match it.reply()? {
        Reply::Value(value) => value.as_deref(),
        _ => None,
    });
    let seen: BTreeSet<String> = shown.flat_map(|it| it.split(' ')).map(str::to_owned).collect();
    for operation in operations.iter_mut().filter(|it| it.end == End::Unknown) {
        if let Action::Push(value) | Action::SetIfAbsent(value) = &mut operation.action
            && !seen.contains(value)
        {
            "unseen".clone_into(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a pipeline of increments may get these replies after a forced move of `forced:`.
    fn passes(key: &str, sums: [i64; 2]) -> bool {
        let mut checker = Checker::default();
        checker.homed.forced.insert("forced:");
        for (id, sum) in sums.into_iter().enumerate() {
            let (key, action, end) = (key.to_owned(), Action::Add(1), End::Unknown);
            let operation = Operation { client: 0, node: 0, key, action, invoked_us: 1, end };
            checker.homed.operations.push(operation);
            checker.on_homed_reply(2, id, Reply::Number(sum));
        }
        checker.check_homed();
        checker.violation().is_none()
    }

    #[test]
    fn one_of_many_unanswered_pushes_explains_only_one_pop() {
        for (jobs, is_valid) in [(["j7", "j3"], true), (["j7", "j7"], false)] {
            let pushes = (0..20).map(|job| (Action::Push(format!("j{job}")), End::Unknown));
            let popped =
                |job: &str| End::Returned { at_us: 2, reply: Reply::Value(Some(job.into())) };
            let mut checker = Checker::default();
            for (action, end) in pushes.chain(jobs.map(|job| (Action::Pop, popped(job)))) {
                let key = "queue".to_owned();
                let operation = Operation { client: 0, node: 0, key, action, invoked_us: 1, end };
                checker.homed.operations.push(operation);
            }
            checker.check_homed();
            let is_refuted = checker.violation().map(|text| text.contains("no order"));
            assert_eq!(is_refuted, (!is_valid).then_some(true), "{jobs:?}");
        }
    }

    #[test]
    fn only_a_forced_prefix_may_lose_repeat_or_reorder_an_increment() {
        assert!(passes("planned:count", [1, 2]));
        for sums in [[1, 1], [1, 3], [2, 1]] {
            assert!(!passes("planned:count", sums), "{sums:?}");
            assert!(passes("forced:count", sums), "{sums:?}");
        }
    }
}
