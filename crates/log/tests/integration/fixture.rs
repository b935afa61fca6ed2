//! Shared helpers for the log's tests. Each record's payload is derived from its LSN, so recovered
//! records can be checked.

use trefoil_clock::{Epoch, Hlc, Lsn, NodeId, ShardId};
use trefoil_log::{
    ClusterId, FaultDisk, Frame, FrameBody, Identity, Positions, Recovered, RunBuilder, Stream,
    Writer, WriterOptions, recover,
};

pub(crate) const SEGMENT_BYTES: u64 = 4096;

pub(crate) fn identity() -> Identity {
    Identity { node: NodeId(0x1111), cluster: ClusterId(0x2222) }
}

pub(crate) fn stream() -> Stream {
    Stream::leader(ShardId(0))
}

pub(crate) fn options() -> WriterOptions {
    WriterOptions { segment_bytes: SEGMENT_BYTES, ..WriterOptions::default() }
}

/// Effects of `bytes` bytes that are derived from `lsn`.
pub(crate) fn effects(lsn: Lsn, bytes: usize) -> Vec<u8> {
    lsn.0.to_le_bytes().into_iter().cycle().take(bytes).map(|byte| byte ^ 0x5a).collect()
}

/// Appends one frame of `count` records of `bytes` bytes each.
pub(crate) fn append(
    writer: &mut Writer<FaultDisk>,
    count: u32,
    bytes: usize,
) -> Result<(), trefoil_log::WriteError> {
    append_to(writer, stream(), count, bytes)
}

pub(crate) fn append_to(
    writer: &mut Writer<FaultDisk>,
    stream: Stream,
    count: u32,
    bytes: usize,
) -> Result<(), trefoil_log::WriteError> {
    let base = writer.appended(stream).next();
    let mut builder = RunBuilder::new(stream, Epoch(1), base, Hlc(base.0 * 10));
    for i in 0..u64::from(count) {
        let lsn = Lsn(base.0 + i);
        assert_eq!(builder.push(Hlc(lsn.0 * 10), &effects(lsn, bytes)), lsn);
    }
    writer.append_runs(&[builder.run()]).map(|_| ())
}

pub(crate) fn open(disk: &FaultDisk, recovered: Recovered) -> Writer<FaultDisk> {
    Writer::open(disk.clone(), identity(), recovered.end, options()).expect("the writer opens")
}

/// Recovers the log and opens a writer on it.
pub(crate) fn reopen(disk: &FaultDisk) -> Writer<FaultDisk> {
    open(disk, recover_all(disk).1)
}

/// Recovers the log from its first record, and returns the records as `(lsn, effects)`.
pub(crate) fn recover_all(disk: &FaultDisk) -> (Vec<(Lsn, Vec<u8>)>, Recovered) {
    let mut records = Vec::new();
    let recovered = recover(disk, identity(), &Positions::new(), |frame| {
        records.extend(records_of(frame));
        Ok(())
    });
    (records, recovered.expect("the log is recovered"))
}

/// The frame's records.
pub(crate) fn records_of(frame: &Frame<'_>) -> Vec<(Lsn, Vec<u8>)> {
    let FrameBody::Runs(runs) = &frame.body else { return Vec::new() };
    let records = runs.iter().flat_map(|run| run.records());
    records
        .map(|record| record.expect("the record is well-formed"))
        .map(|r| (r.lsn, r.effects.to_vec()))
        .collect()
}

/// The names of the files that end with `suffix`.
pub(crate) fn files(disk: &FaultDisk, suffix: &str) -> Vec<String> {
    use trefoil_log::Disk;
    let names = disk.list().expect("the directory is listed");
    names.into_iter().filter(|name| name.ends_with(suffix)).collect()
}

/// The segments, oldest first.
pub(crate) fn segments(disk: &FaultDisk) -> Vec<String> {
    files(disk, ".log").into_iter().filter(|name| name.starts_with("wal-")).collect()
}
