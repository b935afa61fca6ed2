//! An edit of a large string that is not a patch merges exactly like a write of its whole result.

use proptest::prelude::*;

use super::histories::{Step, cases, command, go_through, steps, take_step};
use super::*;
use crate::SHARED_LEN_MIN;
use crate::crdt::EDITED_LEN_MIN;
use crate::crdt::string_edit::StringEdit;

#[derive(Clone, Copy, Debug)]
pub(super) enum StringCommand {
    /// Sets this many copies of a digit. Zeros are a number, which can be incremented.
    Fill(u8, usize),
    SetRange(usize, u8),
    /// A `SetRange` that is not logged as a patch, and so merges like APPEND.
    Overwrite(usize, u8),
    /// The first bit, the number of bits, and their value.
    SetBits(u64, u8, u64),
    AppendItem,
}

pub(super) fn run(txn: &mut Txn<'_>, key: &Key<'_>, command: StringCommand) {
    let exists = matches!(txn.string(key), Ok(Some(_)));
    match command {
        StringCommand::Fill(digit, len) => {
            txn.put(key, vec![b'0' + digit; len][..].into(), Deadline::None);
        }
        StringCommand::SetBits(start, len, bits) => patches::set_bits(txn, key, start, len, bits),
        _ if !exists => {}
        StringCommand::SetRange(offset, digit) => txn.set_range(key, offset, &[b'0' + digit]),
        StringCommand::Overwrite(offset, digit) => {
            let bytes = vec![b'0' + digit].into();
            txn.edit_string(key, &StringEdit { offset: Some(offset), bytes, item: None });
        }
        StringCommand::AppendItem => _ = txn.append_item(key, b"i", crate::Item::with_flags(7)),
    }
}

/// Gets a region past the next record from another, whose base it lacks.
pub(super) fn supply_result(regions: &mut [Region], from: usize, to: usize) {
    let at = regions[to].received[from];
    if let Some(whole) = regions[from].substitutes.get(at).cloned() {
        let edited = std::mem::replace(&mut regions[from].log[at].2, whole);
        assert!(deliver(regions, from, to));
        regions[from].log[at].2 = edited;
    } else {
        let halves = 2 + usize::from(regions[to].taking.is_some());
        (0..halves).for_each(|_| transfer(regions, from, to));
    }
}

const FILL: Command = Command::Large(StringCommand::Fill(1, SHARED_LEN_MIN));

/// `set_range` builds the command that overwrites one byte.
fn string_steps(set_range: fn(usize, u8) -> StringCommand) -> impl Strategy<Value = Vec<Step>> {
    let len = || prop::sample::select(vec![3, EDITED_LEN_MIN - 1, 1_500, SHARED_LEN_MIN]);
    let string = prop_oneof![
        2 => (0u8..2, len()).prop_map(|(digit, len)| StringCommand::Fill(digit, len)),
        8 => (len(), 0u8..3).prop_map(move |(offset, digit)| set_range(offset, digit)),
        1 => Just(StringCommand::AppendItem),
    ];
    let commands = prop_oneof![
        12 => string.prop_map(Command::Large),
        4 => Just(Command::Append),
        2 => prop::option::of(any::<u8>()).prop_map(Command::Expire),
        1 => Just(Command::Increase(1)),
        1 => Just(Command::Delete),
        2 => command(),
    ];
    steps(commands).prop_map(|steps| {
        let steps = steps.into_iter().enumerate().map(|(index, step)| match step {
            Step::Run(at, key, list)
                if index % 4 == 0 && !list.iter().any(|it| matches!(it, Command::Flush)) =>
            {
                Step::RunTentatively(at, key, list)
            }
            step => step,
        });
        [Step::Run(0, 0, vec![FILL]), Step::CatchUp].into_iter().chain(steps).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(150)))]

    #[test]
    fn edits_give_the_values_of_whole_writes_at_every_step(
        steps in string_steps(StringCommand::Overwrite),
    ) {
        let (mut whole, mut edited) = (regions(), regions());
        for region in &whole {
            region.keyspace.set_logs_whole_strings(true);
        }
        for step in steps.iter().chain([&Step::CatchUp]) {
            take_step(&mut whole, step);
            for (whole, edited) in whole.iter().zip(&mut edited) {
                whole.keyspace.set_logs_whole_strings(true);
                let new = &whole.log[edited.substitutes.len()..];
                edited.substitutes.extend(new.iter().map(|(.., effects)| effects.clone()));
            }
            take_step(&mut edited, step);
            for (whole, edited) in whole.iter().zip(&edited) {
                prop_assert!(whole.contents() == edited.contents(), "after {step:?}");
            }
        }
    }

    #[test]
    fn edits_converge_when_a_missing_base_causes_a_state_transfer(
        steps in string_steps(StringCommand::SetRange),
    ) {
        let contents: Vec<_> = go_through(&steps, true).iter().map(Region::contents).collect();
        prop_assert!(contents[0] == contents[1] && contents[0] == contents[2]);
    }
}

