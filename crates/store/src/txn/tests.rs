//! End-to-end transaction tests: replaying a writer's log must rebuild its state.

mod memory;

use std::sync::Arc;

use proptest::prelude::*;
use trefoil_clock::{Hlc, Lsn};

use super::*;
use crate::apply::{Progress, Record, Stop, apply, apply_exclusive, apply_live, load_piece};
use crate::collection::{Content, Field, Score};
use crate::entry::Payload;
use crate::expiry::{ExpiryCursor, expire_step};
use crate::record::{LogBatch, Stamp};
use crate::walk::{piece, scan};
use crate::{KeyHasher, Kind, SHARED_LEN_MIN, Sequencer, Value};

pub(crate) fn keyspace() -> Keyspace {
    Keyspace::new(KeyHasher::new(42), Sequencer::starting_after(Lsn(0), Hlc(0)), 1)
}

pub(crate) fn writer() -> Writer {
    let mut writer = Writer::new(0, 1);
    writer.now_ms = 1_000_000;
    writer
}

pub(crate) fn put(
    keyspace: &Keyspace,
    writer: &mut Writer,
    key: &[u8],
    value: &[u8],
    deadline: Deadline,
) {
    let key = keyspace.key(key);
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    txn.put(&key, value.into(), deadline);
    txn.commit();
}

pub(crate) fn get(keyspace: &Keyspace, writer: &mut Writer, key: &[u8]) -> Option<Vec<u8>> {
    let key = keyspace.key(key);
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    let value = txn.string(&key).expect("a string").map(|view| view.bytes().to_vec());
    txn.commit();
    value
}

/// Every record of a batch with its stamp.
pub(crate) fn records(batch: &LogBatch) -> Vec<(Stamp, Vec<u8>)> {
    let mut records = Vec::new();
    for run in &batch.runs {
        let mut input = &batch.bytes[run.start..run.start + run.len];
        let mut stamp = run.base;
        for i in 0..u64::from(run.count) {
            let len = crate::record::codec::decode_version(&mut input).expect("a length") as usize;
            let (mut body, rest) = input.split_at(len);
            let delta = crate::record::codec::decode_version(&mut body).expect("a delta");
            stamp = Stamp { lsn: Lsn(run.base.lsn.0 + i), hlc: Hlc(stamp.hlc.0 + delta) };
            records.push((stamp, body.to_vec()));
            input = rest;
        }
        assert!(input.is_empty());
    }
    records
}

/// Everything in a database: key, value, deadline.
pub(crate) fn contents(keyspace: &Keyspace, db: u8) -> Vec<(Vec<u8>, Vec<u8>, Option<u64>)> {
    let mut writer = writer();
    writer.now_ms = 0;
    let mut keys = Vec::new();
    scan(keyspace, &writer, db, 0, usize::MAX, |met| keys.push(met.key.to_vec()));
    keys.sort();
    keys.dedup();
    let mut found = Vec::new();
    for bytes in keys {
        let key = keyspace.key(&bytes);
        let mut txn = Txn::single(keyspace, &mut writer, db, &key);
        let deadline = txn.peek(&key).expect("the scan returned the key").deadline;
        let value = match txn.peek_collection(&key) {
            Some(kept) => elements(&kept),
            None => {
                let (_, entry) = txn.look_up(&key).expect("the scan returned the key");
                crate::item::wrap(entry.value().bytes(), entry.item()).into()
            }
        };
        found.push((bytes.clone(), value, deadline));
    }
    found
}

/// Whether any key's value is stored outside its entry.
fn has_large_values(keyspace: &Keyspace) -> bool {
    let mut writer = writer();
    writer.now_ms = 0;
    (0..2).any(|db| {
        contents(keyspace, db).iter().any(|(name, ..)| {
            let key = keyspace.key(name);
            let mut txn = Txn::single(keyspace, &mut writer, db, &key);
            let (_, entry) = txn.find_or_hide::<true>(&key).expect("the scan returned the key");
            !matches!(entry.payload(), Payload::Inline(_))
        })
    })
}

