//! Reads a snapshot. Pieces can be read in any order and from several threads.

use std::io;

use thiserror::Error;
use trefoil_clock::Lsn;

use super::format::{
    FOOTER_BYTES, HEADER_FIXED_BYTES, PIECE_HEAD_BYTES, PieceHead, SnapshotFooter, SnapshotHeader,
};
use crate::disk::{Disk, DiskFile, read_full_at};
use crate::position::Identity;

/// The reason why a snapshot is unusable. An older snapshot may still be usable.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// An I/O error.
    #[error("cannot read the snapshot: {0}")]
    Io(#[from] io::Error),
    /// The header is damaged, or the file is not a snapshot.
    #[error("the snapshot's header is damaged")]
    Header,
    /// The snapshot has a newer format version.
    #[error("the snapshot's format version is {0}, which this program cannot read")]
    Version(u32),
    /// The footer is missing or damaged, for example because the file is unfinished or truncated.
    #[error("the snapshot's footer is missing or damaged")]
    Footer,
    /// A piece is damaged.
    #[error("the snapshot's piece at byte {offset} is damaged")]
    Piece {
        /// The piece's byte offset.
        offset: u64,
    },
    /// The counts in the footer do not match the pieces.
    #[error("the snapshot's contents do not match its footer")]
    Count,
    /// It belongs to another node or cluster.
    #[error("the snapshot belongs to node {} of cluster {}", .0.node, .0.cluster)]
    Foreign(Identity),
}

/// The location and head of a piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PieceRef {
    /// The byte offset of its head.
    pub offset: u64,
    /// The size of its payload in bytes.
    pub len: u32,
    /// Its head.
    pub head: PieceHead,
}

/// An open snapshot with a valid header and footer.
#[derive(Debug)]
pub struct SnapshotReader<F> {
    pub(super) file: F,
    header: SnapshotHeader,
    footer: SnapshotFooter,
    /// The byte offset of the first piece.
    pub(super) pieces_start: u64,
    /// The byte offset of the footer.
    pub(super) pieces_end: u64,
}

impl<F: DiskFile> SnapshotReader<F> {
    /// Opens a snapshot and checks its header and footer, not its pieces.
    pub fn open<D: Disk<File = F>>(
        disk: &D,
        name: &str,
    ) -> Result<SnapshotReader<F>, SnapshotError> {
        SnapshotReader::from_file(disk.open(name)?)
    }

    /// Like [`SnapshotReader::open`], for a file that is already open.
    pub fn from_file(file: F) -> Result<SnapshotReader<F>, SnapshotError> {
        let (header, pieces_start) = SnapshotReader::read_header(&file)?;
        let size = file.size()?;
        let pieces_end = size.checked_sub(FOOTER_BYTES as u64).filter(|end| *end >= pieces_start);
        let pieces_end = pieces_end.ok_or(SnapshotError::Footer)?;
        let footer = read_exactly(&file, pieces_end, FOOTER_BYTES)?;
        let footer =
            footer.as_deref().and_then(SnapshotFooter::decode).ok_or(SnapshotError::Footer)?;
        Ok(SnapshotReader { file, header, footer, pieces_start, pieces_end })
    }

    /// Reads a file's header, and returns it with its size in bytes.
    pub(crate) fn read_header(file: &F) -> Result<(SnapshotHeader, u64), SnapshotError> {
        let fixed = read_exactly(file, 0, HEADER_FIXED_BYTES)?.ok_or(SnapshotError::Header)?;
        let rest = SnapshotHeader::rest_len(&fixed).ok_or(SnapshotError::Header)?;
        let header_bytes = HEADER_FIXED_BYTES + rest;
        let header = read_exactly(file, 0, header_bytes)?;
        let header = header.as_deref().and_then(SnapshotHeader::decode);
        let header = header.ok_or(SnapshotError::Header)?.map_err(SnapshotError::Version)?;
        Ok((header, header_bytes as u64))
    }

