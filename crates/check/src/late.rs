//! When numbered writes began, and which may have been applied out of their numbers' order.
//!
//! A client that gives up on a write goes on to higher numbers, but a stalled node can still apply
//! that write later. Its value is then the newest, although its number is lower.

use std::collections::BTreeMap;

use crate::history::{Action, End, Operation};

/// The timing of a history's numbered writes, by key and number.
#[derive(Default)]
pub(crate) struct LateWrites<'h> {
    invoked_us: BTreeMap<(&'h str, u64), u64>,
    /// For each write with an unknown outcome, when a read first returned its value.
    seen_us: BTreeMap<(&'h str, u64), u64>,
}

impl<'h> LateWrites<'h> {
    pub(crate) fn of(history: impl Iterator<Item = &'h Operation> + Clone) -> LateWrites<'h> {
        let mut late = LateWrites::default();
        for write in history.clone().filter(|it| matches!(it.action, Action::Set(_))) {
            let Some(id) = id_of(write) else { continue };
            late.invoked_us.insert(id, write.invoked_us);
            if write.end == End::Unknown {
                late.seen_us.insert(id, u64::MAX);
            }
        }
        for read in history.filter(|it| it.action == Action::Get) {
            let seen_us = id_of(read).and_then(|id| late.seen_us.get_mut(&id));
            if let Some((seen_us, at_us)) = seen_us.zip(read.returned_us()) {
                *seen_us = at_us.min(*seen_us);
            }
        }
        late
    }

    /// When the write of the value that `operation` wrote or returned began.
    pub(crate) fn begun_us(&self, operation: &Operation) -> Option<u64> {
        self.invoked_us.get(&id_of(operation)?).copied()
    }

    /// Whether the value that `read` returned may have been written after the value of `known`.
    pub(crate) fn may_follow(&self, read: &Operation, known: &Operation) -> bool {
        let seen_us = id_of(read).and_then(|id| self.seen_us.get(&id));
        seen_us.zip(self.begun_us(known)).is_some_and(|(seen_us, begun_us)| *seen_us >= begun_us)
    }
}

fn id_of(operation: &Operation) -> Option<(&str, u64)> {
    Some((&operation.key, operation.number()?))
}
