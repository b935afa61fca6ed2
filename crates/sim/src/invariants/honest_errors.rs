//! A command that got a "not executed" error left no trace, and no command runs twice or in part.

use std::collections::BTreeSet;

use super::history::{Outcome, WriteId};
use super::{Checker, Survivor};

/// The errors that promise that a command was not executed.
const REFUSALS: [&str; 13] = [
    "NOREPLICAS",
    "NOQUORUM",
    "MASTERDOWN",
    "LOADING",
    "TRYAGAIN",
    "OOM",
    "MISCONF",
    "LOSTBRANCH",
    "EXECABORT",
    "READONLY",
    "CLUSTERDOWN",
    "ERR this node is a witness",
    "ERR invalid session token",
];

/// Whether an error promises that its command was not executed.
pub(crate) fn is_refusal(error: &str) -> bool {
    REFUSALS.iter().any(|code| error.starts_with(code))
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
            // Only a forwarded write is refused after a failover has discarded its record: it finds
            // no leader, or the new one lacks what its session has seen.
            let has_run = |error: &str| {
                write.record.is_some_and(|(epoch, _)| {
                    !(error.contains("MASTERDOWN") || error.contains("LOSTBRANCH"))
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
