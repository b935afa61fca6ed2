//! Checks P3 and P6, linearizability: each key behaves as if its operations had taken effect one at
//! a time, each at some moment between its request and its reply.
//!
//! The search follows Wing and Gong ("Testing and Verifying Concurrent Objects", 1993), with the
//! just-in-time linearization and memoization of Lowe ("Testing for Linearizability", 2017). It
//! processes replies in time order, and each must be explained by operations that were pending at
//! that time. Keys are independent, so each is searched separately.
//!
//! Invariants:
//! * An operation without a reply may take effect at any time after its request, or never.
//! * The search is bounded. A key that it cannot decide is reported, and does not count as a pass.

mod configurations;
mod hints;
mod model;
mod search;

use std::collections::BTreeMap;

use crate::excerpt::excerpt;
use crate::findings::Findings;
use crate::history::{Action, End, Operation, Reply};
use search::{Outcome, Stuck, search};

/// Bounds on the search.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of configurations to visit in one search of a key.
    pub configurations_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { configurations_max: 5_000_000 }
    }
}

/// Checks each key of a history.
pub fn check(history: &[Operation], limits: Limits) -> Findings {
    let mut findings = Findings::default();
    for (key, operations) in by_key(history) {
        findings.count(operations.len());
        match search(&operations, limits.configurations_max) {
            Outcome::Explained => {}
            Outcome::Stuck(stuck) => findings.broken("P6", explain(key, &operations, &stuck)),
            Outcome::GaveUp { answers } => findings.undecided.push(format!(
                "key {key}: {} operations, gave up after {answers} answers and {} configurations",
                operations.len(),
                limits.configurations_max
            )),
        }
    }
    findings
}

/// Groups the operations that constrain the search by key, sorted by invocation time.
fn by_key(history: &[Operation]) -> BTreeMap<&str, Vec<&Operation>> {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        // A read without a reply reveals nothing and changes nothing.
        let silent_read = !operation.is_write() && operation.reply().is_none();
        if operation.end != End::Refused && !silent_read {
            keys.entry(&operation.key).or_default().push(operation);
        }
    }
    for operations in keys.values_mut() {
        drop_unseen(operations);
        operations.sort_by_key(|operation| operation.invoked_us);
    }
    keys
}

/// Drops each SET with an unknown outcome whose value was never read, provided that the key has
/// only SET and GET operations. Such a SET cannot explain any reply.
fn drop_unseen(operations: &mut Vec<&Operation>) {
    let plain = |o: &&Operation| matches!(o.action, Action::Set(_) | Action::Get);
    if !operations.iter().all(plain) {
        return;
    }
    let seen: std::collections::HashSet<String> = operations
        .iter()
        .filter_map(|operation| match operation.reply() {
            Some(Reply::Value(value)) => value.clone(),
            _ => None,
        })
        .collect();
    operations.retain(|operation| match &operation.action {
        Action::Set(value) => operation.end != End::Unknown || seen.contains(value),
        _ => true,
    });
}

/// Describes the operation that no order explains, and the operations that conflict with it.
fn explain(key: &str, operations: &[&Operation], stuck: &Stuck) -> String {
    let failed = operations[stuck.operation];
    let values: Vec<String> =
        stuck.values.iter().map(|v| Reply::Value(v.clone()).to_string()).collect();
    let mut chosen = vec![failed];
    let writes = |operation: &Operation, value: &str| match &operation.action {
        Action::Set(written) | Action::Append(written) => written == value,
        Action::Push(written) => value.split(' ').any(|one| one == written),
        _ => false,
    };
    let read = match failed.reply() {
        Some(Reply::Value(Some(value))) => Some(value),
        _ => None,
    };
    for operation in operations.iter().copied() {
        let wrote_one = stuck.values.iter().flatten().chain(read).any(|v| writes(operation, v));
        let overlaps = operation.invoked_us <= failed.returned_us().unwrap_or(u64::MAX)
            && operation.returned_us().is_none_or(|at| at >= failed.invoked_us);
        if wrote_one || operation.is_write() && overlaps {
            chosen.push(operation);
        }
    }
    let mut before: Vec<&Operation> = operations
        .iter()
        .copied()
        .filter(|o| o.returned_us().is_some_and(|at| at < failed.invoked_us))
        .collect();
    before.sort_by_key(|operation| std::cmp::Reverse(operation.returned_us()));
    chosen.extend(before.into_iter().take(4));
    let plain = operations
        .iter()
        .all(|o| matches!(o.action, Action::Set(_) | Action::Get | Action::Delete));
    let writer = match read {
        Some(value) if plain && !operations.iter().any(|o| writes(o, value)) => "; nobody wrote it",
        _ => "",
    };
    format!(
        "no order of the operations on {key} explains this answer{writer}:\n    {failed}\n  \
         before it the value could only be {}; the operations around it:{}",
        values.join(" or "),
        excerpt(chosen)
    )
}

#[cfg(test)]
mod tests;
