//! The checker on small histories whose verdict is known.

use super::{Change, End, Group, State, Transaction, TransactionId, deadline_ms, order};

const TO_SECOND: Option<Change> = Some(Change::Transfer { from: 1, to: 2, amount: 100 });
const TO_THIRD: Option<Change> = Some(Change::Transfer { from: 1, to: 3, amount: 100 });
const READ: Option<Change> = None;

fn state(version: usize, writer: TransactionId, values: &[i64]) -> State {
    State { version, writer, values: values.to_vec() }
}

fn empty() -> State {
    state(0, 0, &[0, 0, 0])
}

fn paid_second(writer: TransactionId) -> State {
    state(1, writer, &[-100, 100, 0])
}

fn paid_third(writer: TransactionId) -> State {
    state(1, writer, &[-100, 0, 100])
}

fn saw(seen: State) -> End {
    End::Returned { at: 0, seen, is_applied: false }
}

fn changed(seen: State) -> End {
    End::Returned { at: 0, seen, is_applied: true }
}

/// Each transaction is sent after the previous one has returned.
fn sequence(group: Group, steps: &[(Option<Change>, End)]) -> Vec<Transaction> {
    let transaction = |(sent_at, (change, mut end))| {
        if let End::Returned { at, .. } = &mut end {
            *at = sent_at + 1;
        }
        Transaction { group, change, host: 0, sent_at, end }
    };
    (0..).step_by(2).zip(steps.iter().cloned()).map(transaction).collect()
}

fn verdict(steps: &[(Option<Change>, End)], log: &[TransactionId], last: &State) -> String {
    let result = order::check(Group::Accounts, &sequence(Group::Accounts, steps), log, last);
    result.err().unwrap_or_default()
}

#[track_caller]
fn assert_rejected(verdict: &str, reason: &str) {
    assert!(verdict.contains(reason), "{verdict:?}");
}

#[test]
fn a_transfer_in_doubt_takes_effect_whole_or_not_at_all() {
    let steps = [(TO_SECOND, End::Unknown)];
    assert_eq!(verdict(&steps, &[], &empty()), "");
    assert_eq!(verdict(&steps, &[0], &paid_second(0)), "");
    assert_rejected(&verdict(&steps, &[0], &state(1, 0, &[0, 100, 0])), "the data ends as");
    assert_rejected(&verdict(&steps, &[], &state(0, 0, &[0, 100, 0])), "the data ends as");
}

#[test]
fn a_transfer_in_doubt_cannot_spend_what_a_later_one_has_spent() {
    let steps = [(TO_SECOND, End::Unknown), (TO_THIRD, changed(empty()))];
    assert_eq!(verdict(&steps, &[1], &paid_third(1)), "");
    for log in [[0, 1], [1, 0]] {
        let last = state(2, log[1], &[-100, 100, 100]);
        assert_rejected(&verdict(&steps, &log, &last), "without its condition");
    }
    assert_rejected(&verdict(&steps, &[0], &paid_second(0)), "was acknowledged");
}

#[test]
fn a_read_shows_only_what_stays() {
    let steps = [(TO_SECOND, End::Unknown), (READ, saw(paid_second(0)))];
    assert_eq!(verdict(&steps, &[0], &paid_second(0)), "");
    assert_rejected(&verdict(&steps, &[], &empty()), "outside the order");
    let torn = [(TO_SECOND, End::Unknown), (READ, saw(state(1, 0, &[-100, 0, 0])))];
    assert_rejected(&verdict(&torn, &[0], &paid_second(0)), "outside the order");
}

#[test]
fn the_order_respects_real_time() {
    let [before, after] = [empty(), paid_second(0)].map(|seen| (READ, saw(seen)));
    let late = [(TO_SECOND, End::Unknown), before.clone(), after.clone()];
    assert_eq!(verdict(&late, &[0], &paid_second(0)), "");
    let undone = [(TO_SECOND, End::Unknown), after, before.clone()];
    assert_rejected(&verdict(&undone, &[0], &paid_second(0)), "already ended");
    let early = [(READ, saw(paid_second(1))), (TO_SECOND, End::Unknown)];
    assert_rejected(&verdict(&early, &[1], &paid_second(1)), "already ended");

    let stale = [(TO_SECOND, changed(empty())), before];
    assert_rejected(&verdict(&stale, &[0], &paid_second(0)), "already ended");
    let mut concurrent = sequence(Group::Accounts, &stale);
    concurrent[1].sent_at = 0;
    assert_eq!(order::check(Group::Accounts, &concurrent, &[0], &paid_second(0)), Ok(()));
}

#[test]
fn a_reply_tells_whether_the_transaction_took_effect() {
    for end in [End::Refused, saw(empty())] {
        assert_rejected(&verdict(&[(TO_SECOND, end)], &[0], &paid_second(0)), "despite its reply");
    }
    assert_rejected(&verdict(&[(TO_SECOND, saw(empty()))], &[], &empty()), "misjudged");
    let half = Some(Change::Transfer { from: 1, to: 2, amount: 50 });
    let twice = state(2, 0, &[-100, 100, 0]);
    assert_rejected(&verdict(&[(half, End::Unknown)], &[0, 0], &twice), "twice");
}

#[test]
fn a_lock_admits_no_more_owners_than_it_has_permits() {
    for (group, permits, values) in [
        (Group::Mutex, 1, &[1][..]),
        (Group::Reentrant, 1, &[1, 0, 0, deadline_ms(0)]),
        (Group::Token, 1, &[0, 1]),
        (Group::Semaphore, 2, &[1, 1, 0]),
        (Group::RankedSemaphore, 2, &[1, 2, 0]),
    ] {
        let all = sequence(group, &[1, 2, 3].map(|it| (Some(Change::Acquire(it)), End::Unknown)));
        let (log, last) = ([0, 1, 2], state(permits, permits - 1, values));
        assert_eq!(order::check(group, &all, &log[..permits], &last), Ok(()), "{group:?}");
        let verdict = order::check(group, &all, &log[..=permits], &last).expect_err("one too many");
        assert_rejected(&verdict, "without its condition");
    }
}
