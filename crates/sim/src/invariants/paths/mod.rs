//! The checkers for blocking commands, WATCH, long commands and eviction.
//!
//! They judge as an application would: from the replies, and from the data at the end of the run.
//! Each operation writes its own id, so every trace in the data names the operation that left it.
//!
//! For example, a run fails if a job is delivered twice, or a write that got -OOM leaves a trace.

mod data;
mod jobs;
mod lost_records;
mod updates;

use trefoil_node::node::Node;

use super::{Checker, Survivor};
use crate::world::{Micros, NEVER};
pub(crate) use data::{
    DOCUMENT, HEAD, MOVED, SORTED, UPDATES, ballast_key, has_elements, is_path_key, parse_id,
};

/// An index into [`Operations::all`].
pub(crate) type OperationId = usize;

/// A job queue, named after the way in which consumers take its jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Queue {
    /// BLPOP.
    Popped,
    /// BLMOVE, to [`MOVED`].
    Moved,
    /// BZPOPMIN.
    Ranked,
}

/// What an operation does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Push(Queue),
    Pop(Queue),
    /// Replaces the value that it has read from [`HEAD`], and appends to [`UPDATES`].
    Update {
        read: Option<OperationId>,
    },
    /// Appends to [`SORTED`] or [`DOCUMENT`], which long commands rewrite.
    Append(&'static str),
    /// Creates its [`ballast_key`].
    Set {
        has_deadline: bool,
    },
}

/// What the client has learned about an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Unknown,
    /// The reply said that it had no effect.
    NotExecuted(String),
    Done,
    Delivered(OperationId),
}

#[derive(Debug)]
struct Operation {
    action: Action,
    sent_at: Micros,
    ended_at: Micros,
    end: End,
    /// A leader wrote a record while it was in flight, and lost it where the guarantees allow that.
    may_be_lost: bool,
    /// How often it may have been left on a lost primary, and was sent to the next one.
    resumptions: usize,
}

impl Operation {
    /// Whether it was acknowledged, and must have survived.
    fn is_certain(&self) -> bool {
        matches!(self.end, End::Done | End::Delivered(_)) && !self.may_be_lost
    }
}

/// The operations of the workloads in `scenario::paths`.
#[derive(Default)]
pub(crate) struct Operations {
    all: Vec<Operation>,
    written: lost_records::WriteTimes,
    /// In a merging mode, the clients use majority quorums, so P17 covers the operations in doubt.
    pub(crate) is_ordered: bool,
}

impl Operations {
    /// Registers an operation that is about to be sent.
    pub(crate) fn begin(&mut self, now: Micros, action: Action) -> OperationId {
        self.all.push(Operation {
            action,
            sent_at: now,
            ended_at: NEVER,
            end: End::Unknown,
            may_be_lost: false,
            resumptions: 0,
        });
        self.all.len() - 1
    }

    pub(crate) fn end(&mut self, now: Micros, id: OperationId, end: End) {
        (self.all[id].ended_at, self.all[id].end) = (now, end);
    }

    /// Raises a pop's resumptions to `count`. Returns whether there are new ones.
    pub(crate) fn note_resumptions(&mut self, id: OperationId, count: usize) -> bool {
        let before = self.all[id].resumptions;
        self.all[id].resumptions = before.max(count);
        count > before
    }

    pub(crate) fn action(&self, id: OperationId) -> Action {
        self.all[id].action
    }

    fn ids(&self, is_wanted: impl Fn(Action) -> bool) -> Vec<OperationId> {
        (0..self.all.len()).filter(|id| is_wanted(self.all[*id].action)).collect()
    }
}

