//! A write that survives a concurrent removal keeps the deadline that its writer saw.

use proptest::prelude::*;

use super::expiry::{LONG, SHORT, converged, deliver_from, holding, pass_first_deadline};
use super::histories::{
    Step, cases, check_convergence, check_convergence_after, command, go_through, steps, take_step,
};
use super::json::JsonCommand;
use super::streams::StreamCommand;
use super::*;
use Command::*;

/// The time at which the regions start, and the deadline of [`holding`].
const START_MS: u64 = 1_000_000;
const FIRST_MS: u64 = START_MS + SHORT as u64;

impl Region {
    /// Runs each command as a transaction of its own.
    fn run_each(&mut self, commands: &[Command]) {
        commands.iter().for_each(|command| self.run(b"k", &[*command]));
    }

    fn field_deadline(&mut self) -> Option<u64> {
        let key = self.keyspace.key(b"k");
        let mut writer = writer();
        let mut txn = Txn::single(&self.keyspace, &mut writer, 0, &key);
        let hash = txn.edit_hash(&key).expect("a hash");
        hash.view().get(&[0]).expect("the field has survived").deadline
    }
}

pub(super) fn count_request(txn: &mut Txn<'_>, key: &Key<'_>, window: u8) -> Result<(), WrongType> {
    carry_out(txn, key, Increase(1))?;
    if txn.string(key)?.is_some_and(|count| count.bytes() == b"1") {
        carry_out(txn, key, Expire(Some(window)))?;
    }
    Ok(())
}

/// How the two sides of a race learn of each other.
#[derive(Clone, Copy, Debug)]
enum Path {
    Log,
    /// The third region gets the removal before the write.
    RemovalFirst,
    StateToWriter,
    StateToRemover,
    /// Both sides restart from a snapshot and fail over first.
    Restart,
}

const PATHS: [Path; 5] =
    [Path::Log, Path::RemovalFirst, Path::StateToWriter, Path::StateToRemover, Path::Restart];

/// Ends a race between a write in region 0 and a removal in region 1. Returns the surviving value
/// and its deadline.
fn outcome(regions: &mut [Region], path: Path) -> (String, Option<u64>) {
    match path {
        Path::Log => {}
        Path::RemovalFirst => deliver_from(regions, 1, 2),
        Path::StateToWriter => (0..2).for_each(|_| transfer(regions, 1, 0)),
        Path::StateToRemover => (0..2).for_each(|_| transfer(regions, 0, 1)),
        Path::Restart => {
            for region in &mut regions[..2] {
                region.restart();
                region.restart();
                region.fail_over();
            }
        }
    }
    let contents = converged(regions);
    assert_eq!(contents.len(), 1, "the write survives");
    (show(&contents).trim_end().into(), contents[0].2)
}

/// A value, a write to it, and the removal of its last element if it has one.
fn races() -> Vec<(Command, Command, Option<Command>)> {
    vec![
        (Increase(1), Increase(1), None),
        (Set(7), Append, None),
        (Set(7), SetKeepingDeadline(8), None),
        (SetItem(4, Deadline::None), SetItem(5, Deadline::Keep), None),
        (SetField(0, 1), SetField(1, 2), Some(RemoveField(0))),
        (SetField(0, 1), IncreaseField(0, 2), Some(RemoveField(0))),
        (AddMember(0), AddMember(1), Some(RemoveMember(0))),
        (Score(0, 1), IncreaseScore(0, 3), Some(RemoveScored(0))),
        (Push(1), Push(2), Some(Take(0, 1))),
        (Raise(1, 2), Raise(3, 4), None),
        (Stream(StreamCommand::Add), Stream(StreamCommand::Add), None),
        (Json(JsonCommand::Set("", "1")), Json(JsonCommand::Set("", "2")), None),
    ]
}

#[test]
fn every_type_keeps_its_deadline_against_every_removal() {
    for (value, write, last_element) in races() {
        // After an expiry, the key is created and deleted once more.
        let removals = [&[Delete][..], &[Evict], &[Flush], &[Sweep], &[Sweep, value, Delete]];
        let emptying = last_element.as_ref().map(std::slice::from_ref);
        for (number, removal) in removals.into_iter().chain(emptying).enumerate() {
            for (round, path) in (number..).zip(PATHS) {
                let mut regions = holding(&[value], round % 2 == 0);
                match round % 3 {
                    0 => regions[0].run_tentatively(b"k", &[write]),
                    _ => regions[0].run(b"k", &[write]),
                }
                if matches!(removal[0], Sweep) {
                    pass_first_deadline(&mut regions);
                }
                regions[1].run_each(removal);
                let (_, deadline) = outcome(&mut regions, path);
                assert_eq!(deadline, Some(FIRST_MS), "{write:?} against {removal:?}, {path:?}");
            }
        }
    }
}

