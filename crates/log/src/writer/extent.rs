//! The extent of the log, for concurrent readers: where the written bytes end, the first record
//! that can be streamed, and the log's size.

use trefoil_clock::Lsn;

use super::{Waypoints, Writer};
use crate::disk::Disk;
use crate::position::{FrameSeq, SegmentNo, Stream};
use crate::segment::{FrameTag, SegmentInfo};
use crate::voids::{Void, Voids};

/// The lower bound of the records that can be read from a stream as one linear history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamFloor {
    /// The first record that can be streamed, or the last record plus one if there is none.
    pub lsn: Lsn,
    /// The frame of the stream's newest Truncate note, or 0 if there is none. Only later frames are
    /// streamed.
    pub truncate_frame: FrameSeq,
    /// The oldest record that is in the log and not void. If it precedes a Truncate note, reading
    /// it needs [`WrittenEnd::branch_after`].
    pub oldest: Lsn,
}

/// The segments and truncations of a log at some moment.
#[derive(Clone, Debug, Default)]
pub struct LogLayout {
    /// The segments, oldest first. The last one may still grow.
    pub segments: Vec<SegmentInfo>,
    /// The Truncate notes in them.
    pub voids: Voids,
}

/// The end of the data that was handed to the operating system. Everything before it can be read
/// back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrittenEnd {
    /// The first frame of the last segment, which is also in the segment's name. If it is above
    /// `seq`, that segment is still empty and need not exist.
    pub segment: FrameSeq,
    /// That segment's number.
    pub number: SegmentNo,
    /// The byte offset at which the written data ends in that segment.
    pub bytes: u64,
    /// The last frame.
    pub seq: FrameSeq,
    /// The tag of the frame that ends at `bytes`.
    pub tag: Option<FrameTag>,
    /// The last record of the stream.
    pub lsn: Lsn,
    /// The lower bound of the stream's readable records.
    pub floor: StreamFloor,
    pub(crate) waypoints: Waypoints,
}

impl WrittenEnd {
    /// The part of the log that has the valid record following `after`. It lies between two
    /// Truncate notes, and ends before any record that they void. A reader must seek again when its
    /// `floor.truncate_frame` changes.
    #[must_use]
    pub fn branch_after(&self, voids: &Voids, stream: Stream, after: Lsn) -> WrittenEnd {
        if after.next() >= self.floor.lsn || after.next() < self.floor.oldest {
            return *self;
        }
        let is_written =
            |void: &&Void| void.stream == stream && void.seq <= self.floor.truncate_frame;
        let cuts = || voids.iter().filter(is_written);
        let before = cuts().filter(|void| void.lsn <= after).max_by_key(|void| void.seq);
        let (lsn, truncate_frame) =
            before.map_or((self.floor.oldest, FrameSeq::default()), |it| (it.lsn.next(), it.seq));
        let Some(next) = cuts().find(|void| void.seq > truncate_frame) else { return *self };
        WrittenEnd {
            seq: FrameSeq(next.seq.0 - 1),
            lsn: voids.end_of(stream, truncate_frame),
            floor: StreamFloor { lsn, truncate_frame, ..self.floor },
            waypoints: Waypoints::default(),
            ..*self
        }
    }
}

impl<D: Disk> Writer<D> {
    /// The current segments and truncations.
    pub fn layout(&self) -> LogLayout {
        LogLayout { segments: self.segments().cloned().collect(), voids: self.voids.clone() }
    }

    /// The end of the written log, for a [`crate::TailReader`] of `stream`. It only advances,
    /// except that a Truncate note moves `lsn` back.
    pub fn written_end(&self, stream: Stream) -> WrittenEnd {
        let seq = self.written;
        let (segment, number, bytes, tag) = match (&self.current, self.sealed.back()) {
            (Some(current), _) => (
                current.info.first_seq,
                current.info.number,
                current.written_bytes,
                current.written_tag,
            ),
            (None, Some(last)) => (last.first_seq, last.number, last.bytes, last.last_tag),
            (None, None) => (seq.next(), SegmentNo::default(), 0, None),
        };
        let (progress, floor) = (self.streams.get(stream), self.stream_floor(stream));
        let (lsn, waypoints) = (progress.written, progress.waypoints);
        WrittenEnd { segment, number, bytes, seq, tag, lsn, floor, waypoints }
    }

    /// The position from which `stream` can be streamed: after its newest truncation, and no
    /// earlier than its oldest retained record.
    pub fn stream_floor(&self, stream: Stream) -> StreamFloor {
        let first = self.segments().find_map(|segment| segment.range(stream));
        let end = self.streams.get(stream).appended.next();
        let first = first.map_or(end, |range| range.first);
        let Some(cut) = self.voids.newest(stream) else {
            return StreamFloor { lsn: first, truncate_frame: FrameSeq::default(), oldest: first };
        };
        // A note may have left the log with its segment, and not be forgotten yet.
        let first_seq = self.segments().next().map_or(self.appended.next(), |it| it.first_seq);
        let kept = self.voids.end_of(stream, FrameSeq(first_seq.0.saturating_sub(1)));
        let oldest = first.min(Lsn(kept.0.saturating_add(1)));
        StreamFloor { lsn: cut.lsn.next(), truncate_frame: cut.seq, oldest }
    }

    /// The total number of bytes in use in all segments.
    pub fn log_bytes(&self) -> u64 {
        self.segments().map(|segment| segment.bytes).sum()
    }
}
