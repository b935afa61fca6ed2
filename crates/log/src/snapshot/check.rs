//! Verifies a snapshot's pieces in sequential reads of bounded size, however large a piece is.

use crc_fast::{CrcAlgorithm, Digest};

use super::format::{PIECE_HEAD_BYTES, PieceHead};
use super::reader::{SnapshotError, SnapshotReader};
use crate::disk::{DiskFile, read_full_at};

const READ_BYTES: u64 = 256 << 10;
const CRC_BYTES: usize = 4;

/// A verification in progress.
pub struct SnapshotCheck<F> {
    reader: SnapshotReader<F>,
    offset: u64,
    piece: Option<Piece>,
    /// The pieces and records so far. `None` if some were skipped.
    counts: Option<(u64, u64)>,
}

/// A piece that is partly read.
struct Piece {
    start: u64,
    end: u64,
    stored_crc: [u8; CRC_BYTES],
    digest: Box<Digest>,
}

impl<F: DiskFile> SnapshotCheck<F> {
    /// Starts at the first piece.
    pub fn new(reader: SnapshotReader<F>) -> SnapshotCheck<F> {
        SnapshotCheck { offset: reader.pieces_start, reader, piece: None, counts: Some((0, 0)) }
    }

    /// Continues at a [`SnapshotCheck::checkpoint`] of an earlier check of the same file.
    pub fn skip_to(&mut self, offset: u64) {
        if self.offset < offset && offset <= self.reader.pieces_end {
            (self.offset, self.piece, self.counts) = (offset, None, None);
        }
    }

    /// The end of the last verified piece.
    pub fn checkpoint(&self) -> u64 {
        self.piece.as_ref().map_or(self.offset, |piece| piece.start)
    }

    /// The end of the bytes that have been read.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Does one read. Returns whether the file is verified to its end.
    pub fn step(&mut self) -> Result<bool, SnapshotError> {
        let mut bytes = vec![0; READ_BYTES.min(self.reader.pieces_end - self.offset) as usize];
        if read_full_at(&self.reader.file, &mut bytes, self.offset)? < bytes.len() {
            return Err(SnapshotError::Footer);
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            // The next read starts with a head that this one has only in part.
            if self.piece.is_none() && rest.len() < PIECE_HEAD_BYTES.min(bytes.len()) {
                return Ok(false);
            }
            let count = self.consume(rest)?;
            (rest, self.offset) = (&rest[count..], self.offset + count as u64);
        }
        let (footer, is_done) = (self.reader.footer(), self.offset == self.reader.pieces_end);
        assert!(!is_done || self.piece.is_none(), "the last piece's checksum was verified");
        if is_done && self.counts.is_some_and(|it| it != (footer.pieces, footer.records)) {
            return Err(SnapshotError::Count);
        }
        Ok(is_done)
    }

    /// Starts or continues a piece, and returns the number of bytes used.
    fn consume(&mut self, bytes: &[u8]) -> Result<usize, SnapshotError> {
        let Some(piece) = &mut self.piece else {
            let piece = self.begin_piece(bytes);
            self.piece = Some(piece.ok_or(SnapshotError::Piece { offset: self.offset })?);
            return Ok(CRC_BYTES);
        };
        let count = (piece.end - self.offset).min(bytes.len() as u64);
        piece.digest.update(&bytes[..count as usize]);
        if self.offset + count == piece.end {
            if (piece.digest.finalize() as u32).to_le_bytes() != piece.stored_crc {
                return Err(SnapshotError::Piece { offset: piece.start });
            }
            self.piece = None;
        }
        Ok(count as usize)
    }

    fn begin_piece(&mut self, bytes: &[u8]) -> Option<Piece> {
        let (head, len) = PieceHead::decode(bytes)?;
        let (start, stored_crc) = (self.offset, *bytes.first_chunk()?);
        let end = start + PIECE_HEAD_BYTES as u64 + u64::from(len);
        if let Some((pieces, records)) = &mut self.counts {
            *pieces += 1;
            *records += u64::from(head.records);
        }
        let digest = Box::new(Digest::new(CrcAlgorithm::Crc32Iscsi));
        let is_valid = end <= self.reader.pieces_end && self.reader.covers(head.lsn);
        is_valid.then_some(Piece { start, end, stored_crc, digest })
    }
}
