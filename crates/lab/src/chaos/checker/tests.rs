//! Tests of the checkers, on histories that satisfy the guarantees and on some that violate them.

use super::*;

fn write(key: &str, value: &str, span: (u64, u64)) -> Entry {
    let end = End::Returned { at_us: span.1, reply: Reply::Done };
    let action = Action::Set(value.into());
    let operation =
        Operation { client: 1, node: 0, key: key.into(), action, invoked_us: span.0, end };
    Entry { view: View::Linear, transaction: None, operation }
}

fn last(pairs: &[(&str, &str)]) -> Contents {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns the names of the checks that fail.
fn failed(entries: &[Entry], last: &Contents, terms: &[Term], lossy: bool) -> Vec<&'static str> {
    let archived = BTreeSet::new();
    let case = Case { entries, last, ended_us: 100_000_000, terms, lossy, archived: &archived };
    check_history(&case).into_iter().filter(|(_, f)| !f.holds()).map(|(name, _)| name).collect()
}

#[test]
fn a_lost_write_fails_where_nothing_may_be_lost() {
    let entries = [write("once:0:1", "0#1", (1, 2)), write("group:0:1", "x#1", (3, 4))];
    let whole = last(&[("once:0:1", "0#1"), ("group:0:1:a", "x#1"), ("group:0:1:b", "x#1")]);
    assert_eq!(failed(&entries, &whole, &[], false), [""; 0]);
    let torn = last(&[("once:0:1", "0#1"), ("group:0:1:a", "x#1")]);
    assert_eq!(
        failed(&entries, &torn, &[], false),
        ["transactions", "linearizable (P3, P6)", "durable (P1, P4)"]
    );
    let lost = last(&[("group:0:1:a", "x#1"), ("group:0:1:b", "x#1")]);
    assert_eq!(failed(&entries, &lost, &[], false), ["durable (P1, P4)"]);
}

#[test]
fn a_suffix_of_a_term_may_be_lost_but_not_without_a_trace_and_not_with_holes() {
    let entries = [
        write("once:0:1", "0#1", (1_000_000, 1_000_001)),
        write("once:0:2", "0#2", (4_900_000, 4_900_001)),
        write("once:0:3", "0#3", (6_000_000, 6_000_001)),
    ];
    let term = |begun_us, ended_us, failed_over| Term { begun_us, ended_us, failed_over };
    let restarted = [term(0, Some(5_000_000), false), term(5_500_000, None, false)];
    let failed_over = [term(0, Some(5_000_000), true), term(5_500_000, None, false)];
    let suffix = last(&[("once:0:1", "0#1"), ("once:0:3", "0#3")]);
    assert_eq!(failed(&entries, &suffix, &restarted, true).len(), 1, "a restart loses nothing");
    let archived = BTreeSet::from([("once:0:2".to_owned(), "0#2".to_owned())]);
    let (terms, ended_us) = (&failed_over, 100_000_000);
    let case = Case {
        entries: &entries,
        last: &suffix,
        ended_us,
        terms,
        lossy: true,
        archived: &archived,
    };
    assert!(check_history(&case).iter().all(|(_, findings)| findings.holds()));
    let hole = last(&[("once:0:2", "0#2"), ("once:0:3", "0#3")]);
    assert_eq!(failed(&entries, &hole, &restarted, true).len(), 1);
    let nothing = last(&[("once:0:3", "0#3")]);
    assert_eq!(failed(&entries, &nothing, &restarted, true).len(), 1);
    assert_eq!(failed(&entries, &nothing, &failed_over, true).len(), 1, "it is in no archive");
    let end_lost = last(&[("once:0:1", "0#1"), ("once:0:2", "0#2")]);
    assert_eq!(failed(&entries, &end_lost, &restarted, true).len(), 1, "the last term has no end");
}

#[test]
fn half_a_transaction_fails_in_all_modes() {
    let mut entries = [write("once:0:1:0", "0#1", (1, 9)), write("once:0:1:1", "0#1", (1, 9))];
    for entry in &mut entries {
        entry.transaction = Some(1);
        entry.operation.end = End::Unknown;
    }
    let half = last(&[("once:0:1:1", "0#1")]);
    assert_eq!(failed(&entries, &half, &[], true), ["transactions"]);
    assert_eq!(failed(&entries, &half, &[], false), ["transactions"]);
    assert_eq!(failed(&entries, &last(&[]), &[], false), [""; 0]);
}

#[test]
fn half_a_transaction_over_all_types_fails_in_all_modes() {
    let places = ["mixed:0:1:string", "mixed:0:1:hash/f", "mixed:0:1:list", "mixed:0:1:sorted/m"];
    let whole: Vec<(&str, &str)> = places.iter().map(|place| (*place, "7")).collect();
    let entries = [write("mixed:0:1", "7", (1, 2))];
    for lossy in [false, true] {
        assert_eq!(failed(&entries, &last(&whole), &[], lossy), [""; 0]);
        assert!(failed(&entries, &last(&whole[1..]), &[], lossy).contains(&"transactions"));
    }
}

#[test]
fn a_lost_field_a_lost_member_and_a_value_that_left_a_queue_and_is_there_fail() {
    let act = |key: &str, action, span: (u64, u64), reply| {
        let mut entry = write(key, "", span);
        entry.operation.action = action;
        entry.operation.end = End::Returned { at_us: span.1, reply };
        entry
    };
    let popped = Reply::Value(Some("a".into()));
    let entries = [
        write("hash:0:1/f", "7", (1, 2)),
        write("sorted:0:1/m", "8", (1, 2)),
        act("set:0:1/m", Action::Insert, (1, 2), Reply::Number(1)),
        act("queue:0:1", Action::Push("a".into()), (1, 2), Reply::Number(1)),
        act("queue:0:1", Action::Push("b".into()), (3, 4), Reply::Number(2)),
        act("queue:0:1", Action::Pop, (5, 6), popped),
    ];
    let whole =
        [("hash:0:1/f", "7"), ("queue:0:1", "b"), ("set:0:1/m", "1"), ("sorted:0:1/m", "8")];
    assert_eq!(failed(&entries, &last(&whole), &[], false), [""; 0]);
    for (at, (key, _)) in whole.iter().enumerate() {
        let mut less = last(&whole);
        less.remove(*key);
        let failed_then = failed(&entries, &less, &[], false);
        assert!(failed_then.contains(&"linearizable (P3, P6)"), "{at}: {failed_then:?}");
    }
    let twice = last(&[whole[0], ("queue:0:1", "a b"), whole[2], whole[3]]);
    assert_eq!(failed(&entries, &twice, &[], false), ["linearizable (P3, P6)"]);
}

#[test]
fn a_torn_snapshot_fails() {
    let mut read = write("group:0:1", "", (1, 2));
    read.view = View::Moment;
    read.operation.action = Action::Get;
    let reply = Reply::Value(Some("a|b".into()));
    read.operation.end = End::Returned { at_us: 2, reply };
    assert_eq!(failed(&[read], &last(&[]), &[], false), ["moments (rule 16)"]);
}
