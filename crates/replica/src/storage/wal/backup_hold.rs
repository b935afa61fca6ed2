//! Keeps log that backups still have to read, up to a limit.
//!
//! The log thread enforces the limit, so a backup that is stuck on its store cannot fill the disk.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use trefoil_clock::Lsn;
use trefoil_log::SegmentInfo;

/// The positions from which backups will read. `u64::MAX` means that no log is needed.
pub struct BackupHold {
    archiver: AtomicU64,
    exports: AtomicU64,
    bytes_max: AtomicU64,
}

impl Default for BackupHold {
    fn default() -> BackupHold {
        BackupHold { archiver: u64::MAX.into(), exports: u64::MAX.into(), bytes_max: 0.into() }
    }
}

impl BackupHold {
    /// Keeps the records after `lsn` for the archiver.
    pub fn set_archived(&self, lsn: Lsn) {
        self.archiver.store(lsn.0, Relaxed);
    }

    pub(crate) fn set_exported(&self, lsn: Option<Lsn>) {
        self.exports.store(lsn.map_or(u64::MAX, |lsn| lsn.0), Relaxed);
    }

    /// The record after which backups need the log.
    pub(crate) fn needed_after(&self) -> Lsn {
        Lsn(self.archiver.load(Relaxed).min(self.exports.load(Relaxed)))
    }

    /// Limits the log that is kept only for backups.
    pub fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.store(bytes, Relaxed);
    }

    /// Lowers `needed_after` to the oldest position that backups need and that fits the limit.
    pub(super) fn apply<'s, I: Iterator<Item = &'s SegmentInfo>>(
        &self,
        needed_after: Lsn,
        segments: impl Fn() -> I,
    ) -> Lsn {
        let held = [&self.archiver, &self.exports].map(|lsn| Lsn(lsn.load(Relaxed)));
        let fits = |held: &Lsn| {
            let extra = extra_segments(*held, needed_after, segments());
            extra.map(|it| it.bytes).sum::<u64>() <= self.bytes_max.load(Relaxed)
        };
        held.into_iter()
            .filter(|held| *held < needed_after)
            .filter(fits)
            .fold(needed_after, Lsn::min)
    }
}

/// The segments that would be removed up to `needed_after`, if `held` did not keep them.
pub(super) fn extra_segments<'s>(
    held: Lsn,
    needed_after: Lsn,
    segments: impl Iterator<Item = &'s SegmentInfo>,
) -> impl Iterator<Item = &'s SegmentInfo> {
    segments.filter(move |segment| {
        segment.ranges.iter().any(|range| held < range.last && range.last <= needed_after)
    })
}
