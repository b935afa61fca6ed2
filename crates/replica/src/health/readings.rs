//! The measurements behind the warnings about memory and disk.

use trefoil_log::DiskSpace;

/// The latest measurements.
#[derive(Clone, Copy, Default)]
pub(crate) struct Readings {
    pub(crate) space: Option<DiskSpace>,
    /// The size of the node's files, less the log that the next snapshot replaces. Its growth thus
    /// includes neither other programs' files nor the log's saw-tooth.
    pub(crate) lasting_bytes: Option<u64>,
    pub(crate) memory_growth: Growth,
    pub(crate) metadata_growth: Growth,
    pub(crate) disk_growth: Growth,
}

/// Rates in bytes per hour, which are 0 without steady growth.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Growth {
    /// It may have lasted for only a few seconds.
    pub(crate) current: u64,
    /// It has lasted for minutes.
    pub(crate) sustained: u64,
}