/// Regions that all have an edited string.
fn regions_with_string() -> Vec<Region> {
    let mut regions = regions();
    regions[0].run(b"k", &[FILL]);
    regions[0].run(b"k", &[Command::Append]);
    take_step(&mut regions, &Step::CatchUp);
    regions.iter_mut().for_each(|region| region.records.clear());
    regions
}

fn has_taken_state(region: &Region) -> bool {
    region.records.iter().any(|(_, effects)| {
        matches!(Effect::decode(&mut &effects[..]), Ok(Effect::Note(Note::Holds { .. })))
    })
}

#[test]
fn edits_in_turn_take_little_log_and_no_lasting_memory() {
    let mut regions = regions_with_string();
    for at in 0..2 * REGIONS {
        let set_range = Command::Large(StringCommand::SetRange(at, 2));
        regions[at % REGIONS].run(b"k", &[set_range, Command::Expire(Some(200)), Command::Append]);
        deliver_all(&mut regions);
    }
    for region in &regions {
        assert!(region.records.iter().all(|(_, effects)| effects.len() < 256));
        assert!(region.keyspace.metadata_memory() < SHARED_LEN_MIN as u64 / 2);
        assert!(region.contents()[0].1.starts_with(b"2222221"));
    }
    take_step(&mut regions, &Step::CatchUp);
    assert!(regions.iter().all(|region| region.keyspace.metadata_memory() == 0));
}

#[test]
fn a_later_edit_wins_with_its_whole_value_and_needs_state_only_after_a_failover() {
    let overwrite = Command::Large(StringCommand::Overwrite(0, 2));
    let earlier = [Command::Delete, Command::Set(1), overwrite];
    for (earlier, fails_over) in earlier.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut regions = regions_with_string();
        regions[0].run(b"k", &[earlier, Command::Append]);
        if fails_over {
            regions[0].fail_over();
        }
        regions[2].writer.now_ms += 10;
        (0..2).for_each(|_| regions[2].run(b"k", &[Command::Append]));
        let expected = regions[2].contents();
        deliver_all(&mut regions);
        assert!(regions.iter().all(|region| region.contents() == expected), "{earlier:?}");
        assert_eq!(has_taken_state(&regions[0]), fails_over, "{earlier:?}");
    }
}

/// These bytes are in users' files.
#[test]
fn a_stored_edit_without_a_patch_wins_with_its_whole_value() {
    let mut regions = regions_with_string();
    regions[0].run(b"k", &[Command::Large(StringCommand::Overwrite(1, 3))]);
    regions[1].recover(
        Hlc(65_536_327_680),
        b"'\0\x01k\xa2\x8d\xe5\xca\x98\xac\xd2\xd79\0\x08\0\0\x01k\x012",
    );
    let expected = regions[1].contents();
    assert!(expected[0].1.starts_with(b"211"));
    deliver_all(&mut regions);
    assert!(regions.iter().all(|region| region.contents() == expected));
}

#[test]
fn a_long_backlog_of_conflicting_edits_is_replaced_by_a_state_transfer() {
    let mut regions = regions_with_string();
    regions[2].run(b"k", &[Command::Large(StringCommand::SetRange(4 << 20, 1))]);
    (0..1_000).for_each(|_| regions[2].run(b"k", &[Command::Append]));
    regions[0].writer.now_ms += 2 * LATE_MS;
    regions[0].run(b"k", &[Command::Set(1)]);
    let is_transferred = (0..50).any(|_| {
        regions[0].records.clear();
        deliver(&mut regions, 2, 0) && has_taken_state(&regions[0])
    });
    assert!(is_transferred);
}
