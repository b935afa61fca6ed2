//! The summary of a scan: counts, positions, epochs, and the contents of each segment.
//!
//! Invariants:
//! * A frame is counted completely or not at all.
//! * `positions` advances without gaps, and only a Truncate note moves it back.

use trefoil_clock::{Epoch, Hlc, Lsn, ShardId, SortedMap};

use crate::end_mark::Reach;
use crate::error::{Fault, ScanError};
use crate::frame::{Frame, FrameBody, Runs};
use crate::note::{EpochEntry, Note};
use crate::position::{FrameSeq, Positions, Stream};
use crate::segment::{FrameTag, SegmentInfo};
use crate::voids::{Void, Voids};

/// A summary of the frames read so far.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The number of frames read.
    pub frames: u64,
    /// The number of records in those frames.
    pub records: u64,
    /// The total size of those frames.
    pub bytes: u64,
    /// The last LSN per stream.
    pub positions: Positions,
    /// The highest HLC timestamp of any record.
    pub last_hlc: Hlc,
    /// For each shard, the epochs whose EpochStart note was read, sorted by first LSN.
    pub epochs: SortedMap<ShardId, Vec<EpochEntry>>,
    /// The highest epoch of any record or note, void ones included.
    pub highest_epoch: Epoch,
    /// The Truncate notes that were read.
    pub voids: Voids,
    /// The segments read. The last one may be only partly read.
    pub segments: Vec<SegmentInfo>,
    /// Whether the frame read last is a clean stop that agrees with `positions`.
    pub clean_stop: bool,
    /// The LSNs that the streams had reached according to notes. A log that ends below them has
    /// lost records.
    pub claimed: Positions,
    /// The durable mark of the frame read last.
    pub durable: FrameSeq,
    last_seq: FrameSeq,
    /// Each stream must start no later than the record after its position here. `None` allows any
    /// start.
    from: Option<Positions>,
    /// The last LSN of each run in the frame that is being checked and is not counted yet.
    staged: Vec<(Stream, Lsn)>,
}

impl Tally {
    pub(crate) fn starting_anywhere() -> Tally {
        Tally::default()
    }

    pub(crate) fn starting_after(from: &Positions) -> Tally {
        Tally { from: Some(from.clone()), ..Tally::default() }
    }

    /// The last frame read.
    #[must_use]
    pub fn last_seq(&self) -> FrameSeq {
        self.last_seq
    }

    /// The end of the log so far. `stream` ends at `start` if no frame mentions it.
    #[must_use]
    pub fn reach(&self, stream: Stream, start: Lsn) -> Reach {
        let lsn = if self.positions.contains(stream) { self.positions.get(stream) } else { start };
        Reach { frame: self.last_seq, lsn, epoch: self.highest_epoch }
    }

    pub(crate) fn start_at(&mut self, first_seq: FrameSeq) {
        self.last_seq = FrameSeq(first_seq.0.saturating_sub(1));
    }

    pub(crate) fn enter(&mut self, segment: SegmentInfo) {
        assert_eq!(segment.last_seq, self.last_seq, "a scan enters only the following segment");
        self.segments.push(segment);
    }

    /// Adds a frame to the tally, unless its records are malformed or do not continue their
    /// streams.
    pub(crate) fn count(
        &mut self,
        frame: &Frame<'_>,
        tag: Option<FrameTag>,
    ) -> Result<Result<(), Fault>, ScanError> {
        assert_eq!(frame.header.seq, self.last_seq.next(), "a scan yields consecutive frames");
        let counted = match &frame.body {
            FrameBody::Runs(runs) => self.count_runs(runs)?,
            FrameBody::Note(note) => {
                self.count_note(note, frame.header.seq);
                Ok(())
            }
        };
        if counted.is_ok() {
            self.frames += 1;
            self.bytes += frame.header.frame_bytes();
            self.last_seq = frame.header.seq;
            self.durable = frame.header.durable;
            let segment =
                self.segments.last_mut().expect("frames are read from an entered segment");
            (segment.last_seq, segment.last_tag) = (frame.header.seq, tag);
            segment.bytes = frame.offset + frame.header.frame_bytes();
        }
        Ok(counted)
    }

