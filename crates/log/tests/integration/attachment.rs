//! A snapshot can be sent with the log from before its start. That log is installed together with
//! the snapshot, and never prevents the snapshot's installation.

use trefoil_clock::{Epoch, Hlc, Lsn, NodeId, ShardId};
use trefoil_log::{
    Attachment, Disk, DiskFile, EpochEntry, FaultDisk, FaultPlan, FormatVersion, Identity, Note,
    OldData, Positions, Replacement, Reseed, ReseedError, SnapshotEnd, SnapshotHeader,
    SnapshotWriter, Writer, list_snapshots, newest_valid, recover, resume_if_interrupted,
    write_all_at,
};

use crate::fixture::{
    append, effects, identity, open, records_of, recover_all, reopen, segments, stream,
};

const SHARD: ShardId = ShardId(0);
const PART: &str = "incoming.part";
/// The snapshot starts in the middle of a run.
const START: u64 = 203;
const RECORD_BYTES: usize = 100;

fn follower() -> Identity {
    Identity { node: NodeId(0x4444), ..identity() }
}

/// A node with records 1 to 250, whose records 81 to 130 replace truncated ones.
struct Sender {
    disk: FaultDisk,
    writer: Writer<FaultDisk>,
    snapshot: Vec<u8>,
}

impl Sender {
    fn new() -> Sender {
        let disk = FaultDisk::new();
        let mut writer = reopen(&disk);
        let fill = |writer: &mut Writer<FaultDisk>, runs, bytes| {
            (0..runs).for_each(|_| append(writer, 5, bytes).expect("appended"));
        };
        fill(&mut writer, 16, RECORD_BYTES);
        fill(&mut writer, 10, RECORD_BYTES + 1);
        writer.append_note(&Note::Truncate { shard: SHARD, lsn: Lsn(80) }).expect("appended");
        fill(&mut writer, 34, RECORD_BYTES);
        writer.sync().expect("synced");
        let header = SnapshotHeader {
            version: FormatVersion::V3,
            identity: identity(),
            shard: SHARD,
            start_lsn: Lsn(START),
            start_hlc: Hlc(START * 10),
            epochs: vec![EpochEntry { epoch: Epoch(1), leader: NodeId(7), first_lsn: Lsn(1) }],
        };
        let file = SnapshotWriter::create(disk.clone(), &header).expect("created");
        let name = file.finish(SnapshotEnd { lsn: Lsn(210), hlc: Hlc(2100) }).expect("finished");
        let snapshot = disk.contents(&name).expect("there");
        Sender { disk, writer, snapshot }
    }

    fn select(&self, after: u64) -> Option<Attachment> {
        let (layout, written) = (self.writer.layout(), self.writer.written_end(stream()));
        Attachment::select(&layout, &written, stream(), (Lsn(after), Lsn(START)))
    }

    /// The snapshot with the records after `after`.
    fn send(&self, after: u64) -> Vec<u8> {
        let attachment = self.select(after).expect("records before the start");
        let (mut bytes, mut chunk) = (Vec::new(), [0xff; 1000]);
        while (bytes.len() as u64) < attachment.bytes() {
            let count = attachment.read(&self.disk, &mut chunk, bytes.len() as u64);
            assert!(count > 0);
            bytes.extend(&chunk[..count]);
        }
        [self.snapshot.clone(), bytes].concat()
    }
}

fn receive(disk: &FaultDisk, bytes: &[u8]) {
    _ = disk.remove(PART);
    let part = disk.create(PART).expect("created");
    write_all_at(&part, bytes, 0).expect("written");
    part.sync_data().expect("synced");
    disk.sync_dir().expect("synced");
}

/// A node with ten records of its own, which has received a file.
fn receiver(bytes: &[u8]) -> FaultDisk {
    let disk = FaultDisk::new();
    let mut writer = reopen(&disk);
    append(&mut writer, 10, 7).expect("appended");
    writer.sync().expect("synced");
    receive(&disk, bytes);
    disk
}

/// Returns the first older record, and whether any are missing.
fn install(disk: &FaultDisk) -> Result<(Option<u64>, bool), ReseedError> {
    let (part, old) = (Some(PART.into()), OldData::Remove);
    let with = Replacement { part, identity: follower(), used_epoch: Epoch(1), old };
    let reseed = Reseed::begin(disk, &with)?;
    let older = reseed.older_records();
    let outcome = (older.first.map(|lsn| lsn.0), older.error.is_some());
    reseed.finish(|_| Ok(())).map(|_| outcome)
}