#[test]
fn a_write_to_a_detached_key_keeps_its_deadline() {
    let mut regions = holding(&[Json(JsonCommand::Set("", "1"))], true);
    let detached = regions[0].detach(b"k", &[Json(JsonCommand::Set("", "2"))]);
    assert!(regions[0].adopt(detached));
    regions[1].run(b"k", &[Delete]);
    assert_eq!(outcome(&mut regions, Path::Log).1, Some(FIRST_MS));
}

#[test]
fn a_kept_deadline_loses_to_whatever_has_replaced_it() {
    let (sooner, later) = (Some(START_MS + 1), Some(START_MS + u64::from(LONG)));
    let cases: [(&[Command], &str, Option<u64>); 9] = [
        (&[Expire(Some(1))], "6", sooner),
        (&[Expire(Some(LONG))], "6", later),
        (&[Expire(None)], "6", None),
        (&[Set(7)], "8", None),
        (&[Delete, Set(7)], "8", None),
        (&[Flush, Set(7)], "8", None),
        (&[Delete, Increase(2)], "3", None),
        (&[Delete, CountRequest(1)], "2", sooner),
        (&[Set(7), Delete], "1", Some(FIRST_MS)),
    ];
    for (other, value, deadline) in cases {
        for (round, path) in PATHS.into_iter().enumerate() {
            let mut regions = holding(&[Set(5)], round % 2 == 0);
            regions[1].run_each(other);
            regions[0].writer.now_ms += 1;
            regions[0].run(b"k", &[Increase(1)]);
            assert_eq!(outcome(&mut regions, path), (value.into(), deadline), "{other:?} {path:?}");
        }
    }
}

#[test]
fn a_passed_deadline_does_not_apply_to_the_next_value() {
    let window = Some(START_MS + 2 * u64::from(SHORT) + u64::from(LONG));
    let cases: [(Command, &[Command], &str, Option<u64>); 3] = [
        (AddMember(1), &[AddMember(2)], "b\nc", None),
        (Increase(1), &[Increase(2)], "3", None),
        (Increase(1), &[Increase(1), Expire(Some(LONG))], "2", window),
    ];
    for ((write, next, value, deadline), path) in
        cases.into_iter().flat_map(|case| PATHS.map(|path| (case, path)))
    {
        let first = if matches!(write, AddMember(_)) { AddMember(0) } else { Set(5) };
        let mut regions = holding(&[first], true);
        regions[0].run(b"k", &[write]);
        pass_first_deadline(&mut regions);
        regions[1].run_each(&next[..1]);
        if matches!(path, Path::Log) {
            // The late write arrives before the new window has its deadline.
            deliver_from(&mut regions, 0, 1);
        }
        regions[1].run_each(&next[1..]);
        assert_eq!(outcome(&mut regions, path), (value.into(), deadline), "{next:?} {path:?}");
    }
}

#[test]
fn an_increment_between_the_first_one_and_its_expire_gets_the_deadline() {
    for (write, expected) in [(Increase(1), Some(FIRST_MS)), (Set(7), None)] {
        for path in [Path::Log, Path::RemovalFirst, Path::StateToRemover, Path::Restart] {
            let mut regions = regions();
            regions[1].run(b"k", &[Increase(1)]);
            deliver_all(&mut regions);
            regions[0].run(b"k", &[write]);
            regions[1].run_each(&[Expire(Some(SHORT)), Delete]);
            assert_eq!(outcome(&mut regions, path).1, expected, "{write:?} {path:?}");
        }
    }
}

#[test]
fn an_incremented_field_keeps_its_own_deadline() {
    let later = Some(START_MS + u64::from(LONG));
    let cases: [(&[Command], Option<u64>); 7] = [
        (&[RemoveField(0)], Some(FIRST_MS)),
        (&[Delete], Some(FIRST_MS)),
        (&[Flush], Some(FIRST_MS)),
        (&[Sweep], Some(FIRST_MS)),
        (&[Sweep, IncreaseField(0, 1)], None),
        (&[SetField(0, 1)], None),
        (&[ExpireField(0, LONG)], later),
    ];
    for (other, expected) in cases {
        for (round, path) in PATHS.into_iter().enumerate() {
            let mut regions = regions();
            regions[0].run(b"k", &[ExpireField(0, SHORT), SetField(1, 1)]);
            deliver_all(&mut regions);
            (0..3 * (round % 2)).for_each(|_| compact(&mut regions));
            regions[0].run(b"k", &[IncreaseField(0, 1)]);
            if matches!(other[0], Sweep) {
                pass_first_deadline(&mut regions);
            }
            regions[1].run_each(other);
            outcome(&mut regions, path);
            let deadlines: Vec<_> = regions.iter_mut().map(Region::field_deadline).collect();
            assert_eq!(deadlines, [expected; REGIONS], "{other:?} {path:?}");
        }
    }
}

