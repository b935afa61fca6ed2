//! A renewal wins over a concurrent expiry, and the key keeps its whole value.

use proptest::prelude::*;
use trefoil_clock::ShardId;

use super::histories::{Step, check_convergence, command, steps, take_step};
use super::*;
use crate::crdt::ExpiryLimit;
use crate::expiry::{ExpiryCursor, expire_step};
use Command::*;

pub(super) type Contents = Vec<(Vec<u8>, Vec<u8>, Option<u64>)>;

/// The key's first deadline is this far away, and the renewed one `LONG`.
pub(super) const SHORT: u8 = 10;
pub(super) const LONG: u8 = 200;

/// Three regions that all hold `k` with the short deadline.
pub(super) fn holding(value: &[Command], is_stable: bool) -> Vec<Region> {
    let mut regions = regions();
    regions[0].run(b"k", &[value, &[Expire(Some(SHORT))]].concat());
    deliver_all(&mut regions);
    if is_stable {
        take_step(&mut regions, &Step::CatchUp);
    }
    regions
}

pub(super) fn pass_first_deadline(regions: &mut [Region]) {
    regions.iter_mut().for_each(|region| region.writer.now_ms += 2 * u64::from(SHORT));
}

pub(super) fn deliver_from(regions: &mut [Region], from: usize, to: usize) {
    while deliver(regions, from, to) {}
}

/// Delivers everything, and returns what all regions then hold without any metadata.
pub(super) fn converged(regions: &mut [Region]) -> Contents {
    take_step(regions, &Step::CatchUp);
    let contents = regions[0].contents();
    for region in regions {
        assert_eq!(region.contents(), contents, "region {}", region.number());
        assert_eq!((region.keyspace.unsettled(), region.follower.unsettled()), (0, 0));
    }
    contents
}

pub(super) fn values() -> Vec<Vec<Command>> {
    use streams::StreamCommand::{Add, Create, Read};
    vec![
        vec![Set(7)],
        vec![SetItem(4, Deadline::None)],
        vec![Increase(3)],
        vec![SetField(0, 1), IncreaseField(1, 2), ExpireField(2, 250)],
        vec![AddMember(0), AddMember(1)],
        vec![Score(0, 1), IncreaseScore(1, 3)],
        vec![Push(1), Push(2), Insert(0, 3)],
        vec![Raise(1, 2), Raise(3, 4)],
        [Create, Add, Add, Read(0)].map(Stream).to_vec(),
    ]
}

#[test]
fn every_type_survives_whole_by_log_and_by_state_transfer() {
    let cases =
        values().into_iter().flat_map(|value| (0..16).map(move |bits| (value.clone(), bits)));
    for (value, bits) in cases {
        let [is_stable, persists, by_state, renewal_first] =
            [1, 2, 4, 8].map(|bit| bits & bit != 0);
        let mut regions = holding(&value, is_stable);
        regions[0].run(b"k", &[Expire((!persists).then_some(LONG))]);
        let renewed = regions[0].contents();
        pass_first_deadline(&mut regions);
        regions[2].run(b"k", &[Sweep]);
        assert_eq!(regions[2].contents(), []);
        if renewal_first {
            deliver_from(&mut regions, 0, 2);
        }
        match by_state {
            true => (0..2).for_each(|_| transfer(&mut regions, 2, 0)),
            false => deliver_from(&mut regions, 2, 0),
        }
        assert_eq!(regions[0].contents(), renewed, "{value:?} {bits}");
        assert_eq!(converged(&mut regions), renewed, "{value:?} {bits}");
    }
}

#[test]
fn timestamps_that_run_ahead_do_not_make_a_renewal_look_expired() {
    let mut regions = holding(&[Set(5)], true);
    regions.iter().for_each(|region| region.keyspace.sequencer().pace_until(9_000_000));
    regions[0].run(b"k", &[Expire(Some(LONG))]);
    pass_first_deadline(&mut regions);
    regions[2].run(b"k", &[Sweep]);
    assert_eq!(show(&converged(&mut regions)), "5");
}

#[test]
fn a_key_that_was_not_renewed_stays_expired() {
    for by_state in [false, true] {
        let mut regions = holding(&[AddMember(0)], false);
        // The expiry has seen this renewal.
        regions[0].run(b"k", &[Expire(Some(SHORT + 1))]);
        deliver_all(&mut regions);
        regions[2].writer.now_ms += 2 * u64::from(SHORT);
        regions[2].run(b"k", &[Sweep]);
        (0..2).filter(|_| by_state).for_each(|_| transfer(&mut regions, 2, 0));
        assert_eq!(converged(&mut regions), []);
    }
}

