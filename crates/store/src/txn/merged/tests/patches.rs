//! Writes to different bits of a string all survive (P11), and converge with all other writes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::Command::{Append, Delete, Expire, Increase, Large, Set, Sweep};
use super::histories::{Step, cases, command, steps, take_step};
use super::strings::StringCommand::{Fill, Overwrite, SetBits, SetRange};
use super::*;
use crate::crdt::EDITED_LEN_MIN;
use crate::{BitRange, SHARED_LEN_MIN};

/// Writes the lowest `len` bits of `number` to a plain string, one at a time.
fn write_bits(string: &mut Vec<u8>, start: u64, len: u8, number: u64) {
    string.resize(string.len().max((start + u64::from(len)).div_ceil(8) as usize), 0);
    for (bit, shift) in (start..).zip((0..len).rev()) {
        let (byte, mask) = (&mut string[bit as usize / 8], 0x80 >> (bit % 8));
        *byte = if number >> (shift % 64) & 1 == 1 { *byte | mask } else { *byte & !mask };
    }
}

pub(super) fn set_bits(txn: &mut Txn<'_>, key: &Key<'_>, start: u64, len: u8, number: u64) {
    let Ok(string) = txn.string_to_change(key) else { return };
    let mut string = string.map(|it| it.bytes().to_vec()).unwrap_or_default();
    write_bits(&mut string, start, len, number);
    let bits = BitRange { start, len: len.into() };
    txn.set_bits(key, bits, &string[bits.bytes()]);
}

/// A write as the model sees it.
struct Event {
    dot: Dot,
    observed: VersionVector,
    command: Command,
}

/// The specification: a write counts unless a later SET or DEL has observed it. The string is the
/// value of a SET, if one counts, with all other writes applied in timestamp order.
fn model(events: &[Event]) -> Option<Vec<u8>> {
    let is_whole = |event: &Event| !matches!(event.command, Large(SetBits(..)));
    let is_removed = |at: usize| {
        let removes = |by: &Event| by.dot == events[at].dot || by.observed.covers(events[at].dot);
        events[at + 1..].iter().any(|by| is_whole(by) && removes(by))
    };
    let mut live: Vec<_> = (0..events.len()).filter(|at| !is_removed(*at)).collect();
    live.sort_by_key(|at| (!is_whole(&events[*at]), events[*at].dot));
    let mut string = None;
    for at in live {
        match events[at].command {
            Large(Fill(digit, len)) => string = Some(vec![b'0' + digit; len]),
            Large(SetBits(start, len, number)) => {
                write_bits(string.get_or_insert_default(), start, len, number);
            }
            _ => {}
        }
    }
    string
}

/// Delivers all records, and lets only one region learn that they are stable.
fn compact_only(regions: &mut [Region], at: usize) {
    deliver_all(regions);
    compact(regions);
    for from in (0..REGIONS).filter(|from| *from != at) {
        let held = regions[from].horizon.held(&regions[from].clock);
        if regions[at].clock.includes(&regions[from].clock) {
            regions[at].horizon.on_held(RegionId(from as u32), &held);
        }
    }
    regions[at].stand();
}

/// Like [`take_step`], but regions often compact at different times.
fn take_uneven_step(regions: &mut [Region], step: &Step) {
    match *step {
        Step::Deliver(from, to) if from == to => compact_only(regions, to),
        _ => take_step(regions, step),
    }
}

/// Takes a step, and returns its writes.
fn events_of(regions: &mut [Region], step: &Step) -> Vec<Event> {
    let (Step::Run(at, key, commands) | Step::RunTentatively(at, key, commands)) = step else {
        take_uneven_step(regions, step);
        return Vec::new();
    };
    let (keyspace, logged) = (&regions[*at].keyspace, regions[*at].log.len());
    let (crdt, stripe) =
        (keyspace.crdt().expect("it merges"), keyspace.key(&[b'k', *key]).stripe());
    let observed = crdt.keys(0, stripe).clock(&crdt.clock());
    take_step(regions, step);
    let Some(&(dot, ..)) = regions[*at].log.get(logged) else { return Vec::new() };
    commands.iter().map(|&command| Event { dot, observed: observed.clone(), command }).collect()
}

/// Delivers everything, and returns the value on which all regions must agree.
fn agreed(regions: &mut [Region]) -> Option<Vec<u8>> {
    for to in 0..REGIONS {
        if regions[to].taking.is_some() {
            transfer(regions, to, to);
        }
    }
    deliver_all(regions);
    let first = regions[0].contents();
    assert!(regions.iter().all(|region| region.contents() == first), "the regions differ");
    first.into_iter().next().map(|(_, value, _)| value)
}

