//! Reads the frames of one segment, either in order from its start or by searching past a bad
//! frame.

use std::io;
use std::ops::Range;

use crate::disk::{DiskFile, read_full_at};
use crate::error::Fault;
use crate::frame::{FRAME_HEADER_BYTES, Frame, FrameBody, FrameHeader, FrameMix, checksum_holds};
use crate::is_media_error;
use crate::position::{FrameSeq, Identity, SegmentNo};
use crate::segment::{FrameTag, HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader};

const WINDOW_BYTES: usize = 256 << 10;

/// Enough for the header and the first frames of most segments.
const SMALL_READ_BYTES: usize = 4 << 10;

/// A read buffer over part of a file.
struct Window<F> {
    file: F,
    /// Where the segment starts in the file. All other offsets count from there.
    base: u64,
    /// The read limit: the file's length when it was opened, or the writer's position.
    end: u64,
    /// The read-ahead size.
    ahead_bytes: usize,
    bytes: Vec<u8>,
    /// The offset at which `bytes` starts.
    start: u64,
}

impl<F: DiskFile> Window<F> {
    fn open(file: F) -> io::Result<Window<F>> {
        let end = file.size()?;
        Ok(Window { file, base: 0, end, ahead_bytes: WINDOW_BYTES, bytes: Vec::new(), start: 0 })
    }

    /// Loads `count` bytes at `offset` unless they are buffered, and returns their range in
    /// `bytes`. Returns `None` if they extend past the end.
    fn load(&mut self, offset: u64, count: usize) -> io::Result<Option<Range<usize>>> {
        if offset.checked_add(count as u64).is_none_or(|end| end > self.end) {
            return Ok(None);
        }
        let buffered = self.start..self.start + self.bytes.len() as u64;
        if offset < buffered.start || offset + count as u64 > buffered.end {
            let wanted = (self.ahead_bytes.max(count) as u64).min(self.end - offset) as usize;
            // A frame of hundreds of megabytes should not keep its memory for the rest of the scan.
            if self.bytes.capacity() > 2 * WINDOW_BYTES.max(wanted) {
                self.bytes = Vec::new();
            }
            self.bytes.resize(wanted, 0);
            let read = read_full_at(&self.file, &mut self.bytes, self.base + offset);
            let filled = match read.inspect_err(|_| self.bytes.clear()) {
                // The bad sector may be in the unused space after the last frame.
                Err(error) if wanted > count && is_media_error(&error) => {
                    self.ahead_bytes = wanted / 2;
                    return self.load(offset, count);
                }
                read => read?,
            };
            self.bytes.truncate(filled);
            self.start = offset;
            if filled < count {
                return Ok(None);
            }
        }
        let at = (offset - self.start) as usize;
        Ok(Some(at..at + count))
    }
}

/// Reads one segment's frames in order.
pub(crate) struct SegmentScan<F> {
    window: Window<F>,
    header: SegmentHeader,
    mix: FrameMix,
    /// Where the current frame starts, or where the next one is expected.
    offset: u64,
    expected: FrameSeq,
    /// The current frame, and its range in the window.
    found: Option<(FrameHeader, Range<usize>)>,
}

impl<F: DiskFile> SegmentScan<F> {
    pub(crate) fn open(file: F) -> io::Result<Result<SegmentScan<F>, HeaderError>> {
        SegmentScan::start(Window::open(file)?)
    }

    /// A scan of a segment that is a part of a larger file.
    pub(crate) fn within(
        file: F,
        place: Range<u64>,
    ) -> io::Result<Result<SegmentScan<F>, HeaderError>> {
        let (base, end) = (place.start, place.end - place.start);
        SegmentScan::start(Window { base, end, ..Window::open(file)? })
    }

    /// Starts a scan of a segment that is still being written, or of which little may be needed.
    /// Until [`SegmentScan::read_to`] is called, it uses small reads and stops at `end`.
    pub(crate) fn open_bounded(
        file: F,
        end: u64,
    ) -> io::Result<Result<SegmentScan<F>, HeaderError>> {
        SegmentScan::start(Window {
            file,
            base: 0,
            end,
            ahead_bytes: SMALL_READ_BYTES,
            bytes: Vec::new(),
            start: 0,
        })
    }

    fn start(mut window: Window<F>) -> io::Result<Result<SegmentScan<F>, HeaderError>> {
        let Some(range) = window.load(0, SEGMENT_HEADER_BYTES)? else {
            return Ok(Err(HeaderError::Damaged));
        };
        Ok(SegmentHeader::decode(&window.bytes[range]).map(|header| SegmentScan {
            window,
            header,
            mix: header.mix(),
            offset: SEGMENT_HEADER_BYTES as u64,
            expected: header.first_seq,
            found: None,
        }))
    }

