//! A command that got a "not executed" error left no trace, and no command runs twice or in part.

use std::collections::BTreeSet;

use trefoil_wire::refusal::{Code, Refusal};

use super::history::{Outcome, WriteId};
use super::{Checker, Survivor};

/// The codes that promise that a command was not executed. The list repeats the manual, and not
/// [`Refusal::effect`], so that a wrong definition cannot excuse a run.
const REFUSALS: [Code; 11] = [
    Code::NoReplicas,
    Code::NoQuorum,
    Code::MasterDown,
    Code::Loading,
    Code::TryAgain,
    Code::OutOfMemory,
    Code::Misconf,
    Code::LostBranch,
    Code::ExecAbort,
    Code::ReadOnly,
    Code::ClusterDown,
];

/// Only a forwarded write is refused after a failover has discarded its record. It finds no leader,
/// or the new one lacks followers, memory or what its session has seen.
const REFUSALS_OF_A_RETRY: [Code; 4] =
    [Code::MasterDown, Code::NoReplicas, Code::OutOfMemory, Code::LostBranch];

/// Whether an error promises that its command was not executed.
pub(crate) fn is_refusal(error: &str) -> bool {
    REFUSALS.iter().any(|code| code.begins(error))
        || matches!(Refusal::parse(error), Some(Refusal::Witness | Refusal::TokenBeyondLog))
}

impl Checker {
    pub(super) fn check_no_duplicates(&mut self, list: &[WriteId]) {
        let mut seen = vec![false; self.history.writes.len()];
        if let Some(id) = list.iter().find(|id| std::mem::replace(&mut seen[**id], true)) {
            self.fail("honest errors", format!("write {id} was executed twice"));
        }
    }

    pub(super) fn check_errors(&mut self, lists: &[Vec<WriteId>], survivors: &[Survivor]) {
        lists.iter().for_each(|list| self.check_no_duplicates(list));
        let lists: Vec<BTreeSet<_>> = lists.iter().map(|list| list.iter().collect()).collect();
        let finding = self.history.writes.iter().enumerate().find_map(|(id, write)| {
            let kept = write.keys.iter().filter(|key| lists[**key].contains(&id)).count();
            let has_run = |error: &str| {
                write.record.is_some_and(|(epoch, _)| {
                    !REFUSALS_OF_A_RETRY.iter().any(|code| code.is_cause_of(error))
                        || write.lsn_max <= Survivor::last_of(survivors, epoch)
                })
            };
            match &write.outcome {
                Outcome::Refused(error) if kept > 0 || has_run(error) => {
                    Some(format!("write {id} was executed, but got: {error}"))
                }
                _ => (kept != 0 && kept != write.keys.len())
                    .then(|| format!("write {id} was applied in part")),
            }
        });
        if let Some(text) = finding {
            self.fail("honest errors", text);
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, EpochEntry, EpochTable, Lsn, NodeId};

    use super::*;

    /// A write ran as record 5 and got `error`. The surviving log ends at `end`.
    fn passes(error: &str, end: u64, list: &[WriteId]) -> bool {
        let (mut checker, mut epochs) = (Checker::default(), EpochTable::default());
        epochs.push(EpochEntry { epoch: Epoch(1), leader: NodeId(1), first_lsn: Lsn(1) });
        let id = checker.history.begin_write(vec![0]);
        checker.history.writes[id].record = Some(((Epoch(1), NodeId(1)), Lsn(5)));
        checker.history.writes[id].lsn_max = Lsn(5);
        checker.history.on_refused(id, error);
        checker.check_errors(&[list.to_vec()], &[Survivor { epochs, end: Lsn(end) }]);
        checker.violation().is_none()
    }

    #[test]
    fn a_write_that_ran_may_be_refused_only_if_its_record_was_discarded() {
        for error in ["NOREPLICAS", "OOM"] {
            assert!(passes(error, 4, &[]));
            assert!(!passes(error, 5, &[]), "the record has survived");
            assert!(!passes(error, 4, &[0]), "the element has survived");
        }
        assert!(!passes("READONLY", 4, &[]), "a retry never gets this error");
    }
}
