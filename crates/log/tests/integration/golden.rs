//! Golden files of the log and snapshots: every released format stays readable, and the written
//! bytes never change.
//!
//! A format change needs a new version and a new golden file. The old files are kept.

use std::path::PathBuf;

use trefoil_clock::{Epoch, Hlc, Lsn, NodeId, ShardId};
use trefoil_log::{
    Disk, DiskFile, EpochCause, EpochEntry, FaultDisk, FormatVersion, FrameBody, LogScan, Note,
    PieceHead, RunBuilder, SnapshotEnd, SnapshotHeader, SnapshotReader, SnapshotWriter,
    write_all_at,
};

use crate::fixture::{files, identity, options, records_of, recover_all, segments, stream};

const LOG: &str = "wal-v2.log";
const SNAPSHOT: &str = "snapshot-v2.trefoil";
const LOG_V3: &str = "wal-v3.log";
const SNAPSHOT_V3: &str = "snapshot-v3.trefoil";
const LOG_V4: &str = "wal-v4.log";
const SNAPSHOT_V4: &str = "snapshot-v4.trefoil";
const LOG_V5: &str = "wal-v5.log";
const SNAPSHOT_V5: &str = "snapshot-v5.trefoil";
const LOG_V6: &str = "wal-v6.log";
const SNAPSHOT_V6: &str = "snapshot-v6.trefoil";
const LOG_V1: &str = "wal-v1.log";
const SNAPSHOT_V1: &str = "snapshot-v1.trefoil";

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name)
}

fn epoch_start() -> Note {
    let entry = EpochEntry { epoch: Epoch(1), leader: NodeId(7), first_lsn: Lsn(1) };
    Note::EpochStart { shard: ShardId(0), entry, cause: EpochCause::FirstStart }
}

/// Writes one frame of each kind, and a frame with two runs.
fn write_log(version: FormatVersion) -> Vec<u8> {
    let disk = FaultDisk::new();
    let (_, recovered) = recover_all(&disk);
    let mut writer = trefoil_log::Writer::open(disk.clone(), identity(), recovered.end, options())
        .expect("opened");
    writer.set_version(version);
    writer.append_note(&epoch_start()).expect("appended");
    let mut first = RunBuilder::new(stream(), Epoch(1), Lsn(1), Hlc(1 << 16));
    first.push(Hlc(1 << 16), b"one");
    first.push(Hlc((1 << 16) + 300), b"");
    let other = trefoil_log::Stream { shard: ShardId(2), origin: trefoil_clock::Origin(9) };
    let mut second = RunBuilder::new(other, Epoch(4), Lsn(1), Hlc(7));
    second.push(Hlc(8), &[0xee; 130]);
    writer.append_runs(&[first.run(), second.run()]).expect("appended");
    writer.sync().expect("synced");
    let (start_lsn, end_lsn) = (Lsn(1), Lsn(2));
    writer
        .append_note(&Note::SnapshotMark { shard: ShardId(0), start_lsn, end_lsn })
        .expect("appended");
    writer.append_note(&Note::Truncate { shard: ShardId(0), lsn: Lsn(1) }).expect("appended");
    writer.clean_stop().expect("stopped");
    recover_all(&disk);
    disk.contents(&segments(&disk)[0]).expect("there")
}

fn write_snapshot(version: FormatVersion) -> Vec<u8> {
    let disk = FaultDisk::new();
    let header = SnapshotHeader {
        version,
        identity: identity(),
        shard: ShardId(0),
        start_lsn: Lsn(10),
        start_hlc: Hlc(1 << 16),
        epochs: vec![EpochEntry { epoch: Epoch(1), leader: NodeId(7), first_lsn: Lsn(1) }],
    };
    let mut writer = SnapshotWriter::create(disk.clone(), &header).expect("created");
    let head = PieceHead { table: 1, lo: 0, hi: 1 << 40, lsn: Lsn(11), records: 2, raw_len: 6 };
    writer.piece(&head, b"pieces").expect("written");
    writer.finish(SnapshotEnd { lsn: Lsn(12), hlc: Hlc(2 << 16) }).expect("finished");
    disk.contents(&files(&disk, ".trefoil")[0]).expect("there")
}

fn disk_with(name: &str, bytes: &[u8]) -> FaultDisk {
    let disk = FaultDisk::new();
    let file = disk.create(name).expect("created");
    write_all_at(&file, bytes, 0).expect("written");
    file.sync_data().expect("synced");
    disk
}

#[test]
fn the_log_is_written_as_in_versions_2_to_6() {
    for (version, name) in [
        (FormatVersion::V2, LOG),
        (FormatVersion::V3, LOG_V3),
        (FormatVersion::V4, LOG_V4),
        (FormatVersion::V5, LOG_V5),
        (FormatVersion::V6, LOG_V6),
    ] {
        assert!(write_log(version) == std::fs::read(path(name)).expect("the golden file"));
    }
}

