//! Tests of the stored formats of cursors and slots.

use proptest::prelude::*;
use trefoil_clock::{Epoch, EpochEntry, EpochTable, Lsn, NodeId, Position};
use trefoil_cluster::state::SlotSet;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::stream::StreamId;
use trefoil_store::txn::{Writer, change_catalog};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use super::{Checkpoint, Cursor, Part, RecordTime, Slot, SlotCache, Target};

/// Version 1 cursors. They must decode in every later release.
const TWO_SHARDS: &str =
    "c1.gIABAgCCyvrXDeuRt4wIAQj22t6ArDQAAQD_AwAAAYLK-tcNlvSc7AsBEffa3oCsNAABgAT_BwAArsEToQ";
const REGION_IN_SNAPSHOT: &str =
    "c1.AAEAzeat0grf9s2CBQELl5LdgKw0AAEA_wcAAYACFIACAADqRxfAogGBAgEAFCYXwKIBAADrDzu4";

fn cursor_at(lsn: u64) -> Cursor {
    let position = Position { epoch: Epoch(1), lsn: Lsn(lsn) };
    Cursor {
        slot: None,
        copied: 0,
        parts: vec![Part { position, ..Part::at_start(0, SlotSet::ALL) }],
    }
}

#[test]
fn version_1_cursors_decode() {
    let [sharded, region] = [TWO_SHARDS, REGION_IN_SNAPSHOT].map(|text| {
        let cursor = Cursor::decode(text.as_bytes()).unwrap();
        assert_eq!(cursor.encode(), text);
        cursor
    });
    let place = |part: &Part| (part.log, part.position.lsn.0, part.slots.to_string());
    let places: Vec<_> = sharded.parts.iter().map(place).collect();
    assert_eq!(places, [(0, 8, "0-8191".into()), (1, 17, "8192-16383".into())]);
    assert!(!sharded.is_in_snapshot() && region.is_in_snapshot());
    assert_eq!(region.parts[0].causal.as_ref().unwrap().complete.ends().len(), 2);
}

#[test]
fn a_cursor_with_impossible_fields_is_refused() {
    let spoilers: [fn(&mut Cursor); 4] = [
        |it| it.copied = 16_385,
        |it| it.parts.clear(),
        |it| it.parts[0].tables[3] = 4,
        |it| it.parts[0].position.lsn = Lsn(u64::MAX),
    ];
    for spoil in spoilers {
        let mut cursor = cursor_at(1);
        spoil(&mut cursor);
        assert_eq!(Cursor::decode(cursor.encode().as_bytes()), None);
    }
}

proptest! {
    #[test]
    fn a_damaged_cursor_is_refused(at in 0..TWO_SHARDS.len(), byte: u8) {
        let mut text = TWO_SHARDS.as_bytes().to_vec();
        prop_assert_eq!(Cursor::decode(&text[..at]), None);
        let is_same = std::mem::replace(&mut text[at], byte) == byte;
        prop_assert_eq!(Cursor::decode(&text).is_some(), is_same);
    }
}

#[test]
fn a_position_is_cut_only_by_another_leaders_epoch() {
    let entry = |epoch, leader, first| EpochEntry {
        epoch: Epoch(epoch),
        leader: NodeId(leader),
        first_lsn: Lsn(first),
    };
    let table = |entries: &[EpochEntry]| EpochTable::from_entries(entries.to_vec()).unwrap();
    let (first, second) = (entry(1, 7, 1), entry(2, 8, 10));
    let mut part = Part::at_start(0, SlotSet::ALL);
    part.move_to(Lsn(15), &table(&[first, second]));
    let verdict =
        |entries: &[EpochEntry]| (part.is_in(&table(entries)), part.is_cut_from(&table(entries)));
    assert_eq!(verdict(&[first]), (false, false), "a lagging follower");
    assert_eq!(verdict(&[first, second, entry(3, 7, 16)]), (true, false));
    assert_eq!(verdict(&[first, second, entry(3, 7, 15)]), (false, true));
    assert_eq!(verdict(&[first, entry(2, 9, 10)]), (false, true), "two manual promotions");
}

