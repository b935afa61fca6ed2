//! Reads a list of segments and snapshots, and records those that are damaged.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;

use trefoil_clock::{Identity, Lsn, SortedSet};
use trefoil_log::{
    Disk, DiskFile, FRAME_HEADER_BYTES, FrameHeader, SEGMENT_HEADER_BYTES, SegmentCheck,
    SegmentInfo, SnapshotCheck, SnapshotError, SnapshotReader, TailError, check_segment_ends,
    is_media_error, list_snapshots, read_full_at,
};

use super::progress::Cursor;
use crate::storage::wal::{IntegrityState, LogQueue, written_segments};

/// The most that a sample reads of the log that was written since the previous one.
const LATER_FRAMES_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// The size, header and footer.
    Ends,
    /// All bytes, as other readers see them.
    Cached,
    /// All bytes, as they are on the device.
    Uncached,
}

#[derive(Clone)]
enum Contents {
    Segment {
        info: SegmentInfo,
        is_sealed: bool,
    },
    /// The end that a segment has had before its latest frames.
    EarlierEnd(SegmentInfo),
    /// The first frames of a segment that has no earlier sample.
    Start(SegmentInfo),
    /// A snapshot with another start is another file. `None`: the node has never seen this name.
    Snapshot {
        starts: Option<RangeInclusive<Lsn>>,
    },
}

/// A file that must exist.
#[derive(Clone)]
struct Target {
    name: String,
    contents: Contents,
    bytes: u64,
    depth: Depth,
    /// The offset up to which an earlier process has verified it.
    skipped: u64,
}

/// The state that successive [`Sweep::of_samples`] share.
#[derive(Default)]
pub(super) struct Samples {
    /// The newest segment as it was then, and the generation of the files.
    newest: Option<(SegmentInfo, u64)>,
    count: usize,
}

enum OpenCheck<F> {
    Segment(SegmentCheck<F>),
    Snapshot(SnapshotCheck<F>),
}

enum Failure {
    Damaged(String),
    /// The file may be sound, for example if the process has run out of descriptors.
    Unverified(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::NotFound => Failure::Damaged("is missing".into()),
            _ if is_media_error(&error) => Failure::Damaged(format!("cannot be read: {error}")),
            _ => Failure::Unverified(format!("cannot be read: {error}")),
        }
    }
}

impl From<TailError> for Failure {
    fn from(error: TailError) -> Failure {
        match error {
            TailError::Io { source, .. } => source.into(),
            TailError::Damaged { offset, fault, .. } => {
                Failure::Damaged(format!("is damaged at byte {offset}: {fault}"))
            }
            other => Failure::Unverified(format!("cannot be read: {other}")),
        }
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        match error {
            SnapshotError::Io(source) => source.into(),
            other => Failure::Damaged(format!("is damaged: {other}")),
        }
    }
}

impl Target {
    /// Checks the ends, and returns the check of the rest if that is wanted.
    fn open<D: Disk>(
        &self,
        disk: &D,
        owner: Identity,
    ) -> Result<Option<OpenCheck<D::File>>, Failure> {
        let file = match self.depth {
            Depth::Uncached => disk.open_uncached(&self.name),
            Depth::Ends | Depth::Cached => disk.open(&self.name),
        }?;
        match &self.contents {
            Contents::Segment { info, is_sealed } if self.depth == Depth::Ends => {
                check_segment_ends(&file, owner, info, *is_sealed)?;
                Ok(None)
            }
            Contents::Segment { info, is_sealed } => {
                Ok(Some(OpenCheck::Segment(SegmentCheck::new(file, owner, info, *is_sealed)?)))
            }
            Contents::EarlierEnd(info) => {
                check_segment_ends(&file, owner, info, false)?;
                check_later_frames(&file, info, self.bytes).map(|()| None)
            }
            Contents::Start(info) => match has_hole(&file, info.bytes) {
                true => Err(Failure::Damaged("was overwritten with an older copy".into())),
                false => Ok(None),
            },
            Contents::Snapshot { starts: None } => {
                Err(Failure::Damaged("is not part of this node's data".into()))
            }
            Contents::Snapshot { starts: Some(starts) } => {
                let reader = SnapshotReader::from_file(file)?;
                let (header, is_renamed) = (reader.header(), reader.file_name() != self.name);
                if is_renamed || header.identity != owner || !starts.contains(&header.start_lsn) {
                    return Err(Failure::Damaged("was replaced by another snapshot".into()));
                }
                let mut check = SnapshotCheck::new(reader);
                check.skip_to(self.skipped);
                Ok((self.depth != Depth::Ends).then_some(OpenCheck::Snapshot(check)))
            }
        }
    }
}

