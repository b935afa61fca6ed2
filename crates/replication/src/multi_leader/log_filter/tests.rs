//! What a link sends of a log.

use trefoil_clock::Epoch;

use trefoil_store::key::shard_of_slot;
use trefoil_store::record::Cause;
use trefoil_store::slot::slot_of;

use super::*;

fn dot(region: u32, epoch: u64, stamp: u64) -> Dot {
    Dot { stamp: Hlc(stamp), origin: Origin::of_region(RegionId(region), Epoch(epoch)) }
}

fn clock(ends: &[Dot]) -> VersionVector {
    let mut clock = VersionVector::default();
    ends.iter().for_each(|end| clock.advance(*end));
    clock
}

fn standing(origin: Origin, held: &[Dot]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let clock = &clock_to_bytes(&clock(held))[..];
    let [acked, held, stable] = [&[][..]; 3];
    let holdings = ShardOwnership::default();
    Note::Progress { origin, clock, acked, held, stable, holdings }.encode(&mut bytes);
    bytes
}

fn own() -> Vec<u8> {
    let mut bytes = Vec::new();
    Effect::Flush { table: 0 }.encode(&mut bytes);
    bytes
}

/// Region 0's output for region 1: `S` is a progress report, `n` a dot and `r` a record.
fn sent(filter: &mut LogFilter, log: &[(u64, Vec<u8>)]) -> String {
    let (mut out, mut text) = (Vec::new(), String::new());
    for (stamp, effects) in log {
        let at = (Lsn(*stamp), Hlc(*stamp));
        filter.on_record(at, effects, &mut out).expect("a valid record");
    }
    let mut rest = &out[..];
    while !rest.is_empty() {
        text.push_str(&match Effect::decode(&mut rest).expect("a valid record") {
            Effect::Note(Note::Progress { .. }) => "S ".to_owned(),
            Effect::Note(Note::Merged { dot, effects: [], .. }) => format!("n{} ", dot.stamp.0),
            Effect::Note(Note::Merged { dot, .. }) => format!("r{} ", dot.stamp.0),
            _ => "? ".to_owned(),
        });
    }
    text
}

#[test]
fn dots_of_an_earlier_epoch_are_sent_even_if_the_receiver_has_the_records() {
    let (first, second) = (dot(0, 1, 0).origin, dot(0, 2, 0).origin);
    let log = [
        (1, standing(first, &[])),
        (2, own()),
        (3, own()),
        (4, standing(second, &[dot(0, 1, 3)])),
        (5, own()),
    ];
    let receiver_clock = clock(&[dot(0, 1, 3)]);
    let mut filter = LogFilter::new(dot(1, 1, 0).origin, 0b11, receiver_clock);
    assert_eq!(sent(&mut filter, &log), "S n3 r5 ");
}

#[test]
fn the_stream_starts_where_the_receiver_lacks_nothing_earlier() {
    let leader = dot(0, 1, 0).origin;
    let log = [(3, own()), (4, standing(leader, &[dot(0, 1, 3)])), (5, own())];
    let receiver = |held| LogFilter::new(dot(1, 1, 0).origin, 0b11, clock(&[held]));
    let mut filter = receiver(dot(0, 1, 2));
    assert_eq!(sent(&mut filter, &log), "");
    assert!(filter.take_rewind() && !filter.has_started());
    let mut filter = receiver(dot(0, 1, 3));
    assert_eq!(sent(&mut filter, &log), "S r5 ");
    assert!(!filter.take_rewind() && filter.has_started());
    // A third region's records arrive over its own link.
    let mut filter = receiver(dot(0, 1, 3));
    let log = [(4, standing(leader, &[dot(0, 1, 3), dot(2, 1, 1)])), (5, own())];
    assert_eq!(sent(&mut filter, &log), "S r5 ");
}

#[test]
fn writes_that_arrived_as_state_are_relayed_as_state() {
    let leader = dot(0, 1, 0).origin;
    let mut state = Vec::new();
    Note::Holds { clock: &clock_to_bytes(&clock(&[dot(2, 1, 7)])) }.encode(&mut state);
    let log = [(4, standing(leader, &[])), (8, state), (9, own())];
    let log_ends = [(0b011, "S n7 r9 ", Shards::NONE), (0b111, "S ", Shards::ALL)];
    for (relayed, text, needs_state) in log_ends {
        let mut filter = LogFilter::new(dot(1, 1, 0).origin, relayed, VersionVector::default());
        assert_eq!(sent(&mut filter, &log), text);
        assert_eq!(filter.needs_state(), needs_state, "{relayed}");
    }
}

