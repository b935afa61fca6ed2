//! The guarantees of each topology over many seeds, and that the checkers detect planted defects.

use trefoil_clock::defect::Defect;
use trefoil_sim::{Coverage, DAMAGE_EVERY, Keep, Topology, run, run_large, scale};

use crate::sweep;

/// Runs at least `least` seeds, and more until each kind of fault and event has occurred.
fn check_seeds(topology: Topology, least: u64, kinds: &[&[&str]]) {
    let (mut coverage, least) = (Coverage::default(), sweep::seeds(least));
    let kinds = [&kinds.concat(), REPAIRS, SLOT_STREAMS, PATHS].concat();
    let missing =
        |coverage: &Coverage| Vec::from_iter(kinds.iter().filter(|kind| coverage.count(kind) == 0));
    let further = sweep::search(rare_seeds(topology), least + 1..least + search_limit(topology));
    for seed in (1..=least).chain(further.filter(|seed| *seed > least)) {
        let absent = missing(&coverage);
        let needs_damage = absent.iter().all(|kind| kind.ends_with("after damage"));
        if seed > least && needs_damage && !seed.is_multiple_of(DAMAGE_EVERY) {
            continue;
        }
        let outcome = run(topology, seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "{topology:?}, seed {seed}");
        coverage.add(&outcome.coverage);
        if seed > least && missing(&coverage) != absent {
            println!("{topology:?} has a rare event with seed {seed}");
        }
        if seed >= least && missing(&coverage).is_empty() {
            return println!("{topology:?}:\n{coverage}");
        }
    }
    panic!("no run had {:?}:\n{coverage}", missing(&coverage));
}

/// A failing search must end within minutes. An event or a defect that needs more seeds needs a
/// workload or a script of its own.
fn search_limit(topology: Topology) -> u64 {
    match topology {
        Topology::Manual | Topology::Managed | Topology::Pair => 1_000,
        Topology::Zones | Topology::Sharded => 150,
        Topology::Regions | Topology::Leaderless => 60,
    }
}

/// The seeds that last supplied the rare events. The test's output names new ones.
fn rare_seeds(topology: Topology) -> &'static [u64] {
    match topology {
        Topology::Manual => &[63],
        Topology::Managed => &[203],
        Topology::Sharded => &[16],
        Topology::Regions => &[39, 8, 10, 43],
        Topology::Leaderless => &[10, 8, 17, 24],
        Topology::Pair | Topology::Zones => &[],
    }
}

/// The events that consumers of the changes feed must encounter in a cluster with several logs.
const FEED_MOVES: &[&str] =
    &["feed: snapshots finished", "feed: changes of log", "feed: keys compared"];

/// What the merge workload and the timekeeper must encounter in both merging modes.
const MERGES: &[&str] = &[
    "merged writes: checked",
    "renewals: checked",
    "document edits: checked",
    "merges: values chosen by timestamp",
    "merges: values chosen by a handler",
    "merges: quorum operations on the register",
    "merges: samples after a repeated state transfer",
    "merges: restarts after convergence",
    "members added to a static list",
    "clocks: reboots with a wrong clock",
    "times: right despite the system clock",
    "times: following all system clocks",
    "times: timestamps paced",
];

/// The parts of self-repair that even a short sweep must include.
const REPAIRS: &[&str] =
    &["scrub: files verified", "repairs from memory", "restarts after damage to all nodes"];

/// What slots with INTO must have done in the runs of every topology.
const SLOT_STREAMS: &[&str] = &["into: streams equal to the data", "into: change entries"];

/// Blocking commands, WATCH, long commands and eviction, which run in every topology.
const PATHS: &[&str] = &[
    "blocking: jobs from leaders",
    "blocking: timeouts",
    "blocking: disconnects",
    "blocking: clients released after healing",
    "WATCH: commits on leaders",
    "WATCH: aborts",
    "long commands: overlapping writes",
    "long commands: appends checked",
    "eviction: keys evicted",
    "eviction: writes refused with OOM",
    "eviction: returns to a lowered limit",
];

/// The same through other nodes and under rarer faults, for the topologies with many seeds.
const RARE_PATHS: &[&str] = &[
    "blocking: jobs through followers",
    "blocking: jobs through a proxy",
    "WATCH: commits through followers",
    "WATCH: commits through a proxy",
    "long commands: across a new role",
    "long commands: during a pause of writes",
];

