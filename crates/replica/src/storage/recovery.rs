//! Recovery: loads the newest valid snapshot and replays the log from the snapshot's start. It runs
//! at startup, after a log truncation and after a full sync.
//!
//! * Nothing is served until replay reaches the snapshot's end (safety rule 13).
//! * A snapshot that is damaged or ends after the log is reported and skipped for an older one.
//!   It is then invalid for good, because its LSNs will be reused.
//! * The log must reach the end in `log.end`, and the end in the newest snapshot's file name.
//! * Corruption causes no change on disk.
//! * Truncated records are not applied, and no epoch found on disk is reused.

mod attempt;
mod epochs;
mod loss;
mod pieces;
mod salvage;
#[cfg(test)]
mod tests;

use trefoil_clock::{Epoch, EpochTable, Hlc, Lsn};
use trefoil_log::{
    Disk, EndMark, EpochCause, Identity, LOG_END, LOSS_ADVICE, RecoverError, Recovered, ScanError,
    WriteError, Writer, WriterOptions, forget_seeds, is_media_error, list_snapshots, read_log_end,
    void_snapshots_after,
};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use self::attempt::Attempts;
use self::epochs::Epochs;
pub use self::loss::{AcceptedLoss, accept_loss, has_all_records};
use crate::storage::data_dir::{Boot, load_boot, save_boot, stream};

/// The reason why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log can't be read or is damaged.
    #[error(transparent)]
    Log(RecoverError),
    /// The disk cannot read a part of the log.
    #[error("{0}. {LOSS_ADVICE}")]
    Unreadable(RecoverError),
    /// The log can't be written.
    #[error("the log was read but cannot be opened for writing")]
    Write(#[from] WriteError),
    /// The directory can't be read.
    #[error("the data directory can't be read: {0}")]
    Io(#[from] std::io::Error),
    /// The log ends before the snapshot does.
    #[error("records {0} to {1} are neither in a valid snapshot nor in the log. {LOSS_ADVICE}")]
    Hole(Lsn, Lsn),
    /// A node that has run before has neither a log nor a snapshot.
    #[error("all wal-* and snap-* files and {LOG_END} are missing. {LOSS_ADVICE}")]
    NoFiles,
    /// Nothing shows how far the log had reached.
    #[error("{LOG_END} and its copy are missing or damaged, so the log may be too. {LOSS_ADVICE}")]
    NoEndMark,
    /// No snapshot could be used, and the log alone does not begin early enough.
    #[error("{log}. These snapshots are also unusable: {}", list(.rejected))]
    NoSnapshot {
        /// The error from reading the log.
        log: Box<StartError>,
        /// The rejected snapshots.
        rejected: Vec<Rejected>,
    },
}

impl From<ScanError> for StartError {
    fn from(error: ScanError) -> StartError {
        RecoverError::from(error).into()
    }
}

impl From<RecoverError> for StartError {
    fn from(error: RecoverError) -> StartError {
        match &error {
            RecoverError::Scan(ScanError::Io { source, .. }) if is_media_error(source) => {
                StartError::Unreadable(error)
            }
            _ => StartError::Log(error),
        }
    }
}

impl StartError {
    fn has_bad_sector(&self) -> bool {
        match self {
            StartError::NoSnapshot { log, .. } => log.has_bad_sector(),
            other => matches!(other, StartError::Unreadable(_)),
        }
    }

    /// Whether the node's own files are damaged or missing. Other errors, such as wrong permissions
    /// or a newer format, leave the data usable.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            StartError::Log(log) => matches!(
                log,
                RecoverError::Damaged(_)
                    | RecoverError::Scan(ScanError::Missing { .. } | ScanError::Short { .. })
            ),
            StartError::NoSnapshot { log, rejected } => {
                log.is_damage() && rejected.iter().all(|it| it.is_damaged)
            }
            StartError::Hole(..)
            | StartError::NoFiles
            | StartError::NoEndMark
            | StartError::Unreadable(_) => true,
            StartError::Io(error) => is_media_error(error),
            StartError::Write(_) => false,
        }
    }
}

/// A snapshot that recovery could not use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejected {
    /// The snapshot's file name.
    pub name: String,
    /// The reason why it was rejected.
    pub reason: String,
    /// False if another user or a later release could read it.
    pub is_damaged: bool,
}

fn list(rejected: &[Rejected]) -> String {
    let lines: Vec<_> =
        rejected.iter().map(|one| format!("{}: {}", one.name, one.reason)).collect();
    lines.join("; ")
}

/// A summary of what recovery found on disk.
#[derive(Debug)]
pub struct Report {
    /// Keys in the snapshot that was loaded.
    pub snapshot_keys: u64,
    /// That snapshot's start, or 0 without one.
    pub snapshot_lsn: Lsn,
    /// That snapshot's file name, if one was loaded.
    pub snapshot_name: Option<String>,
    /// The size of its pieces in bytes.
    pub snapshot_bytes: u64,
    /// The file names of that snapshot and of any older ones.
    pub snapshots: Vec<String>,
    /// Newer snapshots that could not be used.
    pub rejected: Vec<Rejected>,
    /// Nothing is served until this record is applied (safety rule 13). It can exceed the log's end
    /// only if the snapshot came from another node.
    pub ready_after: Lsn,
    /// The result of scanning the log.
    pub log: Recovered,
    /// The node and cluster that own the data.
    pub identity: Identity,
    /// The epoch that starts or continues now.
    pub epoch: Epoch,
    /// The cause of that epoch, or of the next one that this node would start.
    pub cause: EpochCause,
    /// The epoch table, including this epoch. Snapshots store it.
    pub epochs: EpochTable,
    /// An epoch higher than any found on this disk.
    pub next_epoch: Epoch,
}