    fn count_runs(&mut self, runs: &Runs<'_>) -> Result<Result<(), Fault>, ScanError> {
        self.staged.clear();
        let (mut records, mut last_hlc) = (0, self.last_hlc);
        for run in runs.iter() {
            let stream = run.header.stream();
            if let Some(expected) = self.expected(stream, run.header.base_lsn)?
                && expected != run.header.base_lsn
            {
                return Ok(Err(Fault::LsnGap { stream, expected, found: run.header.base_lsn }));
            }
            for record in run.records() {
                let Ok(record) = record else { return Ok(Err(Fault::Body)) };
                last_hlc = last_hlc.max(record.hlc);
            }
            records += u64::from(run.header.count);
            self.staged.push((stream, run.header.last_lsn()));
        }
        let segment = self.segments.last_mut().expect("frames are read from an entered segment");
        for run in runs.iter() {
            segment.note_run(run.header.stream(), run.header.base_lsn, run.header.last_lsn());
            self.highest_epoch = self.highest_epoch.max(run.header.epoch);
        }
        for (stream, last) in self.staged.drain(..) {
            self.positions.set(stream, last);
        }
        (self.records, self.last_hlc) = (self.records + records, last_hlc);
        self.clean_stop = false;
        Ok(Ok(()))
    }

    /// The LSN with which `stream` must continue, or `None` if this is its first run and may start
    /// anywhere.
    fn expected(&self, stream: Stream, base: Lsn) -> Result<Option<Lsn>, ScanError> {
        let staged = self.staged.iter().rev().find(|(other, _)| *other == stream);
        if let Some((_, last)) = staged {
            return Ok(Some(last.next()));
        }
        if self.positions.contains(stream) {
            return Ok(Some(self.positions.get(stream).next()));
        }
        let needed = self.from.as_ref().map(|from| from.get(stream).next());
        match needed {
            Some(needed) if base > needed => {
                Err(ScanError::Missing { stream, needed, found: base })
            }
            _ => Ok(None),
        }
    }

    fn count_note(&mut self, note: &Note, seq: FrameSeq) {
        self.clean_stop = false;
        match note {
            Note::EpochStart { shard, entry, .. } => {
                self.highest_epoch = self.highest_epoch.max(entry.epoch);
                let table = self.epochs.entry(*shard).or_default();
                // An epoch that starts at or below another's first record replaces it: none of the
                // other's records are left.
                table.retain(|other| other.first_lsn < entry.first_lsn);
                table.push(*entry);
                self.claim(Stream::leader(*shard), Lsn(entry.first_lsn.0.saturating_sub(1)));
            }
            Note::Truncate { shard, lsn } => {
                let stream = Stream::leader(*shard);
                self.voids.push(Void { stream, seq, lsn: *lsn });
                for positions in [&mut self.positions, &mut self.claimed] {
                    if positions.contains(stream) {
                        positions.set(stream, positions.get(stream).min(*lsn));
                    }
                }
                if let Some(table) = self.epochs.get_mut(shard) {
                    table.retain(|entry| entry.first_lsn <= lsn.next());
                }
            }
            Note::CleanStop { ends } => {
                self.clean_stop =
                    self.positions.iter().all(|(stream, lsn)| ends.get(stream) == lsn);
                for (stream, lsn) in ends.iter() {
                    self.claim(stream, lsn);
                }
            }
            Note::SnapshotMark { .. } => {}
        }
    }

    fn claim(&mut self, stream: Stream, lsn: Lsn) {
        self.claimed.set(stream, lsn.max(self.claimed.get(stream)));
    }
}
