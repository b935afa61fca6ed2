//! A repair must not undo a write or a delete that races with it.

use super::*;

fn sample(region: &mut Region) -> KeySample {
    let key = region.keyspace.key(b"k");
    Txn::single(&region.keyspace, &mut region.writer, 0, &key).sample(&key)
}

fn repair(region: &mut Region, token: &str, payload: &[u8]) -> Result<bool, DecodeError> {
    let key = region.keyspace.key(b"k");
    let mut txn = Txn::single(&region.keyspace, &mut region.writer, 0, &key);
    let result = txn.repair(&key, token.as_bytes(), payload);
    txn.commit();
    region.publish();
    result
}

/// All regions have a stable hash, except that region 1 has silently lost it. Also returns that
/// region's token and the payload for its repair.
fn with_lost_key() -> (Vec<Region>, String, Vec<u8>) {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::SetField(0, 1), Command::SetField(1, 2)]);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    for keyspace in [&regions[1].keyspace, &regions[1].follower] {
        let stamp = Stamp { lsn: Lsn(1), hlc: Hlc(0) };
        Txn::replaying(keyspace, &mut writer(), stamp).delete(&keyspace.key(b"k"));
    }
    let (token, payload) = (sample(&mut regions[1]).token, sample(&mut regions[0]).payload(b"k"));
    (regions, token, payload)
}

const RACING: [Command; 5] = [
    Command::Delete,
    Command::Flush,
    Command::RemoveField(0),
    Command::SetField(0, 9),
    Command::Set(9),
];

#[test]
fn a_write_in_flight_applies_on_top_of_a_repair() {
    for command in RACING {
        let (mut regions, token, payload) = with_lost_key();
        regions[2].run(b"k", &[command]);
        let expected = regions[2].contents();
        assert_eq!(repair(&mut regions[1], &token, &payload), Ok(true));
        deliver_all(&mut regions);
        assert!(regions.iter().all(|region| region.contents() == expected), "{command:?}");
    }
}

#[test]
fn a_write_that_arrives_first_cancels_a_repair_even_if_it_changes_nothing() {
    for (command, by_state) in RACING.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let (mut regions, token, payload) = with_lost_key();
        regions[2].run(b"k", &[command]);
        if by_state {
            (0..2).for_each(|_| transfer(&mut regions, 2, 1));
        }
        deliver_all(&mut regions);
        (0..3).for_each(|_| compact(&mut regions));
        assert_eq!(repair(&mut regions[1], &token, &payload), Ok(false), "{command:?}");
    }
}

#[test]
fn a_repair_waits_for_stability_and_rejects_bad_payloads() {
    let (mut regions, _, _) = with_lost_key();
    regions[0].run(b"k", &[Command::IncreaseField(0, 1)]);
    deliver_all(&mut regions);
    let (token, source) = (sample(&mut regions[1]).token, sample(&mut regions[0]));
    let payload = source.payload(b"k");
    assert_eq!(repair(&mut regions[1], &token, &payload), Ok(false));
    (0..3).for_each(|_| compact(&mut regions));
    for bad in [&b""[..], &payload[1..], &source.payload(b"other")] {
        assert!(repair(&mut regions[1], &token, bad).is_err());
    }
    assert_eq!(repair(&mut regions[1], &token, &payload), Ok(true));
    assert_eq!(regions[1].contents(), regions[0].contents());
}

#[test]
fn a_key_whose_metadata_outlives_stability_is_not_repaired() {
    let mut regions = regions();
    regions[0].run(b"k", &[Command::AddMember(0)]);
    regions[2].run(b"k", &[Command::IncreaseField(0, 1)]);
    deliver_all(&mut regions);
    (0..3).for_each(|_| compact(&mut regions));
    let (token, payload) = (sample(&mut regions[1]).token, sample(&mut regions[0]).payload(b"k"));
    assert_eq!(repair(&mut regions[1], &token, &payload), Ok(false));
}