/// Checks that the snapshot is installed with exactly the records from `first` to its start.
fn check_installed(disk: &FaultDisk, first: Option<u64>) {
    let lsns = first.unwrap_or(START + 1)..=START;
    let (reader, _) = newest_valid(disk, follower(), SHARD, Lsn(u64::MAX)).expect("readable");
    reader.expect("a snapshot").verify().expect("whole");
    let from = Positions::from_iter([(stream(), Lsn(lsns.start() - 1))]);
    let mut records = Vec::new();
    let log = recover(disk, follower(), &from, |frame| {
        records.extend(records_of(frame));
        Ok(())
    });
    let log = log.expect("an intact log");
    assert_eq!(log.records as usize, records.len());
    assert_eq!(log.epochs.contains_key(&SHARD), !lsns.is_empty());
    assert_eq!(records, Vec::from_iter(lsns.map(|it| (Lsn(it), effects(Lsn(it), RECORD_BYTES)))));
    let names = disk.list().expect("a listing");
    assert!(!names.iter().any(|name| name.starts_with("incoming")), "{names:?}");
}

fn has_staged_files(disk: &FaultDisk) -> bool {
    disk.list().expect("a listing").iter().any(|name| name.starts_with("incoming-"))
}

#[test]
fn the_new_log_has_the_valid_records_from_any_position_to_the_start() {
    let sender = Sender::new();
    for after in 0..START {
        let disk = receiver(&sender.send(after));
        let (first, is_incomplete) = install(&disk).expect("installed");
        let first = first.expect("older records");
        assert!(first <= after + 1 && !is_incomplete, "{first} for {after}");
        assert!(after < 140 || after < first + 40, "only the segments that are needed");
        check_installed(&disk, Some(first));
    }
    assert!(sender.select(START).is_none());
}

#[test]
fn the_segment_being_written_is_sent_as_far_as_it_is_written() {
    let mut sender = Sender::new();
    sender.writer = open(&sender.disk, recover_all(&sender.disk).1);
    sender.writer.append_note(&Note::Truncate { shard: SHARD, lsn: Lsn(200) }).expect("appended");
    let layout = sender.writer.layout();
    append(&mut sender.writer, 5, RECORD_BYTES).expect("appended");
    sender.writer.write().expect("written");
    let written = sender.writer.written_end(stream());
    let stale = Attachment::select(&layout, &written, stream(), (Lsn::ZERO, Lsn(START)));
    assert_eq!(stale.map(|it| it.bytes()), sender.select(0).map(|it| it.bytes()));
    let disk = receiver(&sender.send(0));
    assert_eq!(install(&disk).expect("installed"), (Some(1), false));
    check_installed(&disk, Some(1));
}

#[test]
fn a_lost_segment_costs_only_the_records_up_to_it() {
    let (mut partial, mut none) = (0, 0);
    for lost in segments(&Sender::new().disk) {
        let sender = Sender::new();
        sender.disk.remove(&lost).expect("there");
        let disk = receiver(&sender.send(0));
        let (first, is_incomplete) = install(&disk).expect("installed");
        assert!(is_incomplete || first == Some(1));
        check_installed(&disk, first);
        partial += u32::from(first.is_some_and(|first| first > 1));
        none += u32::from(first.is_none());
    }
    assert!(partial > 2 && none == 1, "{partial} {none}");
}

#[test]
fn damage_anywhere_installs_no_wrong_record() {
    let sender = Sender::new();
    let bytes = sender.send(0);
    let (size, snapshot_bytes) = (bytes.len() as u64, sender.snapshot.len() as u64);
    for byte in (0..size).step_by(97).chain(size - 120..size) {
        let disk = receiver(&bytes);
        disk.flip_bit(PART, byte, 3);
        match install(&disk) {
            Ok((first, is_incomplete)) => {
                assert!(is_incomplete && byte >= snapshot_bytes, "byte {byte}");
                check_installed(&disk, first);
            }
            Err(error) => {
                assert!(byte < snapshot_bytes || byte >= size - 120, "byte {byte}: {error}");
                assert_eq!(recover_all(&disk).0.len(), 10);
            }
        }
    }
}