    /// Moves the read limit to `end` and switches to large reads. The buffer stays valid, because
    /// it has only bytes from before the old limit.
    pub(crate) fn read_to(&mut self, end: u64) {
        self.window.end = end;
        self.window.ahead_bytes = WINDOW_BYTES;
    }

    /// Calls [`SegmentScan::read_to`] with the file's length, for a segment that is no longer
    /// written.
    pub(crate) fn read_to_file_end(&mut self) -> io::Result<()> {
        self.read_to(self.window.file.size()?);
        Ok(())
    }

    /// Continues at an offset where frame `expected` is known to start.
    pub(crate) fn skip_to(&mut self, offset: u64, expected: FrameSeq) {
        (self.offset, self.expected, self.found) = (offset, expected, None);
    }

    pub(crate) fn number(&self) -> SegmentNo {
        self.header.number
    }

    pub(crate) fn first_seq(&self) -> FrameSeq {
        self.header.first_seq
    }

    pub(crate) fn identity(&self) -> Identity {
        self.header.identity
    }

    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// The offset after the current frame.
    pub(crate) fn frame_end(&self) -> u64 {
        self.offset + self.found.as_ref().map_or(0, |(header, _)| header.frame_bytes())
    }

    /// Moves to the next frame, or returns the reason why there is none.
    pub(crate) fn advance(&mut self) -> io::Result<Result<(), Fault>> {
        if let Some((header, _)) = self.found.take() {
            self.offset += header.frame_bytes();
            self.expected = self.expected.next();
        }
        let Some(range) = self.window.load(self.offset, FRAME_HEADER_BYTES)? else {
            return Ok(Err(Fault::Absent));
        };
        let header = match FrameHeader::decode(&self.window.bytes[range]) {
            Some(header) if header.seq == self.expected => header,
            _ => return Ok(Err(Fault::Absent)),
        };
        let frame_bytes = FRAME_HEADER_BYTES + header.len as usize;
        let Some(range) = self.window.load(self.offset, frame_bytes)? else {
            return Ok(Err(Fault::Length));
        };
        if !checksum_holds(&self.window.bytes[range.clone()], self.mix) {
            return Ok(Err(Fault::Checksum));
        }
        self.found = Some((header, range));
        Ok(Ok(()))
    }

    /// Frees the memory of a large frame that is no longer needed. The next frame may be long in
    /// coming.
    pub(crate) fn release_frame(&mut self) {
        if self.window.bytes.len() > 2 * WINDOW_BYTES {
            self.window.bytes = Vec::new();
        }
    }

    /// The current frame, or `None` if its body cannot be decoded.
    pub(crate) fn frame(&self) -> Option<Frame<'_>> {
        let (header, range) = self.found.as_ref()?;
        let body = self.window.bytes.get(range.start + FRAME_HEADER_BYTES..range.end)?;
        let body = FrameBody::decode(header.kind, body)?;
        Some(Frame { header: *header, segment: self.header.number, offset: self.offset, body })
    }

    /// The tag of that frame.
    pub(crate) fn tag(&self) -> Option<FrameTag> {
        FrameTag::of(self.offset, self.window.bytes.get(self.found.as_ref()?.1.clone())?)
    }
}

/// Searches at every byte from `offset` on, and calls `found` for each frame that is valid under
/// `mix` and whose sequence number is at least `from_seq`. Returns the end offset of the last one.
pub(crate) fn find_frames<F: DiskFile>(
    file: F,
    mix: FrameMix,
    mut offset: u64,
    from_seq: FrameSeq,
    mut found: impl FnMut(u64, &FrameHeader, &[u8]),
) -> io::Result<Option<u64>> {
    let mut window = Window::open(file)?;
    let mut last_end = None;
    while let Some((at, header, range)) = window.find_candidate(offset, from_seq)? {
        let frame = &window.bytes[range];
        if checksum_holds(frame, mix) {
            found(at, &header, &frame[FRAME_HEADER_BYTES..]);
            offset = at + header.frame_bytes();
            last_end = Some(offset);
        } else {
            offset = at + 1;
        }
    }
    Ok(last_end)
}

/// Recovers the number of a segment of `identity` whose header is damaged. Returns a number, from
/// `lowest` up, under which the checksum of some frame is valid, and that frame's offset.
pub(crate) fn find_number<F: DiskFile>(
    file: F,
    identity: Identity,
    lowest: SegmentNo,
    from_seq: FrameSeq,
) -> io::Result<Option<(SegmentNo, u64)>> {
    /// Numbers are skipped when a spare is dropped, but never many in a row.
    const NUMBERS_TRIED: u32 = 1024;
    let mut window = Window::open(file)?;
    let mut offset = SEGMENT_HEADER_BYTES as u64;
    while let Some((at, _, range)) = window.find_candidate(offset, from_seq)? {
        let low = FrameMix::of_frame(&window.bytes[range]).map(|mix| mix.segment(identity));
        let above = low.map(|low| low.wrapping_sub(lowest.0 as u32));
        if let Some(above) = above.filter(|above| *above < NUMBERS_TRIED) {
            return Ok(Some((SegmentNo(lowest.0 + u64::from(above)), at)));
        }
        offset = at + 1;
    }
    Ok(None)
}

