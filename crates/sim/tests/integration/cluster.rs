//! The promises of replication over many seeds, where a person sets the leader and where nodes agree on it,
//! and that the checkers can fail.

use trefoil_sim::cluster::{Defect, Family, Keep, Met, run};

use crate::sweep;

const FAMILIES: [Family; 2] = [Family::ByHand, Family::Healing];

/// Runs seeds without a defect and adds up what they met.
fn runs(family: Family, seeds: std::ops::Range<u64>) -> Met {
    let mut met = Met::default();
    for seed in seeds {
        let outcome = run(family, seed, Defect::None, Keep::Hash);
        if let Some(broken) = outcome.broken {
            panic!(
                "{family:?}, seed {seed}: {broken}\nagain: cargo run --release -p trefoil-sim -- \
                 --family {} --seed {seed} --trace",
                if family == Family::ByHand { "by-hand" } else { "healing" }
            );
        }
        met.add(&outcome.met);
    }
    met
}

/// The same over the seeds below `end`, and over more until each of these was met: what is rarest may want
/// more seeds than a change of the cores leaves it by chance.
fn runs_that_meet(family: Family, end: u64, kinds: &[&str]) -> Met {
    let mut met = runs(family, 1..end);
    let missing = |met: &Met| kinds.iter().find(|kind| met.count(kind) == 0).copied();
    for more in (end..end + 1_500).step_by(100) {
        if missing(&met).is_none() {
            break;
        }
        met.add(&runs(family, more..more + 100));
    }
    if let Some(kind) = missing(&met) {
        panic!("no run met `{kind}`:\n{met}");
    }
    met
}

#[test]
fn every_seed_keeps_the_promises_and_the_runs_meet_what_they_are_for() {
    let rare = [
        "promotions",
        "switch-overs",
        "cuts",
        "stores rebuilt",
        "snapshots installed",
        "transfers resumed",
        "installs finished by a start",
        "kill -9 during a cut, fetch or install",
        "logs freed",
        "followers lost",
        "members added",
        "members forgotten",
        "blocked",
        "degraded",
        "leaders that stepped down",
        "recoveries of dirty leaders",
        "records pulled by recovering leaders",
        "two leaders in an epoch detected",
        "refused to lose what was committed",
        "histories given up for another",
        "lost branch told",
        "bounded reads on followers",
        "reads that probed",
        "requests passed on",
        "policies set",
        "unknown: acknowledgements are late",
        "refused: too few followers",
        "power lost everywhere",
        "disk lost",
        "disks full",
        "one-way stalls",
        "pauses",
        "clock jumps",
        "acknowledged writes lost where that is allowed",
    ];
    let met = runs_that_meet(Family::ByHand, sweep::seeds(100) + 1, &rare);
    assert!(met.states.len() > 5_000, "hardly any states were seen:\n{met}");
}

#[test]
fn a_seed_gives_the_same_trace_again() {
    for (family, seed) in (1..20).flat_map(|seed| FAMILIES.map(|family| (family, seed))) {
        let first = run(family, seed, Defect::None, Keep::Text);
        let second = run(family, seed, Defect::None, Keep::Text);
        assert_eq!(first.trace, second.trace, "{family:?}, seed {seed} went two ways");
        assert_eq!(first.trace_hash, run(family, seed, Defect::None, Keep::Hash).trace_hash);
    }
}

/// The defect is found within some hundreds of seeds, as a breach of one of these promises.
fn is_found(defect: Defect, promises: &[&str]) {
    is_found_in(Family::ByHand, defect, promises);
}

/// The same where nodes agree on the leader.
fn is_found_healing(defect: Defect, promises: &[&str]) {
    is_found_in(Family::Healing, defect, promises);
}

/// A seed that exposes a rare defect. The test's output names a new one if it no longer does.
fn known_seed(defect: Defect) -> u64 {
    match defect {
        Defect::AckBeforeFlush => 47,
        Defect::GrantWithoutWait => 125,
        Defect::LossUnbounded => 51,
        Defect::OldCopyTrusted => 35,
        Defect::OldEpochAccepted => 178,
        Defect::ReplyBeforeWrite => 24,
        Defect::SnapshotBeforeFlush => 368,
        _ => 1,
    }
}

fn is_found_in(family: Family, defect: Defect, promises: &[&str]) {
    for seed in sweep::search(known_seed(defect), 1..500) {
        let Some(broken) = run(family, seed, defect, Keep::Hash).broken else { continue };
        let told = broken.split("}: ").last().unwrap_or(&broken);
        if promises.iter().any(|promise| told.starts_with(promise)) {
            println!("{defect:?} is found by seed {seed}");
            return;
        }
    }
    panic!("no seed finds {defect:?}");
}

#[test]
fn acknowledging_before_the_follower_flushed_is_found() {
    is_found(Defect::AckBeforeFlush, &["P3/P4", "P9"]);
}

#[test]
fn a_read_that_passes_the_gate_is_found() {
    is_found(Defect::ReadPassesGate, &["P3:"]);
}

#[test]
fn replying_before_the_write_is_found() {
    is_found(Defect::ReplyBeforeWrite, &["P2"]);
}

