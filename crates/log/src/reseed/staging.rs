//! Turns the segments that came with a snapshot into this node's own log.
//!
//! The log is staged as `incoming-wal-*.log`, which recovery ignores. The files get their final
//! names while the file `reseed` exists, so they replace the old data together with the snapshot.
//!
//! Invariant: a staged log is synced, has no gap, and ends exactly at the snapshot's start.

use std::io;
use std::ops::Range;

use trefoil_clock::{Epoch, Lsn};

use super::attachment::Attached;
use crate::disk::{Disk, DiskFile, FileMemory};
use crate::frame::FrameBody;
use crate::note::{EpochCause, Note};
use crate::position::{Identity, Positions, Stream};
use crate::recover::LogEnd;
use crate::run::Run;
use crate::scan::SegmentScan;
use crate::segment::{parse_segment_name, parse_spare_name};
use crate::snapshot::{SnapshotError, SnapshotHeader, SnapshotReader};
use crate::voids::Voids;
use crate::writer::{Writer, WriterOptions};

const PREFIX: &str = "incoming-";
const SEGMENT_BYTES_MIN: u64 = 4096;

/// The result of installing the records from before a snapshot's start. The snapshot is usable
/// without them.
#[derive(Debug, Default)]
pub struct OlderRecords {
    /// The first record of the new log, if it has any.
    pub first: Option<Lsn>,
    /// Why some or all of the records that were sent are missing.
    pub error: Option<io::Error>,
}

/// Stages the log that is attached to the received file `part`, if there is one, and cuts it off
/// that file.
pub(super) fn detach<D: Disk>(
    disk: &D,
    part: &str,
    identity: Identity,
) -> Result<OlderRecords, SnapshotError> {
    let file = disk.open(part)?;
    let (header, _) = SnapshotReader::read_header(&file)?;
    let stream = Stream::leader(header.shard);
    let Some(attached) = Attached::find(&file, stream)? else { return Ok(OlderRecords::default()) };
    let defaults = WriterOptions::default();
    let longest = attached.segments.iter().map(|it| it.end - it.start).max().unwrap_or(0);
    let segment_bytes = longest.clamp(SEGMENT_BYTES_MIN, defaults.segment_bytes);
    let stager = Stager {
        disk,
        header: SnapshotHeader { identity, ..header },
        options: WriterOptions { segment_bytes, ..defaults },
        log: None,
        older: OlderRecords::default(),
    };
    let older = match stager.run(part, &attached) {
        Ok(older) => older,
        Err(error) => {
            discard(disk)?;
            OlderRecords { first: None, error: Some(error) }
        }
    };
    file.truncate(attached.snapshot_bytes)?;
    Ok(older)
}

/// Durably removes all staged files.
pub(super) fn discard<D: Disk>(disk: &D) -> io::Result<()> {
    for_each_staged(disk, |name| Staged(disk.clone()).remove(name))
}

/// Durably gives the staged segments their final names. The old log must be gone.
pub(super) fn publish<D: Disk>(disk: &D) -> io::Result<()> {
    for_each_staged(disk, |name| disk.rename(&staged(name), name))
}

pub(super) fn has_files<D: Disk>(disk: &D) -> io::Result<bool> {
    Ok(!Staged(disk.clone()).list()?.is_empty())
}

fn for_each_staged<D: Disk>(disk: &D, change: impl Fn(&str) -> io::Result<()>) -> io::Result<()> {
    let names = Staged(disk.clone()).list()?;
    names.iter().try_for_each(|name| change(name))?;
    if names.is_empty() { Ok(()) } else { disk.sync_dir() }
}

struct Stager<'d, D: Disk> {
    disk: &'d D,
    /// The snapshot's header, with this node's identity.
    header: SnapshotHeader,
    options: WriterOptions,
    /// The staged log, and the epoch that it last noted.
    log: Option<(Writer<Staged<D>>, Option<Epoch>)>,
    older: OlderRecords,
}