#[test]
fn writes_after_a_stale_expiry_apply_to_the_restored_value() {
    for (value, later, expected) in [
        (vec![Set(5)], vec![Set(9)], "9"),
        (vec![Set(5)], vec![Increase(1)], "6"),
        (vec![AddMember(0)], vec![AddMember(1)], "a\nb"),
        (vec![AddMember(0)], vec![AddMember(1), RemoveMember(1)], "a"),
        (vec![Set(5)], vec![Set(9), Delete], ""),
        (vec![Set(5)], vec![Delete], ""),
    ] {
        // Either the write meets the expired key, or the background scan does first.
        for [is_swept, renewal_first] in [[false, false], [true, false], [true, true]] {
            // A DEL of a key that is already gone logs nothing.
            if is_swept && matches!(later[..], [Delete]) {
                continue;
            }
            let mut regions = holding(&value, true);
            regions[0].run(b"k", &[Expire(Some(LONG))]);
            pass_first_deadline(&mut regions);
            if is_swept {
                regions[2].run(b"k", &[Sweep]);
            }
            if renewal_first {
                deliver_from(&mut regions, 0, 2);
            }
            later.iter().for_each(|command| regions[2].run(b"k", &[*command]));
            let shown = show(&converged(&mut regions));
            assert_eq!(shown.trim_end(), expected, "{later:?} {is_swept}");
            assert_eq!(regions[0].keyspace.conflicts_to_bytes(), None, "a copy is no sibling");
        }
    }
}

#[test]
fn two_regions_that_restore_a_counter_lose_no_increment() {
    let mut regions = holding(&[Set(100)], true);
    regions[2].run(b"k", &[Increase(1)]);
    regions[0].run(b"k", &[Increase(2), Expire(Some(LONG))]);
    regions[1].run(b"k", &[Increase(4), Expire(Some(LONG))]);
    pass_first_deadline(&mut regions);
    regions[2].run(b"k", &[Sweep]);
    (0..2).for_each(|to| deliver_from(&mut regions, 2, to));
    regions[1].run(b"k", &[Increase(8)]);
    assert_eq!(show(&converged(&mut regions)), "115");
}

#[test]
fn concurrent_copies_for_different_expiries_lose_no_increment() {
    for (ahead, behind, is_behind_later) in [(0, 1, true), (1, 0, true), (0, 1, false)] {
        let mut regions = holding(&[Set(100)], true);
        regions[0].run(b"k", &[Increase(1)]);
        regions[..2].iter_mut().for_each(|region| region.run(b"k", &[Expire(Some(LONG))]));
        deliver_from(&mut regions, 0, 1);
        pass_first_deadline(&mut regions);
        regions[2].run(b"k", &[Sweep]);
        assert!(deliver(&mut regions, 0, 2));
        regions[2].run(b"k", &[Sweep]);
        regions[if is_behind_later { behind } else { ahead }].writer.now_ms += 1;
        // One region restores for both expiries, and the other for the first only.
        deliver_from(&mut regions, 2, ahead);
        assert!(deliver(&mut regions, 2, behind));
        for (from, to) in [(ahead, behind), (behind, ahead)] {
            deliver_from(&mut regions, from, to);
            assert_eq!(show(&regions[to].contents()), "101", "{ahead} {is_behind_later}");
        }
        assert_eq!(show(&converged(&mut regions)), "101", "{ahead} {is_behind_later}");
    }
}

#[test]
fn a_restore_does_not_undo_a_concurrent_removal() {
    for (value, removal, expected) in [
        (vec![AddMember(0), AddMember(1)], RemoveMember(0), "b"),
        (vec![AddMember(0), AddMember(1)], Delete, ""),
        (vec![Set(5)], Set(6), "6"),
    ] {
        let mut regions = holding(&value, true);
        regions[0].run(b"k", &[Expire(Some(LONG))]);
        deliver_from(&mut regions, 0, 1);
        pass_first_deadline(&mut regions);
        regions[1].run(b"k", &[removal]);
        let wanted = regions[1].contents();
        regions[2].run(b"k", &[Sweep]);
        deliver_from(&mut regions, 2, 0);
        assert_eq!(converged(&mut regions), wanted, "{removal:?}");
        assert_eq!(show(&wanted).trim_end(), expected);
    }
}

#[test]
fn a_delete_that_missed_the_renewal_also_wins() {
    let mut regions = holding(&[Set(5)], true);
    regions[0].run(b"k", &[Expire(Some(LONG))]);
    regions[1].run(b"k", &[Delete]);
    pass_first_deadline(&mut regions);
    regions[2].run(b"k", &[Sweep]);
    deliver_from(&mut regions, 2, 0);
    assert_eq!(converged(&mut regions), []);
}