/// The elements of a collection, in an order that does not depend on its memory layout.
fn elements(kept: &Kept) -> Vec<u8> {
    let mut all = Vec::new();
    kept.shared().for_each_row(|row| all.extend_from_slice(row));
    if kept.kind() == Kind::STREAM {
        return all;
    }
    let content = Content::new(kept.kind(), &all).expect("whole elements");
    let words: Vec<Vec<u8>> = content.words().map(|word| word.into_owned()).collect();
    let width = if matches!(kept.kind(), Kind::Hash | Kind::SortedSet) { 2 } else { 1 };
    let mut elements: Vec<&[Vec<u8>]> = words.chunks(width).collect();
    if matches!(kept.kind(), Kind::Hash | Kind::Set) {
        elements.sort_unstable();
    }
    elements.concat().join(&b'\n')
}

#[test]
fn an_expired_key_is_deleted_by_its_first_reader_and_logged() {
    let (keyspace, mut writer) = (keyspace(), writer());
    put(&keyspace, &mut writer, b"k", b"v", Deadline::At(1_000_500));
    assert!(get(&keyspace, &mut writer, b"k").is_some());
    writer.now_ms = 1_000_500;
    assert!(get(&keyspace, &mut writer, b"k").is_none());
    assert_eq!((keyspace.len(0), keyspace.deadlines(0), keyspace.memory()), (0, 0, 0));
    let batch = writer.log.take(LogBatch::default());
    assert_eq!(records(&batch).len(), 2);
    assert_eq!(keyspace.sum(|tally| &tally.expired), 1);
}

#[test]
fn a_read_depends_on_the_writes_that_it_observed() {
    let (keyspace, mut writer) = (keyspace(), writer());
    put(&keyspace, &mut writer, b"a", b"1", Deadline::None);
    put(&keyspace, &mut writer, b"b", b"1", Deadline::None);
    let key = keyspace.key(b"a");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    txn.string(&key).expect("a string");
    assert_eq!(txn.commit(), Outcome { written: None, depends_on: Lsn(1) });
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    assert!(txn.delete(&key));
    assert_eq!(txn.commit().depends_on, Lsn(3));
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    assert!(txn.string(&key).expect("nothing").is_none());
    assert_eq!(txn.commit().depends_on, Lsn(3), "a miss depends on the delete");
}

#[test]
fn a_key_changed_after_the_record_got_its_lsn_cannot_be_added() {
    let keyspace = keyspace();
    let (mut first, mut second) = (writer(), writer());
    let keys = [&b"a"[..], b"kept", b"changed", b"deleted", b"new"];
    keys[..4].iter().for_each(|key| put(&keyspace, &mut first, key, b"1", Deadline::None));
    let mut txn = Txn::single(&keyspace, &mut first, 0, &keyspace.key(b"a"));
    txn.delete(&keyspace.key(b"a"));
    put(&keyspace, &mut second, b"changed", b"2", Deadline::None);
    put(&keyspace, &mut second, b"new", b"2", Deadline::None);
    let key = keyspace.key(b"deleted");
    let mut other = Txn::single(&keyspace, &mut second, 0, &key);
    other.delete(&key);
    other.commit();
    let reached = keys.map(|key| txn.try_reach(0, &keyspace.key(key)));
    assert_eq!(reached, [true, true, false, false, false]);
}

#[test]
fn large_values_are_shared_until_they_change() {
    let (keyspace, mut writer) = (keyspace(), writer());
    put(&keyspace, &mut writer, b"big", &vec![1; SHARED_LEN_MIN], Deadline::None);
    let key = keyspace.key(b"big");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    let kept = Arc::clone(
        txn.string(&key)
            .expect("a string")
            .expect("the key exists")
            .shared()
            .expect("a large value is shared"),
    );
    txn.append(&key, b"!");
    assert_eq!(
        txn.string(&key).expect("a string").expect("the key exists").bytes().len(),
        SHARED_LEN_MIN + 1
    );
    txn.commit();
    assert_eq!(kept.len(), SHARED_LEN_MIN, "a reply that shares the value does not see the change");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    txn.put(&key, NewString { value: Value::Shared(&kept), raw: false }, Deadline::Keep);
    txn.delete(&key);
    txn.commit();
    assert_eq!((keyspace.memory(), Arc::strong_count(&kept)), (0, 1));
}

