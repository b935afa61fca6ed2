//! A plain write counts as having run after the concurrent ordered ones.

use proptest::prelude::*;

use super::histories::{Step, command, go_through, item_command, steps};
use super::*;
use crate::crdt::clock_of_bytes;
use crate::txn::compacted_before;

#[test]
fn a_plain_write_follows_the_concurrent_ordered_ones() {
    use Command::{
        Append, Delete, Expire, Increase, IncreaseField, IncreaseScore, Push, RemoveField, Score,
        Set, SetField,
    };
    // The first commands, the ordered and the plain ones, and a serial order of the last two.
    let cases: [[&[Command]; 4]; 14] = [
        [&[Set(5)], &[Increase(1), Increase(1)], &[Set(9)], &[Set(9)]],
        [&[], &[Increase(1), Increase(1)], &[Set(9)], &[Set(9)]],
        [&[Set(5)], &[Increase(1)], &[Delete], &[Delete]],
        [&[Set(5)], &[Set(6)], &[Delete], &[Delete]],
        [&[Set(5)], &[Set(6)], &[Delete, Set(9), Expire(Some(200))], &[Set(9), Expire(Some(200))]],
        [&[Set(5)], &[Append], &[Set(9), Delete], &[Delete]],
        [&[Set(5), Expire(Some(200))], &[Increase(1)], &[Set(9)], &[Set(9)]],
        [&[Set(5)], &[Increase(1)], &[Expire(Some(200))], &[Increase(1), Expire(Some(200))]],
        // The delete has not seen the value that was created anew.
        [&[Set(5)], &[Delete, Set(6), Increase(1)], &[Delete], &[Set(7)]],
        [&[], &[Push(1)], &[Set(9)], &[Set(9)]],
        [&[SetField(0, 5)], &[IncreaseField(0, 1)], &[SetField(0, 9)], &[SetField(0, 9)]],
        [&[SetField(0, 5)], &[IncreaseField(0, 1)], &[Delete], &[Delete]],
        [
            &[SetField(0, 5), SetField(1, 5)],
            &[IncreaseField(0, 1), IncreaseField(1, 1)],
            &[RemoveField(0)],
            &[IncreaseField(1, 1), RemoveField(0)],
        ],
        [&[Score(0, 5)], &[IncreaseScore(0, 1)], &[Score(0, 9)], &[Score(0, 9)]],
    ];
    for ([first, ordered, plain, serial], variant) in
        cases.into_iter().flat_map(|case| (0..8).map(move |it| (case, it)))
    {
        let [is_stable, by_state, is_primary] = [1, 2, 4].map(|bit| variant & bit != 0);
        let (mut expected, mut regions) = (regions(), regions());
        first.iter().chain(serial).for_each(|it| expected[0].run(b"k", &[*it]));
        regions[0].set_term(is_primary.into());
        regions[0].run(b"k", first);
        deliver_all(&mut regions);
        (0..3).filter(|_| is_stable).for_each(|_| compact(&mut regions));
        plain.iter().for_each(|it| regions[1].run(b"k", &[*it]));
        regions[0].writer.is_ordered = true;
        regions[0].writer.now_ms += 10;
        ordered.iter().for_each(|it| regions[0].run(b"k", &[*it]));
        if by_state {
            for (from, to) in [(0, 1), (0, 1), (1, 0), (1, 0)] {
                transfer(&mut regions, from, to);
            }
        }
        deliver_all(&mut regions);
        for region in &regions {
            let (found, expected) = (show(&region.contents()), show(&expected[0].contents()));
            assert_eq!(found, expected, "{first:?}, then {ordered:?} against {plain:?}, {variant}");
        }
    }
}

/// The home has compacted the root, and the sender of the state has not.
#[test]
fn a_new_replica_gets_an_ordered_write_whose_root_it_has_never_seen() {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::Set(5)]);
    deliver_all(&mut regions);
    let root = regions[0].clock.clone();
    compact(&mut regions);
    for other in [1, 2] {
        regions[0].horizon.on_held(RegionId(other), &root);
    }
    regions[0].stand();
    regions[0].writer.is_ordered = true;
    regions[0].run(b"k", &[Command::Increase(1)]);
    deliver_all(&mut regions);

    let mut new = Region::new(2);
    let (stripe, mut sent) = (new.keyspace.key(b"k").stripe() as u16, Vec::new());
    encode_stripe_state(&regions[1].keyspace, (0, stripe), true, &mut sent);
    let Ok(Effect::Note(note @ Note::State { stable, .. })) = Effect::decode(&mut &sent[..]) else {
        panic!("this is no state")
    };
    assert!(!clock_of_bytes(stable).expect("a version vector").includes(&root));
    assert!(compacted_before(&note).expect("the encoding is valid").includes(&root));
    merge_state(&new.keyspace, &mut new.writer, &note).expect("the encoding is valid");
    new.publish();
    assert_eq!(show(&new.contents()), show(&regions[0].contents()));
}

/// It has only its own records, so a peer takes it for a new replica.
#[test]
fn a_founder_does_not_get_back_a_key_that_it_has_deleted() {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::Set(5)]);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    regions[0].run(b"k", &[Command::Delete]);
    regions[1].run(b"other", &[Command::Set(2)]);
    let (stripe, mut sent) = (regions[0].keyspace.key(b"k").stripe() as u16, Vec::new());
    encode_stripe_state(&regions[1].keyspace, (0, stripe), true, &mut sent);
    let Ok(Effect::Note(note)) = Effect::decode(&mut &sent[..]) else { panic!("this is no state") };
    let founder = &mut regions[0];
    merge_state(&founder.keyspace, &mut founder.writer, &note).expect("the encoding is valid");
    founder.publish();
    assert_eq!(show(&founder.contents()), "");
}

fn any_command() -> impl Strategy<Value = Command> {
    let string = prop_oneof![Just(Command::Delete), Just(Command::Append), item_command()];
    prop_oneof![command(), string, super::patches::any_command()]
}

proptest! {
    #[test]
    fn ordered_and_plain_writes_converge(
        steps in steps(any_command()),
        kinds in prop::collection::vec((0..REGIONS, any::<bool>()), 60),
    ) {
        let steps = steps.into_iter().zip(kinds);
        let steps = steps.flat_map(|(step, (at, is_ordered))| [Step::Order(at, is_ordered), step]);
        let regions = go_through(&Vec::from_iter(steps), true);
        prop_assert_eq!(regions[0].contents(), regions[1].contents());
        prop_assert_eq!(regions[0].contents(), regions[2].contents());
    }
}