    /// The size of the snapshot at the start of a file that may have further bytes. Reads the heads
    /// of the pieces only.
    ///
    /// # Errors
    /// The file does not reach the snapshot's footer, or is damaged.
    pub fn measure(file: &F) -> Result<u64, SnapshotError> {
        let (_, mut offset) = SnapshotReader::read_header(file)?;
        loop {
            let footer = read_exactly(file, offset, FOOTER_BYTES)?;
            if footer.as_deref().and_then(SnapshotFooter::decode).is_some() {
                return Ok(offset + FOOTER_BYTES as u64);
            }
            let head = read_exactly(file, offset, PIECE_HEAD_BYTES)?;
            let (_, len) =
                head.as_deref().and_then(PieceHead::decode).ok_or(SnapshotError::Footer)?;
            offset += PIECE_HEAD_BYTES as u64 + u64::from(len);
        }
    }

    /// The snapshot's header.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// The snapshot's footer.
    pub fn footer(&self) -> &SnapshotFooter {
        &self.footer
    }

    /// The name that a file with these contents must have.
    pub fn file_name(&self) -> String {
        super::snapshot_name(self.footer.end.lsn)
    }

    /// The total size of all pieces, for reporting progress.
    pub fn pieces_bytes(&self) -> u64 {
        self.pieces_end - self.pieces_start
    }

    /// Lists the pieces in the order in which they were written. Reads only their heads.
    pub fn index(&self) -> Result<Vec<PieceRef>, SnapshotError> {
        let mut index = Vec::new();
        let (mut offset, mut records) = (self.pieces_start, 0);
        let mut bytes = [0; PIECE_HEAD_BYTES];
        while offset < self.pieces_end {
            let damaged = SnapshotError::Piece { offset };
            read_full_at(&self.file, &mut bytes, offset)?;
            let Some((head, len)) = PieceHead::decode(&bytes) else { return Err(damaged) };
            let end = offset + PIECE_HEAD_BYTES as u64 + u64::from(len);
            if end > self.pieces_end || !self.covers(head.lsn) {
                return Err(damaged);
            }
            index.push(PieceRef { offset, len, head });
            records += u64::from(head.records);
            offset = end;
        }
        let adds_up = index.len() as u64 == self.footer.pieces && records == self.footer.records;
        if adds_up { Ok(index) } else { Err(SnapshotError::Count) }
    }

    pub(super) fn covers(&self, lsn: Lsn) -> bool {
        (self.header.start_lsn..=self.footer.end.lsn).contains(&lsn)
    }

    /// Reads one piece into `buffer`, checks it, and returns its payload.
    pub fn read_piece<'b>(
        &self,
        piece: &PieceRef,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], SnapshotError> {
        let damaged = SnapshotError::Piece { offset: piece.offset };
        let bytes = PIECE_HEAD_BYTES as u64 + u64::from(piece.len);
        if piece.offset.checked_add(bytes).is_none_or(|end| end > self.pieces_end) {
            return Err(damaged);
        }
        buffer.resize(bytes as usize, 0);
        let filled = read_full_at(&self.file, buffer, piece.offset)?;
        match decode_piece(&buffer[..filled]) {
            Some((head, payload)) if head == piece.head => Ok(payload),
            _ => Err(damaged),
        }
    }

    /// Reads and checks every piece.
    pub fn verify(&self) -> Result<(), SnapshotError> {
        let mut buffer = Vec::new();
        for piece in self.index()? {
            self.read_piece(&piece, &mut buffer)?;
        }
        Ok(())
    }
}

/// Decodes and verifies a piece, or returns `None` if it is damaged. `bytes` must be exactly one
/// piece.
#[must_use]
pub fn decode_piece(bytes: &[u8]) -> Option<(PieceHead, &[u8])> {
    let (head, len) = PieceHead::decode(bytes)?;
    let payload = bytes.get(PIECE_HEAD_BYTES..)?;
    (payload.len() == len as usize && PieceHead::checksum_holds(bytes)).then_some((head, payload))
}

fn read_exactly(file: &impl DiskFile, offset: u64, count: usize) -> io::Result<Option<Vec<u8>>> {
    if file.size()? < count as u64 {
        return Ok(None);
    }
    let mut bytes = vec![0; count];
    let filled = read_full_at(file, &mut bytes, offset)?;
    Ok((filled == count).then_some(bytes))
}
