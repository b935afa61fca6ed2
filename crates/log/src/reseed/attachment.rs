//! Log segments that are sent after a snapshot, so that the receiver also has records from before
//! the snapshot's start.
//!
//! The transferred file is the snapshot, the segments' bytes, and a trailer that lists them. The
//! format is in docs/formats/snapshot.md.

use std::io;
use std::ops::Range;

use trefoil_clock::Lsn;

use crate::cursor::Cursor;
use crate::disk::{Disk, DiskFile, read_full_at};
use crate::frame::crc32c;
use crate::position::{FrameSeq, Stream};
use crate::segment::SegmentInfo;
use crate::voids::{Void, Voids};
use crate::writer::{LogLayout, WrittenEnd};

/// A plain snapshot ends with its number of entries, which is never this large.
const MAGIC: [u8; 8] = *b"TREFOILA";
/// The two counts, the CRC and the magic.
const FIXED_BYTES: u64 = 20;
/// Limits the memory that damaged counts can claim. Enough for half a million segments.
const TRAILER_BYTES_MAX: u64 = 4 << 20;

/// The bytes that a sender appends to a snapshot.
#[derive(Clone, Debug)]
pub struct Attachment {
    /// Each segment's name and used bytes.
    segments: Vec<(String, u64)>,
    trailer: Vec<u8>,
}

impl Attachment {
    /// Selects the segments with the records after `after` up to `start`, the snapshot's start.
    /// Returns `None` if the log has no such records. `layout` must not be older than `written`.
    #[must_use]
    pub fn select(
        layout: &LogLayout,
        written: &WrittenEnd,
        stream: Stream,
        (after, start): (Lsn, Lsn),
    ) -> Option<Attachment> {
        if after.next().max(written.floor.oldest) > start {
            return None;
        }
        let all: Vec<_> = layout.segments.iter().filter(|it| it.first_seq <= written.seq).collect();
        // The newest segment has grown since the layout was taken.
        let is_newest = |it: &SegmentInfo| it.first_seq == written.segment;
        let first = all
            .iter()
            .position(|it| is_newest(it) || it.range(stream).is_some_and(|it| it.last > after))?;
        // A newest segment without a range is needed only if no other one has the record `start`.
        let is_covered = all.iter().any(|it| {
            let valid_up_to = layout.voids.end_of(stream, it.first_seq);
            it.range(stream).is_some_and(|range| range.last.min(valid_up_to) >= start)
        });
        let last = all.iter().rposition(|it| {
            it.range(stream).map_or(is_newest(it) && !is_covered, |range| range.first <= start)
        })?;
        let bytes = |it: &SegmentInfo| if is_newest(it) { written.bytes } else { it.bytes };
        let segments: Vec<_> =
            all.get(first..=last)?.iter().map(|it| (it.name(), bytes(it))).collect();
        let voids: Vec<_> = layout.voids.iter().filter(|void| void.stream == stream).collect();

        let mut trailer = Vec::new();
        trailer.extend(segments.iter().flat_map(|(_, bytes)| bytes.to_le_bytes()));
        trailer.extend(voids.iter().flat_map(|it| [it.seq.0, it.lsn.0]).flat_map(u64::to_le_bytes));
        trailer.extend([segments.len() as u32, voids.len() as u32].map(u32::to_le_bytes).concat());
        trailer.extend(crc32c(&trailer).to_le_bytes());
        trailer.extend(MAGIC);
        (trailer.len() as u64 <= TRAILER_BYTES_MAX).then_some(Attachment { segments, trailer })
    }

    /// Its size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|(_, bytes)| bytes).sum::<u64>() + self.trailer.len() as u64
    }

    /// Reads from `offset` on, at most to the end of a segment, and returns the number of bytes.
    ///
    /// A segment that cannot be read is sent as zeros, so that the snapshot still arrives. The
    /// receiver then reports the missing records.
    pub fn read<D: Disk>(&self, disk: &D, buffer: &mut [u8], mut offset: u64) -> usize {
        for (name, bytes) in &self.segments {
            if offset < *bytes {
                let count = (bytes - offset).min(buffer.len() as u64) as usize;
                let buffer = &mut buffer[..count];
                let filled = disk.open(name).and_then(|file| read_full_at(&file, buffer, offset));
                buffer[filled.unwrap_or(0)..].fill(0);
                return count;
            }
            offset -= bytes;
        }
        let rest = self.trailer.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        count
    }
}

/// The parts of a received file that has an attachment.
pub(super) struct Attached {
    pub(super) snapshot_bytes: u64,
    /// Where each segment is in the file.
    pub(super) segments: Vec<Range<u64>>,
    /// The truncations of the sender's log.
    pub(super) voids: Voids,
}

impl Attached {
    /// Returns `None` if the file does not end with a valid trailer.
    pub(super) fn find(file: &impl DiskFile, stream: Stream) -> io::Result<Option<Attached>> {
        let size = file.size()?;
        let read_last = |count: u64| -> io::Result<Vec<u8>> {
            let mut bytes = vec![0; count.min(size) as usize];
            read_full_at(file, &mut bytes, size.saturating_sub(count))?;
            Ok(bytes)
        };
        let Some(counts) = Counts::decode(&read_last(FIXED_BYTES)?) else { return Ok(None) };
        let trailer_bytes = 8 * counts.segments + 16 * counts.voids + FIXED_BYTES;
        let end = size.checked_sub(trailer_bytes).filter(|_| trailer_bytes <= TRAILER_BYTES_MAX);
        let Some(end) = end else { return Ok(None) };
        Ok(Attached::decode(&read_last(trailer_bytes)?, counts, end, stream))
    }

    /// `end` is the trailer's offset in the file.
    fn decode(trailer: &[u8], counts: Counts, end: u64, stream: Stream) -> Option<Attached> {
        let (covered, crc) = trailer.strip_suffix(&MAGIC)?.split_last_chunk()?;
        if u32::from_le_bytes(*crc) != crc32c(covered) {
            return None;
        }
        let mut cursor = Cursor::new(covered);
        let sizes: Vec<u64> = (0..counts.segments).map(|_| cursor.u64()).collect::<Option<_>>()?;
        let snapshot_bytes = sizes.iter().try_fold(end, |end, size| end.checked_sub(*size))?;
        let mut at = snapshot_bytes;
        let place = |size: &u64| {
            at += size;
            at - size..at
        };
        let segments = sizes.iter().map(place).collect();
        let mut voids = Voids::default();
        for _ in 0..counts.voids {
            let (seq, lsn) = (FrameSeq(cursor.u64()?), Lsn(cursor.u64()?));
            if voids.newest(stream).is_some_and(|before| before.seq >= seq) {
                return None;
            }
            voids.push(Void { stream, seq, lsn });
        }
        Some(Attached { snapshot_bytes, segments, voids })
    }
}

/// The numbers of segments and of truncations in a trailer.
#[derive(Clone, Copy)]
struct Counts {
    segments: u64,
    voids: u64,
}

impl Counts {
    /// Returns `None` unless these are the last bytes of a trailer.
    fn decode(fixed: &[u8]) -> Option<Counts> {
        let mut cursor = Cursor::new(fixed.strip_suffix(&MAGIC)?);
        Some(Counts { segments: cursor.u32()?.into(), voids: cursor.u32()?.into() })
    }
}
