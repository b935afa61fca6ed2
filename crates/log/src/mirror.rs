//! Small files that are stored twice, so that either instance restores the other.
//!
//! The copy of `NAME` has the same bytes, and is called `NAME.copy-<checksum>`. Its name therefore
//! shows which of the two is damaged or outdated, and `NAME` keeps the format that older releases
//! read. See docs/formats/copies.md.

use std::collections::BTreeMap;
use std::io;
use std::sync::PoisonError;

use crate::damaged::set_damaged_aside;
use crate::disk::{Disk, read_all};
use crate::small_file::{replace_small_file, stage};

const INFIX: &str = ".copy-";

/// The result of checking a file and its copy.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Scrubbed {
    /// The file or its copy was damaged, missing or outdated.
    pub was_damaged: bool,
    /// The reason why the check or the repair failed.
    pub error: Option<String>,
}

/// CRC-32C would not do: it is the same for all files that end with their own CRC-32C.
fn copy_name(name: &str, bytes: &[u8]) -> String {
    format!("{name}{INFIX}{:016x}", crc_fast::crc64_nvme(bytes))
}

/// The file that `name` is a copy of, or else `name` itself.
#[must_use]
pub fn original(name: &str) -> &str {
    match name.rsplit_once(INFIX) {
        Some((file, sum)) if sum.len() == 16 && sum.bytes().all(|it| it.is_ascii_hexdigit()) => {
            file
        }
        _ => name.strip_suffix(".copy").unwrap_or(name),
    }
}

/// There are several only after an interrupted write.
fn copies<D: Disk>(disk: &D, name: &str) -> io::Result<Vec<String>> {
    let mut names = disk.list()?;
    names.retain(|it| it.contains(INFIX) && original(it) == name);
    Ok(names)
}

fn read<D: Disk>(disk: &D, name: &str) -> io::Result<Vec<u8>> {
    read_all(&disk.open(name)?)
}

/// Runs `action` under the file's lock, with its contents if this process knows them.
fn locked<D: Disk, T>(disk: &D, name: &str, action: impl FnOnce(&mut Option<Vec<u8>>) -> T) -> T {
    let mut files = disk.memory().lock().unwrap_or_else(PoisonError::into_inner);
    let file = files.entry(name.to_owned()).or_default().clone();
    drop(files);
    action(&mut file.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Forgets the contents that this process has written or checked. A node does so when it starts.
pub fn forget<D: Disk>(disk: &D) {
    *disk.memory().lock().unwrap_or_else(PoisonError::into_inner) = BTreeMap::new();
}

/// Durably replaces a file and its copy. After a crash, [`restore`] leaves either the old or the
/// new contents.
pub fn write<D: Disk>(disk: &D, name: &str, bytes: &[u8]) -> io::Result<()> {
    locked(disk, name, |known| replace(disk, name, bytes, known))
}

fn replace<D: Disk>(
    disk: &D,
    name: &str,
    bytes: &[u8],
    known: &mut Option<Vec<u8>>,
) -> io::Result<()> {
    let (old, copy) = (copies(disk, name)?, copy_name(name, bytes));
    let part = stage(disk, name, bytes)?;
    let copy_part = stage(disk, &format!("{name}.copy"), bytes)?;
    // With one old copy, every subset of the changes below is a valid state. With more, a crash
    // could leave two copies that both differ from the file.
    let keep_order = || if old.len() > 1 { disk.sync_dir() } else { Ok(()) };
    disk.rename(&copy_part, &copy)?;
    keep_order()?;
    disk.rename(&part, name)?;
    *known = Some(bytes.to_vec());
    keep_order()?;
    old.iter().filter(|it| **it != copy).try_for_each(|it| disk.remove(it))?;
    disk.sync_dir()
}

/// Durably removes a file's copy, so that the file is taken as it is.
pub fn remove_copy<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    locked(disk, name, |known| {
        *known = None;
        copies(disk, name)?.iter().try_for_each(|it| disk.remove(it).and_then(|()| disk.sync_dir()))
    })
}

/// The contents that were last written, or `None` if there is no copy to verify them with.
///
/// # Errors
/// `InvalidData` if both the file and its copy are damaged.
pub fn verified<D: Disk>(disk: &D, name: &str) -> io::Result<Option<Vec<u8>>> {
    let copies = copies(disk, name)?;
    let sound = |file| read(disk, file).ok().filter(|it| copies.contains(&copy_name(name, it)));
    let bytes = match &copies[..] {
        [] => return Ok(None),
        [copy] => sound(name).or_else(|| sound(copy)),
        _ => sound(name),
    };
    bytes.map(Some).ok_or_else(|| {
        let state = read(disk, name)
            .map_or_else(|error| format!("cannot be read ({error})"), |_| "is damaged".into());
        let text = format!(
            "the file `{name}` {state}, and its copy cannot restore it. Replace this node, or \
             correct the file and delete {name}{INFIX}*"
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// Restores a file of a stopped node from its copy. Returns whether that was necessary.
///
/// # Errors
/// See [`verified`].
pub fn restore<D: Disk>(disk: &D, name: &str) -> io::Result<bool> {
    match verified(disk, name)? {
        Some(bytes) if !read(disk, name).is_ok_and(|found| found == bytes) => {
            set_damaged_aside(disk, name)?;
            replace_small_file(disk, name, &bytes).map(|()| true)
        }
        _ => Ok(false),
    }
}

/// The contents that have taken the place of those that this process has written or checked, and
/// whether a copy verifies them.
pub fn replacement<D: Disk>(disk: &D, name: &str) -> Option<(Vec<u8>, bool)> {
    locked(disk, name, |known| {
        let found =
            read(disk, name).ok().filter(|it| known.as_ref().is_some_and(|own| own != it))?;
        let is_verified = disk.open(&copy_name(name, &found)).is_ok();
        Some((found, is_verified))
    })
}

/// The names of those of a file and its copy that still have the contents in memory.
pub fn unchanged<D: Disk>(disk: &D, name: &str) -> Vec<String> {
    locked(disk, name, |known| {
        let Some(bytes) = known else { return Vec::new() };
        let names = [name.to_owned(), copy_name(name, bytes)].into_iter();
        names.filter(|it| read(disk, it).is_ok_and(|found| found == *bytes)).collect()
    })
}

/// Compares a file and its copy with their contents in memory, and rewrites them if they differ.
/// The first call loads those contents, and creates the copy if there is none.
pub fn scrub<D: Disk>(disk: &D, name: &str) -> Scrubbed {
    let mut was_damaged = false;
    let result = locked(disk, name, |known| {
        let is_first = known.is_none();
        if is_first {
            *known = match verified(disk, name)?.map_or_else(|| read(disk, name), Ok) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                found => Some(found?),
            };
        }
        let Some(bytes) = known.clone() else { return Ok(()) };
        let is_sound = |name: &str| {
            let file = if is_first { disk.open(name) } else { disk.open_uncached(name) };
            file.and_then(|file| read_all(&file)).is_ok_and(|found| found == bytes)
        };
        let count = copies(disk, name)?.len();
        let is_file_sound = is_sound(name);
        let are_sound = is_file_sound && is_sound(&copy_name(name, &bytes));
        if read(disk, name).is_ok_and(|found| !is_file_sound && found != bytes) {
            set_damaged_aside(disk, name)?;
        }
        was_damaged = !are_sound && (count > 0 || !is_first);
        if are_sound && count == 1 { Ok(()) } else { replace(disk, name, &bytes, known) }
    });
    Scrubbed { was_damaged, error: result.err().map(|error| error.to_string()) }
}
