//! Checks guarantees P1, P2 and P16 over many seeds, and that the checkers detect planted defects.

use trefoil_sim::durability::{Coverage, Sabotage, run};

use crate::sweep;

#[test]
fn every_seed_keeps_what_each_fsync_policy_promises() {
    let mut met = Coverage::default();
    for seed in 0..sweep::seeds(500) {
        match run(seed, Sabotage::Nothing) {
            Ok(coverage) => met.add(&coverage),
            Err(failure) => panic!("{failure}"),
        }
    }
    let Coverage { from_snapshot, records_lost, refusals, warnings, disk_full, expired } = met;
    let rarest =
        [from_snapshot, records_lost, refusals, warnings, disk_full, expired].into_iter().min();
    assert!(rarest > Some(50), "the runs hardly meet what they are for: {met:?}");
}

fn finds(sabotage: Sabotage) -> bool {
    let failure = (0..100).find_map(|seed| run(seed, sabotage).err());
    failure.is_some_and(|failure| !failure.what.starts_with("panicked"))
}

#[test]
fn acknowledging_before_the_sync_is_found() {
    assert!(finds(Sabotage::AcknowledgeWhenWritten));
}

#[test]
fn replying_before_the_write_is_found_by_a_process_crash() {
    let failures = (0..100).filter_map(|seed| run(seed, Sabotage::ReplyBeforeWrite).err());
    let mut texts = failures.map(|failure| failure.what);
    assert!(texts.any(|text| text.starts_with("fsync everysec: after Kill")));
}

#[test]
fn half_a_transaction_is_found() {
    assert!(finds(Sabotage::HalfTransactions));
}