impl<D: Disk> Stager<'_, D> {
    fn stream(&self) -> Stream {
        Stream::leader(self.header.shard)
    }

    fn run(mut self, part: &str, attached: &Attached) -> io::Result<OlderRecords> {
        // The margin covers the unused rest of the last segment, and a spare.
        let bytes: u64 = attached.segments.iter().map(|it| it.end - it.start).sum();
        let (needed, available) = (bytes + 2 * self.options.segment_bytes, self.disk.available()?);
        if available < needed {
            let cause = format!("it needs {needed} bytes of disk space, and {available} are free");
            return Err(io::Error::new(io::ErrorKind::StorageFull, cause));
        }
        for segment in &attached.segments {
            if !self.copy(self.disk.open(part)?, segment.clone(), &attached.voids)? {
                self.older.error = Some(io::Error::other("a segment was missing or damaged"));
            }
        }
        let (stream, start) = (self.stream(), self.header.start_lsn);
        let Some((mut writer, _)) = self.log.filter(|(it, _)| it.appended(stream) == start) else {
            return Err(io::Error::other(format!("the segments do not reach record {start}")));
        };
        writer.sync().map_err(io::Error::other)?;
        self.disk.sync_dir()?;
        Ok(self.older)
    }

    /// Copies a segment's valid records up to the snapshot's start. Returns false if it is damaged.
    fn copy(&mut self, file: D::File, place: Range<u64>, voids: &Voids) -> io::Result<bool> {
        let (stream, bytes) = (self.stream(), place.end - place.start);
        let Ok(mut scan) = SegmentScan::within(file, place)? else { return Ok(false) };
        while scan.advance()?.is_ok() {
            let Some(frame) = scan.frame() else { return Ok(false) };
            let FrameBody::Runs(runs) = frame.body else { continue };
            let up_to = voids.end_of(stream, frame.header.seq).min(self.header.start_lsn);
            for run in runs.iter().filter(|run| run.header.stream() == stream) {
                match run.between(Lsn::ZERO, up_to) {
                    Ok(None) => {}
                    Ok(Some(run)) if run.records().all(|it| it.is_ok()) => self.append(run)?,
                    _ => return Ok(false),
                }
            }
        }
        Ok(scan.offset() == bytes)
    }

    /// Appends a run. After a gap the log starts again, because only the newest records connect to
    /// the snapshot.
    fn append(&mut self, run: Run<'_>) -> io::Result<()> {
        let (stream, first, epoch) = (self.stream(), run.header.base_lsn, run.header.epoch);
        let last = run.header.last_lsn();
        let entry_of = |lsn| self.header.epochs.iter().rev().find(|entry| entry.first_lsn <= lsn);
        let entry = entry_of(first).filter(|it| it.epoch == epoch && entry_of(last) == Some(*it));
        let Some(&entry) = entry else {
            let cause =
                format!("the snapshot does not list records {first} to {last} in epoch {epoch}");
            return Err(io::Error::other(cause));
        };
        let log = match self.log.take().filter(|(it, _)| it.appended(stream).next() == first) {
            Some(log) => log,
            None => (self.start_at(first)?, None),
        };
        let (writer, noted) = self.log.insert(log);
        if noted.replace(epoch) != Some(epoch) {
            let shard = self.header.shard;
            let note = Note::EpochStart { shard, entry, cause: EpochCause::Grant };
            writer.append_note(&note).map_err(io::Error::other)?;
        }
        writer.append_runs(&[run]).map(drop).map_err(io::Error::other)
    }

    fn start_at(&mut self, first: Lsn) -> io::Result<Writer<Staged<D>>> {
        discard(self.disk)?;
        self.older.first = Some(first);
        let positions = Positions::from_iter([(self.stream(), Lsn(first.0.saturating_sub(1)))]);
        let (disk, end) = (Staged(self.disk.clone()), LogEnd { positions, ..LogEnd::default() });
        let mut writer = Writer::open(disk, self.header.identity, end, self.options.clone())
            .map_err(io::Error::other)?;
        writer.set_version(self.header.version);
        Ok(writer)
    }
}

/// The staged files of a directory, under their final names.
#[derive(Clone)]
struct Staged<D>(D);

fn staged(name: &str) -> String {
    format!("{PREFIX}{name}")
}

impl<D: Disk> Disk for Staged<D> {
    type File = D::File;

    fn create(&self, name: &str) -> io::Result<D::File> {
        self.0.create(&staged(name))
    }

    fn open(&self, name: &str) -> io::Result<D::File> {
        self.0.open(&staged(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(&staged(from), &staged(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(&staged(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let names = self.0.list()?;
        let is_log =
            |name: &&str| parse_segment_name(name).is_some() || parse_spare_name(name).is_some();
        let unprefixed = names.iter().filter_map(|name| name.strip_prefix(PREFIX));
        Ok(unprefixed.filter(is_log).map(str::to_owned).collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn memory(&self) -> &FileMemory {
        self.0.memory()
    }

    fn available(&self) -> io::Result<u64> {
        self.0.available()
    }
}
