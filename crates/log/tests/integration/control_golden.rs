//! Golden files of the control log: every released format stays readable, and the written bytes
//! never change.
//!
//! A format change needs a new version and a new golden file. The old files are kept.

use std::path::PathBuf;

use trefoil_log::control::{ControlLog, ControlLogOptions, ControlRecord};
use trefoil_log::{FaultDisk, FaultPlan};

use crate::control_fixture::{NODE, contents, disk_with, entry, hard, indexes, snapshot};

const V1: &[u8] = include_bytes!("../golden/control-v1.log");

fn path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/control-v2.log")
}

fn options() -> ControlLogOptions {
    ControlLogOptions { rewrite_bytes: 512, preallocate_bytes: 512 }
}

/// Writes a compacted file with one record of each kind, a sync mark, and unused space.
fn write() -> Vec<u8> {
    let disk = FaultDisk::new();
    let mut log = ControlLog::open(&disk, NODE, options()).expect("opened").0;
    log.write(&[hard(b"term 1"), entry(1, 300), entry(2, 200), entry(3, 6)]).expect("written");
    let before = log.used_bytes();
    log.write(&[snapshot(2, 3)]).expect("written");
    log.write(&[entry(4, 0), entry(5, 1), ControlRecord::Truncate { from: 5 }]).expect("written");
    log.write(&[snapshot(3, 3), entry(5, 2), hard(b"term 2")]).expect("written");
    log.write(&[snapshot(4, 4)]).expect("written");
    assert!(log.used_bytes() < before, "the file was rewritten on the way");
    contents(&disk)
}

#[test]
fn the_file_is_written_as_in_version_2() {
    assert!(write() == std::fs::read(path()).expect("the golden file"));
}

#[test]
fn a_file_of_version_1_is_read() {
    let (mut log, recovered) = ControlLog::open(&disk_with(V1), NODE, options()).expect("opened");
    assert_eq!(recovered.hard.as_deref(), Some(&b"term 2"[..]));
    assert_eq!(recovered.snapshot, Some((4, 4u64.to_le_bytes().to_vec())));
    assert_eq!(indexes(&recovered), [4, 5]);
    assert_eq!((recovered.created, recovered.torn_bytes), (false, 0));
    log.write(&[ControlRecord::Reset]).expect("the log is still writable");
}

#[test]
fn a_power_loss_during_an_upgrade_leaves_the_old_file_or_the_new_one() {
    let mut versions = std::collections::BTreeSet::new();
    for (changes, seed) in (1..10).flat_map(|changes| (0..20).map(move |seed| (changes, seed))) {
        let disk = disk_with(V1);
        let (log, old) = ControlLog::open(&disk, NODE, options()).expect("opened");
        let power_off_after = Some(disk.changes_done() + changes);
        disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
        let is_upgraded = log.replace(vec![hard(b"new"), snapshot(4, 5), entry(5, 9)]).is_ok();
        disk.crash(seed);
        disk.plan(FaultPlan::default());
        let found = ControlLog::open(&disk, NODE, options()).expect("opened").1;
        if is_upgraded || found != old {
            assert_eq!((found.version, found.hard.as_deref()), (2, Some(&b"new"[..])));
            assert_eq!(indexes(&found), [5]);
        }
        versions.insert(found.version);
    }
    assert_eq!(versions, [1, 2].into());
}

#[test]
fn a_newer_version_is_reported_as_a_version_error() {
    let mut bytes = std::fs::read(path()).expect("the golden file");
    // The header of version 3 with its own checksum.
    bytes[8] = 3;
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &bytes[..44]) as u32;
    bytes[44..48].copy_from_slice(&crc.to_le_bytes());
    let refused = ControlLog::open(&disk_with(&bytes), NODE, options()).expect_err("refused");
    assert!(refused.to_string().contains("format version 3"), "{refused}");
}

#[test]
#[ignore = "writes the golden file; only for a new format version"]
fn write_golden_file() {
    std::fs::write(path(), write()).expect("written");
}
