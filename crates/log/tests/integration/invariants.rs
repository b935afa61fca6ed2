//! A caller's mistake panics before it can damage the files or claim that they are durable.

use trefoil_clock::{Epoch, Hlc, Lsn, ShardId};
use trefoil_log::{
    FaultDisk, FaultPlan, FormatVersion, PieceHead, Positions, RunBuilder, SnapshotEnd,
    SnapshotHeader, SnapshotWriter, Writer,
};

use crate::fixture::{append, identity, open, recover_all, reopen, stream};

const END: SnapshotEnd = SnapshotEnd { lsn: Lsn(1), hlc: Hlc(1) };

/// A synced log with five records, each in a segment of its own.
fn five_segments(disk: &FaultDisk) -> Writer<FaultDisk> {
    let mut writer = reopen(disk);
    for _ in 0..5 {
        append(&mut writer, 1, 3_000).expect("appended");
    }
    writer.sync().expect("synced");
    writer
}

fn empty_snapshot() -> SnapshotWriter<FaultDisk> {
    let header = SnapshotHeader {
        version: FormatVersion::V2,
        identity: identity(),
        shard: ShardId(0),
        start_lsn: END.lsn,
        start_hlc: END.hlc,
        epochs: Vec::new(),
    };
    SnapshotWriter::create(FaultDisk::new(), &header).expect("created")
}

#[test]
#[should_panic(expected = "LSNs of shard 0 origin 0 are consecutive")]
fn a_run_that_skips_an_lsn_is_not_appended() {
    let mut run = RunBuilder::new(stream(), Epoch(1), Lsn(2), Hlc(1));
    run.push(Hlc(1), b"effects");
    _ = reopen(&FaultDisk::new()).append_runs(&[run.run()]);
}

#[test]
#[should_panic(expected = "segments are consecutive")]
fn a_writer_does_not_continue_a_log_with_a_missing_segment() {
    let disk = FaultDisk::new();
    five_segments(&disk);
    let (_, mut recovered) = recover_all(&disk);
    recovered.end.segments.remove(2);
    open(&disk, recovered);
}

#[test]
#[should_panic(expected = "a sync is finished by the writer that started it")]
fn the_sync_of_another_writer_makes_nothing_durable() {
    let ticket = five_segments(&FaultDisk::new()).start_sync().expect("started");
    _ = reopen(&FaultDisk::new()).finish_sync(ticket.run());
}

#[test]
#[should_panic(expected = "a stopped writer starts no sync")]
fn a_failed_sync_is_not_retried() {
    let disk = FaultDisk::new();
    let mut writer = five_segments(&disk);
    append(&mut writer, 1, 10).expect("appended");
    disk.plan(FaultPlan { fail_sync: Some(disk.syncs_done() + 1), ..FaultPlan::default() });
    writer.sync().expect_err("the sync fails");
    _ = writer.start_sync_written();
}

#[test]
#[should_panic(expected = "segments are retired one at a time")]
fn overlapping_retirements_do_not_drop_a_needed_segment() {
    let mut writer = five_segments(&FaultDisk::new());
    let needed_after = Positions::from_iter([(stream(), Lsn(1))]);
    let mut start = || writer.start_retire(&needed_after).expect("running").expect("retirable");
    let (first, second) = (start(), start());
    writer.finish_upkeep(first.run()).expect("retired");
    _ = writer.finish_upkeep(second.run());
}

#[test]
#[should_panic(expected = "only a sealed snapshot gets its final name")]
fn a_snapshot_without_a_footer_is_not_published() {
    _ = empty_snapshot().publish(END);
}

#[test]
#[should_panic(expected = "no piece follows the footer")]
fn a_sealed_snapshot_takes_no_more_pieces() {
    let mut writer = empty_snapshot();
    writer.seal(END).expect("sealed");
    let head = PieceHead { table: 0, lo: 0, hi: 1, lsn: END.lsn, records: 1, raw_len: 1 };
    _ = writer.piece(&head, b"x");
}
