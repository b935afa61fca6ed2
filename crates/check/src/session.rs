//! Checks P7: a session gets read-your-writes and monotonic reads, whichever node serves it.
//!
//! [`Operation::client`] identifies a session, whose operations may overlap. Each value carries a
//! per-key sequence number that grows with every write: either a single session writes the key, or
//! the store assigns the numbers (INCR). Keys that are ever deleted or appended to have no usable
//! numbers and are skipped. A session that is notified that its branch of history was lost restarts
//! under a new client number.

use std::collections::{BTreeMap, BTreeSet};

use crate::excerpt::excerpt;
use crate::findings::Findings;
use crate::history::{Action, Operation};
use crate::late::LateWrites;

/// Checks every session's view of every key.
pub fn check(history: &[Operation]) -> Findings {
    let mut findings = Findings::default();
    let unnumbered: BTreeSet<&str> = history
        .iter()
        .filter(|o| matches!(o.action, Action::Delete | Action::Append(_)))
        .map(|o| o.key.as_str())
        .collect();
    let mut views: BTreeMap<(u32, &str), Vec<&Operation>> = BTreeMap::new();
    // The keys whose sequence numbers the store assigns.
    let mut counted: BTreeSet<&str> = BTreeSet::new();
    for operation in history.iter().filter(|o| !unnumbered.contains(o.key.as_str())) {
        if operation.reply().is_some() {
            views.entry((operation.client, &operation.key)).or_default().push(operation);
        }
        if operation.is_write() && !matches!(operation.action, Action::Set(_)) {
            counted.insert(&operation.key);
        }
    }
    let late = LateWrites::of(history.iter());
    for ((client, key), operations) in views {
        findings.count(operations.len());
        if let Some(text) = stale_read(client, key, &operations, &late) {
            findings.broken("P7", text);
        } else if !counted.contains(key)
            && let Some(text) = unwritten_read(key, &operations, &late)
        {
            findings.broken("P7", text);
        }
    }
    findings
}

/// Describes the first read that returns an older value than the session had read or written.
fn stale_read(
    client: u32,
    key: &str,
    operations: &[&Operation],
    late: &LateWrites<'_>,
) -> Option<String> {
    let mut over: Vec<&Operation> = operations.to_vec();
    over.sort_by_key(|operation| operation.returned_us());
    let mut over = over.into_iter().peekable();
    let mut reads: Vec<&Operation> =
        operations.iter().copied().filter(|operation| operation.action == Action::Get).collect();
    reads.sort_by_key(|read| read.invoked_us);
    // The operation with the highest number among those that completed before the read began.
    let mut newest: Option<&Operation> = None;
    for read in reads {
        while let Some(operation) = over.next_if(|o| o.returned_us() < Some(read.invoked_us)) {
            if operation.number() > newest.and_then(Operation::number) {
                newest = Some(operation);
            }
        }
        let Some(before) = newest else { continue };
        if read.number() < before.number() && !late.may_follow(read, before) {
            let what = if before.is_write() { "its own write" } else { "what it had read" };
            let (found, known) = (read.number().unwrap_or(0), before.number().unwrap_or(0));
            return Some(format!(
                "session {client} found number {found} in {key} after {what}, number {known}:{}",
                excerpt([before, read])
            ));
        }
    }
    None
}

