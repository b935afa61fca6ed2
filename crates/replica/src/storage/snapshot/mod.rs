//! Fuzzy snapshots: the keyspace is copied piece by piece while writes continue. Replaying the log
//! from the snapshot's start makes the copy consistent. The caller paces [`Snapshot::step`].
//!
//! A write holds its stripe locks from taking its LSN until its values have changed, and each piece
//! is encoded under its stripe's lock. Every piece therefore reflects all records before the start
//! LSN. Exclusive transactions take their LSN before locking, so the snapshot also enters the
//! exclusive gate to read the start LSN and to copy each piece.
//!
//! Invariants: a stripe is locked for one index segment at a time, and large values are shared
//! instead of copied; the file gets its final name only when the log is durable up to its end
//! (safety rule 13) and it has been read back;
//! older snapshots and log segments are deleted only after that.

mod driver;
pub(crate) mod policy;
pub mod state;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_log::{
    Disk, PieceHead, SnapshotCheck, SnapshotEnd, SnapshotError, SnapshotHeader, SnapshotName,
    SnapshotReader, SnapshotWriter, is_media_error, keep_damaged, list_snapshots,
    set_damaged_aside, snapshot_name,
};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::TABLES;
use trefoil_store::walk::{self, LargeEntry};

use crate::storage::data_dir::{NAMES_TABLE, PROGRESS_TABLE};

pub use driver::{CHECK_INTERVAL, Pace, Snapshotter};
pub use policy::{Due, changes_since, due, save_point_reached};
use trefoil_telemetry::timing::Event;

use crate::replica::Replica;
use crate::storage::data_dir::SHARD;
use crate::storage::wal::{Discard, LogHealth, OTHERS_FILES, check_directory};

/// Low bits of a position within a stripe that are dropped from a piece's range, to make room for
/// the stripe number.
const PLACE_DROPPED_BITS: u32 = 10;

/// The result of a step.
#[derive(Debug)]
pub enum Step {
    /// There is more to do.
    Working,
    /// The exclusive gate is taken; retry shortly.
    Blocked,
    /// All pieces are written; the log has to become durable up to the end.
    Syncing,
    /// The snapshot is valid.
    Done(Finished),
}

/// A valid snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finished {
    /// The file's name.
    pub name: String,
    /// The number of keys.
    pub keys: u64,
    /// The file's size.
    pub bytes: u64,
    /// The number of older snapshots that it replaced.
    pub removed: usize,
    /// Its start. The log before this record is no longer needed.
    pub start_lsn: Lsn,
}

/// A snapshot being taken.
pub struct Snapshot<D: Disk> {
    replica: Arc<Replica>,
    disk: D,
    /// `None` once the file has its final name.
    file: Option<SnapshotWriter<D>>,
    start_lsn: Lsn,
    /// The table, stripe and position of the next piece, or `None` once all are taken.
    at: Option<(u8, u16, u64)>,
    /// The large values of the last piece that remain to be written, in reverse order.
    large: Vec<LargeEntry>,
    /// The header of the last piece.
    head: PieceHead,
    /// The snapshots that it will replace, and how far each has been dropped from the page cache.
    cached: Vec<(String, u64)>,
    end: Option<SnapshotEnd>,
    /// Reads the complete file back.
    check: Option<SnapshotCheck<D::File>>,
    /// The repair of the log that was waiting for a snapshot at the start.
    discard: Option<Discard>,
    keys: u64,
    payload: Vec<u8>,
}

impl<D: Disk> Snapshot<D> {
    /// Starts a snapshot. Returns `None` while the exclusive gate is taken; retry shortly.
    pub fn begin(replica: &Arc<Replica>, disk: D) -> io::Result<Option<Snapshot<D>>> {
        let discard = replica.log.integrity.lock().discard;
        let sampled = with_shared_gate(replica, || {
            let start = replica.keyspace.sequencer().last();
            (start, replica.keyspace.names(), replica.keyspace.standing_to_bytes())
        });
        // A snapshot can't record which stripes are ahead during a state transfer.
        let sampled = sampled.filter(|_| !replica.keyspace.is_ahead());
        let Some((start, (names, names_version), progress)) = sampled else { return Ok(None) };
        let header = SnapshotHeader {
            version: replica.log.format_version(),
            identity: replica.replication.identity(),
            shard: SHARD,
            start_lsn: start.lsn,
            start_hlc: start.hlc,
            epochs: replica.replication.epochs().entries().to_vec(),
        };
        let cached = list_snapshots(&disk)?.into_iter().map(|older| (older.name, 0)).collect();
        let mut file = SnapshotWriter::create(disk.clone(), &header)?;
        let mut payload = names_version.to_le_bytes().to_vec();
        payload.extend_from_slice(&names);
        let raw_len = payload.len() as u32;
        let (lsn, table) = (start.lsn, NAMES_TABLE);
        let head = PieceHead { table, lo: 0, hi: 0, lsn, records: 0, raw_len };
        file.piece(&head, &payload)?;
        if let Some(progress) = progress {
            let raw_len = progress.len() as u32;
            file.piece(&PieceHead { table: PROGRESS_TABLE, raw_len, ..head }, &progress)?;
        }
        Ok(Some(Snapshot {
            replica: Arc::clone(replica),
            disk,
            file: Some(file),
            start_lsn: start.lsn,
            at: Some((0, 0, 0)),
            large: Vec::new(),
            head,
            cached,
            end: None,
            check: None,
            discard,
            keys: 0,
            payload,
        }))
    }