/// Follows the headers of the first frames between a segment's `earlier` end and the offset `end`.
fn check_later_frames(
    file: &impl DiskFile,
    earlier: &SegmentInfo,
    end: u64,
) -> Result<(), Failure> {
    let mut bytes = vec![0; (end - earlier.bytes).min(LATER_FRAMES_BYTES) as usize];
    read_full_at(file, &mut bytes, earlier.bytes)?;
    let (mut at, mut seq) = (0, earlier.last_seq.next());
    while let Some(header) = bytes.get(at..at + FRAME_HEADER_BYTES) {
        let Some(header) = FrameHeader::decode(header).filter(|it| it.seq == seq) else {
            return Err(Failure::Damaged(format!("lacks frame {}", seq.0)));
        };
        (at, seq) = (at + header.frame_bytes() as usize, seq.next());
    }
    Ok(())
}

/// Whether the first frames of a segment lead to unused space before the offset `end`.
fn has_hole(file: &impl DiskFile, end: u64) -> bool {
    let mut bytes = vec![0; end.min(LATER_FRAMES_BYTES) as usize];
    let (filled, mut at) = (read_full_at(file, &mut bytes, 0).unwrap_or(0), SEGMENT_HEADER_BYTES);
    while let Some(head) = bytes[..filled].get(at..at + FRAME_HEADER_BYTES) {
        let Some(header) = FrameHeader::decode(head) else { return head.iter().all(|it| *it == 0) };
        at += header.frame_bytes() as usize;
    }
    false
}

/// A check of the files that existed at its start.
pub(super) struct Sweep<F> {
    owner: Identity,
    generation: u64,
    snapshots_saved: u64,
    targets: VecDeque<Target>,
    /// The check of the first target.
    open: Option<OpenCheck<F>>,
    finished_bytes: u64,
    pub(super) total_bytes: u64,
    pub(super) unverified: Option<String>,
}

impl<F: DiskFile> Sweep<F> {
    /// Covers all files from `cursor` on. `None` while they are being replaced.
    pub(super) fn full(log: &LogQueue, disk: &impl Disk, cursor: &Cursor) -> Option<Sweep<F>> {
        let state = log.integrity.lock();
        let owner = state.identity.filter(|_| !state.is_replacing)?;
        let IntegrityState { generation, snapshots_saved, .. } = *state;
        let (snapshot, known) =
            (state.snapshot.clone(), Vec::from_iter(state.known_files().cloned()));
        drop(state);
        let mut targets = [snapshots(disk, snapshot, &known), segments(log)].concat();
        targets.sort_by(|a, b| a.name.cmp(&b.name));
        let total_bytes = targets.iter().map(|it| it.bytes).sum();
        let finished = targets.extract_if(.., |it| it.name < cursor.name);
        let finished_bytes = finished.map(|it| it.bytes).sum();
        if let Some(first) = targets.first_mut().filter(|it| it.name == cursor.name) {
            first.skipped = cursor.offset;
        }
        Some(Sweep {
            owner,
            generation,
            snapshots_saved,
            targets: targets.into(),
            open: None,
            finished_bytes,
            total_bytes,
            unverified: None,
        })
    }

    /// Reads the suspects in full, and only the ends of the other files.
    pub(super) fn of_suspects(
        log: &LogQueue,
        disk: &impl Disk,
        suspects: &SortedSet<String>,
    ) -> Option<Sweep<F>> {
        let mut sweep = Sweep::full(log, disk, &Cursor::default())?;
        for target in &mut sweep.targets {
            target.depth =
                if suspects.contains(&target.name) { Depth::Cached } else { Depth::Ends };
        }
        Some(sweep)
    }

    /// Reads the ends of the snapshots, of the newest segment and of one other in turn. Later
    /// writes restore the end of an overwritten segment, so it also checks the previous end.
    pub(super) fn of_samples(
        log: &LogQueue,
        disk: &impl Disk,
        samples: &mut Samples,
    ) -> Option<Sweep<F>> {
        let mut sweep = Sweep::of_suspects(log, disk, &SortedSet::new())?;
        let first =
            sweep.targets.partition_point(|it| matches!(it.contents, Contents::Snapshot { .. }));
        let mut segments = sweep.targets.split_off(first);
        debug_assert!(
            segments.iter().all(|it| matches!(it.contents, Contents::Segment { .. })),
            "the names of snapshots sort before those of segments"
        );
        let previous = samples.newest.take().filter(|(_, it)| *it == sweep.generation);
        let sampled = previous.as_ref().map(|(info, _)| info.first_seq);
        let earlier_end = previous.and_then(|(info, _)| {
            let grown =
                segments.iter().find(|it| it.name == info.name() && it.bytes > info.bytes)?;
            Some(Target { contents: Contents::EarlierEnd(info), ..grown.clone() })
        });
        let newest = segments.pop_back();
        if let Some(target @ Target { contents: Contents::Segment { info, .. }, .. }) = &newest {
            if sampled != Some(info.first_seq) {
                let contents = Contents::Start(info.clone());
                sweep.targets.push_back(Target { contents, ..target.clone() });
            }
            samples.newest = Some((info.clone(), sweep.generation));
        }
        samples.count += 1;
        let other = segments.remove(samples.count % segments.len().max(1));
        sweep.targets.extend([other, newest, earlier_end].into_iter().flatten());
        Some(sweep)
    }