#[test]
fn the_edit_buffer_shrinks_after_a_long_edit() {
    let (keyspace, mut writer) = (keyspace(), writer());
    let key = keyspace.key(b"list");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    txn.edit_list(&key).expect("nothing yet").push(&[b'v'; 1 << 20]);
    txn.commit();
    assert!(writer.edits.capacity() <= 64 << 10);
}

/// The number of keys that have a deadline or a field with one.
fn timed(keyspace: &Keyspace) -> i64 {
    keyspace.sum(|tally| tally.timed(0))
}

#[test]
fn a_hash_whose_fields_expire_counts_as_volatile_only_with_a_deadline_of_its_own() {
    let (keyspace, mut writer) = (keyspace(), writer());
    let key = keyspace.key(b"hash");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    let field = Field { name: b"f", value: b"v", deadline: Some(2_000_000) };
    txn.edit_hash(&key).expect("nothing yet").put(field);
    txn.commit();
    for (deadline, volatile) in [(None, 0), (Some(3_000_000), 1), (Some(4_000_000), 1), (None, 0)] {
        let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
        assert!(txn.set_deadline(&key, deadline));
        txn.commit();
        assert_eq!((keyspace.deadlines(0), timed(&keyspace)), (volatile, 1));
    }
}

#[test]
fn expired_fields_are_removed_and_logged_and_the_last_one_deletes_the_key() {
    for fields in [3u64, 20_000] {
        let (keyspace, mut writer) = (keyspace(), writer());
        let key = keyspace.key(b"hash");
        let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
        let mut hash = txn.edit_hash(&key).expect("nothing yet");
        for i in 0..fields {
            let deadline = Some(1_000_100 + i % 2 * 1_000_000);
            hash.put(Field { name: &i.to_le_bytes(), value: b"v", deadline });
        }
        drop(hash);
        txn.commit();
        assert_eq!((keyspace.deadlines(0), timed(&keyspace)), (0, 1), "the key itself stays");
        let mut written = Vec::new();
        for (now_ms, left) in [(1_000_100, fields / 2), (2_000_100, 0)] {
            writer.now_ms = now_ms;
            let seen = |writer: &mut Writer| {
                let mut txn = Txn::single(&keyspace, writer, 0, &key);
                txn.hash(&key).expect("a hash").map_or(0, |hash| hash.len())
            };
            assert_eq!(seen(&mut writer), left, "expired fields are not shown");
            let mut cursor = ExpiryCursor::default();
            keyspace.take_most_rows();
            while !expire_step(&keyspace, &mut writer, &mut cursor, 0, 1).wrapped {}
            assert!(keyspace.take_most_rows() < 250, "a few fields at a time");
            assert_eq!(seen(&mut writer), left);
            written.push(writer.log.batch().records());
        }
        assert_eq!((keyspace.len(0), timed(&keyspace), keyspace.memory()), (0, 0, 0));
        let batch = writer.log.take(LogBatch::default());
        let (rebuilt, mut replayer) = (self::keyspace(), self::writer());
        replay_alone(&rebuilt, &mut replayer, &records(&batch)[..written[0]]);
        let rest = contents(&rebuilt, 0);
        assert_eq!(rest.len(), 1, "the first half has expired");
        replay_alone(&rebuilt, &mut replayer, &records(&batch)[written[0]..]);
        assert_eq!(rebuilt.len(0), 0);
    }
}

#[test]
fn keys_of_frozen_stripes_are_neither_expired_nor_evicted() {
    use crate::eviction::{Policy, Pool, Ranking};
    let (keyspace, mut writer) = (keyspace(), writer());
    let key = keyspace.key(b"moving");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    txn.put(&key, (&b"v"[..]).into(), Deadline::At(1_000_100));
    txn.commit();
    writer.now_ms = 2_000_000;
    let stripe = key.stripe() as u16;
    for (frozen, left) in [(stripe..stripe + 1, 1), (0..0, 0)] {
        writer.frozen = frozen;
        let policy = Policy { population: walk::Population::AllKeys, ranking: Ranking::Random };
        Pool::default().evict_one(&keyspace, &mut writer, policy, 5, |_, _| false);
        let mut cursor = ExpiryCursor::default();
        while !expire_step(&keyspace, &mut writer, &mut cursor, 0, 1).wrapped {}
        assert_eq!(keyspace.len(0), left);
    }
}