/// The recovered keyspace and log of a leader.
pub struct Started<D: Disk> {
    /// The data.
    pub keyspace: Keyspace,
    /// The log.
    pub writer: Writer<D>,
    /// The recovery summary.
    pub report: Report,
}

/// A recovered log in which no new epoch has started.
pub struct Loaded<D: Disk> {
    /// The log.
    pub writer: Writer<D>,
    /// The recovery summary.
    pub report: Report,
}

/// Options for recovery.
#[derive(Clone)]
pub struct StartOptions {
    /// This node's identity.
    pub identity: Identity,
    /// The hash function for keys.
    pub hasher: KeyHasher,
    /// Counter slots: one per worker and one for all other threads. Also the number of threads that
    /// load a snapshot.
    pub tallies: usize,
    /// Options for the log writer.
    pub log: WriterOptions,
}

/// Recovers a leader from disk. Starts a new epoch unless the last stop was clean.
pub fn start<D: Disk>(disk: D, options: StartOptions) -> Result<Started<D>, StartError> {
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(options.hasher, sequencer, options.tallies);
    let mut loaded = load_into(&keyspace, disk, &options)?;
    loaded.lead()?;
    let Loaded { writer, report } = loaded;
    Ok(Started { keyspace, writer, report })
}

/// Replaces the keyspace's contents with the data on disk. The caller must have exclusive use of
/// the keyspace and the log. A leader then starts an epoch with [`Loaded::lead`].
///
/// # Errors
/// Recovery failed, and the keyspace's contents are unusable.
pub fn load_into<D: Disk>(
    keyspace: &Keyspace,
    disk: D,
    options: &StartOptions,
) -> Result<Loaded<D>, StartError> {
    let (identity, boot) = (options.identity, options.log.boot.unwrap_or_default());
    let required = loss::required_end(&disk, identity, boot)?;
    let attempt = || Attempts::new(keyspace, &disk, options).run(required);
    let load = || match attempt() {
        Err(error)
            if error.has_bad_sector() && loss::drop_unused_bad_sectors(&disk, identity, boot)? =>
        {
            attempt()
        }
        result => result,
    };
    let (snapshot, log, rejected) = match keyspace.standing() {
        None => load(),
        // Other threads free the replayed CRDT metadata later. The allocator can release its pages
        // only if the thread that allocated them keeps allocating or has ended.
        Some(_) => std::thread::scope(|scope| scope.spawn(load).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
    }?;
    let end = log.end.positions.get(stream());
    keyspace.sequencer().resume(end, log.end.last_hlc.max(snapshot.end.1));
    let seed_end = if snapshot.is_seed { snapshot.end.0 } else { Lsn::ZERO };
    if options.log.boot.is_some() && may_lack_records(&disk, end.max(seed_end))? {
        save_boot(&disk, &Boot::Doubtful)?;
    }
    let voided = void_snapshots_after(&disk, end.max(seed_end))?;
    if end >= seed_end {
        forget_seeds(&disk)?;
    }
    // An older snapshot and its log give a past state of the data, but not necessarily the latest.
    let is_newest = rejected.is_empty()
        && voided.is_empty()
        && !matches!(load_boot(&disk), Ok(Some(Boot::Doubtful)));
    let Epochs { table: epochs, next: next_epoch } =
        Epochs::find(&disk, &snapshot.epochs, seed_end, &log)?;
    let cause = match epochs.last() {
        None => EpochCause::FirstStart,
        Some(last) if last.leader != options.identity.node => EpochCause::Grant,
        Some(_) if log.clean_stop && is_newest => EpochCause::CleanRestart,
        Some(_) => EpochCause::DirtyRestart,
    };
    let mut snapshots: Vec<_> = list_snapshots(&disk)?.into_iter().map(|it| it.name).collect();
    snapshots.retain(|name| rejected.iter().all(|it| it.name != *name));
    let mut writer = Writer::open(disk, options.identity, log.end.clone(), options.log.clone())?;
    writer.keep_end_mark(stream(), log.highest_epoch)?;
    let report = Report {
        snapshot_keys: snapshot.keys,
        snapshot_lsn: snapshot.start_lsn,
        snapshot_name: snapshot.name,
        snapshot_bytes: snapshot.bytes,
        ready_after: snapshot.end.0,
        snapshots,
        rejected,
        log,
        identity: options.identity,
        epoch: epochs.last().map_or(Epoch::default(), |last| last.epoch),
        cause,
        epochs,
        next_epoch,
    };
    Ok(Loaded { writer, report })
}

/// Whether the files that were loaded up to `end` do not prove that no later record was logged.
fn may_lack_records<D: Disk>(disk: &D, end: Lsn) -> std::io::Result<bool> {
    if EndMark::read(disk, LOG_END).is_none() && read_log_end(disk).is_some() {
        tracing::warn!("{LOG_END} is missing or damaged, so the log may lack its latest records");
        return Ok(true);
    }
    Ok(list_snapshots(disk)?.iter().any(|it| it.end_lsn > end))
}
