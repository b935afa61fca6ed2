//! A sample hashes a stripe as it was when the sample began.

use trefoil_clock::Hlc;

use super::*;
use crate::catalog::{Change, Namespace};
use crate::txn::tests::{put, writer};
use crate::txn::{Deadline, Txn, change_catalog};
use crate::{KeyHasher, Sequencer};

const KEYS: u32 = 3_000;

fn name(number: u32) -> Vec<u8> {
    format!("{{tag}}{number}").into_bytes()
}

fn change(keyspace: &Keyspace, change: impl FnOnce(&mut Txn<'_>)) {
    change(&mut Txn::exclusive(keyspace, &mut writer(), 0));
}

fn add_member(txn: &mut Txn<'_>, member: u32) {
    txn.edit_set(&txn.key(b"{tag}set")).expect("a set").add(&member.to_le_bytes());
}

/// One crowded stripe with a large set and a large string. The seed decides their layout.
fn filled(seed: u64) -> Keyspace {
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(KeyHasher::new(seed), sequencer, 1);
    put(&keyspace, &mut writer(), b"{tag}long", &vec![7; 200_000], Deadline::None);
    change(&keyspace, |txn| {
        for number in 0..KEYS {
            txn.put(&txn.key(&name(number)), b"value"[..].into(), Deadline::None);
            add_member(txn, number);
        }
    });
    keyspace
}

fn hashes(keyspace: &Keyspace) -> Hashes {
    let mut sample = Sample::of_follower(keyspace, 0..PARTS, keyspace.sequencer().last_lsn());
    assert_eq!(sample.step(keyspace, usize::MAX), Hashing::Done);
    sample.hashes
}

#[test]
fn writes_during_the_scan_do_not_change_the_hash() {
    let keyspace = filled(1);
    let (mut sample, runs) = Sample::of_leader(&keyspace, 0..PARTS);
    assert_eq!(runs, [(PARTS, keyspace.sequencer().last_lsn())]);
    let mut steps = 0;
    while sample.step(&keyspace, 1) == Hashing::Working {
        change(&keyspace, |txn| {
            for number in (steps..KEYS).step_by(41) {
                txn.delete(&txn.key(&name(number)));
                txn.put(&txn.key(&name(number * 7 % 4_000)), b"new"[..].into(), Deadline::None);
                _ = txn.peek(&txn.key(&name(number / 2)));
            }
            add_member(txn, KEYS + steps);
            txn.append(&txn.key(b"{tag}long"), b"more");
        });
        steps += 1;
    }
    assert!(steps > 20, "the stripe was hashed in {steps} steps");
    assert_eq!(*sample.hashes(), hashes(&filled(2)));
}

#[test]
fn every_kind_of_change_changes_the_hash() {
    let changes: [fn(&mut Txn<'_>); 6] = [
        |txn| _ = txn.delete(&txn.key(&name(0))),
        |txn| _ = txn.set_deadline(&txn.key(&name(1)), Some(u64::MAX)),
        |txn| txn.set_range(&txn.key(b"{tag}long"), 199_999, b"x"),
        |txn| add_member(txn, KEYS),
        |txn| txn.swap(0, 1),
        |txn| {
            let user = Change { name: b"user".into(), value: Some(b"on".into()) };
            change_catalog(txn.keyspace(), &mut writer(), Namespace::Users, &[user]);
        },
    ];
    let keyspace = filled(1);
    for (index, one) in changes.into_iter().enumerate() {
        let before = hashes(&keyspace);
        change(&keyspace, one);
        assert_ne!(hashes(&keyspace), before, "change {index}");
    }
}

#[test]
fn a_flush_invalidates_a_sample() {
    let keyspace = filled(1);
    let (mut sample, _) = Sample::of_leader(&keyspace, 0..PARTS);
    change(&keyspace, |txn| txn.flush(0));
    assert_eq!(sample.step(&keyspace, usize::MAX), Hashing::Flushed);
}

#[test]
fn an_open_record_cannot_change_a_stripe_that_was_sampled_after_it() {
    let (keyspace, mut writer) = (filled(1), writer());
    let (first, second) = (keyspace.key(b"foo"), keyspace.key(b"bar"));
    let mut txn = Txn::single(&keyspace, &mut writer, 0, &first);
    txn.put(&first, b"value"[..].into(), Deadline::None);
    let (_, runs) = Sample::of_leader(&keyspace, 0..PARTS);
    assert_eq!(runs, [(first.stripe() as u16, keyspace.sequencer().last_lsn())]);
    assert!(second.stripe() < first.stripe() && !txn.try_reach(0, &second));
}

#[test]
fn a_cancelled_sample_frees_a_deleted_collection_lazily() {
    let keyspace = filled(1);
    change(&keyspace, |txn| (KEYS..50_000).for_each(|member| add_member(txn, member)));
    let (sample, _) = Sample::of_leader(&keyspace, 0..PARTS);
    change(&keyspace, |txn| _ = txn.delete(&txn.key(b"{tag}set")));
    while keyspace.lazy_free.free_lazily(usize::MAX) {}
    drop(sample);
    assert!(keyspace.has_lazy_frees());
}
