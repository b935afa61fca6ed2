//! P17: with majority quorums, the history of a lock is linearizable, a job is popped at most once,
//! a ONCE runs at most once, and no two clients get the same count.

use std::collections::BTreeSet;

use trefoil_check::linearizable::{Limits, check};
use trefoil_check::{Action, End, Operation, Reply};
use trefoil_node::node::Node;

use super::Checker;
use crate::data::Shown;
use crate::world::{Host, Micros};

pub(crate) const LOCK: &str = "{race}lock";
pub(crate) const QUEUE: &str = "{race}queue";
/// A list to which each ONCE appends its id.
pub(crate) const LEDGER: &str = "{race}ledger";
/// A set that transactions add a member to, and then count.
pub(crate) const TALLY: &str = "{race}tally";
/// A counter that clients increment under `ordered-writes all`.
pub(crate) const COUNTER: &str = "{race}counter";

/// The operations on the lock and the queue.
#[derive(Default)]
pub(crate) struct Races {
    lock: Vec<Operation>,
    popped: BTreeSet<Vec<u8>>,
    /// The counts that clients have got, by key.
    counts: BTreeSet<(&'static str, i64)>,
    /// The number of tokens and jobs so far.
    names: u64,
    /// The number of ids that ONCE has been sent with.
    pub(crate) once_ids: u64,
}

impl Races {
    /// A value that no other request uses.
    pub(crate) fn new_name(&mut self) -> String {
        self.names += 1;
        format!("t{}", self.names)
    }

    /// Registers an operation on the lock that is about to be sent, and returns its index.
    pub(crate) fn begin(&mut self, now: Micros, host: Host, action: Action) -> usize {
        let index = self.lock.len();
        self.lock.push(Operation {
            client: index as u32,
            node: host as u32,
            key: LOCK.to_owned(),
            action,
            invoked_us: now,
            end: End::Unknown,
        });
        index
    }

    pub(crate) fn on_refused(&mut self, index: usize) {
        self.lock[index].end = End::Refused;
    }

    pub(crate) fn on_answered(&mut self, now: Micros, index: usize, has_changed: bool) {
        self.lock[index].end =
            End::Returned { at_us: now, reply: Reply::Number(has_changed.into()) };
    }

    /// The tokens that may be in the lock: the last one that acquired it, and those whose outcome
    /// is unknown.
    pub(crate) fn possible_owners(&self) -> Vec<&str> {
        let acquired = Some(&Reply::Number(1));
        let attempts = self.lock.iter().rev().filter_map(|operation| match &operation.action {
            Action::SetIfAbsent(token) => Some((token.as_str(), operation)),
            _ => None,
        });
        let last = attempts.clone().find(|(_, operation)| operation.reply() == acquired);
        let unknown = attempts.filter(|(_, operation)| operation.end == End::Unknown);
        last.into_iter().chain(unknown).map(|(token, _)| token).collect()
    }
}

impl Checker {
    pub(crate) fn on_popped(&mut self, host: Host, job: &[u8]) {
        if !self.races.popped.insert(job.to_vec()) {
            self.fail("P17", format!("n{host} pops job {} again", job.escape_ascii()));
        }
    }

    pub(crate) fn on_counted(&mut self, host: Host, key: &'static str, count: i64) {
        if !self.races.counts.insert((key, count)) {
            self.fail("P17", format!("n{host} counts {count} in {key} again"));
        }
    }

    pub(super) fn check_ledger(&mut self, nodes: &[&Node]) {
        for ledger in
            nodes.iter().filter_map(|it| Shown::of(&it.replica.keyspace, 0, LEDGER.as_bytes()))
        {
            let mut ids = BTreeSet::new();
            if let Some(id) = ledger.names().into_iter().find(|id| !ids.insert(id.clone())) {
                self.fail("P17", format!("ONCE {} has run twice", id.escape_ascii()));
            }
            self.coverage.note("ledgers of ONCE checked");
        }
    }

    pub(super) fn check_lock(&mut self) {
        let findings = check(&self.races.lock, Limits::default());
        let violation = findings.violations.first().map(|it| &it.text);
        if let Some(text) = violation.or(findings.undecided.first()) {
            self.fail("P17", text);
        }
    }
}