/// Histories of one key, in which some transactions are tentative.
fn histories(
    command: impl Strategy<Value = Command> + 'static,
) -> impl Strategy<Value = Vec<Step>> {
    steps(command).prop_map(|steps| {
        let steps = steps.into_iter().map(|step| match step {
            Step::Run(at, 1, list) if !list.iter().any(|it| matches!(it, Command::Flush)) => {
                Step::RunTentatively(at, 0, list)
            }
            Step::Run(at, _, list) => Step::Run(at, 0, list),
            step => step,
        });
        steps.collect()
    })
}

/// Writes of a few bits, most of which share bytes or overlap.
fn bit_writes(first: u64) -> impl Strategy<Value = Command> {
    let start = prop_oneof![8 => first..first + 16, 1 => 8 * SHARED_LEN_MIN as u64..131_090];
    let len = prop_oneof![6 => Just(1u8), 3 => 2u8..10, 1 => Just(70)];
    (start, len, any::<u64>()).prop_map(|(start, len, number)| Large(SetBits(start, len, number)))
}

/// Bit writes among SETs of one value and deletes. The first byte is never a digit.
fn with_whole_writes(len: usize) -> impl Strategy<Value = Vec<Step>> {
    histories(prop_oneof![10 => bit_writes(8), 1 => Just(Delete), 1 => Just(Large(Fill(30, len)))])
}

/// Bit writes that move a string in and out of being a number.
fn among_numbers() -> impl Strategy<Value = Vec<Step>> {
    let digit = (0u64..2, 4u64..8, any::<u64>());
    let digit = digit.prop_map(|(byte, bit, number)| Large(SetBits(8 * byte + bit, 1, number)));
    let first = [Step::Run(0, 0, vec![Large(Fill(1, 2))]), Step::CatchUp];
    histories(digit).prop_map(move |steps| [&first[..], &steps].concat())
}

pub(super) fn any_command() -> impl Strategy<Value = Command> {
    let len = || prop::sample::select(vec![1, 2, EDITED_LEN_MIN]);
    prop_oneof![
        4 => bit_writes(0),
        8 => (0usize..3, 0u8..12).prop_map(|(offset, digit)| Large(SetRange(offset, digit))),
        3 => (0usize..3, 0u8..12).prop_map(|(offset, digit)| Large(Overwrite(offset, digit))),
        2 => (0u8..3, len()).prop_map(|(digit, len)| Large(Fill(digit, len))),
        4 => any::<i8>().prop_map(Increase),
        2 => Just(Append),
        1 => any::<u8>().prop_map(|seed| Command::SetItem(seed, Deadline::Keep)),
        2 => prop::option::of(0u8..40).prop_map(Expire),
        1 => Just(Sweep),
        3 => command(),
    ]
}

fn config() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(78), ..ProptestConfig::with_cases(cases(100)) }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn bit_writes_merge_as_the_model_says(
        steps in prop_oneof![with_whole_writes(2), with_whole_writes(SHARED_LEN_MIN), among_numbers()],
    ) {
        let mut regions = regions();
        let events: Vec<_> = steps.iter().flat_map(|step| events_of(&mut regions, step)).collect();
        prop_assert!(agreed(&mut regions) == model(&events));
        take_step(&mut regions, &Step::CatchUp);
        prop_assert!(regions.iter().all(|region| region.keyspace.unsettled() == 0));
    }

    #[test]
    fn bit_writes_converge_with_all_others(
        steps in histories(any_command()),
        logs in prop::sample::select(vec![&[][..], frozen::BITS_WITHOUT_PATCH]),
    ) {
        let mut regions = frozen::reopen(logs);
        for step in &steps {
            take_uneven_step(&mut regions, step);
            for (a, b) in [(0, 1), (1, 2), (2, 0)].map(|(a, b)| (&regions[a], &regions[b])) {
                let is_whole = !a.keyspace.is_ahead() && !b.keyspace.is_ahead();
                let is_comparable = is_whole && a.clock == b.clock;
                prop_assert!(!is_comparable || a.contents() == b.contents(), "after {step:?}");
            }
        }
        agreed(&mut regions);
    }
}

#[test]
fn concurrent_edits_merge_as_documented() {
    let (set, first, last) =
        (&[Large(Fill(49, 3))], Large(SetRange(0, 72)), Large(SetRange(2, 74)));
    check(set, &[first], &[last], "xaz");
    check(set, &[Large(Fill(50, 4))], &[last], "bbzb");
    check(set, &[Append], &[first], "xaa0");
    check(&[Set(15)], &[Increase(1)], &[Large(SetRange(0, 2))], "26");
    check(&[Set(15)], &[Large(SetRange(1, 7))], &[Large(SetRange(0, 2))], "27");
    check(&[Set(15)], &[Set(33)], &[Large(SetRange(0, 2))], "23");
}

