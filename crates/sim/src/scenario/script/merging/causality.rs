//! P10, P11, P13 and P18: what a merged write has observed, and which records a link must carry.

use trefoil_clock::defect::Defect;

use super::{ALONE, Script, assert_detected, panics};
use crate::invariants::{Act, handler_source};
use crate::world::{MS, START_MS, words};

const KEY: &str = "m:{key}";
const BOTH_WAYS: [(usize, usize); 2] = [(0, 1), (1, 0)];

fn two_regions() -> Script {
    Script::regions(2)
}

fn three_regions() -> Script {
    Script::regions(3)
}

/// Region 2 receives the delete of a document before its creation.
fn delete_before_the_write_arrives(script: &mut Script) {
    script.block(&[(0, 2)], 800);
    script.perform(0, ALONE, KEY, Act::Append);
    script.run(100);
    script.perform(1, ALONE, KEY, Act::Delete);
}

#[test]
fn detects_a_delete_that_has_observed_nothing() {
    assert_detected(Defect::ObservesNothing, "P10", three_regions, delete_before_the_write_arrives);
}

#[test]
fn detects_a_merge_out_of_causal_order() {
    assert_detected(
        Defect::CausalOrderIgnored,
        "P10",
        three_regions,
        delete_before_the_write_arrives,
    );
}

fn write_concurrently(script: &mut Script) {
    script.block(&BOTH_WAYS, 500);
    script.perform(0, ALONE, KEY, Act::Set);
    script.run(100);
    script.perform(1, ALONE, KEY, Act::Set);
}

#[test]
fn detects_a_write_that_replaces_what_it_has_not_observed() {
    assert_detected(Defect::ObservesAll, "P10", two_regions, write_concurrently);
}

#[test]
fn a_handler_decides_existing_conflicts_until_it_is_removed() {
    let mut script = two_regions();
    write_concurrently(&mut script);
    let assert_values = |script: &mut Script, expected: &str| {
        script.wait_for_convergence();
        assert_eq!([0, 1].map(|host| script.call(host, &format!("GET {KEY}"))), [expected; 2]);
    };
    assert_values(&mut script, "1-");
    let mut connection = script.send(1, "CONFLICT HANDLER DEL default");
    connection.send(&[[words("CONFLICT HANDLER SET default 2"), vec![handler_source(2)]].concat()]);
    assert_eq!([(); 2].map(|()| script.reply(1_000, &mut connection)), ["OK"; 2]);
    assert_values(&mut script, "0");
    assert_eq!(script.call(0, "CONFLICT HANDLER DEL default"), "OK");
    assert_values(&mut script, "1-");
    script.check_merges();
}

#[test]
fn detects_increments_that_count_twice() {
    assert_detected(Defect::IncrementsCountedTwice, "P10", two_regions, |script| {
        (0..3).for_each(|_| script.perform(0, ALONE, KEY, Act::Count));
    });
}

#[test]
fn detects_a_link_that_resumes_too_late() {
    assert_detected(Defect::ResumesTooLate, "P10", two_regions, |script| {
        script.perform(0, ALONE, "m:{first}", Act::Set);
        script.run(30);
        script.kill(1);
        script.perform(0, ALONE, KEY, Act::Set);
        script.run(150);
        script.perform(0, ALONE, "m:{last}", Act::Set);
        script.start(1);
    });
}

#[test]
fn detects_a_state_transfer_that_claims_later_writes() {
    assert_detected(Defect::TransferClaimsItsEnd, "P10", two_regions, |script| {
        script.cluster.unpark(2, script.cluster.shard_of[2]);
        for number in 0.. {
            if script.cluster.complaint().is_none() {
                break;
            }
            assert!(number < 2_000, "the new region does not join");
            for host in [0, 1] {
                script.perform(host, ALONE, &format!("m:{{{host}-{number}}}"), Act::Count);
            }
        }
    });
}

#[test]
fn detects_a_region_that_reuses_the_numbers_of_lost_records() {
    assert_detected(Defect::OriginReused, "lost data", two_regions, |script| {
        let world = &mut script.cluster.world;
        let disk = world.machines[0].copy_disk().expect("the disk works");
        world.machines[0].syncs_hang_until = world.now + 20 * MS;
        script.perform(0, ALONE, KEY, Act::Count);
        script.run(20);
        script.cluster.power_off(0);
        script.cluster.checker.on_disk_lost(0);
        script.cluster.world.machines[0].disk = disk;
        script.block(&BOTH_WAYS, 1_500);
        script.run(1_000);
        script.perform(0, ALONE, KEY, Act::Count);
    });
}

#[test]
fn detects_an_expiry_that_no_renewal_reverses() {
    assert_detected(Defect::ExpiryIsFinal, "P18", two_regions, |script| {
        let deadline_ms = START_MS + script.cluster.world.now / MS + 500;
        script.perform(0, ALONE, KEY, Act::Create { deadline_ms });
        script.run(100);
        script.block(&BOTH_WAYS, 900);
        script.perform(0, ALONE, KEY, Act::Extend);
        script.run(600);
        assert_eq!(script.call(1, &format!("EXISTS {KEY}")), "Integer(0)");
    });
}

#[test]
fn a_rate_limiter_keeps_its_deadline_through_a_concurrent_reset() {
    let mut script = two_regions();
    script.wait_for_convergence();
    script.perform(0, ALONE, KEY, Act::Request);
    script.run(100);
    script.block(&BOTH_WAYS, 500);
    script.perform(0, ALONE, KEY, Act::Reset);
    script.perform(1, ALONE, KEY, Act::Request);
    script.wait_for_convergence();
    assert_eq!(script.call(0, &format!("GET {KEY}")), "1");
    assert_ne!(script.call(0, &format!("TTL {KEY}")), "Integer(-1)");
    assert_eq!(script.call(0, &format!("PERSIST {KEY}")), "Integer(1)");
    let text = panics::catch(|| script.check_merges()).expect_err("it has no deadline");
    assert!(text.contains("P18: "), "{text}");
}

#[test]
fn detects_edits_that_outlive_their_document() {
    assert_detected(Defect::OrphansKept, "P20", two_regions, |script| {
        script.perform(0, ALONE, KEY, Act::Append);
        script.run(100);
        script.block(&BOTH_WAYS, 500);
        script.perform(0, ALONE, KEY, Act::Delete);
        script.perform(1, ALONE, KEY, Act::Append);
        script.perform(1, ALONE, KEY, Act::Compact);
    });
}
