//! Sets aside the files that are not what the node wrote. Nothing reads or deletes them again: such
//! a file may be an operator's only copy of other data.

use std::io;

use rustix::io::Errno;

use crate::disk::Disk;
use crate::segment::{digits_between, parse_segment_name};

/// Whether a failed read is due to the disk, as opposed to permissions or the process's limits.
#[must_use]
pub fn is_media_error(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|it| trefoil_platform::MEDIA_ERRORS.contains(&it))
}

/// Renames a file to `damaged.segment`, `damaged.snapshot` or `damaged.NAME`, followed by a number
/// if that name is taken. The file may be missing already.
pub fn set_damaged_aside<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    match disk.rename(name, &unused_name(disk, name)?) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Durably keeps a file that is about to be replaced. Until then it also has its own name, because
/// a read that failed once may succeed after a crash.
pub fn keep_damaged<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    disk.link(name, &unused_name(disk, name)?)?;
    disk.sync_dir()
}

fn unused_name<D: Disk>(disk: &D, name: &str) -> io::Result<String> {
    let first = match () {
        () if parse_segment_name(name).is_some() => "damaged.segment".to_owned(),
        () if digits_between(name, "snap-", ".trefoil").is_some() => "damaged.snapshot".to_owned(),
        () => format!("damaged.{name}"),
    };
    let names = disk.list()?;
    let (mut kept, mut number) = (first.clone(), 1);
    while names.contains(&kept) {
        number += 1;
        kept = format!("{first}.{number}");
    }
    Ok(kept)
}
