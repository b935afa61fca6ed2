//! A running node repairs its log and snapshot from memory, so that recovery succeeds again.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use trefoil_log::{BootId, FaultPlan};

use super::*;
use crate::repair::scrub::state::{Check, CheckStatus};
use crate::storage::snapshot::{Pace, Snapshotter};

const KEYS: u8 = 30;

/// A node with a snapshot and several segments, all of which a reader holds.
fn filled() -> Life {
    let mut with = options();
    with.log.boot = Some(BootId::of(Some("boot")));
    let mut life = Life::begin_with(&FaultDisk::new(), with).expect("an empty disk");
    life.replica.log.set_needed_after(Some(Lsn::ZERO));
    life.replica.settings.scrub.interval_s.store(0, Relaxed);
    for key in 0..KEYS {
        life.put(&[key], &[key; 400]);
        if key == KEYS / 2 {
            life.save();
        }
    }
    life.replica.log.want_sync();
    life.turn();
    life
}

fn names(disk: &FaultDisk, prefix: &str) -> Vec<String> {
    disk.list().expect("a listing").into_iter().filter(|it| it.starts_with(prefix)).collect()
}

/// Runs a new snapshot driver until it is idle, or has waited in vain for a failed disk.
fn run_driver(life: &mut Life) -> CheckStatus {
    let (replica, disk) = (Arc::clone(&life.replica), life.disk.clone());
    let mut driver = Snapshotter::new(replica, disk, Lsn::ZERO, || NOW_MS);
    for _ in 0..20 {
        let pace = std::iter::repeat_with(|| driver.step()).find(|pace| *pace != Pace::Working);
        if pace == Some(Pace::Idle) || life.driver.turn().is_err() {
            break;
        }
    }
    life.replica.scrub.get(Check::Files)
}

fn assert_recovers(disk: &FaultDisk, seed: u64) {
    disk.crash(seed);
    disk.plan(FaultPlan::default());
    let life = Life::begin(disk).expect("sound files");
    (0..KEYS).for_each(|key| assert_eq!(life.get(&[key]), Some(vec![key; 400])));
}

#[test]
fn a_pass_repairs_each_kind_of_damage_to_each_file() {
    let faults: [fn(&FaultDisk, &str); 4] = [
        |disk, name| disk.flip_bit(name, 200, 0),
        |disk, name| disk.fail_reads(name, 200),
        |disk, name| disk.overwrite(name, &disk.contents(name).expect("a file")[..200]),
        |disk, name| disk.delete(name),
    ];
    let sample = filled().disk;
    for name in ["snap-", "wal-", "log.end"].into_iter().flat_map(|it| names(&sample, it)) {
        for fault in faults {
            let mut life = filled();
            fault(&life.disk, &name);
            let request = life.replica.scrub.request();
            let status = run_driver(&mut life);
            assert_eq!((status.answered, status.found, status.repaired), (request, 1, 1), "{name}");
            assert_recovers(&life.disk, 1);
        }
    }
}

#[test]
fn a_repair_keeps_the_log_until_the_feed_has_passed_it_or_had_its_time() {
    for has_passed in [true, false] {
        let mut life = filled();
        let now_s = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&now_s);
        life.driver =
            life.driver.with_clock(Arc::new(move || Duration::from_secs(clock.load(Relaxed))));
        let oldest = names(&life.disk, "wal-").remove(0);
        life.replica.log.integrity.lock().on_damage(oldest.clone(), String::new());
        let reader = life.replica.log.changes_hold.pin(Lsn::ZERO);
        run_driver(&mut life);
        assert!(names(&life.disk, "wal-").contains(&oldest));
        if has_passed {
            reader.advance(life.replica.log.appended());
        } else {
            now_s.store(3, Relaxed);
        }
        life.turn();
        assert!(!names(&life.disk, "wal-").contains(&oldest));
    }
}

#[test]
fn a_pass_repairs_a_segment_that_was_replaced_by_one_of_an_earlier_log() {
    let mut earlier = Life::begin(&FaultDisk::new()).expect("an empty disk");
    (0..KEYS).for_each(|key| earlier.put(&[key], b"older"));
    let mut life = filled();
    let name = names(&life.disk, "wal-").remove(0);
    life.disk.overwrite(&name, &earlier.disk.contents(&name).expect("the first segment"));
    life.replica.scrub.request();
    let status = run_driver(&mut life);
    assert_eq!((status.found, status.repaired), (1, 1));
    assert_recovers(&life.disk, 1);
}

#[test]
fn a_pass_repairs_a_segment_that_was_replaced_by_a_copy_from_before_it_was_cut() {
    let mut earlier = Life::begin(&FaultDisk::new()).expect("an empty disk");
    earlier.put(b"kept", b"value");
    let disk = copy(&earlier.disk, |_| true);
    earlier.put(b"lost", b"value");
    let mut life = Life::begin(&disk).expect("a sound disk");
    life.put(b"later", b"value");
    let name = names(&disk, "wal-").remove(0);
    disk.overwrite(&name, &earlier.disk.contents(&name).expect("the first segment"));
    life.replica.scrub.request();
    let status = run_driver(&mut life);
    assert_eq!((status.found, status.repaired), (1, 1));
    let life = Life::begin(&disk).expect("a repaired log");
    assert_eq!(
        ["kept", "lost", "later"].map(|it| life.get(it.as_bytes()).is_some()),
        [true, false, true]
    );
}

