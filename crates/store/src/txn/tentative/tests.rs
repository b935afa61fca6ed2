//! Confirmed writes equal direct ones, and writes that are rolled back leave no trace.

use proptest::prelude::*;

use super::*;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::LogBatch;
use crate::txn::tests::{
    Step, contents, get, keyspace, put, records, replay_live, run_in, step, writer,
};
use crate::txn::{Deadline, Outcome, Writer};

fn lock_all<'a>(keyspace: &'a Keyspace, writer: &'a mut Writer) -> Txn<'a> {
    let mut stripes = (0..STRIPES as u16).map(|stripe| StripeId::new(0, stripe)).collect();
    Txn::several(keyspace, writer, 0, &mut stripes)
}

/// A keyspace after these steps, at a time when about half of its deadlines have passed.
fn filled(steps: &[Step]) -> (Keyspace, Writer) {
    let (keyspace, mut writer) = (keyspace(), writer());
    let mut txn = lock_all(&keyspace, &mut writer);
    steps.iter().for_each(|step| run_in(&mut txn, step));
    txn.commit();
    writer.now_ms = 2_500_000;
    (keyspace, writer)
}

/// Everything that clients, WATCH, snapshots and replicas can observe.
fn state(keyspace: &Keyspace, writer: &mut Writer) -> impl PartialEq + std::fmt::Debug + use<> {
    let contents = contents(keyspace, 0);
    let logged = records(&writer.log.take(LogBatch::default()));
    let logged: Vec<_> = logged.into_iter().map(|(stamp, effects)| (stamp.lsn, effects)).collect();
    let mut txn = lock_all(keyspace, writer);
    let versions: Vec<_> = (contents.iter())
        .map(|(name, ..)| txn.look_up(&keyspace.key(name)).map(|(_, entry)| entry.version()))
        .collect();
    let deletes: Vec<_> = txn.rest.iter().map(|held| held.state().last_delete).collect();
    let tally = keyspace.tally(0);
    let counts =
        [tally.keys(0), tally.deadlines(0), tally.timed(0), &tally.expired, &tally.records];
    let counts = counts.map(|count| count.get());
    (contents, versions, deletes, counts, logged, keyspace.sequencer().last_lsn())
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let is_keyed = |step: &Step| !matches!(step, Step::Flush | Step::Swap);
    prop::collection::vec(step().prop_filter("it needs the exclusive gate", is_keyed), 0..60)
}

proptest! {
    #[test]
    fn a_rollback_restores_everything(before in steps(), steps in steps()) {
        let (expected, mut expected_writer) = filled(&before);
        let (keyspace, mut writer) = filled(&before);
        keyspace.begin_to_wait();
        let mut txn = lock_all(&keyspace, &mut writer);
        let result: Result<(), ()> = txn.tentatively(|txn| {
            steps.iter().for_each(|step| run_in(txn, step));
            Err(())
        });
        prop_assert_eq!((result, txn.commit()), (Err(()), Outcome::default()));
        prop_assert_eq!((keyspace.memory(), writer.arrivals.len()), (expected.memory(), 0));
        prop_assert_eq!(state(&keyspace, &mut writer), state(&expected, &mut expected_writer));
    }

    #[test]
    fn confirmed_writes_equal_direct_ones(before in steps(), steps in steps()) {
        let (expected, mut expected_writer) = filled(&before);
        let mut direct = lock_all(&expected, &mut expected_writer);
        steps.iter().for_each(|step| run_in(&mut direct, step));
        let (keyspace, mut writer) = filled(&before);
        let mut txn = lock_all(&keyspace, &mut writer);
        let result: Result<(), ()> = txn.tentatively(|txn| {
            steps.iter().for_each(|step| run_in(txn, step));
            Ok(())
        });
        prop_assert_eq!((result, txn.commit()), (Ok(()), direct.commit()));
        prop_assert_eq!(state(&keyspace, &mut writer), state(&expected, &mut expected_writer));
        let mut txn = Txn::exclusive(&keyspace, &mut writer, 0);
        txn.flush(0);
        txn.commit();
        prop_assert_eq!(keyspace.memory(), 0);
    }
}

#[test]
fn a_record_follows_those_that_changed_its_keys_after_its_first_write() {
    let (keyspace, mut first, mut second) = (keyspace(), writer(), writer());
    let (early, late) = (keyspace.key(b"early"), keyspace.key(b"late"));
    let mut txn = Txn::single(&keyspace, &mut first, 0, &early);
    let result: Result<(), ()> = txn.tentatively(|txn| {
        txn.put(&early, b"1"[..].into(), Deadline::None);
        put(&keyspace, &mut second, b"late", b"a", Deadline::None);
        assert!(txn.try_reach(0, &late));
        txn.append(&late, b"b");
        Ok(())
    });
    assert_eq!((result, txn.commit().written), (Ok(()), Some(Lsn(2))));

    let log = [second, first].map(|mut it| records(&it.log.take(LogBatch::default()))).concat();
    let follower = self::keyspace();
    replay_live(&follower, &mut writer(), &log);
    assert_eq!(get(&follower, &mut writer(), b"late"), Some(b"ab".to_vec()));
}

#[test]
fn the_saved_copy_of_a_large_collection_is_freed_lazily_only_if_little_of_it_is_shared() {
    let (keyspace, mut writer) = (keyspace(), writer());
    let key = keyspace.key(b"list");
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
    let mut list = txn.edit_list(&key).expect("the key is new");
    (0..10_000).for_each(|_| list.push(&[b'v'; 100]));
    drop(list);
    txn.commit();
    let mut queued_after = |change: &dyn Fn(&mut Txn<'_>)| {
        let mut txn = Txn::single(&keyspace, &mut writer, 0, &key);
        let result: Result<(), ()> = txn.tentatively(|txn| {
            change(txn);
            // Another worker empties the queue while the copy still shares the value.
            while keyspace.free_lazily(1_000) {}
            Ok(())
        });
        result.is_ok() && keyspace.has_lazy_frees()
    };
    assert!(!queued_after(&|txn| txn.edit_list(&key).expect("a list").push(b"v")));
    assert!(queued_after(&|txn| txn.edit_list(&key).expect("a list").remove(0, 5_000)));
    assert!(queued_after(&|txn| _ = txn.put(&key, vec![0; 1 << 20][..].into(), Deadline::None)));
}
