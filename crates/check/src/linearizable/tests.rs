//! Tests with linearizable histories, and with histories that contain deliberate violations.

use proptest::prelude::*;

use super::*;
use crate::history::tests::{answered, by, get, set, unknown};
use model::step;

fn check_history(history: &[Operation]) -> Findings {
    check(history, Limits::default())
}

fn broken(history: &[Operation]) -> String {
    let findings = check_history(history);
    assert_eq!(findings.violations.len(), 1, "{findings}");
    findings.violations[0].text.clone()
}

#[test]
fn a_read_that_misses_an_acknowledged_write_is_caught() {
    let history =
        [set("a", "1", (1, 2)), set("a", "2", (3, 4)), by(2, get("a", Some("1"), (5, 6)))];
    let text = broken(&history);
    assert!(text.contains("could only be 2") && text.contains("SET a 1"), "{text}");
}

#[test]
fn a_read_of_a_write_that_is_lost_later_is_caught() {
    // A dirty read: a client saw a write that had not been committed.
    let history = [
        set("a", "1", (1, 2)),
        unknown(set("a", "2", (3, 4))),
        get("a", Some("2"), (5, 6)),
        get("a", Some("1"), (7, 8)),
    ];
    broken(&history);
}

#[test]
fn a_value_that_was_never_written_is_caught() {
    let text = broken(&[set("a", "1", (1, 2)), get("a", Some("9"), (3, 4))]);
    assert!(text.contains("nobody wrote it"), "{text}");
}

#[test]
fn overlapping_operations_may_go_in_any_order() {
    let history = [
        set("a", "1", (1, 10)),
        set("a", "2", (1, 10)),
        get("a", Some("2"), (2, 5)),
        get("a", Some("1"), (6, 8)),
    ];
    assert!(check_history(&history).holds());
    let back_again = [&history[..], &[get("a", Some("2"), (9, 12))]].concat();
    broken(&back_again);
}

#[test]
fn a_write_without_an_answer_may_happen_late_or_never_but_not_twice() {
    let late = unknown(set("a", "2", (1, 2)));
    let first = set("a", "1", (3, 4));
    let reads = [get("a", Some("1"), (5, 6)), get("a", Some("2"), (7, 8))];
    assert!(check_history(&[late.clone(), first.clone(), reads[0].clone()]).holds());
    assert!(
        check_history(&[late.clone(), first.clone(), reads[0].clone(), reads[1].clone()]).holds()
    );
    let again = [set("a", "3", (9, 10)), get("a", Some("2"), (11, 12))];
    broken(&[vec![late, first], reads.to_vec(), again.to_vec()].concat());
}

#[test]
fn an_increment_that_was_done_twice_is_caught() {
    let add = |span, sum| answered("n", Action::Add(1), span, Reply::Number(sum));
    assert!(check_history(&[add((1, 2), 1), unknown(add((3, 4), 0)), add((5, 6), 3)]).holds());
    broken(&[add((1, 2), 1), add((3, 4), 3)]);
    broken(&[add((1, 2), 1), add((3, 4), 1)]);
}

fn push(value: &str, span: (u64, u64), length: i64) -> Operation {
    answered("q", Action::Push(value.into()), span, Reply::Number(length))
}

fn pop(value: Option<&str>, span: (u64, u64)) -> Operation {
    answered("q", Action::Pop, span, Reply::Value(value.map(str::to_owned)))
}

#[test]
fn a_value_that_is_popped_twice_lost_or_overtaken_is_caught() {
    let start = [push("a", (1, 2), 1), push("b", (3, 4), 2)];
    let then = |more: &[Operation]| [&start[..], more].concat();
    assert!(check_history(&then(&[pop(Some("a"), (5, 9)), pop(Some("b"), (5, 9))])).holds());
    assert!(check_history(&then(&[unknown(pop(None, (5, 0))), pop(Some("b"), (6, 7))])).holds());
    broken(&then(&[pop(Some("a"), (5, 6)), pop(Some("a"), (7, 8))]));
    broken(&then(&[pop(Some("b"), (5, 6))]));
    broken(&then(&[pop(Some("a"), (5, 6)), pop(None, (7, 8))]));
    broken(&then(&[pop(Some("a"), (5, 6)), get("q", Some("a b"), (7, 8))]));
}

#[test]
fn a_member_that_is_added_or_removed_twice_is_caught() {
    let insert = |span, added| answered("s", Action::Insert, span, Reply::Number(added));
    let remove = |span, removed| answered("s", Action::Delete, span, Reply::Number(removed));
    let start = [insert((1, 2), 1), insert((3, 4), 0), remove((5, 6), 1)];
    assert!(check_history(&start).holds());
    broken(&[&start[..], &[remove((7, 8), 1)]].concat());
    broken(&[&start[..], &[insert((7, 8), 0)]].concat());
    broken(&[&start[..], &[get("s", Some("1"), (7, 8))]].concat());
}

