//! Appends frames to the log. A single thread drives the writer: it appends the workers' runs,
//! writes once per batch, and syncs as the fsync policy requires.
//!
//! Frames are encoded into one buffer, which is the only time that a payload is copied, and reach
//! the file in one write. Frames of 256 KiB or more bypass the buffer. After every restart, the
//! first frame starts a new segment, so the writer never appends to a segment that survived a
//! crash.
//!
//! Invariants:
//! * A frame is accepted completely or not at all. Accepted frames are written in order, exactly
//!   once.
//! * `durable <= written <= appended`, for frames and per stream.
//! * A failed or short write leaves no gap: the next attempt writes the same bytes at the same
//!   offset.
//! * Each segment starts with the frame after the previous segment's last one.
//! * After a failed sync, no frame is written and no sync is started.

mod cut;
mod discard;
mod extent;
mod growth;
mod marking;
mod retain;
mod rotate;
mod spares;
mod streams;
mod sync;
mod upkeep;
mod waypoint;

use std::collections::VecDeque;
use std::sync::Arc;

use trefoil_clock::{Epoch, Hlc, Lsn};

pub use self::extent::{LogLayout, StreamFloor, WrittenEnd};
use self::marking::Marker;
pub use self::retain::Retained;
use self::rotate::Current;
pub use self::spares::Prepared;
use self::spares::SparePool;
use self::streams::StreamTable;
pub use self::sync::{SyncDone, SyncTicket};
pub use self::upkeep::{Upkeep, UpkeepDone};
use self::waypoint::Place;
pub(crate) use self::waypoint::Waypoints;
use crate::disk::{Disk, write_all_at};
use crate::end_mark::BootId;
use crate::error::WriteError;
use crate::frame::{
    FRAME_BODY_MAX, FRAME_HEADER_BYTES, FrameHeader, FrameMix, RUN_PREFIX_BYTES, put_run_prefix,
};
use crate::frame_kind::FrameKind;
use crate::note::Note;
use crate::position::{FrameSeq, Identity, SegmentNo, Stream};
use crate::recover::LogEnd;
use crate::run::Run;
use crate::segment::{FrameTag, SegmentInfo};
use crate::version::FormatVersion;
use crate::voids::{Void, Voids};

/// Frames of at least this size are written without being copied.
const DIRECT_BYTES: u64 = 256 * 1024;

const RUN_COUNT_BYTES: usize = 4;

/// The number of waypoints (positions where a reader can start) per full segment, at the middle one
/// of their three spacings. Only the newest few are kept.
const WAYPOINTS: u64 = 64;

/// How the blocks of a new segment are allocated.
///
/// Measured with writes of 300 and 5000 bytes, each followed by fdatasync (ext4 on a virtual disk,
/// medians of three rounds of 400): a sync takes 107 to 131 us on previously written blocks
/// (zero-filled or recycled), 86 to 187 us on blocks that are only allocated, and 129 to 178 us
/// when the file grows. Previously written blocks gain nothing while a write stays within one
/// block. Once it reaches the next block they are 1.2 to 1.7 times as fast, because the file system
/// need not journal that the block has become valid. Recycled segments get that benefit for free.
/// Writing with RWF_DSYNC instead of write and fdatasync made no measurable difference.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Allocate {
    /// Reserves blocks without writing them. This is cheap, and suits `everysec` and `no`.
    #[default]
    Fallocate,
    /// Writes zeros ahead of time, in slices while the log is idle. Syncs are faster, which suits
    /// `always`.
    ZeroFill,
}

/// Settings for a log's segments and write buffer.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// The size of a segment. A larger frame gets a segment of its own size.
    pub segment_bytes: u64,
    /// The initial size of a segment while little has been written. It grows to `segment_bytes`.
    pub first_bytes: u64,
    /// How segments are preallocated.
    pub allocate: Allocate,
    /// The maximum number of retired segments that are kept for reuse.
    pub recycled_max: usize,
    /// The number of buffered bytes at which an append first writes the buffer.
    pub buffer_bytes: usize,
    /// The current boot, for a node. Offline tools have none, and keep no end mark.
    pub boot: Option<BootId>,
}

impl Default for WriterOptions {
    fn default() -> WriterOptions {
        WriterOptions {
            segment_bytes: 64 << 20,
            first_bytes: 4 << 20,
            allocate: Allocate::default(),
            recycled_max: 2,
            buffer_bytes: 256 << 10,
            boot: None,
        }
    }
}

