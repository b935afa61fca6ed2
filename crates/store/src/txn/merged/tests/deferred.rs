//! Deferred writes give the results of the eager path, which builds a dot map for every write.

use proptest::prelude::*;

use super::Command::*;
use super::direct::{has_dot_map, hash_command, score_command};
use super::histories::{
    Step, cases, command, go_through_in, item_command, sketch_command, steps, take_step,
};
use super::*;

/// The data, the siblings and the conflict log of a region.
fn outcome(region: &mut Region) -> String {
    let siblings = [0, 1].map(|key| {
        let name = [b'k', key];
        let key = region.keyspace.key(&name);
        Txn::single(&region.keyspace, &mut region.writer, 0, &key).siblings(&key)
    });
    let log = region.keyspace.conflicts().expect("it merges");
    let conflicts: Vec<_> = log.newest().collect();
    format!("{:?}\n{siblings:?}\n{conflicts:?}", region.contents())
}

fn check_against_eager_path(steps: &[Step]) -> Result<(), TestCaseError> {
    let mut eager = regions();
    for region in &mut eager {
        region.is_eager = true;
        region.keyspace.compact_metadata(0);
        region.follower.compact_metadata(0);
    }
    let [eager, deferred] = [eager, regions()]
        .map(|regions| Vec::from_iter(go_through_in(regions, steps).iter_mut().map(outcome)));
    prop_assert_eq!(eager, deferred);
    Ok(())
}

/// Commands on a counter, whose writes are mostly increments.
fn counter_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        8 => any::<i8>().prop_map(Increase),
        2 => any::<u8>().prop_map(CountRequest),
        1 => any::<u8>().prop_map(Set),
        1 => any::<u8>().prop_map(SetKeepingDeadline),
        2 => prop::option::of(any::<u8>()).prop_map(Expire),
        1 => Just(Delete),
    ]
}

/// Histories in which most records arrive before the next write, and become stable little by
/// little.
fn quiet_history() -> impl Strategy<Value = Vec<Step>> {
    let steps = prop_oneof![
        steps(counter_command()),
        steps(hash_command()),
        steps(score_command()),
        steps(item_command()),
        steps(sketch_command()),
        steps(command()),
    ];
    (steps, prop::collection::vec((0u8..8, 0u8..3), 60)).prop_map(|(steps, pauses)| {
        let mut history = Vec::new();
        for (step, (delivers, settles)) in steps.into_iter().zip(pauses) {
            history.push(step);
            let links = (0..REGIONS * REGIONS).filter(|_| delivers > 0);
            history.extend(links.map(|it| Step::Deliver(it / REGIONS, it % REGIONS)));
            history.extend((settles == 0).then_some(Step::Settle));
        }
        history
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(200)))]

    #[test]
    fn histories_match_the_eager_path(history in quiet_history()) {
        check_against_eager_path(&history)?;
    }

    /// A write inherits a term or a root only until that is compacted, and the two paths compact a
    /// key at different times.
    #[test]
    fn histories_with_terms_and_ordered_writes_match_the_eager_path(
        history in quiet_history(),
        terms in prop::collection::vec((0..REGIONS, 0u64..8), 1..9),
    ) {
        let mut terms = terms.into_iter().cycle().map(|(at, term)| match term {
            4.. => Step::Order(at, term > 4),
            _ => Step::Term(at, term),
        });
        let with_term = |step| match step {
            Step::Settle | Step::CatchUp => Vec::new(),
            Step::Run(..) => terms.next().into_iter().chain([step]).collect(),
            _ => vec![step],
        };
        check_against_eager_path(&Vec::from_iter(history.into_iter().flat_map(with_term)))?;
    }
}

#[test]
fn a_busy_key_is_deferred_again_after_a_conflict() {
    let mut regions = regions();
    regions[0].run(b"k", &[IncreaseField(0, 1), SetField(1, 1)]);
    regions[1].run(b"k", &[IncreaseField(0, 1)]);
    for _ in 0..8 {
        deliver_all(&mut regions);
        regions[0].run(b"k", &[IncreaseField(0, 1), SetField(1, 2)]);
        take_step(&mut regions, &Step::Settle);
    }
    assert!(!has_dot_map(&regions[0].keyspace));
    deliver_all(&mut regions);
    assert!(regions.iter().all(|region| show(&region.contents()).starts_with("a\n10")));
}

#[test]
fn a_concurrent_write_folds_a_long_backlog_in_slices() {
    let mut regions = regions();
    (0..20).for_each(|value| regions[0].run(b"k", &[Push(value)]));
    regions[1].run(b"k", &[Push(20)]);
    let (dot, clock, effects) = regions[1].log[0].clone();
    let mut message = Vec::new();
    Note::encode_merged(&mut message, dot, &[], &effects);
    let Region { keyspace, writer, .. } = &mut regions[0];
    let mut notes = ReceivedNotes::default();
    notes.decode(keyspace, &message).expect("the encoding is valid");
    let record = (
        &Foreign { dot, others: Shards::NONE, clock: &clock, effects: &effects },
        &notes.iter().next().unwrap(),
    );
    let options = MergeOptions { may_pause: true, ..MergeOptions::default() };
    let attempts =
        std::iter::repeat_with(|| merge_received(keyspace, writer, record, &options, &mut |_| {}));
    assert_eq!(attempts.take_while(|it| *it == Ok(Merged::Later)).count(), 20 / SLICE_WRITES - 1);
    assert_eq!(list(&mut regions[0]).len(), 21);
}

/// The version vector's lock is held throughout, so a write that took it would never return.
#[test]
fn a_plain_write_does_not_lock_the_version_vector() {
    let (keyspace, mut writer) = (merging_keyspace(Origin(0)), writer());
    let _known = keyspace.crdt().expect("it merges").known();
    let commands = [Set(1), Increase(2), SetField(1, 2), AddMember(1), Score(1, 2), Push(1)];
    for (name, command) in (0..).zip(commands).flat_map(|it| [it; 2]) {
        let name = [name];
        let key = keyspace.key(&name);
        let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
        assert!(carry_out(&mut txn, &key, command).is_ok(), "{command:?}");
        txn.commit();
    }
    assert_eq!(records(&writer.log.take(LogBatch::default())).len(), 2 * commands.len());
}
