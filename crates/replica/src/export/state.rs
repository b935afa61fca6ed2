//! The state of this replica's backups: the open exports, and the archiver's status for monitoring.

use std::sync::Mutex;

use trefoil_clock::{Hlc, Lsn, Position, SortedMap};
use trefoil_log::{FsDisk, FsFile};

use crate::control::clock::{now_ms, uptime_us};
use crate::storage::log_reader::Reader;
use crate::sync::lock;

/// Shared between the workers and the backup threads.
pub struct BackupState {
    /// By the id of the client that reads them.
    pub(crate) exports: Mutex<SortedMap<u64, Export>>,
    archive: Mutex<ArchiveStatus>,
    /// When the replica was loaded, on the monotonic clock.
    started_us: i64,
}

impl Default for BackupState {
    fn default() -> BackupState {
        let (exports, archive) = Default::default();
        BackupState { exports, archive, started_us: uptime_us() }
    }
}

impl BackupState {
    /// When the replica was loaded, in Unix milliseconds by the clock as it is set now.
    pub(crate) fn started_ms(&self) -> u64 {
        now_ms().saturating_sub(uptime_us().abs_diff(self.started_us) / 1_000)
    }

    /// The archiver's current status.
    pub fn archive(&self) -> ArchiveStatus {
        lock(&self.archive).clone()
    }

    /// Changes the archiver's status.
    pub fn update_archive(&self, change: impl FnOnce(&mut ArchiveStatus)) {
        change(&mut lock(&self.archive));
    }
}

/// How far archiving has come. Times are Unix milliseconds.
#[derive(Clone, Default, Debug)]
pub struct ArchiveStatus {
    /// When the archive last held all committed writes, or when this node last knew that it was not
    /// responsible for that. None: `backup-to` is not set.
    pub complete_ms: Option<u64>,
    /// The newest archived record.
    pub lsn: Lsn,
    /// The timestamp of that record.
    pub newest_write_ms: Option<u64>,
    /// When the newest base backup started.
    pub base_ms: Option<u64>,
    /// A base backup connects to the newest archived record.
    pub is_restorable: bool,
    /// How often log was dropped before this process could archive it.
    pub gaps: u64,
    /// The branch of the archive that this node uses; empty until it has found it.
    pub branch: String,
    /// The archive has another branch, and this node's has not been chosen.
    pub is_forked: bool,
    /// The id of the key that encrypts new files, if they are encrypted.
    pub key_id: Option<String>,
    /// Why the last attempt to archive log failed, if it did.
    pub log_error: Option<String>,
    /// Why the last base backup or pruning failed, if it did.
    pub base_error: Option<String>,
    /// A fault of the location that does not stop archiving, with its remedy.
    pub warning: Option<String>,
}

impl ArchiveStatus {
    /// An upper bound on how long a committed write has been waiting to be archived.
    #[must_use]
    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        self.complete_ms.map(|at| now_ms.saturating_sub(at))
    }

    /// Whether the lag exceeds a limit.
    #[must_use]
    pub fn is_late(&self, limit_ms: u64, now_ms: u64) -> bool {
        self.lag_ms(now_ms).is_some_and(|lag_ms| lag_ms > limit_ms)
    }

    /// The current failure, if there is one.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.log_error.as_deref().or(self.base_error.as_deref())
    }
}

/// A consistent copy of the data that one client is reading.
pub(crate) struct Export {
    pub(crate) disk: FsDisk,
    /// The export fails if the node's role changes, because its log may be truncated then.
    pub(crate) role_generation: u64,
    /// The snapshot must start at or after this record, and the log is held from here on.
    pub(crate) from: Lsn,
    /// The last record to export.
    pub(crate) end: Lsn,
    /// The number of saved snapshots at the start. Only a later one has just been read back.
    pub(crate) snapshots_saved: u64,
    pub(crate) has_requested_snapshot: bool,
    pub(crate) used_ms: u64,
    pub(crate) files: Option<ExportFiles>,
}

/// The open files of an export whose snapshot is ready.
pub(crate) struct ExportFiles {
    /// Stays readable even if a newer snapshot replaces it.
    pub(crate) snapshot: FsFile,
    pub(crate) snapshot_name: String,
    pub(crate) snapshot_end: Position,
    pub(crate) offset: u64,
    pub(crate) keys: u64,
    pub(crate) opened_ms: u64,
    /// None until the last record is committed.
    pub(crate) log: Option<Reader<FsDisk>>,
    /// Runs that have been read but not yet sent.
    pub(crate) pending: std::collections::VecDeque<u8>,
    pub(crate) last_hlc: Hlc,
}