/// The events that the runs of every topology must include.
const COMMON: &[&str] = &[
    "requests to leaders",
    "requests through followers",
    "acknowledged writes through a proxy",
    "proxies cut off",
    "proxies killed",
    "kill -9",
    "kill -9 between two disk operations",
    "kill -9 of a new leader",
    "clean restarts",
    "power failures",
    "power failures everywhere",
    "failed syncs",
    "disks lost",
    "damage: flipped bits",
    "damage: read errors",
    "damage: corrupted writes",
    "damage: truncated files",
    "damage: deleted files",
    "damage: older files",
    "small files rewritten",
    "rejoins after damage",
    "scrub: followers compared",
    "partitions",
    "isolated nodes",
    "one-way links",
    "silent connections",
    "large messages lost",
    "high latency",
    "connections reset",
    "pauses",
    "stuck workers",
    "stuck background threads",
    "slow disks",
    "hung disks",
    "hung syncs",
    "full disks",
    "clock steps back",
    "clock steps forward",
    "times: right despite the system clock",
    "policies set",
    "members forgotten",
    "truncations",
    "full syncs",
    "blocked leaders",
    "degraded leaders",
    "UNKNOWN",
    "NOREPLICAS",
    "LOSTBRANCH",
    "acknowledged writes lost where that is allowed",
    "feed: snapshots finished",
    "feed: epochs crossed",
    "feed: restarts after GAP",
    "feed: restarts after LOSTBRANCH",
    "into: snapshot entries",
    "into: failed attempts",
];

#[test]
fn a_replicaof_group_keeps_its_guarantees() {
    let kinds = [
        "promotions",
        "switchovers",
        "reckless promotions",
        "recoveries of crashed leaders",
        "forks found by timestamps",
        "followers lost",
        "kill -9 during a full sync",
    ];
    check_seeds(Topology::Manual, 60, &[COMMON, RARE_PATHS, &kinds]);
}

#[test]
fn a_managed_cluster_keeps_its_guarantees_and_heals() {
    let kinds = [
        "kill -9 of the Raft leader",
        "kill -9 during a change of the electable set",
        "nodes cut off from replication only",
        "nodes cut off from the voters only",
        "old copies restored",
        "old copies recognized",
        "clusters recovered",
        "old members fenced",
        "revocations of silent leaders",
        "leases expired",
        "handovers",
        "handovers undone",
        "failovers forced",
        "unhealthy leaders that stepped down",
        "voters removed",
        "default connections",
    ];
    check_seeds(Topology::Managed, 100, &[COMMON, RARE_PATHS, &kinds]);
}

#[test]
fn a_pair_keeps_its_guarantees_with_the_default_policy() {
    let kinds = [
        "default connections",
        "degraded leaders",
        "leaders killed after healing",
        "nodes cut off from replication only",
        "power failures",
    ];
    check_seeds(Topology::Pair, 30, &[&kinds]);
}

#[test]
fn a_cluster_in_zones_survives_their_loss() {
    let kinds = [
        "zones cut off",
        "zones stopped",
        "zones destroyed",
        "power failures of a zone",
        "zones stopped after healing",
        "handovers for placement",
        "relays chosen",
    ];
    check_seeds(Topology::Zones, 40, &[&kinds, &["requests through read replicas"]]);
}

#[test]
fn a_sharded_cluster_keeps_its_guarantees_while_slots_move() {
    let kinds = [
        "migrations",
        "migrations aborted",
        "rebalances cancelled",
        "nodes retired",
        "requests through other shards",
        "acknowledged writes through a proxy",
        "epochs started",
    ];
    check_seeds(Topology::Sharded, 12, &[&kinds, FEED_MOVES]);
}

#[test]
fn regions_converge_through_failovers_and_membership_changes() {
    check_seeds(
        Topology::Regions,
        6,
        &[
            &["members added", "members removed", "revocations of silent leaders"],
            &["quorum reads through followers", "quorum writes through followers"],
            &["scrub: followers compared", "scrub: members compared"],
            &["locks through followers", "acknowledged writes through a proxy"],
            &["merges: edits concurrent with a delete", "merges: reads under a lease"],
            FEED_MOVES,
            MERGES,
        ],
    );
}

