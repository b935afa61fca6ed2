//! Recovery with damaged snapshots: lost data must never be mistaken for an empty node.

mod branches;
mod losses;
mod older_log;
mod repairs;

use std::sync::Arc;

use trefoil_clock::NodeId;
use trefoil_config::settings::{Fsync, Settings};
use trefoil_log::{ClusterId, DiskFile, FaultDisk, FaultPlan, WriterOptions};
use trefoil_store::record::LogBatch;
use trefoil_store::txn::{Deadline, Txn, Writer as StoreWriter};

use super::*;
use crate::replica::Replica;
use crate::storage::snapshot::{Snapshot, Step};
use crate::storage::wal::{LogDriver, LogQueue, Turn};

/// The wall-clock time of all writes.
const NOW_MS: u64 = 1_700_000_000_000;

fn options() -> StartOptions {
    StartOptions {
        identity: Identity { node: NodeId(1), cluster: ClusterId(2) },
        hasher: KeyHasher::new(7),
        tallies: 2,
        log: WriterOptions { segment_bytes: 1 << 12, recycled_max: 0, ..WriterOptions::default() },
    }
}

/// One run of a node, from start to stop.
struct Life {
    replica: Arc<Replica>,
    driver: LogDriver<FaultDisk>,
    disk: FaultDisk,
}

impl Life {
    fn begin(disk: &FaultDisk) -> Result<Life, StartError> {
        Life::begin_with(disk, options())
    }

    fn begin_with(disk: &FaultDisk, with: StartOptions) -> Result<Life, StartError> {
        let Started { keyspace, writer, report } = start(disk.clone(), with)?;
        let queue = Arc::new(LogQueue::new(Fsync::No, writer.appended(stream())));
        queue.integrity.lock().on_loaded(&report);
        let (log, host) = (Arc::clone(&queue), Box::new(crate::host::NoHost));
        let replica = Arc::new(Replica::new(
            keyspace,
            log,
            (options().identity, report.epochs),
            1,
            Settings::default(),
            host,
        ));
        replica.lead_alone();
        let driver = LogDriver::new(queue, writer, report.epoch, Box::new(|_| {}));
        Ok(Life { replica, driver, disk: disk.clone() })
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        let keyspace = &self.replica.keyspace;
        let (mut writer, key) = (StoreWriter::new(0, 1), keyspace.key(key));
        writer.now_ms = NOW_MS;
        let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
        txn.put(&key, value.into(), Deadline::None);
        txn.commit();
        self.replica.log.push(writer.log.take(LogBatch::default()));
        self.turn();
    }

    fn turn(&mut self) -> Turn {
        self.driver.turn().expect("a healthy disk")
    }

    /// Takes a snapshot and returns its name.
    fn save(&mut self) -> String {
        let begun = Snapshot::begin(&self.replica, self.disk.clone());
        let mut snapshot = begun.expect("a healthy disk").expect("the gate is not claimed");
        loop {
            if let Step::Done(finished) = snapshot.step().expect("a healthy disk") {
                self.turn();
                return finished.name;
            }
            self.turn();
        }
    }

    fn stop(mut self) {
        self.replica.log.stop(crate::storage::wal::Stop::Clean);
        while !matches!(self.turn(), Turn::Stopped) {}
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let keyspace = &self.replica.keyspace;
        let (mut writer, key) = (StoreWriter::new(0, 1), keyspace.key(key));
        let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
        txn.peek_string(&key).expect("a string").map(|view| view.bytes().to_vec())
    }
}

/// Copies the files that `keep` selects to a new disk.
fn copy(disk: &FaultDisk, keep: impl Fn(&str) -> bool) -> FaultDisk {
    let copied = FaultDisk::new();
    for name in disk.list().expect("a listing").iter().filter(|name| keep(name)) {
        let bytes = disk.contents(name).expect("a listed file");
        copied.create(name).expect("room").write_at(&bytes, 0).expect("room");
    }
    copied
}

