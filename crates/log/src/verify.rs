//! Verifies a whole log without changing it.

use crate::disk::Disk;
use crate::error::ScanError;
use crate::position::Identity;
use crate::scan::{LogScan, Tally};
use crate::segment::parse_spare_name;
use crate::tail_check::{Verdict, classify_tail};

/// The result of verifying a log.
#[derive(Clone, Debug)]
pub struct VerifyReport {
    /// A summary of the valid frames: counts, positions, epochs, and segments with their LSN
    /// ranges.
    pub tally: Tally,
    /// The classification of the bytes after the valid frames.
    pub verdict: Verdict,
    /// The names of preallocated and recycled files.
    pub spares: Vec<String>,
    /// The names of the archives from earlier repairs.
    pub archives: Vec<String>,
}

/// Checks every segment, frame and record length of a log that is not being written. The log's
/// identity is read from the segment headers. `known` is used if none of them is readable.
pub fn verify<D: Disk>(disk: &D, known: Option<Identity>) -> Result<VerifyReport, ScanError> {
    let mut scan = LogScan::open(disk).map_err(|source| ScanError::read(".", source))?;
    let stop = scan.drain()?;
    let identity = scan.identity().or(known);
    let verdict = classify_tail(disk, identity, scan.files(), &stop, &scan.tally().positions)?;
    let names = disk.list().map_err(|source| ScanError::read(".", source))?;
    let spares = names.iter().filter(|name| parse_spare_name(name).is_some()).cloned().collect();
    let archives = names.into_iter().filter(|name| name.ends_with(".cut")).collect();
    Ok(VerifyReport { tally: scan.into_tally(), verdict, spares, archives })
}
