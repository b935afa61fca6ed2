//! WATCH: no two committed updates have read the same value, and an aborted one leaves no trace.

use std::collections::BTreeMap;

use super::{Action, End, OperationId, count};
use crate::invariants::Checker;

impl Checker {
    /// `kept` are the updates that have left a trace, and `head` is the watched key's last value.
    pub(super) fn check_updates(&mut self, kept: &[OperationId], head: Option<OperationId>) {
        let mut successors = BTreeMap::new();
        for id in self.operations.ids(|it| matches!(it, Action::Update { .. })) {
            self.check_copies("WATCH: trace", id, count(kept, id));
            let update = &self.operations.all[id];
            let Action::Update { read } = update.action else { continue };
            if update.is_certain()
                && let Some(other) = successors.insert(read, id)
            {
                let text = format!("updates {other} and {id} have both replaced {read:?}");
                self.fail("WATCH: lost update", text);
            }
        }
        if head.is_some_and(|id| !kept.contains(&id)) || head.is_none() != kept.is_empty() {
            self.fail("WATCH: trace", format!("a transaction was applied in part: {head:?}"));
        }
        if !self.may_be_late() {
            return self.check_chain(kept, head);
        }
        let is_unknown = |id: &&OperationId| self.operations.all[**id].end == End::Unknown;
        for id in kept.iter().filter(is_unknown) {
            let Action::Update { read } = self.operations.all[*id].action else { continue };
            if successors.contains_key(&read) {
                self.coverage.note("WATCH: excused, an unknown update took effect late");
            }
        }
    }

    /// Each update has read its predecessor. With one log, even a failover that loses writes keeps
    /// such a chain.
    fn check_chain(&mut self, kept: &[OperationId], head: Option<OperationId>) {
        let mut read = None;
        for &id in kept {
            let action = self.operations.all[id].action;
            if action != (Action::Update { read }) {
                self.fail("WATCH: lost update", format!("{action:?} ({id}) has replaced {read:?}"));
            }
            read = Some(id);
        }
        if head != read {
            self.fail("WATCH: lost update", format!("the key holds {head:?} instead of {read:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_in_doubt_may_be_late_only_where_p17_does_not_cover_it() {
        let operations = [End::Unknown, End::Done].map(|end| (Action::Update { read: None }, end));
        for is_ordered in [false, true] {
            let mut checker = Checker::with_operations(&operations).merging(is_ordered);
            checker.check_updates(&[0, 1], Some(1));
            assert_eq!(checker.violation().is_some(), is_ordered);
        }
    }
}