#[test]
fn a_reseed_survives_a_power_loss_at_every_step() {
    let sender = Sender::new();
    let bytes = sender.send(0);
    let changes = {
        let disk = receiver(&bytes);
        let before = disk.changes_done();
        install(&disk).expect("installed");
        disk.changes_done() - before
    };
    let (mut old_states, mut new_states) = (0, 0);
    for (power, seed) in (0..=changes).flat_map(|power| (0..8).map(move |seed| (power, seed))) {
        let disk = receiver(&bytes);
        let off_after = |changes| {
            let power_off_after = Some(disk.changes_done() + changes);
            disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
        };
        off_after(power);
        _ = install(&disk);
        disk.crash(seed);
        off_after(seed * 2);
        _ = resume_if_interrupted(&disk, |_| Ok(()));
        disk.crash(seed + 1);
        resume_if_interrupted(&disk, |_| Ok(())).expect("it is completed");
        if list_snapshots(&disk).expect("a listing").is_empty() {
            assert_eq!(recover_all(&disk).0.len(), 10);
            assert!(!has_staged_files(&disk));
            receive(&disk, &sender.snapshot);
            assert_eq!(install(&disk).expect("installed"), (None, false));
            check_installed(&disk, None);
            old_states += 1;
        } else {
            check_installed(&disk, Some(1));
            new_states += 1;
        }
    }
    assert!(old_states > 20 && new_states > 20, "{old_states} {new_states}");
}

#[test]
fn a_seed_is_not_truncated_before_its_end_even_with_the_whole_log() {
    let disk = receiver(&Sender::new().send(0));
    install(&disk).expect("installed");
    let log = recover(&disk, follower(), &Positions::new(), |_| Ok(())).expect("an intact log");
    let writer = Writer::open(disk, follower(), log.end, crate::fixture::options()).expect("open");
    let can_truncate = |lsn| writer.can_truncate(SHARD, Lsn(lsn)).expect("a listing");
    assert_eq!([START, 209, 210].map(can_truncate), [false, false, true]);
}

#[test]
fn a_newest_segment_without_records_does_not_extend_the_attachment() {
    let mut sender = Sender::new();
    (0..40).for_each(|_| append(&mut sender.writer, 5, RECORD_BYTES).expect("appended"));
    sender.writer.sync().expect("synced");
    let before = sender.select(150).expect("older records").bytes();
    sender.writer = open(&sender.disk, recover_all(&sender.disk).1);
    let entry = EpochEntry { epoch: Epoch(2), leader: NodeId(7), first_lsn: Lsn(451) };
    let cause = trefoil_log::EpochCause::DirtyRestart;
    sender.writer.append_note(&Note::EpochStart { shard: SHARD, entry, cause }).expect("appended");
    sender.writer.sync().expect("synced");
    assert!(sender.writer.layout().segments.last().is_some_and(|it| it.ranges.is_empty()));
    assert_eq!(sender.select(150).expect("older records").bytes(), before);
}

#[test]
fn without_room_for_a_second_copy_only_the_snapshot_is_installed() {
    let disk = receiver(&Sender::new().send(0));
    let size = |name: &String| disk.open(name).and_then(|file| file.size()).expect("there");
    let used: u64 = disk.list().expect("a listing").iter().map(size).sum();
    disk.plan(FaultPlan { capacity_bytes: Some(used + 10_000), ..FaultPlan::default() });
    assert_eq!(install(&disk).expect("installed"), (None, true));
    check_installed(&disk, None);
}

#[test]
fn a_failure_before_the_marker_leaves_no_staged_files() {
    let (bytes, mut failed) = (Sender::new().send(0), 0);
    for sync in 1..60 {
        let disk = receiver(&bytes);
        disk.plan(FaultPlan { fail_sync: Some(disk.syncs_done() + sync), ..FaultPlan::default() });
        if install(&disk).is_err() && !trefoil_log::is_reseeding(&disk).expect("a listing") {
            assert!(!has_staged_files(&disk), "sync {sync}");
            failed += 1;
        }
    }
    assert!(failed > 1);
}

#[test]
fn records_that_contradict_the_epochs_of_the_snapshot_are_not_installed() {
    let mut sender = Sender::new();
    let name = list_snapshots(&sender.disk).expect("a listing").remove(0).name;
    let reader = trefoil_log::SnapshotReader::open(&sender.disk, &name).expect("valid");
    let (mut header, disk) = (reader.header().clone(), FaultDisk::new());
    header.epochs.push(EpochEntry { epoch: Epoch(2), leader: NodeId(7), first_lsn: Lsn(START) });
    let file = SnapshotWriter::create(disk.clone(), &header).expect("created");
    let name = file.finish(reader.footer().end).expect("finished");
    sender.snapshot = disk.contents(&name).expect("there");
    let disk = receiver(&sender.send(0));
    assert_eq!(install(&disk).expect("installed"), (None, true));
    check_installed(&disk, None);
}
