//! Archives of diverged log tails: records that a node truncated because they are not in its
//! leader's history.
//!
//! An archive is named `diverged-<epoch of the last record>-<first LSN>-<last LSN>.log` and has the
//! format of a segment with number 0: one frame per run, then a CleanStop note with the last LSN.
//! Only operators read it, to recover lost writes (`trefoil log diverged`).
//!
//! Invariants:
//! * An archive gets its final name only when it is complete and synced.
//! * An archive is never overwritten, except by the same records.

use std::io;

use thiserror::Error;
use trefoil_clock::{Epoch, Hlc, Lsn};

use crate::disk::{Disk, DiskFile, create_temporary, read_full_at, write_all_at};
use crate::error::{Fault, WriteError};
use crate::frame::{FrameBody, FrameHeader, FrameMix, put_run_prefix};
use crate::frame_kind::FrameKind;
use crate::note::Note;
use crate::position::{FrameSeq, Identity, SegmentNo, Stream};
use crate::run::Run;
use crate::scan::SegmentScan;
use crate::segment::{SegmentHeader, digits_at_start};
use crate::version::FormatVersion;

const PART: &str = "diverged.part";
const BUFFER_BYTES: usize = 1 << 20;

/// An archive could not be written or read. Nothing was changed.
#[derive(Debug, Error)]
pub enum ArchiveError {
    /// The log's buffered frames could not be written first.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// An I/O error.
    #[error("cannot read or write {file}: {source}")]
    Io {
        /// The file name.
        file: String,
        /// The underlying error.
        source: io::Error,
    },
    /// A segment or an archive is corrupt or incomplete.
    #[error("{file} is damaged at byte {offset}: {fault}")]
    Damaged {
        /// The file name.
        file: String,
        /// The byte offset of the corruption.
        offset: u64,
        /// Why no frame could be read there.
        fault: Fault,
    },
}

impl ArchiveError {
    pub(crate) fn io(file: &str, source: io::Error) -> ArchiveError {
        ArchiveError::Io { file: file.to_owned(), source }
    }
}

/// An archive's file name, and the values that it encodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DivergedName {
    /// The file's name.
    pub name: String,
    /// The epoch of its last record.
    pub epoch: Epoch,
    /// Its first record.
    pub first: Lsn,
    /// Its last record.
    pub last: Lsn,
}

impl DivergedName {
    /// Parses a file name. Returns `None` if it is not an archive's name.
    #[must_use]
    pub fn parse(name: &str) -> Option<DivergedName> {
        parse_name(name.to_owned())
    }
}

fn parse_name(name: String) -> Option<DivergedName> {
    let (epoch, rest) = digits_at_start(name.strip_prefix("diverged-")?)?;
    let (first, rest) = digits_at_start(rest.strip_prefix('-')?)?;
    let (last, rest) = digits_at_start(rest.strip_prefix('-')?)?;
    let copy = rest.strip_suffix(".log")?;
    let is_copy = |copy: &str| copy.strip_prefix('-').is_some_and(|n| n.parse::<u32>().is_ok());
    (copy.is_empty() || is_copy(copy)).then_some(DivergedName {
        name,
        epoch: Epoch(epoch),
        first: Lsn(first),
        last: Lsn(last),
    })
}

/// Lists the archives, sorted by name.
pub fn list_diverged<D: Disk>(disk: &D) -> io::Result<Vec<DivergedName>> {
    Ok(disk.list()?.into_iter().filter_map(parse_name).collect())
}

/// Durably removes an archive.
pub fn remove_diverged<D: Disk>(disk: &D, archive: &DivergedName) -> io::Result<()> {
    disk.remove(&archive.name)?;
    disk.sync_dir()
}

/// An archive being written.
pub(crate) struct DivergedWriter<'a, D: Disk> {
    disk: &'a D,
    file: D::File,
    stream: Stream,
    mix: FrameMix,
    buffer: Vec<u8>,
    written_bytes: u64,
    last_seq: FrameSeq,
    /// `None` until the first run is added.
    extent: Option<Extent>,
}

/// The records in an archive.
#[derive(Clone, Copy)]
struct Extent {
    first: Lsn,
    last: Lsn,
    /// The epoch of the last record.
    epoch: Epoch,
}

impl<'a, D: Disk> DivergedWriter<'a, D> {
    pub(crate) fn create(
        disk: &'a D,
        identity: Identity,
        stream: Stream,
        version: FormatVersion,
    ) -> io::Result<Self> {
        let file = create_temporary(disk, PART)?;
        let (number, first_seq) = (SegmentNo::default(), FrameSeq(1));
        let header =
            SegmentHeader { version, identity, number, first_seq, created: Hlc::default() };
        let (buffer, mix) = (header.encode().to_vec(), header.mix());
        let (written_bytes, last_seq) = (0, FrameSeq::default());
        Ok(DivergedWriter {
            disk,
            file,
            stream,
            mix,
            buffer,
            written_bytes,
            last_seq,
            extent: None,
        })
    }

    /// Appends a run as one frame.
    pub(crate) fn add(&mut self, run: &Run<'_>) -> io::Result<()> {
        assert_eq!(run.header.stream(), self.stream, "an archive holds one stream");
        if let Some(extent) = self.extent {
            assert_eq!(run.header.base_lsn, extent.last.next(), "archived LSNs are consecutive");
        }
        let mut head = 1u32.to_le_bytes().to_vec();
        put_run_prefix(run, &mut head);
        self.put_frame(FrameKind::Runs, &[&head, run.payload])?;
        let first = self.extent.map_or(run.header.base_lsn, |extent| extent.first);
        self.extent = Some(Extent { first, last: run.header.last_lsn(), epoch: run.header.epoch });
        Ok(())
    }