#[test]
fn a_deleted_key_that_comes_back_is_caught() {
    let delete = |span, removed| answered("a", Action::Delete, span, Reply::Number(removed));
    let start = [set("a", "1", (1, 2)), delete((3, 4), 1)];
    broken(&[&start[..], &[get("a", Some("1"), (5, 6))]].concat());
    broken(&[&start[..], &[delete((5, 6), 1)]].concat());
    assert!(
        check_history(&[&start[..], &[delete((5, 6), 0), get("a", None, (7, 8))]].concat()).holds()
    );
}

#[test]
fn hundreds_of_writes_without_an_answer_do_not_blow_up_the_search() {
    let mut history = Vec::new();
    for n in 0..3000_u64 {
        let at = n * 10;
        if n % 10 == 0 {
            history.push(unknown(set("a", &format!("u{n}"), (at, 0))));
            history.push(unknown(answered("n", Action::Add(1), (at, 0), Reply::Done)));
        }
        history.push(set("a", &format!("k{n}"), (at + 1, at + 15)));
        history.push(get("a", Some(&format!("k{n}")), (at + 16, at + 18)));
    }
    history.push(get("a", Some("u10"), (40_000, 40_001)));
    history.push(answered("n", Action::Add(1), (40_000, 40_001), Reply::Number(151)));
    assert!(check_history(&history).holds());
    history.push(answered("n", Action::Add(1), (40_002, 40_003), Reply::Number(400)));
    assert_eq!(check_history(&history).violations.len(), 1);
}

#[test]
fn a_queue_is_decided_if_few_of_its_unanswered_operations_took_effect() {
    let mut history = Vec::new();
    for n in 0..5 {
        let actions = [Action::Push(format!("u{n}")), Action::Pop, Action::Rotate];
        history.extend(actions.map(|action| unknown(answered("q", action, (n, 0), Reply::Done))));
    }
    history.push(pop(Some("u3"), (8, 9)));
    for at in (10..1_000).step_by(10) {
        let value = format!("v{at}");
        history.extend([push(&value, (at, at + 1), 1), pop(Some(&value), (at + 2, at + 3))]);
    }
    let limits = Limits { configurations_max: 10_000 };
    assert!(check(&history, limits).holds());
    history.push(pop(Some("u3"), (2_000, 2_001)));
    assert!(!check(&history, limits).holds(), "a value was popped twice");
}

#[test]
fn a_queue_is_decided_if_pops_show_the_order_of_its_unanswered_pushes() {
    let lost = |n: u64| unknown(push(&format!("u{n}"), (n, n), 0));
    let mut history = Vec::from_iter((0..20).map(lost));
    history.push(push("last", (50, 51), 21));
    let popped = |at: u64| pop(Some(&format!("u{}", at * 7 % 20)), (100 + 2 * at, 101 + 2 * at));
    history.extend((0..20).map(popped));
    let limits = Limits { configurations_max: 10_000 };
    assert!(check(&history, limits).holds());
    for wrong in ["u3", "never pushed"] {
        let history = [&history[..], &[pop(Some(wrong), (200, 201))]].concat();
        assert_eq!(check(&history, limits).violations.len(), 1, "{wrong}");
    }
    history.push(pop(Some("last"), (60, 61)));
    assert_eq!(check(&history, limits).violations.len(), 1, "a value has overtaken the others");
}

#[test]
fn a_queue_is_decided_if_a_read_shows_the_order_of_its_unanswered_pushes() {
    let mut history = Vec::from_iter((0..20).map(|n| unknown(push(&format!("u{n}"), (n, n), 0))));
    let mut queue = Vec::from_iter((0..20).map(|at| format!("u{}", at * 7 % 20)));
    history.push(get("q", Some(&queue.join(" ")), (50, 51)));
    let limits = Limits { configurations_max: 10_000 };
    assert!(check(&history, limits).holds());
    queue.swap(3, 4);
    history.push(get("q", Some(&queue.join(" ")), (60, 61)));
    assert!(!check(&history, limits).holds(), "two values have changed places");
}

#[test]
fn each_unanswered_pop_explains_one_missing_value_and_no_more() {
    for lost in 0..8 {
        let pushes = (0..10).zip(1..).map(|(n, len)| push(&n.to_string(), (n, n), len));
        let pops = (0..lost).map(|_| unknown(pop(None, (20, 0))));
        let start: Vec<Operation> = pushes.chain(pops).collect();
        let then = |next: u64| [&start[..], &[pop(Some(&next.to_string()), (30, 31))]].concat();
        assert!(check_history(&then(lost)).holds(), "{lost}");
        broken(&then(lost + 1));
    }
}

