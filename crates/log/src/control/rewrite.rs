//! Compaction: the live data is written to a temporary file, which is synced and renamed over the
//! old one.
//!
//! Invariant: the temporary file of an earlier attempt is durably removed before a new attempt
//! starts. If the rename survives a power loss but the new file does not, it cannot publish a stale
//! file.

use std::io;

use trefoil_clock::NodeId;

use super::CONTROL_LOG;
use super::batch::{self, HEADER_BYTES, Kind, Mix};
use super::contents::Contents;
use super::error::ControlLogError;
use super::header::FileHeader;
use crate::disk::{Disk, DiskFile, write_all_at};

/// The name of the temporary file.
const PART: &str = "control.log.part";

/// The file in use, or its replacement.
#[derive(Debug)]
pub(super) struct CurrentFile<F> {
    pub(super) file: F,
    pub(super) mix: Mix,
    /// The byte offset at which its last batch ends.
    pub(super) end: u64,
    /// Its length in bytes, at least `end`.
    pub(super) allocated: u64,
}

/// Durably removes the temporary file of an earlier attempt.
pub(super) fn remove_part<D: Disk>(disk: &D) -> Result<(), ControlLogError> {
    match disk.remove(PART) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(ControlLogError::io(e)),
        Ok(()) => disk.sync_dir().map_err(ControlLogError::sync),
    }
}

/// Writes and syncs a new file whose first batch has the number `first_seq` and holds all of
/// `contents`.
pub(super) fn write_part<D: Disk>(
    disk: &D,
    node: NodeId,
    first_seq: u64,
    contents: &Contents,
    step: u64,
) -> Result<CurrentFile<D::File>, ControlLogError> {
    let mix = Mix::new(node, first_seq);
    let mut body = Vec::new();
    contents.encode(&mut body);
    let header = FileHeader {
        version: contents.version,
        node,
        first_seq,
        first_index: contents.first_index(),
    };
    let mut bytes = header.encode().to_vec();
    bytes.extend_from_slice(&batch::encode(mix, Kind::Batch, first_seq, &body)?);
    let end = bytes.len() as u64;
    let allocated = (end + HEADER_BYTES as u64).next_multiple_of(step.max(1));
    let file = disk.create(PART).map_err(ControlLogError::io)?;
    file.preallocate(allocated).map_err(ControlLogError::io)?;
    write_all_at(&file, &bytes, 0).map_err(|partial| ControlLogError::io(partial.source))?;
    file.sync_data().map_err(ControlLogError::sync)?;
    Ok(CurrentFile { file, mix, end, allocated })
}

/// Gives the new file its name. After an error either file may have it, with the same contents. A
/// failed rename is final too, because it may have replaced the log but not its copy.
pub(super) fn publish<D: Disk>(disk: &D) -> Result<(), ControlLogError> {
    disk.rename(PART, CONTROL_LOG).map_err(ControlLogError::sync)?;
    disk.sync_dir().map_err(ControlLogError::sync)
}