/// Describes the first read that returns a number whose write had not yet been invoked.
fn unwritten_read(key: &str, operations: &[&Operation], late: &LateWrites<'_>) -> Option<String> {
    let foreign = operations.iter().find(|read| {
        let Some(number) = read.number() else { return true };
        let known = late.begun_us(read).is_some_and(|at_us| Some(at_us) <= read.returned_us());
        number > 0 && !known
    })?;
    Some(format!("a read of {key} shows what nobody had begun to write:{}", excerpt([*foreign])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Reply;
    use crate::history::tests::{answered, by, get, set, unknown};
    use proptest::prelude::*;

    #[test]
    fn a_session_that_misses_its_own_write_is_caught() {
        let history =
            [set("a", "#1", (1, 2)), set("a", "#2", (3, 4)), get("a", Some("#1"), (5, 6))];
        let findings = check(&history);
        assert!(findings.violations[0].text.contains("its own write, number 2"), "{findings}");
        assert!(!check(&[set("a", "#1", (1, 2)), get("a", None, (3, 4))]).holds());
    }

    #[test]
    fn non_monotonic_reads_are_caught() {
        // The session check was dropped after a reconnect to another node.
        let mut second = by(2, get("a", Some("#1"), (7, 8)));
        second.node = 2;
        let history = [
            set("a", "#1", (1, 2)),
            set("a", "#2", (3, 4)),
            by(2, get("a", Some("#2"), (5, 6))),
            second,
        ];
        let findings = check(&history);
        assert!(findings.violations[0].text.contains("session 2 found number 1"), "{findings}");
    }

    #[test]
    fn another_session_may_lag_and_overlapping_reads_may_cross() {
        let history = [
            set("a", "#1", (1, 2)),
            set("a", "#2", (3, 4)),
            by(2, get("a", Some("#1"), (5, 6))),
            by(3, get("a", Some("#2"), (5, 9))),
            by(3, get("a", Some("#1"), (6, 8))),
        ];
        assert!(check(&history).holds(), "{}", check(&history));
    }

    #[test]
    fn an_unanswered_write_does_not_constrain_later_reads() {
        let history = [unknown(set("a", "#1", (1, 2))), get("a", None, (3, 4))];
        assert!(check(&history).holds());
    }

    #[test]
    fn an_unanswered_write_may_be_applied_late_but_only_once() {
        let read = |at| get("a", Some("#1"), (at, at + 1));
        let history = [unknown(set("a", "#1", (1, 2))), set("a", "#2", (5, 6)), read(7)];
        assert!(check(&history).holds(), "{}", check(&history));
        assert!(!check(&[&history[..], &[by(2, read(3))]].concat()).holds());
        assert!(!check(&[&history[..], &[set("a", "#3", (9, 10)), read(11)]].concat()).holds());
    }

    #[test]
    fn a_read_of_a_value_before_its_write_is_caught() {
        let history = [by(2, get("a", Some("#1"), (1, 2))), set("a", "#1", (3, 4))];
        assert!(!check(&history).holds());
        assert!(!check(&[get("a", Some("rubbish"), (1, 2))]).holds());
    }

    #[test]
    fn numbers_assigned_by_the_store_are_checked_too() {
        let add = |span, sum| answered("n", Action::Add(1), span, Reply::Number(sum));
        let history = [add((1, 2), 1), add((3, 4), 2), get("n", Some("2"), (5, 6))];
        assert!(check(&history).holds());
        assert!(!check(&[&history[..], &[get("n", Some("1"), (7, 8))]].concat()).holds());
    }

    proptest! {
        /// Models one writer, and sessions on followers that lag but never behind the session's
        /// reads.
        #[test]
        fn correct_sessions_pass(steps in proptest::collection::vec((0_u32..4, 0_u64..5), 1..80)) {
            let mut written = 0;
            let mut seen = [0_u64; 4];
            let mut history = Vec::new();
            for (at, (session, lag)) in (1..).zip(steps) {
                let span = (at * 10, at * 10 + 5);
                if session == 0 {
                    written += 1;
                    history.push(by(0, set("a", &format!("w#{written}"), span)));
                    seen[0] = written;
                    continue;
                }
                let own = &mut seen[session as usize];
                *own = (*own).max(written.saturating_sub(lag));
                let value = format!("w#{own}");
                let read = get("a", (*own > 0).then_some(value.as_str()), span);
                history.push(by(session, read));
            }
            let findings = check(&history);
            prop_assert!(findings.holds(), "{}", findings);
        }
    }
}
