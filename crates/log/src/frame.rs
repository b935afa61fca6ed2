//! Frames, the atomic unit of the log. After a crash, a frame is either complete or absent.
//!
//! `crc u32 | len u32 | kind u8 | seq u64 | durable u64 | body (len bytes)`, little-endian. The
//! checksum is CRC-32C over everything after it, mixed with the writer's identity and the segment
//! number. `durable` is the last frame known to be synced when this one was written. It lets
//! recovery tell corruption (a later frame records that the bad frame was synced) from a torn tail
//! (none does). See docs/formats/log.md.
//!
//! Invariants:
//! * `durable < seq`, and the sequence numbers in a segment are consecutive.
//! * A checksum computed for one segment number is invalid for all nearby numbers. A client's value
//!   that contains a frame, from a copy of this log or from another node's log, is therefore never
//!   mistaken for a real frame.

use crate::cursor::Cursor;
use crate::frame_kind::FrameKind;
use crate::note::Note;
use crate::position::{FrameSeq, Identity, SegmentNo};
use crate::run::{Run, RunHeader};

/// The size of a frame's header.
pub const FRAME_HEADER_BYTES: usize = 25;

/// The maximum size of a body in bytes.
pub const FRAME_BODY_MAX: u64 = u32::MAX as u64;

const CRC_BYTES: usize = 4;

/// The number of bytes before a run's payload: its header and the payload's length.
pub(crate) const RUN_PREFIX_BYTES: usize = RunHeader::BYTES + 4;

/// A frame's header without the checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    /// The body's size in bytes.
    pub len: u32,
    /// The type of the body.
    pub kind: FrameKind,
    /// The frame's sequence number.
    pub seq: FrameSeq,
    /// The last frame that was known to be synced when this one was written.
    pub durable: FrameSeq,
}

impl FrameHeader {
    /// Encodes the header, with a checksum that covers the concatenated parts of `body`.
    pub(crate) fn seal(&self, mix: FrameMix, body: &[&[u8]]) -> [u8; FRAME_HEADER_BYTES] {
        assert!(self.durable < self.seq, "a frame reports only earlier frames as durable");
        let body_bytes: usize = body.iter().map(|part| part.len()).sum();
        assert_eq!(body_bytes, self.len as usize, "a frame's header has the length of its body");
        let mut bytes = [0; FRAME_HEADER_BYTES];
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8] = self.kind as u8;
        bytes[9..17].copy_from_slice(&self.seq.0.to_le_bytes());
        bytes[17..25].copy_from_slice(&self.durable.0.to_le_bytes());
        let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        digest.update(&bytes[CRC_BYTES..]);
        for part in body {
            digest.update(part);
        }
        let crc = digest.finalize() as u32 ^ mix.0;
        bytes[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the header at the start of `bytes` without verifying the checksum. Returns `None` if
    /// it is truncated or invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<FrameHeader> {
        let mut cursor = Cursor::new(bytes);
        cursor.u32()?;
        let len = cursor.u32()?;
        let kind = FrameKind::from_byte(cursor.u8()?)?;
        let (seq, durable) = (FrameSeq(cursor.u64()?), FrameSeq(cursor.u64()?));
        (durable < seq).then_some(FrameHeader { len, kind, seq, durable })
    }

    /// Reads the sequence number field, even if the rest of the header is invalid.
    pub(crate) fn numbered(bytes: &[u8; FRAME_HEADER_BYTES]) -> Option<FrameSeq> {
        bytes.get(SEQ).and_then(|seq| seq.try_into().ok()).map(u64::from_le_bytes).map(FrameSeq)
    }

    /// Replaces the sequence number in a copy of `bytes`. Returns the decoded header and the copy.
    pub(crate) fn renumbered(
        bytes: &[u8; FRAME_HEADER_BYTES],
        seq: FrameSeq,
    ) -> Option<(FrameHeader, [u8; FRAME_HEADER_BYTES])> {
        let mut bytes = *bytes;
        bytes[SEQ].copy_from_slice(&seq.0.to_le_bytes());
        FrameHeader::decode(&bytes).map(|header| (header, bytes))
    }

    /// The frame's size, including its header.
    #[must_use]
    pub fn frame_bytes(&self) -> u64 {
        FRAME_HEADER_BYTES as u64 + u64::from(self.len)
    }
}

