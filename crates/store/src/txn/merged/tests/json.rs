//! JSON documents under concurrent writes (P21).

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use trefoil_json::{Number, Text};

use super::conflicts::log;
use super::histories::{
    Step, check_convergence, check_convergence_after, command, go_through, steps, take_step,
};
use super::*;
use crate::crdt::{Resolver, Siblings};
use crate::types::Elements;
use crate::types::json::tests::{random_edit, steps as path_of, text};
use crate::types::json::{Change, Json, JsonEdit};

#[derive(Clone, Copy, Debug)]
pub(super) enum JsonCommand {
    /// An edit that depends on this seed and on the document.
    Random(u64),
    Set(&'static str, &'static str),
    Remove(&'static str),
    Push(&'static str, &'static str),
    Prepend(&'static str, &'static str),
    Extend(&'static str, &'static str),
    Add(&'static str, Number),
    Clear(&'static str),
    /// Sets the root if the key is missing, and inserts items one by one in the middle of `a`.
    CreateAndInsert(&'static str, usize),
}

use JsonCommand::*;

fn read(txn: &mut Txn<'_>, key: &Key<'_>) -> Result<Option<Text>, WrongType> {
    Ok(txn.peek_elements::<Json>(key)?.map(|it| Text::of_value(it.root().expect("a root"))))
}

fn word(seed: u64) -> String {
    format!("<{seed:x}>")
}

pub(super) fn run(txn: &mut Txn<'_>, key: &Key<'_>, command: JsonCommand) -> Result<(), WrongType> {
    let before = read(txn, key)?;
    let mut make = |edit: JsonEdit<'_>| {
        let plan = txn.plan_json(key, std::slice::from_ref(&edit)).expect("it fits");
        txn.edit_json(key, &[edit], plan);
    };
    let null = [text("null")];
    let mut at = |path, change| make(JsonEdit { path: &path_of(path), change });
    let value = match command {
        Set(_, it) | Push(_, it) | Prepend(_, it) | Extend(_, it) | CreateAndInsert(it, _) => {
            [text(it)]
        }
        _ => null.clone(),
    };
    match command {
        Random(seed) => random_edit(before.as_ref(), seed, &word(seed), make),
        Set(path, _) => at(path, Change::Set(&value[0])),
        Remove(path) => at(path, Change::Delete),
        Push(path, _) => at(path, Change::Insert(usize::MAX, &value)),
        Prepend(path, _) => at(path, Change::Insert(0, &value)),
        Extend(path, _) => at(path, Change::Append(&value[0])),
        Add(path, by) => at(path, Change::Increment { by, sum: by }),
        Clear(path) => at(path, Change::Clear),
        CreateAndInsert(_, count) => {
            if before.is_none() {
                at("", Change::Set(&value[0]));
            }
            let len = before.as_ref().map_or(0, |it| it.as_str().matches("null").count());
            (len..len + count).for_each(|len| at("a", Change::Insert(len / 2, &null)));
        }
    }
    Ok(())
}

/// The document of a region, or an empty string.
pub(super) fn shown(region: &mut Region, name: &[u8]) -> String {
    let key = region.keyspace.key(name);
    let mut txn = Txn::single(&region.keyspace, &mut region.writer, 0, &key);
    read(&mut txn, &key).ok().flatten().map(|it| it.as_str().to_owned()).unwrap_or_default()
}

pub(super) fn all(commands: &[JsonCommand]) -> Vec<Command> {
    commands.iter().copied().map(Command::Json).collect()
}

pub(super) const START: &str = r#"{"n":1,"s":"a","l":[1,2],"o":{"x":1}}"#;

/// Runs two lists of commands concurrently on [`START`]. The second is later.
pub(super) fn concurrently(first: &[Command], second: &[Command], is_stable: bool) -> Vec<Region> {
    let mut regions = regions();
    regions[0].run(b"k", &all(&[Set("", START)]));
    deliver_all(&mut regions);
    (0..3).filter(|_| is_stable).for_each(|_| compact(&mut regions));
    for (at, commands) in [first, second].into_iter().enumerate() {
        regions[at].writer.now_ms += 1 + at as u64;
        commands.iter().for_each(|command| regions[at].run(b"k", &[*command]));
    }
    deliver_all(&mut regions);
    regions
}

fn check(first: &[JsonCommand], second: &[JsonCommand], [old, new]: [&str; 2], lost: &[&str]) {
    for is_stable in [false, true] {
        for region in &mut concurrently(&all(first), &all(second), is_stable) {
            region.contents();
            assert_eq!(shown(region, b"k"), START.replacen(old, new, 1), "{first:?}, {second:?}");
            let log: BTreeSet<_> = log(region).iter().map(|it| it.replace('\\', "")).collect();
            assert_eq!(Vec::from_iter(log), lost, "{first:?}, {second:?}");
        }
    }
}

#[test]
fn concurrent_edits_merge_by_path() {
    let (one, half) = (Number::Integer(1), Number::Float(0.5));
    check(&[Set("o.x", "2")], &[Set("o.y", "3")], [r#""x":1"#, r#""x":2,"y":3"#], &[]);
    check(&[Set("o.x", "2")], &[Set("o.x", "3")], [r#""x":1"#, r#""x":3"#], &["$.o.x=2"]);
    check(&[Set("o.x", "2")], &[Remove("o.x")], [r#""x":1"#, r#""x":2"#], &[]);
    check(&[Add("n", one), Add("n", one)], &[Add("n", one)], [":1", ":4"], &[]);
    check(&[Add("n", half)], &[Add("n", half), Add("n", one)], [":1", ":3.0"], &[]);
    check(&[Add("n", one)], &[Add("n", one), Set("n", "10")], [":1", ":11"], &[]);
    check(&[Extend("s", r#""b""#)], &[Extend("s", r#""c""#)], [r#""a""#, r#""abc""#], &[]);
    check(&[Push("l", "3")], &[Push("l", "4"), Prepend("l", "0")], ["1,2", "0,1,2,3,4"], &[]);
    check(&[Remove("l.0")], &[Set("l.1", "5")], ["1,2", "5"], &[]);
    check(&[Remove("l.0")], &[Remove("l.0")], ["1,2", "2"], &[]);
    check(&[Push("l", "3")], &[Clear("l")], ["1,2", "3"], &[]);
    check(&[Set("o.y", "2")], &[Clear("o")], [r#""x":1"#, r#""y":2"#], &[]);
    let create = |item| [Set("o.y", "[]"), Push("o.y", item)];
    check(&create("7"), &create("8"), [r#""x":1"#, r#""x":1,"y":[7,8]"#], &[]);
}

/// One value with its members in different orders.
const ORDERS: [&str; 3] = [
    r#"{"a":[],"b":[{"x":1,"y":2}]}"#,
    r#"{"b":[{"x":1,"y":2}],"a":[]}"#,
    r#"{"a":[],"b":[{"y":2,"x":1}]}"#,
];

#[test]
fn values_that_differ_in_member_order_share_their_edits() {
    for (path, list, old) in [("", "a", START), ("o", "o.a", r#"{"x":1}"#)] {
        for later in ORDERS {
            let first = [Set(path, ORDERS[0]), Push(list, "7")];
            let second = [Set(path, later), Push(list, "8")];
            check(&first, &second, [old, &later.replace("[]", "[7,8]")], &[]);
            let mut regions = concurrently(&all(&first), &all(&second), true);
            (0..3).for_each(|_| compact(&mut regions));
            assert!(regions.iter().all(|it| it.keyspace.unsettled() == 0));
        }
    }
}

#[test]
fn a_stored_value_without_a_digest_keeps_stored_and_new_edits() {
    let mut regions = frozen::reopen(frozen::JSON_WITHOUT_DIGEST);
    assert!(deliver(&mut regions, 0, 2));
    regions.iter_mut().for_each(|region| region.run(b"k\0", &all(&[Push("a", "1")])));
    deliver_all(&mut regions);
    let expected = ORDERS[1].replace("[]", "[1,1,1,1,1]");
    assert_eq!([0, 1, 2].map(|at| shown(&mut regions[at], b"k\0")), [&*expected; 3]);
}

#[test]
fn edits_below_a_replaced_or_deleted_value_are_logged() {
    let (one, object) = (Number::Integer(1), r#"{"x":1}"#);
    check(&[Set("o.y", "2")], &[Set("o", "{}")], [object, "{}"], &["$.o.y=2"]);
    check(&[Set("o", "{}")], &[Set("o.y", "2")], [object, "{}"], &["$.o.y=2"]);
    check(&[Remove("l")], &[Push("l", "3")], [r#""l":[1,2],"#, ""], &["$.l[+]=3"]);
    check(&[Remove("n")], &[Add("n", one)], [r#""n":1,"#, ""], &["$.n=1"]);
    check(&[Set("n", "null")], &[Add("n", one)], [":1", ":null"], &["$.n=1"]);
    check(&[Set("", "[]")], &[Set("l.1", "5")], [START, "[]"], &["$.l[1]=5"]);
    let (first, lost) = ([Set("o", "[]"), Push("o", "1")], ["$.o=[]", "$.o[+]=1"]);
    check(&first, &[Set("o", "7")], [object, "7"], &lost);
}

#[test]
fn a_deleted_document_stays_deleted_and_each_edit_is_logged_once() {
    let edits = all(&[Push("l", "3"); 100]);
    for region in concurrently(&[Command::Delete], &edits, true) {
        assert_eq!((region.contents(), log(&region).len()), (Vec::new(), 100));
    }
}

#[test]
fn the_next_edit_removes_hidden_ones_everywhere() {
    let mut regions = concurrently(&all(&[Set("o.y", "2")]), &all(&[Set("o", "{}")]), false);
    regions[2].run(b"k", &all(&[Set("n", "5")]));
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    for Region { keyspace, writer, .. } in &mut regions {
        let key = keyspace.key(b"k");
        let mut txn = Txn::single(keyspace, writer, 0, &key);
        let count = txn.peek_elements::<Json>(&key).expect("JSON").map(Json::element_count);
        drop(txn);
        assert_eq!((count, keyspace.unsettled()), (Some(3), 0));
    }
}

#[test]
fn equal_members_with_different_ranks_leave_no_metadata() {
    let (first, second) = (all(&[Set("y", "1"), Set("z", "2")]), all(&[Set("z", "2")]));
    let mut regions = concurrently(&first, &second, true);
    (0..3).for_each(|_| compact(&mut regions));
    assert!(regions.iter().all(|it| log(it).is_empty() && it.keyspace.unsettled() == 0));
}

#[test]
fn compaction_keeps_an_unstable_counter_that_another_type_hides() {
    let mut regions = concurrently(&[], &[], true);
    regions[0].run(b"k", &[Command::Delete]);
    regions[0].run(b"k", &[Command::Set(1)]);
    regions[1].run(b"k", &all(&[Add("n", Number::Integer(1))]));
    regions[2].writer.now_ms += 9;
    regions[2].run(b"k", &all(&[Set("", START)]));
    assert!(deliver(&mut regions, 1, 0));
    let keyspace = &regions[0].keyspace;
    let mut keys = keyspace.crdt().expect("a region").keys(0, keyspace.key(b"k").stripe());
    keys.known.update(b"k", |dots| dots.compact(&VersionVector::default()));
    drop(keys);
    deliver_all(&mut regions);
    let expected = START.replacen(":1", ":2", 1);
    assert_eq!([0, 1, 2].map(|at| shown(&mut regions[at], b"k")), [&*expected; 3]);
}

/// Returns its source.
struct Constant(Vec<u8>);

impl Resolver for Constant {
    fn decide(&self, siblings: &Siblings<'_>) -> Option<Vec<u8>> {
        let values: Vec<_> = siblings.writes.iter().map(|write| &*write.value).collect();
        assert_eq!((siblings.name, values), (&b"$.o"[..], vec![&b"[]"[..], b"7"]));
        Some(self.0.clone())
    }
}

#[test]
fn a_handler_chooses_among_values_and_their_edits_follow() {
    let first = all(&[Set("o", "[]"), Push("o", "1")]);
    let mut region = concurrently(&first, &all(&[Set("o", "7")]), true).remove(0);
    let compile = Box::new(|source: &[u8]| Arc::new(Constant(source.into())) as _);
    region.keyspace = region.keyspace.with_handlers(compile);
    for (source, expected) in [("[ ]", "[1]"), ("not JSON", "7"), ("true", "true")] {
        set_handler(&region.keyspace, &mut region.writer, (b"h", source.as_bytes()), None);
        assert_eq!(shown(&mut region, b"k"), START.replace(r#"{"x":1}"#, expected));
    }
}

#[test]
fn resolving_to_a_hidden_sibling_brings_its_edits_back() {
    let first = all(&[Set("o", "[]"), Push("o", "1")]);
    let mut regions = concurrently(&first, &all(&[Set("o", "7")]), true);
    let Region { keyspace, writer, .. } = &mut regions[2];
    let key = keyspace.key(b"k");
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    assert!(!txn.resolve_element(&key, b"$.n", b"1") && !txn.resolve_element(&key, b"$.o", b"["));
    assert!(txn.resolve_element(&key, b"$.o", b"[]") && txn.siblings(&key).is_empty());
    txn.commit();
    regions[2].publish();
    deliver_all(&mut regions);
    let expected = START.replace(r#"{"x":1}"#, "[1]");
    assert_eq!([0, 1, 2].map(|at| shown(&mut regions[at], b"k")), [&*expected; 3]);
}

pub(super) fn random() -> impl Strategy<Value = Command> {
    any::<u64>().prop_map(|seed| Command::Json(Random(seed)))
}

fn words(text: &str) -> BTreeSet<String> {
    let starts = text.split('<').skip(1);
    starts.filter_map(|rest| Some(rest.split_once('>')?.0.to_owned())).collect()
}

fn create_and_insert() -> impl Strategy<Value = Command> {
    (0..ORDERS.len(), 0usize..6)
        .prop_map(|(at, count)| Command::Json(CreateAndInsert(ORDERS[at], count)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn nested_inserts_into_equal_values_all_survive(steps in steps(create_and_insert())) {
        let mut expected = 0;
        for step in &steps {
            let Step::Run(_, 0, commands) = step else { continue };
            for command in commands {
                let Command::Json(CreateAndInsert(_, count)) = command else { continue };
                expected += count;
            }
        }
        let mut regions = go_through(&steps, true);
        prop_assert_eq!(shown(&mut regions[0], b"k\0").matches("null").count(), expected);
        for region in &regions {
            prop_assert_eq!(region.contents(), regions[0].contents());
            prop_assert!(log(region).is_empty());
        }
    }

    #[test]
    fn stored_documents_without_digests_converge_with_new_ones(
        steps in steps(prop_oneof![4 => create_and_insert(), 4 => random(), 1 => Just(Command::Delete)]),
    ) {
        check_convergence_after(frozen::JSON_WITHOUT_DIGEST, &steps)?;
    }
}

proptest! {
    #[test]
    fn documents_converge(
        steps in steps(prop_oneof![30 => random(), 2 => Just(Command::Delete), 3 => command()]),
    ) {
        check_convergence(&steps)?;
    }

    #[test]
    fn every_value_is_visible_or_logged_unless_a_client_removed_it(
        steps in steps(prop_oneof![30 => random(), 1 => Just(Command::Delete)]),
    ) {
        let (mut regions, mut expected, mut removed) = (regions(), BTreeSet::new(), BTreeSet::new());
        for step in &steps {
            let Step::Run(at, _, commands) = step else {
                take_step(&mut regions, step);
                continue;
            };
            for command in commands {
                let before = words(&shown(&mut regions[*at], b"k"));
                regions[*at].run(b"k", &[*command]);
                let after = words(&shown(&mut regions[*at], b"k"));
                removed.extend(before.difference(&after).cloned());
                expected.extend(after);
            }
        }
        take_step(&mut regions, &Step::CatchUp);
        removed.extend(words(&shown(&mut regions[0], b"k")));
        for region in &regions {
            let conflicts = region.keyspace.conflicts().expect("a region");
            let lost = conflicts.newest().map(|it| String::from_utf8_lossy(&it.lost.value));
            removed.extend(lost.flat_map(|it| words(&it)));
        }
        prop_assert_eq!(expected.difference(&removed).next(), None);
    }
}