#[test]
fn a_reused_key_is_restored_without_its_expired_value() {
    let mut regions = holding(&[Set(100)], true);
    regions[2].run(b"k", &[Increase(10)]);
    pass_first_deadline(&mut regions);
    // Region 2 never receives this expiry and this renewal of the next value.
    regions[0].run(b"k", &[Increase(1), Expire(Some(LONG))]);
    regions[2].writer.now_ms += 1;
    regions[2].run(b"k", &[Increase(2), Expire(Some(SHORT))]);
    deliver_from(&mut regions, 2, 0);
    regions[0].run(b"k", &[Expire(Some(LONG))]);
    pass_first_deadline(&mut regions);
    regions[2].run(b"k", &[Sweep]);
    assert_eq!(show(&converged(&mut regions)), "3");
}

#[test]
fn a_renewed_field_survives_with_the_deadline_of_its_key() {
    let mut regions = regions();
    regions[0].run(b"k", &[ExpireField(0, SHORT), ExpireField(1, SHORT), Expire(Some(250))]);
    take_step(&mut regions, &Step::CatchUp);
    regions[0].run(b"k", &[ExpireField(0, LONG)]);
    pass_first_deadline(&mut regions);
    regions[2].run(b"k", &[Sweep]);
    regions[0].run(b"k", &[Sweep]);
    let renewed = regions[0].contents();
    assert_eq!((renewed[0].2, regions[2].contents()), (Some(1_000_250), Vec::new()));
    assert_eq!(converged(&mut regions), renewed);
}

#[test]
fn reads_hide_an_expired_key_and_the_scan_deletes_it_within_its_limit() {
    let mut regions = holding(&[Set(1)], true);
    let cut_off_at = Some(regions[0].keyspace.sequencer().last_lsn());
    regions[0].run(b"new", &[Set(2), Expire(Some(SHORT))]);
    pass_first_deadline(&mut regions);
    let Region { keyspace, writer, .. } = &mut regions[0];
    let key = keyspace.key(b"k");
    let limits = keyspace.expiry_limits().expect("it merges");
    limits.set(ShardId(0), ExpiryLimit { confirmed_ms: 0, cut_off_at: None });
    assert!(Txn::single(keyspace, writer, 0, &key).meta(&key).is_none());
    assert!(limits.take_demand());
    let deadline = 1_000_000 + u64::from(SHORT);
    for (confirmed_ms, cut_off_at, left) in
        [(deadline - 1, None, 2), (0, cut_off_at, 1), (deadline, None, 0)]
    {
        limits.set(ShardId(0), ExpiryLimit { confirmed_ms, cut_off_at });
        let mut cursor = ExpiryCursor::default();
        while !expire_step(keyspace, writer, &mut cursor, 0, 1).wrapped {}
        assert_eq!(contents(keyspace, 0).len(), left);
        assert!(limits.take_demand() && !limits.take_demand());
    }
}

/// Mostly deadlines and their expiry.
fn expiring_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        3 => (0u8..20).prop_map(|ms| Expire(Some(ms))),
        3 => prop::option::of(200u8..).prop_map(Expire),
        4 => Just(Sweep),
        3 => (0u8..3).prop_map(AddMember),
        3 => any::<i8>().prop_map(Increase),
        5 => command(),
    ]
}

proptest! {
    #[test]
    fn histories_with_many_expiries_converge(steps in steps(expiring_command())) {
        check_convergence(&steps)?;
    }

    /// The regions add to the key, at least one renews it, and the others expire it.
    #[test]
    fn nothing_that_was_added_to_a_renewed_key_is_lost(
        is_counter in any::<bool>(),
        before in prop::collection::vec((0..REGIONS, 0..REGIONS), 0..12),
        after in prop::collection::vec((0..REGIONS, 0..REGIONS, 0u8..4), 0..24),
        renewers in 1..REGIONS,
    ) {
        let addition = |count: i64| if is_counter { Increase(1) } else { AddMember(20 + count as u8) };
        let (mut regions, mut total) = (holding(&[addition(0)], before.len() % 2 == 0), 1);
        let mut add = |region: &mut Region| {
            region.run(b"k", &[addition(total)]);
            total += 1;
        };
        for (from, to) in before {
            if from == to { add(&mut regions[to]) } else { _ = deliver(&mut regions, from, to) }
        }
        regions[..renewers].iter_mut().for_each(|region| region.run(b"k", &[Expire(Some(LONG))]));
        pass_first_deadline(&mut regions);
        for (from, to, action) in after {
            match action {
                _ if from != to => _ = deliver(&mut regions, from, to),
                0 => regions[to].restart(),
                1 => regions[to].run(b"k", &[Sweep]),
                _ => add(&mut regions[to]),
            }
        }
        let value = converged(&mut regions).remove(0).1;
        let found = match is_counter {
            true => number(&value),
            false => Some(value.iter().filter(|byte| **byte != b'\n').count() as i64),
        };
        prop_assert_eq!(found, Some(total));
    }
}