/// The salt that is XORed into the checksums of a segment's frames. It is derived from the writer's
/// identity and the segment number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameMix(u32);

impl FrameMix {
    /// The mix of one segment of one node.
    #[must_use]
    pub fn new(identity: Identity, segment: SegmentNo) -> FrameMix {
        FrameMix(identity_mix(identity) ^ (segment.0 as u32).wrapping_mul(MIX))
    }

    /// Returns the only mix under which the checksum is valid. `frame` must be exactly one frame.
    pub(crate) fn of_frame(frame: &[u8]) -> Option<FrameMix> {
        let (stored, covered) = frame.split_first_chunk::<CRC_BYTES>()?;
        Some(FrameMix(u32::from_le_bytes(*stored) ^ crc32c(covered)))
    }

    /// Recovers the lower 32 bits of the segment number, given the writer's identity.
    pub(crate) fn segment(self, identity: Identity) -> u32 {
        (self.0 ^ identity_mix(identity)).wrapping_mul(UNMIX)
    }
}

/// Whether the checksum of `frame` is valid under `mix`. `frame` must be exactly one frame.
#[must_use]
pub fn checksum_holds(frame: &[u8], mix: FrameMix) -> bool {
    FrameMix::of_frame(frame) == Some(mix)
}

/// CRC-32C (Castagnoli).
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// The position of the sequence number in a header.
const SEQ: std::ops::Range<usize> = 9..17;

/// Multiplication by an odd factor is a bijection modulo 2^32, so segment numbers less than 2^32
/// apart never share a mix.
const MIX: u32 = 0x9e37_79b1;
const UNMIX: u32 = 0x0e8b_2f51;

fn identity_mix(identity: Identity) -> u32 {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(&identity.node.0.to_le_bytes());
    bytes[16..].copy_from_slice(&identity.cluster.0.to_le_bytes());
    crc32c(&bytes)
}

/// A frame's decoded body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FrameBody<'a> {
    /// Records.
    Runs(Runs<'a>),
    /// Metadata about the log itself.
    Note(Note),
}

impl<'a> FrameBody<'a> {
    /// Decodes a body. Returns `None` if it is malformed for `kind`, which is possible even with a
    /// valid checksum.
    #[must_use]
    pub fn decode(kind: FrameKind, body: &'a [u8]) -> Option<FrameBody<'a>> {
        match kind {
            FrameKind::Runs => Runs::decode(body).map(FrameBody::Runs),
            _ => Note::decode(kind, body).map(FrameBody::Note),
        }
    }
}

/// The runs of a frame. Their headers and lengths have been checked, their records have not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Runs<'a> {
    count: u32,
    encoded: &'a [u8],
}

impl<'a> Runs<'a> {
    fn decode(body: &'a [u8]) -> Option<Runs<'a>> {
        let mut cursor = Cursor::new(body);
        let count = cursor.u32()?;
        let runs = Runs { count, encoded: cursor.rest() };
        for _ in 0..count {
            decode_run(&mut cursor)?;
        }
        (count > 0 && cursor.is_empty()).then_some(runs)
    }

    /// How many runs there are, at least 1.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Never true: a frame holds at least one run.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Iterates the runs in the order in which they were written.
    pub fn iter(&self) -> impl Iterator<Item = Run<'a>> + use<'a> {
        let mut cursor = Cursor::new(self.encoded);
        std::iter::from_fn(move || decode_run(&mut cursor))
    }
}

pub(crate) fn decode_run<'a>(cursor: &mut Cursor<'a>) -> Option<Run<'a>> {
    let header = RunHeader::decode(cursor)?;
    let payload_bytes = cursor.u32()?;
    Some(Run { header, payload: cursor.take(payload_bytes as usize)? })
}

/// A frame as read from the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// Its header.
    pub header: FrameHeader,
    /// The segment that contains it.
    pub segment: SegmentNo,
    /// Its byte offset in the segment's file.
    pub offset: u64,
    /// Its content.
    pub body: FrameBody<'a>,
}

/// Appends a run's header and the length of its payload.
pub(crate) fn put_run_prefix(run: &Run<'_>, out: &mut Vec<u8>) {
    run.header.encode(out);
    let payload_bytes =
        u32::try_from(run.payload.len()).expect("a body beyond the limit was refused");
    out.extend_from_slice(&payload_bytes.to_le_bytes());
}