/// Appends frames to the log, and manages its segment files.
pub struct Writer<D: Disk> {
    disk: D,
    identity: Identity,
    options: WriterOptions,
    version: FormatVersion,
    /// The segment being written; `None` before the first frame.
    current: Option<Current<D::File>>,
    /// Accepted bytes that are not written yet; they belong at `current.written_bytes`.
    buffer: Vec<u8>,
    /// Segments before the current one, oldest first.
    sealed: VecDeque<SegmentInfo>,
    /// The files of sealed segments that still have unsynced frames.
    unsynced: Vec<Arc<D::File>>,
    spares: SparePool<D>,
    /// Whether an earlier segment showed that the log is [busy](Writer::is_busy).
    was_busy: bool,
    appended: FrameSeq,
    written: FrameSeq,
    durable: FrameSeq,
    streams: StreamTable,
    /// The Truncate notes that are still in the log.
    voids: Voids,
    /// The HLC timestamp for the next segment's header.
    last_hlc: Hlc,
    highest_epoch: Epoch,
    marker: Option<Marker<D::File>>,
    /// Whether the current segment's name may not be durable yet.
    name_unsynced: bool,
    sync_running: bool,
    stopped: bool,
}

impl<D: Disk> Writer<D> {
    /// Continues the log where recovery found its end. Creates nothing before the first frame.
    ///
    /// # Panics
    /// If the segments of `end` are not consecutive, or do not end with its last frame.
    pub fn open(
        disk: D,
        identity: Identity,
        end: LogEnd,
        options: WriterOptions,
    ) -> Result<Writer<D>, WriteError> {
        end.validate();
        let next_segment = end.next_segment.max(SegmentNo(1));
        let spares = SparePool::clear(disk.clone(), next_segment)?;
        Ok(Writer {
            disk,
            identity,
            was_busy: options.first_bytes >= options.segment_bytes,
            options,
            version: FormatVersion::V2,
            current: None,
            buffer: Vec::new(),
            sealed: end.segments.into(),
            unsynced: Vec::new(),
            spares,
            appended: end.last_seq,
            written: end.last_seq,
            durable: end.last_seq,
            streams: StreamTable::starting_at(&end.positions),
            voids: end.voids,
            last_hlc: end.last_hlc,
            highest_epoch: Epoch::default(),
            marker: None,
            name_unsynced: false,
            sync_running: false,
            stopped: false,
        })
    }