#[test]
fn a_damaged_snapshot_without_a_log_is_not_taken_for_an_empty_node() {
    let disk = FaultDisk::new();
    let mut life = Life::begin(&disk).expect("an empty disk");
    life.put(b"k", b"v");
    life.stop();
    // This run's log is still empty, so the snapshot lets all segments be deleted.
    let mut life = Life::begin(&disk).expect("a clean stop");
    let name = life.save();
    for with_mark in [false, true] {
        if with_mark {
            Life::begin(&disk).expect("a snapshot").stop();
        }
        let whole = Life::begin(&copy(&disk, |_| true)).expect("a snapshot");
        assert_eq!(whole.get(b"k"), Some(b"v".to_vec()));
        let damaged = copy(&disk, |_| true);
        let end = damaged.contents(&name).expect("the snapshot").len() as u64;
        damaged.flip_bit(&name, end - 1, 0);
        let error = Life::begin(&damaged).map(|_| ()).expect_err("the data is gone");
        assert!(matches!(error, StartError::NoSnapshot { .. }), "{error}");
    }
}

#[test]
fn the_snapshots_that_a_failed_save_leaves_are_not_taken_for_stray_files() {
    let left_behind = (0..8).filter(|changes| {
        let disk = FaultDisk::new();
        let mut life = Life::begin(&disk).expect("an empty disk");
        life.put(b"k", b"u");
        life.save();
        life.put(b"k", b"v");
        let begun = Snapshot::begin(&life.replica, disk.clone());
        let mut snapshot = begun.expect("a healthy disk").expect("the gate is not claimed");
        loop {
            let power_off_after = Some(disk.changes_done() + changes);
            disk.plan(FaultPlan { power_off_after, ..FaultPlan::default() });
            let step = snapshot.step();
            disk.plan(FaultPlan::default());
            if matches!(step, Ok(Step::Done(_)) | Err(_)) {
                break;
            }
            life.turn();
        }
        let found = trefoil_log::list_snapshots(&disk).expect("a listing");
        life.put(b"k", b"w");
        life.save();
        let files = disk.list().expect("a listing");
        assert!(!files.iter().any(|it| it.starts_with("damaged")), "{files:?}");
        found.len() > 1
    });
    assert!(left_behind.count() >= 2, "both the directory's sync and the deletion have failed");
}

#[test]
fn a_snapshot_of_a_lost_branch_is_never_used_again() {
    let disk = FaultDisk::new();
    let mut life = Life::begin(&disk).expect("an empty disk");
    life.put(b"a", b"1");
    let older = life.save();
    let short = copy(&disk, |_| true);
    life.put(b"k", b"lost");
    life.put(b"k", b"lost, too");
    let newer = life.save();
    // Combine the log as of the older snapshot with the newer snapshot.
    let bytes = disk.contents(&newer).expect("the snapshot");
    short.create(&newer).expect("room").write_at(&bytes, 0).expect("room");
    let mut life = Life::begin(&short).expect("the older snapshot fits");
    assert!(life.get(b"k").is_none() && older != newer);
    life.put(b"k", b"new");
    for _ in 0..3 {
        life.put(b"b", b"2");
    }
    life.stop();
    let life = Life::begin(&short).expect("a clean stop");
    assert_eq!(life.get(b"k"), Some(b"new".to_vec()));
    assert_eq!(life.get(b"b"), Some(b"2".to_vec()));
}

#[test]
fn loaded_entries_take_the_snapshots_end_as_their_access_time() {
    let disk = FaultDisk::new();
    let mut life = Life::begin(&disk).expect("an empty disk");
    life.put(b"k", b"v");
    life.save();
    life.stop();
    let life = Life::begin(&disk).expect("a snapshot");
    let keyspace = &life.replica.keyspace;
    let (mut writer, key) = (StoreWriter::new(0, 1), keyspace.key(b"k"));
    let mut txn = Txn::single(keyspace, &mut writer, 0, &key);
    let access = txn.meta(&key).expect("it was loaded").access;
    assert_eq!(keyspace.access_mode().idle_ms(access, NOW_MS + 5_000), 5_000);
}
