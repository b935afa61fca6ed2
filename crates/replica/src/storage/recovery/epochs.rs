//! Recovers the epoch table and chooses the next epoch.
//!
//! A new epoch exceeds every epoch on disk, including those in truncated records, snapshots and
//! archives, so new records never reuse the position of a lost one.

use trefoil_clock::{Epoch, EpochEntry, EpochTable, Lsn};
use trefoil_log::{
    Disk, EpochCause, Note, Recovered, highest_snapshot_epoch, list_diverged, used_epoch,
};

use super::{Loaded, StartError};
use crate::storage::data_dir::{SHARD, stream};

/// The epochs found on disk.
pub(super) struct Epochs {
    /// The epochs of the current history.
    pub(super) table: EpochTable,
    /// An epoch that was never used.
    pub(super) next: Epoch,
}

impl Epochs {
    /// `seed_end` is the end of the snapshot if it came from another node, and otherwise zero.
    pub(super) fn find<D: Disk>(
        disk: &D,
        of_snapshot: &[EpochEntry],
        seed_end: Lsn,
        log: &Recovered,
    ) -> std::io::Result<Epochs> {
        let mut table = EpochTable::default();
        // The log lists every epoch from its first epoch note onward.
        for entry in of_snapshot.iter().chain(log.epochs.get(&SHARD).into_iter().flatten()) {
            continue_with(&mut table, *entry);
        }
        // A seed reflects records that the log does not have yet, so the log's notes must not
        // displace their epochs.
        let end = log.end.positions.get(stream());
        for entry in of_snapshot.iter().filter(|entry| end < seed_end && end < entry.first_lsn) {
            if table.last().is_none_or(|last| last.epoch < entry.epoch) {
                table.push(*entry);
            }
        }
        let mut highest = log.highest_epoch.max(highest_snapshot_epoch(disk)?);
        highest = highest.max(used_epoch(disk)?);
        for archive in list_diverged(disk)? {
            highest = highest.max(archive.epoch);
        }
        Ok(Epochs { table, next: highest.next() })
    }
}

/// Adds an epoch, replacing those that start at or after its first record.
fn continue_with(table: &mut EpochTable, entry: EpochEntry) {
    let before = table.entries().iter().rev().find(|other| other.first_lsn < entry.first_lsn);
    if before.is_none_or(|before| before.epoch < entry.epoch) {
        table.push(entry);
    }
}

impl<D: Disk> Loaded<D> {
    /// Durably starts a new epoch of this node after the last record. After a clean stop as the
    /// leader, continues the old epoch instead and logs that.
    ///
    /// # Errors
    ///
    /// Writing fails, or the log has not reached the end of a snapshot from another node
    /// ([`StartError::Hole`]). This node can then only follow that node's history.
    pub fn lead(&mut self) -> Result<(), StartError> {
        let end = self.end();
        let report = &mut self.report;
        if end < report.ready_after {
            return Err(StartError::Hole(end.next(), report.ready_after));
        }
        if report.cause == EpochCause::CleanRestart
            && let Some(entry) = report.epochs.last()
        {
            // Supersede the clean-stop marker. Later records may reach followers and be lost here,
            // and the next start must not then treat the stop as clean.
            let cause = report.cause;
            self.writer.append_note(&Note::EpochStart { shard: SHARD, entry, cause })?;
            return Ok(self.writer.sync()?);
        }
        let (epoch, leader) = (report.next_epoch, report.identity.node);
        let entry = EpochEntry { epoch, leader, first_lsn: end.next() };
        self.writer.append_note(&Note::EpochStart { shard: SHARD, entry, cause: report.cause })?;
        self.writer.sync()?;
        report.epochs.push(entry);
        (report.epoch, report.next_epoch) = (epoch, epoch.next());
        Ok(())
    }

    /// The last record that was recovered.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.writer.appended(stream())
    }
}