#[test]
fn a_newer_version_starts_a_new_segment() {
    let disk = FaultDisk::new();
    let (_, recovered) = recover_all(&disk);
    let mut writer = trefoil_log::Writer::open(disk.clone(), identity(), recovered.end, options())
        .expect("opened");
    for (lsn, version) in (1..).zip([2, 2, 3, 3]) {
        writer.set_version(FormatVersion(version));
        let mut run = RunBuilder::new(stream(), Epoch(1), Lsn(lsn), Hlc(lsn));
        run.push(Hlc(lsn), b"record");
        writer.append_runs(&[run.run()]).expect("appended");
    }
    writer.clean_stop().expect("stopped");
    assert_eq!(recover_all(&disk).1.end.positions.get(stream()), Lsn(4));
    let version_of = |name: &String| disk.contents(name).expect("there")[8];
    assert_eq!(segments(&disk).iter().map(version_of).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn segment_numbers_ascend_even_if_a_spare_is_prepared_late() {
    let disk = FaultDisk::new();
    let (_, recovered) = recover_all(&disk);
    let mut writer =
        trefoil_log::Writer::open(disk, identity(), recovered.end, options()).expect("opened");
    let late = writer.start_prepare().expect("running").expect("there is no spare yet");
    writer.append_note(&epoch_start()).expect("appended");
    writer.finish_upkeep(late.run()).expect("prepared");
    writer.set_version(FormatVersion::V3);
    writer.clean_stop().expect("stopped");
    let numbers: Vec<u64> = writer.segments().map(|segment| segment.number.0).collect();
    assert_eq!(numbers, [2, 3]);
}

#[test]
fn a_version_1_log_continues_in_a_new_version_2_segment() {
    let old = std::fs::read(path(LOG_V1)).expect("the golden file");
    let disk = disk_with("wal-00000000000000000001.log", &old);
    let (_, recovered) = recover_all(&disk);
    let mut writer = trefoil_log::Writer::open(disk.clone(), identity(), recovered.end, options())
        .expect("opened");
    let mut run = RunBuilder::new(stream(), Epoch(1), Lsn(2), Hlc(2 << 16));
    run.push(Hlc(2 << 16), b"new");
    writer.append_runs(&[run.run()]).expect("appended");
    writer.clean_stop().expect("stopped");
    assert_eq!(recover_all(&disk).1.end.positions.get(stream()), Lsn(2));
    let names = segments(&disk);
    assert_eq!(disk.contents(&names[0]).expect("there"), old);
    assert_eq!(disk.contents(&names[1]).expect("there")[8..12], 2u32.to_le_bytes());
}

#[test]
fn logs_of_every_version_are_read() {
    [LOG_V1, LOG, LOG_V3, LOG_V4, LOG_V5, LOG_V6].into_iter().for_each(check_log);
}

fn check_log(name: &str) {
    let bytes = std::fs::read(path(name)).expect("the golden file");
    let disk = disk_with("wal-00000000000000000001.log", &bytes);
    let mut scan = LogScan::open(&disk).expect("opened");
    let mut notes = Vec::new();
    let mut records = Vec::new();
    while let Some(frame) = scan.next().expect("readable") {
        records.extend(records_of(&frame));
        if let FrameBody::Note(note) = frame.body {
            notes.push(note);
        }
    }
    assert!(scan.tally().clean_stop);
    assert_eq!(scan.tally().positions.get(stream()), Lsn(1));
    assert_eq!((notes.len(), &notes[0]), (4, &epoch_start()));
    let expected = [(Lsn(1), b"one".to_vec()), (Lsn(2), vec![]), (Lsn(1), vec![0xee; 130])];
    assert_eq!(records, expected);
}

#[test]
fn the_snapshot_is_written_as_in_versions_2_to_6() {
    for (version, name) in [
        (FormatVersion::V2, SNAPSHOT),
        (FormatVersion::V3, SNAPSHOT_V3),
        (FormatVersion::V4, SNAPSHOT_V4),
        (FormatVersion::V5, SNAPSHOT_V5),
        (FormatVersion::V6, SNAPSHOT_V6),
    ] {
        assert!(write_snapshot(version) == std::fs::read(path(name)).expect("the golden file"));
    }
}

#[test]
fn snapshots_of_every_version_are_read() {
    [SNAPSHOT_V1, SNAPSHOT, SNAPSHOT_V3, SNAPSHOT_V4, SNAPSHOT_V5, SNAPSHOT_V6]
        .into_iter()
        .for_each(check_snapshot);
}

fn check_snapshot(name: &str) {
    let bytes = std::fs::read(path(name)).expect("the golden file");
    let disk = disk_with("snap", &bytes);
    let reader = SnapshotReader::open(&disk, "snap").expect("opened");
    assert_eq!((reader.header().start_lsn, reader.footer().end.lsn), (Lsn(10), Lsn(12)));
    let index = reader.index().expect("indexed");
    assert_eq!(reader.read_piece(&index[0], &mut Vec::new()).expect("whole"), b"pieces");
}

#[test]
#[ignore = "writes the golden files; only for a new format version"]
fn write_golden_files() {
    std::fs::write(path(LOG_V6), write_log(FormatVersion::V6)).expect("written");
    std::fs::write(path(SNAPSHOT_V6), write_snapshot(FormatVersion::V6)).expect("written");
}
