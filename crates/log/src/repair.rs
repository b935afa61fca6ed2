//! Repairs a log by truncating it at the first corruption. Nothing is discarded: the removed bytes
//! are archived in `wal-<first frame>-at-<offset>.cut` files.
//!
//! Invariants:
//! * An archive is durable before its bytes are removed from the log. A crash in between leaves
//!   both copies, and another repair completes the work.
//! * An archive is never overwritten.

use std::io;

use crate::disk::{Disk, DiskFile, create_temporary, read_full_at, write_all_at};
use crate::error::ScanError;
use crate::frame::{FrameBody, FrameMix};
use crate::note::Note;
use crate::position::{FrameSeq, Identity};
use crate::recover::cut_file;
use crate::reseed::keep_used_epoch;
use crate::scan::{LogScan, SegmentFile, Stop, find_frames, list_segments, read_header};
use crate::segment::{SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use crate::snapshot::SnapshotHeader;
use crate::tail_check::{Verdict, classify_tail};

const COPY_BYTES: usize = 1 << 20;

/// The result of a repair.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairReport {
    /// The reason for the truncation, or [`Verdict::End`] if none was needed.
    pub verdict: Verdict,
    /// The last frame that is kept.
    pub last_good: FrameSeq,
    /// The names of the files that hold the removed bytes.
    pub archives: Vec<String>,
    /// Their total size, including unused space.
    pub bytes_archived: u64,
}

/// Truncates the log after its valid prefix, and archives the rest. The log's identity is read from
/// the segment headers. `known` is used if none of them is readable.
pub fn repair<D: Disk>(disk: &D, known: Option<Identity>) -> Result<RepairReport, ScanError> {
    let mut scan = LogScan::open(disk).map_err(|source| ScanError::read(".", source))?;
    let stop = scan.drain()?;
    let identity = scan.identity().or(known);
    let verdict = classify_tail(disk, identity, scan.files(), &stop, &scan.tally().positions)?;
    let last_good = scan.tally().last_seq();
    let mut report = RepairReport { verdict, last_good, archives: Vec::new(), bytes_archived: 0 };
    if let Verdict::Damaged(damage) = &report.verdict {
        // The removed records used these epochs, so they must not be reused for other records.
        keep_used_epoch(disk, damage.highest_epoch)
            .map_err(|source| ScanError::read(".", source))?;
    }
    if let (Some(at), false) = (stop.file, report.verdict == Verdict::End) {
        let cut = Cut { disk, report: &mut report };
        cut.run(&scan.files()[at..], stop.offset).map_err(|(file, e)| ScanError::read(&file, e))?;
    }
    Ok(report)
}

/// Archives all segments, and returns the archives' names.
pub fn archive_log<D: Disk>(disk: &D) -> io::Result<Vec<String>> {
    list_segments(disk)?.iter().rev().map(|file| archive_whole(disk, file)).collect()
}

/// Archives the start of the log up to any damage that `snapshot` makes harmless, so that the
/// records after it survive. Returns the archives' names.
pub fn skip_covered_damage<D: Disk>(
    disk: &D,
    snapshot: &SnapshotHeader,
) -> Result<Vec<String>, ScanError> {
    let failed = |source| ScanError::read(".", source);
    let mut archives = Vec::new();
    loop {
        let mut scan = LogScan::open(disk).map_err(failed)?;
        let stop = scan.drain()?;
        let Some((name, header, offset)) =
            find_resumption(disk, scan.files(), &stop, snapshot).map_err(failed)?
        else {
            return Ok(archives);
        };
        let target = segment_name(header.first_seq);
        if target != name {
            copy_from(disk, &name, offset, &header.encode(), &target).map_err(failed)?;
        }
        for file in scan.files().iter().filter(|file| file.first_seq < header.first_seq) {
            archives.push(archive_whole(disk, file).map_err(failed)?);
        }
    }
}