    /// Does one small unit of work.
    ///
    /// # Errors
    ///
    /// The snapshot has failed. Call [`Snapshot::abandon`].
    pub fn step(&mut self) -> io::Result<Step> {
        if let Some(large) = self.large.pop() {
            return self.write_large(large);
        }
        if let Some((table, stripe, place)) = self.at {
            return self.take_piece(table, stripe, place);
        }
        // Otherwise their removal would be one long step, which the caller cannot pace.
        while let Some((name, offset)) = self.cached.pop() {
            if let Some(next) = self.disk.evict_part(&name, offset) {
                self.cached.push((name, next));
                return Ok(Step::Working);
            }
        }
        if self.end.is_none() {
            let last = self.replica.keyspace.sequencer().last();
            // The data is replaced only while no snapshot runs.
            assert!(self.start_lsn <= last.lsn, "a snapshot does not end before its start");
            let conflicts = self.replica.keyspace.conflicts_to_bytes().unwrap_or_default();
            self.write(PieceHead { table: PROGRESS_TABLE, ..self.head }, 0, &conflicts)?;
            self.end = Some(SnapshotEnd { lsn: last.lsn, hlc: last.hlc });
        }
        let (log, end) = (&self.replica.log, self.end.expect("the end was set above"));
        if log.durable() >= end.lsn || is_planted(Defect::SnapshotBeforeFlush) {
            let is_verified = self.read_back(end)?;
            return if is_verified { self.finish(end).map(Step::Done) } else { Ok(Step::Working) };
        }
        if log.health() == LogHealth::Stalled {
            return Err(io::Error::other(
                "the write-ahead log cannot be written up to the end of the snapshot",
            ));
        }
        log.want_sync();
        Ok(Step::Syncing)
    }

    /// Deletes the unfinished file. If that fails, the next start deletes it.
    pub fn abandon(self) -> io::Result<()> {
        self.file.map_or(Ok(()), SnapshotWriter::abandon)
    }

    /// Encodes and writes one segment's entries.
    fn take_piece(&mut self, table: u8, stripe: u16, place: u64) -> io::Result<Step> {
        if table == TABLES || !self.replica.keyspace.has_table(table) {
            self.at = (table < TABLES).then_some((table + 1, 0, 0));
            return Ok(Step::Working);
        }
        self.payload.clear();
        let (replica, start, payload) = (&self.replica, self.start_lsn, &mut self.payload);
        let taken = with_shared_gate(replica, || {
            walk::piece(&replica.keyspace, table, stripe, place, start, payload)
        });
        let Some(piece) = taken else { return Ok(Step::Blocked) };
        let position = |place: u64| {
            (u64::from(stripe) << (64 - PLACE_DROPPED_BITS)) | (place >> PLACE_DROPPED_BITS)
        };
        let hi = position(piece.next_place.unwrap_or(u64::MAX));
        let head =
            PieceHead { table, lo: position(place), hi, lsn: piece.lsn, records: 0, raw_len: 0 };
        let payload = std::mem::take(&mut self.payload);
        self.write(head, piece.entries as u32, &payload)?;
        self.payload = payload;
        self.payload.shrink_to(1 << 20);
        (self.large, self.head) = (piece.large, head);
        self.at = Some(match piece.next_place {
            Some(place) => (table, stripe, place),
            None if usize::from(stripe) + 1 < STRIPES => (table, stripe + 1, 0),
            None => (table + 1, 0, 0),
        });
        Ok(Step::Working)
    }

