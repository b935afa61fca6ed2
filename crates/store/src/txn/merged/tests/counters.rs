//! Counters at the limits of their range and precision.

use trefoil_json::Number;

use super::json::JsonCommand;
use super::*;
use crate::crdt::{Amount, DotMap, Place};

fn transact(region: &mut Region, body: impl FnOnce(&mut Txn<'_>, &Key<'_>)) {
    let key = region.keyspace.key(b"k");
    let mut txn = Txn::single(&region.keyspace, &mut region.writer, 0, &key);
    body(&mut txn, &key);
    txn.commit();
    region.publish();
}

/// INCRBY, or INCRBYFLOAT of a whole number.
fn add(txn: &mut Txn<'_>, key: &Key<'_>, by: i128) {
    let parse = |text: &[u8]| String::from_utf8_lossy(text).parse::<i128>().expect("a number");
    let before = txn.string(key).expect("a string").map_or(0, |it| parse(it.bytes()));
    let amount = Amount::of_text(by.to_string().as_bytes());
    txn.increase(key, amount, (before + by).to_string().as_bytes());
}

fn add_score(txn: &mut Txn<'_>, key: &Key<'_>, by: f64) {
    let mut sorted = txn.edit_sorted_set(key).expect("a sorted set");
    let before = sorted.view().score(b"m").unwrap_or_default().value();
    sorted.increase(b"m", Score::new(before + by).expect("a number"), by);
}

#[track_caller]
fn assert_all_show(regions: &mut [Region], expected: &str) {
    deliver_all(regions);
    let shown: Vec<_> = regions.iter().map(|region| show(&region.contents())).collect();
    assert_eq!(shown, [expected; REGIONS]);
}

#[test]
fn a_counter_that_is_often_deleted_stays_exact_and_small() {
    let mut regions = regions();
    for _ in 0..1_000 {
        transact(&mut regions[0], |txn, key| add(txn, key, 1_800_000_000_000_000_000));
        regions[0].run(b"k", &[Command::Delete]);
    }
    (0..2).for_each(|_| regions[0].run(b"k", &[Command::Increase(1)]));
    assert_all_show(&mut regions, "2");
    let largest = regions[0].log.iter().map(|(.., effects)| effects.len()).max();
    assert!(largest < Some(300), "a record has {largest:?} bytes");
}

#[test]
fn sums_beyond_the_range_of_a_counter_are_exact() {
    const LARGE: i128 = 10i128.pow(21);
    let mut regions = regions();
    regions.iter_mut().for_each(|region| transact(region, |txn, key| add(txn, key, -LARGE)));
    assert_all_show(&mut regions, &(-3 * LARGE).to_string());
    (0..2).for_each(|_| transact(&mut regions[1], |txn, key| add(txn, key, LARGE)));
    assert_all_show(&mut regions, &(-LARGE).to_string());
    // One record has only one dot with which to start a run.
    transact(&mut regions[2], |txn, key| (0..2).for_each(|_| add(txn, key, LARGE)));
    assert_all_show(&mut regions, &LARGE.to_string());
    transact(&mut regions[0], |txn, key| add(txn, key, LARGE));
    assert_all_show(&mut regions, &(2 * LARGE).to_string());
}

#[test]
fn a_script_adds_to_a_rounded_score_exactly() {
    let mut regions = regions();
    transact(&mut regions[0], |txn, key| add_score(txn, key, 1e16));
    transact(&mut regions[0], |txn, key| {
        let script = |txn: &mut Txn<'_>| {
            (0..4).for_each(|_| add_score(txn, key, 1.0));
            Ok::<_, ()>(())
        };
        txn.tentatively(script).expect("it is confirmed");
    });
    assert_all_show(&mut regions, "10000000000000004\nm");
}

#[test]
fn increments_with_more_decimal_places_than_their_score_add_up() {
    let mut regions = regions();
    transact(&mut regions[0], |txn, key| add_score(txn, key, 1.0));
    deliver_all(&mut regions);
    regions.iter_mut().for_each(|it| transact(it, |txn, key| add_score(txn, key, 1.0 / 3_000.0)));
    assert_all_show(&mut regions, "1.001\nm");
}

#[test]
fn json_integers_add_up_across_their_whole_range() {
    let (mut regions, by) = (regions(), Number::Integer(i64::MAX));
    let run = |region: &mut Region, command| region.run(b"k", &[Command::Json(command)]);
    run(&mut regions[0], JsonCommand::Set("", r#"{"n":-9223372036854775807}"#));
    run(&mut regions[0], JsonCommand::Add("n", by));
    deliver_all(&mut regions);
    let by = Number::Integer(1 << 61);
    regions.iter_mut().for_each(|region| run(region, JsonCommand::Add("n", by)));
    deliver_all(&mut regions);
    assert_eq!(json::shown(&mut regions[0], b"k"), format!(r#"{{"n":{}}}"#, 3i64 << 61));
}

#[test]
fn long_runs_add_up_without_saturating() {
    const HALF: i128 = i64::MAX as i128 / 2;
    let mut regions = regions();
    for _ in 0..400 {
        for (at, by) in [HALF, HALF, -2 * HALF].into_iter().enumerate() {
            transact(&mut regions[at], |txn, key| add(txn, key, by));
            deliver_all(&mut regions);
        }
    }
    assert_all_show(&mut regions, "0");
}

#[test]
fn a_stored_run_that_has_saturated_is_not_continued() {
    let (dot, place) = (|stamp| Dot { stamp: Hlc(stamp), origin: Origin(1) }, Place::string());
    for saturated in [i128::MAX, i128::MIN] {
        let (mut dots, held) = (DotMap::default(), VersionVector::default());
        dots.add(&place, dot(1), &held, Amount::of_bytes(saturated.to_le_bytes()), None, None);
        dots.clear();
        let mut dots = DotMap::of_bytes(&dots.to_bytes()).expect("the encoding is valid");
        for (stamp, by) in [(2, 5), (3, -7)] {
            dots.add(&place, dot(stamp), &held, by.into(), None, None);
        }
        let added = dots.reading(&place).and_then(|it| it.added).expect("two increments");
        assert_eq!(added.to_text(), "-2");
    }
}
