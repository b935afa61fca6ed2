//! Small files that are read whole and replaced atomically.

use std::io;

use crate::disk::{Disk, DiskFile, create_temporary, read_full_at, write_all_at};

/// Anything beyond this is not read.
const BYTES_MAX: u64 = 1 << 20;

/// Reads a file of up to 1 MiB. Returns `None` if it does not exist.
pub fn read_small_file<D: Disk>(disk: &D, name: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = vec![0; file.size()?.min(BYTES_MAX) as usize];
    let filled = read_full_at(&file, &mut bytes, 0)?;
    bytes.truncate(filled);
    Ok(Some(bytes))
}

/// Replaces a file durably. After a crash it has either its old or its new contents.
pub fn replace_small_file<D: Disk>(disk: &D, name: &str, bytes: &[u8]) -> io::Result<()> {
    disk.rename(&stage(disk, name, bytes)?, name)?;
    disk.sync_dir()
}

/// Writes and syncs the next contents of a file under a temporary name, which it returns.
pub(crate) fn stage<D: Disk>(disk: &D, name: &str, bytes: &[u8]) -> io::Result<String> {
    let part = format!("{name}.part");
    let file = create_temporary(disk, &part)?;
    write_all_at(&file, bytes, 0).map_err(|partial| partial.source)?;
    file.sync_data()?;
    Ok(part)
}