    /// Accepts the runs as one frame, so that they survive a crash together or not at all.
    ///
    /// # Errors
    /// The frame was not accepted, and the call can be repeated.
    /// # Panics
    /// If the runs do not continue their streams without a gap.
    pub fn append_runs(&mut self, runs: &[Run<'_>]) -> Result<FrameSeq, WriteError> {
        assert!(!runs.is_empty(), "a frame holds at least one run");
        self.streams.assert_consecutive(runs);
        let payload: u64 = runs.iter().map(|run| run.payload.len() as u64).sum();
        let body_bytes = (RUN_COUNT_BYTES + runs.len() * RUN_PREFIX_BYTES) as u64 + payload;
        self.admit(body_bytes)?;
        let header = self.next_header(FrameKind::Runs, body_bytes);
        if header.frame_bytes() >= DIRECT_BYTES {
            self.write_direct(&header, runs)?;
        } else {
            self.buffer_frame(&header, |out| {
                out.extend_from_slice(&(runs.len() as u32).to_le_bytes());
                for run in runs {
                    put_run_prefix(run, out);
                    out.extend_from_slice(run.payload);
                }
            });
        }
        self.appended = header.seq;
        let current = self.current.as_mut().expect("a frame was admitted to a segment");
        current.info.last_seq = header.seq;
        for run in runs {
            current.info.note_run(run.header.stream(), run.header.base_lsn, run.header.last_lsn());
            self.streams.append(run.header.stream(), run.header.last_lsn());
            self.last_hlc = self.last_hlc.max(run.header.base_hlc);
            self.highest_epoch = self.highest_epoch.max(run.header.epoch);
        }
        if header.frame_bytes() >= DIRECT_BYTES {
            self.mark_written();
        }
        self.validate();
        Ok(header.seq)
    }

    /// Accepts a note as a frame.
    ///
    /// # Errors
    /// The frame was not accepted, and the call can be repeated.
    pub fn append_note(&mut self, note: &Note) -> Result<FrameSeq, WriteError> {
        let mut body = Vec::new();
        note.encode(&mut body);
        self.admit(body.len() as u64)?;
        let header = self.next_header(note.kind(), body.len() as u64);
        self.buffer_frame(&header, |out| out.extend_from_slice(&body));
        self.appended = header.seq;
        self.current.as_mut().expect("a frame was admitted to a segment").info.last_seq =
            header.seq;
        if let Note::EpochStart { entry, .. } = note {
            self.highest_epoch = self.highest_epoch.max(entry.epoch);
        }
        if let Note::Truncate { shard, lsn } = note {
            let stream = Stream::leader(*shard);
            self.streams.truncate(stream, *lsn);
            self.voids.push(Void { stream, seq: header.seq, lsn: *lsn });
        }
        self.validate();
        Ok(header.seq)
    }

    /// Hands everything accepted so far to the operating system.
    ///
    /// # Errors
    /// Nothing is lost, and the next call retries the write.
    pub fn write(&mut self) -> Result<(), WriteError> {
        self.check_running()?;
        if let Some(current) = &mut self.current
            && !self.buffer.is_empty()
        {
            let bytes = self.buffer.len() as u64;
            write_all_at(&*current.file, &self.buffer, current.written_bytes)
                .map_err(|partial| WriteError::new(&current.info.name(), bytes, partial.source))?;
            current.written_bytes += bytes;
            self.buffer.clear();
            self.buffer.shrink_to(self.options.buffer_bytes * 2);
            self.fill_ahead();
        }
        self.mark_written();
        self.validate();
        Ok(())
    }

    /// Syncs the log, then appends and syncs a CleanStop note. The writer rejects all further
    /// writes.
    pub fn clean_stop(&mut self) -> Result<(), WriteError> {
        self.sync()?;
        self.append_note(&Note::CleanStop { ends: self.streams.appended_all() })?;
        self.sync()?;
        if let Some(marker) = &mut self.marker {
            marker.reopen(&self.disk);
            marker.sync();
        }
        self.stopped = true;
        Ok(())
    }

    /// The last frame accepted.
    pub fn appended_seq(&self) -> FrameSeq {
        self.appended
    }

    /// The last frame handed to the operating system.
    pub fn written_seq(&self) -> FrameSeq {
        self.written
    }

    /// The last frame known to be synced.
    pub fn durable_seq(&self) -> FrameSeq {
        self.durable
    }

    /// The last record accepted.
    pub fn appended(&self, stream: Stream) -> Lsn {
        self.streams.get(stream).appended
    }

    /// The last record handed to the operating system.
    pub fn written(&self, stream: Stream) -> Lsn {
        self.streams.get(stream).written
    }

    /// The last record known to be synced.
    pub fn durable(&self, stream: Stream) -> Lsn {
        self.streams.get(stream).durable
    }

    /// The metadata of all segments, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = &SegmentInfo> {
        self.sealed.iter().chain(self.current.as_ref().map(|current| &current.info))
    }

    /// The number of bytes that can be appended without allocating, which the caller may hand out
    /// as reservations. A frame that does not fit in the rest of the current segment leaves that
    /// space unused, so keep the size of the largest frame in reserve.
    pub fn room(&self) -> u64 {
        let current =
            self.current.as_ref().map_or(0, |current| current.capacity - current.info.bytes);
        current + self.spares.ready_bytes()
    }

    /// Does one slice of the work of preparing the next segment before the current one is full.
    /// Call it while idle, until it returns [`Prepared::Ready`].
    pub fn prepare(&mut self) -> Result<Prepared, WriteError> {
        self.grow_ahead()?;
        let Some(upkeep) = self.start_prepare()? else { return Ok(Prepared::Ready) };
        self.finish_upkeep(upkeep.run())?;
        Ok(Prepared::More)
    }

    /// Whether the allocated [room](Writer::room) is less than an eighth of a segment.
    pub fn is_low_on_room(&self) -> bool {
        self.room() < self.options.segment_bytes / 8
    }

    /// Whether the current segment has room for a frame of one run. If not, appending it allocates.
    pub fn fits_run(&self, payload_bytes: usize) -> bool {
        self.fits((FRAME_HEADER_BYTES + RUN_COUNT_BYTES + RUN_PREFIX_BYTES + payload_bytes) as u64)
    }

    fn fits(&self, frame_bytes: u64) -> bool {
        self.current.as_ref().is_some_and(|it| {
            it.version >= self.version && it.info.bytes + frame_bytes <= it.capacity
        })
    }

