//! Truncates the end of a stream that has diverged from its leader's history.
//!
//! Call [`Writer::archive_tail`], then [`Writer::truncate_stream`]. The caller must then discard
//! its in-memory state and run recovery.
//!
//! Invariants:
//! * Records are archived before they are truncated, unless the caller skips that step.
//! * No snapshot ends after the truncation point: such snapshots are voided before the Truncate
//!   note is written. A crash in between leaves the whole history, which is recovered from an older
//!   snapshot.

use std::io;

use trefoil_clock::{Lsn, ShardId};

use super::Writer;
use crate::disk::Disk;
use crate::diverged::{ArchiveError, DivergedName, DivergedWriter};
use crate::error::{Fault, WriteError};
use crate::frame::FrameBody;
use crate::note::Note;
use crate::position::{FrameSeq, Stream};
use crate::scan::SegmentScan;
use crate::segment::SegmentInfo;
use crate::snapshot::{
    SnapshotName, list_snapshots, remove_unfinished, seeded_until, void_snapshots_after,
};

impl<D: Disk> Writer<D> {
    /// Copies the records of `stream` above `above` to an archive, skipping those that are void or
    /// no longer in the log. Returns `None` if there are none.
    ///
    /// # Errors
    /// No archive was created, and the log is unchanged.
    pub fn archive_tail(
        &mut self,
        stream: Stream,
        above: Lsn,
    ) -> Result<Option<DivergedName>, ArchiveError> {
        self.write()?;
        let failed = |source| ArchiveError::io("diverged.part", source);
        let mut archive = DivergedWriter::create(&self.disk, self.identity, stream, self.version)
            .map_err(failed)?;
        let has_tail = |info: &&SegmentInfo| info.range(stream).is_some_and(|r| r.last > above);
        let mut last = None;
        for segment in self.segments().filter(has_tail) {
            self.archive_segment(segment, stream, above, &mut last, &mut archive)?;
        }
        archive.finish().map_err(failed)
    }

    fn archive_segment(
        &self,
        segment: &SegmentInfo,
        stream: Stream,
        above: Lsn,
        last: &mut Option<Lsn>,
        archive: &mut DivergedWriter<'_, D>,
    ) -> Result<(), ArchiveError> {
        let file = segment.name();
        let opened = self
            .disk
            .open(&file)
            .and_then(|opened| SegmentScan::open_bounded(opened, segment.bytes));
        let opened = opened.map_err(|source| ArchiveError::io(&file, source))?;
        let damaged = |offset, fault| ArchiveError::Damaged { file: file.clone(), offset, fault };
        let mut scan = opened.map_err(|_| damaged(0, Fault::SegmentHeader))?;
        scan.read_to(segment.bytes);
        let frames = segment.last_seq.0 + 1 - segment.first_seq.0;
        for seq in (0..frames).map(|index| FrameSeq(segment.first_seq.0 + index)) {
            let stepped = scan.advance().map_err(|source| ArchiveError::io(&file, source))?;
            stepped.map_err(|fault| damaged(scan.offset(), fault))?;
            let frame = scan.frame().ok_or_else(|| damaged(scan.offset(), Fault::Body))?;
            let FrameBody::Runs(runs) = frame.body else { continue };
            for run in runs.iter().filter(|run| run.header.stream() == stream) {
                let part = run.between(above, self.voids.end_of(stream, seq));
                let part = part.map_err(|_| damaged(frame.offset, Fault::Body))?;
                let Some(part) = part else { continue };
                let found = part.header.base_lsn;
                if let Some(expected) = last.map(Lsn::next).filter(|expected| *expected != found) {
                    return Err(damaged(frame.offset, Fault::LsnGap { stream, expected, found }));
                }
                archive.add(&part).map_err(|source| ArchiveError::io("diverged.part", source))?;
                *last = Some(part.header.last_lsn());
            }
        }
        Ok(())
    }

    /// Whether a shard's history can be truncated after `lsn`. The remaining state must be
    /// recoverable, either from a log that starts at the first record or from a snapshot that ends
    /// at or before `lsn`. Otherwise the node needs a reseed.
    pub fn can_truncate(&self, shard: ShardId, lsn: Lsn) -> io::Result<bool> {
        let stream = Stream::leader(shard);
        let oldest = self.segments().find_map(|segment| segment.range(stream));
        let from_first = oldest.map_or(self.appended(stream) == Lsn::ZERO, |r| r.first <= Lsn(1));
        // A seed is inconsistent until the records up to its end have arrived.
        let seeded = seeded_until(&self.disk)?;
        if seeded.is_some_and(|end| lsn < end) {
            return Ok(false);
        }
        let is_older = |one: &SnapshotName| one.end_lsn <= lsn;
        Ok(from_first || list_snapshots(&self.disk)?.iter().any(is_older))
    }

    /// Durably truncates a shard's history. Its leader records above `lsn` become void, and the
    /// next one is `lsn + 1`. Snapshots that end above `lsn` become void too, and a snapshot in
    /// progress will not be completed. Returns the new names of the voided snapshots.
    ///
    /// Call it only if [`Writer::can_truncate`] returns true.
    ///
    /// # Errors
    /// The truncation may or may not have happened, but the records are still on disk. After
    /// [`WriteError::SyncFailed`] the writer rejects all calls.
    pub fn truncate_stream(&mut self, shard: ShardId, lsn: Lsn) -> Result<Vec<String>, WriteError> {
        self.check_running()?;
        let failed = |source| WriteError::new(".", 0, source);
        remove_unfinished(&self.disk).map_err(failed)?;
        let voided = void_snapshots_after(&self.disk, lsn).map_err(failed)?;
        self.sync_names()?;
        self.append_note(&Note::Truncate { shard, lsn })?;
        self.sync()?;
        Ok(voided)
    }
}