#[test]
fn accepting_a_frame_of_an_old_epoch_is_found() {
    is_found(Defect::OldEpochAccepted, &["P3/P4", "P9"]);
}

#[test]
fn not_comparing_the_previous_record_is_found() {
    is_found(Defect::PreviousNotChecked, &["log matching"]);
}

#[test]
fn going_on_in_the_old_epoch_after_a_dirty_restart_is_found() {
    is_found(Defect::OldEpochContinued, &["P9"]);
}

#[test]
fn a_snapshot_that_counts_before_its_log_is_flushed_is_found() {
    is_found(Defect::SnapshotBeforeFlush, &["state is history", "P3", "P9"]);
}

#[test]
fn forgetting_a_session_when_it_reconnects_is_found() {
    is_found(Defect::SessionForgotten, &["P7"]);
}

#[test]
fn counting_the_acknowledgement_of_a_non_member_is_found() {
    is_found(Defect::NonMemberCounts, &["P3/P4", "P9"]);
}

#[test]
fn serving_before_being_ready_is_found() {
    is_found(Defect::ServesBeforeReady, &["P3", "P7"]);
}

#[test]
fn cutting_a_tail_without_archiving_it_is_found() {
    is_found(Defect::CutWithoutArchive, &["P5"]);
}

#[test]
fn a_follower_that_keeps_what_left_a_list_is_found() {
    is_found(Defect::ListRemovalLost, &["state is history"]);
}

#[test]
fn a_follower_that_pops_twice_is_found() {
    is_found(Defect::ListRemovalTwice, &["state is history"]);
}

#[test]
fn a_follower_that_passes_over_fields_that_expire_is_found() {
    is_found(Defect::FieldDeadlineLost, &["state is history"]);
}

#[test]
fn a_follower_that_keeps_what_left_a_set_is_found() {
    is_found(Defect::SetRemovalLost, &["state is history"]);
}

#[test]
fn a_follower_that_passes_over_scores_is_found() {
    is_found(Defect::ScoreLost, &["state is history"]);
}

#[test]
fn every_seed_heals_itself_and_the_runs_meet_what_they_are_for() {
    let rare = [
        "kill -9 of the leader",
        "kill -9 of the raft leader",
        "kill -9 of a new leader",
        "kill -9 during a change of the electable set",
        "leader cut off from the voters only",
        "leader cut off from the followers only",
        "one-way cuts",
        "isolated nodes",
        "split nodes",
        "pauses",
        "clean restarts",
        "power lost",
        "disk lost",
        "disk restored from an old copy",
        "disk put back under the same name",
        "old copies recognized",
        "all electable nodes lose their disks",
        "a majority of the voters lose their disks",
        "clusters recovered",
        "old members fenced",
        "leader gone during a snapshot transfer",
        "leader gone during a truncation",
        "pauses between work and reply, longer than the lease",
        "clocks that differ as far as they may",
        "runs with a witness",
        "runs over two regions",
        "runs with failover by hand",
        "failovers that lost no more than max-loss",
        "disks full",
        "links cut",
        "clock jumps",
        "nodes taken in",
        "grants taken",
        "grants that could not be taken",
        "revocations of the silent",
        "revocations of those who resigned",
        "revocations that people forced",
        "handovers done",
        "probes that waited for the lease",
        "handovers undone",
        "leaders that gave back",
        "electable sets agreed upon",
        "elections that may lack records",
        "members that left, as seen",
        "voters added, as seen",
        "voters removed, as seen",
        "votes handed over, as seen",
        "policies set",
        "snapshots installed",
        "tails that diverged",
        "acknowledged writes lost where that is allowed",
    ];
    let met = runs_that_meet(Family::Healing, sweep::seeds(300) + 1, &rare);
    assert!(met.states.len() > 5_000, "hardly any states were seen:\n{met}");
}

#[test]
fn replies_without_a_look_at_the_lease_are_found() {
    is_found_healing(Defect::LeaseNotChecked, &["P9: one lease", "P6", "P8"]);
}

#[test]
fn an_epoch_that_a_node_begins_by_itself_is_found() {
    is_found_healing(Defect::EpochMinted, &["P9: epoch"]);
}

#[test]
fn an_electable_set_that_counts_before_it_is_agreed_upon_is_found() {
    is_found_healing(Defect::ElectableEarly, &["P3/P4"]);
}

#[test]
fn a_grant_without_the_wait_is_found() {
    is_found_healing(Defect::GrantWithoutWait, &["P9: one lease"]);
}

#[test]
fn a_leader_without_a_barrier_is_found() {
    is_found_healing(Defect::NoBarrier, &["P9: barrier"]);
}

#[test]
fn a_vote_that_is_not_synced_is_found() {
    is_found_healing(Defect::VoteNotSynced, &["agreement", "P9", "control log"]);
}

#[test]
fn an_old_copy_of_a_disk_that_is_taken_for_new_is_found() {
    is_found_healing(Defect::OldCopyTrusted, &["P3/P4", "P9", "agreement"]);
}

#[test]
fn an_async_leader_that_runs_ahead_of_all_followers_is_found() {
    is_found_healing(Defect::LossUnbounded, &["P5: max-loss"]);
}