#[test]
fn stored_bit_writes_without_patches_merge_as_whole_strings() {
    let mut regions = frozen::reopen(frozen::BITS_WITHOUT_PATCH);
    assert_eq!(agreed(&mut regions).as_deref(), Some(&b"aaz"[..]));
}

#[test]
fn an_edit_follows_increments_that_only_its_writer_has_compacted() {
    let mut regions = regions();
    for command in [Set(19), Large(SetRange(0, 2)), Increase(1)] {
        regions[0].run(b"k", &[command]);
    }
    compact_only(&mut regions, 0);
    assert_eq!([0, 1].map(|at| regions[at].keyspace.unsettled()), [0, 1]);
    regions[0].run(b"k", &[Large(SetRange(1, 5))]);
    assert_eq!(agreed(&mut regions).as_deref(), Some(&b"35"[..]));
}

#[test]
fn bits_that_a_later_write_hides_are_logged() {
    let mut regions = regions();
    regions[0].run(b"k", &[Large(SetBits(0, 16, 0x6162))]);
    regions[1].writer.now_ms += 1;
    regions[1].run(b"k", &[Large(SetBits(8, 16, 0x7879)), Large(SetBits(1, 1, 1))]);
    assert_eq!(agreed(&mut regions).as_deref(), Some(&b"axy"[..]));
    assert!(regions.iter().all(|region| conflicts::log(region) == ["bits 8-15=b"]));
}

#[test]
fn a_write_that_changes_no_bit_survives_a_delete_and_has_no_other_result() {
    let again = Large(SetBits(0, 8, 0x78));
    check(&[Large(Fill(72, 3))], &[again], &[Delete], "x");
    let mut regions = regions();
    regions[0].run(b"k", &[again]);
    deliver_all(&mut regions);
    regions[0].run(b"k", &[again]);
    deliver_all(&mut regions);
    let mut record = &regions[1].records.last().expect("it has merged").1[..];
    assert!(Effect::decode(&mut record).is_ok() && record.is_empty());
}

#[test]
fn a_renewal_restores_the_bits_that_an_expiry_removes() {
    let mut regions = regions();
    let writes = [SetBits(0, 16, 0x6162), SetBits(8, 8, 0x63), SetBits(14, 1, 0)];
    writes.into_iter().for_each(|write| regions[0].run(b"k", &[Large(write), Expire(Some(10))]));
    deliver_all(&mut regions);
    regions[1].run(b"k", &[Expire(None), Large(SetBits(16, 8, 0x64))]);
    regions[0].writer.now_ms += 20;
    regions[0].run(b"k", &[Sweep]);
    assert_eq!(agreed(&mut regions).as_deref(), Some(&b"aad"[..]));
}

#[test]
fn concurrent_bit_writes_cost_what_they_change() {
    let mut regions = regions();
    regions[0].run(b"k", &[Large(Fill(49, 16 * SHARED_LEN_MIN))]);
    take_step(&mut regions, &Step::CatchUp);
    for (at, region) in (0..).zip(&mut regions) {
        region.records.clear();
        (0..4).for_each(|bit| region.run(b"k", &[Large(SetBits(4 * at + bit, 1, 1))]));
    }
    assert!(agreed(&mut regions).is_some_and(|value| value.starts_with(b"\xff\xf1a")));
    for region in &regions {
        assert!(region.records.iter().all(|(_, effects)| effects.len() < 256));
        assert!(region.keyspace.metadata_memory() < SHARED_LEN_MIN as u64);
    }
}

#[test]
fn the_metadata_of_a_patch_keeps_its_version_5_bytes() {
    let (bits, dot) = (BitRange { start: 9, len: 2 }, Dot { stamp: Hlc(7), origin: Origin(2) });
    let effect = Effect::SetRange { table: 0, key: b"k", offset: 1, bytes: b"v" };
    let write = crate::crdt::effects::KeyWrite::of_patch(&effect, bits, 5).expect("it matches");
    let author = write.author(dot);
    let (place, value) = write.into_places().next().expect("a patch has a place");
    assert_eq!(place.to_bytes(), b"\0\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02");
    let value = author(&place, value.expect("it has a value")).value;
    assert_eq!(*value, *b"\0\0\0\0\0\0\0\x07\0\0\0\x02\0\0\0\0\0\0\0\x05v");
}

#[test]
fn a_patch_of_a_number_does_not_make_its_set_lose_to_an_older_one() {
    let mut regions = regions();
    regions[0].run(b"k", &[Set(11)]);
    regions[1].writer.now_ms += 10;
    regions[1].run(b"k", &[Set(99)]);
    regions[1].run(b"k", &[Large(SetBits(0, 8, b'5'.into()))]);
    deliver_all(&mut regions);
    assert_eq!(regions.iter().map(|it| show(&it.contents())).collect::<Vec<_>>(), ["59"; REGIONS]);
}
