//! The snapshot file format: a header, pieces and a footer. Numbers are little-endian, and
//! checksums are CRC-32C.

use trefoil_clock::{Epoch, Hlc, Lsn, NodeId, ShardId};

use crate::cursor::Cursor;
use crate::frame::crc32c;
use crate::note::EpochEntry;
use crate::position::{ClusterId, Identity};
use crate::version::FormatVersion;

const MAGIC: [u8; 8] = *b"TREFOILS";

/// The size of the header's fixed part: the magic, the version and the length of the rest.
pub(super) const HEADER_FIXED_BYTES: usize = 16;
const HEADER_BODY_BYTES: usize = 56;
const EPOCH_BYTES: usize = 32;
/// A header with over a million epochs is treated as corrupt.
const HEADER_REST_MAX: usize = HEADER_BODY_BYTES + 4 + (EPOCH_BYTES << 20);

/// The size of the head that precedes a piece's payload.
pub(super) const PIECE_HEAD_BYTES: usize = 42;
/// The size of the footer, which ends the file.
pub(super) const FOOTER_BYTES: usize = 37;

const TAG_PIECE: u8 = 1;
const TAG_FOOTER: u8 = 2;

/// The metadata at the start of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    /// The format version, which determines the effects that the snapshot may contain.
    pub version: FormatVersion,
    /// The node and cluster that own the snapshot.
    pub identity: Identity,
    /// The shard whose state it holds.
    pub shard: ShardId,
    /// Replay starts after this record. No piece is older.
    pub start_lsn: Lsn,
    /// The HLC timestamp at the snapshot's start.
    pub start_hlc: Hlc,
    /// The shard's epochs up to then, ascending.
    pub epochs: Vec<EpochEntry>,
}

/// The metadata that precedes a piece's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PieceHead {
    /// The store table that the piece belongs to.
    pub table: u8,
    /// First position of the range that the piece covers, in the store's order.
    pub lo: u64,
    /// End of that range, as the store defines it.
    pub hi: u64,
    /// The last record whose effects are in the piece.
    pub lsn: Lsn,
    /// Entries in the payload.
    pub records: u32,
    /// The payload's uncompressed size in bytes, which is its length if it is not compressed.
    pub raw_len: u32,
}

/// The log position at which a snapshot ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotEnd {
    /// The snapshot's data must not be served until this record is applied. No piece is newer.
    pub lsn: Lsn,
    /// The HLC timestamp at the snapshot's end.
    pub hlc: Hlc,
}

/// The metadata at the end of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotFooter {
    /// The log position at which the snapshot ends.
    pub end: SnapshotEnd,
    /// The number of pieces in the file.
    pub pieces: u64,
    /// The total number of entries in all pieces.
    pub records: u64,
}

impl SnapshotHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let rest = HEADER_BODY_BYTES + self.epochs.len() * EPOCH_BYTES + 4;
        let mut out = Vec::with_capacity(HEADER_FIXED_BYTES + rest);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.version.0.to_le_bytes());
        out.extend_from_slice(&(rest as u32).to_le_bytes());
        out.extend_from_slice(&self.identity.node.0.to_le_bytes());
        out.extend_from_slice(&self.identity.cluster.0.to_le_bytes());
        out.extend_from_slice(&self.shard.0.to_le_bytes());
        out.extend_from_slice(&self.start_lsn.0.to_le_bytes());
        out.extend_from_slice(&self.start_hlc.0.to_le_bytes());
        out.extend_from_slice(&(self.epochs.len() as u32).to_le_bytes());
        for entry in &self.epochs {
            out.extend_from_slice(&entry.epoch.0.to_le_bytes());
            out.extend_from_slice(&entry.leader.0.to_le_bytes());
            out.extend_from_slice(&entry.first_lsn.0.to_le_bytes());
        }
        let crc = crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// Returns the length of the header after its fixed part, or `None` if `fixed` is not from a
    /// snapshot.
    pub(super) fn rest_len(fixed: &[u8]) -> Option<usize> {
        let mut cursor = Cursor::new(fixed);
        if cursor.take(MAGIC.len())? != MAGIC {
            return None;
        }
        let _version = cursor.u32()?;
        let rest = cursor.u32()? as usize;
        (HEADER_BODY_BYTES + 4..=HEADER_REST_MAX).contains(&rest).then_some(rest)
    }

    /// Decodes a header. `bytes` must be exactly the header. Returns `None` if it is damaged, and
    /// `Err` with the version if this release cannot read it.
    pub(super) fn decode(bytes: &[u8]) -> Option<Result<SnapshotHeader, u32>> {
        let (covered, crc) = bytes.split_last_chunk::<4>()?;
        if u32::from_le_bytes(*crc) != crc32c(covered) {
            return None;
        }
        // Check the version after the CRC, so that a flipped bit is not mistaken for a newer one.
        let version = FormatVersion(Cursor::new(covered.get(MAGIC.len()..)?).u32()?);
        if !version.is_known() {
            return Some(Err(version.0));
        }
        let mut cursor = Cursor::new(covered.get(HEADER_FIXED_BYTES..)?);
        let mut header = SnapshotHeader {
            version,
            identity: Identity { node: NodeId(cursor.u128()?), cluster: ClusterId(cursor.u128()?) },
            shard: ShardId(cursor.u32()?),
            start_lsn: Lsn(cursor.u64()?),
            start_hlc: Hlc(cursor.u64()?),
            epochs: Vec::new(),
        };
        for _ in 0..cursor.u32()? {
            let (epoch, leader) = (Epoch(cursor.u64()?), NodeId(cursor.u128()?));
            header.epochs.push(EpochEntry { epoch, leader, first_lsn: Lsn(cursor.u64()?) });
        }
        cursor.is_empty().then_some(Ok(header))
    }
}