#[test]
fn a_late_acknowledgement_neither_revives_a_slot_nor_moves_its_successor() {
    let sequencer = Sequencer::starting_after(Lsn::ZERO, trefoil_clock::Hlc::default());
    let (keyspace, cache) = (Keyspace::new(KeyHasher::new(1), sequencer, 1), SlotCache::default());
    let cursors_after = |changes: &[Change]| -> Vec<Cursor> {
        change_catalog(&keyspace, &mut Writer::new(0, 1), Namespace::Changes, changes);
        cache.get(keyspace.catalog()).iter().map(|slot| slot.cursor.clone()).collect()
    };
    let old = Slot {
        name: "s".into(),
        id: 1,
        pattern: None,
        into: None,
        owner: None,
        quiet_since: None,
        cursor: cursor_at(1),
    };
    let new = Slot { id: 2, cursor: cursor_at(7), ..old.clone() };
    assert_eq!(cursors_after(&[old.creation()]), [cursor_at(1)]);
    assert_eq!(cursors_after(&[old.acknowledgement(&cursor_at(5))]), [cursor_at(5)]);
    assert_eq!(cursors_after(&old.removal()), []);
    assert_eq!(cursors_after(&[old.acknowledgement(&cursor_at(6))]), []);
    assert_eq!(cursors_after(&[new.creation()]), [cursor_at(7)]);

    assert_eq!(cursors_after(&[new.skip(&cursor_at(9))]), [cursor_at(9)]);
    let quiet = Slot { pattern: Some(b"a*".into()), ..cache.get(keyspace.catalog())[0].clone() };
    let skipped =
        [6, 7, 8, 9, 10].map(|lsn| quiet.after_skipped(&cursor_at(lsn), Some(b"a*")).is_some());
    assert_eq!(skipped, [false, true, true, false, false]);
    assert_eq!(quiet.after_skipped(&cursor_at(8), None), None, "a wider pattern");
    let two = |first, second| {
        let mut cursor = cursor_at(first);
        cursor.parts.push(Part { log: 1, ..cursor_at(second).parts.remove(0) });
        cursor
    };
    let sharded = Slot { quiet_since: Some(two(1, 1)), cursor: two(5, 5), ..new.clone() };
    assert_eq!(sharded.after_skipped(&two(3, 7), None), Some(two(5, 7)));
    assert_eq!(cursors_after(&[new.acknowledgement(&cursor_at(12))]), [cursor_at(12)]);
    assert_eq!(cursors_after(&[quiet.skip(&cursor_at(10))]), [cursor_at(12)], "a late skip");
}

#[test]
fn version_1_slots_keep_their_bytes() {
    let pattern = Some(b"a*".to_vec());
    let slot = Slot {
        name: "s".into(),
        id: 9,
        pattern,
        into: None,
        owner: None,
        quiet_since: None,
        cursor: cursor_at(5),
    };
    let cursor = [0, 1, 0, 0, 0, 1, 5, 0, 0, 1, 0, 255, 7, 0, 0];
    let entry = |name: &str, head: &[u8]| Change {
        name: name.into(),
        value: Some([head, &cursor].concat()),
    };
    assert_eq!(slot.creation(), entry("slot/s", b"\x01s\x09\x01\x02a*\x00"));
    assert_eq!(slot.acknowledgement(&slot.cursor), entry("position/s", &[9]));
    assert_eq!(slot.skip(&slot.cursor), entry("quiet/s", &[&[9][..], &cursor].concat()));
    let owner = Change { name: "owner/s".into(), value: Some(b"\x09\x03ann".into()) };
    assert_eq!(slot.ownership(b"ann"), owner);
}

#[test]
fn version_1_targets_and_checkpoints_keep_their_bytes() {
    let target = Target { db: 1, key: b"k".into(), user: b"u".into(), member: 2, len_max: 3 };
    assert_eq!(postcard::to_vec(&target).unwrap(), b"\x01\x01k\x01u\x02\x03");

    let head = [&[7; 8][..], &[1], &[0, 1, 0, 0, 0, 1, 5, 0, 0, 1, 0, 255, 7, 0, 0]].concat();
    let staged = Some((StreamId { ms: 4, seq: 6 }, b"*0\r\n".to_vec()));
    for (staged, tail) in [(None, &b"\x00"[..]), (staged, b"\x01\x04\x06*0\r\n")] {
        let checkpoint = Checkpoint { version: [7; 8], cursor: cursor_at(5), staged };
        assert_eq!(checkpoint.encode(), [&head, tail].concat());
        assert_eq!(Checkpoint::decode(&checkpoint.encode()), Some(checkpoint));
    }
    for tail in [&b""[..], b"\x00x", b"\x01\x04\x06"] {
        assert_eq!(Checkpoint::decode(&[&head, tail].concat()), None);
    }
}

#[test]
fn a_cursor_with_a_slot_and_a_fingerprint_keeps_its_text() {
    let text = "c1.AAEAAAABBYOAgICAgEAAAQD_BwAACQAAAAAAAACCvrjx";
    let mut cursor = Cursor { slot: Some(9), ..cursor_at(5) };
    cursor.parts[0].time = RecordTime { ms: 3, fingerprint: 1 };
    assert_eq!(cursor.encode(), text);
    assert_eq!(Cursor::decode(text.as_bytes()), Some(cursor));
}
