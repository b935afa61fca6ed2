//! Counts per stripe, lazy flushes, sampling and defragmentation.

use std::ptr::NonNull;
use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::defrag::DefragPass;
use crate::entry::Entry;
use crate::keyspace::release::footprint;
use crate::mover::{Mover, Pages};
use crate::tally::StripeCounts;
use crate::walk::{Population, Sampler, random_key};

struct AllSparse;

impl Pages for AllSparse {
    unsafe fn is_sparse(&self, _: NonNull<u8>) -> bool {
        true
    }
}

fn assert_counts_match_entries(keyspace: &Keyspace) {
    for (table, stripe) in (0..2).flat_map(|table| (0..STRIPES as u16).map(move |it| (table, it))) {
        let (held, found) = (keyspace.hold(table, stripe), StripeCounts::default());
        let add = |it| found.add(&Tally::default(), table, footprint(Entry::from_pointer(it)));
        held.state().index.for_each(add);
        assert_eq!(held.footprint(), found.total());
    }
}

fn fill(keyspace: &Keyspace, writer: &mut Writer, db: u8, prefix: &str, count: usize) {
    let mut txn = Txn::exclusive(keyspace, writer, db);
    for index in 0..count {
        let name = format!("{prefix}{index}");
        txn.put(&keyspace.key(name.as_bytes()), b"v"[..].into(), Deadline::At(9_000_000));
    }
    txn.commit();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn defragmenting_between_writes_changes_nothing(steps in prop::collection::vec(step(), 1..80)) {
        let [(moved, mut writer), (plain, mut other)] = [(); 2].map(|()| (keyspace(), writer()));
        let (mut pass, mut mover) = (DefragPass::default(), Mover::new(&AllSparse));
        fill(&moved, &mut writer, 0, "{tag}", 300);
        fill(&plain, &mut other, 0, "{tag}", 300);
        for step in &steps {
            run(&moved, &mut writer, step);
            run(&plain, &mut other, step);
            if !(0..500).all(|_| pass.step(&moved, &mut mover)) {
                pass = DefragPass::default();
            }
        }
        assert_counts_match_entries(&moved);
        prop_assert_eq!(moved.memory(), plain.memory());
        for db in 0..2 {
            prop_assert_eq!(contents(&moved, db), contents(&plain, db));
        }
    }
}

#[test]
fn a_flush_frees_nothing_until_later_on_the_leader_and_its_follower() {
    let [(leader, mut writer), (follower, mut applier)] = [(); 2].map(|()| (keyspace(), writer()));
    fill(&leader, &mut writer, 1, "stays", 10);
    let other_bytes = leader.memory();
    fill(&leader, &mut writer, 0, "plain", 2_000);
    fill(&leader, &mut writer, 0, "{tag}", 2_000);
    run(&leader, &mut writer, &Step::Flush);
    replay_live(&follower, &mut applier, &records(&writer.log.take(LogBatch::default())));
    for keyspace in [&leader, &follower] {
        let pending = || keyspace.lazy_free().pending.load(Relaxed);
        assert_eq!((keyspace.len(0), keyspace.deadlines(0), keyspace.len(1)), (0, 0, 10));
        assert_eq!((keyspace.memory(), pending()), (other_bytes, 4_000));
        put(keyspace, &mut writer, b"{tag}1", b"new", Deadline::None);
        let mut before = pending();
        while keyspace.free_lazily(32) {
            assert!(std::mem::replace(&mut before, pending()) - pending() < 200);
        }
        assert_eq!((pending(), get(keyspace, &mut writer, b"{tag}1")), (0, Some(b"new".into())));
        assert_counts_match_entries(keyspace);
    }
}

#[test]
fn a_replayed_flush_keeps_newer_keys_from_a_snapshot() {
    let [(leader, mut writer), (rebuilt, mut applier)] = [(); 2].map(|()| (keyspace(), writer()));
    run(&leader, &mut writer, &Step::Flush);
    let flush = records(&writer.log.take(LogBatch::default()));
    fill(&leader, &mut writer, 0, "later", 500);
    let mut pieces = Vec::new();
    for stripe in 0..STRIPES as u16 {
        piece(&leader, 0, stripe, 0, Lsn::ZERO, &mut pieces);
    }
    load_piece(&rebuilt, &mut applier, &pieces).unwrap();
    replay_live(&rebuilt, &mut applier, &flush);
    assert_eq!(rebuilt.len(0), 500);
}

#[test]
fn every_key_has_the_same_chance_in_a_sample() {
    let (keyspace, mut writer) = (keyspace(), writer());
    // The last two tags share a stripe but not a slot.
    let near = |tag: &String| {
        let (a, b) = (keyspace.key(tag.as_bytes()), keyspace.key(b"{large}"));
        a.stripe() == b.stripe() && a.slot() != b.slot()
    };
    let neighbour = (0..).map(|it| format!("d{{{it}}}")).find(near).unwrap();
    let groups = [(1, "a", 500), (0, "b", 1_500), (0, "c{large}", 7_700), (0, &neighbour, 300)];
    for (db, prefix, count) in groups {
        fill(&keyspace, &mut writer, db, prefix, count);
    }
    let assert_fair = |hits: &[u32], groups: &[(u8, &str, usize)]| {
        let each = Vec::from_iter(hits.iter().zip(groups).map(|(n, it)| *n as f64 / it.2 as f64));
        assert!(each.iter().all(|it| (0.75..1.33).contains(&(it / each[0]))), "{each:?}");
    };
    for kind in [(Population::AllKeys, 5), (Population::Timed, 32)] {
        let (mut sampler, mut hits) = (Sampler::default(), [0; 4]);
        for _ in 0..20_000 {
            let count = |_, _, entry: Entry| hits[usize::from(entry.key()[0] - b'a')] += 1;
            assert!(sampler.draw(&keyspace, &mut writer, kind, count));
        }
        assert_fair(&hits, &groups);
    }
    let mut hits = [0; 3];
    for _ in 0..5_000 {
        hits[usize::from(random_key(&keyspace, &mut writer, 0).unwrap()[0] - b'b')] += 1;
    }
    assert_fair(&hits, &groups[1..]);
}
