//! Examines the bytes after the last valid frame, to tell a torn tail from corruption.
//!
//! A bad frame is corrupt if a later frame records that it had been synced. Without that evidence
//! it is a torn tail, which never fully reached the disk. A frame with a valid checksum is always
//! corrupt if its body is malformed or leaves a gap in the LSNs.

use std::io;

use trefoil_clock::{Epoch, Lsn, SortedMap};

use crate::disk::{Disk, DiskFile, read_full_at};
use crate::error::{Damage, Fault, Lost, ScanError};
use crate::frame::{FRAME_HEADER_BYTES, FrameBody, FrameHeader, FrameMix, checksum_holds};
use crate::note::Note;
use crate::position::{FrameSeq, Identity, Positions, SegmentNo, Stream};
use crate::scan::{SegmentFile, Stop, find_frames, find_mix, find_number, read_header};
use crate::segment::SEGMENT_HEADER_BYTES;

/// A tail that was never fully synced. Recovery truncates it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Torn {
    /// The segment's file name.
    pub file: String,
    /// The byte offset at which the valid frames end.
    pub offset: u64,
    /// Why no frame could be read at that offset.
    pub fault: Fault,
    /// The last frame that is kept.
    pub last_good: FrameSeq,
    /// The size of the truncated frames in bytes, as far as they can be distinguished from unused
    /// space.
    pub bytes_cut: u64,
    /// The number of intact frames in the truncated part.
    pub frames_cut: u64,
}

/// The classification of the bytes after the last valid frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The log ends there, with no further frame.
    End,
    /// A write was interrupted. Recovery truncates the tail.
    Torn(Torn),
    /// Synced data is corrupt. Recovery fails.
    Damaged(Box<Damage>),
}

/// A summary of the intact frames found after the point where the scan stopped.
#[derive(Default)]
struct TailEvidence {
    frames: u64,
    bytes: u64,
    synced: FrameSeq,
    last_lsns: SortedMap<Stream, Lsn>,
    highest_epoch: Epoch,
}

impl TailEvidence {
    fn add_frame(&mut self, header: &FrameHeader, body: &[u8]) {
        self.frames += 1;
        self.synced = self.synced.max(header.durable);
        match FrameBody::decode(header.kind, body) {
            Some(FrameBody::Runs(runs)) => {
                for run in runs.iter() {
                    let last = self.last_lsns.entry(run.header.stream()).or_default();
                    *last = run.header.last_lsn().max(*last);
                    self.highest_epoch = self.highest_epoch.max(run.header.epoch);
                }
            }
            Some(FrameBody::Note(Note::EpochStart { entry, .. })) => {
                self.highest_epoch = self.highest_epoch.max(entry.epoch);
            }
            _ => {}
        }
    }

    fn lost(&self, positions: &Positions) -> Vec<Lost> {
        let lost = |(stream, to): (&Stream, &Lsn)| {
            let from = positions.get(*stream).next();
            (*to >= from).then_some(Lost { stream: *stream, from, to: *to })
        };
        self.last_lsns.iter().filter_map(lost).collect()
    }
}

/// Searches the log after `stop` and classifies its tail. `identity` is the log's owner, if known.
pub(crate) fn classify_tail<D: Disk>(
    disk: &D,
    identity: Option<Identity>,
    files: &[SegmentFile],
    stop: &Stop,
    positions: &Positions,
) -> Result<Verdict, ScanError> {
    let Some(at) = stop.file else { return Ok(Verdict::End) };
    let mut after = TailEvidence::default();
    let mut before = number_before(disk, files, at)?;
    let mut header_corrupted = false;
    for (index, file) in files.iter().enumerate().skip(at) {
        let from = if index == at { stop.offset } else { 0 };
        let Some(known) = mix_of(disk, identity, file, before, stop.expected)? else {
            continue;
        };
        search(disk, file, known.mix, from, stop.expected, &mut after)?;
        // The first frame shares a sector with the header, so they reach the disk together. A bad
        // header before a valid first frame must have been corrupted later.
        header_corrupted |= index == at && known.derived_from == Some(SEGMENT_HEADER_BYTES as u64);
        before = known.number.or(before);
    }
    let file = files[at].name.clone();
    let last_good = FrameSeq(stop.expected.0 - 1);
    let inconsistent = matches!(stop.fault, Fault::Body | Fault::LsnGap { .. });
    if inconsistent || header_corrupted || after.synced >= stop.expected {
        return Ok(Verdict::Damaged(Box::new(Damage {
            file,
            offset: stop.offset,
            fault: stop.fault,
            last_good,
            synced: after.synced.max(last_good),
            frames_after: after.frames,
            lost: after.lost(positions),
            highest_epoch: after.highest_epoch,
        })));
    }
    let bytes_cut = after.bytes.max(started_bytes(disk, &files[at], stop)?);
    if bytes_cut == 0 {
        return Ok(Verdict::End);
    }
    let (offset, fault, frames_cut) = (stop.offset, stop.fault, after.frames);
    Ok(Verdict::Torn(Torn { file, offset, fault, last_good, bytes_cut, frames_cut }))
}