    /// Writes a large value, or the next part of a large collection.
    fn write_large(&mut self, mut large: LargeEntry) -> io::Result<Step> {
        let (mut payload, entries) = (Vec::new(), u32::from(large.is_new()));
        let has_more = large.encode_part(&mut payload);
        self.write(self.head, entries, &payload)?;
        if has_more {
            self.large.push(large);
        }
        Ok(Step::Working)
    }

    /// Writes a piece with `records` keys. A continuation of a large value counts none.
    fn write(&mut self, head: PieceHead, records: u32, payload: &[u8]) -> io::Result<()> {
        if payload.is_empty() {
            return Ok(());
        }
        self.keys += u64::from(records);
        self.replica.snapshots.keys_written.store(self.keys, Relaxed);
        // Beyond 4 GiB the encoded length does not fit its field; no string is that long.
        let raw_len = u32::try_from(payload.len())
            .map_err(|_| io::Error::other("a value is too long for a snapshot"))?;
        let file = self.file.as_mut().expect("pieces are written before the snapshot is finished");
        // Writes are arriving, and their replies may wait for the log's syncs on the same disk.
        if self.replica.log.is_urgent() && head.lsn > self.start_lsn {
            file.sync_often();
        }
        file.piece(&PieceHead { records, raw_len, ..head }, payload)
    }

    /// Completes the file, and reads its next part from the device. Returns whether all is
    /// verified.
    fn read_back(&mut self, end: SnapshotEnd) -> io::Result<bool> {
        let failed = |error: SnapshotError| {
            io::Error::other(format!("the new file failed its read-back; check the disk: {error}"))
        };
        let check = match &mut self.check {
            Some(check) => check,
            None => {
                let name = self
                    .file
                    .as_mut()
                    .expect("the file is sealed before it is published")
                    .seal(end)?;
                if is_planted(Defect::SnapshotNotReadBack) {
                    return Ok(true);
                }
                let reader = SnapshotReader::from_file(self.disk.open_uncached(name)?);
                self.check.insert(SnapshotCheck::new(reader.map_err(failed)?))
            }
        };
        check.step().map_err(failed)
    }

    /// Whether an older snapshot is provably this node's, so that the new one supersedes it.
    fn is_own(&self, name: &str) -> io::Result<bool> {
        match SnapshotReader::open(&self.disk, name) {
            Ok(it) => Ok(self.replica.log.integrity.lock().is_own_snapshot(name, it.header())),
            Err(SnapshotError::Io(error)) if !is_media_error(&error) => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Gives the file its final name, then deletes older snapshots and releases the log before its
    /// start.
    fn finish(&mut self, end: SnapshotEnd) -> io::Result<Finished> {
        assert!(
            self.at.is_none() && self.large.is_empty(),
            "a snapshot is complete before it replaces older ones"
        );
        if !check_directory(&self.replica.log, &self.disk) {
            return Err(io::Error::other(OTHERS_FILES));
        }
        let mut older = Vec::new();
        for SnapshotName { name, end_lsn } in list_snapshots(&self.disk)? {
            let is_own = self.is_own(&name)?;
            if end_lsn != end.lsn {
                older.push((name, is_own));
            } else if !is_own {
                // The new file is about to take this name.
                keep_damaged(&self.disk, &name)?;
            }
        }
        let file = self.file.take().expect("a snapshot is finished once");
        let bytes = file.bytes();
        // If a step below fails, any of these files can remain.
        let own = older.iter().filter(|(_, is_own)| *is_own).map(|(name, _)| name.clone());
        self.replica.log.integrity.lock().leftovers = own.chain([snapshot_name(end.lsn)]).collect();
        let name = file.publish(end)?;
        self.replica.log.integrity.lock().on_saved(name.clone(), self.start_lsn, self.discard);
        for (name, is_own) in &older {
            match is_own {
                true => self.disk.remove(name)?,
                false => set_damaged_aside(&self.disk, name)?,
            }
        }
        self.replica.log.integrity.lock().leftovers.clear();
        let removed = older.len();
        self.replica.retain_for_slots();
        self.replica.log.retain_after(self.start_lsn);
        Ok(Finished { name, keys: self.keys, bytes, removed, start_lsn: self.start_lsn })
    }
}

/// Runs `sample` with shared access to the exclusive gate. Returns `None` if the gate is claimed.
fn with_shared_gate<T>(replica: &Replica, sample: impl FnOnce() -> T) -> Option<T> {
    let begun = Instant::now();
    let (sampled, wake) = replica.exclusive.visit(sample);
    replica.timing.on_event(Event::SnapshotPiece, begun.elapsed());
    replica.wake(wake);
    sampled
}