impl Checker {
    pub(super) fn check_paths(&mut self, leaders: &[&Node], survivors: &[Survivor]) {
        self.mark_lost_operations(survivors);
        for id in self.operations.ids(|it| matches!(it, Action::Set { .. })) {
            self.check_ballast(id, data::value(leaders, &ballast_key(id)).is_some());
        }
        for queue in [Queue::Popped, Queue::Moved, Queue::Ranked] {
            let moved = if queue == Queue::Moved { data::ids(leaders, MOVED) } else { Vec::new() };
            self.check_jobs(queue, &data::ids(leaders, queue.key()), &moved);
        }
        self.check_updates(&data::ids(leaders, UPDATES), data::ids(leaders, HEAD).pop());
        for key in [SORTED, DOCUMENT] {
            let kept = data::ids(leaders, key);
            for id in self.operations.ids(|it| it == Action::Append(key)) {
                self.check_copies("long commands", id, count(&kept, id));
                self.coverage.note("long commands: appends checked");
            }
        }
    }

    /// Whether an operation may have taken effect late, outside the order of P17.
    fn may_be_late(&self) -> bool {
        self.promises.is_merging && !self.operations.is_ordered
    }

    /// Only a key with a deadline may be evicted, and a refused write leaves no key.
    fn check_ballast(&mut self, id: OperationId, exists: bool) {
        let operation = &self.operations.all[id];
        if exists || operation.action == (Action::Set { has_deadline: false }) {
            self.check_copies("eviction", id, exists.into());
        } else if operation.is_certain() {
            self.coverage.note("eviction: keys evicted");
        }
    }

    /// Checks the number of traces that a write has left in the data.
    fn check_copies(&mut self, invariant: &str, id: OperationId, copies: usize) {
        let operation = &self.operations.all[id];
        let fault = match (&operation.end, copies) {
            (_, 2..) => "has run twice",
            (End::NotExecuted(_), 1) => "has left a trace",
            (End::Done, 0) if operation.is_certain() => "is lost",
            (End::Done, 0) => return self.coverage.note("paths: excused, a write lost its record"),
            _ => return,
        };
        self.fail(invariant, format!("operation {id} {fault}: {operation:?}"));
    }
}

fn count(ids: &[OperationId], id: OperationId) -> usize {
    ids.iter().filter(|it| **it == id).count()
}

#[cfg(test)]
impl Checker {
    /// A checker that has seen these operations.
    fn with_operations(operations: &[(Action, End)]) -> Checker {
        let mut checker = Checker::default();
        for (action, end) in operations {
            let id = checker.operations.begin(0, *action);
            checker.operations.end(1, id, end.clone());
        }
        checker
    }

    /// The same in a merging mode, with or without majority quorums.
    fn merging(mut self, is_ordered: bool) -> Checker {
        (self.promises.is_merging, self.operations.is_ordered) = (true, is_ordered);
        self
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, EpochEntry, EpochTable, Lsn, NodeId};

    use super::*;

    /// A refused write has left a trace. Meanwhile, epoch 1 wrote record `lsn`. Epoch 2 began
    /// without record 2, and the surviving log ends at `end`.
    fn passes(lsn: u64, end: u64) -> bool {
        let (mut checker, mut epochs) = (Checker::with_lost_write(), EpochTable::default());
        epochs.push(EpochEntry { epoch: Epoch(1), leader: NodeId(1), first_lsn: Lsn(1) });
        let id = checker.operations.begin(0, Action::Append(SORTED));
        checker.operations.end(20, id, End::NotExecuted("OOM".to_owned()));
        checker.operations.written.insert((Epoch(1), NodeId(1)), vec![(Lsn(lsn), 10)]);
        checker.mark_lost_operations(&[Survivor { epochs, end: Lsn(end) }]);
        checker.check_copies("long commands", id, 1);
        checker.violation().is_none()
    }

    #[test]
    fn a_refused_write_must_leave_no_trace() {
        assert!(!passes(2, 2), "a discarded record has come back");
        assert!(!passes(1, 2), "no failover has discarded the record");
        assert!(!passes(2, 1), "the record has not come back");
    }
}
