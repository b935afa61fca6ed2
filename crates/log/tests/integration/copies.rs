//! The copies of the small files and of the control log, under damage and power failures.

use std::io::ErrorKind;

use trefoil_clock::{Epoch, NodeId};
use trefoil_log::control::{
    CONTROL_LOG, CONTROL_LOG_COPY, ControlLog, ControlLogOptions, ControlRecord, Mirrored,
};
use trefoil_log::mirror::{self, Scrubbed};
use trefoil_log::{
    Disk, DiskFile, FaultDisk, FaultPlan, keep_used_epoch, replace_small_file, scrub_used_epoch,
    used_epoch,
};

const NAME: &str = "file";
const NODE: NodeId = NodeId(7);
const REPAIRED: Scrubbed = Scrubbed { was_damaged: true, error: None };

/// Damages the named file. The bytes are its earlier contents.
type Fault = fn(&FaultDisk, &str, &[u8]);

const FAULTS: [Fault; 4] = [
    |disk, name, _| disk.flip_bit(name, 70, 3),
    |disk, name, _| disk.open(name).and_then(|file| file.truncate(70)).expect("truncated"),
    |disk, name, _| disk.remove(name).expect("removed"),
    |disk, name, old| replace_small_file(disk, name, old).expect("replaced"),
];

/// Like several real files, these end with their own CRC-32C.
fn version(number: u8) -> Vec<u8> {
    let body = [number; 600];
    [&body[..], &crc_fast::crc32_iscsi(&body).to_le_bytes()].concat()
}

fn written_twice() -> (FaultDisk, Vec<String>) {
    let disk = FaultDisk::new();
    for number in [1, 2] {
        mirror::write(&disk, NAME, &version(number)).expect("written");
    }
    let names = disk.list().expect("listed");
    (disk, names)
}

fn cut_power_after(disk: &FaultDisk, changes: u64) {
    let power_off_after = Some(disk.changes_done() + changes);
    disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
}

#[test]
fn the_name_and_bytes_of_a_copy_are_pinned() {
    let disk = FaultDisk::new();
    mirror::write(&disk, NAME, b"123456789").expect("written");
    let copy = "file.copy-ae8b14860a799888";
    assert_eq!(disk.list().expect("listed"), [NAME, copy]);
    assert_eq!(disk.contents(copy).expect("a copy"), b"123456789");
    assert_eq!(mirror::original(copy), NAME);
    assert_eq!(mirror::original("file.copy-of-monday"), "file.copy-of-monday");
}

#[test]
fn a_start_repairs_a_file_or_its_copy() {
    for fault in FAULTS {
        for at in 0..2 {
            let (disk, names) = written_twice();
            mirror::forget(&disk);
            fault(&disk, &names[at], &version(1));
            assert_eq!(mirror::restore(&disk, NAME).expect("one is sound"), at == 0);
            assert_eq!(mirror::scrub(&disk, NAME).error, None);
            assert!(names.iter().all(|name| disk.contents(name) == Some(version(2))));
        }
    }
}

#[test]
fn an_older_copy_under_its_old_name_is_ignored() {
    let (disk, names) = written_twice();
    mirror::write(&disk, NAME, &version(3)).expect("written");
    replace_small_file(&disk, &names[1], &version(2)).expect("written");
    assert_eq!(mirror::verified(&disk, NAME).expect("sound"), Some(version(3)));
    assert_eq!(mirror::scrub(&disk, NAME), Scrubbed::default());
    assert_eq!(disk.contents(&names[1]), None);
}

#[test]
fn only_a_running_node_repairs_a_file_and_its_copy_together() {
    for fault in FAULTS {
        let (disk, names) = written_twice();
        fault(&disk, NAME, &version(1));
        disk.flip_bit(&names[1], 0, 0);
        assert_eq!(mirror::restore(&disk, NAME).expect_err("lost").kind(), ErrorKind::InvalidData);
        fault(&disk, &names[1], &version(1));
        assert_eq!(mirror::scrub(&disk, NAME), REPAIRED);
        assert_eq!(mirror::scrub(&disk, NAME), Scrubbed::default());
        assert!(names.iter().all(|name| disk.contents(name) == Some(version(2))));
    }
}