/// Recovers the mix of a segment whose header is damaged and whose owner is unknown. Returns the
/// mix under which two consecutive frames have valid checksums, and the offset of the first one.
pub(crate) fn find_mix<F: DiskFile>(
    file: F,
    from_seq: FrameSeq,
) -> io::Result<Option<(FrameMix, u64)>> {
    let mut window = Window::open(file)?;
    let mut offset = SEGMENT_HEADER_BYTES as u64;
    while let Some((at, header, range)) = window.find_candidate(offset, from_seq)? {
        let mix = FrameMix::of_frame(&window.bytes[range]);
        let next = window.frame_at(at + header.frame_bytes(), header.seq.next())?;
        if let (Some(mix), Some(range)) = (mix, next)
            && checksum_holds(&window.bytes[range], mix)
        {
            return Ok(Some((mix, at)));
        }
        offset = at + 1;
    }
    Ok(None)
}

impl<F: DiskFile> Window<F> {
    /// Loads the frame at `offset` if its header has the sequence number `seq`. Does not verify the
    /// checksum.
    fn frame_at(&mut self, offset: u64, seq: FrameSeq) -> io::Result<Option<Range<usize>>> {
        let Some(range) = self.load(offset, FRAME_HEADER_BYTES)? else { return Ok(None) };
        match FrameHeader::decode(&self.bytes[range]) {
            Some(header) if header.seq == seq => {
                self.load(offset, FRAME_HEADER_BYTES + header.len as usize)
            }
            _ => Ok(None),
        }
    }

    /// Finds the first plausible, complete frame from `offset` on whose sequence number is at least
    /// `from_seq`. Returns its offset, its header and its range in `bytes`. Does not verify the
    /// checksum.
    fn find_candidate(
        &mut self,
        mut offset: u64,
        from_seq: FrameSeq,
    ) -> io::Result<Option<(u64, FrameHeader, Range<usize>)>> {
        while let Some(range) = self.load(offset, FRAME_HEADER_BYTES)? {
            let ahead = &self.bytes[range.start..];
            let Some((skip, header)) = plausible(ahead, from_seq) else {
                offset += (ahead.len() - FRAME_HEADER_BYTES + 1) as u64;
                continue;
            };
            offset += skip as u64;
            if let Some(range) = self.load(offset, FRAME_HEADER_BYTES + header.len as usize)? {
                return Ok(Some((offset, header, range)));
            }
            offset += 1;
        }
        Ok(None)
    }
}

/// Finds the first plausible frame header in `bytes` whose sequence number is at least `from_seq`.
fn plausible(bytes: &[u8], from_seq: FrameSeq) -> Option<(usize, FrameHeader)> {
    const KIND_AT: usize = 8;
    /// No real frame is this far ahead of the expected sequence number.
    const SEQ_AHEAD_MAX: u64 = 1 << 40;
    /// Most of a preallocated segment is zeros, which are skipped a block at a time.
    static ZEROS: [u8; 4096] = [0; 4096];
    let last_start = bytes.len().checked_sub(FRAME_HEADER_BYTES)?;
    let kinds = &bytes[KIND_AT..=KIND_AT + last_start];
    let blocks = kinds.chunks(ZEROS.len()).zip((0..).step_by(ZEROS.len()));
    let written = blocks.filter(|(block, _)| **block != ZEROS[..block.len()]);
    let starts = written.flat_map(|(block, first): (_, usize)| first..first + block.len());
    starts.filter(|&start| kinds[start] != 0).find_map(|start| {
        let header = FrameHeader::decode(&bytes[start..])?;
        let ahead = header.seq.0.checked_sub(from_seq.0)?;
        (ahead < SEQ_AHEAD_MAX).then_some((start, header))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_found_anywhere_among_zeros() {
        const LEN: usize = 3 * 4096;
        let mut header = [0; FRAME_HEADER_BYTES];
        // The kind, and the low byte of the frame number.
        header[8..10].fill(1);
        for start in (0..40).chain(4060..4130).chain([LEN - FRAME_HEADER_BYTES]) {
            let mut bytes = vec![0; LEN];
            bytes[start..start + FRAME_HEADER_BYTES].copy_from_slice(&header);
            assert_eq!(plausible(&bytes, FrameSeq(0)).map(|(found, _)| found), Some(start));
        }
        assert!(plausible(&[0; LEN], FrameSeq(0)).is_none());
    }
}
