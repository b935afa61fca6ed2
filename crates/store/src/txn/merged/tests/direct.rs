//! A record that conflicts with nothing is logged once, and builds no dot map.

use proptest::prelude::*;

use super::Command::*;
use super::histories::{Step, cases, check_convergence, command, steps};
use super::*;

pub(super) fn has_dot_map(keyspace: &Keyspace) -> bool {
    !keyspace.crdt().expect("it merges").keys(0, keyspace.key(b"k").stripe()).known.is_empty()
}

/// Whether a region's last record holds its remote effects only once.
fn is_logged_once(region: &Region) -> bool {
    let mut result = &region.records.last().expect("it has merged a record").1[..];
    let note = Effect::decode(&mut result);
    matches!(note, Ok(Effect::Note(Note::Merged { effects, .. })) if std::ptr::eq(effects, result))
}

#[test]
fn sequential_writes_are_deferred_and_logged_once() {
    let mut regions = regions();
    let records: [&[Command]; 20] = [
        &[SetField(0, 1), Expire(Some(200))],
        &[SetField(1, 1), Expire(Some(250))],
        &[RemoveField(0)],
        &[Delete, Push(1), Push(2), Insert(0, 3), Push(4)],
        &[Take(0, 3)],
        &[Take(0, 1)],
        &[Set(1)],
        &[Increase(1)],
        &[Increase(2), Expire(Some(200))],
        &[Increase(3)],
        &[SetKeepingDeadline(5)],
        &[Increase(1)],
        &[Set(7)],
        &[Delete],
        &[Increase(1)],
        &[Delete],
        &[Increase(4)],
        &[Set(2)],
        &[Append],
        &[Expire(None)],
    ];
    for (at, commands) in records.into_iter().enumerate() {
        regions[at % 2].set_term(at as u64 % 3);
        regions[at % 2].run(b"k", commands);
        deliver_all(&mut regions);
        assert_eq!(regions[2].contents(), regions[at % 2].contents());
        assert!(is_logged_once(&regions[2]), "{commands:?}");
        assert!(!regions.iter().any(|it| has_dot_map(&it.keyspace) || has_dot_map(&it.follower)));
    }
}

#[test]
fn a_record_on_many_keys_is_logged_once() {
    let mut regions = regions();
    for round in 0..2 {
        let Region { keyspace, writer, .. } = &mut regions[round];
        let mut txn = Txn::exclusive(keyspace, writer, 0);
        for command in [Set(1), Expire(Some(200))] {
            for name in (1..100).map(text).chain([b"k".to_vec()]) {
                carry_out(&mut txn, &keyspace.key(&name), command).expect("it is a string");
            }
        }
        txn.commit();
        regions[round].publish();
        deliver_all(&mut regions);
        assert_eq!(regions[2].contents(), regions[round].contents());
        assert_eq!(regions[2].contents().len(), 100);
        assert!(is_logged_once(&regions[2]) && !has_dot_map(&regions[2].keyspace));
    }
}

#[test]
fn a_stored_record_in_the_long_form_counts_once() {
    let mut regions = frozen::reopen(frozen::LONG_FORM);
    regions[0].run(b"k", &[Increase(4)]);
    deliver_all(&mut regions);
    assert!(regions.iter().all(|region| region.contents()[0].1 == b"7"));
}

#[test]
fn a_deferred_bulk_write_counts_the_memory_of_its_cells() {
    let Region { keyspace, writer, .. } = &mut Region::new(0);
    let key = keyspace.key(b"k");
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    let mut set = txn.edit_set(&key).expect("the key is new");
    (0..=u8::MAX).for_each(|member| _ = set.add(&text(member)));
    drop(set);
    txn.commit();
    let deferred_bytes = keyspace.metadata_memory();
    assert!(!has_dot_map(keyspace) && keyspace.compact_metadata(0) && has_dot_map(keyspace));
    assert!(keyspace.metadata_memory().abs_diff(deferred_bytes) < deferred_bytes / 4);
}

#[test]
fn an_increment_adds_to_the_result_of_a_deferred_string_edit() {
    let mut regions = regions();
    regions[0].run(b"k", &[Large(strings::StringCommand::Fill(0, crate::crdt::EDITED_LEN_MIN))]);
    regions[0].run(b"k", &[Append]);
    deliver_all(&mut regions);
    regions[1].run(b"k", &[Increase(7)]);
    deliver_all(&mut regions);
    assert!(regions.iter().all(|region| region.contents()[0].1 == b"7"));
}

/// Commands on one type, so that few records meet a type conflict.
pub(super) fn hash_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        4 => (0u8..4, any::<u8>()).prop_map(|(name, value)| SetField(name, value)),
        3 => (2u8..5, any::<i8>()).prop_map(|(name, by)| IncreaseField(name, by)),
        4 => (0u8..5).prop_map(RemoveField),
        2 => prop::option::of(any::<u8>()).prop_map(Expire),
        1 => Just(Delete),
    ]
}

pub(super) fn score_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        3 => (0u8..3, any::<u8>()).prop_map(|(name, score)| Score(name, score)),
        3 => (0u8..3, any::<i8>()).prop_map(|(name, by)| IncreaseScore(name, by)),
        2 => (0u8..3).prop_map(RemoveScored),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(100)))]

    #[test]
    fn mostly_sequential_histories_match_the_full_join(
        steps in prop_oneof![steps(hash_command()), steps(score_command()), steps(command())],
        delivered in any::<u64>(),
    ) {
        let mut history = Vec::new();
        for (at, step) in steps.into_iter().enumerate() {
            history.push(step);
            if delivered >> at & 1 == 1 {
                let links = 0..REGIONS * REGIONS;
                history.extend(links.map(|it| Step::Deliver(it / REGIONS, it % REGIONS)));
            }
        }
        check_convergence(&history)?;
    }
}
