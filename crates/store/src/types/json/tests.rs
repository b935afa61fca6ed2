//! Tests edits against a plain tree, and tests the limits.

use std::ops::ControlFlow;

use proptest::prelude::*;
use trefoil_clock::{Hlc, Lsn, Origin};
use trefoil_json::{Kind, Name, Number, Step, Text, Value};

use super::*;
use crate::Keyspace;
use crate::record::{LogBatch, Stamp};
use crate::txn::tests::{contents, keyspace, records, replay_live, writer};
use crate::txn::{Txn, Writer};
use crate::types::{Elements, Registered};

/// A JSON value as a tree. A scalar is its text.
#[derive(Clone, PartialEq, Debug)]
enum Model {
    Scalar(String),
    Array(Vec<Model>),
    Object(Vec<(Name<'static>, Model)>),
}

impl Model {
    /// Reads a value through all of its methods.
    fn of<'a>(value: impl Value<'a>) -> Model {
        assert_eq!(value.child_count(), value.items().count() + value.members().count());
        assert!(value.item(value.items().count()).is_none());
        let model = match value.kind() {
            Kind::Array => Model::Array(
                (0..value.child_count()).flat_map(|at| value.item(at)).map(Model::of).collect(),
            ),
            Kind::Object => Model::Object(
                (value.members())
                    .flat_map(|(name, _)| Some((value.member(&name)?, name.into_owned())))
                    .map(|(value, name)| (name, Model::of(value)))
                    .collect(),
            ),
            _ => Model::Scalar(value.text().into()),
        };
        assert_eq!(model.text(), value.text());
        model
    }

    fn text(&self) -> String {
        let member =
            |(name, value): &(Name, Model)| format!("\"{}\":{}", name.escaped(), value.text());
        match self {
            Model::Scalar(text) => text.clone(),
            Model::Array(all) => {
                format!("[{}]", Vec::from_iter(all.iter().map(Model::text)).join(","))
            }
            Model::Object(all) => {
                format!("{{{}}}", Vec::from_iter(all.iter().map(member)).join(","))
            }
        }
    }

    fn apply(&mut self, path: &[Step<'_>], change: &Change<'_>) {
        let of = |text: &Text| Model::of(text.value());
        match (self, path, change) {
            (Model::Array(items), [Step::Index(at)], Change::Delete) => _ = items.remove(*at),
            (Model::Array(items), [Step::Index(at), rest @ ..], _) => {
                items[*at].apply(rest, change);
            }
            (Model::Object(members), [Step::Member(name), rest @ ..], _) => {
                match (members.iter().position(|it| it.0 == *name), rest, change) {
                    (Some(at), [], Change::Delete) => _ = members.remove(at),
                    (Some(at), ..) => members[at].1.apply(rest, change),
                    (None, [], Change::Set(it)) => {
                        members.push((name.clone().into_owned(), of(it)));
                    }
                    _ => {}
                }
            }
            (this, [], Change::Set(text)) => *this = of(text),
            (Model::Array(items), [], Change::Insert(at, new)) => {
                items.splice(at..at, new.iter().map(of));
            }
            (Model::Array(items), [], Change::RemoveItems(range)) => _ = items.drain(range.clone()),
            (Model::Array(items), [], Change::Clear) => items.clear(),
            (Model::Object(members), [], Change::Clear) => members.clear(),
            (Model::Scalar(text), [], Change::Append(suffix)) => {
                text.replace_range(text.len() - 1.., &suffix.as_str()[1..]);
            }
            (Model::Scalar(text), [], Change::Increment { sum, .. }) => *text = sum.to_string(),
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn text(json: &str) -> Text {
    Text::parse(json.as_bytes()).expect("valid JSON")
}

/// The steps of a path such as `a.0.b`.
pub(crate) fn steps(path: &str) -> Vec<Step<'_>> {
    let step = |it| str::parse(it).map_or_else(|_| Step::Member(Name::new(it)), Step::Index);
    path.split('.').filter(|it| !it.is_empty()).map(step).collect()
}

/// Takes a random edit from the digits of `seed`, and passes it to `make`. It may store `word`.
pub(crate) fn random_edit(
    root: Option<&Text>,
    mut seed: u64,
    word: &str,
    make: impl FnOnce(JsonEdit<'_>),
) {
    let mut draw = |bound: usize| {
        let digit = seed % bound as u64;
        seed /= bound as u64;
        digit as usize
    };
    let values = [
        r#"{"a":[],"n":0}"#.into(),
        format!(r#"{{"a":[1,"s",{{"b":2}},[3],4,5],"b":{{"a":"{word}","\"":1.5}},"n":1}}"#),
        format!(r#"["{word}",7]"#),
        format!(r#""{word}\n""#),
        "[]".into(),
        "3".into(),
    ];
    let (value, suffix) = (text(&values[draw(6)]), Text::of_string(word));
    let Some(mut node) = root.map(Text::value) else {
        return make(JsonEdit { path: &[], change: Change::Set(&text(&values[draw(2)])) });
    };
    let mut path = Vec::new();
    while node.child_count() > 0 && draw(if path.is_empty() { 8 } else { 2 }) > 0 {
        let at = draw(node.child_count());
        path.push(node.members().nth(at).map_or(Step::Index(at), |(name, _)| Step::Member(name)));
        node = node.at(&path[path.len() - 1..]).expect("a child");
    }
    let (len, items) = (node.child_count(), [suffix.clone(), value.clone()]);
    let change = match (node.kind(), draw(12)) {
        (_, 0) => Change::Set(&value),
        (_, 1) if !path.is_empty() => Change::Delete,
        (Kind::Array | Kind::Object, 2) => Change::Clear,
        (Kind::Object, _) => {
            path.push(Step::Member(Name::new(["a", "b", " c", "\"", ""][draw(5)])));
            Change::Set(&value)
        }
        (Kind::Array, 3..=5) => {
            let start = draw(len + 1);
            Change::RemoveItems(start..len.min(start + 1 + draw(3)))
        }
        (Kind::Array, 6..=8) => Change::Insert(draw(len + 1), &items),
        (Kind::Array, _) => Change::Insert(len, &items[..1]),
        (Kind::String, _) => Change::Append(&suffix),
        (Kind::Null, _) => Change::Set(&value),
        _ => match (node.number().expect("the only other type"), draw(4)) {
            (Number::Integer(it), 1..) => {
                Change::Increment { by: Number::Integer(-2), sum: Number::Integer(it - 2) }
            }
            (it, _) => Change::Increment {
                by: Number::Float(0.5),
                sum: Number::Float(it.to_float() + 0.5),
            },
        },
    };
    make(JsonEdit { path: &path, change });
}

struct Store(Keyspace, Writer);

impl Store {
    fn new(is_merged: bool) -> Store {
        let keyspace = if is_merged { keyspace().with_crdt(Origin(1)) } else { keyspace() };
        Store(keyspace, writer())
    }

    /// Returns the length of the record.
    fn edit(&mut self, path: &[Step<'_>], change: Change<'_>) -> Result<usize, JsonError> {
        let (key, edits) = (self.0.key(b"k"), [JsonEdit { path, change }]);
        let mut txn = Txn::single(&self.0, &mut self.1, 0, &key);
        let plan = txn.plan_json(&key, &edits)?;
        txn.edit_json(&key, &edits, plan);
        Ok(txn.record_len())
    }

    fn json(&mut self) -> Box<dyn Elements> {
        let key = self.0.key(b"k");
        let mut txn = Txn::single(&self.0, &mut self.1, 0, &key);
        txn.peek_elements::<Json>(&key).expect("JSON").expect("it exists").duplicate()
    }
}

fn root(json: &dyn Elements) -> Node<'_> {
    json.downcast::<Json>().and_then(Json::root).expect("a document")
}

proptest! {
    #[test]
    fn edits_change_a_document_as_they_change_a_tree(
        seeds in prop::collection::vec(any::<u64>(), 1..80),
        is_merged: bool,
        padding in prop::sample::select(vec![0, 3_000, 30_000]),
    ) {
        let (mut store, mut model) = (Store::new(is_merged), Model::Scalar("null".into()));
        let first = text(&format!(r#"{{"a":[0,1,2,3,4,5,6,"{}"],"b":{{"c":1}}}}"#, "x".repeat(padding)));
        let mut make = |model: &mut Model, JsonEdit { path, change }: JsonEdit<'_>| {
            model.apply(path, &change);
            store.edit(path, change).expect("the edit is within the limits");
            assert_eq!(Model::of(root(&*store.json())), *model);
        };
        make(&mut model, JsonEdit { path: &[], change: Change::Set(&first) });
        for (at, seed) in seeds.iter().enumerate() {
            let before = text(&model.text());
            random_edit(Some(&before), *seed, &format!("w{at}"), |edit| make(&mut model, edit));
        }

        let Store(follower, mut following) = Store::new(is_merged);
        replay_live(&follower, &mut following, &records(&store.1.log.take(LogBatch::default())));
        prop_assert_eq!(contents(&follower, 0), contents(&store.0, 0));

        let (json, mut copy) = (store.json(), Registered::Json.create());
        let mut pairs = json.to_pairs();
        pairs.sort_by_key(|(name, _)| seeds[0].rotate_left(name.iter().map(|it| u32::from(*it)).sum()));
        pairs.iter().for_each(|(name, value)| copy.put_element(name, value));
        prop_assert_eq!((copy.to_pairs(), copy.memory()), (json.to_pairs(), json.memory()));
        prop_assert_eq!(Model::of(root(&*copy)), model);
        for (skip, (expected, _)) in json.to_pairs().iter().enumerate() {
            let mut first = Vec::new();
            json.walk(skip as u64, &mut |name, _| { name.clone_into(&mut first); ControlFlow::Break(()) });
            prop_assert_eq!(&first, expected);
        }
        prop_assert!(pairs.iter().all(|(name, _)| copy.remove_element(name)));
        prop_assert_eq!(copy.memory(), Registered::Json.create().memory());
    }

    /// Elements of other documents stand for concurrent writes, and changed bytes for damage.
    #[test]
    fn any_valid_elements_give_valid_json(
        seeds in prop::collection::vec(any::<u64>(), 1..40),
        damage in prop::collection::vec((any::<usize>(), any::<usize>(), 0u8..9), 0..40),
    ) {
        let (mut store, mut pairs) = (Store::new(true), Vec::new());
        for (at, seed) in seeds.iter().enumerate() {
            let before = (at > 0).then(|| Text::of_value(root(&*store.json())));
            random_edit(before.as_ref(), *seed, "w", |it| _ = store.edit(it.path, it.change));
            pairs.extend(store.json().to_pairs());
        }
        for (pair, at, byte) in damage {
            let (mut name, mut value) = pairs[pair % pairs.len()].clone();
            let bytes = if at % 3 == 0 { &mut value } else { &mut name };
            let at = at % bytes.len();
            bytes[at] = byte;
            pairs.push((name, value));
        }
        let mut json = Registered::Json.create();
        for (name, value) in pairs.iter().filter(|it| Registered::Json.is_element(&it.0, &it.1)) {
            json.put_element(name, value);
            json.hidden(name, &mut |name, _| assert!(json.value_of(name).is_some()));
        }
        let shown = Text::of_value(root(&*json));
        prop_assert_eq!(&text(shown.as_str()), &shown);
        random_edit(Some(&shown), seeds[0], "w", |edit| {
            json.downcast::<Json>().expect("JSON").operations(&edit, true, None);
        });
    }
}

fn users(count: usize) -> Text {
    let users = (0..count).map(|at| format!(r#"{{"id":{at},"name":"user number {at}"}}"#));
    text(&format!(r#"{{"users":[{}]}}"#, Vec::from_iter(users).join(",")))
}

#[test]
fn one_field_of_a_large_document_logs_little() {
    for is_merged in [false, true] {
        let (mut store, whole) = (Store::new(is_merged), users(30_000));
        assert!(store.edit(&[], Change::Set(&whole)).expect("it fits") > 1 << 20);
        let (by, name) = (Number::Integer(1), text(r#""Ann""#));
        for (path, change) in [
            ("users.20000.name", Change::Set(&name)),
            ("users.20001.name", Change::Append(&name)),
            ("users.0.id", Change::Increment { by, sum: by }),
            ("users", Change::Insert(7, std::slice::from_ref(&name))),
            ("users.9", Change::Delete),
        ] {
            assert!(store.edit(&steps(path), change).expect("it fits") < 200, "{path}");
        }
    }
}

#[test]
fn a_single_leader_keeps_memory_near_the_length_of_the_text() {
    let mut store = Store::new(false);
    store.edit(&[], Change::Set(&users(30))).expect("it fits");
    let (path, item) = (steps("users"), [text(r#""an item""#)]);
    for at in 0..6_000 {
        let change = if at < 3_000 { Change::Insert(at, &item) } else { Change::RemoveItems(0..1) };
        store.edit(&path, change).expect("it fits");
        let json = store.json();
        assert!(json.memory() < root(&*json).text().len() * 9 / 4, "{at}");
    }
}

#[test]
fn a_queue_leaves_nothing_behind_in_the_merging_modes() {
    let mut store = Store::new(true);
    store.edit(&[], Change::Set(&text("[]"))).expect("it fits");
    let empty = store.json().memory();
    for _ in 0..100 {
        store.edit(&[], Change::Insert(0, &[text("[]")])).expect("it fits");
        store.edit(&steps("0"), Change::Insert(0, &[text("1")])).expect("it fits");
        store.edit(&[], Change::RemoveItems(0..1)).expect("it fits");
    }
    assert_eq!(store.json().memory(), empty);
}

#[test]
fn edits_beyond_the_limits_are_refused() {
    let nested = |depth| text(&("[".repeat(depth) + &"]".repeat(depth)));
    for mut store in [false, true].map(Store::new) {
        store.edit(&[], Change::Set(&nested(128))).expect("it fits");
        let inner = vec![Step::Index(0); 127];
        assert_eq!(store.edit(&inner, Change::Set(&nested(2))), Err(JsonError::TooDeep));
        assert_eq!(store.edit(&inner, Change::Insert(0, &[nested(1)])), Err(JsonError::TooDeep));
        store.edit(&inner, Change::Insert(0, &[text(r#""s""#)])).expect("a scalar fits");
        let deepest = vec![Step::Index(0); 128];
        store.edit(&deepest, Change::Append(&text(r#""t""#))).expect("a suffix fits");
        let json = store.json();
        assert!(json.to_pairs().iter().all(|it| Registered::Json.is_element(&it.0, &it.1)));
        assert_eq!(root(&*json).text().trim_matches(['[', ']']), r#""st""#);
    }
    let (mut store, half) = (Store::new(false), [Text::of_string(&"x".repeat(BYTES_MAX / 2))]);
    store.edit(&[], Change::Set(&text("[]"))).expect("it fits");
    store.edit(&[], Change::Insert(0, &half)).expect("it fits");
    assert_eq!(store.edit(&[], Change::Insert(0, &half)), Err(JsonError::TooLarge));
    let (first, zero, key) = (steps("0"), text("0"), store.0.key(b"k"));
    let mut edits = vec![JsonEdit { path: &first, change: Change::Set(&zero) }; 3];
    edits.extend([0, 0].map(|at| JsonEdit { path: &[], change: Change::Insert(at, &half) }));
    let plan = Txn::single(&store.0, &mut store.1, 0, &key).plan_json(&key, &edits);
    assert_eq!(plan.err(), Some(JsonError::TooLarge), "a value is removed only once");
    store.edit(&steps("0"), Change::Set(&half[0])).expect("it takes the place of as much");
}

#[test]
fn the_paths_of_edits_are_limited_and_counted() {
    let (mut store, name) = (Store::new(true), "n".repeat(1 << 20));
    store.edit(&[], Change::Set(&text(&format!(r#"{{"{name}":[]}}"#)))).expect("it fits");
    let items = vec![text("0"); 100];
    let mut append = || store.edit(&steps(&name), Change::Insert(0, &items)).map(drop);
    assert_eq!([append(), append(), append()], [Ok(()), Ok(()), Err(JsonError::TooLarge)]);
    assert!(store.json().memory() > 200 << 20);
    store.edit(&[], Change::Set(&text("0"))).expect("a document can always be replaced");
}

/// These bytes are in users' files.
#[test]
fn the_elements_have_a_fixed_encoding() {
    let mut store = Store::new(true);
    // The document has no stored digest, so edits name it by the digest of its text.
    let document = b"\x0f\0\x07\x01k\x17\x06\x01\0\x13\0\0{\"a\":[1,2],\"n\":1}";
    let stamp = Stamp { lsn: Lsn(1), hlc: Hlc(65_536_000_000) };
    replay_live(&store.0, &mut writer(), &[(stamp, document.to_vec())]);
    let by = Number::Float(0.5);
    store.edit(&steps("a.1"), Change::Delete).expect("it fits");
    store.edit(&steps("b"), Change::Set(&text("true"))).expect("it fits");
    store.edit(&steps("n"), Change::Increment { by, sum: by }).expect("it fits");
    let pairs = store.json().to_pairs();
    let lines = pairs.iter().map(|it| format!("{} {}", it.0.escape_ascii(), it.1.escape_ascii()));
    let root = r"\x03\xe6Y)\t\xcdW\xb5\xae";
    let expected = [
        r#"\x00 \x00\x00{\"a\":[1,2],\"n\":1}"#.to_owned(),
        format!(r"{root}\x01a\x04\x05\x00\x00\x00\x01\xff\x01 \x00\x01"),
        format!(r"{root}\x01b\x00 \x01\x00\x01)v\x0bu\x12\xd5\xbb@true"),
        format!(r"{root}\x01n\x06\x01f\x00 0.5"),
    ];
    assert_eq!(Vec::from_iter(lines), expected);
}

#[test]
fn a_merged_value_stores_its_digest() {
    let (mut store, json) = (Store::new(true), r#"{"a":[1,2],"n":1}"#);
    store.edit(&[], Change::Set(&text(json))).expect("it fits");
    store.edit(&steps("n"), Change::Delete).expect("it fits");
    let digest = &0x03b6_8625_e200_a8d7_u64.to_le_bytes()[..];
    let expected = [
        (vec![0], [&[0, 0, 1], digest, json.as_bytes()].concat()),
        ([&[3], digest, b"\x01n\x01"].concat(), vec![0, 1]),
    ];
    assert_eq!(store.json().to_pairs(), expected);
}