#[test]
fn remote_runs_are_skipped_unless_relayed() {
    let dots = clock(&[dot(1, 1, 6), dot(2, 1, 7)]);
    for (relayed, skips, text) in [(0b011, true, "n6 n7 r9 "), (0b111, false, "r9 ")] {
        let mut filter = LogFilter::new(dot(1, 1, 0).origin, relayed, VersionVector::default());
        assert!(!filter.skip_remote(&dots), "it has not begun");
        sent(&mut filter, &[(4, standing(dot(0, 1, 0).origin, &[]))]);
        assert_eq!(filter.skip_remote(&dots), skips);
        assert_eq!(sent(&mut filter, &[(9, own())]), text);
    }
}

#[test]
fn newer_reports_do_not_starve_an_older_one() {
    let leader = dot(0, 1, 0).origin;
    let mut filter = LogFilter::new(dot(1, 1, 0).origin, 0b11, VersionVector::default());
    sent(&mut filter, &[(1, standing(leader, &[]))]);
    assert!(filter.take_report(Lsn(0)).is_none() && filter.has_pending_report());
    sent(&mut filter, &[(5, standing(leader, &[])), (9, standing(leader, &[]))]);
    assert!(filter.take_report(Lsn(2)).is_some(), "the first one is not replaced by later ones");
    assert!(filter.take_report(Lsn(8)).is_none() && filter.has_pending_report());
    assert!(filter.take_report(Lsn(9)).is_some() && !filter.has_pending_report());
}

#[test]
fn a_record_is_one_note_with_the_subscribed_shards() {
    let shard_of = |key: &[u8]| shard_of_slot(slot_of(key));
    let shards_of = |keys: &[u8]| keys.chunks(1).map(shard_of).collect::<Shards>();
    let deletes = |keys: &[u8]| {
        let mut bytes = Vec::new();
        for key in keys.chunks(1) {
            Effect::Delete { table: 0, key, cause: Cause::Command }.encode(&mut bytes);
        }
        bytes
    };
    // The keys are in ascending shards.
    let all = shards_of(b"bca");
    let (mut start, mut local, mut remote) = (Vec::new(), Vec::new(), Vec::new());
    let holdings = ShardOwnership { serves: all, ..ShardOwnership::default() };
    let [clock, acked, held, stable] = [&[][..]; 4];
    Note::Progress { origin: dot(0, 1, 0).origin, clock, acked, held, stable, holdings }
        .encode(&mut start);
    Note::Spans { shards: all }.encode(&mut local);
    local.extend(deletes(b"bca"));
    let (first, others) = (dot(2, 1, 5).in_shard(shard_of(b"b")), shards_of(b"ca"));
    let clock = &clock_to_bytes(&self::clock(&Vec::from_iter(first.and_in(others))));
    Note::Merged { dot: first, others, clock, effects: &deletes(b"bca") }.encode(&mut remote);
    for (record, keys) in [(&local, "bca"), (&local, "ca"), (&remote, "bca"), (&remote, "ca")] {
        let (keys, subscribed) = (keys.as_bytes(), shards_of(keys.as_bytes()));
        let mut filter =
            LogFilter::new(dot(1, 1, 0).origin, 0b111, VersionVector::default()).within(subscribed);
        sent(&mut filter, &[(1, start.clone())]);
        let mut out = Vec::new();
        filter.on_record((Lsn(9), Hlc(9)), record, &mut out).expect("a valid record");
        let mut rest = &out[..];
        let Ok(Effect::Note(Note::Merged { dot, others, clock, effects })) =
            Effect::decode(&mut rest)
        else {
            panic!("this is no record")
        };
        assert_eq!(
            (others.with(dot.origin.shard().into()), effects),
            (subscribed, &deletes(keys)[..])
        );
        let clock = clock_of_bytes(clock).expect("a clock");
        assert_eq!(clock, clock.within(subscribed), "no dependency is in another shard");
        assert!(rest.is_empty());
    }
}
