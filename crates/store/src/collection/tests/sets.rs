//! Sets in all their forms, the conversions between the forms, and set algebra.

use super::*;
use crate::collection::integers::COUNT_MAX;

type Model = BTreeSet<Vec<u8>>;

/// Members that look like integers, but whose bytes packing would change.
const LOOKALIKES: [&str; 10] = [
    "",
    "-",
    "-0",
    "+1",
    "01",
    "1 ",
    "1.0",
    "9223372036854775808",
    "-9223372036854775809",
    "18446744073709551617",
];

fn add(set: &mut LargeCollection, hasher: &KeyHasher, name: &[u8]) -> bool {
    set.put_field(hasher, Field { name, value: b"", deadline: None })
}

fn numbers(all: impl Iterator<Item = i64>) -> Model {
    all.map(|it| it.to_string().into_bytes()).collect()
}

fn set_of(hasher: &KeyHasher, model: &Model) -> LargeCollection {
    let mut set = LargeCollection::empty(Kind::Set);
    assert!(model.iter().all(|name| add(&mut set, hasher, name)));
    set
}

#[track_caller]
fn assert_members(members: &[Member<'_>], model: &Model) {
    let mut names = Vec::from_iter(members.iter().map(|it| it.to_bytes().into_owned()));
    names.sort();
    assert_eq!(names, Vec::from_iter(model.iter().cloned()));
}

fn check(set: &LargeCollection, hasher: &KeyHasher, model: &Model) {
    let view = set.as_table(hasher, 0).expect("a set");
    let members = walked(|visit| view.members(visit));
    assert_members(&members, model);
    assert!((0..).map_while(|index| view.nth(index)).eq(members.iter().copied()));
    for name in model.iter().map(Vec::as_slice).chain(LOOKALIKES.map(str::as_bytes)) {
        let field = Field { name, value: b"", deadline: None };
        assert_eq!(view.get(name), model.contains(name).then_some(field));
    }
    // The log, snapshots and digests see the same bytes for an element in any form.
    let encode = |name: &[u8]| [&[name.len() as u8 * 2], name, &[0]].concat();
    let encoded = Vec::from_iter(members.iter().map(|it| it.with_bytes(encode)));
    assert_eq!(set.elements(), encoded.concat());
    assert!(set.unpacked_memory() > set.elements().len());
    let half = encoded.len() / 2;
    assert_eq!(walked(|visit| set.walk(half as u64, |it| visit(it.to_vec()))), encoded[half..]);
}

fn member() -> impl Strategy<Value = String> {
    // The limits of each width, including both ends of `i64`.
    let limit = (0u32..8, -1i64..2, any::<bool>()).prop_map(|(bytes, step, is_negative)| {
        let limit = (i64::MAX >> (8 * bytes)).saturating_add(step);
        if is_negative { !limit } else { limit }
    });
    prop_oneof![
        400 => (-128i64..128).prop_map(|it| it.to_string()),
        10 => limit.prop_map(|it| it.to_string()),
        1 => prop::sample::select(&LOOKALIKES[..]).prop_map(String::from),
    ]
}

/// The members of a row, a packed set or a tree. Two such sets are likely to overlap.
fn operand() -> impl Strategy<Value = Model> {
    let count = prop_oneof![1 => 1i64..30, 3 => 30i64..512, 2 => 513i64..3_000];
    (-40i64..40, 1i64..5, count, 0..5).prop_map(|(start, step, count, mixed)| {
        let mut model = numbers((0..count).map(|it| start + it * step));
        model.extend((mixed == 0).then(|| b"01".to_vec()));
        model
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_set_keeps_its_members_when_its_form_changes(
        start in prop_oneof![0i64..60, 480i64..520],
        steps in prop::collection::vec((member(), 0..3), 1..400),
    ) {
        let (hasher, first) = (KeyHasher::new(7), numbers(0..start));
        let shared = set_of(&hasher, &first);
        let (mut set, mut model) = (shared.clone(), first.clone());
        for (name, action) in steps {
            let name = name.into_bytes();
            match action {
                0 => prop_assert_eq!(set.remove_member(&hasher, &name), model.remove(&name)),
                _ => prop_assert_eq!(add(&mut set, &hasher, &name), model.insert(name)),
            }
            prop_assert_eq!(set.len(), model.len() as u64);
        }
        check(&set, &hasher, &model);
        check(&check_rebuilt(&set, &hasher), &hasher, &model);
        check(&shared, &hasher, &first);
    }

    #[test]
    fn sets_of_any_forms_are_combined(
        models in prop::collection::vec(operand(), 1..5),
        limit in 1usize..100,
    ) {
        let hasher = KeyHasher::new(8);
        let sets = Vec::from_iter(models.iter().map(|model| set_of(&hasher, model)));
        let views = Vec::from_iter(sets.iter().filter_map(|set| set.as_table(&hasher, 0)));
        let rules: [fn(Model, &Model) -> Model; 3] = [|a, b| &a & b, |a, b| &a - b, |a, b| &a | b];
        for (operation, rule) in rules.into_iter().enumerate() {
            let run = |limit| {
                let mut all = Vec::new();
                let visit = |member| {
                    all.push(member);
                    if all.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                };
                [intersection, difference, union][operation](&views, visit);
                all
            };
            let expected = models[1..].iter().fold(models[0].clone(), rule);
            assert_members(&run(usize::MAX), &expected);
            prop_assert_eq!(run(limit).len(), expected.len().min(limit));
        }
    }
}

#[test]
fn only_small_sets_of_canonical_integers_are_packed() {
    let (hasher, full) = (KeyHasher::new(9), COUNT_MAX as i64);
    let is_packed = |set: &LargeCollection| set.as_table(&hasher, 0).expect("a set").is_packed();
    for (count, expected) in [(10, false), (100, true), (full, true), (full + 1, false)] {
        let set = set_of(&hasher, &numbers(0..count));
        assert_eq!(is_packed(&set), expected);
        let is_loaded_inline = Content::from_trusted(Kind::Set, &set.elements()).fits_entry();
        assert_eq!(is_loaded_inline, set.as_row().is_some());
    }
    for name in LOOKALIKES {
        let mut model = numbers(0..400);
        let mut set = set_of(&hasher, &model);
        assert!(set.memory() < 1_000);
        assert!(add(&mut set, &hasher, name.as_bytes()) && !is_packed(&set));
        model.insert(name.into());
        check(&set, &hasher, &model);
    }
}

#[test]
fn a_scan_finishes_after_its_tree_was_reloaded_as_a_packed_set() {
    let (hasher, model) = (KeyHasher::new(10), numbers(0..400));
    let mut tree = set_of(&hasher, &model);
    assert!(add(&mut tree, &hasher, b"word") && tree.remove_member(&hasher, b"word"));
    let mut seen = Model::new();
    let mut step = |set: &LargeCollection, cursor| {
        let view = set.as_table(&hasher, 0).expect("a set");
        view.scan(cursor, 10, |field| _ = seen.insert(field.name.to_vec()))
    };
    let cursor = step(&tree, 0);
    assert!(cursor > 0 && step(&check_rebuilt(&tree, &hasher), cursor) == 0);
    assert_eq!(seen, model);
}