#[test]
fn a_power_failure_at_any_step_of_a_repair_loses_nothing() {
    for changes in 1.. {
        let mut life = filled();
        // The files are sound, so recovery must succeed wherever the repair ends.
        let damaged = [names(&life.disk, "snap-"), names(&life.disk, "wal-")].concat();
        for name in &damaged {
            life.replica.log.integrity.lock().on_damage(name.clone(), String::new());
        }
        let power_off_after = Some(life.disk.changes_done() + changes);
        life.disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
        let status = run_driver(&mut life);
        assert_recovers(&life.disk, changes);
        if status.faults.is_empty() {
            assert_eq!(names(&life.disk, "damaged.").len(), damaged.len());
            break;
        }
        assert!(changes < 200, "{status:?}");
    }
}

#[test]
fn a_snapshot_that_fails_its_read_back_replaces_nothing() {
    let mut life = filled();
    let before = names(&life.disk, "snap-");
    life.disk.corrupt_next_write("snap-");
    life.replica.snapshots.ask_or_schedule();
    run_driver(&mut life);
    assert!(life.replica.snapshots.last_failed());
    assert_eq!(names(&life.disk, "snap-"), before);
}

#[test]
fn a_lost_spare_is_not_used() {
    let mut life = filled();
    life.disk.delete(&names(&life.disk, "spare-")[0]);
    (0..KEYS).for_each(|key| life.put(&[key], &[key; 400]));
    assert_eq!(life.replica.log.appended(), Lsn(2 * u64::from(KEYS)));
}

#[test]
fn a_truncation_that_meets_damage_sets_the_files_aside() {
    // The archive reads the last segment, and only the reload reads the first.
    for is_last in [true, false] {
        let mut life = filled();
        let segments = names(&life.disk, "wal-");
        life.disk.flip_bit(&segments[if is_last { segments.len() - 1 } else { 0 }], 200, 0);
        let (to, replica, disk) = (Lsn(u64::from(KEYS) - 1), &life.replica, &life.disk);
        let outcome = crate::storage::wal_tasks::cut(
            to,
            true,
            &mut life.driver,
            replica,
            disk,
            &mut options(),
        );
        assert!(matches!(outcome, Ok(crate::storage::wal::Outcome::Reloaded(_))), "{outcome:?}");
        assert_eq!(life.replica.log.appended(), Lsn::ZERO);
        assert!(names(&life.disk, "aside-").len() > segments.len());
    }
}

#[test]
fn a_stuck_repair_holds_back_neither_full_syncs_nor_retention() {
    let mut life = filled();
    let oldest = names(&life.disk, "wal-").remove(0);
    life.disk.flip_bit(&oldest, 200, 0);
    names(&life.disk, "spare-").iter().for_each(|name| life.disk.delete(name));
    life.disk.plan(FaultPlan { capacity_bytes: Some(0), ..FaultPlan::default() });
    let request = life.replica.scrub.request();
    let status = run_driver(&mut life);
    assert_eq!((status.answered, status.faults.len(), status.verified_ms), (request, 1, 0));
    assert!(!life.replica.log.integrity.is_in_doubt());

    life.replica.log.set_needed_after(None);
    life.replica.log.retain_after(Lsn((KEYS / 2).into()));
    life.turn();
    assert!(!names(&life.disk, "wal-").contains(&oldest));
    assert_recovers(&life.disk, 1);
}

#[test]
fn a_changed_file_is_repaired_without_a_pass_and_nothing_is_deleted() {
    // The same node, with other records in files of the same names.
    let mut other = Life::begin(&FaultDisk::new()).expect("an empty disk");
    for key in 0..2 * KEYS {
        other.put(&[key], &[key + 1; 400]);
    }
    let (segments, theirs) = (names(&filled().disk, "wal-"), names(&other.disk, "wal-"));
    let mut files: Vec<_> = [&segments[segments.len() - 1], &theirs[theirs.len() - 1]]
        .map(|name| (name.clone(), other.disk.contents(name).expect("a segment")))
        .into();
    let snapshot = other.save();
    files.push((snapshot.clone(), other.disk.contents(&snapshot).expect("a snapshot")));
    files.push((files[0].0.clone(), Vec::new()));
    for (name, bytes) in files {
        let mut life = filled();
        for round in 1..=2 {
            _ = life.disk.create(&name);
            life.disk.overwrite(&name, &bytes);
            run_driver(&mut life);
            life.turn();
            life.save();
            let kept = names(&life.disk, "damaged.").into_iter().map(|it| life.disk.contents(&it));
            let count =
                kept.flatten().filter(|it| it.starts_with(&bytes[..bytes.len().min(2_000)]));
            assert_eq!(count.count(), round, "{name}");
        }
        assert_recovers(&life.disk, 1);
    }
}

#[test]
fn retention_keeps_a_segment_of_another_history() {
    let mut other = Life::begin(&FaultDisk::new()).expect("an empty disk");
    (0..KEYS).for_each(|key| other.put(&[key], &[key + 1; 400]));
    let mut life = filled();
    let oldest = names(&life.disk, "wal-").remove(0);
    let theirs = other.disk.contents(&oldest).expect("the first segment");
    life.disk.overwrite(&oldest, &theirs);
    life.replica.log.set_needed_after(None);
    life.save();
    assert_eq!(life.disk.contents("damaged.segment"), Some(theirs));
    assert_recovers(&life.disk, 1);
}
