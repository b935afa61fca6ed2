//! Recovery: loads the newest valid snapshot and replays the log from the snapshot's start. It runs
//! at startup, after a log truncation and after a full sync.
//!
//! * Nothing is served until replay reaches the snapshot's end (safety rule 13).
//! * A snapshot that is damaged or ends after the log is reported and skipped for an older one.
//!   It is then invalid for good, because its LSNs will be reused.
//! * A snapshot's file name proves that the log was durable up to its end, exposing a short log.
//! * Corruption causes no change on disk.
//! * Truncated records are not applied, and no epoch found on disk is reused.

mod attempt;
mod epochs;
mod pieces;
#[cfg(test)]
mod tests;

use trefoil_clock::{Epoch, EpochTable, Hlc, Lsn};
use trefoil_log::{
    Disk, EpochCause, Identity, RecoverError, Recovered, WriteError, Writer, WriterOptions,
    forget_seeds, void_snapshots_after,
};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use self::attempt::Attempts;
use self::epochs::Epochs;
use crate::data_dir::stream;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log can't be read or is damaged.
    #[error(transparent)]
    Log(#[from] RecoverError),
    /// The log can't be written.
    #[error("the log was read but cannot be opened for writing")]
    Write(#[from] WriteError),
    /// The directory can't be read.
    #[error("the data directory can't be read: {0}")]
    Io(#[from] std::io::Error),
    /// The log ends before the snapshot does.
    #[error(
        "records {0} to {1} are neither in a valid snapshot nor in the log; nothing was changed. \
         Restore the missing files, or start with an empty data directory"
    )]
    Hole(Lsn, Lsn),
    /// No snapshot could be used, and the log alone does not begin early enough.
    #[error("{log}. These snapshots are also unusable: {}", list(.rejected))]
    NoSnapshot {
        /// The error from reading the log.
        log: Box<RecoverError>,
        /// The rejected snapshots.
        rejected: Vec<Rejected>,
    },
}

/// A snapshot that recovery could not use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejected {
    /// The file.
    pub name: String,
    /// What is wrong with it.
    pub reason: String,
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
    /// Its file, if there is one.
    pub snapshot_name: Option<String>,
    /// Bytes of its pieces.
    pub snapshot_bytes: u64,
    /// Newer ones that could not be used.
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
    /// Hashes keys.
    pub hasher: KeyHasher,
    /// Counter slots: one per worker and one for all other threads. Also the number of threads that load a snapshot.
    pub tallies: usize,
    /// How the log is written.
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
    let load = || Attempts::new(keyspace, &disk, options).run();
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
    let voided = void_snapshots_after(&disk, end.max(seed_end))?;
    if end >= seed_end {
        forget_seeds(&disk)?;
    }
    // An older snapshot and its log give a past state of the data, but not necessarily the latest.
    let is_newest = rejected.is_empty() && voided.is_empty();
    let Epochs { table: epochs, next: next_epoch } =
        Epochs::find(&disk, &snapshot.epochs, seed_end, &log)?;
    let cause = match epochs.last() {
        None => EpochCause::FirstStart,
        Some(last) if last.leader != options.identity.node => EpochCause::Grant,
        Some(_) if log.clean_stop && is_newest => EpochCause::CleanRestart,
        Some(_) => EpochCause::DirtyRestart,
    };
    let writer = Writer::open(disk, options.identity, log.end.clone(), options.log.clone())?;
    let report = Report {
        snapshot_keys: snapshot.keys,
        snapshot_lsn: snapshot.start_lsn,
        snapshot_name: snapshot.name,
        snapshot_bytes: snapshot.bytes,
        ready_after: snapshot.end.0,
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