#[test]
fn a_state_transfer_agrees_with_a_region_that_has_compacted_the_kept_deadline() {
    for (from, to, is_written) in [(0, 1, false), (1, 0, false), (0, 1, true), (1, 0, true)] {
        let mut regions = holding(&[AddMember(0)], true);
        regions[1].remembers_all = true;
        regions[0].run(b"k", &[AddMember(1)]);
        regions[1].run(b"k", &[Delete]);
        take_step(&mut regions, &Step::CatchUp);
        assert_eq!((regions[0].keyspace.unsettled(), regions[1].keyspace.unsettled()), (0, 1));
        let name = if is_written { b"k" } else { b"l" };
        regions[from].run(name, &[AddMember(2)]);
        (0..2).for_each(|_| transfer(&mut regions, from, to));
        assert_eq!(regions[to].contents()[0].2, Some(FIRST_MS), "{from} to {to}, {is_written}");
    }
}

#[test]
fn only_a_key_with_a_deadline_pays() {
    let record_len = |deadline: &[Command]| {
        let mut region = Region::new(0);
        region.run_each(&[&[AddMember(0)][..], deadline, &[AddMember(1)]].concat());
        region.log.last().expect("a record").2.len()
    };
    // An opcode, a table, the deadline and the key.
    assert_eq!(record_len(&[Expire(Some(LONG))]), record_len(&[]) + 2 + 3 + 2);
}

#[test]
fn stored_increments_without_kept_deadlines_survive_a_delete() {
    let contents = converged(&mut frozen::reopen(frozen::NO_KEPT_DEADLINES));
    let shown = contents.chunks(1).map(|key| (show(key), key[0].2));
    // Only a string counter gets its deadline back, from the region that merges the delete.
    assert_eq!(Vec::from_iter(shown), [("a\n2".into(), None), ("2".into(), Some(FIRST_MS))]);
}

#[test]
fn a_stored_expiry_without_its_note_is_not_reversed() {
    assert_eq!(converged(&mut frozen::reopen(frozen::FINAL_EXPIRY)), []);
}

#[test]
fn the_metadata_of_a_hot_key_does_not_grow_during_an_outage() {
    let mut regions = holding(&[Increase(1)], true);
    regions[1].run(b"k", &[Delete]);
    let sizes = [100, 5_000].map(|count| {
        (0..count).for_each(|_| regions[0].run(b"k", &[Increase(1)]));
        deliver_all(&mut regions);
        let crdt = regions[1].keyspace.crdt().expect("it merges");
        let keys = crdt.keys(0, regions[1].keyspace.key(b"k").stripe());
        keys.known.get(b"k").expect("nothing is stable").to_bytes().len()
    });
    assert_eq!(sizes[0], sizes[1]);
    assert_eq!(outcome(&mut regions, Path::Log), ("5100".into(), Some(FIRST_MS)));
}

/// Mostly writes to keys and fields with deadlines, and their removal.
fn racing_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        5 => (0u8..3, 1i8..3).prop_map(|(name, by)| IncreaseField(name, by)),
        2 => (0u8..3).prop_map(|name| SetField(name, 1)),
        2 => (0u8..3, any::<u8>()).prop_map(|(name, after)| ExpireField(name, after)),
        2 => (0u8..3).prop_map(RemoveField),
        2 => Just(Increase(1)),
        4 => any::<u8>().prop_map(|after| Expire(Some(after))),
        3 => Just(Delete),
        1 => Just(Sweep),
        1 => command(),
    ]
}

pub(super) fn limiter_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        12 => (1u8..100).prop_map(CountRequest),
        3 => Just(Delete),
        2 => Just(Sweep),
        1 => Just(Evict),
        1 => Just(Flush),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(300)))]

    #[test]
    fn kept_deadlines_converge_with_and_without_compaction(steps in steps(racing_command())) {
        check_convergence(&steps)?;
    }

    #[test]
    fn a_rate_limiter_always_has_a_deadline(steps in steps(limiter_command())) {
        for region in go_through(&steps, true) {
            prop_assert!(region.contents().iter().all(|(.., deadline)| deadline.is_some()));
        }
    }

    #[test]
    fn stored_writes_without_kept_deadlines_converge_with_new_ones(
        steps in steps(racing_command()),
    ) {
        check_convergence_after(frozen::NO_KEPT_DEADLINES, &steps)?;
    }
}