#[test]
fn quorums_hold_through_membership_changes() {
    check_seeds(
        Topology::Leaderless,
        6,
        &[
            &[
                "members added",
                "members removed",
                "members replaced",
                "lock changes",
                "jobs popped",
                "tallies",
                "ordered INCRs",
                "scrub: members compared",
                "requests through nodes that are not replicas",
                "merges: samples with hints",
                "merges: samples with a moving shard",
            ],
            MERGES,
            FEED_MOVES,
        ],
    );
}

#[test]
fn a_large_leaderless_cluster_keeps_its_guarantees() {
    let kinds = ["members added", "members removed", "kill -9", "partitions"];
    let mut coverage = Coverage::default();
    // The even seeds have live membership.
    for seed in sweep::search(&[20, 26], 1..12).filter(|seed| seed % 2 == 0) {
        let outcome = run_large(seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "large, seed {seed}");
        coverage.add(&outcome.coverage);
        if kinds.iter().all(|kind| coverage.count(kind) > 0) {
            return println!("large, up to seed {seed}:\n{coverage}");
        }
    }
    panic!("the runs lack one of {kinds:?}:\n{coverage}");
}

#[test]
fn control_traffic_is_linear_in_the_number_of_shards() {
    // Both have enough learners for the longest heartbeat interval, of which ten fit into the time.
    let [few, many] = [8, 12].map(|shards| scale::measure(shards, 3));
    assert!(few.messages <= 8 * 250 && many.messages <= 12 * 250, "{few:?} and {many:?}");
    // For each shard, the Raft leader handles 40 lease messages, 20 for heartbeats and 18 for
    // reports.
    let per_shard = (many.busiest_messages - few.busiest_messages) / 4;
    assert!((60..=95).contains(&per_shard), "{few:?} and {many:?}");
}

#[test]
fn a_seed_gives_the_same_run_again() {
    use Topology::{Leaderless, Managed, Manual, Regions, Sharded};
    for (topology, seeds) in
        [(Manual, 4), (Managed, 4), (Sharded, 1), (Regions, 1), (Leaderless, 1)]
    {
        // Seed 5 has a slot with INTO.
        for seed in (1..=seeds).chain([5]) {
            let [first, second] = [(); 2].map(|()| run(topology, seed, None, Keep::Text));
            assert_eq!(first.trace, second.trace, "{topology:?}, seed {seed}");
            assert_eq!(first.trace_hash, second.trace_hash, "{topology:?}, seed {seed}");
        }
    }
}

/// Searches for a seed with which the defect violates one of the invariants. `known` is the one
/// that last did; the test's output names a new one.
fn assert_detected(topology: Topology, defect: Defect, known: u64, invariants: &[&str]) {
    for seed in sweep::search(&[known], 1..search_limit(topology)) {
        let violation = run(topology, seed, Some(defect), Keep::Hash).violation.unwrap_or_default();
        if invariants.iter().any(|invariant| violation.starts_with(invariant)) {
            return println!("{defect:?} is detected with seed {seed}: {violation}");
        }
    }
    panic!("no seed detects {defect:?}");
}

macro_rules! detects {
    ($($name:ident: $topology:ident, $defect:ident, $seed:literal, $invariants:expr;)*) => {$(
        #[test]
        fn $name() {
            assert_detected(Topology::$topology, Defect::$defect, $seed, &$invariants);
        }
    )*};
}

