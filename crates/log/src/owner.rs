//! Finds out which node has written a file.

use crate::disk::Disk;
use crate::end_mark::{EndMark, LOG_END, LOG_END_COPY};
use crate::position::Identity;
use crate::scan::read_header;
use crate::segment::parse_segment_name;
use crate::snapshot::{SnapshotReader, is_snapshot_name};

/// The identity in a segment, a snapshot or an end mark, if its checksum is valid.
pub fn owner_of<D: Disk>(disk: &D, name: &str) -> Option<Identity> {
    if parse_segment_name(name).is_some() {
        Some(read_header(disk, name).ok()?.ok()?.identity)
    } else if is_snapshot_name(name) {
        Some(SnapshotReader::read_header(&disk.open(name).ok()?).ok()?.0.identity)
    } else {
        Some(
            EndMark::read(disk, [LOG_END, LOG_END_COPY].contains(&name).then_some(name)?)?.identity,
        )
    }
}