#[test]
fn repeated_power_failures_leave_the_old_or_the_new_contents() {
    for seed in 0..16 * 16 * 16 {
        let disk = written_twice().0;
        let mut current = version(2);
        for round in 0..4 {
            let next = version(3 + round);
            cut_power_after(&disk, (seed >> (4 * (round % 3))) % 16);
            let is_written = mirror::write(&disk, NAME, &next).is_ok();
            disk.crash(seed * 4 + u64::from(round));
            if is_written {
                FAULTS[seed as usize % FAULTS.len()](&disk, NAME, &current);
            }
            mirror::restore(&disk, NAME).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let found = disk.contents(NAME).expect("a file");
            assert!(found == next || (!is_written && found == current), "seed {seed}");
            current = found;
        }
    }
}

#[test]
fn a_used_epoch_survives_the_loss_of_either_marker() {
    let disk = FaultDisk::new();
    keep_used_epoch(&disk, Epoch(3)).expect("written");
    keep_used_epoch(&disk, Epoch(5)).expect("written");
    let names = ["used-epoch-00000000000000000005", "used-epoch-00000000000000000005.copy"];
    for name in names {
        disk.remove(name).expect("removed");
        assert_eq!(used_epoch(&disk).expect("listed"), Epoch(5));
        assert_eq!(scrub_used_epoch(&disk).error, None);
        assert_eq!(disk.list().expect("listed"), names);
    }
}

/// Opens the control log as a start does, and returns its last vote.
fn open(disk: &FaultDisk) -> (ControlLog<Mirrored<FaultDisk>>, u8) {
    let disk = Mirrored(disk.clone());
    if disk.exists().expect("listed") {
        disk.restore(NODE).expect("one file is sound");
    }
    let options = ControlLogOptions { rewrite_bytes: 512, preallocate_bytes: 256 };
    let (log, recovered) = ControlLog::open(&disk, NODE, options).expect("opened");
    (log, recovered.hard.map_or(0, |bytes| bytes[0]))
}

fn vote(number: u8) -> [ControlRecord; 1] {
    [ControlRecord::Hard(vec![number; 100])]
}

#[test]
fn no_vote_is_lost_to_a_power_failure_and_damage_to_one_file() {
    for seed in 0..80 * 16 {
        let disk = FaultDisk::new();
        let mut log = open(&disk).0;
        let old = disk.contents(CONTROL_LOG).expect("a file");
        log.write(&vote(1)).expect("written");
        cut_power_after(&disk, seed / 16);
        let voted =
            (2..=u8::MAX).take_while(|it| log.write(&vote(*it)).is_ok()).last().unwrap_or(1);
        disk.crash(seed);
        let names = [CONTROL_LOG, CONTROL_LOG_COPY];
        let (fault, at) = (FAULTS[seed as usize % 4], seed as usize / 4 % 2);
        fault(&disk, names[at], &old);
        let found = open(&disk).1;
        assert!(found == voted || found == voted + 1, "seed {seed}: {found} after {voted}");
        disk.crash(seed);
        fault(&disk, names[1 - at], &old);
        assert_eq!(open(&disk).1, found, "seed {seed}");
    }
}

#[test]
fn an_open_control_log_is_rewritten_from_memory() {
    for fault in FAULTS {
        for names in [&[CONTROL_LOG][..], &[CONTROL_LOG_COPY], &[CONTROL_LOG, CONTROL_LOG_COPY]] {
            let disk = FaultDisk::new();
            let mut log = open(&disk).0;
            let old = disk.contents(CONTROL_LOG).expect("a file");
            log.write(&vote(1)).expect("written");
            for name in names {
                fault(&disk, name, &old);
            }
            assert_eq!(log.scrub().expect("writable"), REPAIRED);
            log.write(&vote(2)).expect("written");
            assert_eq!(log.scrub().expect("writable"), Scrubbed::default());
            disk.crash(1);
            assert_eq!(open(&disk).1, 2);
        }
    }
}

#[test]
fn a_damaged_control_log_is_not_replaced_by_an_outdated_copy() {
    let disk = FaultDisk::new();
    let mut log = open(&disk).0;
    let old = disk.contents(CONTROL_LOG).expect("a file");
    log.write(&vote(1)).expect("written");
    disk.flip_bit(CONTROL_LOG, 70, 0);
    replace_small_file(&disk, CONTROL_LOG_COPY, &old).expect("replaced");
    let changes = disk.changes_done();
    assert!(Mirrored(disk.clone()).restore(NODE).is_err());
    assert_eq!(disk.changes_done(), changes);
}