detects! {
    detects_an_acknowledgement_before_the_sync: Manual, AckBeforeFlush, 4, ["P3/P4"];
    detects_a_read_of_uncommitted_data: Manual, ReadPassesGate, 3, ["P2", "P3:"];
    detects_a_reply_before_the_write: Manual, ReplyBeforeWrite, 5, ["P2"];
    detects_a_follower_that_stays_with_the_old_leader: Manual, OldEpochAccepted, 44, ["P3/P4"];
    detects_logs_that_are_matched_by_lsn_alone: Manual, PreviousNotChecked, 40, ["state is history"];
    detects_an_epoch_that_continues_after_a_crash: Manual, OldEpochContinued, 12, ["P9"];
    detects_logs_that_are_matched_by_epoch_alone: Manual, StampsNotCompared, 3, ["old copy"];
    detects_a_snapshot_ahead_of_the_log: Manual, SnapshotBeforeFlush, 2, ["rule 13"];
    detects_a_forgotten_session: Manual, SessionForgotten, 36, ["P7"];
    detects_acknowledgements_of_unsaved_members: Manual, NonMemberCounts, 1, ["P3/P4"];
    detects_a_follower_that_serves_too_early: Manual, ServesBeforeReady, 5, ["P3", "P7"];
    detects_a_truncation_without_an_archive: Manual, CutWithoutArchive, 10, ["P5"];
    detects_a_skipped_list_removal: Manual, ListRemovalLost, 2, ["state is history"];
    detects_a_repeated_list_removal: Manual, ListRemovalTwice, 1, ["state is history"];
    detects_a_skipped_field_deadline: Manual, FieldDeadlineLost, 2, ["state is history"];
    detects_a_skipped_set_removal: Manual, SetRemovalLost, 2, ["state is history"];
    detects_a_skipped_score: Manual, ScoreLost, 1, ["state is history"];
    detects_replies_without_a_lease: Managed, LeaseNotChecked, 10, ["P9: lease"];
    detects_an_epoch_that_was_not_granted: Managed, EpochMinted, 3, ["P9: epoch"];
    detects_an_electable_set_that_applies_early: Managed, ElectableEarly, 2, ["P3/P4"];
    detects_a_leader_that_leaves_its_follower_electable: Pair, AloneTooEarly, 1, ["P3/P4"];
    detects_a_default_read_without_a_probe: Pair, NoReadIndex, 30, ["P6"];
    detects_a_revocation_by_one_voter: Managed, OneVotersView, 30, ["rash revocation"];
    detects_an_election_on_unfenced_reports: Managed, ReportUnfenced, 194, ["P3/P4", "P9"];
    detects_an_election_that_ignores_zones: Zones, ZonesCounted, 8, ["P3/P4"];
    detects_a_commit_before_the_barrier: Managed, NoBarrier, 1, ["P9: barrier"];
    detects_an_unsynced_vote: Managed, VoteNotSynced, 8, ["control log", "agreement"];
    detects_a_trusted_old_copy: Managed, OldCopyTrusted, 14, ["self-healing", "P9", "P3/P4", "agreement"];
    detects_a_loss_beyond_max_loss: Managed, LossUnbounded, 17, ["P5: max-loss"];
    detects_a_forwarded_write_that_runs_twice: Managed, ReplyNotLogged, 3, ["honest errors"];
    detects_a_feed_that_delivers_uncommitted_writes: Managed, FeedReadsUncommitted, 5, ["P22: lost"];
    detects_a_slot_that_ignores_its_checkpoint: Managed, CheckpointIgnored, 2, ["P22: INTO repeats"];
    detects_a_slot_that_skips_a_failed_batch: Manual, FailedBatchSkipped, 6, ["convergence: P22: INTO"];
    detects_a_blocked_client_that_is_never_served: Managed, WaiterForgotten, 2, ["convergence: blocking"];
    detects_a_job_that_is_popped_and_dropped: Managed, ServedReplyDropped, 1, ["blocking"];
    detects_an_exec_that_ignores_its_watch: Managed, WatchIgnored, 1, ["WATCH: lost update"];
    detects_an_aborted_exec_that_has_run: Managed, AbortedExecRuns, 1, ["WATCH: trace"];
    detects_a_long_command_that_overwrites_a_write: Managed, StaleResultAdopted, 2, ["long commands"];
    detects_the_eviction_of_a_key_without_a_deadline: Managed, PersistentKeyEvicted, 1, ["eviction"];
    detects_memory_that_stays_above_the_limit: Managed, NoBackgroundEviction, 1, ["convergence: eviction"];
    detects_a_shard_that_purges_its_own_keys_at_start: Sharded, StartsAsLeader, 313, ["state is history", "deleted data", "P3/P4"];
    detects_a_source_that_does_not_freeze: Sharded, NoFreeze, 20, ["deleted data", "P3/P4"];
    detects_a_source_that_unfreezes_early: Sharded, UnfreezeEarly, 2, ["one owner"];
    detects_a_target_that_serves_before_the_commit: Sharded, ServeWhenSealed, 1, ["one owner"];
    detects_a_leader_with_a_stale_slot_map: Sharded, StaleSlotMap, 6, ["one owner"];
    detects_a_follower_that_ignores_its_holdings: Sharded, ReadWithoutHoldings, 28, ["holdings"];
    detects_a_proxy_that_does_not_reroute: Sharded, ProxyLosesReplies, 17, ["P19: the proxy"];
    detects_a_lock_without_a_primary: Leaderless, NoPrimary, 3, ["P17"];
}
