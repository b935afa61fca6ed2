//! Keeps the latest damaged segment and snapshot for inspection. Nothing reads them again.

use std::io;

use rustix::io::Errno;

use crate::disk::{Disk, DiskFile};
use crate::segment::parse_segment_name;

const SEGMENT: &str = "damaged.segment";
const SNAPSHOT: &str = "damaged.snapshot";

/// Whether a failed read is due to the disk, as opposed to permissions or the process's limits.
#[must_use]
pub fn is_media_error(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|it| trefoil_platform::MEDIA_ERRORS.contains(&it))
}

/// Renames a damaged segment or snapshot over the previous one. Deletes it instead if the free
/// space is less than twice its size. It may be missing already.
pub fn set_damaged_aside<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    let kept = if parse_segment_name(name).is_some() { SEGMENT } else { SNAPSHOT };
    let has_room = || io::Result::Ok(disk.available()? / 2 >= disk.open(name)?.size()?);
    match if has_room().unwrap_or(false) { disk.rename(name, kept) } else { disk.remove(name) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Deletes the files that were set aside, if it can, to make room.
pub fn remove_damaged<D: Disk>(disk: &D) {
    for name in [SEGMENT, SNAPSHOT] {
        _ = disk.remove(name);
    }
}