/// The file, new header and offset of the first valid frame after `stop`, provided that replay from
/// `snapshot` needs no earlier record or epoch.
fn find_resumption<D: Disk>(
    disk: &D,
    files: &[SegmentFile],
    stop: &Stop,
    snapshot: &SnapshotHeader,
) -> io::Result<Option<(String, SegmentHeader, u64)>> {
    let mut epochs: Vec<_> = snapshot.epochs.iter().map(|entry| entry.epoch).collect();
    let (mut first, mut is_covered) = (None, None);
    for file in files.iter().skip(stop.file.unwrap_or_default()) {
        let Ok(segment) = read_header(disk, &file.name)? else { continue };
        let (opened, mix) =
            (disk.open(&file.name)?, FrameMix::new(snapshot.identity, segment.number));
        let start = SEGMENT_HEADER_BYTES as u64;
        find_frames(opened, mix, start, stop.expected.next(), |offset, frame, body| {
            first.get_or_insert_with(|| {
                (file.name.clone(), SegmentHeader { first_seq: frame.seq, ..segment }, offset)
            });
            match FrameBody::decode(frame.kind, body) {
                Some(FrameBody::Note(Note::EpochStart { entry, .. })) => epochs.push(entry.epoch),
                Some(FrameBody::Runs(runs)) if is_covered.is_none() => {
                    is_covered = runs.iter().next().map(|run| {
                        run.header.base_lsn <= snapshot.start_lsn.next()
                            && epochs.contains(&run.header.epoch)
                    });
                }
                _ => {}
            }
        })?;
        if is_covered.is_some() {
            break;
        }
    }
    Ok(first.filter(|_| is_covered == Some(true)))
}

/// Atomically replaces a file by a copy of itself, which the disk stores in other sectors.
pub fn rewrite_file<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    copy_from(disk, name, 0, &[], name).map(drop)
}

/// Durably creates `target` from `prefix` and the bytes of `source` after `offset`. Returns its
/// size.
fn copy_from<D: Disk>(
    disk: &D,
    source: &str,
    offset: u64,
    prefix: &[u8],
    target: &str,
) -> io::Result<u64> {
    let part = format!("{target}.part");
    let (source, copy) = (disk.open(source)?, create_temporary(disk, &part)?);
    write_all_at(&copy, prefix, 0).map_err(|partial| partial.source)?;
    let mut buffer = vec![0; COPY_BYTES];
    let (mut from, mut size) = (offset, prefix.len() as u64);
    while let count @ 1.. = read_full_at(&source, &mut buffer, from)? {
        write_all_at(&copy, &buffer[..count], size).map_err(|partial| partial.source)?;
        from += count as u64;
        size += count as u64;
    }
    copy.sync_data()?;
    disk.rename(&part, target)?;
    disk.sync_dir()?;
    Ok(size)
}

fn archive_whole<D: Disk>(disk: &D, file: &SegmentFile) -> io::Result<String> {
    let archive = free_name(disk, file, 0)?;
    disk.rename(&file.name, &archive)?;
    // The remaining segments must be contiguous after a crash.
    disk.sync_dir()?;
    Ok(archive)
}

/// Returns an unused archive name. Frame numbers are reused after a repair, so the plain name may
/// be taken.
fn free_name<D: Disk>(disk: &D, file: &SegmentFile, offset: u64) -> io::Result<String> {
    let names = disk.list()?;
    let stem = format!("wal-{:020}-at-{offset}", file.first_seq.0);
    let mut name = format!("{stem}.cut");
    let mut copy = 2;
    while names.contains(&name) {
        name = format!("{stem}-{copy}.cut");
        copy += 1;
    }
    Ok(name)
}

struct Cut<'a, D: Disk> {
    disk: &'a D,
    report: &'a mut RepairReport,
}

type NamedError = (String, io::Error);

impl<D: Disk> Cut<'_, D> {
    /// Archives `files`. The first one keeps its frames before `offset`.
    fn run(mut self, files: &[SegmentFile], offset: u64) -> Result<(), NamedError> {
        let Some((first, later)) = files.split_first() else { return Ok(()) };
        let named = |name: &str| {
            let name = name.to_owned();
            move |e| (name.clone(), e)
        };
        let partial = offset > SEGMENT_HEADER_BYTES as u64;
        if partial {
            self.copy_tail(first, offset).map_err(named(&first.name))?;
        }
        for file in later.iter().rev() {
            self.move_whole(file).map_err(named(&file.name))?;
        }
        if !partial {
            self.move_whole(first).map_err(named(&first.name))?;
        }
        if partial {
            cut_file(self.disk, &first.name, offset).map_err(named(&first.name))?;
        }
        Ok(())
    }

    fn copy_tail(&mut self, file: &SegmentFile, offset: u64) -> io::Result<()> {
        let archive = free_name(self.disk, file, offset)?;
        self.report.bytes_archived += copy_from(self.disk, &file.name, offset, &[], &archive)?;
        self.report.archives.push(archive);
        Ok(())
    }

    fn move_whole(&mut self, file: &SegmentFile) -> io::Result<()> {
        self.report.bytes_archived += self.disk.open(&file.name)?.size()?;
        self.report.archives.push(archive_whole(self.disk, file)?);
        Ok(())
    }
}