#[test]
fn an_abandoned_search_is_reported() {
    let mut history: Vec<Operation> =
        (0..12).map(|n| set("a", &n.to_string(), (n, 1000 + n))).collect();
    history.push(get("a", Some("x"), (500, 2000)));
    let findings = check(&history, Limits { configurations_max: 100 });
    assert!(findings.violations.is_empty() && !findings.holds());
    assert!(findings.undecided[0].contains("key a: 13 operations"), "{findings}");
}

/// One operation of a correct execution: its timing, its action, and whether its reply is lost.
#[derive(Clone, Debug)]
struct Step {
    invoked: u64,
    takes_place_after: u64,
    returned_after: u64,
    choice: u8,
    answer_lost: bool,
    happens: bool,
}

fn steps(len_max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = (0_u64..400, 0_u64..20, 0_u64..20, 0_u8..6, 0_u8..10, any::<bool>());
    let step =
        step.prop_map(|(invoked, takes_place_after, returned_after, choice, lost, happens)| {
            let answer_lost = lost == 0;
            Step { invoked, takes_place_after, returned_after, choice, answer_lost, happens }
        });
    proptest::collection::vec(step, 1..=len_max)
}

/// The data type that a key models.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use {
    Register,
    Counter,
    Queue,
    Member,
}

/// Runs the steps on the sequential model, in the order in which they take effect.
fn execute(steps: &[Step], used_as: Use) -> Vec<Operation> {
    let mut order: Vec<(usize, &Step)> = steps.iter().enumerate().collect();
    order.sort_by_key(|(_, step)| step.invoked + step.takes_place_after);
    let mut value = None;
    let mut history = Vec::new();
    for (index, now) in order {
        let action = match (now.choice, used_as) {
            (0 | 3, Use::Queue) => Action::Pop,
            (1, Use::Queue) => Action::Rotate,
            (4 | 5, Use::Queue) => Action::Push(format!("v{index}")),
            (0, _) => Action::Delete,
            (1 | 2, _) => Action::Get,
            (_, Use::Counter) => Action::Add(i64::from(now.choice)),
            (_, Use::Member) => Action::Insert,
            (3, _) => Action::Append(format!("~{index}")),
            (_, _) => Action::Set(format!("v{index}")),
        };
        let replies = [
            Reply::Done,
            Reply::Value(value.as_deref().map(str::to_owned)),
            Reply::Number(0),
            Reply::Number(1),
        ];
        let number = |v: &Option<std::rc::Rc<str>>| {
            let text = v.as_deref().unwrap_or("");
            Reply::Number(text.parse().unwrap_or(i64::try_from(text.len()).expect("short")))
        };
        let next = step(&value, &action, None).expect("all actions fit");
        let reply = match action {
            Action::Set(_) => replies[0].clone(),
            Action::Get => replies[1].clone(),
            Action::Delete => replies[2 + usize::from(value.is_some())].clone(),
            Action::Add(_) | Action::Append(_) => number(&next),
            Action::Insert => replies[2 + usize::from(value.is_none())].clone(),
            Action::SetIfAbsent(_) | Action::DeleteIfEqual(_) => {
                replies[2 + usize::from(next != value)].clone()
            }
            Action::Push(_) => {
                let values = next.as_deref().unwrap_or("").split(' ').count();
                Reply::Number(i64::try_from(values).expect("few"))
            }
            Action::Pop | Action::Rotate => {
                let first = value.as_deref().and_then(|values| values.split(' ').next());
                Reply::Value(first.map(str::to_owned))
            }
        };
        let at = now.invoked + now.takes_place_after;
        let operation = answered("k", action, (now.invoked, at + now.returned_after), reply);
        let lost = now.answer_lost;
        if !lost || now.happens {
            value = next;
        }
        history.push(if lost { unknown(operation) } else { operation });
    }
    history
}

proptest! {
    #[test]
    fn correct_executions_pass(steps in steps(80), used_as in 0_usize..3) {
        let used_as = [Use::Register, Use::Counter, Use::Member][used_as];
        let findings = check_history(&execute(&steps, used_as));
        prop_assert!(findings.holds(), "{}", findings);
    }

    // Each order of the pushes gives a different list, so the search space is much larger.
    #[test]
    fn correct_queues_pass(mut steps in steps(20), rotates: bool) {
        steps.retain(|step| rotates || step.choice != 1);
        let findings = check_history(&execute(&steps, Use::Queue));
        prop_assert!(findings.holds(), "{}", findings);
    }

    // Proving that no order explains a reply takes an exhaustive search. With many more steps, the
    // search sometimes gives up and reports the key as undecided.
    #[test]
    fn a_stale_read_after_a_correct_execution_is_caught(steps in steps(25)) {
        let mut history = execute(&steps, Use::Register);
        history.push(set("k", "new", (1000, 1001)));
        history.push(set("k", "newer", (1002, 1003)));
        prop_assert!(check_history(&history).holds());
        history.push(get("k", Some("new"), (1004, 1005)));
        prop_assert_eq!(check_history(&history).violations.len(), 1);
    }
}