    pub(super) fn is_done(&self) -> bool {
        self.targets.is_empty()
    }

    /// Whether a truncation or full sync has changed the files since the start.
    pub(super) fn is_outdated(&self, log: &LogQueue) -> bool {
        log.integrity.lock().generation != self.generation
    }

    pub(super) fn position(&self) -> u64 {
        self.finished_bytes
            + match &self.open {
                Some(OpenCheck::Segment(check)) => check.offset(),
                Some(OpenCheck::Snapshot(check)) => check.offset(),
                None => self.targets.front().map_or(0, |it| it.skipped),
            }
    }

    /// Where the next process would continue. A segment is small enough to be read again.
    pub(super) fn cursor(&self) -> Option<Cursor> {
        let target = self.targets.front().filter(|_| self.unverified.is_none())?;
        let offset = match &self.open {
            Some(OpenCheck::Snapshot(check)) => check.checkpoint(),
            _ => target.skipped,
        };
        Some(Cursor { name: target.name.clone(), offset })
    }

    /// Skips files that have been deleted on purpose, and closes them so that their space is freed.
    pub(super) fn skip_obsolete(&mut self, log: &LogQueue) {
        while self.targets.front().is_some_and(|it| !self.is_needed(it, &log.integrity.lock())) {
            self.finish_target();
        }
    }

    fn is_needed(&self, target: &Target, state: &IntegrityState) -> bool {
        let is_current = match &target.contents {
            Contents::Segment { info, .. } | Contents::EarlierEnd(info) | Contents::Start(info) => {
                info.first_seq > state.retired
            }
            Contents::Snapshot { .. } => state.snapshots_saved == self.snapshots_saved,
        };
        is_current
            && state.generation == self.generation
            && !state.damaged.contains_key(&target.name)
    }

    fn finish_target(&mut self) {
        self.finished_bytes += self.targets.pop_front().map_or(0, |it| it.bytes);
        self.open = None;
    }

    /// Reads a part of the next file, and returns the number of verified bytes.
    pub(super) fn step(&mut self, log: &LogQueue, disk: &impl Disk<File = F>) -> u64 {
        let before = self.position();
        match self.read(disk) {
            Ok(false) => {}
            Ok(true) => self.finish_target(),
            Err(failure) => {
                self.on_failure(failure, log);
                return 0;
            }
        }
        self.position().saturating_sub(before)
    }

    fn read(&mut self, disk: &impl Disk<File = F>) -> Result<bool, Failure> {
        Ok(match (&mut self.open, self.targets.front()) {
            (Some(OpenCheck::Segment(check)), _) => check.step()?,
            (Some(OpenCheck::Snapshot(check)), _) => check.step()?,
            (None, Some(target)) => {
                self.open = target.open(disk, self.owner)?;
                self.open.is_none()
            }
            (None, None) => true,
        })
    }

    fn on_failure(&mut self, failure: Failure, log: &LogQueue) {
        self.open = None;
        // The saved offset may belong to an earlier snapshot of the same name.
        if std::mem::take(&mut self.targets[0].skipped) > 0 {
            return;
        }
        let (target, mut state) = (&self.targets[0], log.integrity.lock());
        let name = &target.name;
        match failure {
            // It was recycled or deleted during the read.
            _ if !self.is_needed(target, &state) => {}
            Failure::Damaged(text) => state.on_damage(name.clone(), format!("{name} {text}")),
            Failure::Unverified(text) => self.unverified = Some(format!("{name} {text}")),
        }
        self.finish_target();
    }
}

/// The snapshot that must exist, and any others, which recovery or a full sync might choose.
fn snapshots(disk: &impl Disk, required: Option<(String, Lsn)>, known: &[String]) -> Vec<Target> {
    let mut others = list_snapshots(disk).unwrap_or_default();
    others.retain(|other| required.as_ref().is_none_or(|(name, _)| *name != other.name));
    let target = |(name, starts): (String, _)| Target {
        bytes: disk.open(&name).and_then(|file| file.size()).unwrap_or(0),
        name,
        contents: Contents::Snapshot { starts },
        depth: Depth::Uncached,
        skipped: 0,
    };
    let others = others.into_iter().map(|it| {
        let starts = known.contains(&it.name).then_some(Lsn::ZERO..=it.end_lsn);
        (it.name, starts)
    });
    others.chain(required.map(|(name, start)| (name, Some(start..=start)))).map(target).collect()
}

fn segments(log: &LogQueue) -> Vec<Target> {
    let target = |(info, is_sealed): (SegmentInfo, bool)| Target {
        name: info.name(),
        bytes: info.bytes,
        contents: Contents::Segment { info, is_sealed },
        depth: Depth::Uncached,
        skipped: 0,
    };
    written_segments(log).into_iter().map(target).collect()
}
