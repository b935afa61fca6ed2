//! Tests collections against simple models, from a single row to trees of several levels.

mod long_members;
mod sets;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use proptest::prelude::*;

use super::*;
use crate::{KeyHasher, Kind};

/// A value of length `len`, which determines how soon rows are split.
fn text(seed: u32, len: usize) -> Vec<u8> {
    format!("{seed:0len$}").into_bytes()
}

fn walked<T>(walk: impl FnOnce(&mut dyn FnMut(T) -> ControlFlow<()>)) -> Vec<T> {
    let mut all = Vec::new();
    walk(&mut |item| {
        all.push(item);
        ControlFlow::Continue(())
    });
    all
}

/// Rebuilds a collection from its rows, and checks that the length is the same.
fn check_rebuilt(large: &LargeCollection, hasher: &KeyHasher) -> LargeCollection {
    let mut elements = Vec::new();
    large.for_each_row(|row| elements.extend_from_slice(row));
    let content = Content::new(large.kind(), &elements).expect("rows hold whole elements");
    let mut rebuilt = LargeCollection::empty(large.kind());
    rebuilt.extend(hasher, content);
    assert_eq!(rebuilt.len(), large.len());
    rebuilt
}

#[derive(Clone, Debug)]
enum ListStep {
    Push(u32, usize),
    PushFront(u32, usize),
    Insert(u16, u32, usize),
    Replace(u16, u32, usize),
    Remove(u16, u16),
}

