//! Reads the file, finds the end of its valid batches, and tells a torn tail from corruption.

use std::ops::Range;

use trefoil_clock::NodeId;

use super::batch::{Frame, HEADER_BYTES, Kind, Mix};
use super::contents::Contents;
use super::decode_records;
use super::error::{ControlFault, ControlLogError};
use super::header::{FILE_HEADER_BYTES, FileHeader};

/// The result of scanning a file.
pub(super) struct Scanned {
    pub(super) mix: Mix,
    pub(super) contents: Contents,
    pub(super) next_seq: u64,
    /// The offset at which the last batch ends.
    pub(super) end: usize,
    /// The byte range of the last batch's frame. Never empty.
    pub(super) last: Range<usize>,
    /// Whether a sync mark follows the last batch.
    marked: bool,
    /// Whether any nonzero bytes follow the last batch and its mark.
    pub(super) has_tail: bool,
    /// The number of bytes from the end of the last batch, or of its mark, to the last nonzero
    /// byte.
    pub(super) torn_bytes: u64,
}

impl Scanned {
    /// Whether the file needs neither truncation nor a sync.
    pub(super) fn is_clean(&self) -> bool {
        self.marked && !self.has_tail
    }
}

/// Parses the complete contents of a file that should belong to `node`.
///
/// # Errors
/// The file is corrupt, belongs to another node, or has a newer format version.
pub(super) fn scan(bytes: &[u8], node: NodeId) -> Result<Scanned, ControlLogError> {
    let header = FileHeader::decode(bytes)?;
    if header.node != node {
        return Err(ControlLogError::Foreign { found: header.node, expected: node });
    }
    let mix = Mix::new(node, header.first_seq);
    let mut contents = Contents::starting_at(header.first_index);
    contents.version = header.version;
    let (mut seq, mut at) = (header.first_seq, FILE_HEADER_BYTES);
    let mut last = at..at;
    let mut marked = false;
    while let Some(frame) = Frame::decode(&bytes[at..], mix, |found| found == seq) {
        if frame.kind == Kind::Mark {
            marked = true;
            break;
        }
        apply(&mut contents, &frame, at)?;
        last = at..at + frame.frame_bytes();
        (seq, at) = (seq.saturating_add(1), last.end);
    }
    let damaged = |fault| ControlLogError::Damaged { offset: at as u64, fault };
    if last.is_empty() {
        return Err(damaged(ControlFault::FirstBatch));
    }
    if let Some(found) = find_later_frame(&bytes[at..], mix, seq) {
        return Err(damaged(ControlFault::Batch { missing: seq, found }));
    }
    let tail = &bytes[if marked { at + HEADER_BYTES } else { at }..];
    let torn_bytes = used_bytes(tail) as u64;
    let has_tail = torn_bytes > 0;
    Ok(Scanned { mix, contents, next_seq: seq, end: at, last, marked, has_tail, torn_bytes })
}

fn apply(contents: &mut Contents, frame: &Frame<'_>, at: usize) -> Result<(), ControlLogError> {
    let malformed = || {
        let fault = ControlFault::Malformed { seq: frame.seq };
        ControlLogError::Damaged { offset: at as u64, fault }
    };
    for record in decode_records(frame.body).ok_or_else(malformed)? {
        contents.apply(record).map_err(|_| malformed())?;
    }
    Ok(())
}

/// The length without trailing zeros. Most of the file is preallocated, so blocks are compared
/// first.
fn used_bytes(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 512]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}

/// Searches for an intact frame that can only have been written after batch `missing` was synced,
/// and returns its sequence number.
fn find_later_frame(bytes: &[u8], mix: Mix, missing: u64) -> Option<u64> {
    // No more batches fit in the remaining bytes. The bound avoids computing a checksum for most
    // false candidates.
    let most = missing.saturating_add((bytes.len() / HEADER_BYTES) as u64 + 1);
    let later = |seq| seq > missing && seq <= most;
    (0..used_bytes(bytes))
        .find_map(|at| Frame::decode(&bytes[at..], mix, later))
        .map(|frame| frame.seq)
}
