//! Segment files: their names, their header, and their in-memory metadata.
//!
//! `wal-<first frame, 20 digits>.log` holds frames. `spare-<segment number, 20 digits>.log` is a
//! preallocated or recycled file that will become the segment with that number. `*.cut` holds bytes
//! that a repair removed.

use thiserror::Error;
use trefoil_clock::{Hlc, Lsn, NodeId};

use crate::cursor::Cursor;
use crate::frame::{FrameMix, crc32c};
use crate::position::{ClusterId, FrameSeq, Identity, SegmentNo, Stream};
use crate::version::FormatVersion;

/// The size of a segment's header, and the offset of its first frame.
pub const SEGMENT_HEADER_BYTES: usize = 72;

const MAGIC: [u8; 8] = *b"TREFOILW";
const DIGITS: usize = 20;

/// The header at the start of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// The format version, which determines the effects that the segment may contain.
    pub version: FormatVersion,
    /// The node and cluster that own the log.
    pub identity: Identity,
    /// Its number, which every frame's checksum is mixed with.
    pub number: SegmentNo,
    /// Its first frame, also in its name.
    pub first_seq: FrameSeq,
    /// An HLC timestamp at or before its first record.
    pub created: Hlc,
}

/// The reason why a segment header could not be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum HeaderError {
    /// It is truncated, or has the wrong magic or checksum.
    #[error("the segment header is missing or damaged")]
    Damaged,
    /// It has a newer format version.
    #[error("the format version is {version}, this program reads versions 1 to {}", FormatVersion::NEWEST.0)]
    Version {
        /// The version found.
        version: u32,
    },
}

impl SegmentHeader {
    /// Encodes the header with its checksum.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&self.version.0.to_le_bytes());
        bytes[12..28].copy_from_slice(&self.identity.node.0.to_le_bytes());
        bytes[28..44].copy_from_slice(&self.identity.cluster.0.to_le_bytes());
        bytes[44..52].copy_from_slice(&self.number.0.to_le_bytes());
        bytes[52..60].copy_from_slice(&self.first_seq.0.to_le_bytes());
        bytes[60..68].copy_from_slice(&self.created.0.to_le_bytes());
        let crc = crc32c(&bytes[..68]);
        bytes[68..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// The salt for the checksums of the segment's frames.
    #[must_use]
    pub fn mix(&self) -> FrameMix {
        FrameMix::new(self.identity, self.number)
    }

    /// Decodes the header at the start of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<SegmentHeader, HeaderError> {
        let covered = bytes.get(..68).ok_or(HeaderError::Damaged)?;
        SegmentHeader::parse(bytes, crc32c(covered)).unwrap_or(Err(HeaderError::Damaged))
    }

    fn parse(bytes: &[u8], crc: u32) -> Option<Result<SegmentHeader, HeaderError>> {
        let mut cursor = Cursor::new(bytes);
        if cursor.take(MAGIC.len())? != MAGIC {
            return None;
        }
        let version = cursor.u32()?;
        let header = SegmentHeader {
            version: FormatVersion(version),
            identity: Identity { node: NodeId(cursor.u128()?), cluster: ClusterId(cursor.u128()?) },
            number: SegmentNo(cursor.u64()?),
            first_seq: FrameSeq(cursor.u64()?),
            created: Hlc(cursor.u64()?),
        };
        if cursor.u32()? != crc {
            return None;
        }
        // Check the version after the CRC, so that a flipped bit is not mistaken for a newer one.
        let is_known = header.version.is_known();
        Some(if is_known { Ok(header) } else { Err(HeaderError::Version { version }) })
    }
}

/// The LSNs of one stream in one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LsnRange {
    /// The stream.
    pub stream: Stream,
    /// The lowest LSN.
    pub first: Lsn,
    /// The highest LSN.
    pub last: Lsn,
}

/// Identifies a frame, so that a segment can be told from another version of it without a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameTag {
    /// The frame's byte offset in its segment.
    pub offset: u64,
    /// Its first bytes, which are its checksum.
    pub checksum: [u8; 4],
}

impl FrameTag {
    pub(crate) fn of(offset: u64, frame: &[u8]) -> Option<FrameTag> {
        Some(FrameTag { offset, checksum: *frame.first_chunk()? })
    }
}

/// A segment's metadata, which is kept in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentInfo {
    /// Its number.
    pub number: SegmentNo,
    /// Its first frame.
    pub first_seq: FrameSeq,
    /// Its last frame; one before `first_seq` while it is empty.
    pub last_seq: FrameSeq,
    /// The tag of that frame.
    pub last_tag: Option<FrameTag>,
    /// Bytes in use: header and frames.
    pub bytes: u64,
    /// The LSN range of each stream in the segment, sorted by stream.
    pub ranges: Vec<LsnRange>,
}

impl SegmentInfo {
    pub(crate) fn empty(number: SegmentNo, first_seq: FrameSeq) -> SegmentInfo {
        let last_seq = FrameSeq(first_seq.0.saturating_sub(1));
        SegmentInfo {
            number,
            first_seq,
            last_seq,
            last_tag: None,
            bytes: SEGMENT_HEADER_BYTES as u64,
            ranges: Vec::new(),
        }
    }

    /// Its file's name.
    #[must_use]
    pub fn name(&self) -> String {
        segment_name(self.first_seq)
    }

    /// The LSN range of `stream` in this segment, if it has any records of it.
    #[must_use]
    pub fn range(&self, stream: Stream) -> Option<LsnRange> {
        let found = self.ranges.binary_search_by_key(&stream, |range| range.stream);
        found.ok().map(|at| self.ranges[at])
    }

    pub(crate) fn note_run(&mut self, stream: Stream, first: Lsn, last: Lsn) {
        match self.ranges.binary_search_by_key(&stream, |range| range.stream) {
            Ok(at) => {
                let range = &mut self.ranges[at];
                (range.first, range.last) = (range.first.min(first), range.last.max(last));
            }
            Err(at) => self.ranges.insert(at, LsnRange { stream, first, last }),
        }
    }
}

/// The name of the segment whose first frame is `first_seq`.
#[must_use]
pub fn segment_name(first_seq: FrameSeq) -> String {
    format!("wal-{:020}.log", first_seq.0)
}

/// The name of the file that will become segment `number`.
pub(crate) fn spare_name(number: SegmentNo) -> String {
    format!("spare-{:020}.log", number.0)
}

/// Returns the first frame from a segment's file name, or `None` for any other name.
#[must_use]
pub fn parse_segment_name(name: &str) -> Option<FrameSeq> {
    digits_between(name, "wal-", ".log").map(FrameSeq)
}

pub(crate) fn parse_spare_name(name: &str) -> Option<SegmentNo> {
    digits_between(name, "spare-", ".log").map(SegmentNo)
}

/// The number in `<prefix><20 digits><suffix>`.
pub(crate) fn digits_between(name: &str, prefix: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
    let all_digits = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    all_digits.then(|| digits.parse().ok())?
}

/// Splits `name` into a leading 20-digit number and the rest.
pub(crate) fn digits_at_start(name: &str) -> Option<(u64, &str)> {
    let (digits, rest) = name.split_at_checked(DIGITS)?;
    let all_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    Some((all_digits.then(|| digits.parse().ok())??, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_malformed_ones_are_rejected() {
        assert_eq!(parse_segment_name(&segment_name(FrameSeq(42))), Some(FrameSeq(42)));
        assert_eq!(parse_spare_name(&spare_name(SegmentNo(7))), Some(SegmentNo(7)));
        for name in ["wal-1.log", "wal-+0000000000000000042.log", "wal-99999999999999999999.log"] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }
}