impl PieceHead {
    /// Encodes the head, with a checksum that covers `payload`. Panics if the payload is 4 GiB or
    /// more.
    pub(super) fn seal(&self, payload: &[u8]) -> [u8; PIECE_HEAD_BYTES] {
        let len = u32::try_from(payload.len()).expect("a piece's payload is below 4 GiB");
        let mut bytes = [0; PIECE_HEAD_BYTES];
        bytes[4..8].copy_from_slice(&len.to_le_bytes());
        bytes[8] = TAG_PIECE;
        bytes[9] = self.table;
        bytes[10..18].copy_from_slice(&self.lo.to_le_bytes());
        bytes[18..26].copy_from_slice(&self.hi.to_le_bytes());
        bytes[26..34].copy_from_slice(&self.lsn.0.to_le_bytes());
        bytes[34..38].copy_from_slice(&self.records.to_le_bytes());
        bytes[38..42].copy_from_slice(&self.raw_len.to_le_bytes());
        let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        digest.update(&bytes[4..]);
        digest.update(payload);
        let crc = digest.finalize() as u32;
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the head at the start of `bytes` and the payload's length, without verifying the
    /// checksum.
    pub(super) fn decode(bytes: &[u8]) -> Option<(PieceHead, u32)> {
        let mut cursor = Cursor::new(bytes);
        cursor.u32()?;
        let len = cursor.u32()?;
        if cursor.u8()? != TAG_PIECE {
            return None;
        }
        let head = PieceHead {
            table: cursor.u8()?,
            lo: cursor.u64()?,
            hi: cursor.u64()?,
            lsn: Lsn(cursor.u64()?),
            records: cursor.u32()?,
            raw_len: cursor.u32()?,
        };
        Some((head, len))
    }

    /// Whether the checksum of `piece` is valid. `piece` must be exactly one piece.
    pub(super) fn checksum_holds(piece: &[u8]) -> bool {
        let Some((stored, covered)) = piece.split_first_chunk::<4>() else { return false };
        u32::from_le_bytes(*stored) == crc32c(covered)
    }
}

impl SnapshotFooter {
    pub(super) fn encode(&self) -> [u8; FOOTER_BYTES] {
        let mut bytes = [0; FOOTER_BYTES];
        bytes[4] = TAG_FOOTER;
        bytes[5..13].copy_from_slice(&self.end.lsn.0.to_le_bytes());
        bytes[13..21].copy_from_slice(&self.end.hlc.0.to_le_bytes());
        bytes[21..29].copy_from_slice(&self.pieces.to_le_bytes());
        bytes[29..37].copy_from_slice(&self.records.to_le_bytes());
        let crc = crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<SnapshotFooter> {
        let mut cursor = Cursor::new(bytes);
        let stored = cursor.u32()?;
        if stored != crc32c(cursor.rest()) || cursor.u8()? != TAG_FOOTER {
            return None;
        }
        let end = SnapshotEnd { lsn: Lsn(cursor.u64()?), hlc: Hlc(cursor.u64()?) };
        let footer = SnapshotFooter { end, pieces: cursor.u64()?, records: cursor.u64()? };
        cursor.is_empty().then_some(footer)
    }
}
