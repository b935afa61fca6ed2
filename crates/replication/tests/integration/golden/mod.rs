//! Golden transcripts of the replication state machines. Each unindented line of a script is an
//! event, and the indented lines below it are the expected actions.
//!
//! There is one script per behaviour, in a file named after its test. `UPDATE_GOLDEN=1` rewrites
//! the expected actions; review the diff before you commit it. `scripts/README.md` describes the
//! syntax.

mod describe;
mod follower_stage;
mod leader_stage;
mod leaderless_stage;
mod line;
mod multi_leader_stage;

use std::path::{Path, PathBuf};

use follower_stage::FollowerStage;
use leader_stage::LeaderStage;
use leaderless_stage::LeaderlessStage;
use line::Line;
use multi_leader_stage::MultiLeaderStage;

/// The state machine that a script drives.
enum Stage {
    Leader(Box<LeaderStage>),
    Follower(Box<FollowerStage>),
    MultiLeader(Box<MultiLeaderStage>),
    Leaderless(Box<LeaderlessStage>),
}

impl Stage {
    /// Creates the state machine that a script's first line names.
    fn open(line: &Line) -> Stage {
        match line.word.as_str() {
            "leader" => Stage::Leader(Box::new(LeaderStage::new(line))),
            "follower" => Stage::Follower(Box::new(FollowerStage::new(line))),
            "multi-leader" => Stage::MultiLeader(Box::new(MultiLeaderStage::new(line))),
            "leaderless" => Stage::Leaderless(Box::new(LeaderlessStage::new(line))),
            other => panic!("unknown core {other:?}"),
        }
    }

    fn play(&mut self, line: &Line) -> Vec<String> {
        match self {
            Stage::Leader(stage) => stage.play(line),
            Stage::Follower(stage) => stage.play(line),
            Stage::MultiLeader(stage) => stage.play(line),
            Stage::Leaderless(stage) => stage.play(line),
        }
    }
}

/// Runs a script and returns its transcript: each input line, followed by the resulting actions.
fn play(script: &str) -> String {
    let mut played = String::new();
    let mut stage = None;
    for text in script.lines().filter(|text| !text.starts_with(' ')) {
        played.push_str(text);
        played.push('\n');
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let line = Line::parse(text);
        let answers = match &mut stage {
            None => {
                stage = Some(Stage::open(&line));
                Vec::new()
            }
            Some(stage) => stage.play(&line),
        };
        for answer in answers {
            played.push_str("    ");
            played.push_str(&answer);
            played.push('\n');
        }
    }
    played
}

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/scripts")
}

fn check(name: &str) {
    let path = scripts().join(format!("{name}.txt"));
    let script = std::fs::read_to_string(&path).expect("the script exists");
    let played = play(&script);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, played).expect("the script can be written");
        return;
    }
    for (at, (expected, found)) in script.lines().zip(played.lines()).enumerate() {
        assert_eq!(found, expected, "{}:{}", path.display(), at + 1);
    }
    assert_eq!(script.lines().count(), played.lines().count(), "{}", path.display());
}

macro_rules! golden {
    ($($name:ident)*) => {
        $(#[test] fn $name() { check(stringify!($name)); })*

        const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

golden! {
    a_commit_needs_k_members_and_is_sent_to_idle_followers_at_once
    a_follower_becomes_a_member_once_that_is_persisted
    a_flapping_follower_has_to_wait
    a_forgotten_member_does_not_count
    a_full_window_holds_records_back
    a_transfer_resumes_after_a_full_window_or_a_broken_link
    a_new_epoch_commits_through_its_barrier
    a_silent_link_is_closed
    a_slow_transfer_is_given_up
    a_snapshot_that_comes_too_late_is_replaced_a_few_times
    a_stricter_policy_applies_besides_the_old_one_at_first
    a_member_that_acknowledges_nothing_is_dropped_and_comes_back
    an_async_member_need_not_sync_to_stay
    a_newer_epoch_deposes_the_leader
    max_loss_counts_only_the_records_of_a_new_leaders_own_epoch
    an_async_leader_never_runs_ahead_by_more_than_max_loss
    a_leader_commits_alone_once_its_last_member_is_dropped
    lag_is_reported_accurately
    level_applied_holds_replies_back_not_commits
    stale_and_impossible_acknowledgements_count_for_nothing
    sync_goes_on_without_a_member_that_is_gone
    sync_without_members_commits_nothing
    records_that_a_follower_lost_no_longer_count
    a_follower_behind_the_retained_log_is_seeded_again
    a_damaged_log_never_sends_a_follower_back_to_an_older_snapshot

    a_diverged_tail_is_archived_and_cut
    a_duplicate_is_acknowledged_and_a_gap_asks_again
    a_follower_applies_what_is_committed
    a_follower_is_complete_only_at_the_end_of_a_restarted_leader
    a_follower_is_ready_when_what_it_replayed_is_committed
    an_operator_may_discard_a_whole_history
    a_recovering_leader_gets_the_tail
    a_snapshot_is_installed_and_resumed
    a_snapshot_is_served_once_its_end_is_committed
    probes_measure_the_freshness_of_reads
    remaining_members_must_hold_records_that_a_predecessor_may_have_committed
    safe_records_are_never_truncated
    an_illegitimate_leader_is_rejected

    a_read_waits_for_a_barrier_or_uses_a_lease
    a_shard_is_copied_announced_and_caught_up
    a_write_becomes_stable_in_two_rounds
    a_write_waits_for_its_quorum_and_for_leaseholders
}

#[test]
fn every_script_is_played() {
    let files = std::fs::read_dir(scripts()).expect("the script directory exists");
    for file in files {
        let path = file.expect("the directory is readable").path();
        let name = path.file_stem().expect("the file has a name").to_string_lossy().into_owned();
        assert!(name == "README" || NAMES.contains(&name.as_str()), "{name} is not played");
    }
}