    /// Asserts the invariants of the frame counters and segments, in constant time.
    fn validate(&self) {
        assert!(self.durable <= self.written, "only written frames are durable");
        assert!(self.written <= self.appended, "only accepted frames are written");
        let mut unsealed = self.appended.next();
        if let Some(Current { info, written_bytes, capacity, .. }) = &self.current {
            assert_eq!(info.last_seq, self.appended, "the current segment has the last frame");
            let accepted_bytes = written_bytes + self.buffer.len() as u64;
            assert_eq!(accepted_bytes, info.bytes, "every accepted byte is written or buffered");
            assert!(info.bytes <= *capacity, "accepted frames fit in the allocated space");
            unsealed = info.first_seq;
        }
        if let Some(sealed) = self.sealed.back() {
            assert_eq!(sealed.last_seq.next(), unsealed, "segments are consecutive");
            assert!(sealed.last_seq <= self.written, "a sealed segment is completely written");
        }
    }

    fn check_running(&self) -> Result<(), WriteError> {
        if self.stopped { Err(WriteError::Stopped) } else { Ok(()) }
    }

    /// Ensures that the current segment has room for a frame with a body of `body_bytes`.
    fn admit(&mut self, body_bytes: u64) -> Result<(), WriteError> {
        self.check_running()?;
        if body_bytes > FRAME_BODY_MAX {
            return Err(WriteError::TooLarge { bytes: body_bytes, max: FRAME_BODY_MAX });
        }
        let frame_bytes = FRAME_HEADER_BYTES as u64 + body_bytes;
        if !self.fits(frame_bytes) {
            match self.can_grow_for(frame_bytes) {
                true => self.grow(frame_bytes)?,
                false => self.rotate(frame_bytes)?,
            }
        }
        if self.buffer.len() >= self.options.buffer_bytes || frame_bytes >= DIRECT_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn next_header(&self, kind: FrameKind, body_bytes: u64) -> FrameHeader {
        let len = u32::try_from(body_bytes).expect("a body beyond the limit was refused");
        FrameHeader { len, kind, seq: self.appended.next(), durable: self.durable }
    }

    /// Encodes a frame at the end of the buffer.
    fn buffer_frame(&mut self, header: &FrameHeader, put_body: impl FnOnce(&mut Vec<u8>)) {
        let current = self.current.as_mut().expect("a frame was admitted to a segment");
        let start = self.buffer.len();
        self.buffer.resize(start + FRAME_HEADER_BYTES, 0);
        put_body(&mut self.buffer);
        let (head, body) = self.buffer[start..].split_at_mut(FRAME_HEADER_BYTES);
        let mix = FrameMix::new(self.identity, current.info.number);
        head.copy_from_slice(&header.seal(mix, &[body]));
        current.info.last_tag = FrameTag::of(current.info.bytes, head);
        current.info.bytes += header.frame_bytes();
    }

    /// Writes a large frame without copying its payloads. The buffer must be empty.
    fn write_direct(&mut self, header: &FrameHeader, runs: &[Run<'_>]) -> Result<(), WriteError> {
        assert!(self.buffer.is_empty(), "a large frame does not overtake buffered ones");
        let current = self.current.as_mut().expect("a frame was admitted to a segment");
        let mut prefixes = vec![Vec::new(); runs.len()];
        prefixes[0].extend_from_slice(&(runs.len() as u32).to_le_bytes());
        for (run, prefix) in runs.iter().zip(&mut prefixes) {
            put_run_prefix(run, prefix);
        }
        let body: Vec<&[u8]> = prefixes
            .iter()
            .zip(runs)
            .flat_map(|(prefix, run)| [&prefix[..], run.payload])
            .collect();
        let head = header.seal(FrameMix::new(self.identity, current.info.number), &body);
        let mut at = current.written_bytes;
        for part in std::iter::once(&head[..]).chain(body) {
            write_all_at(&*current.file, part, at).map_err(|partial| {
                WriteError::new(&current.info.name(), header.frame_bytes(), partial.source)
            })?;
            at += part.len() as u64;
        }
        current.info.last_tag = FrameTag::of(current.written_bytes, &head);
        current.written_bytes = at;
        current.info.bytes = at;
        Ok(())
    }

    fn mark_written(&mut self) {
        assert!(self.buffer.is_empty(), "buffered frames do not count as written");
        self.written = self.appended;
        if let Some(current) = &mut self.current {
            current.written_tag = current.info.last_tag;
            let (segment, bytes) = (current.info.first_seq, current.written_bytes);
            let end = Place { segment, bytes, next: self.written.next() };
            self.streams.mark_written(end, self.options.segment_bytes / WAYPOINTS);
        }
        self.mark_end();
    }
}
