//! Shared helpers for the control log's tests.

use trefoil_clock::NodeId;
use trefoil_log::control::{
    CONTROL_LOG, ControlLog, ControlLogError, ControlLogOptions, ControlRecord, Recovered,
};
use trefoil_log::{Disk, DiskFile, FaultDisk, write_all_at};

pub(crate) const NODE: NodeId = NodeId(0x1111);

/// Limits so small that a few batches grow the file, and a few more trigger a rewrite.
pub(crate) fn options() -> ControlLogOptions {
    ControlLogOptions { rewrite_bytes: 2048, preallocate_bytes: 1024 }
}

pub(crate) fn try_open(
    disk: &FaultDisk,
) -> Result<(ControlLog<FaultDisk>, Recovered), ControlLogError> {
    ControlLog::open(disk, NODE, options())
}

pub(crate) fn open(disk: &FaultDisk) -> (ControlLog<FaultDisk>, Recovered) {
    try_open(disk).expect("the store opens")
}

pub(crate) fn hard(bytes: &[u8]) -> ControlRecord {
    ControlRecord::Hard(bytes.to_vec())
}

/// An entry whose payload is derived from its index.
pub(crate) fn entry(index: u64, bytes: usize) -> ControlRecord {
    let content = index.to_le_bytes().into_iter().cycle().take(bytes);
    ControlRecord::Entry { index, bytes: content.map(|byte| byte ^ 0x5a).collect() }
}

pub(crate) fn snapshot(index: u64, keep_from: u64) -> ControlRecord {
    ControlRecord::Snapshot { index, keep_from, bytes: index.to_le_bytes().to_vec() }
}

pub(crate) fn indexes(recovered: &Recovered) -> Vec<u64> {
    recovered.entries.iter().map(|(index, _)| *index).collect()
}

/// A store with a vote and three entries, one batch each.
pub(crate) fn small(disk: &FaultDisk) -> ControlLog<FaultDisk> {
    let mut log = open(disk).0;
    log.write(&[hard(b"term 1, vote 7")]).expect("written");
    for index in 1..=3 {
        log.write(&[entry(index, 30)]).expect("written");
    }
    log
}

pub(crate) fn contents(disk: &FaultDisk) -> Vec<u8> {
    disk.contents(CONTROL_LOG).expect("there is a file")
}

/// A disk whose only file is a synced control log with these bytes.
pub(crate) fn disk_with(bytes: &[u8]) -> FaultDisk {
    let disk = FaultDisk::new();
    let file = disk.create(CONTROL_LOG).expect("created");
    write_all_at(&file, bytes, 0).expect("written");
    file.sync_data().expect("synced");
    disk.sync_dir().expect("synced");
    disk
}
