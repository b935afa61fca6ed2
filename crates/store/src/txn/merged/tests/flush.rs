//! A flush of a large table must merge like that of a small one, whose keys are joined one by one.

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::histories::{Step, cases, command, steps, take_step};
use super::*;
use crate::crdt::ShardOwnership;
use crate::key::shard_of_stripe;

const FILLERS: u16 = 300;

/// Writes enough keys to make a table large, some of them with a deadline.
fn fill(keyspace: &Keyspace, writer: &mut Writer, count: u16) {
    let mut txn = Txn::exclusive(keyspace, writer, 0);
    for number in 0..count {
        let deadline = if number % 2 == 0 { Deadline::None } else { Deadline::At(1 << 40) };
        txn.put(&keyspace.key(format!("filler{number}").as_bytes()), b"v"[..].into(), deadline);
        txn.let_go();
    }
    txn.commit();
}

fn fill_region(region: &mut Region, count: u16) {
    fill(&region.keyspace, &mut region.writer, count);
    region.publish();
}

fn stable_regions(fillers: u16) -> Vec<Region> {
    let mut regions = regions();
    fill_region(&mut regions[0], fillers);
    take_step(&mut regions, &Step::CatchUp);
    regions
}

/// The numbers of flushes and of deletes that a record logs.
fn removals(mut record: &[u8]) -> (usize, usize) {
    let effects: Vec<_> = std::iter::from_fn(|| Effect::decode(&mut record).ok()).collect();
    let flushes = effects.iter().filter(|it| matches!(it, Effect::Flush { .. }));
    (flushes.count(), effects.iter().filter(|it| matches!(it, Effect::Delete { .. })).count())
}

fn metadata(keyspace: &Keyspace, key: &[u8]) -> DotMap {
    let crdt = keyspace.crdt().expect("it merges");
    let mut keys = crdt.keys(0, keyspace.key(key).stripe());
    catch_up(crdt, &mut keys, None);
    let mut dots = keys.known.get(key).unwrap_or_default().into_owned();
    // These depend on when the deferred writes are applied.
    dots.kept_until = Default::default();
    dots.kept.timed = Default::default();
    dots
}

/// Compares the values, metadata and conflicts of all keys that both regions have written.
fn assert_alike(large: &Region, small: &Region) {
    let split = |region: &Region| -> (Vec<_>, Vec<_>) {
        region.contents().into_iter().partition(|(key, ..)| key.starts_with(b"filler"))
    };
    let ((fillers, values), (filler, expected)) = (split(large), split(small));
    assert_eq!(values, expected);
    assert_eq!(fillers.first().filter(|it| it.0 == b"filler0"), filler.first());
    assert_eq!(large.keyspace.len(0), (fillers.len() + values.len()) as u64);
    assert_eq!(large.keyspace.deadlines(0), large.follower.deadlines(0));
    assert_eq!(large.keyspace.conflicts_to_bytes(), small.keyspace.conflicts_to_bytes());
    for key in [&b"k\0"[..], b"k\x01", b"filler0"] {
        assert_eq!(metadata(&large.keyspace, key), metadata(&small.keyspace, key));
        assert_eq!(metadata(&large.follower, key), metadata(&small.follower, key));
    }
}

fn run_history(steps: &[Step], fillers: u16) -> Vec<Region> {
    let mut regions = stable_regions(fillers);
    for step in steps {
        take_step(&mut regions, step);
        if matches!(step, Step::Wait(..) | Step::Settle) {
            fill_region(&mut regions[0], fillers);
        }
    }
    for to in 0..REGIONS {
        if regions[to].taking.is_some() {
            transfer(&mut regions, to, to);
        }
    }
    deliver_all(&mut regions);
    regions.iter_mut().filter(|region| region.saving.is_some()).for_each(Region::restart);
    regions
}

fn check_histories(command: impl Strategy<Value = Command> + 'static) {
    let command = prop_oneof![8 => command, 1 => Just(Command::Flush)];
    let config =
        ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases(12)) };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let result = TestRunner::new_with_rng(config, rng).run(&steps(command), |steps| {
        let (large, small) = (run_history(&steps, FILLERS), run_history(&steps, 16));
        large.iter().zip(&small).for_each(|(large, small)| assert_alike(large, small));
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn histories_have_the_same_result_in_large_and_small_tables() {
    let raise = (0u16..4, 0u8..6).prop_map(|(index, rank)| Command::Raise(index, rank));
    check_histories(command());
    check_histories(raise);
    check_histories(json::random());
    check_histories(streams::any_command());
}

#[test]
fn stable_keys_are_not_logged_and_concurrent_writes_survive() {
    for (fillers, expected) in [(FILLERS, (1, 1)), (100, (0, 101))] {
        let mut regions = stable_regions(fillers);
        regions[0].run(b"h", &[Command::SetField(0, 1)]);
        deliver_all(&mut regions);
        regions[1].run(b"h", &[Command::SetField(1, 2)]);
        regions[1].restart();
        regions[0].run(b"n", &[Command::Flush, Command::Set(7)]);
        deliver_all(&mut regions);
        assert_eq!(removals(&regions[1].records.last().expect("the merge").1), expected);
        assert!(regions.iter().all(|region| show(&region.contents()) == "b\n27"));
        regions[1].restart();
        assert_eq!(show(&regions[1].contents()), "b\n27");
    }
}

#[test]
fn stripes_that_a_state_transfer_has_flushed_keep_their_later_keys() {
    let mut regions = stable_regions(FILLERS);
    regions[0].run(b"k", &[Command::Flush]);
    fill_region(&mut regions[0], FILLERS);
    transfer(&mut regions, 0, 1);
    assert!(deliver(&mut regions, 0, 1));
    let mut expected = regions[0].contents();
    expected.retain(|(key, ..)| regions[0].keyspace.key(key).stripe().is_multiple_of(2));
    assert_eq!(regions[1].contents(), expected);
}

#[test]
fn a_flush_of_one_partition_leaves_the_others() {
    let holdings = ShardOwnership { serves: Shards::DATA, ..ShardOwnership::default() };
    let [node, recovered] = [(); 2].map(|()| keyspace().with_sharded_crdt(Origin(0), holdings));
    let mut writer = writer();
    fill(&node, &mut writer, 10 * FILLERS);
    let partition_of = |key: &[u8]| shard_of_stripe(node.key(key).stripe());
    let partition = partition_of(b"filler0");
    let mut clock = node.clock_within(partition.into());
    crate::txn::tests::put(&node, &mut writer, b"filler0", b"concurrent", Deadline::At(1 << 40));
    let mut expected = contents(&node, 0);
    expected.retain(|(key, ..)| key == b"filler0" || partition_of(key) != partition);

    let dot = Dot { stamp: node.sequencer().last().hlc, origin: Origin(1).in_shard(partition) };
    clock.advance(dot);
    let mut effects = Vec::new();
    Effect::Flush { table: 0 }.encode(&mut effects);
    let flush = Foreign { dot, others: Shards::NONE, clock: &clock, effects: &effects };
    merge(&node, &mut writer, &flush, true).expect("the encoding is valid");
    for (stamp, effects) in records(&writer.log.take(LogBatch::default())) {
        follow(&recovered, stamp, &effects);
    }
    assert!(node.has_lazy_frees());
    assert_eq!(contents(&node, 0), expected);
    assert_eq!(contents(&recovered, 0), expected);
    assert_eq!(node.memory(), recovered.memory());
}