fn search<D: Disk>(
    disk: &D,
    file: &SegmentFile,
    mix: FrameMix,
    from: u64,
    expected: FrameSeq,
    after: &mut TailEvidence,
) -> Result<(), ScanError> {
    let read_error = |source| ScanError::read(&file.name, source);
    let handle = disk.open(&file.name).map_err(read_error)?;
    let end =
        find_frames(handle, mix, from, expected, |_, header, body| after.add_frame(header, body));
    after.bytes += end.map_err(read_error)?.map_or(0, |end| end - from);
    Ok(())
}

/// Returns the size in bytes of the partly written frame at `stop`, whose header is present but
/// whose body is missing or incomplete. Returns 0 if no frame starts there.
fn started_bytes<D: Disk>(disk: &D, file: &SegmentFile, stop: &Stop) -> Result<u64, ScanError> {
    let read = || -> io::Result<u64> {
        let handle = disk.open(&file.name)?;
        let mut bytes = [0; FRAME_HEADER_BYTES];
        read_full_at(&handle, &mut bytes, stop.offset)?;
        let left = handle.size()?.saturating_sub(stop.offset);
        let frame_bytes = match stop.fault {
            Fault::Length | Fault::Checksum => {
                FrameHeader::decode(&bytes).map_or(0, |header| header.frame_bytes())
            }
            Fault::Absent if FrameHeader::numbered(&bytes) == Some(stop.expected) => {
                FRAME_HEADER_BYTES as u64
            }
            Fault::Absent => {
                let mix = read_header(disk, &file.name)?.ok().map(|header| header.mix());
                let frame = FrameHeader::renumbered(&bytes, stop.expected)
                    .filter(|(header, _)| header.frame_bytes() <= left);
                match (mix, frame) {
                    (Some(mix), Some((header, bytes))) => {
                        let mut frame = vec![0; header.frame_bytes() as usize];
                        read_full_at(&handle, &mut frame, stop.offset)?;
                        frame[..FRAME_HEADER_BYTES].copy_from_slice(&bytes);
                        if checksum_holds(&frame, mix) { header.frame_bytes() } else { 0 }
                    }
                    _ => 0,
                }
            }
            _ => 0,
        };
        Ok(frame_bytes.min(left))
    };
    read().map_err(|source| ScanError::read(&file.name, source))
}

fn number_before<D: Disk>(
    disk: &D,
    files: &[SegmentFile],
    at: usize,
) -> Result<Option<SegmentNo>, ScanError> {
    let Some(file) = at.checked_sub(1).and_then(|index| files.get(index)) else { return Ok(None) };
    let header =
        read_header(disk, &file.name).map_err(|source| ScanError::read(&file.name, source))?;
    Ok(header.ok().map(|header| header.number))
}

/// The parameters for validating a segment's frames.
struct SegmentMix {
    mix: FrameMix,
    number: Option<SegmentNo>,
    /// The offset of the frame from which `mix` was derived, or `None` if it came from the header.
    derived_from: Option<u64>,
}

/// Determines a segment's checksum mix from its header or, if that is damaged, from the checksums
/// of its frames.
fn mix_of<D: Disk>(
    disk: &D,
    identity: Option<Identity>,
    file: &SegmentFile,
    before: Option<SegmentNo>,
    expected: FrameSeq,
) -> Result<Option<SegmentMix>, ScanError> {
    let read_error = |source| ScanError::read(&file.name, source);
    if let Ok(header) = read_header(disk, &file.name).map_err(read_error)? {
        let (mix, number) = (header.mix(), Some(header.number));
        return Ok(Some(SegmentMix { mix, number, derived_from: None }));
    }
    let handle = disk.open(&file.name).map_err(read_error)?;
    let Some(identity) = identity else {
        let found = find_mix(handle, expected).map_err(read_error)?;
        let known = |(mix, at)| SegmentMix { mix, number: None, derived_from: Some(at) };
        return Ok(found.map(known));
    };
    let lowest = before.unwrap_or_default().next();
    let found = find_number(handle, identity, lowest, expected).map_err(read_error)?;
    Ok(found.map(|(number, at)| SegmentMix {
        mix: FrameMix::new(identity, number),
        number: Some(number),
        derived_from: Some(at),
    }))
}
