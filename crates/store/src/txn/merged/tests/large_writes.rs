//! Writes of whole collections are deferred, and merge as if they had not been.

use proptest::prelude::*;

use super::Command::*;
use super::direct::has_dot_map;
use super::histories::{Step, cases, check_convergence, command, steps, take_step};
use super::*;

pub(super) fn put_whole(txn: &mut Txn<'_>, key: &Key<'_>) {
    if let Some(carried) = txn.pick_up(key).expect("a record takes it") {
        txn.put_down(key, &carried);
    }
}

/// Regions with a stable hash that is too large for the buffer of deferred writes.
fn with_hash() -> Vec<Region> {
    let mut regions = regions();
    let Region { keyspace, writer, .. } = &mut regions[0];
    let key = keyspace.key(b"k");
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    for name in 0..50 {
        txn.edit_hash(&key).expect("a hash").set(&[name], &[b'v'; 400]);
    }
    txn.commit();
    regions[0].publish();
    take_step(&mut regions, &Step::CatchUp);
    regions
}

#[test]
fn a_whole_collection_builds_no_dot_map_in_any_region() {
    for term in [0, 1] {
        let mut regions = with_hash();
        let expected = regions[0].contents();
        regions[0].set_term(term);
        let detached = regions[0].detach(b"k", &[PutWhole]);
        assert!(regions[0].adopt(detached));
        regions[0].run(b"k", &[PutWhole]);
        regions[0].run_tentatively(b"k", &[PutWhole]);
        deliver_all(&mut regions);
        for region in &regions {
            assert!(!has_dot_map(&region.keyspace) && region.keyspace.unsettled() == 1);
            assert!(!has_dot_map(&region.follower));
            assert_eq!(region.contents(), expected);
        }
        take_step(&mut regions, &Step::CatchUp);
        assert!(regions.iter().all(|region| region.keyspace.metadata_memory() == 0));
    }
}

#[test]
fn it_survives_a_concurrent_delete_with_its_later_edits() {
    for fills_buffer in [false, true] {
        let mut regions = with_hash();
        regions[0].run(b"k", &[SetField(60, 1), PutWhole]);
        regions[0].run(b"k", &[RemoveField(0), RemoveField(60)]);
        if fills_buffer {
            (0..1_100).for_each(|_| regions[0].run(b"{k}other", &[SetField(0, 0)]));
            assert!(has_dot_map(&regions[0].keyspace));
        }
        regions[1].run(b"k", &[Delete]);
        let expected = regions[0].contents();
        deliver_all(&mut regions);
        assert!(regions.iter().all(|region| region.contents() == expected));
    }
}

#[test]
fn its_term_fences_a_deposed_primary_and_is_inherited() {
    for plain in [&[][..], &[PutWhole], &[SetField(0, 3)]] {
        let mut regions = with_hash();
        regions[0].writer.now_ms += 10;
        let runs = [(0, 1, &[SetField(0, 1)][..]), (1, 2, &[PutWhole]), (1, 0, plain)];
        for (at, term, commands) in runs {
            regions[at].set_term(term);
            regions[at].run(b"k", commands);
        }
        let expected = regions[1].contents();
        deliver_all(&mut regions);
        assert!(regions.iter().all(|region| region.contents() == expected), "{plain:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(100)))]

    #[test]
    fn histories_with_whole_collections_converge(
        steps in steps(prop_oneof![
            2 => Just(PutWhole),
            2 => (0u8..4, any::<u8>()).prop_map(|(name, value)| SetField(name, value)),
            3 => command(),
        ]),
    ) {
        check_convergence(&steps)?;
    }
}