    fn put_frame(&mut self, kind: FrameKind, body: &[&[u8]]) -> io::Result<()> {
        let len = body.iter().map(|part| part.len()).sum::<usize>();
        let len = u32::try_from(len).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let header = FrameHeader { len, kind, seq: self.last_seq.next(), durable: self.last_seq };
        self.buffer.extend_from_slice(&header.seal(self.mix, body));
        for part in body {
            self.buffer.extend_from_slice(part);
        }
        self.last_seq = header.seq;
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        write_all_at(&self.file, &self.buffer, self.written_bytes)
            .map_err(|partial| partial.source)?;
        self.written_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Syncs the archive and gives it its final name. Returns `None` if it has no records.
    pub(crate) fn finish(mut self) -> io::Result<Option<DivergedName>> {
        let Some(Extent { first, last, epoch }) = self.extent else {
            self.disk.remove(PART)?;
            self.disk.sync_dir()?;
            return Ok(None);
        };
        let mut end = Vec::new();
        Note::CleanStop { ends: [(self.stream, last)].into_iter().collect() }.encode(&mut end);
        self.put_frame(FrameKind::CleanStop, &[&end])?;
        self.flush()?;
        self.file.sync_data()?;
        let name = self.free_name(first, last, epoch)?;
        self.disk.rename(PART, &name)?;
        self.disk.sync_dir()?;
        Ok(Some(DivergedName { name, epoch, first, last }))
    }

    /// Returns an unused name, or the name of an identical archive. The latter exists when an
    /// interrupted truncation is repeated.
    fn free_name(&self, first: Lsn, last: Lsn, epoch: Epoch) -> io::Result<String> {
        let stem = format!("diverged-{:020}-{:020}-{:020}", epoch.0, first.0, last.0);
        let (mut name, mut copy) = (format!("{stem}.log"), 2);
        loop {
            let taken = match self.disk.open(&name) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(name),
                opened => opened?,
            };
            if same_bytes(&taken, &self.file)? {
                return Ok(name);
            }
            name = format!("{stem}-{copy}.log");
            copy += 1;
        }
    }
}

fn same_bytes<F: DiskFile>(one: &F, other: &F) -> io::Result<bool> {
    let size = one.size()?;
    if size != other.size()? {
        return Ok(false);
    }
    let (mut left, mut right) = (vec![0; BUFFER_BYTES], vec![0; BUFFER_BYTES]);
    let mut offset = 0;
    while offset < size {
        let count = read_full_at(one, &mut left, offset)?;
        if count == 0 || read_full_at(other, &mut right, offset)? != count {
            return Ok(false);
        }
        if left[..count] != right[..count] {
            return Ok(false);
        }
        offset += count as u64;
    }
    Ok(true)
}

/// Reads an archive one run at a time.
pub struct DivergedReader<F> {
    archive: DivergedName,
    scan: SegmentScan<F>,
    /// The last record read.
    last: Option<Lsn>,
    ended: bool,
}

impl<F: DiskFile> DivergedReader<F> {
    /// Opens an archive. It may belong to another node, as in a copied directory.
    pub fn open<D: Disk<File = F>>(
        disk: &D,
        archive: &DivergedName,
    ) -> Result<DivergedReader<F>, ArchiveError> {
        let opened = disk.open(&archive.name).and_then(SegmentScan::open);
        let scan = opened.map_err(|source| ArchiveError::io(&archive.name, source))?;
        let scan = scan.map_err(|_| ArchiveError::Damaged {
            file: archive.name.clone(),
            offset: 0,
            fault: Fault::SegmentHeader,
        })?;
        Ok(DivergedReader { archive: archive.clone(), scan, last: None, ended: false })
    }

    /// The node and cluster that wrote the archive.
    pub fn identity(&self) -> Identity {
        self.scan.identity()
    }

    /// Returns the next run, or `None` after the last LSN in the archive's name.
    ///
    /// # Errors
    /// Missing records are also reported as [`ArchiveError::Damaged`].
    #[allow(clippy::should_implement_trait, reason = "the run borrows from the reader")]
    pub fn next(&mut self) -> Result<Option<Run<'_>>, ArchiveError> {
        if self.ended {
            return Ok(None);
        }
        let stepped = self.scan.advance();
        if let Err(fault) =
            stepped.map_err(|source| ArchiveError::io(&self.archive.name, source))?
        {
            return Err(self.damaged(fault));
        }
        let run = match self.scan.frame().map(|frame| frame.body) {
            Some(FrameBody::Runs(runs)) => runs.iter().next(),
            Some(FrameBody::Note(_)) => None,
            None => return Err(self.damaged(Fault::Body)),
        };
        let expected = self.last.map_or(self.archive.first, Lsn::next);
        match run {
            Some(run) if run.header.base_lsn == expected => {
                self.last = Some(run.header.last_lsn());
                Ok(Some(run))
            }
            None if self.last == Some(self.archive.last) => {
                self.ended = true;
                Ok(None)
            }
            _ => Err(self.damaged(Fault::Body)),
        }
    }

    fn damaged(&self, fault: Fault) -> ArchiveError {
        let (file, offset) = (self.archive.name.clone(), self.scan.offset());
        ArchiveError::Damaged { file, offset, fault }
    }
}