#[test]
fn each_field_expires_on_time_and_followers_count_the_rest_without_a_scan() {
    let (keyspace, mut writer) = (keyspace(), writer());
    let key = keyspace.key(b"hash");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    let mut hash = txn.edit_hash(&key).expect("nothing yet");
    for i in 0..20_000u64 {
        let deadline = [Some(1_000_100), Some(1_000_110)].get(i as usize).copied().flatten();
        hash.put(Field { name: &i.to_le_bytes(), value: b"v", deadline });
    }
    drop(hash);
    txn.commit();
    for (now_ms, left) in [(1_000_100, 19_999), (1_000_110, 19_998)] {
        writer.now_ms = now_ms;
        let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
        let hash = txn.hash(&key).expect("a hash").expect("the key exists");
        let last = left == 19_999;
        assert_eq!((hash.len(), hash.get(&1u64.to_le_bytes()).is_some()), (left, last));
        txn.commit();
        let mut cursor = ExpiryCursor::default();
        while !expire_step(&keyspace, &mut writer, &mut cursor, 0, 1).wrapped {}
    }
    assert_eq!(timed(&keyspace), 0, "no other field expires");

    let (follower, mut following) = (self::keyspace(), self::writer());
    replay_live(&follower, &mut following, &records(&writer.log.take(LogBatch::default())));
    assert_eq!((timed(&follower), follower.memory()), (0, keyspace.memory()));
    following.following_ms = Some(1_000_200);
    follower.take_most_rows();
    let mut txn = Txn::single(&follower, &mut following, 0, &key);
    let hash = txn.hash(&key).expect("a hash").expect("the key exists");
    assert!(hash.len() == 19_998 && hash.nth(19_997).is_some());
    txn.commit();
    assert!(follower.take_most_rows() <= 2, "the hash is not scanned");
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Put(u8, usize, Option<u64>),
    Append(u8, usize),
    SetRange(u8, usize),
    Delete(u8),
    SetDeadline(u8, Option<u64>),
    Flush,
    Swap,
    Both(u8, u8),
    /// Adds or removes a number of elements in a collection. The key's number determines its type.
    Collection(u8, bool, u16, u16),
    Rename(u8, u8),
    Pieces(u16),
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    let deadline = || prop::option::of(2_000_000u64..3_000_000);
    let len = || prop_oneof![8 => 0usize..200, 1 => SHARED_LEN_MIN..SHARED_LEN_MIN + 9];
    prop_oneof![
        6 => (any::<u8>(), len(), deadline()).prop_map(|(k, v, d)| Step::Put(k, v, d)),
        2 => (any::<u8>(), 0usize..300).prop_map(|(k, v)| Step::Append(k, v)),
        2 => (any::<u8>(), 0usize..300).prop_map(|(k, v)| Step::SetRange(k, v)),
        3 => any::<u8>().prop_map(Step::Delete),
        2 => (any::<u8>(), deadline()).prop_map(|(k, d)| Step::SetDeadline(k, d)),
        1 => Just(Step::Flush),
        1 => Just(Step::Swap),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Step::Both(a, b)),
        8 => (any::<u8>(), any::<bool>(), any::<u16>(), prop_oneof![8 => 1u16..9, 1 => 1u16..400])
            .prop_map(|(k, comes, at, count)| Step::Collection(k, comes, at, count)),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Step::Rename(a, b)),
        8 => (1u16..300).prop_map(Step::Pieces),
    ]
}

fn run(keyspace: &Keyspace, writer: &mut Writer, step: &Step) {
    let mut txn = Txn::exclusive(keyspace, writer, 0);
    run_in(&mut txn, step);
    txn.commit();
}