fn list_step() -> impl Strategy<Value = ListStep> {
    let len = || prop_oneof![20 => 1usize..40, 1 => 600usize..2_000];
    prop_oneof![
        5 => (any::<u32>(), len()).prop_map(|(v, l)| ListStep::Push(v, l)),
        5 => (any::<u32>(), len()).prop_map(|(v, l)| ListStep::PushFront(v, l)),
        5 => (any::<u16>(), any::<u32>(), len()).prop_map(|(i, v, l)| ListStep::Insert(i, v, l)),
        3 => (any::<u16>(), any::<u32>(), len()).prop_map(|(i, v, l)| ListStep::Replace(i, v, l)),
        4 => (any::<u16>(), 1u16..12).prop_map(|(i, n)| ListStep::Remove(i, n)),
        1 => (any::<u16>(), 64u16..3_000).prop_map(|(i, n)| ListStep::Remove(i, n)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_list_behaves_like_a_sequence_of_values(
        start in prop_oneof![Just(0u32), Just(5_000u32)],
        steps in prop::collection::vec(list_step(), 1..400),
    ) {
        let hasher = KeyHasher::new(1);
        let mut model: Vec<Vec<u8>> = (0..start).map(|i| text(i, 9)).collect();
        let mut list = LargeCollection::empty(Kind::List);
        model.iter().for_each(|value| list.insert(u64::MAX, value));
        let shared = list.clone();
        for step in &steps {
            let at = |i: u16| usize::from(i) * (model.len() + 1) / 65_536;
            match *step {
                ListStep::Push(v, len) => {
                    list.insert(u64::MAX, &text(v, len));
                    model.push(text(v, len));
                }
                ListStep::PushFront(v, len) => {
                    list.insert(0, &text(v, len));
                    model.insert(0, text(v, len));
                }
                ListStep::Insert(i, v, len) => {
                    let at = at(i);
                    list.insert(at as u64, &text(v, len));
                    model.insert(at, text(v, len));
                }
                ListStep::Replace(i, v, len) => {
                    let at = at(i);
                    list.replace(at as u64, &text(v, len));
                    if let Some(value) = model.get_mut(at) {
                        *value = text(v, len);
                    }
                }
                ListStep::Remove(i, count) => {
                    let at = at(i);
                    list.remove_range(at as u64, u64::from(count));
                    model.drain(at..(at + usize::from(count)).min(model.len()));
                }
            }
            prop_assert_eq!(list.len(), model.len() as u64);
        }
        let view = list.as_list().expect("a list");
        prop_assert_eq!(walked(|visit| view.walk(Direction::Forward, 0, visit)), &model[..]);
        for index in (0..model.len()).step_by(97) {
            prop_assert_eq!(view.get(index as u64), Some(&model[index][..]));
            let back = walked(|visit| view.walk(Direction::Backward, index as u64, visit));
            prop_assert!(back.into_iter().eq(model.iter().rev().skip(index)));
        }
        prop_assert_eq!(view.get(model.len() as u64), None);
        let rebuilt = check_rebuilt(&list, &hasher);
        let view = rebuilt.as_list().expect("a list");
        prop_assert_eq!(walked(|visit| view.walk(Direction::Forward, 0, visit)), model);
        // A clone taken at the start still has the original content.
        prop_assert_eq!(shared.len(), u64::from(start));
        let view = shared.as_list().expect("a list");
        let before = walked(|visit| view.walk(Direction::Forward, 0, visit));
        prop_assert!(before.into_iter().eq((0..start).map(|i| text(i, 9))));
    }

    #[test]
    fn a_hash_has_each_field_once(
        steps in prop::collection::vec((0u32..3_000, any::<u8>(), 1usize..50), 1..6_000),
    ) {
        let hasher = KeyHasher::new(2);
        let (mut model, mut hash) = (BTreeMap::new(), LargeCollection::empty(Kind::Hash));
        for &(name, action, len) in &steps {
            let (name, value) = (text(name, 6), text(u32::from(action), len));
            if action < 90 {
                prop_assert_eq!(hash.remove_member(&hasher, &name), model.remove(&name).is_some());
            } else {
                let deadline = (action < 120).then_some(u64::from(action));
                let field = Field { name: &name, value: &value, deadline };
                let is_new = hash.put_field(&hasher, field);
                prop_assert_eq!(is_new, model.insert(name, (value, deadline)).is_none());
            }
        }
        prop_assert_eq!(hash.len(), model.len() as u64);
        for hash in [&hash, &check_rebuilt(&hash, &hasher)] {
            let view = hash.as_table(&hasher, 0).expect("a hash");
            for (name, (value, deadline)) in &model {
                let field = Field { name, value, deadline: *deadline };
                prop_assert_eq!(view.get(name), Some(field));
            }
            prop_assert_eq!(view.get(b"another"), None);
            let mut names: Vec<_> = walked(|visit| view.members(visit)).iter().map(|it| it.to_bytes()).collect();
            prop_assert_eq!(view.nth(names.len() as u64 / 2).map(Member::to_bytes), names.get(names.len() / 2).cloned());
            names.sort_unstable();
            prop_assert!(names.iter().eq(model.keys()));
            let deadlines = || model.values().filter_map(|(_, deadline)| *deadline);
            prop_assert_eq!(hash.soonest(), deadlines().min());
            for now_ms in [90, 100, 119] {
                let expired = deadlines().filter(|deadline| *deadline <= now_ms).count();
                prop_assert_eq!(hash.expired(now_ms, usize::MAX).len(), expired);
                let view = view.at(now_ms);
                let left = walked(|visit| view.members(visit));
                prop_assert_eq!((left.len(), view.len()), (model.len() - expired, left.len() as u64));
                let indexes: Vec<u64> = (0..view.len()).rev().step_by(7).collect();
                let names = indexes.iter().map(|&index| left[index as usize]);
                let picked: Vec<_> = names.map(|it| (it, &model[&*it.to_bytes()].0[..])).collect();
                prop_assert_eq!(view.all_at(&indexes), picked);
            }
        }
    }

    #[test]
    fn a_sorted_set_is_in_the_order_of_its_scores(
        steps in prop::collection::vec((0u32..2_000, any::<u8>(), 0u8..20), 1..6_000),
    ) {
        let hasher = KeyHasher::new(3);
        let score = |value: u8| Score::new(f64::from(value) - 7.5).expect("a number");
        let (mut scores, mut model) = (BTreeMap::new(), BTreeSet::new());
        let mut sorted = LargeCollection::empty(Kind::SortedSet);
        for &(member, action, value) in &steps {
            let member = text(member, 1 + usize::from(value) / 4 + 5);
            let before = scores.get(&member).copied();
            if action < 90 {
                prop_assert_eq!(sorted.remove_member(&hasher, &member), before.is_some());
                scores.remove(&member);
            } else {
                let expected = match before {
                    None => Placed::Added,
                    Some(known) if known == score(value) => Placed::Unchanged,
                    Some(_) => Placed::Moved,
                };
                prop_assert_eq!(sorted.put_score(&hasher, score(value), &member), expected);
                scores.insert(member.clone(), score(value));
                model.insert((score(value), member.clone()));
            }
            if let Some(known) = before.filter(|known| scores.get(&member) != Some(known)) {
                model.remove(&(known, member));
            }
        }
        for sorted in [&sorted, &check_rebuilt(&sorted, &hasher)] {
            let view = sorted.as_sorted(&hasher).expect("a sorted set");
            let all = walked(|visit| view.walk(Direction::Forward, 0, visit));
            prop_assert!(all.iter().map(|r| (r.score, r.member.to_vec())).eq(model.iter().cloned()));
            for (rank, ranked) in all.iter().enumerate().step_by(31) {
                prop_assert_eq!(view.score(ranked.member), Some(ranked.score));
                prop_assert_eq!(view.rank(ranked.score, ranked.member), rank as u64);
                prop_assert_eq!(view.nth(rank as u64), Some(*ranked));
            }
            for bound in (0..20).map(score) {
                let before = model.iter().filter(|(score, _)| *score < bound).count();
                prop_assert_eq!(view.count_while(|ranked| ranked.score < bound), before as u64);
            }
        }
    }

    /// Long members get one row each, so a few of them produce three levels. Branches are emptied,
    /// merged and refilled, and the members at their boundaries must still be found.
    #[test]
    fn members_are_found_after_branches_merge(
        waves in prop::collection::vec((0u32..900, 0u32..400), 2..30),
    ) {
        let hasher = KeyHasher::new(5);
        let (mut set, mut sorted) = (LargeCollection::empty(Kind::Set), LargeCollection::empty(Kind::SortedSet));
        let mut model = BTreeSet::new();
        for (wave, &(start, count)) in waves.iter().enumerate() {
            for number in start..start + count {
                let name = text(number, 400);
                let score = Score::new(f64::from(number)).expect("a number");
                if wave % 2 == 0 {
                    let is_new = model.insert(number);
                    let field = Field { name: &name, value: b"", deadline: None };
                    prop_assert_eq!(set.put_field(&hasher, field), is_new);
                    prop_assert_eq!(sorted.put_score(&hasher, score, &name) == Placed::Added, is_new);
                } else {
                    let was_there = model.remove(&number);
                    prop_assert_eq!(set.remove_member(&hasher, &name), was_there);
                    prop_assert_eq!(sorted.remove_member(&hasher, &name), was_there);
                }
            }
        }
        let view = sorted.as_sorted(&hasher).expect("a sorted set");
        let in_order = walked(|visit| view.walk(Direction::Forward, 0, visit));
        prop_assert!(in_order.iter().map(|it| it.member).eq(model.iter().map(|n| text(*n, 400))));
    }
}

#[test]
fn a_hash_of_few_fields_stays_inside_its_entry() {
    let hasher = KeyHasher::new(6);
    for (count, len, is_inline) in [(80, 1, true), (32, 60, true), (33, 20, false), (32, 61, false)]
    {
        let (mut hash, value) = (LargeCollection::empty(Kind::Hash), &text(0, len));
        for number in 0..count {
            hash.put_field(&hasher, Field { name: &text(number, 2), value, deadline: None });
        }
        assert_eq!(hash.as_row().is_some(), is_inline);
        assert_eq!(Content::from_trusted(Kind::Hash, &hash.elements()).fits_entry(), is_inline);
    }
}

/// A lookup scans the member's row, so rows must have few members.
#[test]
fn rows_of_short_members_are_short() {
    let hasher = KeyHasher::new(6);
    let mut set = LargeCollection::empty(Kind::Set);
    for number in 0..5_000 {
        set.put_field(&hasher, Field { name: &text(number, 4), value: b"", deadline: None });
    }
    let mut rows = 0;
    set.for_each_row(|_| rows += 1);
    assert!(rows > 5_000 / 32, "{rows} rows");
}

#[test]
fn a_scan_returns_every_stable_member_while_the_set_grows_and_shrinks() {
    let hasher = KeyHasher::new(4);
    let mut set = LargeCollection::empty(Kind::Set);
    let put = |set: &mut LargeCollection, name: &[u8]| {
        set.put_field(&hasher, Field { name, value: b"", deadline: None });
    };
    (0..5_000).for_each(|i| put(&mut set, &text(i, 8)));
    let (mut seen, mut cursor, mut round) = (BTreeSet::new(), 0, 0);
    loop {
        let view = set.as_table(&hasher, 0).expect("a set");
        cursor = view.scan(cursor, 10, |field| {
            seen.insert(field.name.to_vec());
        });
        if cursor == 0 {
            break;
        }
        // Other members are added and removed during the scan.
        for i in 0..60 {
            if round < 100 {
                put(&mut set, &text(10_000 + round * 60 + i, 8));
            } else {
                set.remove_member(&hasher, &text(10_000 + (round - 100) * 60 + i, 8));
            }
        }
        round += 1;
    }
    assert!((0..5_000).all(|i| seen.contains(&text(i, 8))));
}

#[test]
fn a_scan_that_alternates_between_processes_returns_every_member_once() {
    let short = (0..3_000).map(|i| text(i, 8));
    // These share a group, as a client could arrange for any members.
    let chosen = (0..500u16).map(|i| [&[0xf5, 9, 9, 9, 9][..], &i.to_be_bytes()].concat());
    let mut names = Vec::from_iter(short.chain(chosen).chain((0..500).map(|i| text(i, 70))));
    names.sort();
    for kind in [Kind::Set, Kind::SortedSet] {
        let processes = [1, 2].map(|seed| {
            let (hasher, mut large) = (KeyHasher::new(seed), LargeCollection::empty(kind));
            for name in &names {
                if kind == Kind::Set {
                    large.put_field(&hasher, Field { name, value: b"", deadline: None });
                } else {
                    large.put_score(&hasher, Score::new(1.0).expect("a number"), name);
                }
            }
            large.for_each_row(|row| assert!(row.len() <= 2_048, "a group spreads over rows"));
            (hasher, large)
        });
        // A cursor of release 0.5.0 has 48 bits.
        for (mut cursor, steps) in [(0, 50..500), (1 << 47, 1..2)] {
            let (mut seen, mut step) = (Vec::new(), 0);
            while step == 0 || cursor != 0 {
                let (hasher, large) = &processes[step % 2];
                cursor = match (large.as_table(hasher, 0), large.as_sorted(hasher)) {
                    (Some(set), _) => set.scan(cursor, 10, |it| seen.push(it.name.to_vec())),
                    (_, sorted) => {
                        sorted.expect("sorted").scan(cursor, 10, |it| seen.push(it.member.to_vec()))
                    }
                };
                step += 1;
                assert!(step < steps.end);
            }
            seen.sort();
            assert!(seen == names && steps.contains(&step), "{kind:?} in {step} steps");
        }
    }
}

#[test]
fn all_releases_and_processors_agree_on_the_group_of_a_field() {
    assert_eq!(table::ByHash::place(b"field", 0) >> 24, 453_641);
}

/// Another process has the members in nearly the same order, unlike a client.
#[test]
fn a_set_that_is_loaded_from_a_snapshot_has_as_few_rows_as_the_original() {
    let (mut original, mut loaded) =
        (LargeCollection::empty(Kind::Set), LargeCollection::empty(Kind::Set));
    for name in (0..10_000).map(|i| text(i, 8)) {
        original.put_field(&KeyHasher::new(1), Field { name: &name, value: b"", deadline: None });
    }
    loaded.extend(&KeyHasher::new(2), Content::from_trusted(Kind::Set, &original.elements()));
    let [original, loaded] = [original, loaded].map(|set| {
        let mut rows = 0;
        set.for_each_row(|_| rows += 1);
        rows
    });
    assert!(loaded <= original, "{loaded} rows instead of {original}");
}

/// The sizes give one row, several rows and three levels, with short and with long members.
#[test]
fn a_collection_built_at_once_equals_one_built_by_insertions() {
    let hasher = KeyHasher::new(7);
    for (count, len) in [(1, 900), (2, 300), (30, 3), (40, 20), (600, 1), (3_000, 9), (700, 90)] {
        let names = Vec::from_iter((0..count).map(|number| text(number, len)));
        let names = || names.iter().map(Vec::as_slice);
        let [mut list, mut set, mut sorted] =
            [Kind::List, Kind::Set, Kind::SortedSet].map(LargeCollection::empty);
        let mut scored = ScoredMembers::default();
        for (number, name) in (0..count).zip(names()) {
            let score = Score::new(f64::from(number % 7)).expect("a number");
            list.insert(u64::MAX, name);
            set.put_field(&hasher, Field { name, value: b"", deadline: None });
            sorted.put_score(&hasher, score, name);
            scored.push(Ranked { score, member: name });
        }
        let built = LargeCollection::of_values(names());
        assert_eq!((built.elements(), built.memory()), (list.elements(), list.memory()));
        let mut built = LargeCollection::of_scored(&hasher, &scored).expect("distinct members");
        assert_eq!((built.elements(), built.as_row()), (sorted.elements(), sorted.as_row()));
        let view = built.as_sorted(&hasher).expect("a sorted set");
        for Ranked { score, member } in scored.iter() {
            assert_eq!(view.score(member), Some(score));
            assert_eq!(view.nth(view.rank(score, member)), Some(Ranked { score, member }));
        }
        assert!(names().all(|name| built.remove_member(&hasher, name)) && built.is_empty());
        let built = LargeCollection::of_members(&hasher, names());
        assert_eq!(built.is_none(), set.as_row().is_some());
        if let Some(mut built) = built {
            assert!(names().all(|name| built.remove_member(&hasher, name)) && built.is_empty());
        }
    }
}
