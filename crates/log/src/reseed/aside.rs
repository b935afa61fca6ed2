//! Clears the old data for a reseed. It is either removed, or set aside under a number so that an
//! operator can restore it.

use std::collections::BTreeMap;
use std::io;

use crate::disk::{Disk, DiskFile};
use crate::segment::{digits_at_start, parse_segment_name, parse_spare_name};
use crate::snapshot::{is_seed_mark, is_snapshot_name, is_unfinished_name};

const PREFIX: &str = "aside-";

/// A log and its snapshots that were set aside. To restore them, give the files their old names in
/// an empty directory that has the old `node.id`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Aside {
    /// The number in the file names, starting at 1.
    pub number: u64,
    /// The current names of the files.
    pub names: Vec<String>,
    /// Their total size.
    pub bytes: u64,
}

fn parse(name: &str) -> Option<u64> {
    let (number, rest) = digits_at_start(name.strip_prefix(PREFIX)?)?;
    rest.starts_with('-').then_some(number)
}

/// Lists the data sets that were set aside, oldest first.
pub fn list_aside<D: Disk>(disk: &D) -> io::Result<Vec<Aside>> {
    let mut found = BTreeMap::<u64, Aside>::new();
    for name in disk.list()? {
        let Some(number) = parse(&name) else { continue };
        let empty = || Aside { number, names: Vec::new(), bytes: 0 };
        let aside = found.entry(number).or_insert_with(empty);
        aside.bytes += disk.open(&name)?.size()?;
        aside.names.push(name);
    }
    Ok(found.into_values().collect())
}

/// Durably removes the files that were set aside under `number`.
pub fn remove_aside<D: Disk>(disk: &D, number: u64) -> io::Result<()> {
    for name in disk.list()?.iter().filter(|name| parse(name) == Some(number)) {
        disk.remove(name)?;
    }
    disk.sync_dir()
}

pub(super) fn unused_number<D: Disk>(disk: &D) -> io::Result<u64> {
    Ok(disk.list()?.iter().filter_map(|name| parse(name)).max().unwrap_or_default() + 1)
}

/// Durably sets the log and the snapshots aside under `number`, or removes them if it is `None`.
/// Spares, unfinished snapshots and seed marks are always removed. The file `spared` is left alone.
pub(super) fn clear<D: Disk>(
    disk: &D,
    number: Option<u64>,
    spared: Option<&str>,
) -> io::Result<()> {
    for name in disk.list()?.iter().filter(|name| Some(name.as_str()) != spared) {
        let is_data = parse_segment_name(name).is_some() || is_snapshot_name(name);
        let is_scratch =
            parse_spare_name(name).is_some() || is_unfinished_name(name) || is_seed_mark(name);
        match number {
            Some(number) if is_data => {
                disk.rename(name, &format!("{PREFIX}{number:020}-{name}"))?;
            }
            _ if is_data || is_scratch => disk.remove(name)?,
            _ => {}
        }
    }
    disk.sync_dir()
}