pub(super) fn run_in(txn: &mut Txn<'_>, step: &Step) {
    let keyspace = txn.keyspace();
    let name = |k: u8| format!("key:{}", k % 40).into_bytes();
    let value = |len: usize| vec![b'a' + (len % 26) as u8; len];
    match *step {
        Step::Put(k, len, deadline) => {
            let (name, deadline) = (name(k), deadline.map_or(Deadline::None, Deadline::At));
            txn.put(&keyspace.key(&name), value(len).as_slice().into(), deadline);
        }
        Step::Append(k, len) => {
            let name = name(k);
            let key = keyspace.key(&name);
            if txn.peek(&key).is_some() {
                txn.append(&key, &value(len));
            }
        }
        Step::SetRange(k, len) => {
            let name = name(k);
            let key = keyspace.key(&name);
            if txn.peek(&key).is_some() {
                txn.set_range(&key, len, &value(3));
            }
        }
        Step::Delete(k) => {
            txn.delete(&keyspace.key(&name(k)));
        }
        Step::SetDeadline(k, deadline) => {
            txn.set_deadline(&keyspace.key(&name(k)), deadline);
        }
        Step::Flush => txn.flush(0),
        Step::Swap => txn.swap(0, 1),
        Step::Both(a, b) => {
            for (k, len) in [(a, 5), (b, 6)] {
                txn.put(&keyspace.key(&name(k)), value(len).as_slice().into(), Deadline::Keep);
                txn.append(&keyspace.key(&name(k)), b"+");
            }
            txn.delete(&keyspace.key(&name(a)));
        }
        Step::Collection(k, comes, at, count) => change(txn, k, comes, at, count),
        Step::Rename(a, b) => {
            let (from, to) = (collection(a), collection(b));
            if let Some(carried) = txn.pick_up(&keyspace.key(&from)).expect("it is small") {
                txn.delete(&keyspace.key(&from));
                txn.put_down(&keyspace.key(&to), &carried);
            }
        }
        Step::Pieces(_) => {}
    }
}

fn collection(k: u8) -> Vec<u8> {
    format!("collection:{}", k % 12).into_bytes()
}

/// Changes a collection. If a rename has put another type under its key, deletes that first.
fn change(txn: &mut Txn<'_>, k: u8, comes: bool, at: u16, count: u16) {
    let (name, keyspace) = (collection(k), txn.keyspace());
    let key = keyspace.key(&name);
    let kind = [Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet][usize::from(k % 4)];
    if txn.peek(&key).is_some_and(|meta| meta.kind != kind) {
        txn.delete(&key);
    }
    let names = (at..at.saturating_add(count)).map(|i| format!("element:{}", i % 700).into_bytes());
    match kind {
        Kind::String | Kind::Other(_) => unreachable!("not among the kinds chosen above"),
        Kind::List => {
            let mut list = txn.edit_list(&key).expect("a list");
            let at = u64::from(at) % (list.len() + 1);
            match comes {
                true => names.for_each(|name| list.insert(at, &name)),
                false => list.remove(at, u64::from(count)),
            }
        }
        Kind::Set => {
            let mut set = txn.edit_set(&key).expect("a set");
            for name in names {
                if comes {
                    set.add(&name)
                } else {
                    set.remove(&name)
                };
            }
        }
        Kind::Hash => {
            let mut hash = txn.edit_hash(&key).expect("a hash");
            for name in names {
                if comes {
                    hash.set(&name, &at.to_le_bytes())
                } else {
                    hash.remove(&name)
                };
            }
        }
        Kind::SortedSet => {
            let mut sorted = txn.edit_sorted_set(&key).expect("a sorted set");
            let score = Score::new(f64::from(at % 50)).expect("a number");
            for name in names {
                if comes {
                    sorted.put(&name, score);
                } else {
                    sorted.remove(&name);
                }
            }
        }
    }
}

fn replay_alone(keyspace: &Keyspace, writer: &mut Writer, records: &[(Stamp, Vec<u8>)]) {
    for (stamp, effects) in records {
        apply(keyspace, writer, *stamp, effects).expect("whole records");
    }
}

/// Applies records as a follower does.
pub(crate) fn replay_live(keyspace: &Keyspace, writer: &mut Writer, records: &[(Stamp, Vec<u8>)]) {
    let all = records.iter().map(|(stamp, effects)| Record { stamp: *stamp, effects });
    let all: Vec<_> = all.collect();
    let mut left = &all[..];
    while !left.is_empty() {
        let Progress { done, stop } = apply_live(keyspace, writer, left);
        left = &left[done..];
        if let Some(stop) = stop {
            assert_eq!(stop, Stop::NeedsExclusive);
            apply_exclusive(keyspace, writer, left[0]).expect("a whole record");
            left = &left[1..];
        }
    }
    if let Some((last, _)) = records.last() {
        assert_eq!(keyspace.sequencer().last_lsn(), last.lsn);
    }
}

#[test]
fn a_replayed_flush_deletes_earlier_writes_of_its_own_record() {
    let (keyspace, mut writer) = (keyspace(), writer());
    let mut txn = Txn::exclusive(&keyspace, &mut writer, 0);
    for name in [&b"before"[..], b"both"] {
        txn.put(&keyspace.key(name), b"1"[..].into(), Deadline::None);
    }
    txn.flush(0);
    txn.put(&keyspace.key(b"both"), b"2"[..].into(), Deadline::None);
    txn.commit();
    let batch = writer.log.take(LogBatch::default());
    for replay in [replay_alone, replay_live] {
        let (rebuilt, mut replayer) = (self::keyspace(), self::writer());
        replay(&rebuilt, &mut replayer, &records(&batch));
        assert_eq!(contents(&rebuilt, 0), contents(&keyspace, 0));
        assert_eq!(rebuilt.len(0), 1);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// The central property of recovery: a snapshot whose pieces are taken at different moments,
    /// plus the log since its start, rebuilds the final state.
    #[test]
    fn a_fuzzy_snapshot_and_the_log_since_rebuild_the_state(
        steps in prop::collection::vec(step(), 1..120),
        begin in 0usize..40,
    ) {
        let (keyspace, mut writer) = (keyspace(), writer());
        let begin = begin.min(steps.len());
        for step in &steps[..begin] {
            run(&keyspace, &mut writer, step);
        }
        let start_lsn = keyspace.sequencer().last_lsn();
        let (names, names_version) = keyspace.names();
        let (mut walk, mut pieces) = ((0u8, 0u16), Vec::new());
        let mut take = |keyspace: &Keyspace, stripes: u16| {
            for _ in 0..stripes {
                if walk.0 == 16 { break; }
                if !keyspace.has_table(walk.0) { walk = (walk.0 + 1, 0); continue; }
                let mut place = Some(0);
                while let Some(at) = place {
                    let mut piece = piece(keyspace, walk.0, walk.1, at, Lsn::ZERO, &mut pieces);
                    for large in &mut piece.large {
                        while large.encode_part(&mut pieces) {}
                    }
                    place = piece.next_place;
                }
                walk = if walk.1 == 1023 { (walk.0 + 1, 0) } else { (walk.0, walk.1 + 1) };
            }
        };
        for step in &steps[begin..] {
            run(&keyspace, &mut writer, step);
            if let Step::Pieces(stripes) = step {
                take(&keyspace, *stripes);
            }
        }
        take(&keyspace, u16::MAX);

        let batch = writer.log.take(LogBatch::default());
        let mut since = records(&batch);
        since.retain(|(stamp, _)| stamp.lsn > start_lsn);
        for replay in [replay_alone, replay_live] {
            let (rebuilt, mut replayer) = (self::keyspace(), self::writer());
            rebuilt.restore_names(names, names_version);
            load_piece(&rebuilt, &mut replayer, &pieces).expect("whole pieces");
            replay(&rebuilt, &mut replayer, &since);
            for db in 0..2 {
                prop_assert_eq!(contents(&rebuilt, db), contents(&keyspace, db));
                prop_assert_eq!(rebuilt.len(db), keyspace.len(db));
                prop_assert_eq!(rebuilt.deadlines(db), keyspace.deadlines(db));
            }
            // The spare capacity of large values and the row lengths of trees depend on their
            // history.
            if !has_large_values(&keyspace) && !has_large_values(&rebuilt) {
                prop_assert_eq!(rebuilt.memory(), keyspace.memory());
            }
        }
    }
}

#[test]
fn a_snapshot_has_no_duplicate_list_when_index_segments_merge() {
    let (keyspace, mut writer) = (keyspace(), writer());
    // One slot, so one stripe, whose index has many segments.
    for i in 0..5_000 {
        put(&keyspace, &mut writer, format!("{{tag}}{i}").as_bytes(), b"v", Deadline::None);
    }
    let lists: Vec<String> = (0..8).map(|i| format!("{{tag}}list{i}")).collect();
    for name in &lists {
        let key = keyspace.key(name.as_bytes());
        let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
        let mut list = txn.edit_list(&key).expect("nothing yet");
        // Each list is large enough to be encoded in several parts.
        (0..400).for_each(|_| list.push(&[b'v'; 1_000]));
        drop(list);
        txn.commit();
    }
    let stripe = keyspace.key(b"{tag}").stripe() as u16;
    let (mut place, mut pieces, mut has_shrunk) = (Some(0), Vec::new(), false);
    while let Some(at) = place {
        let mut piece = piece(&keyspace, 0, stripe, at, Lsn::ZERO, &mut pieces);
        for large in &mut piece.large {
            while large.encode_part(&mut pieces) {}
        }
        place = piece.next_place;
        if !piece.large.is_empty() && !std::mem::replace(&mut has_shrunk, true) {
            for i in 0..5_000 {
                let name = format!("{{tag}}{i}");
                let key = keyspace.key(name.as_bytes());
                let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
                txn.delete(&key);
                txn.commit();
            }
        }
    }
    let (rebuilt, mut replayer) = (self::keyspace(), self::writer());
    load_piece(&rebuilt, &mut replayer, &pieces).expect("whole pieces");
    for name in &lists {
        let key = rebuilt.key(name.as_bytes());
        let mut txn = Txn::single(&rebuilt, &mut replayer, 0, &key);
        assert_eq!(txn.edit_list(&key).expect("a list").len(), 400, "{name}");
        txn.commit();
    }
}

#[test]
fn a_scan_returns_every_key_and_ends_whichever_processes_run_its_steps() {
    let tagged = (0..5_000).map(|i| format!("{{tag}}{i}"));
    let mut names = Vec::from_iter(tagged.chain((0..2_000).map(|i| format!("key{i}"))));
    names.sort();
    let mut writer = writer();
    let processes = [1, 2].map(|seed| {
        let keyspace =
            Keyspace::new(KeyHasher::new(seed), Sequencer::starting_after(Lsn(0), Hlc(0)), 1);
        for name in &names {
            put(&keyspace, &mut writer, name.as_bytes(), b"v", Deadline::None);
        }
        keyspace
    });
    // The process changes at up to `changes` of the cursors that are inside the large slot.
    for (changes, len_max) in [(0, 1_100), (1, 1_100), (usize::MAX, 5_100)] {
        let (mut seen, mut cursor, mut changed) = (Vec::new(), 0, 0);
        for step in 0.. {
            assert!(step < names.len(), "the scan does not end");
            let is_inside = cursor % crate::walk::cursor_of_slot(1) != 0;
            changed += usize::from(is_inside && changed < changes);
            let (at, before) = (if changes > 1 { step } else { changed } % 2, seen.len());
            cursor = scan(&processes[at], &writer, 0, cursor, 3, |met| seen.push(met.key.to_vec()));
            assert!(cursor < 1 << 48 && seen.len() - before <= len_max);
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(seen.len() > names.len(), changes > 0, "only a restart repeats keys");
        seen.sort();
        seen.dedup();
        assert!(seen.iter().eq(names.iter().map(String::as_bytes)), "{changes} changes");
    }
}

#[test]
fn a_transaction_may_swap_more_than_once() {
    let (original, mut writer) = (keyspace(), writer());
    put(&original, &mut writer, b"k", b"v", Deadline::None);
    let mut txn = Txn::exclusive(&original, &mut writer, 0);
    txn.swap(0, 1);
    txn.swap(1, 2);
    txn.commit();
    assert_eq!((original.len(0), original.len(1), original.len(2)), (0, 0, 1));
    let rebuilt = keyspace();
    for (stamp, effects) in records(&writer.log.take(LogBatch::default())) {
        apply(&rebuilt, &mut writer, stamp, &effects).expect("a logged record applies");
        apply(&rebuilt, &mut writer, stamp, &effects).expect("a duplicate record is skipped");
    }
    assert_eq!(rebuilt.names(), original.names());
    assert_eq!(rebuilt.len(2), 1);
}
